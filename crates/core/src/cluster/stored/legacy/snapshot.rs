//! A part of a snapshot in format 1. It is an [`OldSnapshotPart`], which leases may follow, or an empty list of them and [`Unsent`].

use bincode::Decode;

use super::{Lease, decode_exactly, decode_first, id, upgrade_leases};
use crate::cluster::stored::{Handover, SnapshotPart, schema};
use crate::cluster::wire::{DecodeError, LastReset, Used, WireRule};
use crate::crdt::{CellUpdate, Lineage};

/// The first character of a value that [`OldSnapshotPart::texts`] has as text. Each further character stands for one byte.
const VALUE_MARK: char = '\0';
/// The number of a handover in [`OldSnapshotPart::texts`].
const HANDOVER: u64 = u64::MAX;
/// The number of a lapse in [`Key::counts`].
const LAPSE: u16 = u16::MAX;

#[derive(Decode)]
struct OldSnapshotPart {
    wall: u64,
    /// First come names: those of the runs of [`Unsent`], or those of the members in a part without rules. Then come
    /// values: handovers, and the source of a rule with that rule's index.
    texts: Vec<(String, u64)>,
    rules: Vec<WireRule>,
    /// A key whose requests define several windows is listed once for each.
    keys: Vec<Key>,
}

#[derive(Decode)]
struct Key {
    hash: [u8; 16],
    rule: u16,
    used: Used,
    /// A lapse. Any other item is ignored.
    counts: Vec<(u16, u64, u64)>,
    _unheard: u64,
}

#[derive(Decode)]
struct Unsent {
    lineage: Lineage,
    keys: Vec<UnsentCounts>,
    has_leases: bool,
}

#[derive(Decode)]
struct UnsentCounts {
    hash: [u8; 16],
    rule: u16,
    reset: LastReset,
    counts: Vec<CellUpdate>,
}

impl OldSnapshotPart {
    fn names(&self) -> impl Iterator<Item = &(String, u64)> {
        self.texts.iter().take_while(|(text, _)| !text.starts_with(VALUE_MARK))
    }

    fn values<T: Decode<()>>(&self, number: u64) -> impl Iterator<Item = T> {
        let texts = self.texts.iter().filter(move |(_, of)| *of == number);
        texts.filter_map(|(text, _)| {
            let bytes = Vec::from_iter(text.strip_prefix(VALUE_MARK)?.chars().map(|byte| byte as u8));
            Some(decode_first(&bytes).ok()?.0)
        })
    }

    fn upgrade_keys(&self) -> Vec<schema::Key> {
        let level = |key: &Key| {
            let lapse = match key.counts[..] {
                [(LAPSE, millionths, after)] => Some(schema::Lapse { millionths, after }),
                _ => None,
            };
            schema::Level::new(key.rule.into(), key.used, lapse)
        };
        let is_inline = |key: &Key| self.rules.get(usize::from(key.rule)).is_some_and(|rule| rule.inline);
        let upgrade = |windows: &[Key]| schema::Key {
            id: id(windows[0].hash),
            levels: windows.iter().map(level).collect(),
            ..schema::Key::default()
        };

        self.keys.chunk_by(|one, next| one.hash == next.hash && is_inline(one)).map(upgrade).collect()
    }
}

fn upgrade_unsent(UnsentCounts { hash, rule, reset, counts }: UnsentCounts) -> schema::Key {
    let cells = counts.into_iter().map(Into::into).collect();
    let unsent = vec![schema::UnsentCounts { rule: rule.into(), reset: schema::Reset::of(reset), cells }];
    schema::Key { id: id(hash), unsent, ..schema::Key::default() }
}

/// Reads a part of a snapshot.
///
/// # Errors
/// [`DecodeError`].
pub fn snapshot_part(bytes: &[u8]) -> Result<SnapshotPart, DecodeError> {
    let (old, rest): (OldSnapshotPart, _) = decode_first(bytes)?;
    let rule = |(wire, index): (&WireRule, u64)| schema::Rule::new(wire.clone(), old.values(index).next());
    let handover = |(rule, handover): (u16, Handover)| schema::Handover::new(rule.into(), handover);
    let mut part = SnapshotPart {
        wall: old.wall,
        rules: old.rules.iter().zip(0..).map(rule).collect(),
        keys: old.upgrade_keys(),
        handovers: old.values(HANDOVER).map(handover).collect(),
        ..SnapshotPart::default()
    };

    match rest {
        [] if old.keys.is_empty() && old.rules.is_empty() => {
            part.members = old.names().map(|(name, _)| name.clone()).collect();
        }
        [] => {}
        [0, unsent @ ..] => {
            let Unsent { lineage, keys, has_leases } = decode_exactly(unsent)?;
            part.runs = old.names().map(|(node, number)| schema::Run { node: node.clone(), number: *number }).collect();
            part.keys = keys.into_iter().map(upgrade_unsent).collect();
            part.lineage = Some((&lineage).into());
            part.has_unsent_leases = has_leases;
            // the part may come from an even earlier snapshot, so only its own time is certain
            part.carried_from = Some(old.wall);
        }
        leases => part.leases = upgrade_leases(&decode_exactly::<Vec<Lease>>(leases)?),
    }
    Ok(part)
}
