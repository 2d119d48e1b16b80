//! Rejects the changes of limits that would cost customers a plan, or cost the invoices their rows.
//!
//! Only the node that gets a change asks. What its peers send, and what it has stored, always applies.

use spillgate_config::retention;
use spillgate_core::internals::records::{KeysByPlan, Kind, Record, Subject};
use spillgate_core::limit::{KeySettings, Limit, Limits};
use spillgate_core::rate::Rate;
use spillgate_text::keys_have;

use super::{Keeping, LiveLimits};

impl LiveLimits {
    /// Checks a limit that a caller sets. With `names_history`, it may keep rows for a shorter time.
    pub(in crate::daemon) fn check_setting(&self, new: &Limit, names_history: bool) -> Result<(), String> {
        self.check_keeping(new)?;
        let limits = self.driver.limits();
        let Some(old) = limits.find(new.rule().limit()) else { return Ok(()) };

        if !names_history {
            let remedy = "keep the period and the history, also with a rate of 0, or name history in this change to accept \
                          that (--history in `spillgate limit set`)";
            self.check_retention(old, new, remedy)?;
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
            self.check_retention(old, new, remedy)?;
        }
        self.check_plans(old, new)
    }

    /// Checks the limits of a new configuration, except for those that callers have replaced.
    pub(in crate::daemon) fn check_configuration(&self, configured: &Limits) -> Result<(), String> {
        configured.iter().try_for_each(|(_, limit)| self.check_keeping(limit))?;
        let state = self.state.lock();

        for (name, old) in state.configured.iter().filter(|(name, _)| !state.is_replaced(name)) {
            let new = configured.find(name);
            // a `history` that the file has had before is no part of the change
            let names_history = |new: &Limit| ![None, old.rule().spec().history].contains(&new.rule().spec().history);

            if let Some(new) = new.filter(|new| *new != old && !names_history(new)) {
                let remedy = "keep the period and the history, or write a new value for history to accept that";
                self.check_retention(old, new, remedy)?;
            }
            self.check_plans(old, new)?;
        }
        Ok(())
    }

    /// Like [`Self::check_configuration`], for a file that any node may get. It must also have the plans in use that this
    /// node's own file lacks.
    pub(in crate::daemon) fn check_file(&self, configured: &Limits) -> Result<(), String> {
        self.check_configuration(configured)?;
        let state = self.state.lock();

        for ((name, plan), keys) in self.keys_by_plan() {
            let (Some(limit), Some(plan)) = (configured.find(&name), plan) else { continue };
            if limit.find_plan(&plan).is_none() && !state.is_replaced(&name) {
                let have = keys_have(keys);
                return Err(format!(
                    "limit {name:?} lacks the plan {plan:?}, which {have}; add the plan, or give them another"
                ));
            }
        }
        Ok(())
    }

    /// How many keys have each plan in their settings, or are scheduled to get it.
    fn keys_by_plan(&self) -> KeysByPlan {
        let records = self.driver.node().records();
        let mut all = records.keys_by_plan();
        for (name, keys) in records.keys_by_next_plan() {
            *all.entry(name).or_default() += keys;
        }
        all
    }

    /// Rejects the removal of a plan that is in the settings of keys, or that their requests name.
    fn check_plans(&self, old: &Limit, new: Option<&Limit>) -> Result<(), String> {
        let is_dropped = |plan: &&str| new.is_none_or(|new| new.find_plan(plan).is_none());
        let dropped = Vec::from_iter(old.plans().map(|(plan, _)| plan).filter(is_dropped));
        if dropped.is_empty() {
            return Ok(());
        }

        let limit = old.rule().limit();
        let in_settings = self.keys_by_plan();
        let in_requests = self.driver.node().table().keys_by_asked_plan(limit, self.driver.now());

        for plan in dropped {
            let is_plan = |name: &str| name.eq_ignore_ascii_case(plan);
            let stored =
                in_settings.iter().filter(|((of, name), _)| of == limit && name.as_deref().is_some_and(is_plan));
            let asking = in_requests.iter().filter(|(name, _)| is_plan(name));

            let (keys, remedy) = match (stored.map(|(_, keys)| keys).sum(), asking.map(|(_, keys)| keys).sum()) {
                (0, 0) => continue,
                (0, keys) => (keys, "let their requests name another plan, or give them one with `spillgate key set`"),
                (keys, _) => (keys, "give them another plan with `spillgate key set` or `key import`"),
            };
            return Err(format!(
                "limit {limit:?} would lose its plan {plan:?}, which {}; keep the plan, or first {remedy}",
                keys_have(keys)
            ));
        }
        Ok(())
    }

    /// Rejects a metered limit at a node that has no data directory, unless the operator has chosen that.
    fn check_keeping(&self, new: &Limit) -> Result<(), String> {
        if self.keeping != Keeping::WithoutDefault || !new.rule().is_metered() {
            return Ok(());
        }

        Err(format!(
            "limit {:?} is metered, and a restart would erase its usage, because this node can't use the default data \
             directory; start the node with --data-dir or [node] data_dir, or choose --memory-only",
            new.rule().limit()
        ))
    }

    fn check_retention(&self, old: &Limit, new: &Limit, remedy: &str) -> Result<(), String> {
        let effect = retention::shortening(old, new).or_else(|| self.outlasted_keys(old, new));
        effect.map_or(Ok(()), |effect| Err(format!("after this change, {effect}; {remedy}")))
    }

    /// Describes the keys whose own rates are too short for the `new` period of their limit, if there are any.
    fn outlasted_keys(&self, old: &Limit, new: &Limit) -> Option<String> {
        if !retention::bills_longer_periods(old, new) {
            return None;
        }

        let limit = old.rule().limit();
        let first = Subject { kind: Kind::Settings, limit, key: "" };
        let is_of_limit = |subject: Subject<'_>| subject.kind == Kind::Settings && subject.limit == limit;
        let settings = self.driver.node().records().list(first, is_of_limit, self.driver.now());

        let own_rate = |record: Record| KeySettings::decode(&record.value().ok()?.content)?.rate?.parse().ok();
        let is_outlasted = |rate: &Rate| new.rule().spec().outlasts_rows_of(*rate);
        let keys = settings.filter_map(own_rate).filter(is_outlasted).count();

        (keys > 0).then(|| {
            format!(
                "usage would expire before it is billed, because {} a rate with too short a period",
                keys_have(keys)
            )
        })
    }
}
