//! Changes of the members and of the shares. Joining, leaving, crashing and healing all work the same way.
//!
//! A node that learns of a change **shrinks its share at once**, and sends its new list to all members. Then it hands
//! over the tokens that no longer fit (`handover.rs`), which confirms the list. It **grows its share when all members
//! have confirmed the same list**: until then, another node may hold more than the list gives it. So the shares never
//! add up to more than the whole. `docs/accuracy.md` has the proof.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{Node, Outbox, Standing};
use crate::entry::{Entry, SLACK};
use crate::link::Link;
use crate::links::Links;
use crate::members::{List, Run, first_run, run_after};
use crate::time::{Nanos, Now};
use crate::untouched::{KINDS, Untouched, add_gifts, tokens_of};
use crate::view::ReplicaId;
use crate::wire::KeyItem;

/// A new peer may take this long to send its first message.
const FIRST_MESSAGE: Nanos = Nanos::from_secs(1);

impl Node {
    /// A peer is alive and has a new connection.
    pub fn peer_up(&self, peer: &ReplicaId, now: Now, outbox: &mut impl Outbox) {
        let mut links = self.links.lock();
        let place = links.meet(peer, now.at);
        let run = links.run;
        let link = &mut links.all[place];
        link.dead = false;
        for bytes in link.resend(run, now, true) {
            outbox.send(peer, bytes);
        }
        let number = link.run;
        let list = links.list.with(&peer.node, Run { number, ended: false }, now.at);
        self.adopt(&mut links, &list, now);
        self.finish_call(links, now, outbox);
    }

    /// The membership protocol considers a peer dead. It may come back.
    pub fn peer_dead(&self, peer: &ReplicaId, now: Now) {
        let mut links = self.links.lock();
        if let Some(place) = links.place(peer) {
            links.all[place].dead = true;
        }
        self.publish(&links, now.at);
    }

    /// A peer's process has ended: it has left, or another process has replaced it.
    pub fn peer_ended(&self, peer: &ReplicaId, now: Now, outbox: &mut impl Outbox) {
        let mut links = self.links.lock();
        let number = links.place(peer).map_or_else(|| first_run(peer.incarnation), |place| links.all[place].run);
        let list = links.list.with(&peer.node, Run { number, ended: true }, now.at);
        self.adopt(&mut links, &list, now);
        links.all.retain(|link| link.replica != *peer);
        self.finish_call(links, now, outbox);
    }

    /// Sets whether this node still expects to meet other nodes. While it does, it takes no first share.
    pub fn set_meeting(&self, meeting: bool, now: Now, outbox: &mut impl Outbox) {
        let mut links = self.links.lock();
        if std::mem::replace(&mut links.meeting, meeting) != meeting {
            self.finish_call(links, now, outbox);
        }
    }

    /// Sets whether the node must not grant anything for now, because its peers reject it.
    pub fn set_suspended(&self, suspended: bool, now: Now) {
        let mut links = self.links.lock();
        links.is_suspended = suspended;
        self.publish(&links, now.at);
    }

    /// Gives all shares to the peers. After that, this node grants nothing.
    pub fn leave(&self, now: Now, outbox: &mut impl Outbox) {
        let mut links = self.links.lock();
        self.report_counts(&mut links, now, true);
        links.leaving = true;
        let (me, run) = (Arc::clone(&links.me.node), links.run);
        let list = links.list.with(&me, Run { number: run, ended: true }, now.at);
        self.adopt(&mut links, &list, now);
        links.has_share = false;
        self.finish_call(links, now, outbox);
    }

    /// Whether the process may end after [`Self::leave`], because all peers that can be reached have its tokens.
    #[must_use]
    pub fn has_left(&self, now: Nanos) -> bool {
        let links = self.links.lock();
        links.withheld.is_none() && !links.all.iter().any(|link| link.awaits(link.last()) && links.expects(link, now))
    }

    /// The peers that have confirmed all messages of this node.
    #[must_use]
    pub fn up_to_date(&self) -> Vec<ReplicaId> {
        let links = self.links.lock();
        links.all.iter().filter(|link| !link.awaits(link.last())).map(|link| link.replica.clone()).collect()
    }

    /// Merges another list of members into this node's. If that changes it, shrinks this node's share at once and sends
    /// the new list to all.
    pub(super) fn adopt(&self, links: &mut Links, other: &List, now: Now) {
        let list = links.list.merged(other, now.at);
        if list.is_same(&links.list, now.at) {
            return;
        }
        if list.members().count() == 1 {
            links.deserted = Some(now.at);
        }
        let before = std::mem::replace(&mut links.list, Arc::new(list));
        if links.is_confirmed {
            links.changed = now.at;
        }
        links.meet_members(now.at);
        (links.is_confirmed, links.had_share) = (false, links.has_share || links.leaving && links.had_share);
        links.withheld.get_or_insert(now.at);
        links.has_sent_room = false;
        for link in &mut links.all {
            link.agrees = link.list.is_same(&links.list, now.at);
            // lists for a forgotten peer would pile up, so it only receives the last one, when it is heard again
            link.has_list = false;
            if !link.is_gone(&links.list, now.at, links.pace.stale_after) {
                link.queue_list(&links.list, now.at);
            }
        }
        self.shrink(links, &before, now);
    }

    /// Shrinks every slice to the share that the list gives this node, and sets the tokens that no longer fit aside.
    /// Members that the list `before` lacks receive the usage of each key.
    fn shrink(&self, links: &mut Links, before: &List, now: Now) {
        let (due_share, earlier) = (links.due_share(), links.gifts);
        add_gifts(&mut links.gifts, &links.untouched.shrink(due_share, now));
        let is_new = |link: &Link| links.is_member(link) && !before.has(&link.replica.node, link.run);
        let joined: Vec<usize> = (0..links.all.len()).filter(|place| is_new(&links.all[*place])).collect();
        let untouched = Arc::new(links.untouched.clone());
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            (shard.untouched, shard.due_share) = (Arc::clone(&untouched), due_share);
            for entry in shard.entries() {
                if let Some(shared) = &mut entry.shared {
                    shared.counts.retain(|(slot, ..)| links.all.iter().any(|link| link.slot == *slot));
                }
                if !links.had_share {
                    if let Some(saved) = self.saved(entry, now).map(KeyItem::Saved) {
                        links.members_mut().for_each(|link| link.queue_for_key(entry.key, &entry.rule, saved));
                    }
                } else if let Some(count) = super::tick::whole_count_of(entry, now).map(KeyItem::Count) {
                    joined.iter().for_each(|place| links.all[*place].queue_for_key(entry.key, &entry.rule, count));
                }
                if entry.rule.is_sliced() {
                    let usual = tokens_of(&links.gifts, &entry.rule) - tokens_of(&earlier, &entry.rule);
                    entry.shrink(due_share, usual, now);
                }
            }
        }
    }

    /// Grows this node's share if all members have confirmed the same list. Returns whether it did.
    pub(super) fn complete(&self, links: &mut Links, now: Now) -> bool {
        links.send_missed_lists(now.at);
        self.hand_over(links, now);
        if links.is_confirmed || links.withheld.is_some() || !links.list.has(&links.me.node, links.run) {
            return false;
        }
        let own = &links.me.node;
        let has_said = |name: &str, run: u64| {
            links.all.iter().any(|l| *l.replica.node == *name && l.run == run && l.agrees && l.said)
        };
        let all = links.list.members().all(|(name, run)| *name == *own || has_said(name, run));
        // A node that leaves sends its tokens with its last message. Others may report its end earlier. Once the share
        // has grown, these tokens would be void, so wait for them.
        let is_leaving = |link: &Link| links.list.has_ended(&link.replica.node, link.run);
        let telling = |link: &Link| !(link.agrees && link.said) && links.expects(link, now.at);
        let telling = links.all.iter().any(|link| is_leaving(link) && telling(link));
        // a node that became the only member may still find others, so the driver gets time to look
        let is_deserted = links.deserted.is_some_and(|at| now.at.since(at) < links.pace.stale_after);
        if !all || telling || !links.has_share && (links.meeting || is_deserted) {
            return false;
        }
        let is_new = !links.has_share
            && !links.all.iter().any(|link| link.agrees && link.has_share)
            && links.gifts.iter().all(|gift| *gift == 0);
        if !links.has_share && !is_new {
            self.joined.store(now.at.0, Relaxed);
        }
        (links.is_confirmed, links.has_share) = (true, true);
        links.sharers = links.list.members().count();
        for link in &mut links.all {
            link.is_replaced = links.list.has_ended(&link.replica.node, link.run);
        }
        self.grow(links, is_new, now);
        true
    }

    /// Grows the share to what the list gives this node, with the tokens received for it. In a new cluster, the share
    /// is full.
    fn grow(&self, links: &mut Links, is_new: bool, now: Now) {
        let gifts = std::mem::replace(&mut links.gifts, [0; KINDS]);
        let due_share = links.due_share();
        if is_new {
            links.untouched = Untouched::full(due_share);
        } else {
            links.untouched.grow(due_share, &gifts, now);
        }
        let (untouched, mut over) = (Arc::new(links.untouched.clone()), Vec::new());
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            shard.untouched = Arc::clone(&untouched);
            for entry in shard.entries().iter_mut().filter(|entry| entry.rule.is_sliced()) {
                let rest = entry.grow(tokens_of(&gifts, &entry.rule), is_new, links.changed, now);
                if rest > SLACK {
                    over.push((entry.key, Arc::clone(&entry.rule), rest));
                }
            }
        }
        let hops = links.hops();
        for (key, rule, rest) in over {
            // other nodes had less of the key, and have room for it
            self.pass_refund(links, key, &rule, (rest, false), hops, now);
        }
    }

    /// Ends the runs of members that have been silent for `forget_after`.
    pub(super) fn forget(&self, links: &mut Links, now: Now) {
        let is_lost = |link: &&Link| links.is_member(link) && now.at.since(link.heard) >= links.pace.forget_after;
        let lost: Vec<_> =
            links.all.iter().filter(is_lost).map(|link| (Arc::clone(&link.replica.node), link.run)).collect();
        if !lost.is_empty() {
            let ended =
                |list: List, (name, number): &(_, u64)| list.with(name, Run { number: *number, ended: true }, now.at);
            let list = lost.iter().fold(List::clone(&links.list), ended);
            self.adopt(links, &list, now);
        }
    }

    /// Rejoins as a new run, without shares, because the other members have ended this node's run, or must have done so
    /// during a long pause.
    pub(super) fn begin_anew(&self, links: &mut Links, other: &List, now: Now) {
        let (name, ended) = (Arc::clone(&links.me.node), Run { number: links.run, ended: true });
        let known = other.run(&name).map_or(0, |run| run.number);
        links.run = run_after(links.run.max(known));
        // the driver stops looking for other nodes once this one has its first share
        links.meeting &= !links.has_share;
        (links.has_share, links.untouched, links.gifts) = (false, Untouched::none(), [0; KINDS]);
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            (shard.untouched, shard.due_share) = (Arc::new(Untouched::none()), 0);
            shard
                .entries()
                .iter_mut()
                .filter(|entry| entry.rule.is_sliced())
                .for_each(|entry: &mut Entry| entry.forfeit(now));
        }
        // replaces the old list instead of merging, because this side's view of the others is void, too
        links.list = Arc::new(other.with(&name, ended, now.at));
        // the silence of peers counts from here, or this node would forget those that it has not heard again yet
        links.all.iter_mut().for_each(|link| link.heard = now.at);
        let list = links.list.with(&name, Run { number: links.run, ended: false }, now.at);
        self.adopt(links, &list, now);
    }

    /// Updates the state that decisions read.
    pub(super) fn publish(&self, links: &Links, now: Nanos) {
        let (silent, members) = (links.silent(now), links.list.members().count());
        let count = |n: usize| u16::try_from(n).unwrap_or(u16::MAX);
        // a new peer may be far away rather than silent
        let is_new = |link: &Link| !link.spoke && !link.dead && now.since(link.heard) < FIRST_MESSAGE;
        let is_meeting = links.meeting || links.all.iter().any(is_new);
        let all_heard = links.list.members().count() - silent == links.partners(now).len() + 1;
        let trips = links.all.iter().filter(|l| l.is_live(now, links.pace.stale_after)).filter_map(|l| l.trip);
        let trip = trips.max().unwrap_or_default().as_millis_ceil().min(16_383);
        let standing = Standing {
            // a leaving member's debt counts until the others have taken it over
            members: count(if links.is_confirmed { members.max(1) } else { members.max(links.sharers) }),
            silent: count(silent),
            dead: count(links.all.iter().filter(|link| link.dead && links.is_member(link)).count()),
            has_share: links.has_share && !links.is_suspended,
            early: !links.is_suspended
                && !links.leaving
                && !is_meeting
                && silent > 0
                && all_heard
                && members - silent > 1,
            trip_ms: trip as u16,
            joined: None,
            silent_since: Nanos::MAX,
        };
        self.standing.store(standing.pack(), Relaxed);
        self.heard_all.store(links.heard_all().0, Relaxed);
    }
}
