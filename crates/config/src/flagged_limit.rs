//! Applies `--limit` to the file's limit of the same name.

use spillgate_core::limit::{Algorithm, Limit, RuleSpec};
use spillgate_toml::Place;

use super::overrides::{LIMIT_FLAG, Overrides};
use super::retention;
use super::section::Section;

/// What `--limit` says about one limit.
#[derive(Clone, Copy)]
pub(super) struct Flag<'a> {
    /// The limit that the flag makes without a file.
    alone: &'a Limit,
    overrides: &'a Overrides,
}

impl<'a> Flag<'a> {
    pub fn find(overrides: &'a Overrides, name: &str) -> Option<Self> {
        let alone = overrides.limits.iter().find(|limit| limit.rule().limit() == name)?;
        Some(Self { alone, overrides })
    }

    fn names(self, option: &str) -> bool {
        self.overrides.limit_options.iter().any(|(limit, key)| limit == self.alone.rule().limit() && key == option)
    }

    /// The settings of the `file` with those that the flag names. The file's algorithm and burst stay unless they can't
    /// go with the new rate or algorithm.
    pub fn applied_to(self, file: &RuleSpec) -> RuleSpec {
        let flag = self.alone.rule().spec();
        let mut spec = RuleSpec { rate: flag.rate, ..file.clone() };

        let rate_needs_algorithm = Algorithm::default_for(flag.rate) != Algorithm::TokenBucket;
        let burst_needs_bucket =
            flag.burst.is_some() && matches!(file.algorithm, Algorithm::FixedWindow | Algorithm::SlidingWindow);
        if self.names("algorithm")
            || rate_needs_algorithm
            || burst_needs_bucket
            || file.algorithm == Algorithm::Concurrency
        {
            spec.algorithm = flag.algorithm;
        }

        let has_burst = !spec.algorithm.windowed() && !spec.rate.is_blocked_or_unlimited();
        spec.burst = flag.burst.or(file.burst.filter(|_| has_burst));

        // the file's `max_overshoot` is a part of its accuracy
        if self.names("accuracy") && flag.accuracy.as_str() != file.accuracy.as_str() {
            spec.accuracy = flag.accuracy;
        }
        if let Some(choice) = flag.chosen_on_partition() {
            spec.choose_on_partition(choice);
        }
        spec
    }

    /// Reports if the node would keep metered usage for a shorter time than the `file` says. Naming `history` in the
    /// limit's `section` is the consent.
    pub fn report_shortening(self, section: &Section<'_>, file: &RuleSpec) {
        if self.overrides.is_trial || section.has("history") {
            return;
        }

        let limit = |spec| Limit::new(self.alone.rule().limit(), spec, &[]).ok();
        let both = limit(file.clone()).zip(limit(self.applied_to(file)));
        if let Some(loss) = both.and_then(|(old, new)| retention::shortening(&old, &new)) {
            let text = format!("{loss}; keep the file's period and algorithm, or set history in the file");
            section.report(Place::Flag(LIMIT_FLAG), &text);
        }
    }
}
