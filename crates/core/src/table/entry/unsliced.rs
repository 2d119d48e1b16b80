//! Makes the slices add up to the level when a rule without slices gives way to one with slices, as after `limit on`.
//!
//! Each node makes its slice from its own level, which may lack the latest grants of its peers. The rule that a grant is
//! reported under says who pays for it. Under a rule without slices, each node pays its share. Under one with slices, the
//! granting node pays all.
//!
//! A node that has yet to switch takes its share of both kinds, so tokens can get lost. A recount brings them back.

use super::{Entry, Flag};
use crate::escrow::share::{Share, part_of};
use crate::model::amount::Amount;
use crate::model::time::Now;

impl Entry {
    /// Makes the slice from the level. The entry's previous rule had no slices.
    pub(super) fn make_slice(&mut self, now: Now) {
        self.slice.divide(&self.rule, now, self.slice.share(), self.level.clone());

        let unreported = self.unreported().net().min(self.missing(now));
        if self.rule.is_sliced() && self.flags.has(Flag::Clustered) && unreported > Amount::ZERO {
            self.slice.pay(&self.rule, now, unreported - self.slice.part_of(unreported));
        }
    }

    /// Must follow each making of the slice from the level. `usual` is this node's usual share.
    pub fn note_first_share(&mut self, usual: Share) {
        let share = Some(self.slice.share()).filter(|share| *share != usual);
        if share.is_some() || self.cold().is_some() {
            self.cold_mut().first_share = share;
        }
    }

    /// Makes the slice pay its share of the tokens that a peer has `added` to the usage under a rule without slices.
    ///
    /// That is the share with which the slice was made. A piece that it has lent since then has not paid either.
    pub fn pay_for_unsliced(&mut self, added: Amount, usual: Share, now: Now) {
        let share = self.cold().and_then(|cold| cold.first_share).unwrap_or(usual);
        if added > Amount::ZERO {
            self.slice.pay(&self.rule, now, part_of(added, share));
        } else {
            self.slice.give_back(&self.rule, now, part_of(-added, share));
        }
    }
}
