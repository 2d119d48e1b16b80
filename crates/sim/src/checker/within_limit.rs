//! `within-limit`: while all members respond or the nodes continue without the dead ones, a key that keeps its limit is not denied.

use std::collections::{BTreeMap, VecDeque};

use spillgate_core::limit::{CONFIRM_WAIT_MAX, Rule};
use spillgate_core::time::Nanos;

use super::cluster_state::{ByKey, ClusterState, named};
use super::tally::{Tally, Unit};
use super::{Checker, Finding, Yardstick};
use crate::observe::{Decided, Fault, Observation, Reason, Request};
use crate::scenario::{EventKind, KeyIndex, LimitIndex, Scenario};
use crate::stage::Stage;

/// A request waits for 900 ms at most. That is enough for several rounds of a search if a round trip is this short.
const ROUND_TRIP_MAX: Nanos = Nanos::from_millis(125);

/// The yardstick applies to a bucket whose capacity has room for this many of the key's requests at each node.
const REQUESTS_PER_NODE_MIN: u64 = 5;
/// It applies if pieces are in transit for no more than one part in this many of the bucket's refill time.
const TRANSIT_PARTS: u64 = 20;

/// The recent requests of one key.
#[derive(Clone, Debug, Default)]
struct Recent {
    /// The arrival and the cost of each.
    requests: VecDeque<(Nanos, u64)>,
    tokens: u64,
    /// Whether `tokens` has ever been above the capacity.
    has_exceeded: bool,
    yardstick: Yardstick,
    /// Whether the yardstick has ever denied a request.
    has_exceeded_yardstick: bool,
    /// The cost of the last request, and the highest cost before it.
    last_cost: u64,
    highest_cost: u64,
}

/// A key is checked as long as it has never asked for more than its capacity in the time that used tokens take to come
/// back. No algorithm denies such a key in a central limiter. In a cluster, the slices and the pieces in transit hold
/// enough for each of its requests. So a denial means that a search has given up too early.
///
/// A bucket allows its capacity on top of its rate. So its key is also checked as long as the [`Yardstick`] has granted
/// all its requests, if all members respond and are near each other. A denial then means that slices have lost refill.
/// Each slice may lack one request that a central bucket has refilled, so the yardstick must have that much to spare.
///
/// These denials are excused:
/// - The cluster has had a fault, or evicted keys, while the key's tokens were coming back. A pause is no fault if it
///   is too short to count as silence. Under `on_partition = "continue"`, a crash or a partition is over once the nodes
///   have noticed it.
/// - Links lose messages, have a bandwidth, or have a round trip above [`ROUND_TRIP_MAX`].
/// - The limit sets `confirm_wait` or `max_delay`, which both ask for a denial in place of a wait.
/// - The key exceeds its limit within the longest wait after the denial, as at the end of a flooded quota. That is no
///   excuse if the yardstick applies.
/// - The accuracy is `gossip`, under which nodes don't search.
pub(super) struct WithinLimit<'s> {
    state: ClusterState<'s>,
    /// Whether the only faults of links and pauses in the run are partitions. All nodes of a side hear each other then.
    has_only_partitions: bool,
    /// `None` if no request of the run is checked.
    round_trip: Option<Nanos>,
    /// The longest pause of the run. `None` if it has none, or if one may count as silence.
    short_pause: Option<Nanos>,
    keys: ByKey<Recent>,
    tally: Tally,
    /// The first wrong denial of each key.
    found: BTreeMap<(LimitIndex, KeyIndex), Finding>,
    /// The first denial of a request that the yardstick has granted.
    found_by_yardstick: Option<Finding>,
}

impl<'s> WithinLimit<'s> {
    pub fn new(scenario: &'s Scenario, strategy: &str) -> Self {
        let state = ClusterState::under(scenario, strategy);
        let may_check = strategy != "gossip" && !scenario.is_crowded();
        let round_trip = state.round_trip().filter(|trip| may_check && *trip <= ROUND_TRIP_MAX);
        let tally = Tally::new(scenario, "a key within its limit is served", Unit::Seconds);
        let short_pause = round_trip.and_then(|trip| short_pause(scenario, trip));
        let keys = ByKey::new(scenario);
        Self {
            state,
            has_only_partitions: scenario.events.iter().all(|event| leaves_sides_healthy(&event.what)),
            round_trip,
            short_pause,
            keys,
            tally,
            found: BTreeMap::new(),
            found_by_yardstick: None,
        }
    }

    /// For how long a share may be without refill. A request may be granted some round trips late. And a borrowed share is
    /// not refilled on its way home, which may lead past every node.
    fn transit(&self) -> Nanos {
        let trips = 4 + self.state.scenario.nodes.all.len() as u64;
        self.round_trip.unwrap_or_default().times(trips).plus(self.short_pause.unwrap_or_default())
    }

    /// How much later than one window after a request its tokens may come back. A sliding window counts in tenths.
    fn tolerance(&self, rule: &Rule) -> Nanos {
        Nanos(rule.window().0 / 10).plus(self.transit())
    }

    /// Whether the cluster must grant a key's request because the yardstick has.
    fn must_keep_up(&self, rule: &Rule, recent: &Recent, reason: Reason) -> bool {
        let one_each = recent.highest_cost.max(1) * self.state.scenario.nodes.all.len() as u64;
        let is_large_bucket = !rule.algorithm().windowed() && rule.capacity() >= REQUESTS_PER_NODE_MIN * one_each;
        let is_within = !recent.has_exceeded_yardstick && recent.yardstick.left(rule) >= one_each as f64;
        let is_near = self.transit().times(TRANSIT_PARTS) <= rule.window();

        // the slices have made up for a fault one window later
        let since = recent.yardstick.full_at().since(rule.window());
        is_large_bucket && is_near && is_within && self.is_healthy(rule, since, reason)
    }

    /// Whether the request's node has been part of a healthy cluster `since` that time. Under a limit that continues, the
    /// living nodes are one, and so is each side of a partition.
    fn is_healthy(&self, rule: &Rule, since: Nanos, reason: Reason) -> bool {
        let has_recovered = self.state.has_divided(since) && !self.state.may_await_majority(since);
        let is_side_healthy = self.state.whole() || self.has_only_partitions;
        let has_taken_over = is_side_healthy && reason != Reason::Unavailable && self.state.has_taken_over(rule, since);

        self.state.is_untroubled() || has_recovered || has_taken_over
    }

    /// Whether the cluster must grant a key's `request` because the key has never exceeded its capacity.
    fn must_find_tokens(&self, request: &Request, recent: &Recent, reason: Reason) -> bool {
        let used_since = recent.requests.front().map_or(request.at, |(first, _)| request.at.min(*first));
        let rule = self.state.scenario.rule(request.limit, request.key);

        !recent.has_exceeded && self.is_healthy(rule, used_since, reason)
    }

    fn offered(&mut self, request: &Request) {
        let rule = self.state.scenario.rule(request.limit, request.key);
        let back_after = rule.window().plus(self.tolerance(rule));
        let recent = self.keys.at(request.limit, request.key, &Recent::default());
        recent.has_exceeded_yardstick |= !recent.yardstick.take(rule, request.at, request.cost);
        recent.highest_cost = recent.highest_cost.max(recent.last_cost);
        recent.last_cost = request.cost;
        if recent.has_exceeded {
            return;
        }

        while let Some((_, cost)) = recent.requests.pop_front_if(|(at, _)| at.plus(back_after) < request.at) {
            recent.tokens -= cost;
        }
        recent.requests.push_back((request.at, request.cost));
        recent.tokens += request.cost;
        recent.has_exceeded = recent.tokens > rule.capacity();
        let key = (request.limit, request.key);
        if recent.has_exceeded
            && self.found.get(&key).is_some_and(|found| request.at.since(found.at) < CONFIRM_WAIT_MAX)
        {
            self.found.remove(&key);
        }
    }

    fn decided(&mut self, Decided { at, request, verdict }: &Decided) {
        let scenario = self.state.scenario;
        let rule = scenario.rule(request.limit, request.key);
        let Some(recent) = self.keys.get(request.limit, request.key) else { return };
        let must_keep_up = self.must_keep_up(rule, recent, verdict.reason);
        // a node that dies drops its waiting requests before the fault is observed
        if recent.has_exceeded && !must_keep_up || verdict.reason == Reason::Unanswered {
            return;
        }

        let must_grant = must_keep_up || self.must_find_tokens(request, recent, verdict.reason);
        let may_wait = rule.spec().confirm_wait.is_none() && rule.spec().max_delay.is_none();
        let is_due = self.round_trip.is_some() && must_grant && may_wait && !self.state.windows_differ(rule);
        if !self.tally.should_check(*at, is_due, self.tolerance(rule).as_secs_f64()) || verdict.allowed {
            return;
        }

        let although = if recent.has_exceeded {
            "a central bucket with 90 % of the limit has granted all requests of the key".to_owned()
        } else {
            format!("the key has asked for only {} of {} tokens", recent.tokens, rule.capacity())
        };
        let what = format!(
            "{} denies a request ({}) after {}, although {although}",
            scenario.nodes.name(request.node),
            verdict.reason.as_str(),
            at.since(request.at),
        );
        let finding = Finding { at: *at, key: Some(named(scenario, request.limit, request.key)), what };
        if must_keep_up {
            self.found_by_yardstick.get_or_insert(finding);
        } else {
            self.found.entry((request.limit, request.key)).or_insert(finding);
        }
    }
}

fn leaves_sides_healthy(event: &EventKind) -> bool {
    match event {
        EventKind::Links(change, _) => change.label.starts_with("partition") || change.label.starts_with("isolate"),
        EventKind::Pause(..) | EventKind::Suspect { .. } => false,
        _ => true,
    }
}

fn short_pause(scenario: &Scenario, round_trip: Nanos) -> Option<Nanos> {
    let pauses = scenario.events.iter().filter_map(|event| match event.what {
        EventKind::Pause(_, lasts) => Some(lasts),
        _ => None,
    });
    let longest = pauses.max()?;

    // a node may wait for a gossip round before and after the pause until it responds
    let unanswered = longest.plus(round_trip).plus(scenario.nodes.gossip_interval.times(2));
    (unanswered < scenario.nodes.stale_after).then_some(longest)
}

impl Checker for WithinLimit<'_> {
    fn name(&self) -> &'static str {
        "within-limit"
    }

    fn observe(&mut self, seen: &Observation<'_>) {
        let is_pause = matches!(seen, Observation::Fault { fault: Fault::Paused(_) | Fault::Resumed(_), .. });
        if !is_pause || self.short_pause.is_none() {
            self.state.note(seen);
        }
    }

    fn observe_request(&mut self, seen: &Observation<'_>) {
        match seen {
            Observation::Offered(request) => self.offered(request),
            Observation::Decided(decided) => self.decided(decided),
            _ => {}
        }
    }

    fn tallies(&self) -> Vec<&Tally> {
        vec![&self.tally]
    }

    fn at_end(&mut self, _: &Stage<'_>) -> Option<Finding> {
        let found = std::mem::take(&mut self.found).into_values();
        found.chain(self.found_by_yardstick.take()).min_by_key(|finding| finding.at)
    }
}
