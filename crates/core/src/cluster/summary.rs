//! What a decision needs to know of the cluster. Checks read it without a lock.

use std::sync::atomic::{AtomicU64, Ordering::Acquire, Ordering::Relaxed, Ordering::Release};

use crate::model::limit::{CONFIRM_WAIT_DEFAULT, CONFIRM_WAIT_MAX, OnPartition, Rule, RuleSpec};
use crate::model::time::{Instant, Nanos};

/// The longest time for which a [guest](ClusterSummary::is_guest) lets a request wait for borrowed tokens, unless
/// `confirm_wait` is longer.
const BORROWING_MAX: Nanos = Nanos::from_millis(200);

/// A request whose key has the tokens waits for this many round trips, plus [`BUSY_PEER`]. A search in a large cluster
/// takes several of them, and may have to be repeated.
const SEARCH_TRIPS: u64 = 12;
/// How late a peer on a busy machine may respond. The measured round trip leaves that time out.
const BUSY_PEER: Nanos = Nanos::from_millis(50);

/// The largest [`ClusterSummary::trip_ms`] that is published. It has all of its 14 bits set.
const TRIP_MS_MAX: u16 = (1 << 14) - 1;

/// The 11 bits in which a number of members is published. No cluster has that many.
const MEMBERS_MASK: u16 = (1 << 11) - 1;

/// The largest [`ClusterSummary::gossip_interval`] that fits into its 7 bits. A daemon's is at most 100.
const INTERVAL_MAX: u8 = (1 << 7) - 1;

/// The published bits of [`ClusterSummary::has_share`] and [`ClusterSummary::is_guest`].
const MAY_GRANT_BITS: u64 = 0b11 << 49;
/// The published bit of [`ClusterSummary::is_resuming`].
const RESUMING_BIT: u64 = 1 << 31;

/// The unit of [`ClusterSummary::stale_after`] and [`ClusterSummary::gossip_interval`].
const TIME_UNIT: Nanos = Nanos::from_millis(10);

/// What a node has learned of its cluster's state since its start. Each stage includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Knowledge {
    /// The node has only its configuration and its disk.
    Nothing,
    /// It has the limits that callers have set, and the settings and bans of keys.
    Records,
    /// It has the counts. Before this stage, each check is [unavailable](crate::model::decision::Reason::Unavailable).
    Counts,
    /// It has all leases, including the ended ones and the idempotency keys.
    #[default]
    Leases,
}

impl Knowledge {
    /// All stages, in order.
    pub const ALL: [Self; 4] = [Self::Nothing, Self::Records, Self::Counts, Self::Leases];

    /// A node without a cluster has nothing to learn.
    pub(crate) const fn at_start(clustered: bool) -> Self {
        if clustered { Self::Nothing } else { Self::Leases }
    }
}

/// The state of the cluster, as this node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterSummary {
    /// The number of members, this node included. A member that has left counts until the other members have finished a
    /// recount without it.
    pub members: u16,
    /// The number of members that have left a message unanswered for `stale_after`, or for five round trips if that is
    /// longer. A member that this node has never heard counts too.
    pub silent: u16,
    /// Whether the only silent members are new to this node, which is still connecting to them.
    pub is_connecting: bool,
    /// Whether a member is dead: neither this node nor a peer hears it. A broken link is no death.
    pub has_dead: bool,
    /// Whether the limits that continue have a summary of their own, because of a takeover. That summary describes the
    /// living members as if they were the whole cluster.
    pub has_takeover: bool,
    /// Whether a peer on another side of a takeover may have granted the tokens in this node's slices. Only the summary
    /// of the limits that continue says so.
    pub has_overlapped: bool,
    /// Whether this node has a share, and may grant from it. False while the node is suspended, or is leaving a
    /// cluster.
    pub has_share: bool,
    /// Whether this node is a *guest*.
    ///
    /// A guest has joined, but has no share yet because a silent member holds up the recount. It borrows all its tokens
    /// from the other members.
    pub is_guest: bool,
    /// Whether this node is a guest, and hears a member that has a share to lend.
    pub has_lender: bool,
    /// Whether this node is back from a pause, and has yet to hear whether its peers have granted the tokens in its slices.
    /// Requests wait meanwhile. Only the summary for a decision says so.
    pub is_resuming: bool,
    /// Whether some members have yet to finish the recount for the current list of members.
    pub is_recounting: bool,
    /// Whether this node's slices are closed for a recount, so that they neither give nor take pieces.
    pub is_closed: bool,
    /// The longest round trip to a member that is not silent, in milliseconds, rounded up.
    pub trip_ms: u16,
    /// The setting `stale_after` in units of 10 ms, and at most [`CONFIRM_WAIT_MAX`].
    pub stale_after: u8,
    /// The setting `gossip_interval`, in the same way.
    pub gossip_interval: u8,
    /// What this node has learned since its start.
    pub knowledge: Knowledge,
    /// The cluster's setting for the rules that choose none, see [`Rule::on_partition`].
    pub on_partition: Option<OnPartition>,
}

impl ClusterSummary {
    /// Whether the node may lack a key's rule or its count, so that it can neither grant nor deny.
    #[inline]
    pub(crate) const fn is_starting(self) -> bool {
        matches!(self.knowledge, Knowledge::Nothing | Knowledge::Records)
    }

    /// Whether the node may grant anything.
    #[must_use]
    #[inline]
    pub const fn may_grant(self) -> bool {
        self.has_share || self.is_guest
    }

    /// Whether the node can get tokens, so that requests should be sent to it.
    #[must_use]
    pub const fn is_ready(self) -> bool {
        self.has_share || self.has_lender
    }

    /// Whether the node may grant now, and can get tokens.
    pub(crate) const fn can_decide(self) -> bool {
        self.may_grant() && self.is_ready()
    }

    /// The longest round trip to a member that is not silent. At least a millisecond.
    pub(crate) fn trip(self) -> Nanos {
        Nanos::from_millis(self.trip_ms.max(1).into())
    }

    /// The usual time until all members that are not silent know of a grant whose report is urgent.
    pub(crate) fn report_delay(self) -> Nanos {
        // the next tick sends the report, and may be a little late on a busy machine
        let until_sent = TIME_UNIT.times(u64::from(self.gossip_interval) + 1);
        until_sent.plus(Nanos(self.trip().0 / 2))
    }

    /// Whether some member is too far away to respond within the default wait.
    pub(crate) fn has_far_member(self) -> bool {
        self.trip() > CONFIRM_WAIT_DEFAULT
    }

    /// Converts a time for [`Self::stale_after`] or [`Self::gossip_interval`].
    pub(crate) fn time_units(time: Nanos) -> u8 {
        time.min(CONFIRM_WAIT_MAX).0.div_ceil(TIME_UNIT.0) as u8
    }

    /// Returns how long a request waits for peers' tokens. `has_tokens` says whether the key's level covers it.
    ///
    /// A guest has to borrow even for a key's first request. So it waits for at least three round trips or
    /// [`BORROWING_MAX`], whichever is less. A limit with a `confirm_wait` of zero never waits.
    pub(crate) fn confirm_wait(self, spec: &RuleSpec, has_tokens: bool) -> Nanos {
        let base = spec.base_wait();
        let waits_for_search = spec.confirm_wait.is_none() && has_tokens && self.can_decide();
        if self.is_resuming && spec.confirm_wait.is_none() {
            CONFIRM_WAIT_MAX
        } else if waits_for_search {
            // a peer may pause for this long without counting as silent
            let pause = TIME_UNIT.times(self.stale_after.into());
            let search = self.trip().times(SEARCH_TRIPS).plus(BUSY_PEER).plus(pause);
            if self.is_connecting { CONFIRM_WAIT_MAX } else { search.clamp(base, CONFIRM_WAIT_MAX) }
        } else if self.has_lender && base > Nanos::ZERO {
            self.trip().times(3).min(BORROWING_MAX).max(base)
        } else {
            base
        }
    }

    /// Whether the node hears no majority of the members, or is the only one.
    pub(crate) const fn is_cut_off(self) -> bool {
        self.members <= 1 || self.silent >= self.members.div_ceil(2)
    }

    fn pack(self) -> u64 {
        self.members.min(MEMBERS_MASK) as u64
            | (self.silent.min(MEMBERS_MASK) as u64) << 12
            | (self.has_takeover as u64) << 11
            | (self.has_overlapped as u64) << 23
            | (self.gossip_interval.min(INTERVAL_MAX) as u64) << 24
            | (self.is_resuming as u64) << 31
            | (self.trip_ms.min(TRIP_MS_MAX) as u64) << 32
            | self.on_partition.map_or(0, |choice| choice as u64 + 1) << 46
            | (self.has_dead as u64) << 48
            | (self.has_share as u64) << 49
            | (self.is_guest as u64) << 50
            | (self.is_recounting as u64) << 51
            | (self.is_closed as u64) << 52
            | (self.has_lender as u64) << 53
            | (self.is_connecting as u64) << 54
            | (self.knowledge as u64) << 55
            | (self.stale_after as u64) << 57
    }

    #[inline]
    const fn unpack(word: u64) -> Self {
        Self {
            members: word as u16 & MEMBERS_MASK,
            silent: (word >> 12) as u16 & MEMBERS_MASK,
            has_takeover: word >> 11 & 1 == 1,
            has_overlapped: word >> 23 & 1 == 1,
            gossip_interval: (word >> 24) as u8 & INTERVAL_MAX,
            is_resuming: word & RESUMING_BIT != 0,
            trip_ms: (word >> 32) as u16 & TRIP_MS_MAX,
            on_partition: match word >> 46 & 3 {
                0 => None,
                choice => Some(OnPartition::ALL[choice as usize - 1]),
            },
            has_dead: word >> 48 & 1 == 1,
            has_share: word >> 49 & 1 == 1,
            is_guest: word >> 50 & 1 == 1,
            is_recounting: word >> 51 & 1 == 1,
            is_closed: word >> 52 & 1 == 1,
            has_lender: word >> 53 & 1 == 1,
            is_connecting: word >> 54 & 1 == 1,
            knowledge: Knowledge::ALL[(word >> 55 & 3) as usize],
            stale_after: (word >> 57) as u8,
        }
    }
}

/// The last [`ClusterSummary`] that the node has published, and the times that go with it.
#[derive(Debug)]
pub(crate) struct SharedSummary {
    packed: AtomicU64,
    /// The summary of the limits that continue, while [`ClusterSummary::has_takeover`] is set.
    continuing: AtomicU64,
    /// The node may grant until this many nanoseconds after its start. Each tick extends the time.
    ///
    /// If the process is paused for long, the other members end its run and take over its share. Without this bound,
    /// the node would grant from that share when it resumes.
    valid_until: AtomicU64,
    /// Like `valid_until`, and never later. From then on, the node [is resuming](ClusterSummary::is_resuming).
    current_until: AtomicU64,
    /// When the member that has been silent the longest sent its last message, in nanoseconds after the start.
    heard_all: AtomicU64,
}

impl SharedSummary {
    /// Creates the summary of a node that has met no other node. A node without a cluster has the whole limit from the
    /// start.
    pub fn new(clustered: bool) -> Self {
        let summary = ClusterSummary {
            members: 1,
            has_share: !clustered,
            knowledge: Knowledge::at_start(clustered),
            ..ClusterSummary::default()
        };
        let packed = summary.pack();
        Self {
            packed: packed.into(),
            continuing: packed.into(),
            valid_until: u64::MAX.into(),
            current_until: u64::MAX.into(),
            heard_all: 0.into(),
        }
    }

    #[inline]
    pub fn get(&self) -> ClusterSummary {
        ClusterSummary::unpack(self.packed.load(Relaxed))
    }

    /// The summary for a decision at `now`.
    #[inline]
    pub fn at(&self, now: Instant) -> ClusterSummary {
        let is_current = now.since_start().0 < self.current_until.load(Acquire);
        ClusterSummary::unpack(if is_current { self.packed.load(Relaxed) } else { self.packed_after_pause(now) })
    }

    /// The node is resuming, unless it is the only member. Once `valid_until` has passed, it has no share and is no guest.
    #[cold]
    fn packed_after_pause(&self, now: Instant) -> u64 {
        let packed = self.packed.load(Relaxed);
        if ClusterSummary::unpack(packed).members <= 1 {
            packed
        } else if now.since_start().0 < self.valid_until.load(Relaxed) && packed & MAY_GRANT_BITS != 0 {
            packed | RESUMING_BIT
        } else {
            packed & !MAY_GRANT_BITS
        }
    }

    /// The summary for the keys under `rule`. `usual` is the result of [`Self::get`] or [`Self::at`].
    #[inline]
    pub fn for_rule(&self, usual: ClusterSummary, rule: &Rule) -> ClusterSummary {
        if !usual.has_takeover || !rule.continues(usual.on_partition) {
            return usual;
        }

        let summary = ClusterSummary::unpack(self.continuing.load(Relaxed));
        let is_valid = usual.may_grant();
        ClusterSummary {
            has_share: summary.has_share && is_valid,
            is_guest: summary.is_guest && is_valid,
            is_resuming: usual.is_resuming,
            ..summary
        }
    }

    /// Like [`Self::get`], for the keys under `rule`.
    #[inline]
    pub fn of(&self, rule: &Rule) -> ClusterSummary {
        self.for_rule(self.get(), rule)
    }

    /// When the member that has been silent the longest sent its last message.
    pub fn heard_all(&self) -> Instant {
        Instant::after_start(Nanos(self.heard_all.load(Relaxed)))
    }

    /// Replaces the summary, and returns the previous one.
    pub fn publish(&self, summary: ClusterSummary) -> ClusterSummary {
        ClusterSummary::unpack(self.packed.swap(summary.pack(), Relaxed))
    }

    /// Replaces the summary of the limits that continue, and returns the previous one. Must precede [`Self::publish`].
    pub fn publish_continuing(&self, summary: ClusterSummary) -> ClusterSummary {
        ClusterSummary::unpack(self.continuing.swap(summary.pack(), Relaxed))
    }

    pub fn set_heard_all(&self, at: Instant) {
        self.heard_all.store(at.since_start().0, Relaxed);
    }

    /// Sets until when the node may grant without another tick, and until when it keeps its share.
    pub fn extend(&self, current_until: Instant, valid_until: Instant) {
        self.valid_until.store(valid_until.since_start().0, Relaxed);
        self.current_until.store(current_until.min(valid_until).since_start().0, Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_was_paused_for_too_long_has_no_share_unless_it_is_alone() {
        let (shared, at) = (SharedSummary::new(true), |s| Instant::after_start(Nanos::from_secs(s)));
        let summary = ClusterSummary {
            members: 3,
            silent: 1,
            trip_ms: 9,
            on_partition: Some(OnPartition::Deny),
            has_takeover: true,
            has_overlapped: true,
            stale_after: ClusterSummary::time_units(Nanos::MAX),
            gossip_interval: ClusterSummary::time_units(Nanos::from_millis(500)),
            has_share: true,
            is_closed: true,
            ..ClusterSummary::default()
        };
        shared.publish(summary);
        shared.extend(at(1), at(60));
        assert_eq!(shared.at(at(0)), summary);
        assert_eq!(shared.at(at(59)), ClusterSummary { is_resuming: true, ..summary });
        assert_eq!(shared.at(at(60)), ClusterSummary { has_share: false, ..summary });
        assert_eq!(shared.publish(ClusterSummary { members: 1, ..summary }), summary);
        assert!(shared.at(at(60)).may_grant());
    }
}
