//! Reloads the configuration, and changes limits.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};
use spillgate_config::{NEEDS_CLUSTER, NOTIFY_NEEDS_CLUSTER, limit_of_json, unshared_by_memcached};
use spillgate_core::limit::Limits;
use spillgate_gateways::Gateways;

use super::DaemonControl;
use crate::control::{ChangeView, Configuration};
use crate::daemon::live_config::Cause;
use crate::daemon::store::Store;

impl DaemonControl {
    /// Reads all files again. Returns what has changed.
    pub(in crate::daemon) fn reload_for(&self, cause: Cause) -> Result<String, String> {
        // even if the configuration has an error, because a certificate, a token or a list of networks can't wait
        let renewed = self.renew_certificate().into_iter().chain(self.renew_access()).chain(self.renew_lists());
        let renewed: String = renewed.map(|text| format!("; {text}")).collect();

        let rules = self.gateways();
        let reloaded = self.config.reload(&self.files, cause, |row| {
            self.journal.changes.add(row, self.driver.now());
            self.journal.clients.forget_outcomes();
        });
        self.journal.rules.follow_reload(&rules, &self.gateways());
        self.typos.follow_reload(&rules, &self.gateways());

        match reloaded {
            Ok(changes) => Ok(changes + &renewed),
            Err(error) => Err(error + &renewed),
        }
    }
}

impl Configuration for DaemonControl {
    fn reload(&self) -> Result<String, String> {
        self.reload_for(Cause::Request)
    }

    fn gateways(&self) -> Arc<Gateways> {
        self.config.gateways()
    }

    fn rule_needs_limit(&self, rule: &str, limit: &str) -> bool {
        self.config.rule_needs_limit(rule, limit)
    }

    fn changes(&self) -> BTreeMap<String, ChangeView> {
        self.records.limits.changes()
    }

    fn has_limit_flag(&self, name: &str) -> bool {
        self.config.has_limit_flag(name)
    }

    fn set_limit(
        &self,
        name: &str,
        limit: &Map<String, Value>,
        names_history: bool,
        by: Option<&str>,
    ) -> Result<bool, String> {
        let new = limit_of_json(name, limit)?;
        if matches!(self.store, Store::Redis(..)) && self.cluster.is_none() && new.rule().is_concurrency() {
            return Err(format!("limit {name:?}: {NEEDS_CLUSTER}"));
        }
        let has_store = matches!(self.store, Store::Redis(..) | Store::Memcached(_));
        if has_store && self.cluster.is_none() && new.notify_at().is_some_and(|all| !all.is_empty()) {
            return Err(format!("limit {name:?}: {NOTIFY_NEEDS_CLUSTER}"));
        }
        if matches!(self.store, Store::Memcached(_))
            && self.cluster.is_none()
            && let Some(why) = unshared_by_memcached(&new)
        {
            return Err(why);
        }
        if new.names_included() && self.driver.has_peer_without_customers() {
            return Err(format!(
                "limit {name:?}: a node of the cluster is too old for included; upgrade all nodes first"
            ));
        }
        if let Some(conflict) = self.gateways().conflict_with(&new) {
            return Err(conflict);
        }
        self.records.limits.check_setting(&new, names_history)?;

        Ok(self.records.change_limit(name, Some(limit), by)? == Some(true))
    }

    fn delete_limit(&self, name: &str, by: Option<&str>) -> Result<bool, String> {
        self.records.limits.check_deletion(name)?;
        Ok(self.records.change_limit(name, None, by)?.is_some())
    }

    fn follow_switches(&self) {
        self.records.limits.follow_switches();
    }

    fn save_records(&self) -> bool {
        self.records.save()
    }

    fn save_usage(&self) {
        self.records.disk.iter().for_each(|disk| disk.save_usage());
    }

    fn check_limits(&self, limits: &Limits) -> Result<(), String> {
        self.records.limits.check_file(limits)
    }
}
