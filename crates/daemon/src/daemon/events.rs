//! Runs the tasks for events on a thread of their own, so that no receiver and no large table delays a check.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;

use super::disk::Disk;
use super::runtime_thread::RuntimeThread;
use crate::api::Api;
use crate::api::events::{self, UsageSaver};
use crate::storage::directory::DataPart;

/// How long a node that stops waits for its requests to webhooks. A request that is cut off is sent again later.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it waits for peers that have just started.
const NEW_PEERS_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct EventTasks {
    api: Arc<Api>,
    thread: RuntimeThread,
    senders: JoinSet<()>,
    stop: watch::Sender<bool>,
}

impl EventTasks {
    pub(super) fn start(api: &Arc<Api>, disk: Option<&Disk>) -> io::Result<Self> {
        let thread = RuntimeThread::start("events")?;
        let saver = disk.map_or(UsageSaver::Nobody, |disk| {
            let directory = Arc::clone(&disk.directory);
            UsageSaver::Disk(Box::new(move || directory.is_failing(DataPart::Usage)))
        });
        thread.spawn(events::find(Arc::clone(api), saver));

        let stop = watch::Sender::new(false);
        let mut senders = JoinSet::new();
        for webhook in 0..api.events.webhooks().len() {
            senders.spawn_on(events::send(Arc::clone(api), webhook, stop.subscribe()), thread.handle());
        }
        Ok(Self { api: Arc::clone(api), thread, senders, stop })
    }

    /// Must precede leaving the cluster, after which the node can't tell its peers what it has sent.
    pub(super) async fn stop(self) {
        let api = Arc::clone(&self.api);
        let waiting = self.thread.spawn(async move { api.wait_for_new_peers().await });
        let _ = tokio::time::timeout(NEW_PEERS_TIMEOUT, waiting).await;

        self.stop.send_replace(true);
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.senders.join_all()).await;
        drop(self.thread);
    }
}
