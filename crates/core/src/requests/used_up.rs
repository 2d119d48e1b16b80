//! Keeps a flood of used-up keys away from a central store (Redis).
//!
//! A saturated store counts as down, and each node then decides by itself. So one client could multiply all limits.
//!
//! The node remembers the last response for each key that the store has denied. Other nodes can only have taken more
//! tokens since, unless they have made a refund or a reset. So a check is *futile* if that response and the refill since
//! can't cover its cost. Futile checks still go to the store unless they are a flood.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::decide::needed_level;
use crate::key::KeyId;
use crate::limit::Rule;
use crate::store::{Load, StoreOp, StoreQuery, StoreReply, StoreUsage, is_denied};
use crate::time::{Instant, Nanos, Now};

/// How long a response is used. In a flood, another node's refund or reset can go unnoticed for this long.
const TRUSTED_FOR: Nanos = Nanos::SECOND;
/// Futile checks are a flood if they come more often than this.
const FUTILE_EVERY: Nanos = Nanos::from_millis(1);
/// A burst of this many futile checks is no flood.
const FUTILE_BURST: u64 = 500;
/// The same while the load is full.
const FUTILE_BURST_IF_FULL: u64 = 4;

/// The keys that the store has denied. Their number is bounded by the store's responses in two seconds.
#[derive(Debug, Default)]
pub(crate) struct UsedUp {
    keys: BTreeMap<KeyId, LastResponse>,
    swept: Instant,
    /// Each futile check that is sent moves this on by [`FUTILE_EVERY`].
    futile_until: Instant,
}

#[derive(Debug)]
struct LastResponse {
    rule: Arc<Rule>,
    used: StoreUsage,
    /// When the response has arrived, with the store's wall clock.
    time: Now,
    /// The cost of the checks that have been sent since, and that the store is expected to grant.
    expected: u64,
    /// The most tokens that one of those checks needs. If the store denies it, a smaller check may still pass.
    largest_need: u64,
}

impl LastResponse {
    fn is_trusted(&self, now: Instant) -> bool {
        now.since(self.time.at) < TRUSTED_FOR
    }
}

impl UsedUp {
    /// Takes a response of the store.
    pub fn note_response(&mut self, query: &StoreQuery, reply: &StoreReply, now: Instant) {
        if now.since(self.swept) >= TRUSTED_FOR {
            self.keys.retain(|_, last| last.is_trusted(now));
            self.swept = now;
        }

        // responses can be applied out of order, and an older denial must not hide a refund
        let is_kept = match self.keys.get(&query.key) {
            Some(last) => reply.wall >= last.time.wall,
            None => !reply.granted || query.op.lowers(),
        };
        if is_kept && !reply.is_predicted {
            let time = Now { at: now, wall: reply.wall };
            self.keys.insert(
                query.key,
                LastResponse { rule: Arc::clone(&query.rule), used: reply.used, time, expected: 0, largest_need: 0 },
            );
        }
    }

    /// Forgets a key whose count has changed in a way that no applied response shows.
    pub fn forget(&mut self, key: KeyId) {
        self.keys.remove(&key);
    }

    /// The responses to `queries`, which are all or none, if they are futile and a part of a flood.
    pub fn predict_denial(&mut self, queries: &[StoreQuery], load: Load, now: Now) -> Option<Vec<StoreReply>> {
        let may_be_futile =
            |query: &StoreQuery| load == Load::Full || query.op == StoreOp::Try || self.keys.contains_key(&query.key);
        if !queries.iter().any(may_be_futile) {
            return None;
        }

        let replies = Vec::from_iter(queries.iter().map(|query| self.predict(query, load, now)));
        // a dry run denies nothing, but takes no tokens either
        let is_futile = is_denied(queries, &replies) || replies.iter().all(|reply| !reply.granted);
        if !is_futile {
            self.expect_grants(queries, &replies);
            return None;
        }

        // the caller of a plain counter decides by the count, so that has to be the store's for as long as possible
        let needs_count = queries.iter().any(|query| query.op != StoreOp::Check && query.rule.is_plain_counter());
        let is_flood = match load {
            Load::Light => false,
            Load::Queued => !needs_count && !self.admit_futile(FUTILE_BURST, now.at),
            Load::Full => !self.admit_futile(FUTILE_BURST_IF_FULL, now.at),
        };
        is_flood.then_some(replies)
    }

    /// The response that takes no tokens. It grants the query unless the store is expected to deny it.
    fn predict(&self, query: &StoreQuery, load: Load, now: Now) -> StoreReply {
        let rule = &query.rule;
        let need = query.cost + query.reserved;
        let last = self.keys.get(&query.key).filter(|last| last.is_trusted(now.at) && last.rule == *rule);
        let (used, then) = match last {
            Some(last) => {
                let ahead = if need >= last.largest_need { last.expected } else { 0 };
                (last.used.less(-query.owed - ahead.cast_signed()), last.time)
            }
            None => (query.known.less(-query.uncounted), now),
        };

        let meter = used.meter(rule, then);
        let at_store = Now { at: now.at, wall: then.wall.saturating_add(now.at.since(then.at).0) };
        let has_tokens = meter.level(rule, rule.whole(), at_store).covers(needed_level(rule, need));

        // A flood can fill the store before any response has come, for example after an outage. The node's own count
        // then decides, as it would after a timeout.
        let is_known = last.is_some() || load == Load::Full;
        let may_be_denied = query.cost > 0 && query.reset == 0 && query.uncounted >= 0 && !rule.counts_all();
        StoreReply {
            granted: has_tokens || !is_known || !may_be_denied,
            taken: 0,
            used: StoreUsage::of(&meter, rule, at_store),
            mark: query.mark,
            receipt: 0,
            receipt_life: Nanos::ZERO,
            wall: at_store.wall,
            is_predicted: true,
        }
    }

    /// Without this, a whole flood would go to the store for each token that a fast bucket gets back.
    fn expect_grants(&mut self, queries: &[StoreQuery], replies: &[StoreReply]) {
        for (query, _) in queries.iter().zip(replies).filter(|(_, reply)| reply.granted) {
            if let Some(last) = self.keys.get_mut(&query.key).filter(|last| last.rule == query.rule) {
                last.expected += query.cost;
                last.largest_need = last.largest_need.max(query.cost + query.reserved);
            }
        }
    }

    /// Returns whether one more futile check may go to the store, and counts it if so.
    fn admit_futile(&mut self, burst: u64, now: Instant) -> bool {
        let has_room = self.futile_until.since(now) < FUTILE_EVERY.times(burst);
        if has_room {
            self.futile_until = self.futile_until.max(now).plus(FUTILE_EVERY);
        }
        has_room
    }
}
