//! Gives the checks of a log to a node in the order of time, and counts its decisions.

use std::io;

use indicatif::ProgressBar;
use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::node::{Attempt, Node, Outbox};
use spillgate_core::time::{Instant, Nanos, Now};
use spillgate_core::view::ReplicaId;
use spillgate_gateways::is_used_up;
use spillgate_recording::Action;
use spillgate_sim::cluster::WALL_AT_START;
use spillgate_sim::scenario::UNIX_TIME_MIN;

use super::plans::Terms;
use super::recorded;
use super::routed::{Names, Routed, RoutedLimit};
use super::sorted::{LoggedCheck, Takes};
use super::tally::{Keys, Row, Tally, Verdict};
use super::timeline::Timeline;

/// The node gets one tick for so many checks. A tick drops several times as many idle keys.
const CHECKS_PER_TICK: usize = 2048;
const ONLY_VALID: &str = "the router makes only valid checks";

/// A node without peers sends nothing, and no request of a replay waits.
struct NoPeers;

impl Outbox for NoPeers {
    fn send(&mut self, _: &ReplicaId, _: Vec<u8>) {}

    fn answer(&mut self, _: u64, _: Vec<Decision>) {}
}

/// Replays all checks. The limits move from `routed` to the result.
pub(super) fn replay(node: &Node, routed: &mut Routed, progress: &ProgressBar) -> io::Result<Vec<Tally>> {
    let Routed { checks, limits, plans, first, last, .. } = routed;
    let mut limits: Vec<_> = limits.drain(..).map(|limit| tally_of(limit, Timeline::new(*first, *last))).collect();
    // a log without dates begins when simulations do
    let epoch = if *last < UNIX_TIME_MIN { WALL_AT_START } else { 0 };

    let mut batch = Vec::new();
    let mut since_sweep = 0;
    // a recording tells of usage before its first request
    let mut origin: Option<Nanos> = None;
    checks.for_each(|check| {
        batch.push(check);
        let at = Instant::after_start(check.time.since(*origin.get_or_insert(check.time.min(*first))));
        let now = Now { at, wall: epoch + check.time.0 };
        if !check.continues {
            decide(node, &batch, &mut limits, plans, now);
            batch.clear();
        }

        since_sweep += 1;
        if since_sweep % CHECKS_PER_TICK == 0 {
            progress.inc(CHECKS_PER_TICK as u64);
            // a sweep looks at all keys, so it comes less often in a large table
            if 2 * since_sweep >= node.table().len() {
                (0..since_sweep / CHECKS_PER_TICK).for_each(|_| node.tick(now, &mut NoPeers));
                since_sweep = 0;
            }
        }
    })?;
    Ok(limits)
}

fn tally_of(routed: RoutedLimit, timeline: Timeline) -> Tally {
    let RoutedLimit { limit, keys: names, masked_keys, is_secret, shows_addresses, examples, .. } = routed;
    let rules = [limit.rule()].into_iter().chain(limit.plans().map(|(_, rule)| rule));
    let keys = Keys { names, masked_keys, is_secret, shows_addresses, examples };
    Tally::new(&Vec::from_iter(rules.map(Terms::of)), keys, timeline)
}

fn decide(node: &Node, batch: &[LoggedCheck], limits: &mut [Tally], plans: &Names, now: Now) {
    if let [logged @ LoggedCheck { takes: Takes::AtOnce, .. }] = batch {
        let limit = &mut limits[logged.limit as usize];
        let verdict = recorded::decide(node, logged.action, &check_of(limit, logged, plans), logged.stranded, now);
        return count(node, limit, logged, plans, verdict.expect(ONLY_VALID), now);
    }

    let checks: Vec<_> = batch.iter().map(|logged| check_of(&limits[logged.limit as usize], logged, plans)).collect();
    let decisions = if batch.iter().all(|logged| logged.takes == Takes::AtOnce) {
        check_all(node, &checks, now)
    } else {
        check_around_response(node, batch, &checks, now)
    };

    let conclude = |(check, mut decision): (&Check<'_>, Decision)| {
        let is_banned = node.note_denial(check, &mut decision, now).is_some();
        Verdict::of(&decision, is_banned)
    };
    let verdicts: Vec<_> = checks.iter().zip(decisions).map(conclude).collect();
    for (logged, verdict) in batch.iter().zip(verdicts) {
        count(node, &mut limits[logged.limit as usize], logged, plans, verdict, now);
    }
}

fn check_of<'c>(limit: &'c Tally, logged: &LoggedCheck, plans: &'c Names) -> Check<'c> {
    let reserve = &limit.rule.spec().reserve;
    Check {
        limit: LimitRef::Named(limit.rule.limit()).or_plan(logged.plan.map(|plan| &*plans[usize::from(plan)])),
        key: &limit.keys.names[logged.key as usize],
        cost: logged.cost,
        priority: logged.priority.map_or("normal", |index| &reserve[usize::from(index)].priority),
    }
}

fn count(node: &Node, limit: &mut Tally, logged: &LoggedCheck, plans: &Names, verdict: Verdict, now: Now) {
    let action = if logged.takes == Takes::Never { Action::Probe } else { logged.action };
    let variant = logged.plan.map_or(0, |plan| u32::from(plan) + 1);
    let row = Row { time: logged.time, key: logged.key, variant, action, cost: logged.cost };

    let terms = |name: &str, key: &str| {
        let limit = LimitRef::Named(name).or_plan(logged.plan.map(|plan| &*plans[usize::from(plan)]));
        node.table().rule_of(limit, key, now).as_ref().map(Terms::of)
    };
    limit.add(&row, verdict, terms, now);
}

/// Takes the tokens of all checks, or of none.
fn check_all(node: &Node, checks: &[Check<'_>], now: Now) -> Vec<Decision> {
    match checks {
        [] => Vec::new(),
        [one] => vec![check(node, one, now)],
        _ => node.check_all(checks, now, &[]).expect(ONLY_VALID),
    }
}

fn check(node: &Node, check: &Check<'_>, now: Now) -> Decision {
    node.check(check, now, Attempt::First).expect(ONLY_VALID)
}

/// Decides a batch with entries that count by status, as `/v1/allow` and `/v1/report` do.
fn check_around_response(node: &Node, batch: &[LoggedCheck], checks: &[Check<'_>], now: Now) -> Vec<Decision> {
    let peek = |wanted: &Check<'_>| check(node, &Check { cost: 0, priority: "normal", ..*wanted }, now);
    let (at_once, later): (Vec<_>, Vec<_>) = (0..batch.len()).partition(|i| batch[*i].takes == Takes::AtOnce);
    let mut decisions = Vec::from_iter(checks.iter().map(|wanted| Decision { reason: None, ..peek(wanted) }));

    let mut is_allowed = true;
    for &i in &later {
        if is_allowed && is_used_up(&node.limits(), &checks[i], &peek(&checks[i])) {
            decisions[i] = check(node, &checks[i], now);
            is_allowed = decisions[i].allowed;
        }
    }

    if is_allowed {
        let decided = check_all(node, &Vec::from_iter(at_once.iter().map(|i| checks[*i])), now);
        for (i, decision) in at_once.into_iter().zip(decided) {
            decisions[i] = decision;
            is_allowed &= decision.allowed;
        }
    }

    for i in later.into_iter().filter(|i| is_allowed && batch[*i].takes == Takes::AfterResponse) {
        let cost = checks[i].cost.min(peek(&checks[i]).remaining);
        check(node, &Check { cost, priority: "normal", ..checks[i] }, now);
    }

    // the checks that are not at fault share the fate of the request
    for decision in decisions.iter_mut().filter(|decision| decision.reason.is_none()) {
        decision.allowed = is_allowed;
    }
    decisions
}
