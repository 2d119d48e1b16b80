//! The check that rules count the right clients, and that gateways obey their denials.

use spillgate_gateways::is_private;
use spillgate_responses::{Health, RuleEntry, RuleTypo, SharedAddress};
use spillgate_text::{escaped, printable};

use super::{Check, Finding};

pub(super) fn check(health: &Health) -> Check {
    let mut findings: Vec<_> = health.rules_without_address.iter().map(|rule| no_address(rule)).collect();
    findings.extend(health.shared_addresses.iter().map(shared_address));
    findings.extend(health.rule_typos.iter().map(typo));
    findings.extend(health.entries_without_reports.iter().map(no_reports));
    findings.extend(health.rules_with_own_token.iter().map(|rule| own_token(rule)));
    findings.extend(health.rules_denying_with_5xx.iter().map(|rule| status_of_outage(rule)));
    Check::new("gateways", "no request lacked a client's address", findings)
}

fn no_address(rule: &str) -> Finding {
    Finding::new(
        format!("requests for the rule {} came without a client's address", printable(rule)),
        "Such clients share one key and are on no list. Let the gateway write the address into X-Forwarded-For, \
         and check the rule's `trusted_hops`.",
    )
}

fn shared_address(shared: &SharedAddress) -> Finding {
    let rule = printable(&shared.rule);
    let address = printable(&shared.address);
    let remedy = if address.parse().is_ok_and(is_private) {
        format!(
            "If that is your load balancer, add it or its network to the rule: `trusted_proxies = [\"{address}\"]`. The \
             gateway must pass X-Forwarded-For on, for which Caddy and Traefik need a setting too."
        )
    } else if shared.has_trusted_proxies {
        "If that is your own load balancer's public address, add it to the rule's `trusted_proxies` too: Google's appends \
         it to X-Forwarded-For. For a CDN, add its published networks. Any other address may only pose as a proxy."
            .to_owned()
    } else {
        "Any client can pose as a proxy, so trust this public address only if it is yours, or on the list of your CDN or \
         load balancer."
            .to_owned()
    };

    Finding::new(
        format!("the rule {rule} takes {address} for one client, but it looks like a proxy with many"),
        format!(
            "{remedy} See \"Behind a load balancer or a CDN\" in the manual. This finding ends five minutes after the \
             last such request."
        ),
    )
}

fn typo(typo: &RuleTypo) -> Finding {
    let [rule, written, meant] = [&typo.rule, &typo.written, &typo.meant].map(|text| escaped(text));
    Finding::new(
        format!(
            "the rule {rule} has \"{written}\", which matches no sampled request, but \"{meant}\" would match many"
        ),
        "If that is a typo, correct it and reload. Otherwise this finding ends when a sampled request matches.",
    )
}

fn no_reports(RuleEntry { rule, limit }: &RuleEntry) -> Finding {
    let [rule, limit] = [rule, limit].map(|name| printable(name));
    Finding::new(
        format!("the rule {rule} counts by status under the limit {limit}, but a gateway does not report statuses"),
        "That gateway's requests take no tokens there. Its page in the manual says whether it can report, and \
         how. This finding ends five minutes after the last such request.",
    )
}

fn own_token(rule: &str) -> Finding {
    Finding::new(
        format!("requests for the rule {} came with the node's access token in place of the client's", printable(rule)),
        "They count as requests without a token. Give the rule `public = true`, and let the gateway pass the client's \
         Authorization on.",
    )
}

fn status_of_outage(rule: &str) -> Finding {
    Finding::new(
        format!("the rule {} has a `deny_status` of 500 or more", printable(rule)),
        "Envoy and Traefik can take that for an outage, and then let every request pass. Use 429 or 403.",
    )
}
