//! Finds out why a ban may deny nobody, or not the client that an operator means.

use std::sync::atomic::Ordering::Relaxed;

use spillgate_core::decision::LimitRef;
use spillgate_core::internals::bans::Author;
use spillgate_core::internals::records::{Kind, Subject};
use spillgate_core::limit::{KEY_BYTES_MAX, Origin};
use spillgate_gateways::IpNet;
use spillgate_responses::Warning;

use crate::api::request::any_rule;
use crate::api::{Api, network_bans};
use crate::driver::Driver;
use crate::journal::Journal;

const ONLY_RULES: &str = "only rules for gateways deny a network, and any other key must have exactly this text";
const TOO_WIDE: &str = "this bans only the key with exactly this text: a banned network is at most a /8, or a /16 in IPv6; \
    name a wider one in a rule's deny";
/// The most names that [`unsent_names`] looks at. Applications can ban keys under any number of names.
const NAMES_MAX: usize = 100;

impl Api {
    /// The network that a ban of `key` applies to, beside the key with exactly that text.
    pub(in crate::api) fn network_to_ban(&self, limit: LimitRef<'_>, key: &str) -> Option<IpNet> {
        let network = network_bans::named_by(key).or_else(|| {
            // an application may count under exactly this spelling
            network_bans::respelled_by(key).filter(|_| self.counted_by_rules(limit.name()).is_some())
        })?;
        // the middleware for applications counts an IPv6 client under such a key
        let is_only_key = network.prefix_len() == 64 && self.counted_by_rules(limit.name()).is_none();
        (limit.origin() == Origin::Configured && !is_only_key && !network_bans::is_too_wide(network)).then_some(network)
    }

    /// All warnings for a new ban of `key`.
    pub(in crate::api) fn ban_warnings(&self, limit: LimitRef<'_>, key: &str) -> Vec<Warning> {
        let mut warnings = match network_bans::named_by(key) {
            Some(network) => Vec::from_iter(self.why_network_escapes(limit, key, network).map(Warning::unreached)),
            None if self.reaches_whole_client(limit, key) => Vec::new(),
            None => self.resolved_key_warnings(limit, key),
        };
        warnings.extend(self.handle_warning(limit, key));
        warnings.extend(self.why_nothing_is_denied(limit).map(Warning::unreached));

        match self.network_to_ban(limit, key) {
            Some(_) => warnings.extend(self.node_warnings()),
            None => warnings.extend(self.unshared_warning()),
        }
        warnings
    }

    /// Whether `key` is an address of IPv4 that rules deny under any key. A client of IPv6 has further addresses.
    fn reaches_whole_client(&self, limit: LimitRef<'_>, key: &str) -> bool {
        // a header with an address may differ from the address that the node finds
        let names_header_value = |advice: String| advice.contains(&format!("\"{key}\""));

        network_bans::address_in(key).is_some_and(|address| address.is_ipv4())
            && !self.control.gateways().address_advice(limit.name(), key).is_some_and(names_header_value)
            && self.counted_by_rules(limit.name()).is_some()
            && self.driver.node().table().inline_rule_of(limit.name(), key).is_none()
    }

    fn why_network_escapes(&self, limit: LimitRef<'_>, key: &str, network: IpNet) -> Option<String> {
        let name = limit.name();
        if limit.origin() == Origin::Inline {
            return (network.prefix_len() != 64).then(|| ONLY_RULES.to_owned());
        }
        if network_bans::is_too_wide(network) {
            return Some(TOO_WIDE.to_owned());
        }

        let serves_envoy = self.journal.has_served_envoy.load(Relaxed) || !self.control.gateways().files.is_empty();
        let lacks_rule = match self.counted_by_rules(name) {
            None => serves_envoy || network.prefix_len() != 64,
            Some(requests) => serves_envoy && requests == 0,
        };
        (lacks_rule && !self.has_count(limit, key))
            .then(|| format!("no rule of this node counts the limit {name:?}: {ONLY_RULES}"))
    }

    /// The requests that this node's rules have counted under `limit`. `None` if no rule has that limit.
    pub(in crate::api) fn counted_by_rules(&self, limit: &str) -> Option<u64> {
        let gateways = self.control.gateways();
        let entries = gateways
            .rules
            .iter()
            .flat_map(|(name, rule)| rule.limits.iter().zip(self.journal.rules.of(name, rule).matched));
        entries.filter(|(entry, _)| entry.limit == limit).map(|(_, requests)| requests).reduce(|sum, more| sum + more)
    }

    /// Warns if `key` looks like a handle, and not like a secret key that is in use.
    fn handle_warning(&self, limit: LimitRef<'_>, key: &str) -> Option<Warning> {
        let is_like_handle = key.len() == 16 && key.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_like_handle && self.secret_keys.is_marked_secret(limit.name()) && !self.has_count(limit, key))
            .then(|| Warning::other_key("no such key is in use: if this is a handle, give it with --handle".to_owned()))
    }

    fn has_count(&self, limit: LimitRef<'_>, key: &str) -> bool {
        matches!(self.driver.explain(limit, key), Ok(Some(_)))
    }

    fn why_nothing_is_denied(&self, limit: LimitRef<'_>) -> Option<String> {
        let name = limit.name();
        if limit.origin() == Origin::Inline {
            return is_unsent(&self.driver, &self.journal, name).then(|| Warning::unsent(name).detail);
        }

        if !self.driver.limits().find(name)?.rule().spec().enforce {
            return Some(format!("the limit {name:?} is a dry run, so it denies nobody"));
        }
        let is_in_shadow = self.control.gateways().shadow_mode && self.counted_by_rules(name).is_none();
        is_in_shadow.then(|| "Envoy's rate limit service is in shadow_mode, so it denies nobody".to_owned())
    }
}

fn is_unsent(driver: &Driver, journal: &Journal, name: &str) -> bool {
    let is_counted = || any_rule(name).and_then(|rule| driver.node().table().any_inline_rule(&rule)).is_some();
    journal.inline_limits.is_unsent(name, is_counted)
}

/// The names that applications have stopped sending, but under which an administrator has banned keys.
pub fn unsent_names(driver: &Driver, journal: &Journal) -> Vec<String> {
    let records = driver.node().records();
    let kind = Kind::InlineBan;
    let last_key = char::MAX.to_string().repeat(KEY_BYTES_MAX);

    let name_after = |limit: &str| {
        let ban = records.list(Subject { kind, limit, key: &last_key }, |ban| ban.kind == kind, driver.now()).next()?;
        Some(ban.subject()?.limit.to_owned())
    };
    let has_ban_by_hand = |limit: &str| {
        let mut bans =
            records.list(Subject { kind, limit, key: "" }, |ban| ban.kind == kind && ban.limit == limit, driver.now());
        bans.any(|ban| ban.value().is_ok_and(|value| value.ban_author() == Some(Author::Administrator)))
    };

    let names = std::iter::successors(name_after(""), |name| name_after(name)).take(NAMES_MAX);
    names.filter(|name| is_unsent(driver, journal, name) && has_ban_by_hand(name)).collect()
}
