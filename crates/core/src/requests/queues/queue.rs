//! The order of the requests that wait for one key, here and at peers.
//!
//! Requests of a higher priority come first, and then older ones. A node's oldest requests are its *turn*, and only
//! turns are compared between nodes. All nodes order the turns in the same way, so tokens never go in circles, and no
//! node starves.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::waiter::QueueEntry;
use crate::crdt::RunId;
use crate::crdt::lease_state::Want;
use crate::model::amount::Amount;
use crate::model::limit::Rule;
use crate::model::time::{Instant, Nanos};
use crate::requests::leases::Context;

/// A node tells its peers of its turn this often. The peers forget the turn after four times as long.
pub const REPEAT_EVERY: Nanos = Nanos::from_millis(250);

/// The sort key of a request: the tokens that it must leave to higher priorities, and the cluster's time at its
/// arrival. The lower rank is served first.
pub type Rank = (u64, u64);

/// A peer's turn.
#[derive(Debug)]
pub struct PeerTurn {
    pub run: RunId,
    /// What the peer's requests want. This node subtracts the tokens that it gives from `want.need`, and under a window
    /// also from `want.cost`.
    pub want: Want,
    /// The tokens that the peer's requests must leave.
    pub reserved: u64,
    /// The key's rule at the peer.
    pub rule: Arc<Rule>,
    /// When this node's slice will have refilled enough to send the peer another piece.
    pub next_gift: Instant,
    /// When this node forgets the turn, unless the peer repeats it.
    pub until: Instant,
}

impl PeerTurn {
    pub fn new(run: RunId, want: Want, reserved: u64, rule: &Arc<Rule>, now: Instant) -> Self {
        Self { run, want, reserved, rule: Arc::clone(rule), next_gift: now, until: now.plus(REPEAT_EVERY.times(4)) }
    }

    /// Whether the peer's turn precedes a request of that `rank` at `node`.
    pub fn precedes(&self, rank: Rank, node: &str) -> bool {
        ((self.reserved, self.want.since), &*self.run.node) < (rank, node)
    }

    /// Whether the peer has announced its turn within the last `REPEAT_EVERY`.
    pub fn is_fresh(&self, now: Instant) -> bool {
        now.plus(REPEAT_EVERY.times(3)) <= self.until
    }

    /// Whether new requests at this node must queue behind the peer's turn.
    ///
    /// They must if the peer lacks tokens. Under a window they must even if it doesn't, because more requests may wait
    /// behind its turn.
    fn holds_up_new_requests(&self) -> bool {
        let lacks_tokens = self.want.need > Amount::ZERO;
        let waits_under_rate = !self.rule.is_concurrency() && self.tokens() > 0;
        lacks_tokens || waits_under_rate
    }

    /// The tokens that later requests at this node must leave.
    fn tokens(&self) -> u64 {
        if self.rule.algorithm().windowed() { self.want.cost } else { self.want.need.ceil() }
    }
}

/// This node's turn, as the peers know it.
#[derive(Debug)]
pub struct Told {
    pub want: Want,
    pub reserved: u64,
    /// The tickets of the turn's requests.
    pub tickets: RangeInclusive<u64>,
    pub rule: Arc<Rule>,
    /// When the peers were told, and when they are told again.
    pub at: Instant,
    pub again: Instant,
}

/// A request at this node.
#[derive(Clone, Copy, Debug)]
pub struct Queued {
    pub reserved: u64,
    pub ticket: u64,
    pub cost: u64,
    /// The cluster's time at its arrival.
    pub since: u64,
}

/// The requests for one key.
#[derive(Debug, Default)]
pub struct Queue {
    /// The requests at this node, by the tokens that they must leave and by ticket.
    here: BTreeMap<(u64, u64), Queued>,
    /// The sum of their costs, by the tokens that they must leave.
    costs: BTreeMap<u64, u64>,
    /// The turn of each peer that has one, in order.
    pub peer_turns: Vec<PeerTurn>,
    pub told: Option<Told>,
    /// When the queue next has to announce its turn or to give tokens to a peer.
    pub due: Instant,
}

impl Queue {
    /// Whether no request waits here or at a peer, and the peers know that.
    pub fn is_idle(&self) -> bool {
        self.here.is_empty() && self.peer_turns.is_empty() && self.told.is_none()
    }

    pub fn join(&mut self, ticket: u64, &QueueEntry { reserved, cost, .. }: &QueueEntry, since: u64) {
        self.here.insert((reserved, ticket), Queued { reserved, ticket, cost, since });
        *self.costs.entry(reserved).or_default() += cost;
    }

    pub fn leave(&mut self, ticket: u64, place: &QueueEntry) {
        if let Some(left) = self.here.remove(&(place.reserved, ticket)) {
            self.costs.entry(left.reserved).and_modify(|costs| *costs -= left.cost);
            self.costs.retain(|_, costs| *costs > 0);
        }
    }

    /// The requests at this node, in order.
    pub fn requests(&self) -> impl Iterator<Item = &Queued> {
        self.here.values()
    }

    pub fn tickets(&self) -> impl Iterator<Item = u64> {
        self.requests().map(|request| request.ticket)
    }

    /// The sum of the costs of the requests at this node.
    pub fn cost(&self) -> u64 {
        self.costs.values().sum()
    }

    /// The sum of the costs of the requests at this node that must leave `reserved` tokens.
    pub fn cost_of_priority(&self, reserved: u64) -> u64 {
        self.costs.get(&reserved).copied().unwrap_or(0)
    }

    /// The turn that this node has announced to its peers, if `request` belongs to it.
    pub fn turn_of(&self, request: &Queued) -> Option<&Told> {
        self.told.as_ref().filter(|told| told.reserved == request.reserved && told.tickets.contains(&request.ticket))
    }

    /// A request's rank among the turns of the peers.
    pub fn rank(&self, request: &Queued) -> Rank {
        (request.reserved, self.turn_of(request).map_or(request.since, |told| told.want.since))
    }

    /// The tokens that the requests ahead of the one with `ticket` want: those at this node, and those at peers.
    pub fn before(&self, cx: &Context<'_>, ticket: u64, place: &QueueEntry, now: Instant) -> (u64, u64) {
        let position = (place.reserved, ticket);
        let here = self.here.range(..position).map(|(_, request)| request.cost).sum();
        let elsewhere = self.here.get(&position).map_or(0, |request| self.wanted_before(cx, self.rank(request), now));
        (here, elsewhere)
    }

    /// The tokens that peers want for turns that precede a request of that `rank`.
    pub fn wanted_before(&self, cx: &Context<'_>, rank: Rank, now: Instant) -> u64 {
        let earlier = self.of_partners(cx, now).take_while(|turn| turn.precedes(rank, cx.peers.me()));
        earlier.map(PeerTurn::tokens).fold(0, u64::saturating_add)
    }

    /// The tokens that waiting requests want, here and at peers, for each priority. A priority is given as the tokens
    /// that it must leave. See [`crate::table::QueuedTokens`].
    pub fn by_priority(&self, cx: &Context<'_>, now: Instant) -> Vec<(u64, u64)> {
        let mut costs = self.costs.clone();
        for turn in self.of_partners(cx, now).filter(|turn| turn.holds_up_new_requests()) {
            let sum = costs.entry(turn.reserved).or_default();
            *sum = sum.saturating_add(turn.tokens());
        }
        costs.into_iter().collect()
    }

    /// The turns of the peers that this node can give tokens to.
    fn of_partners(&self, cx: &Context<'_>, now: Instant) -> impl Iterator<Item = &PeerTurn> {
        self.peer_turns.iter().filter(move |turn| now < turn.until && cx.partner(&turn.run, &turn.rule, now).is_some())
    }

    /// When this node next has to give tokens to a peer, or to forget a peer's turn.
    pub fn next_gift(&self, now: Instant) -> Instant {
        let times = self.peer_turns.iter().flat_map(|turn| [turn.next_gift, turn.until]);
        times.filter(|at| *at > now).min().unwrap_or(Instant::NEVER)
    }

    /// Replaces the turn of a peer.
    pub fn hear(&mut self, turn: PeerTurn) {
        self.peer_turns.retain(|known| known.run.node != turn.run.node);
        if turn.want.cost > 0 {
            let rank = (turn.reserved, turn.want.since);
            let index = self.peer_turns.partition_point(|known| known.precedes(rank, &turn.run.node));
            self.peer_turns.insert(index, turn);
        }
    }

    /// Makes the node announce its turn again no later than `latest`.
    ///
    /// The peers reduce the turn's need by each piece that they send. But a piece may have been dropped, or passed on
    /// to an earlier turn.
    pub fn repeat_by(&mut self, latest: Instant) {
        if let Some(told) = &mut self.told {
            told.again = told.again.min(latest);
        }
    }
}
