//! Postpones the ticks of an idle node.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use spillgate_core::node::Idle;
use tokio::sync::Notify;

use super::Driver;

/// Whether the next tick is postponed.
#[derive(Default)]
pub(super) struct State {
    is_idle: AtomicBool,
    /// Whether the postponement may be an [`Idle::Sleep`].
    may_sleep: AtomicBool,
    ended: Notify,
}

impl State {
    /// Ends the postponement, if there is one.
    pub(super) fn end(&self) {
        if self.is_idle.load(Relaxed) && self.is_idle.swap(false, Relaxed) {
            self.ended.notify_one();
        }
    }
}

impl Driver {
    /// Postpones the next tick for as long as the node allows, or until it gets work. Returns whether it has got work.
    pub async fn idle(&self) -> bool {
        let state = &self.0.idle;
        // first, because work may come while the node is being asked
        state.is_idle.store(true, Relaxed);
        state.may_sleep.store(true, Relaxed);
        let idle = self.0.node.may_idle();
        state.may_sleep.store(matches!(idle, Some(Idle::Sleep(_))), Relaxed);
        let has_work = match idle {
            Some(Idle::Short(time) | Idle::Sleep(time)) => {
                tokio::time::timeout(time.into(), state.ended.notified()).await.is_ok()
            }
            None => false,
        };
        state.is_idle.store(false, Relaxed);
        state.may_sleep.store(false, Relaxed);
        has_work
    }

    /// Ends the node's sleep if the last call has given it work.
    pub(super) fn wake_if_busy(&self) {
        if self.0.idle.may_sleep.load(Relaxed) && !matches!(self.0.node.may_idle(), Some(Idle::Sleep(_))) {
            self.0.idle.end();
        }
    }
}
