//! The steps of a node that stops. It decides until its connections are closed. Only then does it hand over its counts, so
//! its peers and its disk get all that it has granted.

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::disk::Saved;
use super::{Daemon, gossip, holds, stop_signal};
use crate::control::{Lifecycle as _, Readiness};

/// How long requests may still wait for tokens once the node has stopped accepting. That is enough to borrow from a peer.
const WAITS_END_AFTER: Duration = Duration::from_millis(100);
/// How much longer they may wait for a central store. Both times together are below the listeners' grace period.
const STORE_AWAITED: Duration = Duration::from_millis(250);
/// How long a leaving node waits for its peers to confirm its last messages.
const SETTLE_MAX: Duration = Duration::from_secs(3);
/// If a step takes longer than this, the node saves its data meanwhile, because it may be killed before the end.
const SAVE_EARLY_AFTER: Duration = Duration::from_millis(100);

impl Daemon {
    /// Returns after `delay`, or at a second signal. Load balancers need that time to learn that the node stops.
    pub(super) async fn send_clients_away(&self, delay: Duration) {
        if !delay.is_zero()
            && self.control.readiness() == Readiness::Ready
            && let Ok(signal) = stop_signal()
        {
            self.control.is_leaving.store(true, Relaxed);
            tracing::info!(?delay, "still deciding while clients move to other nodes");
            let _ = timeout(delay, signal).await;
        }
    }

    /// Stops accepting, and responds to the requests that have come. No request is decided afterwards.
    pub(super) async fn close_connections(&mut self) {
        self.control.begin_draining();

        let end_waits = async {
            sleep(WAITS_END_AFTER).await;
            self.driver.respond_to_waiting();
            sleep(STORE_AWAITED).await;
            self.driver.give_up_store();
            pending().await
        };
        tokio::select! {
            () = self.listeners.close() => {}
            () = end_waits => {}
        }
        tracing::debug!("the clients' connections are closed");
    }

    /// Gives the peers the last counts, ends the node's tasks with `end_tasks`, and saves its data.
    ///
    /// # Errors
    /// The metered usage could not be saved.
    pub(super) async fn leave_and_save(&self, end_tasks: impl Future<Output = ()>) -> anyhow::Result<()> {
        if self.cluster.is_some() {
            self.driver.leave();
            self.save_if_slow(gossip::settle(&self.driver, SETTLE_MAX)).await;
            tracing::debug!("the node has handed over its counts");
        }

        let disconnect = async {
            if let Some(cluster) = &self.cluster {
                cluster.leave().await;
            }
        };
        let save = async {
            self.save_if_slow(end_tasks).await;
            let saved = self.save_all().await;
            tracing::debug!("the node has written its files");
            saved
        };
        let ((), saved) = tokio::join!(disconnect, save);
        self.check_saved(saved)
    }

    /// Awaits `step`, and saves the node's data meanwhile if the step is slow. It does not wait for the disk.
    async fn save_if_slow(&self, step: impl Future<Output = ()>) {
        let mut step = pin!(step);
        if timeout(SAVE_EARLY_AFTER, &mut step).await.is_ok() {
            return;
        }

        tokio::select! {
            () = &mut step => {}
            _ = self.save_all() => step.await,
        }
    }

    /// See [`super::disk::Disk::save_all`]. A node without a data directory has nothing to save.
    async fn save_all(&self) -> Saved {
        match self.control.records.disk.clone() {
            Some(disk) => disk.save_all().await,
            None => Saved::All,
        }
    }

    /// Logs what the node could not save. Returns an error if that includes billed usage.
    fn check_saved(&self, saved: Saved) -> anyhow::Result<()> {
        if saved == Saved::All {
            return Ok(());
        }

        let cause = self.control.records.disk.as_ref().and_then(|disk| disk.directory.trouble()).unwrap_or_default();
        tracing::error!(cause, "the node stops although some of its data is not in data_dir");
        let lacks_usage = saved == Saved::NoUsage && holds::has_metered(&self.driver.limits());
        anyhow::ensure!(!lacks_usage, "the latest metered usage is lost, unless a peer has it: {cause}");
        Ok(())
    }
}
