//! Decides the requests under a metered rule that is unlimited or a dry run. Their tokens are billed in any case.

use crate::model::amount::Amount;
use crate::model::decision::Reason;
use crate::model::limit::Rule;
use crate::table::Levels;

/// Whether a request for `cost` tokens is counted, whatever its decision is.
pub(super) fn must_count(rule: &Rule, cost: u64) -> bool {
    let has_enforced_ban = rule.spec().enforce && rule.banned_until().is_some();
    cost > 0 && rule.counts_all() && !has_enforced_ban
}

/// Decides a request under a metered rule that is unlimited or a dry run.
///
/// Such a rule allows and counts all requests, so the request waits for no peer. An error says why the request would
/// have been denied.
#[inline(never)]
pub(super) fn decide_unenforced(rule: &Rule, levels: Levels, cost: u64, reserved: u64) -> Result<Amount, Reason> {
    let has_room = levels.total.covers(Amount::tokens(cost) + Amount::tokens(reserved));
    if rule.banned_until().is_some() {
        Err(Reason::Banned)
    } else if has_room || rule.rate().is_unlimited() {
        Ok(Amount::tokens(cost))
    } else if rule.can_never_grant(cost, reserved) && !rule.rate().is_blocked() {
        Err(Reason::TooLarge)
    } else {
        Err(Reason::OverLimit)
    }
}
