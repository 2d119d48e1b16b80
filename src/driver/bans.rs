//! Sets and lifts bans, and keeps their records until the daemon publishes them.

use parking_lot::Mutex;
use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::node::BanError;
use spillgate_core::records::Record;
use spillgate_core::time::Nanos;
use tokio::sync::Notify;

use super::Driver;

/// The changes of bans that the daemon has not taken yet.
#[derive(Default)]
pub(super) struct Unpublished {
    records: Mutex<Vec<Record>>,
    added: Notify,
}

impl Driver {
    /// Bans a key for that long.
    ///
    /// # Errors
    /// [`BanError`].
    pub fn ban(&self, limit: LimitRef<'_>, key: &str, time: Nanos) -> Result<Record, BanError> {
        self.0.node.ban(limit, key, time, self.now()).inspect(|record| self.keep(record.clone()))
    }

    /// Lifts the ban of a key, if it has one.
    pub fn lift_ban(&self, limit: LimitRef<'_>, key: &str) {
        self.0.node.lift_ban(limit, key, self.now()).into_iter().for_each(|record| self.keep(record));
    }

    /// Must follow the final decision on a check. Counts a refusal toward a ban.
    #[inline]
    pub fn conclude(&self, check: &Check<'_>, mut decision: Decision) -> Decision {
        if !decision.allowed {
            self.0.node.note_refusal(check, &mut decision, self.now()).into_iter().for_each(|record| self.keep(record));
        }
        decision
    }

    fn keep(&self, record: Record) {
        self.0.bans.records.lock().push(record);
        self.0.bans.added.notify_one();
    }

    /// Waits until [`Self::take_bans`] may have records.
    pub async fn bans_changed(&self) {
        self.0.bans.added.notified().await;
    }

    /// The records of the bans that were set or lifted since the last call.
    #[must_use]
    pub fn take_bans(&self) -> Vec<Record> {
        std::mem::take(&mut self.0.bans.records.lock())
    }
}
