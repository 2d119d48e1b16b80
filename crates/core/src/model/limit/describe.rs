//! The description of a rule for peers and snapshots.

use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::anchor::Anchor;
use super::rate::Rate;
use super::rule::{Origin, Rule, RuleSource};
use super::spec::{Accuracy, Algorithm, RuleSpec};
use crate::model::time::Nanos;

/// The algorithms by their numbers.
const ALGORITHMS: [Algorithm; 7] = [
    Algorithm::TokenBucket,
    Algorithm::LeakyBucket,
    Algorithm::FixedWindow,
    Algorithm::SlidingWindow,
    Algorithm::ExpiringCounter,
    Algorithm::CalendarWindow,
    Algorithm::Concurrency,
];
/// The index of the calendar window in [`ALGORITHMS`].
const CALENDAR: u8 = 5;

/// A rule, as described to nodes that may not have configured it.
#[derive(Clone, Debug, PartialEq)]
pub struct WireRule {
    /// The limit's name.
    pub limit: String,
    /// Whether the rule came with a request.
    pub inline: bool,
    /// 0 token bucket, 1 leaky bucket, 2 fixed window, 3 sliding window, 4 expiring counter, 5 calendar window,
    /// 6 concurrency.
    pub algorithm: u8,
    /// The number of tokens in each period.
    pub tokens: u64,
    /// The length of a period, in nanoseconds.
    pub period: u64,
    /// Capacity in tokens.
    pub capacity: u64,
    /// 0 strict, 1 bounded, 2 gossip.
    pub accuracy: u8,
    /// The `max_overshoot` of `bounded`, in millionths.
    pub overshoot_ppm: u32,
    /// The months of a period, the time zone, and the start of a period. This field is only encoded for a calendar
    /// window.
    pub calendar: Option<(u16, String, String)>,
}

impl Encode for WireRule {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { limit, inline, algorithm, tokens, period, capacity, accuracy, overshoot_ppm, calendar } = self;
        (limit, inline, algorithm, tokens, period, capacity, accuracy, overshoot_ppm).encode(encoder)?;
        if *algorithm == CALENDAR { calendar.encode(encoder) } else { Ok(()) }
    }
}

impl<Context> Decode<Context> for WireRule {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (limit, inline, algorithm, tokens, period, capacity, accuracy, overshoot_ppm) = Decode::decode(decoder)?;
        let calendar = if algorithm == CALENDAR { Decode::decode(decoder)? } else { None };
        Ok(Self { limit, inline, algorithm, tokens, period, capacity, accuracy, overshoot_ppm, calendar })
    }
}

bincode::impl_borrow_decode!(WireRule);

/// The second half of a rule's description: how the rule was chosen for its key, and how it is metered.
///
/// These fields are separate because the format of [`WireRule`] can't be extended. A snapshot may lack them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct WireSource {
    /// The plan that the request has named.
    pub asked_plan: Option<Arc<str>>,
    /// A hash of the pattern of the override that applies.
    pub pattern: Option<u64>,
    /// The key's encoded settings.
    pub settings: Option<Arc<[u8]>>,
    /// The plan whose rate the rule has.
    pub plan: Option<Arc<str>>,
    /// See [`Rule::count_tag`].
    pub count_tag: u64,
    /// The tokens of a top-up that the described capacity includes.
    pub extra: u64,
    /// How many ended periods are kept.
    pub history: u8,
    /// For a blocked or unlimited rule, whether it is unlimited. The [`WireRule`] then only describes the periods.
    pub is_unlimited: Option<bool>,
}

impl WireSource {
    /// The rule that `wire` and this source describe. `spec` is the result of [`WireRule::spec`].
    pub(super) fn rule(&self, wire: &WireRule, mut spec: RuleSpec) -> Option<Arc<Rule>> {
        let periods = spec.rate;
        spec.rate = match self.is_unlimited {
            Some(true) => Rate::UNLIMITED,
            Some(false) => periods.with_tokens(0),
            None => periods.with_tokens(periods.tokens().checked_sub(self.extra).filter(|tokens| *tokens > 0)?),
        };
        // A rule with a rate of 0 counts requests only as a dry run, so a described one must be a dry run.
        spec.enforce &= !spec.rate.is_blocked();
        spec.history = Some(self.history);
        spec.replaced_rate = spec.rate.is_blocked_or_unlimited().then_some(periods);
        let rule = Rule::new(&wire.limit, Origin::Configured, spec).ok().filter(Rule::has_counts)?;
        let Self { asked_plan, pattern, settings, plan, .. } = self.clone();
        let rule = rule.with_count_tag(self.count_tag);
        Some(
            Arc::new(rule.chosen_by(RuleSource { asked_plan, pattern, settings, is_unknown: false }, plan))
                .with_extra(self.extra),
        )
    }
}

/// Returns the [`WireSource`] of a configured rule. `None` if the rule is inline, or if its source is unknown.
#[must_use]
pub fn describe_source(rule: &Rule) -> Option<WireSource> {
    let RuleSource { asked_plan, pattern, settings, is_unknown } = rule.source().clone();
    if rule.origin() == Origin::Inline || is_unknown {
        return None;
    }
    Some(WireSource {
        asked_plan,
        pattern,
        settings,
        plan: rule.plan().cloned(),
        count_tag: rule.count_tag(),
        extra: rule.extra(),
        history: rule.history(),
        is_unlimited: rule.rate().is_blocked_or_unlimited().then(|| rule.rate().is_unlimited()),
    })
}

impl WireRule {
    pub(super) fn is_concurrency(&self) -> bool {
        ALGORITHMS.get(usize::from(self.algorithm)) == Some(&Algorithm::Concurrency)
    }

    /// The rule that a request has defined. `None` if the description is invalid.
    pub(crate) fn inline_rule(&self) -> Option<Arc<Rule>> {
        Rule::new(&self.limit, Origin::Inline, self.spec(None)?).ok().filter(Rule::has_counts).map(Arc::new)
    }

    /// The described settings. Settings that the description lacks come from `own`, or are the defaults. Returns `None`
    /// if the description is invalid.
    pub(super) fn spec(&self, own: Option<&RuleSpec>) -> Option<RuleSpec> {
        let algorithm = *ALGORITHMS.get(usize::from(self.algorithm))?;
        let rate = if let Some((months @ 1.., ..)) = self.calendar {
            Rate::monthly(self.tokens, months.into())
        } else if self.is_concurrency() && self.tokens > 0 {
            Rate::at_once(self.tokens)
        } else {
            Rate::new(self.tokens, Nanos(self.period))
        };
        let rate = rate.ok()?;

        let mut spec = own.cloned().unwrap_or_else(|| RuleSpec::new(algorithm, rate));
        spec.algorithm = algorithm;
        spec.rate = rate;
        spec.included = None;
        spec.burst = (!algorithm.windowed()).then_some(self.capacity);
        if algorithm != Algorithm::LeakyBucket {
            spec.max_delay = None;
        }
        spec.accuracy = match self.accuracy {
            0 => Accuracy::Strict,
            1 => Accuracy::Bounded { max_overshoot: f64::from(self.overshoot_ppm) / 1e6 },
            2 => Accuracy::Gossip,
            _ => return None,
        };

        let has_same_algorithm = own.is_some_and(|own| own.algorithm == algorithm);
        if !has_same_algorithm {
            spec.history = None;
        }
        if let Some((_, zone, starts)) = &self.calendar {
            spec.anchor = Anchor { zone: zone.parse().ok()?, starts: starts.parse().ok()? };
        }
        Some(spec)
    }
}

/// The description of a rule for peers and snapshots.
#[must_use]
pub fn describe(rule: &Rule) -> WireRule {
    let (accuracy, overshoot) = match rule.spec().accuracy {
        Accuracy::Strict => (0, 0.0),
        Accuracy::Bounded { max_overshoot } => (1, max_overshoot),
        Accuracy::Gossip => (2, 0.0),
    };
    let capacity = rule.capacity().max(rule.counts_all().into());
    let rate = if rule.counts_all() { rule.spec().periods().with_tokens(capacity) } else { rule.rate() };
    let calendar = |anchor: &Anchor| (rate.months(), anchor.zone.name().to_owned(), anchor.starts.to_string());
    WireRule {
        limit: rule.limit().to_owned(),
        inline: rule.origin() == Origin::Inline,
        algorithm: ALGORITHMS.iter().position(|algorithm| *algorithm == rule.algorithm()).unwrap_or(0) as u8,
        tokens: rate.tokens(),
        period: rate.period().0,
        capacity,
        accuracy,
        // a peer would reject `bounded` with no overshoot
        overshoot_ppm: ((overshoot * 1e6) as u32).max(u32::from(overshoot > 0.0)),
        calendar: rule.anchor().map(calendar),
    }
}
