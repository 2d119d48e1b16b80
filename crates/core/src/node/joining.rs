//! Changes of the members and of the shares. Joining, leaving, crashing and healing all work the same way.
//!
//! A node that learns of a change **shrinks its share at once**, and sends its new list to all members, with the tokens
//! that no longer fit. It **grows its share when all members have confirmed the same list**: until then, another node
//! may hold more than the list gives it. So the shares never add up to more than the whole. `docs/accuracy.md` has the
//! proof.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{Node, Outbox, Standing};
use crate::entry::{Entry, SLACK};
use crate::link::Link;
use crate::links::Links;
use crate::members::{List, Run, first_run};
use crate::share::{Share, part_of};
use crate::time::{Nanos, Now};
use crate::untouched::{KINDS, Untouched, kind};
use crate::view::ReplicaId;
use crate::wire::{Item, KeyItem};

/// Who receives the tokens that no longer fit this node's share.
struct Handover {
    /// The receivers, as indices of links.
    to: Vec<usize>,
    /// Whether they have just joined. Then they also receive the usage of each key.
    is_new: bool,
    /// What each of them receives of a key without an entry.
    each: [Share; KINDS],
    /// What this node had received of such keys for the growth of its share.
    given: [Share; KINDS],
}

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
        (links.is_confirmed, links.had_share) = (false, links.has_share);
        let due_share = links.due_share();
        let mut spare = links.untouched.shrink(due_share, now);
        // tokens received for a growth that the new list takes back are passed on
        let given = links.gifts;
        let over = links.untouched.keep(&mut links.gifts, due_share, now);
        spare.iter_mut().zip(over).for_each(|(spare, over)| *spare = spare.saturating_add(over));
        // tokens that no longer fit go to new members, or else to all others
        let joined = |links: &Links, link: &Link| links.is_member(link) && !before.has(&link.replica.node, link.run);
        let any_joined = links.all.iter().any(|link| joined(links, link));
        let gets = |link: &Link| links.is_member(link) && (!any_joined || joined(links, link));
        let to: Vec<usize> = (0..links.all.len()).filter(|place| gets(&links.all[*place])).collect();
        let each = spare.map(|share| share.checked_div(to.len() as Share).unwrap_or(0));
        let list = Arc::clone(&links.list);
        for link in &mut links.all {
            link.agrees = link.list.is_same(&list, now.at);
            queue_list(&list, link, now.at);
        }
        let handover = Handover { to, is_new: any_joined, each, given };
        self.shrink(links, due_share, &handover, now);
        links.is_withheld = is_beginning(links);
        if links.is_withheld {
            return;
        }
        for (place, link) in links.all.iter_mut().enumerate() {
            let untouched = if handover.to.contains(&place) { each.to_vec() } else { vec![0; KINDS] };
            link.queue(&Item::Said { has_share: links.had_share, untouched });
        }
    }

    /// Lets the others take their first shares, once this node may take its own.
    fn say_withheld(links: &mut Links) {
        if links.is_withheld && !is_beginning(links) {
            links.is_withheld = false;
            links
                .all
                .iter_mut()
                .for_each(|link| link.queue(&Item::Said { has_share: false, untouched: vec![0; KINDS] }));
        }
    }

    /// Shrinks every entry to `due_share`. Tokens that no longer fit go to other nodes. A [`KeyItem::Gift`] has only
    /// the difference from what they receive of a key without an entry.
    fn shrink(&self, links: &mut Links, due_share: Share, handover: &Handover, now: Now) {
        let Handover { to, is_new, each, given } = handover;
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            (shard.untouched, shard.due_share) = (links.untouched.clone(), due_share);
            for entry in shard.entries() {
                if let Some(shared) = &mut entry.shared {
                    shared.counts.retain(|(slot, ..)| links.all.iter().any(|link| link.slot == *slot));
                }
                if !links.had_share {
                    if let Some(saved) = self.saved(entry, now) {
                        links
                            .all
                            .iter_mut()
                            .for_each(|link| link.queue_for_key(entry.key, &entry.rule, KeyItem::Saved(saved)));
                    }
                } else if let Some(count) = super::tick::whole_count_of(entry, now).filter(|_| *is_new) {
                    to.iter().for_each(|place| {
                        links.all[*place].queue_for_key(entry.key, &entry.rule, KeyItem::Count(count))
                    });
                }
                if !entry.rule.is_sliced() {
                    continue;
                }
                let (kind, whole) = (kind(&entry.rule), entry.rule.whole());
                let gifts = (part_of(whole, given[kind]), part_of(whole, links.gifts[kind]));
                let spare = entry.shrink(due_share, gifts, now);
                let Ok(n) = i64::try_from(to.len()) else { continue };
                let usual = part_of(whole, each[kind]);
                let gift = spare.checked_div(n).unwrap_or(0) - usual;
                if gift != 0 {
                    for place in to {
                        links.all[*place].queue_for_key(entry.key, &entry.rule, KeyItem::Gift(gift));
                    }
                }
            }
        }
    }

    /// Grows this node's share if all members have confirmed the same list. Returns whether it did.
    pub(super) fn complete(&self, links: &mut Links, now: Now) -> bool {
        Self::say_withheld(links);
        if links.is_confirmed || links.leaving || !links.list.has(&links.me.node, links.run) {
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
        let telling = |link: &Link| !(link.agrees && link.said) && link.is_live(now.at, links.pace.stale_after);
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
        let mut over = Vec::new();
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            shard.untouched = links.untouched.clone();
            for entry in shard.entries().iter_mut().filter(|entry| entry.rule.is_sliced()) {
                let gift = part_of(entry.rule.whole(), gifts[kind(&entry.rule)]);
                let rest = entry.grow(gift, is_new, links.changed, now);
                if rest > SLACK {
                    over.push((entry.key, Arc::clone(&entry.rule), rest));
                }
            }
        }
        let hops = u16::try_from(links.all.len()).unwrap_or(u16::MAX);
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
        links.run = links.run.max(known) + 1;
        // the driver stops looking for other nodes once this one has its first share
        links.meeting &= !links.has_share;
        (links.has_share, links.untouched, links.gifts) = (false, Untouched::none(), [0; KINDS]);
        for shard in &self.shards {
            let mut shard = shard.0.lock();
            (shard.untouched, shard.due_share) = (links.untouched.clone(), 0);
            shard
                .entries()
                .iter_mut()
                .filter(|entry| entry.rule.is_sliced())
                .for_each(|entry: &mut Entry| entry.forfeit(now));
        }
        // replaces the old list instead of merging, because this side's view of the others is void, too
        links.list = Arc::new(other.with(&name, ended, now.at));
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

/// Whether this node still waits for other nodes to form a new cluster with. Until it has met them, its peers must not
/// take their first shares either: the nodes not yet met may have shares already. Then this node would join them, and
/// its part of the new cluster would be lost.
fn is_beginning(links: &Links) -> bool {
    links.meeting && !links.has_share && !links.leaving && !links.all.iter().any(|link| link.has_share)
}

/// Queues the current list. The items that belong to it follow.
pub(super) fn queue_list(list: &List, link: &mut Link, now: Nanos) {
    let entries =
        list.entries(now).map(|(name, run, ago)| (name.to_string(), run.number, run.ended, ago.as_secs_ceil()));
    let entries = entries.collect();
    link.queue(&Item::List(entries));
}
