//! Counts the denied requests of banned keys, and adds them to the lists of the busiest keys.
//!
//! The core can't count them: it denies a banned key without an entry in the table, so that a ban evicts no other key.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use spillgate_core::decision::{Check, Decision, Reason};
use spillgate_core::internals::key::KeyId;
use spillgate_core::internals::records::{Kind, Subject};
use spillgate_core::view::{TopBy, TopKey};

use super::Driver;

const SHARDS: usize = 32;
/// The fewest keys that a shard holds before it looks for bans that have ended.
const PRUNE_AT_LEAST: usize = 32;
/// What a banned key was denied before its ban is looked up among this many of the table's most denied keys.
const LOOKED_UP: usize = 1000;

/// The keys that have been denied because of a ban. A key is dropped some time after its ban, so there are at most about
/// twice as many as there can be bans.
#[derive(Default)]
pub(super) struct BannedKeys(pub(super) [Mutex<Shard>; SHARDS]);

#[derive(Default)]
pub(super) struct Shard {
    pub(super) keys: HashMap<KeyId, BannedKey>,
    /// How many keys were left when those without a ban were last dropped.
    kept: usize,
}

pub(super) struct BannedKey {
    kind: Kind,
    limit: Arc<str>,
    key: Arc<str>,
    denied: u64,
}

impl Driver {
    /// Counts the final decision on a request, if it is a denial because of a ban. A peek does not count.
    pub fn count_if_banned(&self, check: &Check<'_>, decision: &Decision) {
        if decision.allowed || decision.reason != Some(Reason::Banned) || check.cost == 0 {
            return;
        }
        let id = self.0.node.key_id(check.limit, check.key);
        let mut shard = self.0.banned.0[(id.0 % SHARDS as u128) as usize].lock();
        if shard.keys.len() >= PRUNE_AT_LEAST.max(2 * shard.kept) {
            self.drop_unbanned(&mut shard);
        }
        let Subject { kind, limit, key } = check.limit.ban_of(check.key);
        let new = || BannedKey { kind, limit: limit.into(), key: key.into(), denied: 0 };
        shard.keys.entry(id).or_insert_with(new).denied += 1;
    }

    fn drop_unbanned(&self, shard: &mut Shard) {
        let records = self.0.node.records();
        let now = self.now();
        shard.keys.retain(|_, BannedKey { kind, limit, key, .. }| {
            records.get(Subject { kind: *kind, limit, key }, now).is_some()
        });
        shard.kept = shard.keys.len();
    }

    /// The denials during the bans that are in force, by limit and key.
    fn denials_of_banned(&self) -> HashMap<(Arc<str>, Arc<str>), u64> {
        let limits = self.limits();
        let mut all = HashMap::new();
        // nothing tells whether the keys of a removed limit were secret
        let has_limit = |one: &&BannedKey| one.kind == Kind::InlineBan || limits.find(&one.limit).is_some();
        for mut shard in self.0.banned.0.iter().map(Mutex::lock) {
            self.drop_unbanned(&mut shard);
            for one in shard.keys.values().filter(has_limit) {
                *all.entry((Arc::clone(&one.limit), Arc::clone(&one.key))).or_default() += one.denied;
            }
        }
        all
    }

    /// The top `n` keys among those that callers of this node have used.
    #[must_use]
    pub fn top(&self, by: TopBy, n: usize) -> Vec<TopKey> {
        let mut banned = self.denials_of_banned();
        let changes_order = by == TopBy::Denied && !banned.is_empty();
        let mut keys =
            self.0.node.table().top(by, if changes_order { n.max(LOOKED_UP) } else { n }, Some(self.now().at));
        for top in &mut keys {
            top.denied += banned.remove(&(top.limit.as_str().into(), top.key.as_str().into())).unwrap_or(0);
        }
        if changes_order {
            let mut unlisted: Vec<_> = banned.into_iter().collect();
            unlisted.sort_unstable_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
            keys.extend(unlisted.into_iter().take(n).map(|((limit, key), denied)| TopKey {
                limit: limit.to_string(),
                key: key.to_string(),
                granted: 0,
                denied,
                demand: 0.0,
            }));
            keys.sort_by_key(|top| std::cmp::Reverse(top.denied));
            keys.truncate(n);
        }
        keys
    }
}
