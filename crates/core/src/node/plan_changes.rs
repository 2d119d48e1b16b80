//! Notes what a metered key has used when its stored plan or rate changes. `metering/parts.rs` divides the rows by these notes.
//!
//! The node that gets a change notes it. All nodes note a change that comes with time. Tokens that a node hears of only
//! afterwards count under the new plan.

use std::sync::Arc;

use super::Node;
use crate::metering::used_by_earlier_parts;
use crate::model::decision::LimitRef;
use crate::model::limit::{Catalog, KeySettings, Limit, Origin, Period, Rule};
use crate::model::records::{Kind, PlanChange, Record, Replaced, Subject, Value};
use crate::model::time::{Nanos, Now};

/// A node notes a peer's change only within this many milliseconds. Later, its usage has tokens of the new plan.
const RECENT_MILLIS: u64 = 2000;
/// A note is kept at least this long after its period, whose tokens may move into a yearly one.
const KEPT_MIN: Nanos = Nanos::from_secs(400 * 86_400);

/// How a node has learned of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Witness {
    /// It has made the change.
    First,
    /// A peer or the disk has brought it. A peer that is still joining, or of an earlier release, makes no note.
    Later,
}

/// A change of a key's settings.
struct Change<'a> {
    key: &'a str,
    /// In milliseconds since the Unix epoch.
    at: u64,
    before: KeySettings,
    after: KeySettings,
}

/// The settings in `value`, if they apply at that millisecond.
fn settings_at(value: Option<&Value>, millis: u64) -> KeySettings {
    let content = value.filter(|value| value.applies_at(millis)).map(|value| &value.content);
    content.and_then(|content| KeySettings::decode(content)).unwrap_or_default()
}

/// The plan or the rate that decides how many tokens a key's price includes. `None` if its settings have neither.
fn price_of(settings: &KeySettings) -> Option<[Option<&str>; 2]> {
    Some([settings.plan.as_deref(), settings.rate.as_deref()]).filter(|both| *both != [None, None])
}

impl Node {
    /// Notes the changes of plans among the `updates` of a merge. Returns the records of the notes.
    pub(super) fn note_plan_changes(
        &self,
        updates: &[Record],
        replaced: &[Replaced],
        witness: Witness,
        now: Now,
    ) -> Vec<Record> {
        let catalog = Arc::clone(&self.table().catalog());
        let mut has_table = None;
        let mut notes = Vec::new();

        for Replaced { update, before } in replaced {
            let record = &updates[*update];
            let (Some(Subject { limit, key, .. }), Ok(value)) = (record.subject(), record.value()) else { continue };
            let Some(limit) = metered(&catalog, limit) else { continue };
            let at = value.made_at();
            if witness == Witness::Later && at.abs_diff(now.wall_millis()) > RECENT_MILLIS {
                continue;
            }

            let change =
                Change { key, at, before: settings_at(before.as_ref(), at), after: settings_at(Some(&value), at) };
            if price_of(&change.before) != price_of(&change.after)
                && *has_table.get_or_insert_with(|| self.origin().is_some())
            {
                notes.extend(self.note_change(limit, &change, witness, now));
            }
        }
        notes
    }

    /// Notes the usage of a key whose settings have expired at that millisecond.
    pub(super) fn note_expiry(&self, subject: Subject<'_>, at: u64, now: Now) {
        let catalog = Arc::clone(&self.table().catalog());
        let Some(limit) = metered(&catalog, subject.limit) else { return };
        let stored = self.records.stored(subject).and_then(|record| record.value().ok());
        let before = settings_at(stored.filter(|value| value.ends == Some(at)).as_ref(), at - 1);

        if price_of(&before).is_some() && self.origin().is_some() {
            self.renew_expired(subject, at, now);
            let change = Change { key: subject.key, at, before, after: KeySettings::default() };
            self.keep_notes(self.note_change(limit, &change, Witness::First, now));
        }
    }

    /// Gives a key the rule that it has had since its settings expired. The tick may not have come to it yet.
    fn renew_expired(&self, Subject { limit, key, .. }: Subject<'_>, at: u64, now: Now) {
        let hash = self.table().hash(limit, Origin::Configured, key);
        let since = Nanos::from_millis(at).0;
        self.table().lock(hash.main_count()).renew_key(hash, limit, key, since, now, |_| {});
    }

    /// Notes that a reset has taken all usage of a key under `rule`, or a refund these tokens. The earlier parts of its row
    /// lose what the last one did not have, so that new usage does not fill them again.
    pub(super) fn note_drop_of_usage(&self, rule: &Arc<Rule>, key: &str, refunded: Option<u64>, now: Now) {
        let limit = rule.limit();
        let rule = rule.for_counting().unwrap_or_else(|| Arc::clone(rule));
        let period = rule.period(rule.part_at(now.wall));

        let noted_in = |period: Period| {
            let changes = self.records.plan_changes(limit, key, [period.starts, period.ends]);
            changes.into_iter().map(move |change| (period, change))
        };
        let mut noted = Vec::from_iter(self.table().sources_of_row(limit, key, period).into_iter().flat_map(noted_in));
        let Some(earlier) = used_by_earlier_parts(&mut noted) else { return };

        let [in_row] = self.table().used_in(limit, key, [period], now);
        let used = refunded.and(in_row).unwrap_or(0);
        // a node that knew less than the earlier parts before its refund has missed some usage
        if refunded.is_some_and(|tokens| !(used + 1..=used + tokens).contains(&earlier)) {
            return;
        }

        let settings = self.records.get(Subject { kind: Kind::Settings, limit, key }, now);
        let plan = settings_at(settings.as_ref(), now.wall_millis()).plan;
        let at = noted.iter().map(|(_, change)| change.at + 1).fold(now.wall_millis(), u64::max);
        let change = PlanChange { at, delay: 0, used, plan, included: Some(0), is_drop: true };
        self.keep_notes(Vec::from_iter(self.note(&rule, key, period, change, now)));
    }

    fn keep_notes(&self, notes: Vec<Record>) {
        self.send_to_peers(&notes);
        self.records.keep_unsaved(notes);
    }

    /// Notes a change in the row that the key has now, and in the one that it has left if that rests.
    fn note_change(&self, limit: &Limit, change: &Change<'_>, witness: Witness, now: Now) -> Vec<Record> {
        let Change { key, at, before, after } = change;
        let name = limit.rule().limit();
        let wall = Nanos::from_millis(*at).0;
        let [old, new] = [before, after].map(|settings| counting(settings.rule_for(limit, key)));

        let left = old.period(old.part_at(wall.saturating_sub(1)));
        let entered = new.period(new.part_at(wall));
        if left.ends <= wall {
            return Vec::new();
        }

        let [in_left, in_entered] = self.table().used_in(name, key, [left, entered], now);
        let has_had_plan = price_of(before).is_some();
        let resting = if left == entered { None } else { in_left.map(|used| (left, used)) };
        let running = in_entered.or(has_had_plan.then_some(0)).map(|used| (entered, used));

        let is_noted = |period: Period| {
            let known = self.records.plan_changes(name, key, [period.starts, period.ends]);
            known.iter().any(|known| known.at + 1 >= *at)
        };
        let rows =
            resting.into_iter().chain(running).filter(|(period, _)| witness == Witness::First || !is_noted(*period));

        let delay = now.wall_millis().saturating_sub(*at) / 1000;
        let plan = old.plan().map(|plan| plan.to_string());
        let asked = if has_had_plan { None } else { self.table().last_plan(LimitRef::Named(name), key, false, now) };
        let included = asked.and_then(|plan| limit.find_plan(&plan)).unwrap_or(&old).included();
        let note = |used| PlanChange { at: *at, delay, used, plan: plan.clone(), included, is_drop: false };
        rows.filter_map(|(period, used)| self.note(&new, key, period, note(used), now)).collect()
    }

    fn note(&self, rule: &Rule, key: &str, period: Period, change: PlanChange, now: Now) -> Option<Record> {
        let kept = Nanos(period.ends - period.starts).times(u64::from(rule.history()) + 2).max(KEPT_MIN);
        let kept_until = Nanos(period.ends).plus(kept).as_millis_ceil();
        self.records.note_plan_change(rule.limit(), key, [period.starts, period.ends], change, kept_until, now)
    }
}

fn metered<'c>(catalog: &'c Catalog, limit: &str) -> Option<&'c Limit> {
    catalog.limits.find(limit).filter(|limit| limit.rule().is_metered())
}

/// A rule with the periods in which the usage under `rule` is counted, even if its rate is 0.
fn counting(rule: Rule) -> Arc<Rule> {
    rule.for_counting().unwrap_or_else(|| Arc::new(rule))
}
