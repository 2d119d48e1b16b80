//! A part of the log of usage in format 1.

use std::collections::BTreeMap;

use bincode::Decode;

use super::{Lease, decode_exactly, decode_first, id, upgrade_leases};
use crate::cluster::stored::{Rules, UsagePart, schema};
use crate::cluster::wire::{Cancellation, DecodeError, LastReset, Loss, MovedPeriod, Name};
use crate::crdt::{Cell, Progress, RunId, RunIndex};
use crate::model::limit::{Catalog, Limits, Period, StayNumber, WireRule, WireSource};

/// [`OldUsagePart::removed`] may go on with this id, and then with the bytes of [`Counters`].
const COUNTERS_FOLLOW: [u8; 16] = [u8::MAX; 16];

#[derive(Decode)]
struct OldUsagePart {
    wall: u64,
    rules: Vec<(WireRule, Option<WireSource>)>,
    removed: Vec<[u8; 16]>,
    keys: Vec<Key>,
    leases: Vec<Lease>,
    /// The totals of [`Counters::losses`]. A part may have only these.
    forgotten: Vec<LossTotal>,
}

/// The total of the losses under one limit.
#[derive(Decode)]
struct LossTotal {
    limit: String,
    tokens: u64,
    /// The wall-clock time until which the last of these tokens would have been kept.
    until: u64,
}

#[derive(Decode)]
struct Key {
    hash: [u8; 16],
    name: Option<Name>,
    reset: u64,
    running: Stay,
    ended: Vec<Stay>,
}

#[derive(Clone, Copy, Decode)]
struct Stay {
    rule: u16,
    part: u64,
    millionths: i64,
}

/// The further fields of a part.
#[derive(Default, Decode)]
struct Counters {
    runs: Vec<RunId>,
    /// One item for each key, or none at all.
    keys: Vec<Counter>,
    /// The progress of each run, and whether all nodes have saved their cells.
    digest: Option<(Vec<Progress>, bool)>,
    /// The stays of the rules, by the rules' indices.
    stays: Vec<(u16, StayNumber)>,
    /// By the keys' indices.
    cancellations: BTreeMap<u32, Vec<Cancellation>>,
    losses: Vec<Loss>,
    final_until: u64,
}

/// The further fields of a key.
#[derive(Default, Decode)]
struct Counter {
    carrier: Option<(RunIndex, u64)>,
    /// The excess and the cells of each stay.
    cells: Vec<(u64, Vec<Cell>)>,
    /// If there are any, they take the place of the key's stays, which are merged into rows.
    stays: Vec<Stay>,
    /// The fields of [`schema::Move`].
    moves: Vec<(u64, Period, u16, u64)>,
}

/// Reads a part of the log of usage.
///
/// # Errors
/// [`DecodeError`].
pub fn usage_part(bytes: &[u8]) -> Result<UsagePart, DecodeError> {
    let mut old: OldUsagePart = decode_exactly(bytes)?;
    let Counters { runs, keys: counters, digest, stays, mut cancellations, mut losses, final_until } =
        take_counters(&mut old.removed)?;

    let mut rules = Vec::from_iter(old.rules.into_iter().map(|(wire, source)| schema::Rule::new(wire, source)));
    for (index, stay) in stays {
        if let Some(rule) = rules.get_mut(usize::from(index)) {
            rule.stay = stay.0;
        }
    }

    let mut counters = counters.into_iter();
    let upgrade = |(key, index)| {
        let cancellations = cancellations.remove(&index).iter().flatten().map(Into::into).collect();
        schema::Usage { cancellations, ..upgrade_key(key, counters.next().unwrap_or_default(), &rules) }
    };
    let keys = old.keys.into_iter().zip(0..).map(upgrade).collect();

    if losses.is_empty() {
        losses = old.forgotten.into_iter().map(upgrade_total).collect();
    }
    let digest = digest.map(|(progress, have_all_cells)| schema::Digest {
        progress: progress.iter().map(Into::into).collect(),
        lacks_cells: !have_all_cells,
    });
    Ok(UsagePart {
        wall: old.wall,
        rules,
        runs: runs.iter().map(Into::into).collect(),
        removed: old.removed.into_iter().map(id).collect(),
        keys,
        leases: upgrade_leases(&old.leases),
        losses: losses.into_iter().map(Into::into).collect(),
        digest,
        final_until,
    })
}

fn take_counters(removed: &mut Vec<[u8; 16]>) -> Result<Counters, DecodeError> {
    let Some(marker) = removed.iter().position(|id| *id == COUNTERS_FOLLOW) else { return Ok(Counters::default()) };
    let mut encoded = removed.split_off(marker);
    // a field that the part lacks is read from these zeros, and is empty
    encoded.push([0; 16]);
    Ok(decode_first(encoded[1..].as_flattened())?.0)
}

/// A total names no period, so it may be missing from any.
fn upgrade_total(LossTotal { limit, tokens, until }: LossTotal) -> Loss {
    Loss { limit, tokens, ends: 0..=until, previous_until: until, kept_until: until }
}

fn upgrade_key(key: Key, counter: Counter, rules: &[schema::Rule]) -> schema::Usage {
    let mut cells = counter.cells.into_iter();
    let mut upgrade_stay = |&Stay { rule, part, millionths }: &Stay| {
        let (excess, cells) = cells.next().unwrap_or_default();
        let cells = cells.into_iter().map(Into::into).collect();
        schema::Stay { rule: rule.into(), part, used: millionths, excess, cells }
    };
    let (running, ended) = counter.stays.split_first().unwrap_or((&key.running, &key.ended));
    let upgrade_move = |(at, from, rule, part): (u64, Period, u16, u64)| schema::Move {
        at,
        from: from.into(),
        rule: rule.into(),
        part,
    };

    let mut usage = schema::Usage {
        hash: id(key.hash),
        reset: schema::Reset::of(LastReset { mark: key.reset, carrier: counter.carrier }),
        running: upgrade_stay(running),
        ended: ended.iter().map(upgrade_stay).collect(),
        moves: counter.moves.into_iter().map(upgrade_move).collect(),
        ..schema::Usage::default()
    };
    if let Some(Name { text, named_at, moves }) = key.name {
        usage.text = text;
        usage.named_at = named_at;
        if usage.moves.is_empty() && !moves.is_empty() {
            usage.moves = moves_without_times(&moves, &usage, rules);
        }
    }
    usage
}

/// The oldest parts have only the period in which each period's tokens have ended up. These moves get the time 1.
fn moves_without_times(moved: &[MovedPeriod], usage: &schema::Usage, rules: &[schema::Rule]) -> Vec<schema::Move> {
    let rules = Rules::new(rules, &Catalog::new(Limits::default()));
    let has_period = |stay: &schema::Stay, period| {
        rules.get(stay.rule).is_some_and(|rule| rule.has_periods() && rule.period(stay.part) == period)
    };
    let find = |period| usage.ended.iter().rev().chain([&usage.running]).find(|stay| has_period(stay, period));

    let upgrade = |&MovedPeriod { from, into }| {
        let &schema::Stay { rule, part, .. } = find(into)?;
        find(from).is_none().then_some(schema::Move { at: 1, from: from.into(), rule, part })
    };
    moved.iter().filter_map(upgrade).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_read_from_the_ids_of_removed_counts() {
        let counters = [0, 0, 1, 0, 1, 0, 0, 0, 5];
        let bytes = [&[9, 0, 3][..], &[7; 16], &[255; 16], &counters, &[0; 7], &[0, 0, 0]].concat();

        let digest = Some(schema::Digest::default());
        let expected =
            UsagePart { wall: 9, removed: vec![id([7; 16])], digest, final_until: 5, ..UsagePart::default() };
        assert_eq!(usage_part(&bytes), Ok(expected));
    }
}
