//! The metrics about limits, leases and rules.

use std::collections::BTreeMap;

use metrics::{Label, counter, describe_counter, describe_gauge, gauge};
use spillgate_core::decision::Reason;
use spillgate_core::limit::{Origin, TALLY_OTHER_NAME};
use spillgate_core::time::Nanos;

use super::Sample;

pub(super) fn record(sample: &Sample<'_>) {
    limits(sample);
    leases(sample);
    queues(sample);
    rules(sample);
    inline_limits(sample);
    enforcement(sample);
}

fn limits(sample: &Sample<'_>) {
    describe_counter!(
        "spillgate_checks_total",
        "Checks by outcome: allowed, would_deny (a dry run), or the denial reason"
    );
    describe_counter!(
        "spillgate_unavailable_total",
        "Checks and leases that the node could not decide, for lack of a share"
    );
    describe_counter!(
        "spillgate_unconfirmed_denials_total",
        "Checks denied only because peers did not respond in time"
    );
    describe_gauge!(
        "spillgate_overshoot_tokens",
        "The most tokens granted beyond the limit for any key, as far as this node knows"
    );
    describe_gauge!(
        "spillgate_overshoot_bound_tokens",
        "The most tokens that the cluster may grant beyond the limit while no peer is silent"
    );
    describe_gauge!("spillgate_keys", "Keys in the table");
    describe_counter!(
        "spillgate_evictions_total",
        "Keys removed to stay below max_keys although some of their tokens were used"
    );

    for (limit, tally, bound) in &sample.tallies {
        let outcome = |outcome: &'static str, n: u64| {
            counter!("spillgate_checks_total", "limit" => limit.clone(), "outcome" => outcome).absolute(n);
        };
        outcome("allowed", tally.allowed);
        outcome("would_deny", tally.would_deny);
        for reason in Reason::ALL {
            outcome(reason.as_str(), tally.denied[reason as usize]);
        }

        let labels = || vec![Label::new("limit", limit.clone())];
        let unconfirmed = tally.denied[Reason::Unconfirmed as usize];
        counter!("spillgate_unconfirmed_denials_total", labels()).absolute(unconfirmed);
        counter!("spillgate_unavailable_total", labels()).absolute(tally.unavailable);
        gauge!("spillgate_overshoot_tokens", labels()).set(tally.overshoot);
        // NaN: limits that callers define have no common bound
        if !bound.is_nan() {
            gauge!("spillgate_overshoot_bound_tokens", labels()).set(*bound);
        }
        gauge!("spillgate_keys", labels()).set(tally.keys as f64);
    }

    counter!("spillgate_evictions_total").absolute(sample.evictions);
    describe_gauge!("spillgate_usage_forgotten_tokens", "Metered tokens that are missing because the table was full");
    for (limit, tokens) in &sample.forgotten {
        gauge!("spillgate_usage_forgotten_tokens", "limit" => limit.clone()).set(*tokens as f64);
    }

    describe_gauge!("spillgate_key_settings", "Keys that have settings of their own");
    gauge!("spillgate_key_settings").set(sample.records.settings as f64);
    describe_gauge!("spillgate_bans", "Keys that are banned");
    gauge!("spillgate_bans").set(sample.records.bans as f64);
    if let Some(differing) = sample.limits_differing {
        describe_gauge!(
            "spillgate_limits_differing",
            "Limits that this node and a peer have but do not enforce together"
        );
        gauge!("spillgate_limits_differing").set(differing as f64);
    }
}

fn leases(sample: &Sample<'_>) {
    describe_gauge!("spillgate_leases", "Leases that are held in the whole cluster");
    describe_counter!(
        "spillgate_leases_expired_total",
        "Leases that were neither released, settled nor renewed in time; one node counts each"
    );
    for (limit, tally) in &sample.leases {
        gauge!("spillgate_leases", "limit" => limit.clone()).set(tally.held as f64);
        counter!("spillgate_leases_expired_total", "limit" => limit.clone()).absolute(tally.expired);
    }
}

fn queues(sample: &Sample<'_>) {
    describe_gauge!("spillgate_waiting_requests", "Requests with wait_ms that wait for tokens at this node");
    describe_gauge!("spillgate_longest_wait_seconds", "For how long the first of the waiting requests has waited");
    let mut by_limit: BTreeMap<&str, (usize, Nanos)> =
        sample.tallies.iter().map(|(limit, ..)| (limit.as_str(), (0, Nanos::ZERO))).collect();
    for crowd in &sample.crowds {
        let limit = if crowd.origin == Origin::Configured { crowd.limit.as_str() } else { TALLY_OTHER_NAME };
        let (waiting, longest) = by_limit.entry(limit).or_insert((0, Nanos::ZERO));
        *waiting += crowd.waiting;
        *longest = crowd.longest_wait.max(*longest);
    }
    for (limit, (waiting, longest)) in by_limit {
        gauge!("spillgate_waiting_requests", "limit" => limit.to_owned()).set(waiting as f64);
        gauge!("spillgate_longest_wait_seconds", "limit" => limit.to_owned()).set(longest.as_secs_f64());
    }
}

fn rules(sample: &Sample<'_>) {
    describe_counter!(
        "spillgate_listed_requests_total",
        "Requests that a rule has exempted, or has denied by its list"
    );
    describe_counter!("spillgate_rule_requests_total", "Requests for a rule by outcome: decided, exempt or error");
    describe_counter!("spillgate_rule_counted_total", "Requests that an entry of a rule has counted");
    describe_counter!(
        "spillgate_rule_checked_total",
        "Requests that have matched an entry with status, whatever their response"
    );

    for (name, rule) in &sample.gateways.rules {
        let tally = sample.rule_counts.of(name, rule);
        for (outcome, n) in [("exempt", tally.listed.exempt), ("denied", tally.listed.denied)] {
            counter!("spillgate_listed_requests_total", "rule" => name.clone(), "outcome" => outcome).absolute(n);
        }

        let decided = tally.requests - tally.exempt - tally.errors;
        for (outcome, n) in [("decided", decided), ("exempt", tally.exempt), ("error", tally.errors)] {
            counter!("spillgate_rule_requests_total", "rule" => name.clone(), "outcome" => outcome).absolute(n);
        }

        for (index, entry) in rule.limits.iter().enumerate() {
            let labels = [("rule", name.clone()), ("entry", (index + 1).to_string()), ("limit", entry.limit.clone())];
            counter!("spillgate_rule_counted_total", &labels).absolute(tally.counted(rule, index));
            if entry.status.is_some() {
                counter!("spillgate_rule_checked_total", &labels).absolute(tally.matched[index]);
            }
        }
    }
}

fn inline_limits(sample: &Sample<'_>) {
    describe_counter!(
        "spillgate_inline_checks_total",
        "Checks under the limits that requests define, for up to 100 names"
    );
    for limit in &sample.inline_limits {
        for (outcome, n) in [("allowed", limit.allowed), ("denied", limit.denied), ("would_deny", limit.would_deny)] {
            counter!("spillgate_inline_checks_total", "limit" => limit.name.clone(), "outcome" => outcome).absolute(n);
        }
    }
}

fn enforcement(sample: &Sample<'_>) {
    describe_gauge!("spillgate_limits_off", "Limits that are switched off");
    describe_counter!("spillgate_unauthorized_checks_total", "Checks rejected because of their access token");
    describe_gauge!("spillgate_rules_differing", "Rules for gateways that differ or are missing at a peer");
    gauge!("spillgate_limits_off").set(sample.limits_off as f64);
    counter!("spillgate_unauthorized_checks_total").absolute(sample.rejected_checks);
    gauge!("spillgate_rules_differing").set(sample.rules_differing as f64);
}
