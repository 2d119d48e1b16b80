//! Stands in for the daemon behind the API. The fuzzing targets use this file too, so it names the crate `daemon`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};
use spillgate_core::time::Nanos;
use spillgate_gateways::{Forwarded, GatewayRule, Gateways};
use spillgate_responses::{Health, Member};

use super::daemon::control::{
    ChangeView, Configuration, DeciderView, Inspection, Lifecycle, NodeView, Readiness, RequestObserver,
};
use super::daemon::driver::Counts;
use super::daemon::telemetry::history::History;

/// A daemon whose readiness never changes. Its limits are fixed, it has no disk, and it records nothing.
pub struct FixedControl {
    pub readiness: Readiness,
    pub gateways: Arc<Gateways>,
}

impl Lifecycle for FixedControl {
    fn readiness(&self) -> Readiness {
        self.readiness
    }

    fn is_leaving(&self) -> bool {
        false
    }

    fn drain(&self) {}

    fn end_drain(&self) {}
}

impl Inspection for FixedControl {
    fn metrics(&self, _: &Counts) -> String {
        String::new()
    }

    fn identity(&self) -> NodeView {
        let uptime = Nanos::from_secs(7);
        NodeView { cluster: None, node: "a".into(), incarnation: 1, address: None, version: "9.9.9", uptime }
    }

    fn decider(&self) -> DeciderView {
        DeciderView::LOCAL
    }

    fn members(&self) -> Vec<Member> {
        Vec::new()
    }

    fn cluster(&self) -> Option<&spillgate_cluster::Cluster> {
        None
    }

    fn members_away(&self) -> Vec<String> {
        Vec::new()
    }

    fn members_within(&self, _: Duration) -> Vec<String> {
        Vec::new()
    }

    fn health(&self) -> Health {
        Health::default()
    }

    fn history(&self) -> Arc<History> {
        Arc::default()
    }
}

impl Configuration for FixedControl {
    fn reload(&self) -> Result<String, String> {
        Ok("no limit changed".to_owned())
    }

    fn gateways(&self) -> Arc<Gateways> {
        Arc::clone(&self.gateways)
    }

    fn changes(&self) -> BTreeMap<String, ChangeView> {
        BTreeMap::new()
    }

    fn rule_needs_limit(&self, _rule: &str, _limit: &str) -> bool {
        false
    }

    fn has_limit_flag(&self, _name: &str) -> bool {
        false
    }

    fn set_limit(&self, _name: &str, _limit: &Map<String, Value>, _: bool, _by: Option<&str>) -> Result<bool, String> {
        Err("this node's limits are fixed".to_owned())
    }

    fn delete_limit(&self, _name: &str, _by: Option<&str>) -> Result<bool, String> {
        Ok(false)
    }

    fn follow_switches(&self) {}

    fn save_records(&self) -> bool {
        false
    }

    fn save_usage(&self) {}

    fn check_limits(&self, _limits: &spillgate_core::limit::Limits) -> Result<(), String> {
        Ok(())
    }
}

impl RequestObserver for FixedControl {
    fn note_unknown_address(&self, _rule: &str) -> bool {
        false
    }

    fn note_own_token(&self, _rule: &str) {}

    fn note_missing_report(&self, _rule: &str, _limit: &str) {}

    fn observe_client(&self, _name: &str, _rule: &GatewayRule, _client: &Forwarded<'_>) {}

    fn note_unknown_limit(&self, _name: &str) {}

    fn note_ignored_idempotency_key(&self, _route: &str) {}

    fn note_rejected_idempotency_key(&self) {}

    fn note_unknown_rule(&self, _name: &str) {}
}
