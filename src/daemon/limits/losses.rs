//! Rejects the changes of limits that would cost customers a plan, or cost the invoices their rows.
//!
//! Only the node that gets a change asks. What its peers send, and what it has stored, always applies.

use spillgate_core::limit::{Limit, Limits};

use super::LiveLimits;
use crate::config::retention;
use crate::text::keys_have;

impl LiveLimits {
    /// Checks a limit that a caller sets. With `names_history`, it may keep rows for a shorter time.
    pub(in crate::daemon) fn check_setting(&self, new: &Limit, names_history: bool) -> Result<(), String> {
        let limits = self.driver.limits();
        let Some(old) = limits.find(new.rule().limit()) else { return Ok(()) };

        if !names_history {
            let remedy = "keep the period and the history, or name history in this change to accept that (--history in \
                          `spillgate limit set`)";
            check_retention(old, new, remedy)?;
        }
        self.check_plans(old, Some(new))
    }

    /// Checks the deletion of a limit that a caller has set. The configuration's limit then applies, if there is one.
    pub(in crate::daemon) fn check_deletion(&self, name: &str) -> Result<(), String> {
        let state = self.state.lock();
        let Some((_, Some(old))) = state.changes.get(name) else { return Ok(()) };
        let new = state.configured.find(name);

        if let Some(new) = new {
            let remedy = "raise history in the configuration file, or accept that by first setting the file's limit with \
                          `spillgate limit set --history`";
            check_retention(old, new, remedy)?;
        }
        self.check_plans(old, new)
    }

    /// Checks the limits of a new configuration, except for those that callers have replaced.
    pub(in crate::daemon) fn check_configuration(&self, configured: &Limits) -> Result<(), String> {
        let state = self.state.lock();

        for (name, old) in state.configured.iter().filter(|(name, _)| !state.is_replaced(name)) {
            let new = configured.find(name);
            // a `history` that the file has had before is no part of the change
            let names_history = |new: &Limit| ![None, old.rule().spec().history].contains(&new.rule().spec().history);

            if let Some(new) = new.filter(|new| *new != old && !names_history(new)) {
                let remedy = "keep the period and the history, or write a new value for history to accept that";
                check_retention(old, new, remedy)?;
            }
            self.check_plans(old, new)?;
        }
        Ok(())
    }

    /// Rejects the removal of a plan that is in the settings of keys, or that their requests name.
    fn check_plans(&self, old: &Limit, new: Option<&Limit>) -> Result<(), String> {
        let is_dropped = |plan: &&str| new.is_none_or(|new| new.find_plan(plan).is_none());
        let dropped = Vec::from_iter(old.plans().map(|(plan, _)| plan).filter(is_dropped));
        if dropped.is_empty() {
            return Ok(());
        }

        let limit = old.rule().limit();
        let in_settings = self.driver.node().records().keys_by_plan();
        let in_requests = self.driver.node().table().keys_by_asked_plan(limit, self.driver.now());

        for plan in dropped {
            let is_plan = |name: &str| name.eq_ignore_ascii_case(plan);
            let stored =
                in_settings.iter().filter(|((of, name), _)| of == limit && name.as_deref().is_some_and(is_plan));
            let asking = in_requests.iter().filter(|(name, _)| is_plan(name));

            let (keys, remedy) = match (stored.map(|(_, keys)| keys).sum(), asking.map(|(_, keys)| keys).sum()) {
                (0, 0) => continue,
                (0, keys) => (keys, "let their requests name another plan"),
                (keys, _) => (keys, "give them another plan with `spillgate key set` or `key import`"),
            };
            return Err(format!(
                "limit {limit:?} would lose its plan {plan:?}, which {}; keep the plan, or first {remedy}",
                keys_have(keys)
            ));
        }
        Ok(())
    }
}

fn check_retention(old: &Limit, new: &Limit, remedy: &str) -> Result<(), String> {
    retention::shortening(old, new).map_or(Ok(()), |effect| Err(format!("after this change, {effect}; {remedy}")))
}
