//! Which requests for one key may wait at the same time without overtaking each other.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

use spillgate_core::decision::LimitRef;
use spillgate_core::time::Nanos;

use crate::api::Api;
use crate::api::request::{Batch, CheckRequest, Mode};

/// What a request does with one key.
#[derive(Clone, Copy, Debug)]
pub struct KeyUse {
    /// A hash of the limit's name and the key, whatever the plan is. Keys with the same hash only wait for each other.
    pub(super) key: u64,
    pub(super) manner: Manner,
}

/// How a request uses a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Manner {
    /// The request may take several steps, and no other request for the key may come between them.
    Alone,
    /// The request is one query, and Redis gets the queries in the order in which they begin.
    Query,
    /// The node decides, and the checks with this hash wait in the key's queue.
    Queued(u64),
    /// The node can get no tokens, and the check waits only in case that changes.
    Unavailable,
}

impl Manner {
    /// Whether a request may begin while the `earlier` one for its key still waits.
    pub(super) fn may_join(self, earlier: Self) -> bool {
        self == earlier && self != Self::Alone
    }
}

impl KeyUse {
    /// The use by a request that begins when all earlier ones for the key have ended, and ends before any later one.
    pub fn alone(limit: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Self {
        Self { key: hash((limit.as_ref(), key.as_ref())), manner: Manner::Alone }
    }

    /// The use by a check.
    pub fn of_check(api: &Api, wanted: &CheckRequest<'_>) -> Self {
        let limit = wanted.limit.as_ref();
        let waits = wanted.wait > Nanos::ZERO;
        let manner = match (api.driver.decides_alone(), waits) {
            (true, true) => {
                let rule = match limit {
                    LimitRef::Named(_) => (None, None),
                    LimitRef::Plan(_, plan) => (Some(plan), None),
                    LimitRef::Inline(rule) => (None, Some(rule.capacity())),
                };
                // the key's queue keeps waiting checks in order whatever they cost, but a peek does not join it
                Manner::Queued(hash((rule, &wanted.priority, wanted.cost == 0)))
            }
            // each would wait for its `confirm_wait` in vain, and hold up the whole connection
            (true, false) if !api.driver.node().summary().is_ready() => Manner::Unavailable,
            // Checks that wait for a peer have no queue, and together they would use up their `confirm_wait` before the
            // first tokens arrive. Redis has no queue either, and is asked again and again.
            (true, false) | (false, true) => Manner::Alone,
            (false, false) => Manner::Query,
        };
        Self { manner, ..Self::alone(limit.name(), &*wanted.key) }
    }

    /// The uses by a batch of checks.
    pub fn of_batch(api: &Api, batch: &Batch<'_>) -> Vec<Self> {
        // a batch of all or none that waits for one key holds no place at its other keys
        let keeps_order = batch.checks.iter().all(|wanted| wanted.wait == Nanos::ZERO)
            && (batch.mode == Mode::Each || is_all_one_query(api));
        let of_item = |wanted: &CheckRequest<'_>| match keeps_order {
            true => Self::of_check(api, wanted),
            false => Self::alone(wanted.limit.as_ref().name(), &*wanted.key),
        };
        batch.checks.iter().map(of_item).collect()
    }
}

/// Whether Redis decides a batch of all or none with one query. A Redis Cluster is asked for one key after another.
fn is_all_one_query(api: &Api) -> bool {
    !api.driver.decides_alone() && api.control.decider().store.is_some_and(|redis| redis.cluster == Some(false))
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
