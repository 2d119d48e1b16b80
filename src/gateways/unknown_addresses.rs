//! Remembers the rules that need their clients' addresses, and whose gateway does not tell them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long a rule is reported after such a request, and the least time between two log lines about it.
const PERIOD: Duration = Duration::from_secs(300);

/// For each such rule, when it was last logged and when it last had such a request.
#[derive(Debug, Default)]
pub struct UnknownAddresses(Mutex<BTreeMap<String, (Instant, Instant)>>);

impl UnknownAddresses {
    /// Records a request without an address. Returns whether it is time to log it.
    pub fn note(&self, rule: &str, now: Instant) -> bool {
        let mut rules = self.0.lock();
        match rules.get_mut(rule).filter(|(logged, _)| now.duration_since(*logged) < PERIOD) {
            Some((_, seen)) => {
                *seen = now;
                false
            }
            None => {
                rules.insert(rule.to_owned(), (now, now));
                true
            }
        }
    }

    /// The rules that had such a request lately.
    pub fn rules(&self, now: Instant) -> Vec<String> {
        let mut rules = self.0.lock();
        rules.retain(|_, (_, seen)| now.duration_since(*seen) < PERIOD);
        rules.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_logged_once_a_period_and_reported_for_one() {
        let (unknown, start) = (UnknownAddresses::default(), Instant::now());
        let logged = [0, 1, 2, 3].map(|halves| unknown.note("web", start + PERIOD / 2 * halves));
        assert_eq!(logged, [true, false, true, false]);
        assert_eq!(unknown.rules(start + PERIOD * 2), ["web"]);
        assert!(unknown.rules(start + PERIOD / 2 * 5).is_empty());
    }
}
