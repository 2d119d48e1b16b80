//! Runs beside the checks: connects to Redis whenever there is no connection, and follows each change of the primary.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use spillgate_config::RedisSection;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;

use super::connection::Connection;
use super::sentinel::Finder;
use super::target::Target;
use super::{RedisError, Session};

/// The time between two attempts to connect, and between two questions to the Sentinels.
const CONNECT_EVERY: Duration = Duration::from_millis(500);

/// The target with the present contents of its files. Certificates are renewed, and passwords are changed.
struct Renewed {
    target: Target,
    reading: Option<JoinHandle<anyhow::Result<Target>>>,
}

impl Renewed {
    /// Takes what has been read since the last call, and reads the files again. It does not wait for a disk that hangs.
    fn renew(&mut self, section: &RedisSection) {
        let finished = self.reading.take_if(|reading| reading.is_finished());
        if let Some(Ok(Ok(target))) = finished.and_then(FutureExt::now_or_never) {
            self.target = target;
        }
        self.reading.get_or_insert_with(|| {
            let section = section.clone();
            spawn_blocking(move || Target::read(&section))
        });
    }
}

impl Session {
    pub(super) async fn connect(&self) {
        let section = &self.redis.section;
        let mut address = String::new();
        let mut files = Renewed { target: self.redis.target.clone(), reading: None };
        let mut finder = section.url.sentinels().cloned().map(Finder::new);
        loop {
            if let Err(error) = self.open(&files.target, finder.as_mut(), &mut address).await {
                self.store().stop_holding_back(self.now());
                self.note_failure(&error);
                files.renew(section);
            }
            sleep(CONNECT_EVERY).await;
        }
    }

    /// Connects, unless the node is connected to the right server. `address` is that of the last connection.
    async fn open(&self, target: &Target, finder: Option<&mut Finder>, address: &mut String) -> Result<(), RedisError> {
        let is_open = self.connection().is_some();
        let connection = match finder {
            None if is_open => return Ok(()),
            None => {
                *address = self.redis.section.url.to_string();
                Connection::open(target).await?
            }
            Some(finder) => {
                let primary = match finder.primary(target).await {
                    Ok(primary) if !is_open || primary.addr().to_string() != *address => primary,
                    Err(error) if !is_open => return Err(error),
                    // the node stays with its server while the Sentinels can't be asked
                    _ => return Ok(()),
                };
                self.set_connection(None);
                *address = primary.addr().to_string();
                Connection::open_with(target, target.client(&primary)?).await.inspect_err(|_| finder.pass_over())?
            }
        };

        tracing::info!(address, cluster = connection.is_cluster(), "connected to Redis");
        self.redis.has_slots.store(connection.is_cluster(), Relaxed);
        self.set_connection(Some(connection));
        self.redis.is_connected.notify_one();
        Ok(())
    }

    pub(super) fn set_connection(&self, connection: Option<Connection>) {
        self.store().note_new_connection();
        *self.redis.connection.lock() = connection;
    }
}
