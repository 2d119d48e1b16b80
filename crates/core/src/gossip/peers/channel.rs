//! Numbered messages to one peer.
//!
//! Messages are processed once, in order. The transport keeps the order and repeats lost packets, but messages get lost
//! when a connection breaks. So each message is kept until the peer has confirmed it. It is sent again on a new
//! connection, or when the peer has received a later message without it.
//!
//! A peer is silent if it leaves a message without a response. A message with items always gets one. Otherwise a node
//! sends probes, see [`Probing`].

use std::collections::VecDeque;

use crate::cluster::view::{PeerState, PeerView, ReplicaId};
use crate::cluster::wire::{self, Header, Item, MESSAGE_BYTES, Reports};
use crate::model::time::{Instant, Nanos, Now, WallClock};

/// The longest time between two probes of a peer that does not respond, unless the cluster is large.
const PAUSE_MAX: Nanos = Nanos::SECOND;
/// The largest error of a measured time that results from headers having only whole microseconds.
const ROUNDING: Nanos = Nanos(4000);

/// How often a channel without items sends a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probing {
    /// The interval while this node owes the peer a response.
    pub waiting: Nanos,
    /// The interval while neither side waits for a response.
    pub resting: Nanos,
}

impl Probing {
    /// Whether the peer is probed all the time.
    pub fn is_constant(self) -> bool {
        self.resting == self.waiting
    }
}

/// The messages between this node and one peer.
#[derive(Debug, Default)]
pub struct Channel {
    /// When the peer's last message arrived.
    heard: Option<Instant>,
    /// Since when this node has waited for the peer's next message.
    awaited: Option<Instant>,
    /// Whether the peer waits for a message.
    owes_response: bool,
    /// The shortest recent round trip.
    trip: Option<Nanos>,
    /// This node's estimate of the peer's wall clock.
    wall: Option<WallClock>,
    /// The numbers of messages that were sent, received, and sent again.
    messages_sent: u64,
    messages_received: u64,
    messages_resent: u64,
    /// Encoded items that wait to be sent. The complete messages in `full` go first.
    items: Vec<u8>,
    full: VecDeque<Vec<u8>>,
    /// Whether to send a message at once, even without items.
    is_due: bool,
    sent_at: Instant,
    /// The numbers of the last message sent and of the last one processed.
    sent: u64,
    taken: u64,
    /// Messages that the peer has not confirmed: number, when last sent, items.
    kept: VecDeque<(u64, Instant, Vec<u8>)>,
    /// How many messages at the end of `kept` have to be sent again.
    lost: usize,
    /// The bytes in `items`, `full` and `kept`.
    backlog: usize,
    /// The timestamp in the peer's last message, and when that message arrived.
    echo: (u64, Instant),
}

const fn micros(time: Nanos) -> u64 {
    time.0 / 1000
}

impl Channel {
    /// Queues an item.
    pub fn queue(&mut self, item: &Item) {
        let before = self.items.len();
        wire::append_item(item, &mut self.items);
        self.backlog += self.items.len() - before;
        if self.items.len() >= MESSAGE_BYTES {
            self.full.push_back(std::mem::take(&mut self.items));
        }
    }

    /// The number of the message that will have the next queued item.
    pub fn open_message(&self) -> u64 {
        self.sent + self.full.len() as u64 + 1
    }

    /// Whether the peer has confirmed the message with that number.
    pub fn is_confirmed(&self, number: u64) -> bool {
        number + self.kept.len() as u64 <= self.sent
    }

    /// The bytes of the items that the peer has not confirmed.
    pub const fn backlog(&self) -> usize {
        self.backlog
    }

    /// The shortest recent round trip.
    pub const fn trip(&self) -> Option<Nanos> {
        self.trip
    }

    /// The peer's wall clock. `None` before the first round trip.
    pub const fn wall(&self) -> Option<WallClock> {
        self.wall
    }

    /// When the peer's last message arrived.
    pub const fn heard(&self) -> Option<Instant> {
        self.heard
    }

    /// Since when the peer has left a message without a response.
    pub const fn awaited(&self) -> Option<Instant> {
        self.awaited
    }

    /// Probes the peer until it responds.
    pub fn probe(&mut self, now: Instant) {
        self.awaited.get_or_insert(now);
    }

    /// Whether this node waits for a response or a confirmation from the peer.
    fn is_waiting(&self) -> bool {
        self.awaited.is_some() || !self.kept.is_empty()
    }

    /// Whether neither side waits for the other. A probe that was sent at `last_tick` may still be unanswered.
    pub fn is_quiet(&self, last_tick: Instant) -> bool {
        let owes_message = self.owes_response || self.is_due;
        let awaits_peer = !self.kept.is_empty() || self.awaited.is_some_and(|at| at != last_tick);
        !owes_message && !awaits_peer
    }

    /// Whether items wait to be sent.
    pub fn has_items(&self) -> bool {
        !self.items.is_empty() || !self.full.is_empty()
    }

    /// Whether a message must not wait for the next tick.
    pub const fn is_due(&self) -> bool {
        self.is_due || self.lost > 0
    }

    /// Sends a message at once, even without items.
    pub const fn flush_soon(&mut self) {
        self.is_due = true;
    }

    /// Makes an owed response due at once if this node has sent nothing for twice `probing.waiting`. On an idle link,
    /// no other message would carry the response soon.
    pub fn respond_if_idle(&mut self, now: Instant, probing: Probing) {
        let has_rested = now.since(self.sent_at) >= probing.waiting.times(2);
        if self.owes_response && has_rested {
            self.is_due = true;
        }
    }

    /// Sends all messages again that the peer has not confirmed.
    pub fn resend(&mut self) {
        self.lost = self.kept.len();
    }

    /// Drops all items that the peer has not confirmed. Returns the number of unconfirmed messages, which
    /// [`Self::resume`] needs.
    pub fn suspend(&mut self) -> u64 {
        self.items = Vec::new();
        self.full = VecDeque::new();
        self.lost = 0;
        self.backlog = 0;
        std::mem::take(&mut self.kept).len() as u64
    }

    /// Undoes [`Self::suspend`]: queues an empty message in place of each of the `unconfirmed` ones.
    ///
    /// The peer processes messages only in order, so it would wait forever for a missing number.
    pub fn resume(&mut self, unconfirmed: u64) {
        self.kept = (self.sent + 1 - unconfirmed..=self.sent).map(|n| (n, Instant::START, Vec::new())).collect();
        self.resend();
    }

    /// Whether [`Self::next`] has a message: items, a response or a probe.
    pub fn has_next(&self, now: Instant, probing: Probing) -> bool {
        self.is_due() || self.has_items() || now.since(self.sent_at) >= self.pause(probing)
    }

    /// The time from the last message to the next one without items.
    fn pause(&self, probing: Probing) -> Nanos {
        if self.owes_response || probing.is_constant() {
            return probing.waiting;
        }
        // The longer the peer is silent, the less often it is probed. Otherwise the probes would further slow down
        // peers that are only overloaded.
        let oldest = self.kept.front().map(|(_, sent, _)| *sent).into_iter().chain(self.awaited).min();
        let Some(oldest) = oldest else { return probing.resting };
        let waited = self.sent_at.since(oldest).min(PAUSE_MAX).max(probing.waiting.times(4));
        // The bounds grow with the cluster, because more peers can be slow at once.
        waited.clamp(Nanos(probing.resting.0 / 4), probing.resting)
    }

    /// The next message to send. `now` has the wall clock of this machine.
    pub fn next(&mut self, reports: Reports, probing: Probing, now: Now) -> Vec<u8> {
        let (echo, came) = self.echo;
        let at = micros(now.at.since_start());
        let echo = (echo, micros(now.at.since(came)));
        // One probe and its response show both ends that an idle link works. So in a large cluster, a response is not a
        // probe itself.
        let is_only_response = self.owes_response && !probing.is_constant();
        let is_turn = now.at.since(self.sent_at) >= probing.resting && !is_only_response;
        let is_probe = self.is_waiting() || self.backlog > 0 || is_turn;
        let header = Header { number: 0, taken: self.taken, is_probe, at, echo, wall: now.wall / 1000, reports };

        if is_probe {
            // If both ends probe all the time, the peer's next message is due one interval after its last. So the wait
            // for it counts from up to one interval ago.
            let expected = if probing.is_constant() { now.at.minus(probing.waiting) } else { now.at };
            self.probe(expected.max(self.heard.unwrap_or(now.at)));
        }

        self.sent_at = now.at;
        self.is_due = false;
        self.owes_response = false;
        self.messages_sent += 1;

        if self.lost > 0 {
            self.messages_resent += 1;
        } else {
            let items = self.full.pop_front().unwrap_or_else(|| std::mem::take(&mut self.items));
            if items.is_empty() {
                return wire::encode(&header, &[]);
            }
            self.sent += 1;
            self.lost = 1;
            self.kept.push_back((self.sent, now.at, items));
        }

        debug_assert!(self.lost <= self.kept.len(), "only kept messages are sent again");
        let index = self.kept.len() - self.lost;
        self.lost -= 1;
        let (number, sent, items) = &mut self.kept[index];
        *sent = now.at;
        wire::encode(&Header { number: *number, ..header }, items)
    }

    /// Processes the header of a received message. Returns false if the message's items must not be processed, because
    /// they have been processed before, or because an earlier message is missing. `now` has the wall clock of this
    /// machine.
    pub fn receive(&mut self, header: &Header, now: Now) -> bool {
        self.messages_received += 1;
        self.heard = Some(now.at);
        self.awaited = None;
        self.owes_response |= header.is_probe || header.number > 0;
        while let Some((.., items)) = self.kept.pop_front_if(|(number, ..)| *number <= header.taken) {
            self.backlog -= items.len();
        }
        self.lost = self.lost.min(self.kept.len());
        let is_overtaken = self.kept.front().is_some_and(|(_, sent, _)| micros(sent.since_start()) < header.echo.0);
        if is_overtaken {
            self.resend();
        }
        self.measure(header, now);
        let is_repeated = (1..=self.taken).contains(&header.number);
        self.is_due |= is_repeated;
        let is_next = header.number == self.taken + 1;
        if is_next {
            self.taken += 1;
        }
        is_next
    }

    /// Measures the round trip and the peer's wall clock.
    fn measure(&mut self, header: &Header, now: Now) {
        self.echo = (header.at, now.at);
        let (echo, held) = header.echo;
        if echo == 0 {
            return;
        }
        let trip = micros(now.at.since_start()).saturating_sub(echo).saturating_sub(held);
        let trip = Nanos(trip.saturating_mul(1000).max(1));
        // The shortest recent round trip is kept, because longer ones include time in queues. The value may rise by a
        // sixteenth with each message, so that it follows a path that has become slower.
        self.trip = Some(self.trip.map_or(trip, |known| trip.min(Nanos(known.0 + known.0 / 16))));
        // The message was under way for at most this round trip, which gives a range for the peer's clock. An estimate
        // within the range is kept. So a late message does not change the estimate, but a jump of the clock does.
        let after = |time: Nanos| WallClock::of(Now { wall: Nanos(header.wall).times(1000).plus(time).0, ..now });
        let possible = after(Nanos::ZERO)..=after(trip.plus(ROUNDING));
        let known = [Some(WallClock::of(now)), self.wall].into_iter().flatten().find(|wall| possible.contains(wall));
        self.wall = Some(known.unwrap_or_else(|| after(Nanos(trip.0 / 2))));
    }

    /// Whether the peer responds. False before its first message, and once it has left a message unanswered for
    /// `stale_after`, or for five round trips if that is longer.
    pub fn is_live(&self, now: Instant, stale_after: Nanos) -> bool {
        self.heard.is_some() && self.awaited.is_none_or(|since| now.since(since) < self.response_timeout(stale_after))
    }

    /// For how long the peer may leave a message unanswered before it counts as silent.
    pub fn response_timeout(&self, stale_after: Nanos) -> Nanos {
        stale_after.max(self.trip.unwrap_or_default().times(5))
    }

    /// Excludes `pause` from the peer's silence. This process was paused for that long, so it could not hear the peer.
    pub fn excuse_silence(&mut self, pause: Nanos) {
        self.awaited = self.awaited.map(|since| since.plus(pause));
    }

    /// How this node sees the peer, without the offset of its clock.
    pub fn view(&self, replica: ReplicaId, now: Instant, stale_after: Nanos, probing: Probing) -> PeerView {
        let unheard_since = |heard| if probing.is_constant() { heard } else { self.awaited.unwrap_or(now) };
        let state = if self.trip.is_none() {
            PeerState::Joining
        } else if self.is_live(now, stale_after) {
            PeerState::Alive
        } else {
            PeerState::Silent
        };
        PeerView {
            replica,
            state,
            round_trip: self.trip,
            update_age: self.heard.map(|heard| now.since(unheard_since(heard))),
            clock_offset: None,
            frames_sent: self.messages_sent,
            frames_received: self.messages_received,
            frames_lost: self.messages_resent,
            revision: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Now {
        Now::at(Nanos::from_millis(ms))
    }

    /// The messages that a channel sends at that time.
    fn sent(channel: &mut Channel, ms: u64) -> Vec<Vec<u8>> {
        let probing = Probing { waiting: Nanos::from_millis(50), resting: Nanos::from_secs(4) };
        let next = || channel.has_next(at(ms).at, probing).then(|| channel.next(Reports::default(), probing, at(ms)));
        std::iter::from_fn(next).collect()
    }

    fn queue(channel: &mut Channel, n: u32) -> Vec<u8> {
        channel.queue(&Item::AskCopy(n));
        sent(channel, n.into()).remove(0)
    }

    /// The numbers in the messages that a channel accepts.
    fn heard(channel: &mut Channel, messages: &[Vec<u8>], ms: u64) -> Vec<u32> {
        let mut heard = Vec::new();
        for bytes in messages {
            let (header, items) = wire::decode(bytes).expect("a message");
            if channel.receive(&header, at(ms)) {
                heard.extend(items.flatten().map(|item| if let Item::AskCopy(n) = item { n } else { 0 }));
            }
        }
        heard
    }

    #[test]
    fn lost_messages_are_resent_in_order_and_accepted_once() {
        let (mut to_b, mut to_a) = (Channel::default(), Channel::default());
        let messages: Vec<Vec<u8>> = (1..=4).map(|n| queue(&mut to_b, n)).collect();
        // the second message is lost, so later ones are not accepted yet
        assert_eq!(heard(&mut to_a, &[messages[0].clone(), messages[2].clone()], 5), [1]);
        let response = sent(&mut to_a, 60);
        heard(&mut to_b, &response, 61);
        let again = sent(&mut to_b, 61);
        heard(&mut to_b, &response, 62);
        assert!(sent(&mut to_b, 62).is_empty(), "the same loss is mended once");
        assert_eq!(heard(&mut to_a, &again, 63), [2, 3, 4]);
        assert_eq!(heard(&mut to_a, &messages, 64), [0; 0]);
        assert!(to_b.backlog() > 0);
        heard(&mut to_b, &sent(&mut to_a, 65), 66);
        assert_eq!(to_b.backlog(), 0);
    }

    #[test]
    fn messages_that_are_only_slow_are_not_resent() {
        let (mut to_b, mut to_a) = (Channel::default(), Channel::default());
        let first = queue(&mut to_b, 1);
        (2..10).for_each(|n| _ = queue(&mut to_b, n));
        heard(&mut to_a, &[first], 10);
        let mut probes = 0;
        for ms in (100..10_000).step_by(100) {
            to_a.flush_soon();
            heard(&mut to_b, &sent(&mut to_a, ms), ms);
            probes += sent(&mut to_b, ms).len();
        }
        assert_eq!((to_b.messages_resent, probes), (0, 9), "only probes, and only one a second");
    }
}
