//! Tests users who use both the rate and the burst of a token bucket, at one node or at several.

use spillgate_core::limit::{Algorithm, Origin, Rule, RuleSpec};
use spillgate_core::time::Nanos;
use spillgate_sim::checker::Yardstick;
use spillgate_sim::random::{Purpose, Random};
use spillgate_sim::run::run;
use spillgate_sim::scenario::{RecordedRequest, Scenario};

/// The rounds of each user. A round ends with a burst.
const ROUNDS: u64 = 3;

/// Where a user's requests go.
#[derive(Clone, Copy, Debug)]
enum Place {
    OneNode,
    /// Another node in each round.
    Moving,
    TwoNodes,
    AllNodes,
}

impl Place {
    const ALL: [Self; 4] = [Self::OneNode, Self::Moving, Self::TwoNodes, Self::AllNodes];

    fn key(self) -> String {
        format!("{self:?}")
    }
}

/// A cluster with one token bucket.
#[derive(Clone, Copy, Debug)]
struct Setting {
    nodes: u64,
    /// The capacity, in requests of the usual cost.
    requests: u64,
    cost: u64,
    /// The time in which an empty bucket is refilled.
    window: Nanos,
    /// The time between the requests of a burst.
    burst_gap: Nanos,
}

impl Setting {
    fn draw(random: &mut Random) -> Self {
        let nodes = random.between(2, 12);
        let requests = nodes * [5, 8, 20, 50][random.below(4) as usize];
        let cost = [1, 1, 100][random.below(3) as usize];
        let window = Nanos::from_secs([1, 1, 1, 2, 10][random.below(5) as usize]);
        Self { nodes, requests, cost, window, burst_gap: Nanos(500_000) }
    }

    fn rate(self) -> String {
        format!("{}/{}s", self.requests * self.cost, self.window.0 / Nanos::SECOND.0)
    }

    /// How many of a user's requests may be denied.
    ///
    /// Each slice may lack one request that a central bucket has refilled. That happens if the requests are spread, or if
    /// they come so slowly that their node returns its borrowed share in between.
    fn denials_max(self, place: Place) -> u64 {
        let keeps_share = self.window == Nanos::SECOND || self.requests >= 20 * self.nodes;
        let is_at_one_node = matches!(place, Place::OneNode | Place::Moving);

        if is_at_one_node && keeps_share { 0 } else { ROUNDS * self.nodes }
    }

    fn scenario(self, mut requests: Vec<RecordedRequest>) -> Scenario {
        requests.sort_by_key(|request| request.at);
        let seconds = requests.last().map_or(0, |last| last.at.0 / Nanos::SECOND.0) + 2;
        let text = format!(
            "duration = '{seconds}s'\nwarmup = '2s'\nstrategies = ['bounded', 'strict']\n[nodes]\ncount = {}\n\
             [network]\nlatency = ['200us', '1ms']\n[[limit]]\nrate = '{}'\n[[workload]]\ntrace = 'users'",
            self.nodes,
            self.rate()
        );
        Scenario::parse("uneven", &text, &|_| Ok(requests.clone())).expect("a scenario")
    }
}

/// A user who sends only the requests that the yardstick grants.
struct User<'r> {
    setting: Setting,
    rule: Rule,
    place: Place,
    /// The node that the user prefers.
    home: u64,
    yardstick: Yardstick,
    now: Nanos,
    random: &'r mut Random,
    sent: Vec<RecordedRequest>,
}

impl<'r> User<'r> {
    fn new(setting: Setting, place: Place, random: &'r mut Random) -> Self {
        let spec = RuleSpec::new(Algorithm::TokenBucket, setting.rate().parse().expect("a rate"));
        let rule = Rule::new("api", Origin::Configured, spec).expect("a rule");
        let home = random.below(setting.nodes);
        Self { setting, rule, place, home, yardstick: Yardstick::default(), now: Nanos::ZERO, random, sent: Vec::new() }
    }

    /// Sends a request `after` the last one, unless the yardstick denies it. Returns whether it was sent.
    fn send(&mut self, after: Nanos, cost: u64) -> bool {
        self.now = self.now.plus(after);
        if !self.yardstick.take(&self.rule, self.now, cost) {
            return false;
        }

        let choices = match self.place {
            Place::OneNode | Place::Moving => 1,
            Place::TwoNodes => 2,
            Place::AllNodes => self.setting.nodes,
        };
        let node = (self.home + self.random.below(choices)) % self.setting.nodes;
        let key = self.place.key();
        self.sent.push(RecordedRequest { at: self.now, key, cost, node: Some(format!("n{}", node + 1)) });
        true
    }

    /// Takes that `percent` of the rate for two windows.
    fn send_steadily(&mut self, percent: u64) {
        let count = 2 * self.setting.requests * percent / 100;
        for _ in 0..count {
            self.send(Nanos(2 * self.setting.window.0 / count), self.setting.cost);
        }
    }

    /// Takes that `percent` of the capacity, or what the yardstick has. Large costs come as one request.
    fn send_burst(&mut self, percent: u64) {
        let count = self.setting.requests * percent / 100;
        if self.setting.cost > 1 {
            (1..=count).rev().find(|count| self.send(self.setting.burst_gap, count * self.setting.cost));
        } else {
            (0..count).for_each(|_| _ = self.send(self.setting.burst_gap, 1));
        }
    }

    /// Uses the whole burst, after a steady load or after a smaller burst that the yardstick has just refilled.
    fn send_round(&mut self, is_steady: bool) {
        let percent = self.random.between(10, 85);
        self.now = self.now.plus(Nanos(self.setting.window.0 * self.random.between(0, 110) / 100));
        if is_steady {
            self.send_steadily(percent);
        } else {
            self.send_burst(percent);
            self.now = self.now.plus(Nanos(self.setting.window.0 * percent / 90));
        }
        self.send_burst(90);

        if matches!(self.place, Place::Moving) {
            self.home += 1;
        }
    }
}

#[test]
fn random_users_get_what_a_central_bucket_with_nine_tenths_of_the_limit_grants() {
    spillgate_seeds::run(0..40, |seed| {
        let random = &mut Random::new(seed, Purpose::Swarm);
        let setting = Setting::draw(random);
        let mut requests = Vec::new();
        for place in Place::ALL {
            let mut user = User::new(setting, place, random);
            (0..ROUNDS).for_each(|round| user.send_round((seed + round) % 2 == 0));
            requests.extend(user.sent);
        }

        let scenario = setting.scenario(requests);
        for strategy in &scenario.strategies {
            let result = run(&scenario, strategy, seed);
            assert_eq!(result.violations, [], "{setting:?}");

            for place in Place::ALL {
                let denied = result.measures.limits[0].most_refused.iter().find(|denied| denied.key == place.key());
                let count = denied.map_or(0, |denied| denied.refused);
                assert!(count <= setting.denials_max(place), "{count} denials at {place:?} in {setting:?}");
            }
        }
    });
}

/// After a steady load, a node's level is lower than what the slices hold, because it has heard of the grants late.
#[test]
fn random_bursts_at_all_nodes_get_the_tokens_that_a_low_level_does_not_show() {
    let setting = Setting { nodes: 9, requests: 100, cost: 1, window: Nanos::SECOND, burst_gap: Nanos::from_millis(2) };

    spillgate_seeds::run(0..20, |seed| {
        let random = &mut Random::new(seed, Purpose::Swarm);
        let mut user = User::new(setting, Place::AllNodes, random);
        for _ in 0..10 {
            user.now = user.now.plus(setting.window);
            user.send_steadily(80);
            user.send_burst(100);
        }

        let scenario = setting.scenario(user.sent);
        for strategy in &scenario.strategies {
            assert_eq!(run(&scenario, strategy, seed).violations, []);
        }
    });
}

/// A node that collected share during such a burst would keep the last tokens in transit.
#[test]
fn bursts_of_the_whole_capacity_are_served_by_nodes_that_are_30_ms_apart() {
    let text = "duration = '5s'\nstrategies = ['strict', 'bounded']\n[nodes]\ncount = 3\ngossip_interval = '20ms'\n\
                [network]\nlatency = ['10ms', '19ms']\n[[limit]]\nrate = '28/s'\n\
                [[workload]]\nkeys = 240\nnodes = 'zipf'\nrate = '1344/s'\nburst = 28\nburst_within = '0ms'";
    let scenario = Scenario::parse("bursts", text, &|_| Err(String::new())).expect("a scenario");

    for seed in 1..=3 {
        for strategy in &scenario.strategies {
            assert_eq!(run(&scenario, strategy, seed).violations, []);
        }
    }
}
