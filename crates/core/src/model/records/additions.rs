//! The records that remember which imports have added their usage.
//!
//! An import may be repeated long after the cluster has forgotten the leases that stand for its keys.

use super::{Kind, Record, Records, Subject};
use crate::model::time::{Nanos, Now};

/// For how many milliseconds an import is remembered: longer than a yearly period.
const ADDITION_REMEMBERED: u64 = 400 * 86_400_000;

/// How far an import has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdditionStep {
    Begun = 0,
    Done = 1,
}

fn key_of(import: u128, step: AdditionStep) -> String {
    format!("{import:x} {}", step as u8)
}

impl Records {
    /// Makes the record that says that an `import` has come to that `step`.
    pub(crate) fn note_addition(&self, limit: &str, import: u128, step: AdditionStep, now: Now) -> Record {
        let subject = Subject { kind: Kind::Addition, limit, key: &key_of(import, step) };
        self.make(subject, Vec::new(), Some(now.wall_millis() + ADDITION_REMEMBERED), now)
    }

    /// How long ago an `import` has come to that `step`.
    pub(crate) fn since_addition(&self, limit: &str, import: u128, step: AdditionStep, now: Now) -> Option<Nanos> {
        let value = self.get(Subject { kind: Kind::Addition, limit, key: &key_of(import, step) }, now)?;
        Some(Nanos(now.wall).since(Nanos::from_millis(value.version)))
    }
}
