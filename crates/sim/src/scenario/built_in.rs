//! The scenarios that need only a limit: a busy key, a crash and a partition.

use spillgate_core::limit::{COST_MAX, Rule};
use spillgate_core::time::Nanos;

use super::events::pairs;
use super::requests::zipf;
use super::{
    Arrivals, Burst, Cost, EventKind, KeyChoice, Keys, LinkChange, LinkState, NodeChoice, Scenario, ScenarioLimit,
    Setup, Shape, TimedEvent, Workload,
};

const OVERLOAD_DURATION: Nanos = Nanos::from_secs(10);
const PARTITION_AT: Nanos = Nanos::from_secs(2);
/// By then, the node has borrowed the shares for the users who stay at it.
const CRASH_AT: Nanos = Nanos::from_secs(5);
/// The length of a run with a fault, unless that needs a longer one.
const FAULT_DURATION: Nanos = Nanos::from_secs(30);
/// How long a run goes on at least after its partition has ended.
const HEALED_FOR: Nanos = Nanos::from_secs(8);
/// How long a request holds its tokens under a concurrency.
const HELD_FOR: Nanos = Nanos::SECOND;
/// Under a large limit, requests cost more than one token, so that a workload has about this many at most.
const REQUESTS_MAX: f64 = 100_000.0;
/// The number of ordinary users during a fault, and the part of their limit that they ask for.
const USERS: u32 = 20;
const USERS_LOAD: f64 = 0.8;
/// The number of further users in a crash, who send all their requests to the node that dies.
const STAYING_USERS: u32 = 2;

/// What goes wrong in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The last node dies.
    Crash,
    /// The first region loses the others, for this long or until the end. Without regions, half of the nodes, rounded down,
    /// lose the others and any central store.
    Partition(Option<Nanos>),
}

impl Fault {
    /// A word for it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Partition(_) => "partition",
        }
    }

    /// The length of its run.
    fn duration(self) -> Nanos {
        match self {
            Self::Partition(Some(lasts)) => FAULT_DURATION.max(PARTITION_AT.plus(lasts).plus(HEALED_FOR)),
            Self::Partition(None) | Self::Crash => FAULT_DURATION,
        }
    }
}

/// The tokens that a key can keep asking for in a second.
fn per_second(rule: &Rule) -> f64 {
    if rule.is_concurrency() { rule.capacity() as f64 / HELD_FOR.as_secs_f64() } else { rule.rate().per_second() }
}

impl Setup {
    /// A scenario in which one key asks for twice what `limit` allows, in bursts and mostly at the first node.
    #[must_use]
    pub fn overloading(&self, limit: ScenarioLimit) -> Scenario {
        let mut keys = Keys::default();
        let even = self.flood(limit.own_rule(), &mut keys, OVERLOAD_DURATION);
        let burst = Burst { requests: (even.rate as u32 / 4).clamp(1, 1000), within: Nanos::from_millis(20), batch: 1 };
        let workload = Workload { nodes: zipf(self.nodes.all.len(), 3.0), burst, ..even };

        let question = format!(
            "What happens on {}, if one key asks for twice what {} allows in {OVERLOAD_DURATION}, in bursts and mostly at \
             one node?",
            self.description,
            limit.own_rule().rate()
        );
        Scenario { question, ..self.clone().scenario(OVERLOAD_DURATION, vec![limit], keys, vec![workload]) }
    }

    /// A scenario with a `fault`. Some users keep `limit`, and one key asks for twice as much.
    #[must_use]
    pub fn failing(&self, limit: ScenarioLimit, fault: Fault) -> Scenario {
        let rule = limit.own_rule();
        let mut keys = Keys::default();
        let duration = fault.duration();
        let flood = self.flood(rule, &mut keys, duration);

        let allowed = (per_second(rule) * duration.as_secs_f64()).max(rule.capacity() as f64);
        let tokens = USERS_LOAD * allowed;
        let mut workloads = vec![flood];
        workloads.extend(self.users(rule, &mut keys, tokens, duration));

        let last = self.nodes.all.len() - 1;
        let mut staying = String::new();
        if fault == Fault::Crash {
            workloads.extend(self.users_at(last, rule, &mut keys, tokens));
            staying =
                format!(" {STAYING_USERS} more ask for as many, only at the node that dies, and then at another one.");
        }

        let (words, at, what) = match fault {
            Fault::Crash => ("a node dies".to_owned(), CRASH_AT, EventKind::Crash(last, None)),
            Fault::Partition(lasts) => (self.split_words(lasts), PARTITION_AT, EventKind::Links(self.split(), lasts)),
        };
        let question = format!(
            "What happens on {} in {duration}, if {words} after {at}? {USERS} users each ask for {tokens:.0} \
             tokens, mostly at one node, and so keep the limit of {}.{staying} One key asks for twice the limit.",
            self.description,
            rule.rate()
        );

        Scenario {
            name: format!("{}-{}", limit.name(), fault.name()),
            question,
            events: vec![TimedEvent { at, what }],
            ..self.clone().scenario(duration, vec![limit], keys, workloads)
        }
    }

    /// Users who each ask for so many `tokens` during a fault, and prefer different nodes. Their requests are evenly spaced,
    /// so that they keep even a limit with a small burst.
    fn users(&self, rule: &Rule, keys: &mut Keys, tokens: f64, duration: Nanos) -> Vec<Workload> {
        let first = keys.range("user", USERS);
        let all = self.steady(rule, KeyChoice { first, count: USERS, skew: 0.0 }, tokens, duration);
        let nodes = self.nodes.all.len();

        let user = |number: u32| {
            let mut weights = vec![1.0; nodes];
            // the first user prefers the node that dies
            weights[nodes - 1 - number as usize % nodes] = nodes as f64;
            Workload {
                name: format!("user {}", number + 1),
                rate: all.rate / f64::from(USERS),
                arrivals: Arrivals::Constant,
                nodes: NodeChoice::Weighted(weights),
                keys: KeyChoice { first: first + number, count: 1, skew: 0.0 },
                ..all.clone()
            }
        };
        (0..USERS).map(user).collect()
    }

    /// Like [`Self::users`], but they send all their requests to one `node` for as long as it runs.
    fn users_at(&self, node: usize, rule: &Rule, keys: &mut Keys, tokens: f64) -> Vec<Workload> {
        let first = keys.range("staying", STAYING_USERS);
        let user = |number: u32| Workload {
            name: format!("staying user {}", number + 1),
            arrivals: Arrivals::Constant,
            nodes: NodeChoice::One(node),
            ..self.steady(rule, KeyChoice { first: first + number, count: 1, skew: 0.0 }, tokens, FAULT_DURATION)
        };
        (0..STAYING_USERS).map(user).collect()
    }

    fn split(&self) -> LinkChange {
        let store = self.nodes.store();
        let border = self.first_region.unwrap_or(self.nodes.all.len() / 2);
        let is_in_first = |end: &usize| *end < border || *end == store && self.first_region.is_some();
        let first = Vec::from_iter((0..=store).filter(is_in_first));
        let rest = Vec::from_iter((0..=store).filter(|end| !is_in_first(end)));

        let links = [pairs(&first, &rest), pairs(&rest, &first)].concat();
        LinkChange { label: "partition".to_owned(), links, how: LinkState::Cut }
    }

    fn split_words(&self, lasts: Option<Nanos>) -> String {
        let what =
            if self.first_region.is_some() { "the first region is cut off" } else { "the network splits in two" };
        lasts.map_or_else(|| what.to_owned(), |lasts| format!("{what} for {lasts}"))
    }

    /// One key that asks for twice what `rule` allows in `duration`.
    fn flood(&self, rule: &Rule, keys: &mut Keys, duration: Nanos) -> Workload {
        let allowed = rule.capacity() as f64 + per_second(rule) * duration.as_secs_f64();
        self.steady(rule, KeyChoice { first: keys.one("k"), count: 1, skew: 0.0 }, 2.0 * allowed, duration)
    }

    /// Keys that each ask for so many `tokens` in `duration`, at random nodes.
    fn steady(&self, rule: &Rule, keys: KeyChoice, tokens: f64, duration: Nanos) -> Workload {
        let tokens = tokens * f64::from(keys.count);
        let cost = ((tokens / REQUESTS_MAX).ceil() as u64).clamp(1, rule.capacity().clamp(1, COST_MAX));
        Workload {
            rate: (tokens / cost as f64).min(10.0 * REQUESTS_MAX) / duration.as_secs_f64(),
            shape: Shape::Steady,
            keys,
            cost: Cost::OneOf(vec![cost]),
            lasts: rule.is_concurrency().then_some(HELD_FOR),
            ..Workload::recorded(Vec::new(), &self.nodes, duration)
        }
    }
}
