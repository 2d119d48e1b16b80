//! Defines the metered limit, and changes it and the settings of its customers.

use spillgate_core::internals::key_changes::{KeyChange, prepare_or_remove};
use spillgate_core::internals::records::{LimitChange, Record, Source};
use spillgate_core::limit::{Algorithm, Anchor, KeySettings, Limit, Limits, PlanSpec, RuleSpec};
use spillgate_core::node::Node;
use spillgate_core::rate::Rate;
use spillgate_core::time::{Nanos, Now};

use super::super::{PeerMessage, Spillgate};
use super::{one_of, tell};
use crate::billing::BillingEvent;
use crate::scenario::{Action, BILLED_LIMIT, Billing, Endpoint};
use crate::world::World;

pub(super) const PLANS: [&str; 3] = ["gold", "long", "unlimited"];
/// The tokens of the limit's period. One customer uses up to a sixth of them, so some checks need tokens from peers.
const CAPACITY: u64 = 2_000_000_000;
/// A billing day is one of this many seconds after midnight, when a run begins. So even a long period may end in a run.
const BILLING_DAYS: u64 = 20;

/// The settings of a customer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Settings {
    plan: Option<&'static str>,
    billing_day: Option<u64>,
}

/// What a change of the limit sets.
#[derive(Clone, Copy, Debug)]
struct Definition {
    capacity: u64,
    billing_day: u64,
    mistake: Option<Mistake>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    ShortPeriod,
    Bucket,
    NoHistory,
}

const MISTAKES: [Mistake; 3] = [Mistake::ShortPeriod, Mistake::Bucket, Mistake::NoHistory];

/// The local time of a billing day.
fn starts(billing_day: u64) -> String {
    format!("2023-11-14T00:00:{billing_day:02}")
}

impl Definition {
    const FIRST: Self = Self { capacity: CAPACITY, billing_day: 3, mistake: None };

    /// The text in the limit's record.
    fn text(self) -> String {
        let mistake = MISTAKES.iter().position(|one| Some(*one) == self.mistake).unwrap_or(MISTAKES.len());
        format!("{} {} {mistake}", self.capacity, self.billing_day)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(' ').map(|number| number.parse::<u64>().ok());
        let capacity = numbers.next()??;
        let billing_day = numbers.next()??;
        Some(Self { capacity, billing_day, mistake: MISTAKES.get(numbers.next()?? as usize).copied() })
    }

    /// The limit. It has the accuracy of `model`.
    fn limit(self, billing: &Billing, model: &RuleSpec) -> Limit {
        let rate = |tokens, seconds| Rate::new(tokens, Nanos::from_secs(seconds)).expect("the periods were checked");
        let period = if self.mistake == Some(Mistake::ShortPeriod) { 1 } else { billing.period };
        let mut spec = RuleSpec::new(Algorithm::TokenBucket, rate(self.capacity, period));
        spec.accuracy = model.accuracy;
        spec.lease_ttl = Nanos::from_secs(3600);
        if self.mistake != Some(Mistake::Bucket) {
            spec.algorithm = Algorithm::CalendarWindow;
            spec.anchor = Anchor { starts: starts(self.billing_day).parse().expect("a time"), ..Anchor::default() };
            spec.history = Some(if self.mistake == Some(Mistake::NoHistory) { 0 } else { billing.history });
        }
        let mut limit = Limit::new(BILLED_LIMIT, spec, &[]).expect("the settings were checked");
        let rates = [rate(2 * CAPACITY, period), rate(4 * CAPACITY, billing.long_period), Rate::UNLIMITED];
        for (name, rate) in PLANS.into_iter().zip(rates) {
            limit
                .add_plan(&PlanSpec { name: name.into(), rate: Some(rate), ..PlanSpec::default() })
                .expect("a valid plan");
        }
        limit
    }
}

/// `limits`, with `billed` in place of the metered limit.
fn replace_billed(limits: &Limits, billed: impl FnOnce(&RuleSpec) -> Limit) -> Limits {
    let others: Vec<&Limit> = limits.iter().filter(|(name, _)| *name != BILLED_LIMIT).map(|(_, limit)| limit).collect();
    let billed = billed(others.first().expect("a scenario has a limit").rule().spec());
    Limits::new(others.into_iter().cloned().chain([billed])).expect("their names differ")
}

/// The limits with which a node starts.
pub(in super::super) fn with_billed_limit(limits: &Limits, billing: &Billing) -> Limits {
    replace_billed(limits, |model| Definition::FIRST.limit(billing, model))
}

/// Puts the limit in force that the node's records have, as the daemon does whenever they change.
pub(in super::super) fn follow_records(node: &Node, billing: &Billing, now: Now) {
    let Some(change) = node.records().set_limits().into_iter().find(|change| change.name == BILLED_LIMIT) else {
        return;
    };
    let definition = change.limit.as_deref().and_then(Definition::parse).expect("the administrator has written it");
    let changed_at = Nanos::from_millis(change.at).0;
    let limits = replace_billed(&node.limits(), |model| definition.limit(billing, model).with_changed_at(changed_at));
    if *node.limits() != limits {
        node.set_limits(limits, now);
    }
}

impl Spillgate {
    /// Changes one of a customer's settings, and keeps the other.
    pub(super) fn change_settings(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        at: Endpoint,
        customer: u32,
        action: Action,
    ) {
        let own = &mut self.callers.customers[customer as usize].settings;
        match action {
            Action::BillingDay => own.billing_day = Some(world.random().below(BILLING_DAYS)),
            Action::Upgrade => own.plan = Some("long"),
            _ => own.plan = one_of(world, &[Some("gold"), None]),
        }
        let plan = own.plan.map(Into::into);
        let starts = own.billing_day.map(starts);
        let settings = KeySettings { plan, starts, ..KeySettings::default() };
        let change = KeyChange { key: customer.to_string(), settings, ..KeyChange::default() };
        self.administer(world, at, |node, now| {
            // a bucket has no billing day
            let prepared = prepare_or_remove(&node.limits(), node.records(), BILLED_LIMIT, &[change], now);
            prepared.map(|prepared| prepared.records).unwrap_or_default()
        });
    }

    pub(super) fn change_limit(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, action: Action) {
        let mut definition = Definition::FIRST;
        if action == Action::ChangeLimit {
            definition.capacity = one_of(world, &[CAPACITY, 3 * CAPACITY / 2]);
            definition.billing_day = world.random().below(BILLING_DAYS);
        } else if !self.callers.is_mistaken {
            definition.mistake = Some(one_of(world, &MISTAKES));
        }
        self.callers.is_mistaken = definition.mistake.is_some();
        self.administer(world, at, |node, now| {
            let name = BILLED_LIMIT.to_owned();
            let own = node.replica().node.to_string();
            let change = LimitChange { name, node: own, limit: Some(definition.text()), ..LimitChange::default() };
            vec![node.records().prepare_limit(change, now).expect("there is room for so few limits").record()]
        });
    }

    pub(super) fn top_up(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, customer: u32) {
        let tokens = one_of(world, &[0, 1000, CAPACITY]);
        self.administer(world, at, |node, now| {
            Vec::from_iter(node.metering().prepare_top_up(BILLED_LIMIT, &customer.to_string(), None, tokens, now))
        });
    }

    /// Applies the records that `prepare` makes at a node.
    fn administer(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        at: Endpoint,
        prepare: impl FnOnce(&Node, Now) -> Vec<Record>,
    ) {
        let billing = world.scenario().billing.as_ref();
        let mut changed_at = None;
        self.call(world, at, |node, now, out| {
            node.merge(prepare(node, now), Source::Own, now);
            if let Some(billing) = billing {
                follow_records(node, billing, now);
            }
            node.flush(now, out);
            changed_at = Some(now);
        });
        if let Some(now) = changed_at {
            tell(world, at, now, BillingEvent::Changed);
        }
    }
}
