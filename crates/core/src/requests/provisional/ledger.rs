//! The provisional grants under metered limits that a node has yet to bill.
//!
//! The grants between two joins of one process are a *batch*. A batch has an id that no other has, and its sums only grow.
//! So the cluster can tell whether a disk, or a copy of one, brings tokens that are billed already.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher as _;
use std::sync::Arc;

use siphasher::sip::SipHasher13;

use crate::cluster::view::ReplicaId;
use crate::model::decision::{Check, LimitRef};
use crate::model::limit::Rule;
use crate::model::records::encode;
use crate::model::time::{Nanos, Now, WallNanos};

/// The most sums that wait. Each takes the place of an idempotency key when it is billed.
const SUMS_MAX: usize = 200_000;
/// While there is room, a key gets a new sum this often. The cluster may know of a billing day or a time zone that this
/// node lacks, and their periods end at a quarter of an hour.
const SPLIT_EVERY: Nanos = Nanos::from_secs(900);

/// The sum of provisional grants to one key in one period.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvisionalGrants {
    /// The id of the batch.
    pub batch: u64,
    /// The limit's name.
    pub limit: String,
    /// `None` for grants that are lost, because the node had no room for their keys. They may be of several periods.
    pub key: Option<String>,
    /// The plan that the requests have named.
    pub plan: Option<String>,
    /// The wall-clock time of the first grant.
    pub first: WallNanos,
    /// When the period of the last grant ends.
    pub ends: WallNanos,
    /// The tokens.
    pub tokens: u64,
}

/// What tells one sum from the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct SumId {
    batch: u64,
    limit: String,
    key: Option<String>,
    plan: Option<String>,
    first: WallNanos,
}

#[derive(Debug, Default)]
struct Sum {
    ends: WallNanos,
    tokens: u64,
    /// The metered rule of the grants. `None` for a loss, and if the limit was not metered when the sum was restored.
    rule: Option<Arc<Rule>>,
}

fn grants(SumId { batch, limit, key, plan, first }: SumId, sum: &Sum) -> ProvisionalGrants {
    ProvisionalGrants { batch, limit, key, plan, first, ends: sum.ends, tokens: sum.tokens }
}

#[derive(Debug)]
pub(crate) struct Ledger {
    unbilled: BTreeMap<SumId, Sum>,
    sums_max: usize,
    /// The batch that gets new grants.
    open_batch: u64,
    /// The sums that have changed since they were last saved. `None` at a node without a disk.
    unsaved: Option<BTreeSet<SumId>>,
    /// The sums that are billed, and stay on the disk until the usage is there.
    billed: Vec<ProvisionalGrants>,
}

fn hash(bytes: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(bytes);
    hasher.finish()
}

impl Ledger {
    pub fn new(replica: &ReplicaId, max_keys: usize) -> Self {
        Self {
            unbilled: BTreeMap::new(),
            sums_max: max_keys.min(SUMS_MAX),
            open_batch: hash(&encode(&(&*replica.node, replica.incarnation))),
            unsaved: None,
            billed: Vec::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.unbilled.is_empty()
    }

    /// Adds the cost of `check`, which the metered `rule` has allowed.
    pub fn add(&mut self, check: &Check<'_>, rule: &Arc<Rule>, now: Now) {
        let ends = rule.period(rule.part_at(now.wall)).ends;
        let plan = if let LimitRef::Plan(_, plan) = check.limit { Some(plan.to_ascii_lowercase()) } else { None };
        let limit = rule.limit().to_owned();
        let new = SumId { batch: self.open_batch, limit, key: Some(check.key.to_owned()), plan, first: now.wall };

        let has_room_to_split = self.unbilled.len() < self.sums_max / 2;
        let is_split = |id: &SumId| has_room_to_split && id.first / SPLIT_EVERY.0 != now.wall / SPLIT_EVERY.0;
        let id = match self.latest(&new) {
            Some((id, sum)) if sum.ends == ends && !is_split(id) => id.clone(),
            _ if self.unbilled.len() < self.sums_max => new,
            _ => return self.add_loss(rule, check.cost, now.wall),
        };
        self.add_to(id, Sum { ends, tokens: check.cost, rule: Some(Arc::clone(rule)) });
    }

    /// Notes that `tokens` are missing from the period in which the metered `rule` is at the wall-clock time `at`.
    pub fn add_loss(&mut self, rule: &Rule, tokens: u64, at: WallNanos) {
        let ends = rule.period(rule.part_at(at)).ends;
        let new = SumId { batch: self.open_batch, limit: rule.limit().to_owned(), first: at, ..SumId::default() };
        let id = self.latest(&new).map(|(id, _)| id.clone()).unwrap_or(new);
        self.add_to(id, Sum { ends, tokens, rule: None });
    }

    /// The latest sum that differs from `like` only in its time.
    fn latest(&self, like: &SumId) -> Option<(&SumId, &Sum)> {
        self.unbilled.range(SumId { first: 0, ..like.clone() }..=SumId { first: u64::MAX, ..like.clone() }).next_back()
    }

    fn add_to(&mut self, id: SumId, more: Sum) {
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.insert(id.clone());
        }

        let sum = self.unbilled.entry(id).or_default();
        sum.ends = sum.ends.max(more.ends);
        sum.tokens = sum.tokens.saturating_add(more.tokens);
        sum.rule = more.rule;
    }

    /// Takes in a sum from the disk, and returns how many of its tokens are new. A disk has several states of a sum.
    /// `rule` is the key's metered rule, if it still has one.
    pub fn restore(&mut self, saved: ProvisionalGrants, rule: Option<Arc<Rule>>) -> u64 {
        let ProvisionalGrants { batch, limit, key, plan, first, ends, tokens } = saved;
        let sum = self.unbilled.entry(SumId { batch, limit, key, plan, first }).or_default();
        let new = tokens.saturating_sub(sum.tokens);

        sum.ends = sum.ends.max(ends);
        sum.tokens += new;
        sum.rule = rule;
        new
    }

    /// Returns the id and the tokens of a batch that waits. That batch gets no further grants.
    pub fn close_batch(&mut self) -> Option<(u64, u64)> {
        let batch = self.unbilled.first_key_value()?.0.batch;
        if batch == self.open_batch {
            self.open_batch = hash(&batch.to_le_bytes());
        }

        let sums = self.unbilled.iter().take_while(|(id, _)| id.batch == batch);
        Some((batch, sums.fold(0, |total, (_, sum)| sum.tokens.saturating_add(total))))
    }

    /// Whether a sum of `batch` has yet to be billed.
    pub fn has_batch(&self, batch: u64) -> bool {
        self.first_of(batch).is_some()
    }

    fn first_of(&self, batch: u64) -> Option<&SumId> {
        let (id, _) = self.unbilled.range(SumId { batch, ..SumId::default() }..).next()?;
        (id.batch == batch).then_some(id)
    }

    /// Removes a sum of `batch`, which the caller bills. Also returns the metered rule of its grants, if that is known.
    pub fn take_to_bill(&mut self, batch: u64) -> Option<(ProvisionalGrants, Option<Arc<Rule>>)> {
        let id = self.first_of(batch)?.clone();
        let sum = self.unbilled.remove(&id)?;

        let taken = grants(id, &sum);
        if self.unsaved.is_some() {
            self.billed.push(taken.clone());
        }
        Some((taken, sum.rule))
    }

    /// Begins to keep what a disk needs.
    pub fn track_changes(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    /// The unbilled sums that have changed since the last call.
    pub fn take_unsaved(&mut self) -> Vec<ProvisionalGrants> {
        let ids = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        ids.into_iter().filter_map(|id| self.unbilled.get(&id).map(|sum| grants(id, sum))).collect()
    }

    /// All sums that the disk must have.
    pub fn all(&self) -> Vec<ProvisionalGrants> {
        let unbilled = self.unbilled.iter().map(|(id, sum)| grants(id.clone(), sum));
        self.billed.iter().cloned().chain(unbilled).collect()
    }

    /// How many sums are billed, and not forgotten.
    pub const fn billed(&self) -> usize {
        self.billed.len()
    }

    /// Forgets the first `sums` that were billed.
    pub fn forget_billed(&mut self, sums: usize) {
        self.billed = self.billed.split_off(sums.min(self.billed.len()));
    }
}
