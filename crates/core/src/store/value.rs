//! A key's count as one value, for a store that keeps bytes and runs no code (Memcached).

use std::sync::Arc;

use super::shared_usage::SharedUsage;
use super::windows::Windows;
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::Now;

/// The start of every value. Its format's version follows.
const MAGIC: &[u8] = b"spillgate";
const VERSION: u8 = 1;
/// No value is longer.
const BYTES_MAX: usize = 256;

/// Why bytes are no [`SharedCount`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// Another program has written them.
    #[error("a value that spillgate has not written")]
    Foreign,
    /// A later version has written them.
    #[error("a value of format {0}, but this version of spillgate reads only format {VERSION}")]
    Version(u8),
}

/// A key's value.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SharedCount {
    /// The usage under the rule of the last change.
    pub(crate) usage: SharedUsage,
    windows: Windows,
}

impl SharedCount {
    /// The bytes to store.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        [MAGIC, &[VERSION], &crate::model::records::encode(&self.usage), &self.windows.to_bytes()].concat()
    }

    /// Reads a count, and returns the bytes that follow it.
    ///
    /// # Errors
    /// [`ValueError`].
    pub fn from_bytes(bytes: &[u8]) -> Result<(Self, &[u8]), ValueError> {
        let (version, rest) = bytes.strip_prefix(MAGIC).and_then(<[u8]>::split_first).ok_or(ValueError::Foreign)?;
        if *version != VERSION {
            return Err(ValueError::Version(*version));
        }
        let format = bincode::config::standard().with_limit::<BYTES_MAX>();
        let (usage, length): (SharedUsage, _) =
            bincode::decode_from_slice(rest, format).map_err(|_| ValueError::Foreign)?;
        if !usage.is_valid() {
            return Err(ValueError::Foreign);
        }

        let (windows, rest) = Windows::from_bytes(&rest[length..]).ok_or(ValueError::Foreign)?;
        Ok((Self { usage, windows }, rest))
    }

    /// Until when the store must keep the value.
    ///
    /// A refund or a reset does not shorten this time. Other nodes still know the old usage, and would bring it back
    /// if the value were missing.
    #[must_use]
    pub const fn kept_until(&self) -> u64 {
        self.usage.kept_until
    }

    /// Makes the usage that of the window of `rule`. Returns whether that window is new to a key that has another.
    pub(crate) fn follow_definition(&mut self, rule: &Arc<Rule>, now: Now) -> bool {
        self.windows.follow_definition(&mut self.usage, rule, now)
    }

    /// Applies a grant to the parked windows, or a refund if `amount` is negative.
    pub(crate) fn count_in_parked(&mut self, amount: Amount, now: Now) {
        self.usage.kept_until = self.usage.kept_until.max(self.windows.count(amount, now));
    }

    /// Forgets the parked windows, because the key is reset.
    pub(crate) fn drop_parked(&mut self) {
        self.windows.drop_parked();
    }
}
