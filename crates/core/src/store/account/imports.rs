//! The usage to which the store has to raise its count, because the node's count has risen without a grant.

use super::Account;
use crate::model::amount::Amount;

/// The imports that the store has yet to hear of. They are forgotten once it has them, or a reset cancels them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Imports {
    /// `None` if there are no such imports.
    least: Option<Least>,
    /// The tokens that the imports have added to this node's count.
    pub raised: i64,
    /// The tokens that this node owes the store as a refund, beyond those that it could refund to its own count.
    pub over_refunded: i64,
    pub sync_as: SyncAs,
}

/// The usage that an import has set, as of the last import or refund.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Least {
    used: u64,
    /// The value of `granted` at that time.
    granted: i64,
}

/// How the store hears of imports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SyncAs {
    /// The store raises its count to the imported usage.
    #[default]
    Usage,
    /// The store adds the [`Imports::raised`] tokens.
    AddedTokens,
}

impl Imports {
    /// The imported usage as of the last import or refund. `None` if the store has heard of all imports.
    pub fn usage(&self) -> Option<u64> {
        debug_assert!(self.least.is_some() || self.raised == 0, "raised tokens belong to an imported usage");
        self.least.map(|least| least.used)
    }

    /// The [`crate::store::StoreQuery::least`] at present.
    pub fn least_at(&self, granted: i64) -> u64 {
        let Some(least) = self.least else { return 0 };
        least.used.saturating_add_signed(granted.wrapping_sub(least.granted))
    }

    /// Lowers the imported usage, if there is one.
    pub fn note_refund(&mut self, tokens: u64, granted: i64) {
        if self.least.is_some() {
            let used = self.least_at(granted).saturating_sub(tokens);
            self.least = Some(Least { used, granted });
        }
    }
}

impl Account {
    /// The tokens that imports have added, and that the store has not counted.
    pub const fn imported(&self) -> i64 {
        self.imports.raised
    }

    /// Notes that the node owes the store a refund of `tokens` more than it could refund to its own count.
    ///
    /// The store may have those tokens from other nodes. But it must not subtract them from this node's later grants.
    pub fn note_over_refund(&mut self, tokens: u64, granted: i64) {
        self.note_raised(0, Amount::ZERO, granted);
        self.imports.over_refunded = self.imports.over_refunded.saturating_add_unsigned(tokens);
    }

    /// Notes that an import has raised the usage to `used`.
    pub fn note_import(&mut self, used: u64, granted: i64) {
        self.note_raised(used, Amount::ZERO, granted);
        self.unsynced.is_urgent = true;
    }

    /// Makes the node sync the tokens that its imports have added, instead of the usage that they have set.
    ///
    /// After an outage, the nodes sync in any order. If the store were raised to a fixed usage, that would absorb the
    /// later grants of peers that have already synced. And the earlier refunds of the other peers would be subtracted
    /// from it a second time.
    pub const fn owe_imported_tokens(&mut self) {
        self.imports.sync_as = SyncAs::AddedTokens;
    }

    /// Notes that the count was raised to `used` without a grant, for example by an import. `added` is the increase.
    pub fn note_raised(&mut self, used: u64, added: Amount, granted: i64) {
        let used = self.imports.least_at(granted).max(used);
        self.imports.least = Some(Least { used, granted });
        self.imports.raised = self.imports.raised.saturating_add_unsigned(added.ceil());
    }
}
