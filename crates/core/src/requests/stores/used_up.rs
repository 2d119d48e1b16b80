//! Keeps a flood of used-up keys away from a central store (Redis).
//!
//! A saturated store counts as down, and each node then decides by itself. So one client could multiply all limits.
//!
//! The node remembers the last response for each key that the store has denied. Other nodes can only have taken more
//! tokens since, unless they have made a refund or a reset. So a check is *futile* if that response and the refill since
//! can't cover its cost. Futile checks still go to the store unless they are a flood.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos, Now};
use crate::requests::decide::needed_level;
use crate::store::{Load, StoreLapse, StoreOp, StoreQuery, StoreReply, StoreUsage, is_denied};

/// How long a response is used. In a flood, another node's refund or reset can go unnoticed for this long.
const TRUSTED_FOR: Nanos = Nanos::SECOND;
/// Futile checks are a flood if they come more often than this.
const FUTILE_EVERY: Nanos = Nanos::from_millis(4);
/// A burst of this many futile checks is no flood.
const FUTILE_BURST: u64 = 500;
/// The same while the load is full.
const FUTILE_BURST_IF_FULL: u64 = 4;
/// This many counts of a plain counter in a second are no flood, whatever other keys do.
const COUNTS_OF_QUIET_KEY: u32 = 32;

/// The keys that the store has denied. Their number is bounded by the store's responses in two seconds.
#[derive(Debug, Default)]
pub(crate) struct UsedUp {
    keys: BTreeMap<KeyId, LastResponse>,
    /// The checks that were sent under full load for keys without a trusted response, since `swept`. Any response ends
    /// its key's entry.
    unanswered: BTreeMap<KeyId, Expected>,
    /// How often each key was futile under full load, since `swept`.
    futile: BTreeMap<KeyId, u32>,
    swept: Instant,
    /// Each futile check that is sent moves this on by [`FUTILE_EVERY`].
    futile_until: Instant,
}

#[derive(Debug)]
struct LastResponse {
    rule: Arc<Rule>,
    used: StoreUsage,
    lapse: Option<StoreLapse>,
    /// When the response has arrived, with the store's wall clock.
    time: Now,
    /// The checks that have been sent since.
    expected: Expected,
}

/// Checks that have been sent, and that the store is expected to grant.
#[derive(Debug, Default)]
struct Expected {
    cost: u64,
    /// The most tokens that one of them needs. If the store denies it, a smaller check may still pass.
    largest_need: u64,
}

impl Expected {
    fn add(&mut self, query: &StoreQuery) {
        self.cost += query.cost;
        self.largest_need = self.largest_need.max(query.cost + query.reserved);
    }

    /// The tokens that are gone for a later check which has this `need`.
    const fn ahead_of(&self, need: u64) -> i64 {
        if need >= self.largest_need { self.cost.cast_signed() } else { 0 }
    }
}

impl LastResponse {
    fn is_trusted(&self, now: Instant) -> bool {
        now.since(self.time.at) < self.lapse.map_or(TRUSTED_FOR, |lapse| lapse.after.min(TRUSTED_FOR))
    }
}

impl UsedUp {
    /// Takes a response of the store.
    pub fn note_response(&mut self, query: &StoreQuery, reply: &StoreReply, now: Instant) {
        self.sweep(now);
        if !reply.is_predicted {
            self.unanswered.remove(&query.key);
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
                LastResponse {
                    rule: Arc::clone(&query.rule),
                    used: reply.used,
                    lapse: reply.lapse,
                    time,
                    expected: Expected::default(),
                },
            );
        }
    }

    fn sweep(&mut self, now: Instant) {
        if now.since(self.swept) >= TRUSTED_FOR {
            self.keys.retain(|_, last| last.is_trusted(now));
            self.unanswered.clear();
            self.futile.clear();
            self.swept = now;
        }
    }

    /// Forgets a key whose count has changed in a way that no applied response shows.
    pub fn forget(&mut self, key: KeyId) {
        self.keys.remove(&key);
        self.unanswered.remove(&key);
    }

    /// The responses to `queries`, which are all or none, if they are futile and a part of a flood.
    pub fn predict_denial(&mut self, queries: &[StoreQuery], load: Load, now: Now) -> Option<Vec<StoreReply>> {
        let may_be_futile =
            |query: &StoreQuery| load == Load::Full || query.op == StoreOp::Try || self.keys.contains_key(&query.key);
        if !queries.iter().any(may_be_futile) {
            return None;
        }

        self.sweep(now.at);
        let replies = Vec::from_iter(queries.iter().map(|query| self.predict(query, load, now)));
        // a dry run denies nothing, but takes no tokens either
        let is_futile = is_denied(queries, &replies) || replies.iter().all(|reply| !reply.granted);
        if !is_futile {
            self.expect_grants(queries, &replies, load, now.at);
            return None;
        }

        // the caller of a plain counter decides by the count, so that has to be the store's for as long as possible
        let needs_count = queries.iter().any(|query| query.op != StoreOp::Check && query.rule.is_plain_counter());
        let is_flood = match load {
            Load::Light => false,
            Load::Queued => !needs_count && !self.admit_futile(FUTILE_BURST, now.at),
            Load::Full => {
                let is_bystander = self.is_bystander(queries, &replies, needs_count, now.at);
                !self.admit_futile(FUTILE_BURST_IF_FULL, now.at) && !is_bystander
            }
        };
        is_flood.then_some(replies)
    }

    /// Counts futile `queries`. Returns whether they need the store, and are too rare to be a part of the flood.
    fn is_bystander(
        &mut self,
        queries: &[StoreQuery],
        replies: &[StoreReply],
        needs_count: bool,
        now: Instant,
    ) -> bool {
        let Some((query, _)) = queries.iter().zip(replies).find(|(_, reply)| !reply.granted) else { return false };
        let times = self.futile.entry(query.key).or_default();
        *times += 1;

        if needs_count {
            return *times <= COUNTS_OF_QUIET_KEY;
        }
        // the node's own count may lack a reset of any age
        *times == 1 && !self.keys.get(&query.key).is_some_and(|last| last.is_trusted(now))
    }

    /// The response that takes no tokens. It grants the query unless the store is expected to deny it.
    fn predict(&self, query: &StoreQuery, load: Load, now: Now) -> StoreReply {
        let rule = &query.rule;
        let need = query.cost + query.reserved;
        let last = self.keys.get(&query.key).filter(|last| last.is_trusted(now.at) && last.rule == *rule);
        let (used, then) = match last {
            Some(last) => (last.used.less(-query.owed - last.expected.ahead_of(need)), last.time),
            None => {
                let ahead = self.unanswered.get(&query.key).map_or(0, |expected| expected.ahead_of(need));
                (query.known.less(-query.uncounted - ahead), now)
            }
        };

        let gauge = used.gauge(rule, then);
        let passed = now.at.since(then.at);
        let at_store = Now { at: now.at, wall: then.wall.saturating_add(passed.0) };
        let level = gauge.level(rule, rule.whole(), at_store);
        // a peek is denied only for a debt
        let has_tokens = if query.cost == 0 {
            level + Amount::tokens(1) > Amount::ZERO
        } else {
            level.covers(needed_level(rule, need))
        };

        // A flood can fill the store before any response has come, for example after an outage. The node's own count
        // then decides, as it would after a timeout.
        let is_known = last.is_some() || load == Load::Full;
        let may_be_denied = query.reset == 0 && query.uncounted >= 0 && !rule.counts_all();
        StoreReply {
            granted: has_tokens || !is_known || !may_be_denied,
            taken: 0,
            used: StoreUsage::of(&gauge, rule, at_store),
            lapse: last
                .and_then(|last| last.lapse)
                .map(|lapse| StoreLapse { after: lapse.after.since(passed), ..lapse }),
            mark: query.mark,
            receipt: 0,
            receipt_life: Nanos::ZERO,
            wall: at_store.wall,
            is_predicted: true,
        }
    }

    /// Without this, a whole flood would go to the store before its first response, and again for each token that a fast
    /// bucket gets back.
    fn expect_grants(&mut self, queries: &[StoreQuery], replies: &[StoreReply], load: Load, now: Instant) {
        for (query, _) in queries.iter().zip(replies).filter(|(_, reply)| reply.granted) {
            match self.keys.get_mut(&query.key).filter(|last| last.is_trusted(now) && last.rule == query.rule) {
                Some(last) => last.expected.add(query),
                None if load == Load::Full && query.op == StoreOp::Check => {
                    self.unanswered.entry(query.key).or_default().add(query);
                }
                None => {}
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
