//! Tracks which peers are up, dead or gone. This is a pure state machine over the reports of membership and
//! connections. It uses no sockets and no clock.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spillgate_core::view::ReplicaId;

use super::{Member, MemberState, OutdatedPeer};

/// How long a replica that is gone is remembered. During this time, neither late updates on it nor its own process can
/// bring it back.
pub(super) const REMEMBERED: Duration = Duration::from_secs(600);

/// How many earlier runs of a node are remembered. If there are more within [`REMEMBERED`], the node fails repeatedly.
const PAST_MAX: usize = 64;

/// An outdated peer counts as running for this long after its last handshake. It is dialed several times meanwhile.
const OUTDATED_RUNS_FOR: Duration = Duration::from_secs(10);

/// A decision of the roster. The caller carries out all decisions in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Up(ReplicaId, SocketAddr),
    Dead(ReplicaId),
    Left(ReplicaId),
    /// Another run of the node has taken the replica's place, without an announcement from the replica.
    Lost(ReplicaId),
    /// The caller must close the replica's connections, because it has left.
    Close(ReplicaId),
    /// The caller must close the replica's connections, and tell it that a newer run of its node is known.
    Supersede(ReplicaId),
    /// The caller must close the replica's connections, because it is too old.
    Refuse(ReplicaId),
}

/// Knows the newest run of each node that has proved its identity on a connection, and all replicas that membership
/// considers alive.
pub(super) struct Roster {
    me: ReplicaId,
    proved: HashMap<Arc<str>, Entry>,
    alive: HashMap<ReplicaId, SocketAddr>,
}

struct Entry {
    replica: ReplicaId,
    address: SocketAddr,
    connected: bool,
    phase: Phase,
    /// Earlier runs of the node. Their connections are refused.
    past: Vec<u64>,
    /// Why the replica is too old, if it is. It never comes up again then.
    outdated: Option<String>,
    /// When the entry last changed. Old entries are forgotten.
    since: Instant,
}

/// What was last reported to the layer above.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Nothing,
    Up,
    Dead,
    Left,
}

impl Roster {
    pub(super) fn new(me: ReplicaId) -> Self {
        Self { me, proved: HashMap::new(), alive: HashMap::new() }
    }

    /// Handles a new connection that has proved to belong to the replica.
    pub(super) fn connected(&mut self, replica: &ReplicaId, address: SocketAddr, now: Instant) -> Vec<Change> {
        let mut changes = Vec::new();
        match self.proved.get(&replica.node) {
            _ if self.is_superseded(replica) => return vec![Change::Supersede(replica.clone())],
            Some(known) if known.replica == *replica && known.phase == Phase::Left => {
                return vec![Change::Close(replica.clone())];
            }
            Some(known) if known.replica == *replica && known.outdated.is_some() => {
                return vec![Change::Refuse(replica.clone())];
            }
            Some(known) if known.replica == *replica => {}
            _ => {
                let past = Vec::new();
                let entry = Entry {
                    replica: replica.clone(),
                    address,
                    connected: true,
                    phase: Phase::Nothing,
                    past,
                    outdated: None,
                    since: now,
                };
                if let Some(mut old) = self.proved.insert(replica.node.clone(), entry) {
                    if let Some(entry) = self.proved.get_mut(&replica.node) {
                        entry.past = std::mem::take(&mut old.past);
                        entry.past.push(old.replica.incarnation);
                        let surplus = entry.past.len().saturating_sub(PAST_MAX);
                        entry.past.drain(..surplus);
                    }
                    if matches!(old.phase, Phase::Up | Phase::Dead) {
                        changes.push(Change::Lost(old.replica.clone()));
                    }
                    changes.push(Change::Supersede(old.replica));
                }
            }
        }

        if let Some(entry) = self.proved.get_mut(&replica.node) {
            entry.connected = true;
            entry.address = address;
            entry.since = now;
            changes.extend(entry.settle(self.alive.contains_key(replica), now));
        }
        changes
    }

    /// Handles the loss of the replica's last connection.
    pub(super) fn disconnected(&mut self, replica: &ReplicaId, now: Instant) {
        if let Some(entry) = self.proved.get_mut(&replica.node).filter(|entry| entry.replica == *replica) {
            entry.connected = false;
            entry.since = now;
        }
    }

    /// Sets which replicas membership considers alive.
    pub(super) fn set_alive(&mut self, alive: HashMap<ReplicaId, SocketAddr>, now: Instant) -> Vec<Change> {
        self.alive = alive;
        self.alive.retain(|replica, _| replica.node != self.me.node);
        let alive = &self.alive;
        self.proved.values_mut().filter_map(|entry| entry.settle(alive.contains_key(&entry.replica), now)).collect()
    }

    /// Handles the replica's announcement that it leaves.
    pub(super) fn goodbye(&mut self, replica: &ReplicaId, now: Instant) -> Vec<Change> {
        let Some(entry) = self.proved.get_mut(&replica.node).filter(|entry| entry.replica == *replica) else {
            return Vec::new();
        };
        let told = entry.phase;
        entry.phase = Phase::Left;
        entry.since = now;
        match told {
            Phase::Left => Vec::new(),
            Phase::Nothing => vec![Change::Close(replica.clone())],
            Phase::Up | Phase::Dead => vec![Change::Left(replica.clone()), Change::Close(replica.clone())],
        }
    }

    /// Refuses a replica for good, because it is too old. It counts as dead and not as ended, because it may be a member
    /// for other nodes.
    pub(super) fn refuse(&mut self, replica: &ReplicaId, reason: String, now: Instant) -> Vec<Change> {
        let Some(entry) = self.proved.get_mut(&replica.node).filter(|entry| entry.replica == *replica) else {
            return Vec::new();
        };
        entry.outdated = Some(reason);
        entry.since = now;
        entry.settle(false, now).into_iter().chain([Change::Refuse(replica.clone())]).collect()
    }

    /// Handles a handshake of the replica. If it has been [refused](Self::refuse), notes that it still runs, and returns
    /// the reason.
    pub(super) fn refuse_again(&mut self, replica: &ReplicaId, now: Instant) -> Option<String> {
        let entry = self.proved.get_mut(&replica.node).filter(|entry| entry.replica == *replica)?;
        let reason = entry.outdated.clone()?;
        entry.since = now;
        Some(reason)
    }

    /// Returns the refused replicas that still run.
    pub(super) fn outdated(&self, now: Instant) -> Vec<OutdatedPeer> {
        let peer = |entry: &Entry| {
            let reason = entry.outdated.clone()?;
            Some(OutdatedPeer { replica: entry.replica.clone(), address: entry.address, reason })
        };
        let runs = |entry: &&Entry| now.saturating_duration_since(entry.since) < OUTDATED_RUNS_FOR;
        self.proved.values().filter(runs).filter_map(peer).collect()
    }

    /// Returns the replicas to dial: those that are alive, the newest run of their node, and not connected.
    pub(super) fn missing(&self) -> Vec<(ReplicaId, SocketAddr)> {
        let newest = |replica: &ReplicaId| {
            !self.alive.keys().any(|other| other.node == replica.node && other.incarnation > replica.incarnation)
        };
        let wanted = |replica: &ReplicaId| match self.proved.get(&replica.node) {
            None => true,
            Some(entry) if entry.replica == *replica => !entry.connected && entry.phase != Phase::Left,
            Some(entry) => entry.replica.incarnation < replica.incarnation,
        };
        self.alive
            .iter()
            .filter(|(replica, _)| wanted(replica) && newest(replica))
            .map(|(replica, address)| (replica.clone(), *address))
            .collect()
    }

    /// Removes replicas that have been gone for [`REMEMBERED`], and returns them.
    pub(super) fn forget(&mut self, now: Instant) -> Vec<ReplicaId> {
        let alive = &self.alive;
        let gone = |entry: &Entry| {
            !entry.connected
                && entry.phase != Phase::Up
                && !alive.contains_key(&entry.replica)
                && now.saturating_duration_since(entry.since) >= REMEMBERED
        };
        self.proved.extract_if(|_, entry| gone(entry)).map(|(_, entry)| entry.replica).collect()
    }

    /// Returns whether another run of the node has taken this replica's place. This is the case if this node has seen
    /// it happen, or if it knows a newer run that isn't gone. If the newer run is gone, an older run is accepted,
    /// because the node's clock may have gone back.
    pub(super) fn is_superseded(&self, replica: &ReplicaId) -> bool {
        self.proved.get(&replica.node).is_some_and(|known| {
            let newer = known.replica.incarnation > replica.incarnation;
            known.past.contains(&replica.incarnation) || (newer && !known.is_gone())
        })
    }

    /// Returns why a run of a node at `address` can't be accepted, or `None` if it can. The reason is the address of
    /// another process with the same id, and whether that process has taken the run's place or is just up. Two
    /// processes can't have the same address, so a new run at the old address replaces the old one at once.
    pub(super) fn conflict(&self, replica: &ReplicaId, address: SocketAddr) -> Option<(SocketAddr, bool)> {
        let known = self.proved.get(&replica.node)?;
        let superseded = self.is_superseded(replica);
        let in_use =
            known.replica != *replica && known.phase == Phase::Up && known.connected && known.address != address;
        (superseded || in_use).then_some((known.address, superseded))
    }

    /// Returns whether the replica has announced that it leaves.
    pub(super) fn has_left(&self, replica: &ReplicaId) -> bool {
        self.proved.get(&replica.node).is_some_and(|entry| entry.replica == *replica && entry.phase == Phase::Left)
    }

    /// Returns the number of peers that are up.
    pub(super) fn peers_up(&self) -> usize {
        self.proved.values().filter(|entry| entry.phase == Phase::Up).count()
    }

    /// Returns whether no peer is up.
    pub(super) fn is_alone(&self) -> bool {
        self.peers_up() == 0
    }

    /// Returns the newest known replica of every other node, sorted by node id.
    pub(super) fn members(&self) -> Vec<Member> {
        let mut members: Vec<Member> = self.proved.values().map(|entry| entry.member(&self.alive)).collect();
        members.extend(
            self.missing()
                .into_iter()
                .filter(|(replica, _)| !self.proved.contains_key(&replica.node))
                .map(|(replica, address)| Member { replica, address, state: MemberState::Connecting }),
        );
        members.sort_by(|a, b| a.replica.cmp(&b.replica));
        members
    }
}

impl Entry {
    const fn is_gone(&self) -> bool {
        matches!(self.phase, Phase::Dead | Phase::Left) && !self.connected
    }

    fn settle(&mut self, alive: bool, now: Instant) -> Option<Change> {
        let (phase, change) = match self.phase {
            Phase::Nothing | Phase::Dead if alive && self.connected && self.outdated.is_none() => {
                (Phase::Up, Change::Up(self.replica.clone(), self.address))
            }
            Phase::Up if !alive => (Phase::Dead, Change::Dead(self.replica.clone())),
            _ => return None,
        };
        self.phase = phase;
        self.since = now;
        Some(change)
    }

    fn member(&self, alive: &HashMap<ReplicaId, SocketAddr>) -> Member {
        let state = match self.phase {
            Phase::Up => MemberState::Alive,
            Phase::Left => MemberState::Left,
            _ if alive.contains_key(&self.replica) => MemberState::Connecting,
            Phase::Nothing if self.connected => MemberState::Connecting,
            _ => MemberState::Dead,
        };
        Member { replica: self.replica.clone(), address: self.address, state }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(node: &str, incarnation: u64) -> ReplicaId {
        ReplicaId { node: node.into(), incarnation }
    }

    fn at(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn alive(replicas: &[(&ReplicaId, u16)]) -> HashMap<ReplicaId, SocketAddr> {
        replicas.iter().map(|(replica, port)| ((*replica).clone(), at(*port))).collect()
    }

    fn roster() -> (Roster, Instant) {
        (Roster::new(replica("me", 1)), Instant::now())
    }

    #[test]
    fn a_peer_is_up_once_alive_and_connected_in_either_order() {
        let (b, c) = (replica("b", 1), replica("c", 1));
        let (mut roster, now) = roster();
        assert_eq!(roster.connected(&b, at(2), now), vec![]);
        assert!(roster.is_alone());
        assert_eq!(roster.set_alive(alive(&[(&b, 2), (&c, 3)]), now), vec![Change::Up(b.clone(), at(2))]);
        assert_eq!(roster.missing(), vec![(c.clone(), at(3))]);
        assert_eq!(roster.connected(&c, at(3), now), vec![Change::Up(c, at(3))]);
        assert_eq!(roster.connected(&b, at(2), now), vec![], "a second connection is no news");
        assert!(roster.missing().is_empty() && !roster.is_alone());
    }

    #[test]
    fn a_lost_connection_is_dialed_again_and_only_membership_calls_dead() {
        let b = replica("b", 1);
        let (mut roster, now) = roster();
        roster.set_alive(alive(&[(&b, 2)]), now);
        roster.connected(&b, at(2), now);
        roster.disconnected(&b, now);
        assert_eq!(roster.missing(), vec![(b.clone(), at(2))]);
        assert_eq!(roster.connected(&b, at(2), now), vec![]);
        assert_eq!(roster.set_alive(alive(&[]), now), vec![Change::Dead(b.clone())]);
        assert_eq!(roster.members()[0].state, MemberState::Dead, "though its connection has not timed out");
        assert_eq!(roster.set_alive(alive(&[(&b, 2)]), now), vec![Change::Up(b, at(2))]);
    }

    #[test]
    fn a_newer_incarnation_ends_the_old_one_and_refuses_its_connections() {
        let (old, new) = (replica("b", 1), replica("b", 2));
        let (mut roster, now) = roster();
        roster.set_alive(alive(&[(&old, 2)]), now);
        roster.connected(&old, at(2), now);
        assert_eq!(roster.connected(&new, at(3), now), vec![Change::Lost(old.clone()), Change::Supersede(old.clone())]);
        roster.disconnected(&old, now);
        assert_eq!(roster.set_alive(alive(&[(&old, 2), (&new, 3)]), now), vec![Change::Up(new.clone(), at(3))]);
        assert_eq!(roster.connected(&old, at(2), now), vec![Change::Supersede(old)]);
        assert_eq!(roster.members().len(), 1);
        assert_eq!(roster.members()[0].replica, new);
    }

    #[test]
    fn an_incarnation_known_only_by_gossip_is_dialed_but_supersedes_nothing() {
        let (old, new) = (replica("b", 1), replica("b", u64::MAX));
        let (mut roster, now) = roster();
        roster.set_alive(alive(&[(&old, 2)]), now);
        roster.connected(&old, at(2), now);
        assert_eq!(roster.set_alive(alive(&[(&old, 2), (&new, 3)]), now), vec![]);
        assert_eq!(roster.missing(), vec![(new, at(3))]);
        assert_eq!(roster.members()[0].state, MemberState::Alive);
    }

    #[test]
    fn a_peer_that_left_stays_away_until_forgotten() {
        let b = replica("b", 1);
        let (mut roster, now) = roster();
        roster.set_alive(alive(&[(&b, 2)]), now);
        roster.connected(&b, at(2), now);
        assert_eq!(roster.goodbye(&b, now), vec![Change::Left(b.clone()), Change::Close(b.clone())]);
        assert_eq!(roster.goodbye(&b, now), vec![]);
        roster.disconnected(&b, now);
        assert!(roster.missing().is_empty(), "membership still calls it alive, but it is not wanted");
        assert_eq!(roster.connected(&b, at(2), now), vec![Change::Close(b.clone())]);
        assert_eq!(roster.members()[0].state, MemberState::Left);
        assert_eq!(roster.set_alive(alive(&[]), now), vec![]);
        assert!(roster.forget(now + REMEMBERED - Duration::from_nanos(1)).is_empty());
        assert_eq!(roster.forget(now + REMEMBERED), vec![b]);
        assert!(roster.members().is_empty());
    }

    #[test]
    fn an_outdated_peer_stays_down_and_counts_as_running_while_it_shakes_hands() {
        let (old, upgraded) = (replica("b", 1), replica("b", 2));
        let (mut roster, now) = roster();
        roster.set_alive(alive(&[(&old, 2)]), now);
        roster.connected(&old, at(2), now);
        assert_eq!(roster.refuse_again(&old, now), None);
        let refuse = Change::Refuse(old.clone());
        assert_eq!(roster.refuse(&old, "old".into(), now), vec![Change::Dead(old.clone()), refuse.clone()]);
        assert_eq!(roster.set_alive(alive(&[(&old, 2), (&upgraded, 2)]), now), vec![]);
        assert_eq!(roster.connected(&old, at(2), now), vec![refuse]);
        let later = now + OUTDATED_RUNS_FOR;
        assert_eq!((roster.outdated(now).len(), roster.outdated(later).len()), (1, 0));
        assert_eq!(roster.refuse_again(&old, later).as_deref(), Some("old"));
        assert_eq!(roster.outdated(later).len(), 1);
        assert_eq!(roster.refuse_again(&upgraded, later), None);
        assert!(roster.connected(&upgraded, at(2), later).contains(&Change::Up(upgraded, at(2))));
        assert_eq!(roster.outdated(later), []);
    }

    #[test]
    fn a_peer_that_is_up_alive_or_connected_is_never_forgotten() {
        let (b, c) = (replica("b", 1), replica("c", 1));
        let (mut roster, now) = roster();
        roster.set_alive(alive(&[(&b, 2)]), now);
        roster.connected(&b, at(2), now);
        roster.connected(&c, at(3), now);
        roster.disconnected(&b, now);
        assert!(roster.forget(now + 2 * REMEMBERED).is_empty());
    }

    #[test]
    fn this_node_is_no_peer_of_itself() {
        let (me, before) = (replica("me", 1), replica("me", 0));
        let (mut roster, now) = roster();
        assert_eq!(roster.set_alive(alive(&[(&me, 1), (&before, 1)]), now), vec![]);
        assert!(roster.missing().is_empty() && roster.members().is_empty());
    }
}
