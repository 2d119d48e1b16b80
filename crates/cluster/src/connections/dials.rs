//! Remembers for each address whether it is being dialed, why the last dial failed, and when it may be dialed again.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::refusal::{DialFailure, Refusal};

const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The longest backoff. It is so short that a node that starts again is dialed while it still waits for others.
const BACKOFF_MAX: Duration = Duration::from_secs(3);
/// How long an address isn't dialed again after a successful dial, and after this node has met itself there
/// (`BACKOFF_SELF`).
const BACKOFF_DIALED: Duration = Duration::from_secs(1);
const BACKOFF_SELF: Duration = Duration::from_secs(60);
/// For how many addresses the last dial is remembered.
const DIALS_MAX: usize = 4096;

/// The last dial to each address.
#[derive(Default)]
pub(crate) struct Dials {
    by_address: Mutex<HashMap<SocketAddr, Dial>>,
    /// Signals the end of a dial.
    ended: Notify,
}

#[derive(Default)]
struct Dial {
    under_way: bool,
    failures: u32,
    not_before: Option<Instant>,
    /// Why the last finished dial failed.
    unreached: Option<DialFailure>,
    /// The advertised address of the node that the last successful dial reached.
    advertised: Option<SocketAddr>,
}

impl Dials {
    /// Begins a dial. Returns `false` if one is in progress, if the last one was too recent, or if too many addresses
    /// are remembered.
    pub(crate) fn begin(&self, address: SocketAddr, now: Instant) -> bool {
        let mut dials = self.by_address.lock();
        if dials.len() >= DIALS_MAX {
            dials.retain(|_, dial| dial.under_way || dial.not_before.is_some_and(|at| at > now));
            if dials.len() >= DIALS_MAX {
                return false;
            }
        }
        let dial = dials.entry(address).or_default();
        if dial.under_way || dial.not_before.is_some_and(|at| at > now) {
            return false;
        }
        dial.under_way = true;
        true
    }

    /// Ends a dial. `outcome` is the address that the node there advertises, or why the dial failed.
    pub(crate) fn end(&self, address: SocketAddr, outcome: Result<SocketAddr, &Refusal>, now: Instant) {
        let mut dials = self.by_address.lock();
        let dial = dials.entry(address).or_default();
        dial.unreached = outcome.err().map(DialFailure::from);
        let backoff = match outcome {
            Ok(advertised) => {
                dial.failures = 0;
                dial.advertised = Some(advertised);
                BACKOFF_DIALED
            }
            Err(Refusal::Myself | Refusal::Virtual) => BACKOFF_SELF,
            Err(_) => {
                dial.failures = (dial.failures + 1).min(16);
                let doubled = BACKOFF_MIN.saturating_mul(1 << dial.failures.min(6)).min(BACKOFF_MAX);
                doubled.mul_f64(rand::random_range(0.5..1.0))
            }
        };
        dial.under_way = false;
        dial.not_before = Some(now + backoff);
        self.ended.notify_waiters();
    }

    /// Notes that `address` has led from another port to the node that advertises `advertised`.
    pub(crate) fn note_probe(&self, address: SocketAddr, advertised: SocketAddr) {
        if let Some(dial) = self.by_address.lock().get_mut(&address) {
            dial.advertised = Some(advertised);
            dial.unreached.take_if(|failure| advertised != address && !matches!(failure, DialFailure::Refused(_)));
        }
    }

    /// Waits until no dial to one of the addresses is in progress.
    pub(crate) async fn ended(&self, addresses: &[SocketAddr]) {
        loop {
            let ended = self.ended.notified();
            if !addresses.iter().any(|address| self.is_under_way(*address)) {
                return;
            }
            ended.await;
        }
    }

    /// Returns whether a dial to the address is in progress. It ends when it fails or when its connection is
    /// registered.
    pub(crate) fn is_under_way(&self, address: SocketAddr) -> bool {
        self.by_address.lock().get(&address).is_some_and(|dial| dial.under_way)
    }

    /// Returns how many dials are in progress.
    pub(crate) fn under_way(&self) -> usize {
        self.by_address.lock().values().filter(|dial| dial.under_way).count()
    }

    /// Returns why the last finished dial to the address failed.
    pub(crate) fn last_failure(&self, address: SocketAddr) -> Option<DialFailure> {
        self.by_address.lock().get(&address)?.unreached.clone()
    }

    /// Returns the advertised address of the node that the last successful dial of `address` reached.
    pub(crate) fn advertised_at(&self, address: SocketAddr) -> Option<SocketAddr> {
        self.by_address.lock().get(&address)?.advertised
    }

    #[cfg(test)]
    pub(crate) fn backoff(&self, address: SocketAddr) -> Duration {
        let not_before = self.by_address.lock().get(&address).and_then(|dial| dial.not_before);
        not_before.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()))
    }
}
