//! Passes the tokens that a node has set aside to the members whose share grows.
//!
//! 1. A node waits until its peers have sent the same list. Messages arrive in order, so by then it has received all
//!    tokens that were sent under earlier lists.
//! 2. It tells its peers how much room it has left.
//! 3. It divides its spare tokens in proportion to the room of its peers, and confirms the list.
//!
//! The waiting only avoids losses. The limit holds without it, so a node gives up after [`PATIENCE`].

use std::array::from_fn;
use std::sync::Arc;

use super::Node;
use crate::link::{Link, PATIENCE};
use crate::links::Links;
use crate::share::{Share, WHOLE, part_of};
use crate::time::{Nanos, Now};
use crate::untouched::{KINDS, kind};
use crate::wire::{Item, KeyItem};

impl Node {
    /// Hands over the tokens that this node has no room for, and confirms the list. Does nothing if that is not due.
    pub(super) fn hand_over(&self, links: &mut Links, now: Now) {
        if !have_all(links, now.at, |link| link.agrees) {
            return;
        }
        send_room(links, now);
        if is_beginning(links) || !have_all(links, now.at, |link| link.said || link.room.is_some()) {
            return;
        }
        let (due_share, held, parts) = (links.due_share(), links.gifts, parts(links));
        let spare = links.untouched.keep(&mut links.gifts, due_share, now);
        let divide = |part: &[Share; KINDS]| from_fn(|kind| part_of(spare[kind].into(), part[kind]) as Share);
        let untouched: Vec<[Share; KINDS]> = parts.iter().map(divide).collect();
        for shard in &self.shards {
            for entry in shard.0.lock().entries().iter_mut().filter(|entry| entry.rule.is_sliced()) {
                let (kind, whole) = (kind(&entry.rule), entry.rule.whole());
                let usual = (part_of(whole, held[kind]), part_of(whole, links.gifts[kind]));
                let spare = entry.take_spare(due_share, usual, now);
                for ((link, part), untouched) in links.all.iter_mut().zip(&parts).zip(&untouched) {
                    // only the difference from a key without an entry is sent
                    let gift = part_of(spare, part[kind]) - part_of(whole, untouched[kind]);
                    if gift != 0 {
                        link.queue_for_key(entry.key, &entry.rule, KeyItem::Gift(gift));
                    }
                }
            }
        }
        for (link, untouched) in links.all.iter_mut().zip(untouched).filter(|(link, _)| link.has_list) {
            link.queue(&Item::Said { has_share: links.had_share, untouched: untouched.to_vec() });
        }
        (links.withheld, links.served) = (None, Arc::clone(&links.list));
    }
}

/// Whether a handover is pending, and all peers that it waits for have `done` a step.
fn have_all(links: &Links, now: Nanos, done: impl Fn(&Link) -> bool) -> bool {
    let Some(since) = links.withheld else { return false };
    now.since(since) >= PATIENCE || links.all.iter().all(|link| done(link) || !links.expects(link, now))
}

/// Sends this node's room, once for each list, to the peers that have yet to hand over their tokens.
fn send_room(links: &mut Links, now: Now) {
    if std::mem::replace(&mut links.has_sent_room, true) {
        return;
    }
    let room = links.untouched.room(links.due_share(), now);
    let room = Item::Room(room.iter().zip(&links.gifts).map(|(room, gift)| room.saturating_sub(*gift)).collect());
    for link in links.all.iter_mut().filter(|link| link.agrees && !link.said) {
        link.queue(&room);
        // earlier versions don't know this item, and skip the rest of its message
        link.close_message();
    }
}

/// Whether this node still waits for other nodes to form a new cluster with. Until it has met them, its peers must not
/// take their first shares either: the nodes not yet met may have shares already. Then this node would join them, and
/// its part of the new cluster would be lost.
fn is_beginning(links: &Links) -> bool {
    links.meeting && !links.has_share && !links.leaving && !links.all.iter().any(|link| link.has_share)
}

/// The part of the spare tokens that each link receives, for each kind of limit. If no member has room, all receive the
/// same part.
fn parts(links: &Links) -> Vec<[Share; KINDS]> {
    let mut parts: Vec<[Share; KINDS]> = links.all.iter().map(|link| room_of(links, link)).collect();
    let members: Vec<u64> = links.all.iter().map(|link| links.is_member(link).into()).collect();
    let count = members.iter().sum::<u64>().max(1);
    for kind in 0..KINDS {
        let sum: u64 = parts.iter().map(|room| u64::from(room[kind])).sum();
        for (part, member) in parts.iter_mut().zip(&members) {
            let (weight, sum) = if sum > 0 { (part[kind].into(), sum) } else { (*member, count) };
            part[kind] = (weight * u64::from(WHOLE) / sum) as Share;
        }
    }
    parts
}

/// The room of a peer. If it has not sent that, the growth of its share since the last handover.
fn room_of(links: &Links, link: &Link) -> [Share; KINDS] {
    if let Some(room) = link.room.as_ref().filter(|_| link.agrees) {
        return from_fn(|kind| room.get(kind).copied().unwrap_or(0));
    }
    let [before, after] = [&links.served, &links.list].map(|list| list.due_share(&link.replica.node, link.run));
    [after.saturating_sub(before); KINDS]
}
