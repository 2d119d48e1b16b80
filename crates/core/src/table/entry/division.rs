//! The tokens of a key that a recount under way will divide into new slices.
//!
//! In a recount, each member first *closes*: it cuts its slices down, and reports all its grants so far. Members keep
//! granting after that. Each must pay for those later grants from its own new slice, so they are kept apart from the
//! level that is divided.

use super::level::{Timing, Use};
use crate::escrow::share::WHOLE;
use crate::model::algorithm::Gauge;
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::Now;

/// The bookkeeping for a key's grants that were made during a recount, after some member had closed its slices.
#[derive(Clone, Debug, Default)]
pub(super) struct Division {
    level: Option<LevelToDivide>,
    owed: Owed,
}

/// The level of which a recount will give this node its share.
///
/// Unlike the key's level, this level leaves out what peers have granted since they closed their slices. What this node
/// has granted since it closed is scaled up by the inverse of its share, so that its new slice pays for these grants in
/// full. For example, with a share of a third, a grant of 2 tokens lowers this level by 6, and so the new slice by 2.
#[derive(Clone, Debug)]
struct LevelToDivide {
    recount: u32,
    gauge: Gauge,
}

/// What this node has granted since it closed its slices for a recount that gives it no share.
#[derive(Clone, Debug, Default)]
struct Owed {
    recount: u32,
    tokens: Amount,
}

impl Division {
    pub fn is_empty(&self) -> bool {
        self.level.is_none() && self.owed.tokens == Amount::ZERO
    }

    /// Whether the recount will divide another level than the key's.
    pub const fn has_level(&self) -> bool {
        self.level.is_some()
    }

    pub fn level_mut(&mut self) -> Option<&mut Gauge> {
        self.level.as_mut().map(|level| &mut level.gauge)
    }

    /// Discards the separate level, so that the recount divides the key's own level.
    pub fn drop_level(&mut self) {
        self.level = None;
    }

    /// Applies a grant or refund. `whole` is the key's level before it.
    pub fn count(&mut self, used: Use, timing: Timing, whole: &Gauge, rule: &Rule, now: Now) {
        match timing {
            // The guard fails if a peer has already closed for a later recount than this node. This node will then
            // close again, so its grant belongs before that recount, and the last arm handles it.
            Timing::Closed(recount, share) if self.level.as_ref().is_none_or(|level| level.recount <= recount) => {
                // A refund is ignored here, because its tokens are put into the slices once the recount is over.
                let amount = used.amount.max(Amount::ZERO);
                if share == 0 {
                    self.owed = Owed { recount, tokens: self.owed(recount).unwrap_or_default() + amount };
                } else {
                    let scaled = Use { amount: amount.scaled(WHOLE, share), ..used };
                    scaled.apply(self.level_for(recount, whole), rule, now);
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
    fn level_for(&mut self, recount: u32, whole: &Gauge) -> &mut Gauge {
        self.level.take_if(|level| level.recount != recount);
        &mut self.level.get_or_insert_with(|| LevelToDivide { recount, gauge: whole.clone() }).gauge
    }

    /// Takes out the level that the given recount divides. `None` if that is the key's level.
    pub fn take_level(&mut self, recount: u32) -> Option<Gauge> {
        self.level.take().filter(|level| level.recount == recount).map(|level| level.gauge)
    }

    /// What this node has granted since it closed for the given recount, if that gives it no share.
    pub fn owed(&self, recount: u32) -> Option<Amount> {
        (self.owed.recount == recount).then_some(self.owed.tokens)
    }
}
