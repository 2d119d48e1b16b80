//! Remembers which errors have occurred lately, for `spillgate doctor`, and limits how often the log names each.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long an error is reported after it has occurred, and the least time between two log lines about it.
const PERIOD: Duration = Duration::from_secs(300);
/// The most names that are kept. Callers may choose the names, so their number needs a bound.
const NAMES_MAX: usize = 32;

/// For each name, when it was last logged and when it last occurred.
#[derive(Debug, Default)]
pub struct RecentErrors(Mutex<BTreeMap<String, (Instant, Instant)>>);

impl RecentErrors {
    /// Records an error. Returns whether it is time to log it. While too many names are recent, a new one is ignored.
    pub fn note(&self, name: &str, now: Instant) -> bool {
        let mut names = self.0.lock();
        match names.get_mut(name).filter(|(logged, _)| now.duration_since(*logged) < PERIOD) {
            Some((_, seen)) => {
                *seen = now;
                false
            }
            None => {
                names.retain(|other, (_, seen)| other != name && now.duration_since(*seen) < PERIOD);
                let has_room = names.len() < NAMES_MAX;
                if has_room {
                    names.insert(name.to_owned(), (now, now));
                }
                has_room
            }
        }
    }

    /// The names of the errors that have occurred lately.
    pub fn names(&self, now: Instant) -> Vec<String> {
        let mut names = self.0.lock();
        names.retain(|_, (_, seen)| now.duration_since(*seen) < PERIOD);
        names.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_logged_once_per_period_and_reported_for_one_period() {
        let (recent, start) = (RecentErrors::default(), Instant::now());
        let logged = [0, 1, 2, 3].map(|halves| recent.note("web", start + PERIOD / 2 * halves));
        assert_eq!(logged, [true, false, true, false]);
        assert_eq!(recent.names(start + PERIOD * 2), ["web"]);
        assert!(recent.names(start + PERIOD / 2 * 5).is_empty());
    }

    #[test]
    fn names_beyond_the_bound_are_ignored_until_there_is_room() {
        let (recent, start) = (RecentErrors::default(), Instant::now());
        assert_eq!((0..1000).filter(|n| recent.note(&n.to_string(), start)).count(), NAMES_MAX);
        assert!(recent.note("web", start + PERIOD));
        assert_eq!(recent.names(start + PERIOD), ["web"]);
    }
}
