//! What a recount that is under way will divide.

use super::level::{Timing, Use};
use crate::algorithm::Meter;
use crate::amount::Amount;
use crate::limit::Rule;
use crate::slice::share::WHOLE;
use crate::time::Now;

/// The counts of a key that were made after some member had closed its slices.
#[derive(Clone, Debug, Default)]
pub(super) struct Division {
    /// The number of a recount, and the level from which the recount will make this node's slice. Unlike the key's level,
    /// this level leaves out what peers have granted since they closed their slices. What this node has granted since it
    /// closed is scaled up by the inverse of its share, so that its new slice pays for all of these grants.
    level: Option<(u32, Meter)>,
    /// The number of a recount that gives this node no share, and what the node has granted since it closed its slices
    /// for that recount.
    owed: (u32, Amount),
}

impl Division {
    pub fn is_empty(&self) -> bool {
        self.level.is_none() && self.owed.1 == Amount::ZERO
    }

    /// Whether the recount will divide another level than the key's.
    pub const fn has_level(&self) -> bool {
        self.level.is_some()
    }

    pub fn level_mut(&mut self) -> Option<&mut Meter> {
        self.level.as_mut().map(|(_, level)| level)
    }

    /// Lets the recount divide the key's level.
    pub fn drop_level(&mut self) {
        self.level = None;
    }

    /// Applies a count. `whole` is the key's level before that count.
    pub fn count(&mut self, used: Use, timing: Timing, whole: &Meter, rule: &Rule, now: Now) {
        match timing {
            // if this node has only closed for an earlier list of members, it will close again
            Timing::Closed(recount, share) if self.level.as_ref().is_none_or(|(next, _)| *next <= recount) => {
                // a refund reaches the slices after the division
                let amount = used.amount.max(Amount::ZERO);
                if share == 0 {
                    self.owed = (recount, self.owed(recount).unwrap_or_default() + amount);
                } else {
                    Use { amount: amount.scaled(WHOLE, share), ..used }.apply(
                        self.level_for(recount, whole),
                        rule,
                        now,
                    );
                }
            }
            Timing::PeerClosed(recount) => _ = self.level_for(recount, whole),
            Timing::Open | Timing::Closed(..) => {
                if let Some(level) = self.level_mut() {
                    used.apply(level, rule, now);
                }
            }
        }
    }

    /// The level that the given recount will divide. It begins as a copy of `whole`.
    fn level_for(&mut self, recount: u32, whole: &Meter) -> &mut Meter {
        self.level.take_if(|(of, _)| *of != recount);
        &mut self.level.get_or_insert_with(|| (recount, whole.clone())).1
    }

    /// Takes out the level that the given recount divides. `None` if that is the key's level.
    pub fn take_level(&mut self, recount: u32) -> Option<Meter> {
        self.level.take().filter(|(of, _)| *of == recount).map(|(_, level)| level)
    }

    /// What this node has granted since it closed for the given recount, if that gives it no share.
    pub fn owed(&self, recount: u32) -> Option<Amount> {
        (self.owed.0 == recount).then_some(self.owed.1)
    }
}
