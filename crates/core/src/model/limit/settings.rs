//! The settings of one key.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::anchor::{LocalTime, TimeError, Zone};
use super::error::LimitError;
use super::limits::{Limit, UnknownPlan};
use super::rate::{Rate, RateError};
use super::rule::{Origin, Rule, RuleSource};
use super::spec::Algorithm;

/// The settings that one key has in place of its limit's settings. New fields must be added at the end, because this
/// struct is encoded in records. `model/records/patches.rs` merges each field by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeySettings {
    /// The name of a plan.
    pub plan: Option<String>,
    /// A [`Rate`], which may be a concurrency.
    pub rate: Option<String>,
    /// The capacity of a bucket.
    pub burst: Option<u64>,
    /// A [`Zone`].
    pub timezone: Option<String>,
    /// A [`LocalTime`].
    pub starts: Option<String>,
}

/// Why the settings of a key don't fit its limit.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum SettingsError {
    /// Nothing is set.
    #[error("the settings change nothing: give a plan, a rate, a burst, a concurrency, a timezone or starts")]
    Empty,
    /// Both a plan and a rate or burst are set, but a plan has its own rate and burst.
    #[error("a plan has its own rate and burst: give either the plan, or a rate and a burst")]
    PlanAndRate,
    /// Only calendars have a time zone and a start.
    #[error("timezone and starts have no meaning for {0}: only calendar-window has them")]
    NoCalendar(&'static str),
    /// The limit has no such plan.
    #[error(transparent)]
    Plan(#[from] UnknownPlan),
    /// The rate can't be read.
    #[error(transparent)]
    Rate(#[from] RateError),
    /// The time zone or the start can't be read.
    #[error(transparent)]
    Time(#[from] TimeError),
    /// The settings would make an invalid rule.
    #[error(transparent)]
    Limit(#[from] LimitError),
}

impl KeySettings {
    /// Checks the settings against `limit`, and returns them in their usual spelling.
    ///
    /// # Errors
    /// [`SettingsError`].
    pub fn checked(&self, limit: &Limit) -> Result<Self, SettingsError> {
        if *self == Self::default() {
            return Err(SettingsError::Empty);
        }
        let sets_rate_or_burst = self.rate.is_some() || self.burst.is_some();
        if self.plan.is_some() && sets_rate_or_burst {
            return Err(SettingsError::PlanAndRate);
        }
        let algorithm = limit.rule().algorithm();
        let sets_anchor = self.timezone.is_some() || self.starts.is_some();
        if algorithm != Algorithm::CalendarWindow && sets_anchor {
            return Err(SettingsError::NoCalendar(algorithm.as_str()));
        }
        let plan = self.plan.as_deref().map(|plan| limit.plan(plan.trim())).transpose()?;
        let spec = self.applied_to(plan.unwrap_or(limit.rule()))?.spec().clone();
        Ok(Self {
            plan: plan.and_then(|rule| rule.asked_plan()).map(|name| name.to_string()),
            rate: self.rate.as_ref().map(|_| spec.rate.to_string()),
            burst: self.burst,
            timezone: self.timezone.as_ref().map(|_| spec.anchor.zone.name().to_owned()),
            starts: self.starts.as_ref().map(|_| spec.anchor.starts.to_string()),
        })
    }

    /// The rule that these settings give `key` under `limit`, if its requests name no plan.
    #[must_use]
    pub fn rule_for(&self, limit: &Limit, key: &str) -> Rule {
        self.rule(limit, limit.rule_for(key))
    }

    /// The rule of a key that would otherwise have `asked`. Settings that no longer fit the limit are ignored.
    pub(super) fn rule(&self, limit: &Limit, asked: &Arc<Rule>) -> Rule {
        let plan = self.plan.as_deref().and_then(|plan| limit.find_plan(plan));
        let base = match plan {
            Some(plan) => plan,
            None if self.rate.is_some() => limit.rule(),
            None => asked,
        };
        let without_burst = || Self { burst: None, ..self.clone() }.applied_to(base);
        let (rule, has_rate) = match self.applied_to(base).or_else(|_| without_burst()) {
            Ok(rule) => (rule, plan.is_some() || self.rate.is_some()),
            Err(_) => (Rule::clone(plan.unwrap_or(asked)), plan.is_some()),
        };
        // If the settings name a plan or a rate, they override the plan of a request. All requests then use the key's
        // main count.
        let (chosen, tag) = if has_rate { (base, 0) } else { (asked, asked.count_tag()) };
        let source = RuleSource { settings: Some(self.encode().into()), ..asked.source().clone() };
        rule.with_count_tag(tag).chosen_by(source, chosen.plan().cloned())
    }

    fn applied_to(&self, base: &Rule) -> Result<Rule, SettingsError> {
        let mut spec = base.spec().with_rate(self.rate.as_deref().map(str::parse::<Rate>).transpose()?, self.burst);
        if let Some(zone) = &self.timezone {
            spec.anchor.zone = zone.parse::<Zone>()?;
        }
        if let Some(starts) = &self.starts {
            spec.anchor.starts = starts.parse::<LocalTime>()?;
        }
        Ok(Rule::new(base.limit(), Origin::Configured, spec)?)
    }

    /// These settings without those of the calendar.
    #[must_use]
    pub fn without_calendar(&self) -> Self {
        Self { timezone: None, starts: None, ..self.clone() }
    }

    /// These settings with the calendar of the `other` ones.
    #[must_use]
    pub fn with_calendar_of(&self, other: &Self) -> Self {
        Self { timezone: other.timezone.clone(), starts: other.starts.clone(), ..self.clone() }
    }

    /// The content of a record with these settings.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        crate::model::records::encode(self)
    }

    /// Reads the content of a record. `None` if it is invalid.
    #[must_use]
    pub fn decode(content: &[u8]) -> Option<Self> {
        crate::model::records::decode(content).ok()
    }
}
