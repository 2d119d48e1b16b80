//! Tracks for the checkers whether the cluster is undisturbed, and what its invariants allow.

use std::collections::{BTreeMap, BTreeSet};

use spillgate_core::limit::{Algorithm, Rule};
use spillgate_core::time::Nanos;

use super::excuses::Excuses;
use super::extremes::{longest_way, narrowest, wall_jumps, worst_loss, wrong_clocks};
use super::fallback::Fallback;
use crate::observe::{Fault, Observation};
use crate::scenario::{Endpoint, KeyIndex, LimitIndex, Scenario};

/// Within this time a node has sent its counts to peers that are new or were silent.
const TOLD_WITHIN: Nanos = Nanos::from_secs(2);
/// Within this time a node reports a grant to its peers.
const REPORTED_WITHIN: Nanos = Nanos::SECOND;
/// The same for a limit that takes a minute or more to refill.
const SLOW_REPORTED_WITHIN: Nanos = Nanos::from_millis(50);
/// After an eviction, a node asks for a recount within this time.
const RECOUNT_WITHIN: Nanos = Nanos::from_secs(2);
/// How many gossip rounds a message may have to wait on its way, with some to spare.
const TICKS: u64 = 10;
/// About how many bytes a node sends about a key.
const KEY_BYTES: u64 = 64;
/// With more loss than this, nodes may take any time to agree.
const LOSS_MAX: f64 = 0.5;
/// A node hears from each peer at least this often. So a silence can begin this long before the fault that causes it.
const HEARD_WITHIN: Nanos = Nanos::SECOND;
/// While a recount is due, a member may be ended after a silence of this length.
const ENDED_EARLY_AFTER: Nanos = Nanos::from_secs(3);
/// A member that was taken for dead is steady after this time. A recount then gives it its share back.
const STEADY_AFTER: Nanos = Nanos::from_secs(2);

/// The state of the cluster, as far as invariants depend on it.
///
/// A limit can be exceeded in these cases:
/// - Two running nodes are apart, so each side has all that was left. This happens when a running peer was silent for
///   `forget_after` and counts as ended, or for a few seconds while the members changed. It also happens when a process
///   reaches no other node and begins alone after `join_timeout`.
/// - The limit continues, and running nodes can't reach each other. A node that has really died excuses nothing.
/// - Grants have died with their node.
/// - A node without room for all keys has evicted some, which begin anew.
///
/// A fault in the core must not excuse itself by setting nodes apart. So `ledger` checks that there was a reason.
#[derive(Debug)]
pub(super) struct ClusterState<'s> {
    pub scenario: &'s Scenario,
    /// When the last fault, change of links or charge happened.
    disturbed: Nanos,
    /// When the last fault or change of links happened.
    troubled: Nanos,
    /// When a process last began or ended after the start of the workload.
    changed: Option<Nanos>,
    /// When a running member was last no longer taken for dead.
    returned: Option<Nanos>,
    /// The last sample at which the cluster had settled after all faults.
    calm: Nanos,
    settling: Option<Nanos>,
    way: Nanos,
    /// How many changes of links, paused nodes and running peers that are called dead there are at this time.
    troubles: usize,
    /// Since when `troubles` has been above 0.
    since: Nanos,
    running: BTreeSet<Endpoint>,
    called_dead: BTreeSet<(Endpoint, Endpoint)>,
    /// Nodes that have crashed, or have left while some peers could not hear them, and have met no peer since.
    missing: BTreeSet<Endpoint>,
    forgotten: BTreeMap<(LimitIndex, KeyIndex), u64>,
    /// The evictions that each node has last reported, and those of all processes together.
    evictions: (BTreeMap<Endpoint, u64>, u64),
    /// Whether membership has called a peer dead since the cluster last recovered.
    any_dead: bool,
    /// Whether a link or a node has ever been in trouble, or a node has crashed.
    has_failed: bool,
    /// How many nodes have a share, and how many pairs of them are apart.
    sides: (usize, usize),
    /// The most sides at the same time since the cluster last recovered. Each has a whole limit.
    most_sides: usize,
    /// The most groups of running nodes that could not reach each other since then.
    most_islands: usize,
    /// Whether the strategy makes all limits strict.
    is_strict: bool,
    fallback: Fallback,
    /// Whether running nodes may be apart, because one was silent for too long or started when it could not reach all
    /// others.
    may_part: bool,
    /// How many nodes have a clock that is not exact, see [`wrong_clocks`].
    wrong_clocks: usize,
    /// Whether a node has ever been the only one with a share, or the only one of its side. Nothing corrects its clock.
    was_alone: bool,
}

impl<'s> ClusterState<'s> {
    pub fn new(scenario: &'s Scenario) -> Self {
        Self {
            scenario,
            disturbed: Nanos::ZERO,
            troubled: Nanos::ZERO,
            changed: None,
            returned: None,
            calm: Nanos::ZERO,
            settling: settling(scenario),
            way: way(scenario),
            troubles: 0,
            since: Nanos::ZERO,
            running: BTreeSet::new(),
            called_dead: BTreeSet::new(),
            missing: BTreeSet::new(),
            forgotten: BTreeMap::new(),
            evictions: (BTreeMap::new(), 0),
            any_dead: false,
            has_failed: false,
            sides: (0, 0),
            most_sides: 1,
            most_islands: 1,
            is_strict: false,
            fallback: Fallback::default(),
            may_part: false,
            wrong_clocks: wrong_clocks(scenario),
            was_alone: false,
        }
    }

    /// The state for a checker that tells the limits that continue from the others. That depends on the `strategy`.
    pub fn under(scenario: &'s Scenario, strategy: &str) -> Self {
        Self { is_strict: strategy == "strict", ..Self::new(scenario) }
    }

    pub fn note(&mut self, seen: &Observation<'_>) {
        match seen {
            Observation::Decided(d) | Observation::Probed(d) if d.verdict.allowed => self.disturbed = d.at,
            Observation::Links { at, over, .. } => self.trouble(*at, !over),
            Observation::Fault { at, fault } => self.fault(*at, *fault),
            Observation::Sides { at, with_share, apart, sides, islands, .. } => {
                self.most_islands = self.most_islands.max(*islands);
                self.most_sides = self.most_sides.max(*sides);
                self.was_alone |= *with_share <= 1 || *sides > 1;
                if self.sides != (*with_share, *apart) {
                    self.disturbed = *at;
                    self.troubled = *at;
                }
                self.sides = (*with_share, *apart);
                if self.has_settled(*at) {
                    self.calm = *at;
                    self.end_excuses(*at, *sides);
                }
            }
            Observation::Redis { node, is_up, decides_alone, .. } => {
                self.fallback.note(*node, *is_up, *decides_alone, self.running.len());
            }
            Observation::Forgotten { limit, key, tokens, .. } => {
                *self.forgotten.entry((*limit, *key)).or_default() += tokens;
            }
            Observation::Table { node, evictions, .. } => {
                let before = self.evictions.0.insert(*node, *evictions).unwrap_or(0);
                self.evictions.1 += evictions.saturating_sub(before);
            }
            _ => {}
        }
    }

    /// Ends each excuse for an overshoot whose cause is over. The cluster has settled, and has that many `sides`.
    fn end_excuses(&mut self, at: Nanos, sides: usize) {
        self.most_sides = sides.max(1);
        self.most_islands = 1;
        self.any_dead &= !self.nobody_missing(at);
        if !self.fallback.is_active() {
            self.fallback = Fallback::default();
        }
    }

    fn fault(&mut self, at: Nanos, fault: Fault) {
        self.disturbed = at;
        self.troubled = at;
        if at > Nanos::ZERO && matches!(fault, Fault::Up(_) | Fault::Crashed(_) | Fault::Gone(_)) {
            self.changed = Some(at);
        }

        match fault {
            Fault::Up(node) => {
                self.evictions.0.remove(&node);
                self.may_part |= self.troubles > 0;
                self.running.insert(node);
            }
            Fault::Crashed(node) | Fault::Gone(node) => {
                if fault == Fault::Crashed(node) || self.troubles > 0 {
                    self.missing.insert(node);
                    self.has_failed = true;
                }
                self.running.remove(&node);
                self.fallback.note_ended(node);
                let gone: Vec<_> = self.called_dead.iter().filter(|(n, p)| *n == node || *p == node).copied().collect();
                for pair in gone {
                    self.alive(at, pair);
                }
            }
            Fault::Paused(_) => self.trouble(at, true),
            Fault::Resumed(_) => self.trouble(at, false),
            Fault::PeerDead { node, peer, .. } => {
                self.any_dead = true;
                if self.running.contains(&peer) && self.called_dead.insert((node, peer)) {
                    self.trouble(at, true);
                }
            }
            Fault::PeerUp { node, peer, .. } => {
                // a process that no peer has met replaces nothing
                if self.running.contains(&peer) {
                    self.missing.remove(&peer);
                }
                self.alive(at, (node, peer));
            }
            Fault::PeerLeft { node, peer, .. } => self.alive(at, (node, peer)),
            Fault::Leaving(_) => {}
        }
    }

    /// Notes that a link has had more to carry than it can. The nodes need time to catch up, as after a fault.
    pub const fn note_overload(&mut self, at: Nanos) {
        self.disturbed = at;
        self.troubled = at;
    }

    fn alive(&mut self, at: Nanos, pair: (Endpoint, Endpoint)) {
        if self.called_dead.remove(&pair) {
            self.returned = Some(at);
            self.trouble(at, false);
        }
    }

    fn trouble(&mut self, at: Nanos, more: bool) {
        self.disturbed = at;
        self.troubled = at;
        if more {
            // a node without a share may not have met all others
            self.may_part |= self.running.len() > self.sides.0;
            self.since = if self.troubles == 0 { at } else { self.since };
            self.troubles += 1;
            self.has_failed = true;
        } else {
            self.may_part |= self.may_part(at);
            self.troubles = self.troubles.saturating_sub(1);
        }
    }

    /// Whether there was a reason for running nodes to be apart.
    pub fn may_part(&self, at: Nanos) -> bool {
        let silent = at.since(self.since).plus(HEARD_WITHIN);
        let forget_after = self.scenario.nodes.forget_after;
        // so many messages are lost that none may arrive in that time
        let by_loss = worst_loss(self.scenario) > 0.0 && self.way() >= forget_after;
        let ended_after = if self.was_recount_due() { forget_after.min(ENDED_EARLY_AFTER) } else { forget_after };
        self.may_part || by_loss || self.troubles > 0 && silent >= ended_after
    }

    /// Whether a recount may have been due at some time since the present troubles began.
    fn was_recount_due(&self) -> bool {
        let forgetting = if self.missing.is_empty() { Nanos::ZERO } else { self.scenario.nodes.forget_after };
        let lasts = self.settling.unwrap_or(Nanos::MAX).plus(forgetting);
        let begun = self.changed.max(self.returned.map(|returned| returned.plus(STEADY_AFTER)));
        self.scenario.is_crowded() || begun.is_some_and(|begun| begun.plus(lasts) >= self.since)
    }

    /// Whether nodes may be in different windows of the rule. The others correct one wrong clock, but only to within a
    /// round trip. So a window must not end during the run.
    pub fn windows_differ(&self, rule: &Rule) -> bool {
        let may_end = Nanos(rule.part()) <= self.scenario.duration.plus(self.scenario.settle);
        let is_corrected = self.wrong_clocks == 1 && !self.was_alone && !may_end;
        rule.algorithm().windowed() && self.wrong_clocks > 0 && !is_corrected
    }

    /// How many pairs of nodes are apart at this time.
    pub const fn apart(&self) -> usize {
        self.sides.1
    }

    /// The excuses for an overshoot that apply now.
    pub fn excuses(&self) -> Excuses {
        // a takeover needs a member that is called dead, or one that a new node has never heard
        let may_take_over = self.any_dead || self.may_part;
        Excuses {
            sides: self.most_sides,
            continuing_sides: if may_take_over { self.most_islands } else { 1 },
            is_strict: self.is_strict,
            redis_doubles_capacity: self.fallback.doubles_capacity(),
            redis_doubles_rate: self.fallback.doubles_rate(),
        }
    }

    /// How many nodes have a share at this time.
    pub const fn with_share(&self) -> usize {
        self.sides.0
    }

    /// How many whole limits the cluster may have granted by, beside the one that it should.
    pub fn further_limits(&self, rule: &Rule) -> usize {
        let sides = self.excuses().buckets(rule);
        // nodes that are in different windows each keep the limit in their own
        let windows = if self.windows_differ(rule) { 1 + wall_jumps(self.scenario) } else { 0 };
        if self.may_shift(rule) { 2 * sides - 1 + windows } else { sides - 1 + windows }
    }

    /// Whether the windows of an expiring counter may begin at other times than those of a central one. A node may not
    /// have heard of a window before its end, or the first grant may have died with its node. All later windows are
    /// shifted then.
    pub fn may_shift(&self, rule: &Rule) -> bool {
        let is_disturbed = self.has_failed || self.way >= rule.window() || self.scenario.is_crowded();
        let may_end = rule.window() <= self.scenario.duration.plus(self.scenario.settle);
        rule.algorithm() == Algorithm::ExpiringCounter && is_disturbed && may_end
    }

    /// The tokens of this key that have died with their nodes.
    pub fn forgotten(&self, limit: LimitIndex, key: KeyIndex) -> f64 {
        self.forgotten.get(&(limit, key)).copied().unwrap_or(0) as f64
    }

    /// How many keys all processes have evicted, up to the last sample.
    pub const fn evictions(&self) -> u64 {
        self.evictions.1
    }

    /// For how long the cluster has not been calm.
    pub const fn troubled_for(&self, at: Nanos) -> Nanos {
        at.since(self.calm)
    }

    /// All grants before this time have reached all nodes.
    pub fn reported_until(&self, rule: &Rule) -> Nanos {
        self.reported_before(rule.is_slow())
    }

    /// Like [`Self::reported_until`], for a limit that does or does not take a minute or more to refill.
    pub fn reported_before(&self, is_slow: bool) -> Nanos {
        self.calm.since(self.reported_within(is_slow))
    }

    /// The time in which a grant under such a limit reaches all nodes of a calm cluster.
    pub const fn reported_within(&self, is_slow: bool) -> Nanos {
        self.way.plus(if is_slow { SLOW_REPORTED_WITHIN } else { REPORTED_WITHIN })
    }

    /// The last sample at which the cluster had settled after all faults.
    pub const fn calm(&self) -> Nanos {
        self.calm
    }

    /// Whether the last fault is over, and the nodes have had time to catch up.
    fn has_settled(&self, at: Nanos) -> bool {
        self.whole() && self.settling.is_some_and(|settling| at.since(self.troubled) >= settling)
    }

    /// Whether all nodes must have divided by the present members.
    pub fn has_divided(&self, at: Nanos) -> bool {
        self.has_settled(at) && self.nobody_missing(at)
    }

    /// Whether the nodes that hear each other must have divided the rule's limit among themselves.
    pub fn has_divided_limit(&self, rule: &Rule, at: Nanos) -> bool {
        self.has_divided(at) || self.whole() && self.has_taken_over(rule, at)
    }

    /// Whether the limit continues, and the nodes have had time to notice the last fault and to act on it.
    pub fn has_taken_over(&self, rule: &Rule, at: Nanos) -> bool {
        let within = self.settling.unwrap_or(Nanos::MAX).max(self.scenario.membership.death.1);
        self.excuses().continues(rule) && !rule.is_concurrency() && at.since(self.troubled) >= within
    }

    /// Whether nothing has happened to nodes or links since the warm-up.
    pub fn is_untroubled(&self) -> bool {
        self.whole() && self.troubled == Nanos::ZERO && self.with_share() == self.running.len()
    }

    /// Whether no node has a share, and those that have started may still wait for the others before they begin a
    /// cluster.
    pub fn may_await_majority(&self, at: Nanos) -> bool {
        let waits = self.scenario.nodes.join_timeout.plus(self.way);
        self.with_share() == 0 && self.changed.is_some_and(|changed| at.since(changed) <= waits)
    }

    /// Whether the last grant must have been reported.
    pub fn is_reported(&self, at: Nanos) -> bool {
        at.since(self.disturbed) >= REPORTED_WITHIN.plus(self.way)
    }

    /// Whether all nodes must have all counts, and must have divided by the present members.
    pub fn has_all_counts(&self, at: Nanos) -> bool {
        self.is_reported(at) && self.has_divided(at)
    }

    /// How long tokens can be in no slice: as a piece in transit, or from an eviction until its recount.
    pub fn restored_within(&self) -> Nanos {
        if self.scenario.is_crowded() { RECOUNT_WITHIN.plus(self.way.times(2)) } else { self.way }
    }

    /// Whether all links and nodes work, apart from processes that have ended for good.
    pub const fn whole(&self) -> bool {
        self.troubles == 0 && self.sides.1 == 0
    }

    /// Whether every node that has crashed is back, or has been forgotten by the others.
    pub fn nobody_missing(&self, at: Nanos) -> bool {
        let forgotten = self.scenario.nodes.forget_after.plus(self.settling.unwrap_or(Nanos::MAX));
        self.missing.is_empty() || at.since(self.troubled) >= forgotten
    }

    /// When the last fault, change of links or charge happened.
    pub const fn quiet_since(&self) -> Nanos {
        self.disturbed
    }

    /// How long after the last disturbance all nodes must agree. `None` if links lose too many messages to tell.
    pub const fn settling(&self) -> Option<Nanos> {
        self.settling
    }

    /// The time in which a message arrives, with as many attempts as the loss makes necessary.
    pub const fn way(&self) -> Nanos {
        self.way
    }

    /// The time in which a node can ask all others: first one, then twice as many each time. `None` if messages are
    /// lost or wait for bandwidth.
    pub fn asked_within(&self) -> Option<Nanos> {
        let rounds = u64::from(self.scenario.nodes.all.len().ilog2()) + 1;
        self.round_trip().map(|trip| trip.times(rounds))
    }

    /// The longest round trip between two nodes. `None` if messages are lost or wait for bandwidth.
    pub fn round_trip(&self) -> Option<Nanos> {
        let is_sure = worst_loss(self.scenario) == 0.0 && narrowest(self.scenario) == u64::MAX;
        is_sure.then(|| longest_way(self.scenario).times(2))
    }
}

fn settling(scenario: &Scenario) -> Option<Nanos> {
    let keys = scenario.keys.len() as u64 * KEY_BYTES * 8 * 1_000_000_000 / narrowest(scenario);
    let time = TOLD_WITHIN.plus(way(scenario)).plus(Nanos(keys)).plus(scenario.nodes.stale_after);
    (worst_loss(scenario) <= LOSS_MAX).then_some(time)
}

fn way(scenario: &Scenario) -> Nanos {
    let loss = worst_loss(scenario);
    let told = scenario.nodes.gossip_interval.times(TICKS).plus(longest_way(scenario).times(8));
    told.times((1.0 / ((1.0 - loss) * (1.0 - loss))).ceil() as u64)
}

/// The name of a key in violations.
pub(super) fn named(scenario: &Scenario, limit: LimitIndex, key: KeyIndex) -> String {
    format!("{}/{}", scenario.limits[limit].name(), scenario.shown_key(limit, key))
}

/// A value for every limit and key, created when it is first needed.
#[derive(Debug)]
pub(super) struct ByKey<T>(Vec<Vec<T>>);

impl<T: Clone> ByKey<T> {
    pub fn new(scenario: &Scenario) -> Self {
        Self(vec![Vec::new(); scenario.limits.len()])
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (LimitIndex, KeyIndex, &mut T)> {
        let limits = self.0.iter_mut().enumerate();
        limits.flat_map(|(limit, keys)| (0..).zip(keys).map(move |(key, value)| (limit, key, value)))
    }

    pub fn get(&self, limit: LimitIndex, key: KeyIndex) -> Option<&T> {
        self.0[limit].get(key as usize)
    }

    pub fn at(&mut self, limit: LimitIndex, key: KeyIndex, empty: &T) -> &mut T {
        let keys = &mut self.0[limit];
        if keys.len() <= key as usize {
            keys.resize(key as usize + 1, empty.clone());
        }
        &mut keys[key as usize]
    }
}
