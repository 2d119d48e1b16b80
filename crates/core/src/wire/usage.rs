//! The binary format in which a node saves metered usage. A part holds the whole state of some keys and leases, and
//! replaces what earlier parts say about them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};

use super::saved::{KEYS_MAX, PERIODS_MAX, SavedLease, decode_exactly};
use super::{COUNT_MAX, DecodeError, Forgotten, Name, at_most, validate_lease, validate_name, validate_source, within};
use crate::amount::Amount;
use crate::limit::{Rule, WireRule, WireSource, describe, describe_source};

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
    /// The usage that the table has dropped.
    pub forgotten: Vec<Forgotten>,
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

/// Collects one part, and numbers the rules that it names.
#[derive(Debug)]
pub(crate) struct UsageBuilder {
    pub part: UsagePart,
    /// The index of each rule, by the rule's address. The rule is held, so that no other gets its address.
    numbers: BTreeMap<usize, (u16, Arc<Rule>)>,
}

impl UsageBuilder {
    /// An empty part that is taken when the wall clock shows `wall`.
    pub fn new(wall: u64) -> Self {
        Self { part: UsagePart { wall, ..UsagePart::default() }, numbers: BTreeMap::new() }
    }

    /// The index of a rule in the part.
    pub fn number_rule(&mut self, rule: &Arc<Rule>) -> u16 {
        let add = || {
            self.part.rules.push((describe(rule), describe_source(rule)));
            ((self.part.rules.len() - 1) as u16, Arc::clone(rule))
        };
        self.numbers.entry(Arc::as_ptr(rule).addr()).or_insert_with(add).0
    }

    /// Encodes the part. `None` if it is empty.
    pub fn finish(self) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        super::append(&self.part, &mut out);
        (!self.part.rules.is_empty() || !self.part.gone.is_empty() || !self.part.forgotten.is_empty()).then_some(out)
    }
}

/// Decodes a part.
///
/// # Errors
/// [`DecodeError`].
pub fn decode_usage(bytes: &[u8]) -> Result<UsagePart, DecodeError> {
    let part: UsagePart = decode_exactly(bytes)?;
    at_most("keys", part.keys.len().max(part.leases.len()), KEYS_MAX)?;
    at_most("rules", part.rules.len(), KEYS_MAX * PERIODS_MAX)?;
    part.rules.iter().filter_map(|(_, source)| source.as_ref()).try_for_each(validate_source)?;
    part.leases.iter().try_for_each(|lease| validate_lease(&lease.record, lease.kept))?;
    for key in &part.keys {
        at_most("periods", key.ended.len(), PERIODS_MAX)?;
        key.name.iter().try_for_each(validate_name)?;
        within("a period", key.ended.iter().chain([&key.running]).all(|period| period.part <= COUNT_MAX))?;
    }
    Ok(part)
}
