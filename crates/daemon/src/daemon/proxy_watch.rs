//! Watches a sample of the requests of gateways, so that `spillgate doctor` can name a proxy that a rule takes for a client.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spillgate_gateways::{Forwarded, GatewayRule, Senders, is_private};
use spillgate_responses::SharedAddress;

/// The requests of one rule that are evaluated together.
const SAMPLE_REQUESTS: u64 = 100;
/// Public addresses are reported only if they forward this part of a sample, because any client can pose as a proxy.
const PUBLIC_PERCENT: u64 = 90;
/// How long a finding lasts.
const REPORTED_FOR: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct ProxyWatch {
    rules: Mutex<BTreeMap<String, WatchedRule>>,
}

#[derive(Default)]
struct WatchedRule {
    sample: Senders,
    proxy: Option<(IpAddr, Instant)>,
    has_trusted_proxies: bool,
}

impl ProxyWatch {
    pub(super) fn observe(&self, name: &str, rule: &GatewayRule, client: &Forwarded<'_>) {
        if !rule.uses_address(client) {
            return;
        }
        let Some(sender) = client.sender() else { return };

        let mut rules = self.rules.lock();
        let watched = rules.entry(name.to_owned()).or_default();
        watched.has_trusted_proxies = !rule.addressing.trusted_proxies.is_empty();

        let is_shared = watched.sample.add(sender);
        if is_shared && is_private(sender.address) {
            watched.proxy = Some((sender.address, Instant::now()));
        }

        if watched.sample.requests() == SAMPLE_REQUESTS {
            let sample = std::mem::take(&mut watched.sample);
            if sample.are_proxied(PUBLIC_PERCENT) {
                watched.proxy = sample.busiest().map(|(address, _)| (address, Instant::now()));
            }
        }
    }

    /// The recent findings, at most one for each rule.
    pub(super) fn findings(&self) -> Vec<SharedAddress> {
        let mut findings = Vec::new();
        for (rule, watched) in &*self.rules.lock() {
            if let Some((address, seen)) = watched.proxy
                && seen.elapsed() < REPORTED_FOR
            {
                findings.push(SharedAddress {
                    rule: rule.clone(),
                    address: address.to_canonical().to_string(),
                    has_trusted_proxies: watched.has_trusted_proxies,
                });
            }
        }
        findings
    }
}
