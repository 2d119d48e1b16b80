//! Congestion control: how many bytes may be in flight on a connection.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, CubicConfig};

/// A peer that acknowledges nothing for this time is cut off rather than congested, because acknowledgements arrive
/// within 25 ms plus a round trip. If `CUT_OFF_TRIPS` round trips take longer, they count instead.
const CUT_OFF: Duration = Duration::from_millis(200);
const CUT_OFF_TRIPS: u32 = 3;
/// The window while a peer is cut off. It holds a full packet per gossip tick until the connection times out.
const CUT_OFF_BYTES: u64 = 1 << 20;

/// The first window. A starting node fetches megabytes, and each doubling of the window takes a round trip.
const INITIAL_BYTES: u64 = 48 << 10;

/// Cubic, but gossip continues while a peer acknowledges nothing.
///
/// During a network partition nothing is acknowledged, so the window fills within about a second. QUIC then sends only
/// probes, and doubles the time between them. After a partition of three seconds, the next probe can take up to three
/// more seconds, and the peers hear nothing from each other until then. Gossip is only about one packet per tick, so it
/// needs no window to limit it, and its first packet that arrives ends the silence.
///
/// The first acknowledgement after a partition may be for a packet from before it. QUIC then takes the whole partition for
/// a round trip, and paces one window per such round trip. So the window stays open for that long again, while new
/// acknowledgements correct the estimate.
///
/// If packets are lost while others are acknowledged, which is what congestion looks like, Cubic alone decides. But it hears
/// of no loss until its window has doubled once. A packet is often lost around the handshake, and that would end the slow
/// start. The window would then grow by only a packet in each round trip, and 8 MB would take 11 s at a distance of 80 ms.
pub(crate) struct CubicUnlessCutOff(CubicConfig);

impl CubicUnlessCutOff {
    pub(crate) fn config() -> Arc<Self> {
        let mut cubic = CubicConfig::default();
        cubic.initial_window(INITIAL_BYTES);
        Arc::new(Self(cubic))
    }
}

impl ControllerFactory for CubicUnlessCutOff {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let cubic = Arc::new(self.0.clone()).build(now, current_mtu);
        Box::new(Window {
            cubic,
            unconfirmed_since: None,
            cut_off_after: CUT_OFF,
            cut_off: false,
            recovers_at: None,
            has_grown: false,
        })
    }
}

struct Window {
    cubic: Box<dyn Controller>,
    /// When the first packet after the last acknowledgement was sent.
    unconfirmed_since: Option<Instant>,
    cut_off_after: Duration,
    cut_off: bool,
    /// Until when the window stays open after the peer was cut off.
    recovers_at: Option<Instant>,
    /// Whether Cubic's window has ever doubled.
    has_grown: bool,
}

impl Window {
    /// Notes that the peer has acknowledged a packet that was `sent` at that time.
    fn confirm(&mut self, now: Instant, sent: Instant) {
        if std::mem::take(&mut self.cut_off) {
            self.recovers_at = Some(now + now.saturating_duration_since(sent));
        }
        self.recovers_at.take_if(|at| now >= *at);
        self.unconfirmed_since = None;
    }
}

impl Controller for Window {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        let since = *self.unconfirmed_since.get_or_insert(now);
        self.cut_off = now.saturating_duration_since(since) > self.cut_off_after;
        self.cubic.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &quinn_proto::RttEstimator) {
        self.confirm(now, sent);
        self.cut_off_after = CUT_OFF.max(rtt.get() * CUT_OFF_TRIPS);
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest_packet_num_acked: Option<u64>) {
        self.cubic.on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent_congestion: bool, lost_bytes: u64) {
        self.has_grown |= self.cubic.window() >= 2 * INITIAL_BYTES;
        if self.has_grown {
            self.cubic.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        let window = self.cubic.window();
        if self.cut_off || self.recovers_at.is_some() { window.max(CUT_OFF_BYTES) } else { window }
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { cubic: self.cubic.clone_box(), ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATAGRAM: u16 = 1200;

    #[test]
    fn the_window_opens_only_when_nothing_is_confirmed_for_long() {
        let start = Instant::now();
        let mut window = CubicUnlessCutOff::config().build(start, DATAGRAM);
        let cubic = Arc::new(CubicUnlessCutOff::config().0.clone()).build(start, DATAGRAM);
        for (packet, at) in [Duration::ZERO, CUT_OFF / 2, CUT_OFF].into_iter().enumerate() {
            window.on_sent(start + at, u64::from(DATAGRAM), packet as u64);
            assert_eq!(window.window(), cubic.window());
        }
        window.on_sent(start + CUT_OFF + Duration::from_millis(1), u64::from(DATAGRAM), 3);
        assert_eq!((window.window(), window.clone_box().window()), (CUT_OFF_BYTES, CUT_OFF_BYTES));
        assert_eq!(window.initial_window(), cubic.initial_window());
    }

    #[test]
    fn a_loss_shrinks_only_a_window_that_has_grown() {
        for (bytes, shrinks) in [(INITIAL_BYTES, false), (2 * INITIAL_BYTES, true)] {
            let now = Instant::now();
            let mut cubic = CubicConfig::default();
            cubic.initial_window(bytes);
            let mut window = Arc::new(CubicUnlessCutOff(cubic)).build(now, DATAGRAM);
            window.on_congestion_event(now, now, false, DATAGRAM.into());
            assert_eq!(window.window() < bytes, shrinks);
        }
    }

    #[test]
    fn an_acknowledgement_from_before_a_partition_leaves_the_window_open_for_as_long_again() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let built = CubicUnlessCutOff::config().build(start, DATAGRAM);
        let mut window = *built.into_any().downcast::<Window>().unwrap();
        (0..=3).for_each(|second| window.on_sent(at(second), u64::from(DATAGRAM), second));
        for (now, sent, is_open) in [(3, 0, true), (5, 4, true), (6, 5, false)] {
            window.confirm(at(now), at(sent));
            assert_eq!(window.window() == CUT_OFF_BYTES, is_open, "after {now} s");
        }
    }
}
