//! Postpones the ticks of an idle node.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use spillgate_core::node::Rest;
use tokio::sync::Notify;

use super::Driver;

/// Whether the next tick is postponed.
#[derive(Default)]
pub(super) struct State {
    is_resting: AtomicBool,
    /// Whether the rest may be a [`Rest::Sleep`].
    may_sleep: AtomicBool,
    ended: Notify,
}

impl State {
    /// Ends the rest, if there is one.
    pub(super) fn end(&self) {
        if self.is_resting.load(Relaxed) && self.is_resting.swap(false, Relaxed) {
            self.ended.notify_one();
        }
    }
}

impl Driver {
    /// Postpones the next tick for as long as the node allows, or until it gets work. Returns whether it has got work.
    pub async fn rest(&self) -> bool {
        let state = &self.0.rest;
        // first, because work may come while the node is being asked
        state.is_resting.store(true, Relaxed);
        state.may_sleep.store(true, Relaxed);
        let rest = self.0.node.may_rest();
        state.may_sleep.store(matches!(rest, Some(Rest::Sleep(_))), Relaxed);
        let has_work = match rest {
            Some(Rest::Short(time) | Rest::Sleep(time)) => {
                tokio::time::timeout(time.into(), state.ended.notified()).await.is_ok()
            }
            None => false,
        };
        state.is_resting.store(false, Relaxed);
        state.may_sleep.store(false, Relaxed);
        has_work
    }

    /// Ends the node's sleep if the last call has given it work.
    pub(super) fn wake_if_busy(&self) {
        if self.0.rest.may_sleep.load(Relaxed) && !matches!(self.0.node.may_rest(), Some(Rest::Sleep(_))) {
            self.0.rest.end();
        }
    }
}
