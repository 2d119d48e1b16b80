//! Checks of the requests that wait for tokens from peers: whether they get them, and whether their callers stay.

use spillgate_core::decision::Reason;
use spillgate_core::limit::{Accuracy, CONFIRM_WAIT_DEFAULT, OnPartition};
use spillgate_responses::{Limit, LimitHistory, Rates};
use spillgate_text::{format_millis, printable};

use super::peers::steady_ms;
use super::{Check, Facts, Finding};

/// The largest part of a limit's requests that may be denied although their keys have tokens, without a finding.
const WRONG_PART: f64 = 0.01;
/// The same, as a part of the limit's denials. The first denials of a key that goes over its limit may seem wrong too.
const WRONG_PART_OF_DENIALS: f64 = 0.2;
/// Fewer wrong denials or abandoned requests are never reported.
const REQUESTS_MIN: f64 = 10.0;
/// A node with this part of a limit's requests counts as the only one that gets any.
const NEARLY_ALL: f64 = 0.99;

/// All checks of this module; none for a single node.
pub(super) fn checks(facts: &Facts) -> Vec<Check> {
    if facts.cluster.cluster.is_none() {
        return Vec::new();
    }
    let denials = facts.history.limits.iter().filter_map(|limit| wrong_denials(facts, limit));
    let waits = facts.limits.limits.iter().filter_map(|limit| short_wait(facts, limit));
    let timeouts = facts.history.limits.iter().filter_map(|limit| abandoned(facts, limit));
    vec![
        Check::new("confirmations", "keys that have tokens are served", denials),
        Check::new("waits", "no `confirm_wait` is below the round trip", waits),
        Check::new("timeouts", "callers wait for their responses", timeouts),
    ]
}

/// The number of requests in a list of the history, since the members last changed. Earlier trouble is probably over.
fn total(facts: &Facts, rates: &[f32]) -> f64 {
    let interval_ms = facts.history.interval_ms as f64;
    Rates::sum_of_last(rates, (steady_ms(facts) / interval_ms) as usize) * interval_ms / 1000.0
}

fn total_requests(facts: &Facts, rates: &Rates) -> f64 {
    [&rates.allowed, &rates.would_deny].into_iter().chain(rates.denied.values()).map(|rates| total(facts, rates)).sum()
}

/// Whether some peer is too far away to respond within the default wait, like one in another region.
fn has_far_peer(facts: &Facts) -> bool {
    facts.longest_trip_ms() > 1000.0 * CONFIRM_WAIT_DEFAULT.as_secs_f64()
}

fn wrong_denials(facts: &Facts, limit: &LimitHistory) -> Option<Finding> {
    let rates = &limit.cluster;
    let denied_for = |reason: Reason| rates.denied.get(reason.as_str()).map_or(0.0, |rates| total(facts, rates));
    let denied: f64 = Reason::ALL.map(denied_for).iter().sum();
    let requests = total_requests(facts, rates);

    let late = denied_for(Reason::Unconfirmed);
    let cut_off = denied_for(Reason::Partition);
    let mut wrong = total(facts, &rates.wrongly_denied);
    if wrong < WRONG_PART_OF_DENIALS * denied {
        wrong = wrong.min(late + cut_off);
    }
    if wrong < REQUESTS_MIN || wrong <= WRONG_PART * requests {
        return None;
    }

    let cause = format!(
        "{:.0} % of the recent requests of {} were denied although their keys had tokens ({wrong:.0} at all nodes together)",
        100.0 * wrong / requests.max(wrong),
        printable(&limit.name)
    );
    let remedy = if cut_off > late && 2.0 * cut_off >= wrong {
        format!("A silent node's tokens are out of reach. {}", remedy_for_silent_peers(facts, &limit.name))
    } else if 2.0 * late >= wrong {
        remedy_for_late_peers(facts, &limit.name)
    } else {
        remedy_for_scattered_tokens(facts, limit)
    };
    Some(Finding::new(cause, remedy))
}

/// For the denials that neither a silent peer nor a late one explains. The history does not show their cause.
fn remedy_for_scattered_tokens(facts: &Facts, history: &LimitHistory) -> String {
    let limit = facts.limits.find(&history.name);
    let setting = match limit {
        Some(Limit { burst: Some(_), .. }) => "the `burst`",
        Some(Limit { concurrency: Some(_), .. }) => "the `concurrency`",
        Some(_) => "the `rate`",
        None => "the limit",
    };
    let mut remedy = format!(
        "A key's tokens are divided among the nodes, and a node can't always get all of them. Raise {setting} to give these \
         keys more room."
    );

    let is_all_here = total_requests(facts, &history.node) >= NEARLY_ALL * total_requests(facts, &history.cluster);
    if has_far_peer(facts) && !is_all_here {
        remedy += &format!(
            " A round trip between the nodes takes up to {}. If a key's requests come to several regions, send them to one.",
            format_millis(facts.longest_trip_ms())
        );
    }

    if limit.is_some_and(|limit| limit.accuracy == "bounded" && limit.concurrency.is_none()) {
        remedy += " If a rough cap is enough, set `accuracy = \"gossip\"`.";
    }
    remedy
}

fn remedy_for_silent_peers(facts: &Facts, name: &str) -> &'static str {
    if facts.limits.find(name).is_some_and(|limit| limit.on_partition == OnPartition::Continue.as_str()) {
        "The limit has `on_partition = \"continue\"`, so this ends when that node counts as dead."
    } else {
        "Start that node, or repair the network. Unless the limit's `on_partition` is `continue`, this lasts until the node is \
         back or forgotten."
    }
}

fn remedy_for_late_peers(facts: &Facts, name: &str) -> String {
    let trip = format_millis(facts.longest_trip_ms());
    match facts.limits.find(name).filter(|limit| !limit.confirm_wait_adapts) {
        Some(limit) => format!(
            "Peers responded late. Remove the limit's `confirm_wait`, or raise it. It is {} now, and the longest round trip \
             between idle nodes {trip}.",
            format_millis(limit.confirm_wait_ms)
        ),
        None => format!(
            "Peers responded late. The longest round trip between idle nodes is {trip}. Look for a machine that is too busy, a \
             link that loses packets, or a node that was away for a moment. Callers can also wait with `wait_ms`."
        ),
    }
}

fn short_wait(facts: &Facts, limit: &Limit) -> Option<Finding> {
    let trip_ms = facts.longest_trip_ms();
    let asks_peers = limit.accuracy != Accuracy::Gossip.as_str();
    if limit.confirm_wait_adapts || !asks_peers || limit.confirm_wait_ms >= trip_ms {
        return None;
    }
    let cause = format!(
        "the `confirm_wait` of {} is {}, but a round trip takes up to {}: keys that have tokens will be denied",
        printable(&limit.name),
        format_millis(limit.confirm_wait_ms),
        format_millis(trip_ms)
    );
    let remedy = "Remove `confirm_wait` from the limit, so that the wait follows the round trip. If no request may wait, set \
        `accuracy = \"gossip\"`.";
    Some(Finding::new(cause, remedy))
}

fn abandoned(facts: &Facts, limit: &LimitHistory) -> Option<Finding> {
    let requests = total(facts, &limit.cluster.abandoned);
    if requests < REQUESTS_MIN {
        return None;
    }
    let cause = format!(
        "the callers of {requests:.0} recent requests of {} left before the response, and have probably let them pass",
        printable(&limit.name)
    );

    let why = if has_far_peer(facts) {
        "A node needs that time to fetch tokens from far peers."
    } else {
        "The peers are near, so also look for a machine that is too busy, or a link that loses packets."
    };
    let remedy = format!("Raise the timeout of the gateway or the client to 1 s, and above any `confirm_wait`. {why}");
    Some(Finding::new(cause, remedy))
}
