//! Limits how often the log mentions the same address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The log mentions an address at most once per minute, and at most this many addresses are remembered at a time. An
/// attacker who uses many addresses can only silence the log.
const PERIOD: Duration = Duration::from_secs(60);
const ADDRESSES_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct LogThrottle(Mutex<HashMap<IpAddr, Instant>>);

impl LogThrottle {
    pub(crate) fn may(&self, address: IpAddr, now: Instant) -> bool {
        let mut said = self.0.lock();
        if said.get(&address).is_some_and(|at| now.duration_since(*at) < PERIOD) {
            return false;
        }
        if said.len() >= ADDRESSES_MAX {
            said.retain(|_, at| now.duration_since(*at) < PERIOD);
        }
        if said.len() >= ADDRESSES_MAX {
            return false;
        }
        said.insert(address, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_throttle_logs_an_address_once_a_minute_and_is_bounded() {
        let (throttle, start) = (LogThrottle::default(), Instant::now());
        let address = |n: u32| IpAddr::from(n.to_be_bytes());
        assert!(throttle.may(address(1), start));
        assert!(!throttle.may(address(1), start + PERIOD - Duration::from_nanos(1)));
        assert!(throttle.may(address(1), start + PERIOD));
        let later = start + PERIOD;
        let allowed = (2..5000).filter(|n| throttle.may(address(*n), later)).count();
        assert_eq!(allowed, ADDRESSES_MAX - 1);
        assert!(throttle.may(address(6000), later + PERIOD));
    }
}
