//! The binary format of snapshots.
//!
//! A snapshot is a sequence of parts. Each part holds one of these:
//!
//! - some keys with their usage
//! - some leases
//! - some counts that the cluster may lack
//! - some [handovers](crate::store::Handover) to a central store
//! - the names of the cluster's members

use std::sync::Arc;

use bincode::config::{Configuration, Limit};
use bincode::{Decode, Encode};

pub use super::LastReset;
use super::handover::Handover;
use super::{COUNT_MAX, DecodeError, at_most, is_cell, validate_lease, within};
use crate::cluster::view::ReplicaId;
use crate::crdt::lease_state::LeaseState;
use crate::crdt::{ANCESTORS_MAX, CellUpdate, Lineage, RunId, RunIndex};
use crate::model::algorithm::usage::Used;
use crate::model::amount::Amount;
use crate::model::key::KeyId;
use crate::model::limit::{Catalog, Rule, WireRule, describe, describe_source};
use crate::model::time::Nanos;

/// The longest part accepted, in bytes: enough for [`KEYS_MAX`] keys with the counters of a thousand nodes.
pub const PART_BYTES_MAX: usize = 16 << 20;
/// The most keys in a part. The number is small, so that a shard is locked only for a moment while a part is written.
pub const KEYS_MAX: usize = 512;

/// The most periods that a key has in a part: the running one, the ended ones, and one that may be too old.
pub(crate) const PERIODS_MAX: usize = 2 * crate::model::limit::HISTORY_MAX as usize;

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Part {
    /// When the part was taken, in nanoseconds since the Unix epoch.
    pub wall: u64,
    /// A list of names and numbers, which serves several purposes because the format can't be extended.
    ///
    /// - In a part with keys, the first item is the name and incarnation of the process that wrote the snapshot.
    /// - If [`Unsent`] follows the part, the list has the name and number of each run that the unsent cells refer to.
    /// - In a part without keys and rules, the list has the names of the members.
    /// - Each handover to a central store is encoded as text, with a number that is no rule's index.
    /// - The [sources](super::WireSource) of the rules come last. Each is encoded as text, and has its rule's index as
    ///   the number. A rule may lack its source.
    ///
    /// A reader skips the items that it doesn't know.
    pub replicas: Vec<(String, u64)>,
    /// The rules of the part's keys.
    pub rules: Vec<WireRule>,
    /// The keys. A key whose requests define several windows is listed once for each, with its latest window last.
    pub keys: Vec<SavedKey>,
}

/// The first character of a value that is encoded as text in [`Part::replicas`].
///
/// No node's name has this character. Each further character stands for one byte of the value.
const SOURCE_MARK: char = '\0';
/// The number that marks an item of [`Part::replicas`] as a handover.
const HANDOVER_NUMBER: u64 = u64::MAX;

/// Encodes a value as a text for [`Part::replicas`].
fn to_text(value: &impl Encode) -> String {
    std::iter::once(SOURCE_MARK).chain(crate::model::records::encode(value).into_iter().map(char::from)).collect()
}

fn from_text<T: Decode<()>>(text: &str) -> Option<T> {
    crate::model::records::decode(&Vec::from_iter(text.chars().skip(1).map(|byte| byte as u8))).ok()
}

impl Part {
    /// The names and numbers in [`Self::replicas`], without the values that are encoded as text.
    pub(crate) fn runs(&self) -> &[(String, u64)] {
        &self.replicas[..self.replicas.iter().take_while(|(text, _)| !text.starts_with(SOURCE_MARK)).count()]
    }

    /// The names of the cluster's members, if the part has nothing else.
    pub(crate) fn members(&self) -> Option<Vec<Arc<str>>> {
        let has_only_names = self.keys.is_empty() && self.rules.is_empty();
        has_only_names.then(|| self.runs().iter().map(|(name, _)| name.as_str().into()).collect())
    }

    /// The handovers to a central store, each with the index of its rule.
    pub(crate) fn handovers(&self) -> impl Iterator<Item = (u16, Handover)> {
        self.replicas.iter().filter(|(_, number)| *number == HANDOVER_NUMBER).filter_map(|(text, _)| from_text(text))
    }

    /// The rule with that index. `None` if there is none, or if it is invalid.
    pub(crate) fn rule(&self, index: u16, catalog: &Catalog) -> Option<Arc<Rule>> {
        let source = self.replicas[self.runs().len()..].iter().find(|(_, of)| *of == u64::from(index));
        let source = source.and_then(|(text, _)| from_text(text));
        catalog.described(self.rules.get(usize::from(index))?, source.as_ref())
    }
}

/// One key of a part.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct SavedKey {
    /// Hash of limit and key.
    pub key: [u8; 16],
    /// The index of the key's rule in [`Part::rules`].
    pub rule: u16,
    /// The key's usage.
    pub used: Used,
    /// The key's lapse, if it has one. Any other item is ignored.
    pub counts: Vec<(u16, u64, u64)>,
    /// Unused, and written as 0.
    pub unheard: u64,
}

/// The number that marks an item of [`SavedKey::counts`] as a lapse.
const LAPSE_NUMBER: u16 = u16::MAX;

/// The tokens from before a lower rate, which a bucket gets back `after` some time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SavedLapse {
    pub tokens: Amount,
    pub after: Nanos,
}

impl SavedLapse {
    fn to_count(self) -> (u16, u64, u64) {
        (LAPSE_NUMBER, self.tokens.millionths().cast_unsigned().min(COUNT_MAX), self.after.0.min(COUNT_MAX))
    }
}

impl SavedKey {
    pub(crate) fn lapse(&self) -> Option<SavedLapse> {
        let [(LAPSE_NUMBER, millionths, after)] = self.counts[..] else { return None };
        Some(SavedLapse { tokens: Amount::from_millionths(millionths.cast_signed()), after: Nanos(after) })
    }
}

/// One lease of a part. Leases follow the encoded [`Part`], which names their rules.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SavedLease {
    /// Hash of limit and key, or for a concurrency limit [`KeyId::of_slots`] of that.
    pub key: [u8; 16],
    /// The index of the lease's rule in [`Part::rules`].
    pub rule: u16,
    /// The lease.
    pub record: LeaseState,
    /// For how many more nanoseconds the node would have remembered the lease.
    pub kept: u64,
}

/// Counts that the cluster may lack. They follow an encoded [`Part`] and an empty list of leases.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Unsent {
    /// The lineage of the table that the counts come from.
    pub lineage: Lineage,
    /// The keys.
    pub keys: Vec<UnsentCounts>,
    /// Whether the cluster may also lack the leases of the snapshot, because the node was cut off.
    pub has_leases: bool,
}

/// The unsent counts of one key. The runs in the counts are indices into [`Part::replicas`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct UnsentCounts {
    /// Hash of limit and key.
    pub key: [u8; 16],
    /// The index of the key's rule in [`Part::rules`].
    pub rule: u16,
    /// The key's last reset before the counts.
    pub reset: LastReset,
    /// The counts.
    pub counts: Vec<CellUpdate>,
}

const PART: Configuration<bincode::config::LittleEndian, bincode::config::Varint, Limit<PART_BYTES_MAX>> =
    bincode::config::standard().with_limit::<PART_BYTES_MAX>();

/// Encodes a part.
#[must_use]
pub fn encode_part(part: &Part) -> Vec<u8> {
    let mut out = Vec::new();
    super::append(part, &mut out);
    out
}

/// Encodes a part with leases.
#[must_use]
pub fn encode_leases(part: &Part, leases: &[SavedLease]) -> Vec<u8> {
    let mut out = encode_part(part);
    super::append(&leases, &mut out);
    out
}

/// Collects one part, and numbers the rules and runs that it names.
#[derive(Debug)]
pub(crate) struct PartBuilder {
    part: Part,
    rules: Vec<Arc<Rule>>,
}

impl PartBuilder {
    /// An empty part that is taken when the wall clock shows `wall`.
    pub const fn new(wall: u64) -> Self {
        Self { part: Part { wall, replicas: Vec::new(), rules: Vec::new(), keys: Vec::new() }, rules: Vec::new() }
    }

    /// The index of a rule in the part.
    pub fn number_rule(&mut self, rule: &Arc<Rule>) -> u16 {
        let number = self.rules.iter().rposition(|known| Arc::ptr_eq(known, rule)).unwrap_or_else(|| {
            self.rules.push(Arc::clone(rule));
            self.part.rules.push(describe(rule));
            self.rules.len() - 1
        });
        number as u16
    }

    /// The index of a run in the part.
    pub fn number_run(&mut self, run: &RunId) -> RunIndex {
        let runs = &mut self.part.replicas;
        let known = runs.iter().position(|(node, number)| *node == *run.node && *number == run.number);
        let number = known.unwrap_or_else(|| {
            runs.push((run.node.to_string(), run.number));
            runs.len() - 1
        });
        RunIndex(number as u32)
    }

    pub fn add_key(&mut self, key: KeyId, rule: &Arc<Rule>, used: Used, lapse: Option<SavedLapse>) {
        let key = key.key_hash(rule.count_tag());
        let rule = self.number_rule(rule);
        let counts = Vec::from_iter(lapse.map(SavedLapse::to_count));
        self.part.keys.push(SavedKey { key: key.to_bytes(), rule, used, counts, unheard: 0 });
    }

    /// Encodes the keys as a part of the snapshot of the process `of`. `None` if there are no keys.
    pub fn with_keys(mut self, of: &ReplicaId) -> Option<Vec<u8>> {
        if self.part.keys.is_empty() {
            return None;
        }
        self.part.replicas.push((of.node.to_string(), of.incarnation));
        Some(encode_part(&self.finish()))
    }

    /// Encodes the names of the cluster's members, see [`Part::members`].
    pub fn with_members(mut self, names: &[Arc<str>]) -> Vec<u8> {
        self.part.replicas = names.iter().map(|name| (name.to_string(), 0)).collect();
        encode_part(&self.part)
    }

    /// Encodes handovers to a central store, each with its rule.
    pub fn with_handovers(mut self, handovers: &[(Arc<Rule>, Handover)]) -> Vec<u8> {
        for (rule, handover) in handovers {
            let numbered = (self.number_rule(rule), handover);
            self.part.replicas.push((to_text(&numbered), HANDOVER_NUMBER));
        }
        encode_part(&self.finish())
    }

    fn finish(mut self) -> Part {
        for (rule, index) in self.rules.iter().zip(0..) {
            if let Some(source) = describe_source(rule) {
                self.part.replicas.push((to_text(&source), index));
            }
        }
        self.part
    }

    pub fn with_leases(self, leases: &[SavedLease]) -> Vec<u8> {
        encode_leases(&self.finish(), leases)
    }

    pub fn with_unsent(self, unsent: &Unsent) -> Vec<u8> {
        let mut out = self.with_leases(&[]);
        super::append(unsent, &mut out);
        out
    }
}

/// Decodes a part, without what follows it.
///
/// # Errors
/// As [`decode_all`].
pub fn decode_part(bytes: &[u8]) -> Result<Part, DecodeError> {
    decode_all(bytes).map(|(part, ..)| part)
}

/// Decodes a part with its leases and its unsent counts.
///
/// # Errors
/// [`DecodeError`]; no input panics or allocates more than a small multiple of [`PART_BYTES_MAX`].
pub fn decode_all(bytes: &[u8]) -> Result<(Part, Vec<SavedLease>, Option<Unsent>), DecodeError> {
    if bytes.is_empty() || bytes.len() > PART_BYTES_MAX {
        return Err(DecodeError::Length(bytes.len(), PART_BYTES_MAX));
    }
    let (part, used): (Part, usize) =
        bincode::decode_from_slice(bytes, PART).map_err(|e| DecodeError::Malformed(e.to_string()))?;
    let (leases, unsent) = decode_after_part(&bytes[used..], &part)?;
    at_most("leases", leases.len(), KEYS_MAX)?;
    leases.iter().try_for_each(|lease| validate_lease(&lease.record, lease.kept))?;
    at_most("keys", part.keys.len(), KEYS_MAX)?;
    for key in &part.keys {
        if key.counts.iter().any(|(_, granted, refunded)| *granted.max(refunded) > COUNT_MAX) {
            return Err(DecodeError::Value("counts"));
        }
        if key.unheard > COUNT_MAX {
            return Err(DecodeError::Value("unheard"));
        }
        if matches!(key.used, Used::Window { current, previous, .. } if current.max(previous) > COUNT_MAX) {
            return Err(DecodeError::Value("used"));
        }
    }
    Ok((part, leases, unsent))
}

/// Decodes what follows a part: nothing, or leases, or an empty list of leases and then unsent counts.
fn decode_after_part(rest: &[u8], part: &Part) -> Result<(Vec<SavedLease>, Option<Unsent>), DecodeError> {
    if rest.is_empty() {
        return Ok((Vec::new(), None));
    }
    match bincode::decode_from_slice::<Vec<SavedLease>, _>(rest, PART) {
        Ok((leases, used)) if leases.is_empty() => Ok((leases, Some(decode_unsent(&rest[used..], part)?))),
        Ok((leases, used)) if used == rest.len() => Ok((leases, None)),
        _ => Err(DecodeError::Trailing(rest.len())),
    }
}

/// Decodes a value that takes up all of `bytes`.
pub(super) fn decode_exactly<T: Decode<()>>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (value, used) = bincode::decode_from_slice(bytes, PART).map_err(|e| DecodeError::Malformed(e.to_string()))?;
    if used < bytes.len() { Err(DecodeError::Trailing(bytes.len() - used)) } else { Ok(value) }
}

fn decode_unsent(bytes: &[u8], part: &Part) -> Result<Unsent, DecodeError> {
    let unsent: Unsent = decode_exactly(bytes)?;
    at_most("keys", unsent.keys.len(), KEYS_MAX * PERIODS_MAX)?;
    at_most("ancestors", unsent.lineage.ancestors.len(), ANCESTORS_MAX)?;
    at_most("runs", part.runs().len(), super::RUNS_MAX)?;
    within("a run", part.replicas.iter().all(|(_, number)| *number <= COUNT_MAX))?;
    let is_valid = |count: &CellUpdate| is_cell(&count.cell) && count.increase.is_none();
    within("counts", unsent.keys.iter().flat_map(|key| &key.counts).all(is_valid))?;
    Ok(unsent)
}
