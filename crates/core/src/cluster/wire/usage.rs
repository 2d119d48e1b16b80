//! The binary format in which a node saves metered usage.
//!
//! The saved usage is a sequence of parts. A part holds the whole state of some keys and leases, and replaces what
//! earlier parts say about them. For *cell*, *row*, *stay* and *move*, see the terms in `internals.rs`.

use std::collections::BTreeMap;
use std::iter::{once, repeat_with};
use std::sync::Arc;

use bincode::{Decode, Encode};

use super::saved::{KEYS_MAX, PERIODS_MAX, SavedLease, decode_exactly};
use super::{
    COUNT_MAX, Cancellation, DecodeError, Forgotten, Loss, Name, RUNS_MAX, at_most, is_cell, validate_cancellations,
    validate_digest, validate_lease, validate_name, validate_source, within,
};
use crate::crdt::{Cell, Counter, Progress, RunId, RunIndex, Runs};
use crate::model::amount::Amount;
use crate::model::limit::{Catalog, Period, Rule, StayNumber, WireRule, WireSource, describe, describe_source};
use crate::model::records::{decode, encode};

/// In an encoded part, [`UsagePart::gone`] may go on with this id, and then with the encoded [`Counters`].
const COUNTERS_FOLLOW: [u8; 16] = [u8::MAX; 16];
/// A part with this many cells gets no further key, so that it can be decoded within the limit on memory.
const CELLS_ENOUGH: usize = 16_384;
/// A part with this many rules gets no further key, so that the rules' indices fit into 16 bits.
const RULES_ENOUGH: usize = 16_384;

/// Some metered keys and leases.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct UsagePart {
    /// When the part was taken, in nanoseconds since the Unix epoch.
    pub wall: u64,
    /// The rules that the keys and leases name by their indices.
    pub rules: Vec<(WireRule, Option<WireSource>)>,
    /// The ids of counts that have been removed. They are dropped before `keys` are restored.
    pub gone: Vec<[u8; 16]>,
    /// The keys.
    pub keys: Vec<SavedUsage>,
    /// The leases.
    pub leases: Vec<SavedLease>,
    /// The totals of [`Counters::losses`]. A part may have only these.
    pub forgotten: Vec<Forgotten>,
}

impl UsagePart {
    /// The part's rules, each in its stay. An invalid one is `None`.
    pub(crate) fn rules(&self, counters: &Counters, catalog: &Catalog) -> Vec<Option<Arc<Rule>>> {
        let mut rules: Vec<_> =
            self.rules.iter().map(|(rule, source)| catalog.described(rule, source.as_ref())).collect();
        for (index, stay) in &counters.stays {
            if let Some(Some(rule)) = rules.get_mut(usize::from(*index)) {
                *rule = rule.with_stay(*stay);
            }
        }
        rules
    }
}

/// One count of a metered key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SavedUsage {
    /// Hash of limit and key.
    pub key: [u8; 16],
    /// The key's text, if it is known.
    pub name: Option<Name>,
    /// The mark of the key's last reset. 0 if there has been none.
    pub reset: u64,
    /// The running period.
    pub running: SavedPeriod,
    /// The ended periods.
    pub ended: Vec<SavedPeriod>,
}

impl SavedUsage {
    /// The running stay and then the ended ones, each with its cells. `counter` is the key's item in [`Counters::keys`].
    pub(crate) fn stays<'a>(
        &'a self,
        counter: Option<&'a SavedCounter>,
    ) -> impl Iterator<Item = (SavedPeriod, PeriodCounter)> {
        let stays = counter.and_then(|counter| counter.stays.split_first());
        let (running, ended) = stays.unwrap_or((&self.running, &self.ended));

        let counters = counter.into_iter().flat_map(|counter| counter.periods.iter().cloned());
        once(running).chain(ended).copied().zip(counters.chain(repeat_with(PeriodCounter::default)))
    }
}

/// The usage of one period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SavedPeriod {
    /// The index of the period's rule.
    pub rule: u16,
    /// The number of the period under that rule.
    pub part: u64,
    /// The used tokens.
    pub used: Amount,
}

/// The further fields of a part, stored after the ids in [`UsagePart::gone`]. New fields must be added at the end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Counters {
    /// The runs that the keys name by their indices.
    pub runs: Vec<RunId>,
    /// One item for each of the part's keys. Empty if none of the keys has cells, an excess or moves.
    pub keys: Vec<SavedCounter>,
    /// The reports whose metered cells are in this part or in earlier ones.
    pub digest: Option<SavedDigest>,
    /// The index and the stay of each rule whose stay is not the first.
    pub stays: Vec<(u16, StayNumber)>,
    /// The cancelled stays of the keys that have any, by the keys' indices.
    pub cancellations: BTreeMap<u32, Vec<Cancellation>>,
    /// The usage that full tables have evicted.
    pub losses: Vec<Loss>,
    /// The rows that have ended by this wall-clock time are final, as this part and the earlier ones have them.
    pub final_until: u64,
}

/// The further fields of a [`SavedUsage`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SavedCounter {
    /// See [`super::LastReset::carrier`].
    pub carrier: Option<(RunIndex, u64)>,
    /// The cells of the running period, and then those of the ended ones. If `stays` is not empty, there is one item
    /// for each stay instead.
    pub periods: Vec<PeriodCounter>,
    /// If the key has moves, its running stay and then the ended ones. The [`SavedUsage`] has the same usage merged
    /// into rows.
    pub stays: Vec<SavedPeriod>,
    /// The key's moves, the oldest first.
    pub moves: Vec<SavedMove>,
}

/// The tokens in one row of a key go to the row of another period. See [`super::KeyItem::Move`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SavedMove {
    /// Orders the moves of a key.
    pub at: u64,
    /// The period of the row that the tokens leave.
    pub from: Period,
    /// The index of the rule of the period that gets the tokens.
    pub rule: u16,
    /// The number of the period that gets the tokens.
    pub part: u64,
}

/// The further fields of a [`SavedPeriod`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PeriodCounter {
    /// See [`Amount::excess`].
    pub excess: u64,
    /// The cells that the usage includes.
    pub cells: Vec<Cell>,
}

/// The reports whose metered counts are saved.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SavedDigest {
    /// One item for each run.
    pub progress: Vec<Progress>,
    /// Whether all nodes of the cluster have saved their cells. Always true in a new digest, but not in every stored one.
    pub have_all_cells: bool,
}

/// Collects one part, and numbers the rules and the runs that it names.
#[derive(Debug)]
pub(crate) struct UsageBuilder {
    pub part: UsagePart,
    pub counters: Counters,
    /// The index of each run in the part, by its index in the node.
    runs: BTreeMap<RunIndex, RunIndex>,
    cells: usize,
    /// The index of each rule, by the rule's address. The rule is held, so that no other gets its address.
    numbers: BTreeMap<usize, (u16, Arc<Rule>)>,
}

impl UsageBuilder {
    /// An empty part that is taken when the wall clock shows `wall`.
    pub fn new(wall: u64) -> Self {
        let part = UsagePart { wall, ..UsagePart::default() };
        Self { part, counters: Counters::default(), runs: BTreeMap::new(), cells: 0, numbers: BTreeMap::new() }
    }

    /// Whether the part has no room for another key.
    pub const fn is_full(&self) -> bool {
        self.part.keys.len() + self.part.gone.len() >= KEYS_MAX
            || self.cells >= CELLS_ENOUGH
            || self.part.rules.len() >= RULES_ENOUGH
    }

    /// The index of a run in the part. `None` if the run is folded.
    pub fn number_run(&mut self, run: RunIndex, runs: &Runs) -> Option<RunIndex> {
        if runs.is_folded(run) {
            return None;
        }
        let id = runs.id(run)?;
        Some(*self.runs.entry(run).or_insert_with(|| {
            self.counters.runs.push(id.clone());
            RunIndex(self.counters.runs.len() as u32 - 1)
        }))
    }

    /// Converts the period with the number `part` under `rule` for saving.
    ///
    /// `used` is the period's whole usage, and `counter` has its cells. The cells of folded runs are left out.
    pub fn period(
        &mut self,
        rule: &Arc<Rule>,
        part: u64,
        used: Amount,
        counter: &Counter,
        runs: &Runs,
    ) -> (SavedPeriod, PeriodCounter) {
        let numbered = |cell: Cell| Some(Cell { run: self.number_run(cell.run, runs)?, part: 0, changed: 0, ..cell });
        let cells: Vec<Cell> = counter.cells().filter(|cell| cell.part == part).filter_map(numbered).collect();
        self.cells += cells.len();
        (SavedPeriod { rule: self.number_rule(rule), part, used }, PeriodCounter { excess: used.excess(), cells })
    }

    /// The index of a rule in the part.
    pub fn number_rule(&mut self, rule: &Arc<Rule>) -> u16 {
        let add = || {
            self.part.rules.push((describe(rule), describe_source(rule)));
            ((self.part.rules.len() - 1) as u16, Arc::clone(rule))
        };
        self.numbers.entry(Arc::as_ptr(rule).addr()).or_insert_with(add).0
    }

    /// Whether there is nothing to save.
    pub fn is_empty(&self) -> bool {
        self.part.rules.is_empty() && self.part.gone.is_empty() && self.part.forgotten.is_empty()
    }

    /// Encodes the part. `None` if it is empty.
    pub fn finish(mut self) -> Option<Vec<u8>> {
        let mut periods = self.counters.keys.iter().flat_map(|key| &key.periods);
        let has_excess = periods.any(|period| period.excess > 0);
        let has_moves = self.counters.keys.iter().any(|key| !key.moves.is_empty());
        if self.counters.runs.is_empty() && !has_moves && !has_excess {
            self.counters.keys.clear();
        }
        let stays = self.numbers.values().map(|(index, rule)| (*index, rule.stay()));
        self.counters.stays = stays.filter(|(_, stay)| *stay != StayNumber::FIRST).collect();
        self.counters.stays.sort_unstable();
        if self.is_empty() && self.counters == Counters::default() {
            return None;
        }
        Some(encode_with_counters(self.part, &self.counters))
    }
}

fn encode_with_counters(mut part: UsagePart, counters: &Counters) -> Vec<u8> {
    if *counters != Counters::default() {
        let mut bytes = encode(counters);
        bytes.resize(bytes.len().next_multiple_of(COUNTERS_FOLLOW.len()), 0);
        part.gone.push(COUNTERS_FOLLOW);
        part.gone.extend(bytes.as_chunks().0);
    }
    encode(&part)
}

fn decode_with_counters(bytes: &[u8]) -> Result<(UsagePart, Counters), DecodeError> {
    let mut part: UsagePart = decode_exactly(bytes)?;
    let Some(marker) = part.gone.iter().position(|id| *id == COUNTERS_FOLLOW) else {
        return Ok((part, Counters::default()));
    };
    // a field that the part lacks is read from these zeros, and is empty
    part.gone.push([0; 16]);
    let encoded = part.gone[marker + 1..].as_flattened();
    let counters = decode(encoded).map_err(|error| DecodeError::Malformed(error.to_string()))?;
    part.gone.truncate(marker);
    Ok((part, counters))
}

/// Decodes a part.
///
/// # Errors
/// [`DecodeError`].
pub fn decode_usage(bytes: &[u8]) -> Result<(UsagePart, Counters), DecodeError> {
    let (part, counters) = decode_with_counters(bytes)?;
    validate_counters(&counters)?;
    at_most("keys", part.keys.len().max(part.leases.len()), KEYS_MAX)?;
    at_most("rules", part.rules.len(), KEYS_MAX * PERIODS_MAX)?;
    part.rules.iter().filter_map(|(_, source)| source.as_ref()).try_for_each(validate_source)?;
    part.leases.iter().try_for_each(|lease| validate_lease(&lease.record, lease.kept))?;
    for key in &part.keys {
        at_most("periods", key.ended.len(), PERIODS_MAX)?;
        if let Some(name) = &key.name {
            validate_name(name)?;
        }
        within("a period", key.ended.iter().chain([&key.running]).all(|period| period.part <= COUNT_MAX))?;
    }
    Ok((part, counters))
}

fn validate_counters(Counters { runs, keys, digest, cancellations, .. }: &Counters) -> Result<(), DecodeError> {
    cancellations.values().try_for_each(|all| validate_cancellations(all))?;
    at_most("runs", runs.len(), RUNS_MAX)?;
    within("a run", runs.iter().all(|run| run.number <= COUNT_MAX))?;
    let is_valid = |period: &PeriodCounter| period.excess <= COUNT_MAX && period.cells.iter().all(is_cell);
    within("a count", keys.iter().flat_map(|key| &key.periods).all(is_valid))?;
    for SavedCounter { stays, moves, .. } in keys {
        at_most("moves", moves.len(), super::MOVES_KEPT)?;
        let mut parts = stays.iter().map(|stay| stay.part).chain(moves.iter().map(|one| one.part));
        within("a period", parts.all(|part| part <= COUNT_MAX))?;
    }
    if let Some(digest) = digest {
        validate_digest(&digest.progress)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_stored_after_the_ids_of_removed_counts() {
        let part = UsagePart { wall: 9, gone: vec![[7; 16]], ..UsagePart::default() };
        let counters = Counters { stays: vec![(4, StayNumber(5))], ..Counters::default() };
        let bytes = [&[9, 0, 3][..], &[7; 16], &[255; 16], &[0, 0, 0, 1, 4, 5], &[0; 10], &[0, 0, 0]].concat();
        assert_eq!(encode_with_counters(part.clone(), &counters), bytes);
        assert_eq!(encode_with_counters(part.clone(), &Counters::default()), encode(&part));
        assert_eq!(decode_usage(&bytes), Ok((part, counters)));
    }
}
