//! Records what requests reveal, for metrics and diagnosis.

use std::time::Instant;

use spillgate_gateways::{Forwarded, GatewayRule};

use super::DaemonControl;
use crate::control::RequestObserver;

impl RequestObserver for DaemonControl {
    fn note_unknown_address(&self, rule: &str) -> bool {
        self.unknown_addresses.note(rule, Instant::now())
    }

    fn note_own_token(&self, rule: &str) {
        self.own_tokens.note(rule, Instant::now());
    }

    fn note_missing_report(&self, rule: &str, limit: &str) {
        if self.missing_reports.note(&format!("{rule} {limit}"), Instant::now()) {
            tracing::warn!(
                rule,
                limit,
                "an entry with status counts nothing for a gateway that does not report statuses"
            );
        }
    }

    fn observe_client(&self, name: &str, rule: &GatewayRule, client: &Forwarded<'_>) {
        if self.sampler.takes_next() {
            self.proxies.observe(name, rule, client);
            self.typos.observe(name, rule, client);
        }
    }

    fn note_unknown_limit(&self, name: &str) {
        self.unknown_limits.note(name, Instant::now());
    }

    fn note_ignored_idempotency_key(&self, route: &str) {
        self.ignored_idempotency_keys.note(route, Instant::now());
    }

    fn note_rejected_idempotency_key(&self) {
        if self.rejected_idempotency_keys.note("", Instant::now()) {
            tracing::error!("requests with a new idempotency key are rejected: raise max_idempotency_keys in [node]");
        }
    }

    fn note_unknown_rule(&self, name: &str) {
        self.unknown_rules.note(name, Instant::now());
    }
}
