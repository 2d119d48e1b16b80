//! Analyses the requests that `spillgate tune` has recorded.

use std::ops::Range;
use std::sync::Arc;

use spillgate_core::decision::{Check, LimitRef};
use spillgate_core::limit::{CAPACITY_MAX, Limits, Origin, Rule, RuleSpec};
use spillgate_core::node::Node;
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_recording::{Action, Outcome, Request};

use super::handles::MaskedKeys;
use super::plans::Terms;
use super::results::Results;
use super::routed::Names;
use super::tally::{Keys, Row, Tally, Verdict};
use super::timeline::Timeline;
use super::{Report, node_config, recorded};

/// The requests of one limit at all nodes.
pub(in crate::cli) struct Traffic {
    /// The wall-clock time that was recorded.
    pub span: Range<Nanos>,
    /// The limit's own terms, and then those of its plans.
    pub defined: Vec<Terms>,
    /// The keys, as they may be shown.
    pub names: Names,
    pub masked_keys: MaskedKeys,
    pub senders: Vec<Sender>,
    /// In the order of time. The `key` of each is an index into `senders`.
    pub requests: Vec<Request>,
}

/// A key with one rule and priority.
pub(in crate::cli) struct Sender {
    /// An index into [`Traffic::names`].
    pub name: u32,
    pub terms: Terms,
    /// The rule that the nodes have applied, if its rate is neither the limit's nor a plan's.
    pub own_rule: Option<Arc<Rule>>,
    pub priority: Option<Arc<str>>,
}

/// Reports the denials that the nodes have made. With `is_trial`, a node without peers decides the requests again.
pub(in crate::cli) fn analyse(traffic: Traffic, is_trial: bool, mut results: Results) -> anyhow::Result<Report> {
    let Traffic { span, defined, names, masked_keys, senders, requests } = traffic;
    // each key may have a second entry, which counts its denials
    let node = is_trial.then(|| Node::new(node_config(4 * names.len().max(1024)), Limits::default()));
    let keys = Keys { names, masked_keys, ..Keys::default() };
    let mut tally = Tally::new(&defined, keys, Timeline::new(span.start, span.end));
    let origin = requests.first().map_or(span.start, |first| first.time);

    for request in &requests {
        let now = Now { at: Instant::after_start(request.time.since(origin)), wall: request.time.0 };
        let sender = &senders[request.key as usize];
        let verdict = match &node {
            Some(node) => try_request(node, request, sender, now)?,
            None => real_verdict(request),
        };

        let Request { time, key: variant, action, cost, .. } = *request;
        let row = Row { time, key: sender.name, variant, action, cost };
        tally.add(&row, verdict, |_, _| Some(sender.terms.clone()), now);
    }

    results.limits = vec![tally.results()];
    results.requests = results.limits[0].requests;
    results.set_times(span.start, span.end);
    Ok(Report { results, tallies: vec![tally] })
}

fn real_verdict(request: &Request) -> Verdict {
    Verdict {
        is_denied: request.outcome != Outcome::Allowed,
        is_denied_elsewhere: request.action == Action::DeniedElsewhere,
        is_banned: request.outcome == Outcome::Banned,
    }
}

fn try_request(node: &Node, request: &Request, sender: &Sender, now: Now) -> anyhow::Result<Verdict> {
    // a masked key with its handle may be too long for a key
    let mut digits = itoa::Buffer::new();
    let key = digits.format(sender.name);

    let priority = sender.priority.as_deref().unwrap_or("normal");
    let check = Check { limit: LimitRef::Inline(&sender.terms.rule), key, cost: request.cost, priority };
    Ok(recorded::decide(node, request.action, &check, request.stranded, now)?)
}

/// The terms of a recorded rule, with a top-up of `extra` tokens. Its `rule` is enforced, so that a trial can ban.
pub(in crate::cli) fn terms(plan: Option<&str>, plain: Rule, extra: u64) -> anyhow::Result<Terms> {
    let mut spec = RuleSpec { enforce: true, ..plain.spec().clone() };
    if extra > 0 && !spec.rate.is_blocked_or_unlimited() {
        let capacity = plain.capacity().saturating_add(extra).min(CAPACITY_MAX);
        spec = spec.with_rate(Some(spec.rate.with_tokens(capacity)), None);
    }

    let rule = Rule::new(plain.limit(), Origin::Inline, spec)?;
    Ok(Terms { plan: plan.map(Arc::from), plain: Arc::new(plain), rule: Arc::new(rule) })
}
