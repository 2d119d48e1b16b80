//! Keeps the limits in force: those that callers have set at any node, and otherwise those of the configuration.

mod file_changes;
mod losses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use serde_json::{Map, Value};
use spillgate_cluster::{Cluster, Definitions};
use spillgate_config::limit_of_change;
use spillgate_core::internals::records::{LimitChange, Source, SwitchedOff};
use spillgate_core::limit::{Limit, Limits, format_instant};
use spillgate_gateways::Gateways;
use spillgate_responses::{ChangeRow, HidingLimit};

use self::file_changes::rate_of;
use super::definitions::{definition, definitions};
use super::mixed_plans::MixedPlanWatch;
use super::orphans::OrphanWatch;
use crate::control::ChangeView;
use crate::driver::Driver;
use crate::events::Events;

/// A limit that has overridden its file for this long is taken to be forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_hours(7 * 24);

/// Where a node keeps its metered usage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keeping {
    OnDisk,
    /// In memory, as the operator has chosen.
    InMemory,
    /// In memory, because the default data directory can't be used.
    WithoutDefault,
}

/// The limits in force.
pub(super) struct LiveLimits {
    pub(super) driver: Driver,
    cluster: Option<Cluster>,
    state: Mutex<State>,
    keeping: Keeping,
    pub(super) orphans: OrphanWatch,
    pub(super) mixed_plans: MixedPlanWatch,
}

struct State {
    configured: Limits,
    /// When each configured limit was last written, in milliseconds since the Unix epoch.
    written_at: BTreeMap<String, u64>,
    /// The metered limits that the log has said are lost at the next stop. `None` if the node has a data directory.
    unsaved: Option<BTreeSet<String>>,
    /// The latest change to each limit that is set, with the limit. There is no limit if this node can't read it.
    changes: BTreeMap<String, (LimitChange, Option<Limit>)>,
    /// `None` until the node has restored its data.
    events: Option<Arc<Events>>,
    /// Whether the node has compared its configuration with the rates that callers have replaced.
    has_started: bool,
}

impl State {
    /// Whether a limit that a caller has set is in force under that name.
    fn is_replaced(&self, name: &str) -> bool {
        self.changes.get(name).is_some_and(|(_, limit)| limit.is_some())
    }

    fn set_limits(&self) -> impl Iterator<Item = (&LimitChange, &Limit)> {
        self.changes.values().filter_map(|(change, limit)| Some((change, limit.as_ref()?)))
    }

    /// The thresholds that the configuration gives a limit.
    fn configured_thresholds(&self, name: &str) -> Option<&[u16]> {
        self.configured.find(name)?.notify_at()
    }

    /// A metered limit that a caller has set keeps the configured thresholds, unless it names its own.
    fn with_thresholds(&self, limit: &Limit) -> Limit {
        let rule = limit.rule();
        let configured = if rule.is_metered() { self.configured_thresholds(rule.limit()) } else { None };
        limit.clone().with_notify_at(limit.notify_at().or(configured))
    }
}

impl LiveLimits {
    /// Adds the limits in the records of `driver` to its limits, which must be those of `configured`.
    pub(super) fn new(driver: Driver, cluster: Option<Cluster>, configured: Limits, keeping: Keeping) -> Self {
        let unsaved = (keeping != Keeping::OnDisk).then(BTreeSet::new);
        let state = Mutex::new(State {
            configured,
            written_at: BTreeMap::new(),
            unsaved,
            changes: BTreeMap::new(),
            events: None,
            has_started: false,
        });
        let orphans = OrphanWatch::new(driver.clone());
        let limits = Self { orphans, mixed_plans: MixedPlanWatch::default(), driver, cluster, state, keeping };
        limits.follow_records();
        limits.enforce(&mut limits.state.lock());
        limits
    }

    /// Lets `events` watch the thresholds of the limits in force, from now on.
    pub(super) fn report_to(&self, events: Arc<Events>) {
        let mut state = self.state.lock();
        events.follow_limits(&self.driver);
        state.events = Some(events);
    }

    /// Replaces the limits of the configuration. A new rate ends the limit that a caller has set.
    ///
    /// Returns the journal's rows for those deletions. Also returns the names of limits whose configuration has changed, but
    /// which stay as callers have set them.
    pub(super) fn configure(&self, configured: Limits) -> (Vec<ChangeRow>, Vec<String>) {
        let mut state = self.state.lock();
        let last = std::mem::replace(&mut state.configured, configured);
        self.enforce(&mut state);
        let set = state.set_limits().map(|(change, _)| &change.name);
        let mut kept = Vec::from_iter(set.filter(|name| last.find(name) != state.configured.find(name)).cloned());
        let has_new_rate = |name: &&String| rate_of(last.find(name)) != rate_of(state.configured.find(name));
        let outdated = Vec::from_iter(kept.iter().filter(has_new_rate).cloned());
        drop(state);

        let deleted = self.yield_to_file(&outdated);
        let mut state = self.state.lock();
        self.record_replaced_rates(&state);
        kept.retain(|name| state.is_replaced(name));

        let now = self.driver.now().wall_millis();
        state.written_at.extend(kept.iter().map(|name| (name.clone(), now)));
        (deleted, kept)
    }

    /// Notes when the file was written that the node has started with. Any of its limits may have changed then.
    pub(super) fn note_first_file(&self, written: SystemTime) {
        let at = written.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let mut state = self.state.lock();
        state.written_at = state.configured.iter().map(|(name, _)| (name.to_owned(), at)).collect();
    }

    /// The limits that callers have set, and that hide another one in the file: a newer one, or for a week by now.
    pub(super) fn hiding_file(&self) -> Vec<HidingLimit> {
        let now = self.driver.now().wall_millis();
        let default = self.driver.on_partition();
        let state = self.state.lock();

        let hiding = state.set_limits().filter_map(|(change, limit)| {
            let in_file = state.configured.find(&change.name)?;
            let file_is_newer = state.written_at.get(&change.name).is_some_and(|at| *at > change.at);
            let is_old = Duration::from_millis(now.saturating_sub(change.at)) >= FORGOTTEN_AFTER;

            ((file_is_newer || is_old) && definition(in_file, default) != definition(limit, default))
                .then(|| HidingLimit { limit: change.name.clone(), file_is_newer })
        });
        hiding.collect()
    }

    /// Whether the configuration gives the limit `protect_usage`. A limit that a caller has set may lack it.
    pub(super) fn is_protected_in_file(&self, name: &str) -> bool {
        self.state.lock().configured.find(name).is_some_and(Limit::protects_usage)
    }

    /// Sets a limit, or deletes it if there are no `fields`. Returns false if there was no limit to delete.
    pub(super) fn change(
        &self,
        name: &str,
        fields: Option<&Map<String, Value>>,
        by: Option<&str>,
    ) -> Result<bool, String> {
        let mut fields = fields.cloned();
        let is_secret = fields.as_mut().is_some_and(|fields| take_flag(fields, "secret"));
        let protects_usage = fields.as_mut().is_some_and(|fields| take_flag(fields, "protect_usage"));
        // thresholds that a caller has only sent back go on following the file
        let configured = Value::from(self.state.lock().configured_thresholds(name));
        fields.iter_mut().for_each(|fields| fields.retain(|field, value| field != "notify_at" || *value != configured));

        let node = self.driver.node();
        let limit = fields.map(|fields| Value::Object(fields).to_string());
        let own = node.replica().node.to_string();
        let by = by.unwrap_or(&own).to_owned();
        let flags = LimitChange { is_secret, protects_usage, ..LimitChange::default() };
        let change = LimitChange { name: name.to_owned(), node: own, limit, by, ..flags };
        limit_of_change(&change)?;

        // under the lock, so that concurrent changes get different versions
        let mut state = self.state.lock();
        if change.limit.is_none() && !state.changes.contains_key(name) {
            return Ok(false);
        }
        let change = node.records().prepare_limit(change, self.driver.now()).map_err(|full| full.to_string())?;
        self.driver.merge(vec![change.record()], Source::Own).map_err(|error| error.to_string())?;
        self.follow(&mut state);

        let set = change.limit.as_deref().map_or_else(|| "deleted".to_owned(), for_the_log);
        tracing::info!(limit = change.name, set, by = change.by, "a caller has changed a limit");
        drop(state);
        self.orphans.scan();
        Ok(true)
    }

    /// Stores for all nodes that these limits have secret keys.
    pub(super) fn mark_secret<'n>(&self, names: impl IntoIterator<Item = &'n String>) {
        let records = self.driver.node().records();
        let marks = names.into_iter().filter_map(|name| records.new_secret_mark(name, self.driver.now()));
        if let Err(error) = self.driver.merge(marks.collect(), Source::Own) {
            tracing::error!(%error, "the marks of secret limits can't be stored");
        }
    }

    /// Puts the limits of the node's records in force. Returns the names of those that have changed.
    pub(super) fn follow_records(&self) -> Vec<String> {
        self.follow(&mut self.state.lock())
    }

    fn follow(&self, state: &mut State) -> Vec<String> {
        let mut before = std::mem::take(&mut state.changes);
        let mut changed = Vec::new();
        for change in self.driver.node().records().set_limits() {
            let known = before.remove(&change.name).filter(|(known, _)| *known == change);
            let limit = match known {
                Some((_, limit)) => limit,
                None => {
                    changed.push(change.name.clone());
                    if change.is_secret {
                        self.mark_secret([&change.name]);
                    }
                    limit_or_log(&change)
                }
            };
            state.changes.insert(change.name.clone(), (change, limit));
        }

        changed.extend(before.into_values().filter(|(_, limit)| limit.is_some()).map(|(change, _)| change.name));
        if !changed.is_empty() || self.has_new_switches() {
            self.enforce(state);
            self.record_replaced_rates(state);
        }
        changed
    }

    fn has_new_switches(&self) -> bool {
        let node = self.driver.node();
        node.records().switched_off(self.driver.now()) != node.table().switched_off()
    }

    /// Switches on the limits whose time to be off has ended, and applies any other new switch.
    pub(super) fn follow_switches(&self) {
        if self.has_new_switches() {
            self.enforce(&mut self.state.lock());
        }
    }

    /// The limits that the configuration enforces, but that a caller has made unlimited or a dry run.
    pub(super) fn lifted(&self) -> Vec<String> {
        let denies = |limit: &Limit| limit.rule().spec().enforce && !limit.rule().rate().is_unlimited();
        let state = self.state.lock();
        let open = state.set_limits().filter(|(_, limit)| !denies(limit)).map(|(change, _)| &change.name);
        open.filter(|name| state.configured.find(name).is_some_and(denies)).cloned().collect()
    }

    /// Tells the peers this node's rules for gateways.
    pub(super) fn publish_rules(&self, gateways: &Gateways) {
        if let Some(cluster) = &self.cluster {
            let rules = gateways.rules.iter().map(|(name, rule)| (name.clone(), rule.definition()));
            cluster.set_gateway_rules(Definitions::new(rules));
        }
    }

    /// For each limit that callers have set, when and by whom it was set.
    pub(super) fn changes(&self) -> BTreeMap<String, ChangeView> {
        let view = |change: &LimitChange| (change.name.clone(), ChangeView { at: change.at, by: change.by.clone() });
        self.state.lock().set_limits().map(|(change, _)| view(change)).collect()
    }

    fn enforce(&self, state: &mut State) {
        let unchanged = state.configured.iter().filter(|(name, _)| !state.is_replaced(name));
        let unchanged = Vec::from_iter(unchanged.map(|(_, limit)| limit.clone()));
        let all = unchanged.iter().cloned().chain(state.set_limits().map(|(_, limit)| state.with_thresholds(limit)));
        let limits = Limits::new(all).expect("the limits that are set have other names than the unchanged ones");
        if let Some(told) = &mut state.unsaved {
            warn_of_unsaved(&limits, told);
        }
        let were_off = self.driver.node().table().switched_off();
        if *self.driver.limits() != limits || self.has_new_switches() {
            self.driver.set_limits(limits);
            state.events.iter().for_each(|events| events.follow_limits(&self.driver));
        }
        log_switches(&were_off, &self.driver.node().table().switched_off());

        if let Some(cluster) = &self.cluster {
            // limits that callers have set are not compared, because they differ while a change is on its way
            let compared = Limits::new(unchanged).expect("their names differ");
            cluster.set_definitions(definitions(&compared, self.driver.on_partition()));
        }
    }
}

fn log_switches(were_off: &[SwitchedOff], are_off: &[SwitchedOff]) {
    for off in are_off.iter().filter(|off| !were_off.contains(off)) {
        tracing::warn!(limit = off.limit, until = off.until.map(format_instant), "a limit is switched off");
    }
    for on in were_off.iter().filter(|was| are_off.iter().all(|off| off.limit != was.limit)) {
        tracing::info!(limit = on.limit, "a limit is switched on again");
    }
}

/// Logs that the usage under each metered limit is not saved, unless the log has `told` that before.
fn warn_of_unsaved(limits: &Limits, told: &mut BTreeSet<String>) {
    for (limit, _) in limits.iter().filter(|(_, limit)| limit.rule().is_metered()) {
        if told.insert(limit.to_owned()) {
            tracing::warn!(
                limit,
                "the limit is metered, but this node has no data_dir: its usage is lost when all nodes stop"
            );
        }
    }
}

/// Removes a valid `flag` from the fields of a limit, and returns it. A [`LimitChange`] has it beside the limit's text.
fn take_flag(fields: &mut Map<String, Value>, flag: &str) -> bool {
    let value = fields.get(flag).and_then(Value::as_bool);
    fields.retain(|field, _| field != flag || value.is_none());
    value == Some(true)
}

/// The settings of a limit, with only the number of its overrides. Their keys may be secrets.
fn for_the_log(limit: &str) -> String {
    let mut limit: Value = serde_json::from_str(limit).unwrap_or_default();
    if let Some(overrides) = limit.get_mut("override") {
        *overrides = overrides.as_array().map(Vec::len).into();
    }
    limit.to_string()
}

/// The limit that `change` sets. Returns `None` if it deletes the limit, or if it is invalid, which is logged.
fn limit_or_log(change: &LimitChange) -> Option<Limit> {
    limit_of_change(change).unwrap_or_else(|error| {
        tracing::error!(limit = change.name, error, "a limit that a caller has set is not in force at this node");
        None
    })
}
