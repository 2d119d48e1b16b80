//! The requests of one node between two polls, as they travel to the command.

use std::ops::Range;
use std::sync::Arc;

use indexmap::IndexSet;
use serde::{Deserialize, Serialize};
use spillgate_core::limit::{Accuracy, Algorithm, Anchor, Ban, Origin, Reserve, Rule, RuleSpec};
use spillgate_core::time::Nanos;

use super::action::{Action, Outcome};
use super::sample::{Request, Sample};

/// The requests of one node between two polls.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecordedPart {
    /// The time that it covers, in nanoseconds since the Unix epoch. All other times are microseconds after `from`.
    pub from: u64,
    pub until: u64,
    /// Whether it ends before the poll, because few keys have sent more requests than a node holds.
    pub is_cut_short: bool,
    /// See [`Sample::halvings`].
    pub halvings: u32,
    pub rules: Vec<RecordedRule>,
    pub keys: Vec<PartKey>,
    /// The time, the index of the key, the cost and the stranded tokens of each. See [`Request`].
    pub requests: Vec<(i64, u32, u64, u32, Action, Outcome)>,
}

/// The time, the action and the tokens of a step of a key's earlier usage.
type PartUse = (i64, Action, u64);

/// A key of a part. See [`SampledKey`](super::SampledKey).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartKey {
    pub handle: u64,
    pub key: String,
    /// Whether `key` is only a part of the key.
    pub is_masked: bool,
    /// An index into [`RecordedPart::rules`].
    pub rule: usize,
    pub priority: Option<String>,
    pub start: Option<(i64, Vec<PartUse>)>,
}

impl RecordedPart {
    pub(super) fn new(sample: Sample<Arc<Rule>>, span: Range<Nanos>, is_cut_short: bool) -> Self {
        let halvings = sample.halvings();
        let offset = |time: Nanos| (time.0 / 1000).cast_signed() - (span.start.0 / 1000).cast_signed();
        let row = |one: &Request| (offset(one.time), one.key, one.cost, one.stranded, one.action, one.outcome);
        let requests = sample.requests.iter().map(row).collect();

        let mut rules = IndexSet::new();
        // most keys share a rule with the key before them
        let mut last: Option<(Arc<Rule>, usize)> = None;
        let mut keys = Vec::with_capacity(sample.keys.len());
        for (name, key) in sample.keys {
            let rule = match &last {
                Some((rule, index)) if Arc::ptr_eq(rule, &key.rule) => *index,
                _ => rules.insert_full(RecordedRule::of(&key.rule)).0,
            };
            last = Some((key.rule, rule));

            let start = key.start.map(|(time, uses)| {
                (offset(time), uses.into_iter().map(|(time, action, tokens)| (offset(time), action, tokens)).collect())
            });
            let priority = key.priority.map(|priority| priority.to_string());
            keys.push(PartKey { handle: name.handle, key: key.text.into(), is_masked: false, rule, priority, start });
        }

        let rules = rules.into_iter().collect();
        Self { from: span.start.0, until: span.end.0, is_cut_short, halvings, rules, keys, requests }
    }

    /// The wall-clock time that an `offset` in a part stands for. `from` is that of the part.
    pub const fn time(from: u64, offset: i64) -> Nanos {
        Nanos((from / 1000).saturating_add_signed(offset).saturating_mul(1000))
    }
}

/// What decides a key's requests at a single node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecordedRule {
    pub plan: Option<String>,
    /// The tokens of a top-up, which `rate` does not include.
    pub extra: u64,
    algorithm: String,
    rate: String,
    burst: Option<u64>,
    is_dry_run: bool,
    is_plain_counter: bool,
    max_delay_nanos: Option<u64>,
    /// Each priority, with the millionths of the capacity that it must leave.
    reserve: Vec<(String, u64)>,
    /// The number of denials, and the nanoseconds of the first ban.
    ban: Option<(u64, u64)>,
    /// The time zone, and the start of a period.
    calendar: Option<(String, String)>,
}

impl RecordedRule {
    pub fn of(rule: &Arc<Rule>) -> Self {
        let spec = rule.plain().spec();
        let reserve = spec.reserve.iter().map(|one| (one.priority.clone(), (one.fraction * 1e6).round() as u64));
        Self {
            plan: rule.plan().map(ToString::to_string),
            extra: rule.extra(),
            algorithm: spec.algorithm.as_str().to_owned(),
            rate: spec.rate.to_string(),
            burst: spec.burst,
            is_dry_run: !spec.enforce,
            is_plain_counter: rule.is_plain_counter(),
            max_delay_nanos: spec.max_delay.map(|delay| delay.0),
            reserve: reserve.collect(),
            ban: spec.ban.map(|ban| (ban.after, ban.time.0)),
            calendar: rule.anchor().map(|anchor| (anchor.zone.name().to_owned(), anchor.starts.to_string())),
        }
    }

    /// This rule as a dry run.
    pub fn without_denials(self) -> Self {
        Self { is_dry_run: true, ..self }
    }

    /// The rule of `limit` that is described, without its top-up. It is inline, so that it needs no configuration.
    /// `None` if the description is invalid.
    pub fn rule(&self, limit: &str) -> Option<Rule> {
        let algorithm = Algorithm::ALL.into_iter().find(|known| known.as_str() == self.algorithm)?;
        let reserve = |(priority, millionths): &(String, u64)| Reserve {
            priority: priority.clone(),
            fraction: *millionths as f64 / 1e6,
        };

        let mut spec = RuleSpec::new(algorithm, self.rate.parse().ok()?);
        spec.burst = self.burst;
        spec.enforce = !self.is_dry_run;
        spec.max_delay = self.max_delay_nanos.map(Nanos);
        spec.reserve = self.reserve.iter().map(reserve).collect();
        spec.ban = self.ban.map(|(after, time)| Ban { after, time: Nanos(time) });
        if self.is_plain_counter {
            spec.accuracy = Accuracy::Gossip;
        }
        if let Some((zone, starts)) = &self.calendar {
            spec.anchor = Anchor { zone: zone.parse().ok()?, starts: starts.parse().ok()? };
        }
        Rule::new(limit, Origin::Inline, spec).ok()
    }
}
