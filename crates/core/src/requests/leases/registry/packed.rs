//! Stores ended leases in a compact form. A node keeps one for each idempotency key of the last ten minutes.
//!
//! Nothing is left to do for a packed lease. It is unpacked before it changes, and when its time is over.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;
use std::sync::Arc;

use super::Lease;
use crate::crdt::RunId;
use crate::crdt::lease_state::{End, LeaseId, LeaseState};
use crate::model::key::KeyId;
use crate::model::limit::Rule;
use crate::model::records::{decode, encode};
use crate::model::time::{Instant, Nanos};

/// The leases that are due within this time share one list.
const DUE_STEP: Nanos = Nanos::from_millis(100);

/// What many leases have in common.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Provenance {
    /// See [`LeaseState::run`].
    run: RunId,
    /// See [`Lease::source`].
    source: Option<RunId>,
    is_own: bool,
}

/// A packed lease. Its id is its key in the map.
#[derive(Debug)]
struct Packed {
    /// The encoded state without its id and its run, the key's id, and [`Lease::known_since`].
    bytes: Box<[u8]>,
    provenance: Arc<Provenance>,
    rule: Arc<Rule>,
    until: Instant,
    logged: u64,
}

impl Packed {
    fn unpacked(&self, id: LeaseId) -> Lease {
        let (state, key, known_since): (LeaseState, [u8; 16], u64) =
            decode(&self.bytes).expect("`insert` has encoded these types");
        let Provenance { run, source, is_own } = &*self.provenance;
        let end = state.end.map(|end| End { at: end.at.wrapping_add(state.granted), ..end });
        let record = LeaseState { id, run: run.clone(), end, ..state };

        let mut lease = Lease::new(record, KeyId::from_bytes(key), Arc::clone(&self.rule), self.until, *is_own);
        lease.source.clone_from(source);
        lease.logged = self.logged;
        lease.known_since = Instant::after_start(Nanos(known_since));
        lease
    }
}

/// The packed leases at a node.
#[derive(Debug, Default)]
pub(super) struct PackedLeases {
    leases: BTreeMap<LeaseId, Packed>,
    provenances: BTreeSet<Arc<Provenance>>,
    /// When the leases are unpacked. Some have been removed from `leases` already.
    due: BTreeMap<Instant, Vec<LeaseId>>,
}

impl PackedLeases {
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    pub fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    /// Packs a lease until `due`, or a moment longer.
    pub fn insert(&mut self, lease: Lease, due: Instant) {
        let is_own = lease.is_own();
        let Lease { record: mut state, key, rule, until, source, logged, known_since, .. } = lease;

        // small numbers take fewer bytes
        let id = std::mem::take(&mut state.id);
        let run = std::mem::replace(&mut state.run, RunId { node: Arc::default(), number: 0 });
        state.end = state.end.map(|end| End { at: end.at.wrapping_sub(state.granted), ..end });
        // only a lease that outlasts its idempotency key needs this time
        let known_since = if due < until { known_since.since_start().0 } else { 0 };
        let bytes = encode(&(state, key.to_bytes(), known_since)).as_slice().into();

        let provenance = shared(&mut self.provenances, Provenance { run, source, is_own });
        self.leases.insert(id, Packed { bytes, provenance, rule, until, logged });

        let step = due.since_start().0.div_ceil(DUE_STEP.0).saturating_mul(DUE_STEP.0);
        self.due.entry(Instant::after_start(Nanos(step))).or_default().push(id);
    }

    pub fn get(&self, id: LeaseId) -> Option<Lease> {
        self.leases.get(&id).map(|packed| packed.unpacked(id))
    }

    pub fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        self.leases.remove(&id).map(|packed| packed.unpacked(id))
    }

    /// The ids in a range, each with the rule of its lease.
    pub fn range(&self, ids: impl RangeBounds<LeaseId>) -> impl Iterator<Item = (LeaseId, &Arc<Rule>)> {
        self.leases.range(ids).map(|(id, packed)| (*id, &packed.rule))
    }

    /// The leases whose key has that text.
    pub fn of_key(&self, key: &str) -> impl Iterator<Item = Lease> {
        let first_fields = encode(&(LeaseId::default(), key));
        let of_key = self.leases.iter().filter(move |(_, packed)| packed.bytes.starts_with(&first_fields));
        of_key.map(|(id, packed)| packed.unpacked(*id))
    }

    pub fn is_due(&self, by: Instant) -> bool {
        self.due.first_key_value().is_some_and(|(due, _)| *due <= by)
    }

    /// Takes an id from those that are due. Its lease may have been removed.
    pub fn pop_due(&mut self, now: Instant) -> Option<LeaseId> {
        let mut first = self.due.first_entry().filter(|first| *first.key() <= now)?;
        let id = first.get_mut().pop();
        if first.get().is_empty() {
            first.remove();
        }
        id
    }

    /// Logs the leases whose last change came from a run that `is_lost`, as changes of this node.
    ///
    /// `log` gets a lease's id and its number in the log, and returns its new number.
    pub fn adopt(&mut self, is_lost: impl Fn(&RunId) -> bool, mut log: impl FnMut(LeaseId, u64) -> u64) {
        let lost = self.provenances.extract_if(.., |of| of.source.as_ref().is_some_and(&is_lost));
        let mut replacements = Vec::new();
        for old in Vec::from_iter(lost) {
            let new = Provenance { run: old.run.clone(), source: None, is_own: old.is_own };
            replacements.push((old, shared(&mut self.provenances, new)));
        }
        if replacements.is_empty() {
            return;
        }

        for (id, packed) in &mut self.leases {
            if let Some((_, new)) = replacements.iter().find(|(old, _)| Arc::ptr_eq(old, &packed.provenance)) {
                packed.provenance = Arc::clone(new);
                packed.logged = log(*id, packed.logged);
            }
        }
    }

    /// Keeps only the leases under metered limits. `log` gives each its number in a new log.
    pub fn keep_metered(&mut self, mut log: impl FnMut(LeaseId) -> u64) {
        self.leases.retain(|_, packed| packed.rule.is_metered());
        for (id, packed) in &mut self.leases {
            packed.logged = log(*id);
        }
    }
}

/// Returns the item of `all` that equals `provenance`. Adding one drops those that no lease has any more.
fn shared(all: &mut BTreeSet<Arc<Provenance>>, provenance: Provenance) -> Arc<Provenance> {
    if let Some(known) = all.get(&provenance) {
        return Arc::clone(known);
    }

    let new = Arc::new(provenance);
    all.retain(|known| Arc::strong_count(known) > 1);
    all.insert(Arc::clone(&new));
    new
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crdt::Counted;
    use crate::crdt::lease_state::Change;
    use crate::gossip::peers::tests::at;
    use crate::requests::Attempt;
    use crate::requests::leases::tests::{request, with_limit};

    #[test]
    fn a_lease_is_unpacked_as_it_was_and_is_never_due_early() {
        with_limit("100/d", |leases, cx| {
            let request = request(7, 40);
            let decision = cx.limiter.check(&request.check, at(5), Attempt::First).unwrap();
            leases.reserve(cx, &request, &decision, at(5)).unwrap();
            leases.change(cx, LeaseId(7), Change::Settle(15), at(9)).unwrap();

            let mut lease = leases.registry.get(LeaseId(7)).unwrap().clone();
            lease.due = None;
            lease.source = Some(RunId { node: "peer".into(), number: 3 });
            lease.record.holder = Some("worker".into());
            lease.record.book(99, Counted::grant(1));

            for ended_at in [0, at(9).wall, u64::MAX] {
                lease.record.end = Some(End { at: ended_at, cost: Some(15) });
                let mut packed = PackedLeases::default();
                packed.insert(lease.clone(), at(150).at);

                assert_eq!(format!("{:?}", packed.get(LeaseId(7)).unwrap()), format!("{lease:?}"));
                let longer = format!("{}s", lease.record.key);
                assert_eq!([&*lease.record.key, &longer].map(|key| packed.of_key(key).count()), [1, 0]);
                assert_eq!([149, 200, 200].map(|ms| packed.pop_due(at(ms).at)), [None, Some(LeaseId(7)), None]);
            }
        });
    }
}
