//! The state of the link to one peer.
//!
//! Messages are numbered and processed once, in order. The transport keeps the order and repeats lost packets, but
//! messages can get lost when a connection breaks. So each message is kept until the peer has confirmed it, and is sent
//! again on a new connection.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::catalog::{Catalog, describe};
use crate::counter::Slot;
use crate::entry::KeyId;
use crate::limit::Rule;
use crate::members::List;
use crate::time::{Nanos, Now};
use crate::view::{PeerState, PeerView, ReplicaId};
use crate::wire::{self, Describe, Header, Item, KeyItem, MESSAGE_BYTES, RULES_MAX};

/// A message without confirmation for this long, and for four round trips, is sent again.
const RESEND_AFTER: Nanos = Nanos::SECOND;
/// While members change, a node waits this long for tokens that a peer may still send.
pub const PATIENCE: Nanos = Nanos::SECOND;

/// The link to one peer.
#[derive(Debug)]
pub struct Link {
    /// Identifies the peer inside this node. Slots are never reused.
    pub slot: Slot,
    /// The peer's process.
    pub replica: ReplicaId,
    /// Whether that process has made contact. Until then, this node only knows of it from a list of members.
    pub is_met: bool,
    /// The peer's current run. It is later than the first run of its process if the peer has rejoined.
    pub run: u64,
    /// Whether this node's current list of members has been queued for the peer.
    pub has_list: bool,
    /// The peer's list of members.
    pub list: Arc<List>,
    /// Whether that is the same as this node's.
    pub agrees: bool,
    /// Its [`Item::Room`] for that list.
    pub room: Option<Vec<u32>>,
    /// Whether the peer has sent [`Item::Said`] for that list.
    pub said: bool,
    /// Whether it had a share before that list.
    pub has_share: bool,
    /// Whether its run has ended and this node has grown into its share. Tokens that it sends after that are void.
    pub is_replaced: bool,
    /// Whether the membership protocol considers it dead.
    pub dead: bool,
    /// The number of shards whose counters the peer still needs, because it is new or has missed some.
    pub behind: usize,
    /// When its last message arrived.
    pub heard: Nanos,
    /// Whether it has ever sent a message.
    pub spoke: bool,
    /// The shortest recent round trip.
    pub trip: Option<Nanos>,
    clock_offset: Option<f64>,
    /// Messages sent, received, and sent again.
    messages: (u64, u64, u64),
    /// Encoded items that wait to be sent. The complete messages in `full` go first.
    items: Vec<u8>,
    full: VecDeque<Vec<u8>>,
    /// Whether to send a message even without items, to confirm what was received.
    pub is_due: bool,
    sent_at: Nanos,
    /// The numbers of the last message sent and of the last one processed.
    pub sent: u64,
    taken: u64,
    /// Messages that the peer has not confirmed: number, when last sent, items.
    kept: VecDeque<(u64, Nanos, Vec<u8>)>,
    /// The peer's clock in its last message, and when that arrived.
    echo: (u64, Nanos),
    rules: Rules,
}

/// The numbers that both sides use for rules.
#[derive(Debug, Default)]
struct Rules {
    own: VecDeque<(u16, Arc<Rule>)>,
    next: u16,
    theirs: Vec<Option<Arc<Rule>>>,
}

impl Link {
    /// The link to a new peer.
    pub fn new(slot: Slot, replica: ReplicaId, run: u64, now: Nanos) -> Self {
        Self {
            slot,
            run,
            replica,
            is_met: false,
            has_list: false,
            list: Arc::default(),
            agrees: false,
            room: None,
            said: false,
            has_share: false,
            is_replaced: false,
            dead: false,
            behind: usize::MAX,
            heard: now,
            spoke: false,
            trip: None,
            clock_offset: None,
            messages: (0, 0, 0),
            items: Vec::new(),
            full: VecDeque::new(),
            is_due: true,
            sent_at: Nanos::ZERO,
            sent: 0,
            taken: 0,
            kept: VecDeque::new(),
            echo: (0, Nanos::ZERO),
            rules: Rules::default(),
        }
    }

    /// Queues an item.
    pub fn queue(&mut self, item: &Item) {
        wire::append(item, &mut self.items);
        if self.items.len() >= MESSAGE_BYTES {
            self.close_message();
        }
    }

    /// Queues this node's current list. The items that belong to it follow.
    pub fn queue_list(&mut self, list: &List, now: Nanos) {
        let entries =
            list.entries(now).map(|(name, run, ago)| (name.to_string(), run.number, run.ended, ago.as_secs_ceil()));
        self.queue(&Item::List(entries.collect()));
        self.has_list = true;
    }

    /// Lets the next item begin a new message.
    pub fn close_message(&mut self) {
        if !self.items.is_empty() {
            self.full.push_back(std::mem::take(&mut self.items));
        }
    }

    /// Queues an item about a key with this rule.
    pub fn queue_for_key(&mut self, key: KeyId, rule: &Arc<Rule>, about: KeyItem) {
        let rule = self.number_of(rule);
        self.queue(&Item::Key { key: key.to_bytes(), rule, about });
    }

    /// The number of the rule on this link. A new rule is described to the peer first.
    fn number_of(&mut self, rule: &Arc<Rule>) -> u16 {
        // recent rules come first
        if let Some((number, _)) = self.rules.own.iter().find(|(_, known)| Arc::ptr_eq(known, rule)) {
            return *number;
        }
        let number = self.rules.next;
        self.rules.next = (number + 1) % RULES_MAX as u16;
        self.rules.own.push_front((number, Arc::clone(rule)));
        self.rules.own.truncate(RULES_MAX);
        self.queue(&Item::Rule(number, describe(rule)));
        number
    }

    /// Records a rule that the peer describes.
    pub fn learn_rule(&mut self, number: u16, rule: &Describe, catalog: &Catalog) {
        let place = usize::from(number);
        if self.rules.theirs.len() <= place {
            self.rules.theirs.resize(place + 1, None);
        }
        self.rules.theirs[place] = catalog.described(rule);
    }

    /// The rule to which the peer has assigned this number.
    pub fn rule(&self, number: u16) -> Option<Arc<Rule>> {
        self.rules.theirs.get(usize::from(number)).cloned().flatten()
    }

    /// The next message to send, if any: queued items, a confirmation that is due, or a keep-alive after `idle`.
    pub fn next(&mut self, run: u64, now: Now, idle: Nanos) -> Option<Vec<u8>> {
        let items = self.full.pop_front().unwrap_or_else(|| std::mem::take(&mut self.items));
        if items.is_empty() && !self.is_due && now.at.since(self.sent_at) < idle {
            return None;
        }
        let number = if items.is_empty() { 0 } else { self.sent + 1 };
        let bytes = wire::encode(&self.header(run, number, now), &items);
        if number > 0 {
            self.sent = number;
            self.kept.push_back((number, now.at, items));
        }
        self.note_sent(now.at);
        Some(bytes)
    }

    fn header(&self, run: u64, number: u64, now: Now) -> Header {
        let (echo, came) = self.echo;
        Header {
            run,
            to: self.run,
            number,
            taken: self.taken,
            at: now.at.0 / 1000,
            echo: (echo, now.at.since(came).0 / 1000),
            wall: now.wall / 1000,
        }
    }

    fn note_sent(&mut self, now: Nanos) {
        self.messages.0 += 1;
        (self.sent_at, self.is_due) = (now, false);
    }

    /// The messages to send again because the peer has not confirmed them: all of them on a `new` connection, else only
    /// if the confirmation is overdue.
    pub fn resend(&mut self, run: u64, now: Now, new: bool) -> Vec<Vec<u8>> {
        let patience = RESEND_AFTER.max(self.trip.unwrap_or_default().times(4));
        if !new && self.kept.front().is_none_or(|(_, sent, _)| now.at.since(*sent) < patience) {
            return Vec::new();
        }
        self.messages.2 += self.kept.len() as u64;
        let mut kept = std::mem::take(&mut self.kept);
        let again = |(number, sent, items): &mut (u64, Nanos, Vec<u8>)| {
            *sent = now.at;
            wire::encode(&self.header(run, *number, now), items)
        };
        let messages = kept.iter_mut().map(again).collect();
        self.kept = kept;
        messages
    }

    /// Processes the header of a received message. Returns false if its items must not be processed, because they
    /// already were, or because an earlier message is missing.
    pub fn receive(&mut self, header: &Header, now: Now) -> bool {
        self.messages.1 += 1;
        (self.heard, self.spoke) = (now.at, true);
        while self.kept.front().is_some_and(|(number, ..)| *number <= header.taken) {
            self.kept.pop_front();
        }
        self.clock(header, now);
        if header.number == 0 {
            return false;
        }
        self.is_due |= header.number <= self.taken;
        if header.number != self.taken + 1 {
            return false;
        }
        self.taken = header.number;
        true
    }

    /// Measures the round trip and the difference between the wall clocks.
    fn clock(&mut self, header: &Header, now: Now) {
        self.echo = (header.at, now.at);
        let (echo, held) = header.echo;
        if echo == 0 {
            return;
        }
        let trip =
            Nanos((now.at.0 / 1000).saturating_sub(echo).saturating_sub(held).saturating_mul(1000)).max(Nanos(1));
        // the shortest recent one, because longer ones include waiting
        self.trip = Some(self.trip.map_or(trip, |known| trip.min(Nanos(known.0 + known.0 / 16))));
        let theirs = header.wall as f64 / 1e6 + trip.as_secs_f64() / 2.0;
        let offset = theirs - now.wall as f64 / 1e9;
        self.clock_offset = Some(self.clock_offset.map_or(offset, |known| known + (offset - known) / 8.0));
    }

    /// The number of the last message, including those that are still queued.
    pub fn last(&self) -> u64 {
        self.sent + self.full.len() as u64 + u64::from(!self.items.is_empty())
    }

    /// Whether some message up to that number has not been confirmed.
    pub fn awaits(&self, number: u64) -> bool {
        self.sent < number || self.kept.front().is_some_and(|(first, ..)| *first <= number)
    }

    /// The peer has begun another run, so what it sent earlier is void.
    pub fn begin_run(&mut self, run: u64) {
        (self.run, self.list, self.agrees, self.said, self.has_share) = (run, Arc::default(), false, false, false);
    }

    /// Whether it has sent a message recently.
    pub fn is_live(&self, now: Nanos, stale_after: Nanos) -> bool {
        let patience = stale_after.max(self.trip.unwrap_or_default().times(5));
        self.spoke && now.since(self.heard) < patience
    }

    /// Whether the peer may be gone for good, because it is silent and not a member.
    pub fn is_gone(&self, list: &List, now: Nanos, stale_after: Nanos) -> bool {
        !self.is_live(now, stale_after) && !list.has(&self.replica.node, self.run)
    }

    /// How this node sees the peer.
    pub fn view(&self, now: Nanos, stale_after: Nanos) -> PeerView {
        PeerView {
            replica: self.replica.clone(),
            state: match (self.trip.is_some(), self.is_live(now, stale_after)) {
                (false, _) => PeerState::Joining,
                (true, true) => PeerState::Alive,
                (true, false) => PeerState::Silent,
            },
            round_trip: self.trip,
            news_age: self.spoke.then(|| now.since(self.heard)),
            clock_offset: self.clock_offset,
            frames_sent: self.messages.0,
            frames_received: self.messages.1,
            frames_lost: self.messages.2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(name: &str) -> Link {
        Link::new(Slot(1), ReplicaId { node: name.into(), incarnation: 1 }, 1, Nanos::ZERO)
    }

    fn queue(link: &mut Link, n: u64, ms: u64) -> Option<Vec<u8>> {
        link.queue(&Item::List(vec![("n".to_owned(), n, false, 0)]));
        link.next(1, Now::at(Nanos::from_millis(ms)), Nanos::SECOND)
    }

    /// The numbers in the messages that a link accepts.
    fn heard(link: &mut Link, messages: &[Vec<u8>], ms: u64) -> Vec<u64> {
        let mut heard = Vec::new();
        for bytes in messages {
            let (header, words) = wire::decode(bytes).expect("a message");
            if link.receive(&header, Now::at(Nanos::from_millis(ms))) {
                heard.extend(words.flatten().map(|word| match word {
                    Item::List(runs) => runs[0].1,
                    other => panic!("{other:?}"),
                }));
            }
        }
        heard
    }

    #[test]
    fn messages_lost_with_a_connection_are_resent_in_order_and_accepted_once() {
        let (mut to_b, mut to_a) = (link("b"), link("a"));
        let messages: Vec<Vec<u8>> = (1..=4).filter_map(|n| queue(&mut to_b, n, n)).collect();
        assert_eq!(messages.len(), 4);
        // the second message is lost, so later ones are not accepted yet
        assert_eq!(heard(&mut to_a, &[messages[0].clone(), messages[2].clone()], 5), [1]);
        assert!(to_b.resend(1, Now::at(Nanos::from_millis(500)), false).is_empty(), "it may still be in transit");
        let again = to_b.resend(1, Now::at(Nanos::from_millis(500)), true);
        assert_eq!(heard(&mut to_a, &again, 501), [2, 3, 4]);
        assert_eq!(heard(&mut to_a, &messages, 502), [0; 0]);

        // the peer's next message confirms them
        assert!(to_b.awaits(4));
        let answer = to_a.next(1, Now::at(Nanos::from_millis(503)), Nanos::SECOND).expect("a confirmation is due");
        assert_eq!(heard(&mut to_b, &[answer], 504), [0; 0]);
        assert!(!to_b.awaits(4) && to_b.resend(1, Now::at(Nanos::from_secs(9)), true).is_empty());
    }
}
