//! The configured limits with their tallies, and the description of rules for peers and snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};

use super::limits::Limits;
use super::rate::Rate;
use super::rule::{Accuracy, Algorithm, Origin, Rule, RuleSpec};
use crate::key::fnv;
use crate::time::Nanos;

/// The index of a limit's tally. Reloads don't change it.
pub type TallyId = u16;

/// Identifies a limit at all nodes, whatever its rule: a hash of its name and origin.
pub type LimitId = u64;

impl Rule {
    /// The id of the rule's limit.
    #[must_use]
    pub fn limit_id(&self) -> LimitId {
        fnv(u64::from(self.origin() == Origin::Inline) << 63, self.limit().bytes())
    }
}

/// The tally of all limits that this node has not configured.
pub const TALLY_OTHER: TallyId = 0;
/// The name of that tally.
pub const TALLY_OTHER_NAME: &str = "(other)";

/// A rule, as described to nodes that may not have configured it.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Describe {
    /// The limit's name.
    pub limit: String,
    /// Whether the rule came with a request.
    pub inline: bool,
    /// 0 token bucket, 1 leaky bucket, 2 fixed window, 3 sliding window, 4 expiring counter, 6 concurrency.
    pub algorithm: u8,
    /// Tokens a period.
    pub tokens: u64,
    /// Nanoseconds a period.
    pub period: u64,
    /// Capacity in tokens.
    pub capacity: u64,
    /// 0 strict, 1 bounded, 2 gossip.
    pub accuracy: u8,
    /// The `max_overshoot` of `bounded`, in millionths.
    pub overshoot_ppm: u32,
}

/// The configured limits, and the tally of each.
#[derive(Clone, Debug)]
pub struct Catalog {
    /// The configured limits.
    pub limits: Arc<Limits>,
    tallies: BTreeMap<String, TallyId>,
    names: Vec<String>,
}

impl Catalog {
    /// A catalog of these limits.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        let empty = Self { limits: Arc::default(), tallies: BTreeMap::new(), names: vec![TALLY_OTHER_NAME.to_owned()] };
        empty.replaced(limits)
    }

    /// Replaces the limits. Limits that stay keep their tallies, and no tally is reused.
    #[must_use]
    pub fn replaced(&self, limits: Limits) -> Self {
        let mut next = self.clone();
        for (name, _) in limits.iter() {
            // after this many names in one process, further limits share a tally
            let Ok(id) = TallyId::try_from(next.names.len()) else { break };
            if !next.tallies.contains_key(name) {
                next.tallies.insert(name.to_owned(), id);
                next.names.push(name.to_owned());
            }
        }
        next.limits = Arc::new(limits);
        next
    }

    /// Names by [`TallyId`].
    #[must_use]
    pub fn tally_names(&self) -> &[String] {
        &self.names
    }

    /// The tally of `rule`.
    #[must_use]
    pub fn tally(&self, rule: &Rule) -> TallyId {
        match rule.origin() {
            Origin::Configured => self.tallies.get(rule.limit()).copied().unwrap_or(TALLY_OTHER),
            Origin::Inline => TALLY_OTHER,
        }
    }

    /// The rule that a peer describes. If this node has configured the limit too, its own settings apply where the peer
    /// sends none. `None` if the description is invalid.
    #[must_use]
    pub fn described(&self, describe: &Describe) -> Option<Arc<Rule>> {
        let origin = if describe.inline { Origin::Inline } else { Origin::Configured };
        let own = self.limits.find(&describe.limit).filter(|_| !describe.inline).map(|l| l.rule());
        let algorithm = match describe.algorithm {
            0 => Algorithm::TokenBucket,
            1 => Algorithm::LeakyBucket,
            2 => Algorithm::FixedWindow,
            3 => Algorithm::SlidingWindow,
            4 => Algorithm::ExpiringCounter,
            6 => Algorithm::Concurrency,
            _ => return None,
        };
        let rate = match algorithm {
            Algorithm::Concurrency => Rate::at_once(describe.tokens).ok().filter(|rate| !rate.is_blocked())?,
            _ => Rate::new(describe.tokens, Nanos(describe.period)).ok()?,
        };
        // while a limit changes between a rate and a concurrency, its settings don't fit both
        let own = own.filter(|own| own.is_concurrency() == (algorithm == Algorithm::Concurrency));
        if let Some(own) = own
            && (own.algorithm(), own.rate(), own.capacity()) == (algorithm, rate, describe.capacity)
        {
            return Some(Arc::clone(own));
        }
        let mut spec = own.map_or_else(|| RuleSpec::new(algorithm, rate), |own| own.spec().clone());
        spec.algorithm = algorithm;
        spec.rate = rate;
        spec.burst = (!algorithm.windowed()).then_some(describe.capacity);
        if algorithm != Algorithm::LeakyBucket {
            spec.max_delay = None;
        }
        spec.accuracy = match describe.accuracy {
            0 => Accuracy::Strict,
            1 => Accuracy::Bounded { max_overshoot: f64::from(describe.overshoot_ppm) / 1e6 },
            2 => Accuracy::Gossip,
            _ => return None,
        };
        let rule = Rule::new(&describe.limit, origin, spec).ok()?;
        (rule.capacity() == describe.capacity).then(|| Arc::new(rule))
    }
}

/// The description of a rule for peers and snapshots.
#[must_use]
pub fn describe(rule: &Rule) -> Describe {
    let (accuracy, overshoot) = match rule.spec().accuracy {
        Accuracy::Strict => (0, 0.0),
        Accuracy::Bounded { max_overshoot } => (1, max_overshoot),
        Accuracy::Gossip => (2, 0.0),
    };
    Describe {
        limit: rule.limit().to_owned(),
        inline: rule.origin() == Origin::Inline,
        algorithm: match rule.algorithm() {
            Algorithm::TokenBucket => 0,
            Algorithm::LeakyBucket => 1,
            Algorithm::FixedWindow => 2,
            Algorithm::SlidingWindow => 3,
            Algorithm::ExpiringCounter => 4,
            Algorithm::Concurrency => 6,
        },
        tokens: rule.rate().tokens(),
        period: rule.rate().period().0,
        capacity: rule.capacity(),
        accuracy,
        overshoot_ppm: (overshoot * 1e6) as u32,
    }
}
