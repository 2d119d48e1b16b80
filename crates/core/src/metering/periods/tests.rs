use super::*;
use crate::counts::{RunIndex, Runs};
use crate::limit::{Algorithm, Anchor, Origin, RuleSpec};
use crate::metering::Age;
use crate::time::{Instant, Nanos, Now};

/// A rule whose periods last that many seconds, and that keeps two of them.
fn rule(seconds: u64) -> Arc<Rule> {
    let spec = RuleSpec::new(Algorithm::FixedWindow, format!("1000/{seconds}s").parse().expect("a rate"));
    Arc::new(Rule::new("api", Origin::Configured, RuleSpec { history: Some(2), ..spec }).expect("a rule"))
}

fn at(second: u64) -> Now {
    Now { at: Instant::START, wall: Nanos::from_secs(second).0 }
}

/// The period of `rule` at that second.
fn period_at(rule: &Arc<Rule>, second: u64) -> Numbered<'_> {
    Numbered { rule, part: rule.part_at(at(second).wall) }
}

/// Ends the periods with these numbers, each with this usage.
fn having_used(rule: &Arc<Rule>, usage: &[(u64, u64)]) -> Periods {
    let mut periods = Periods::default();
    for (part, used) in usage {
        let now = Now { at: Instant::START, wall: rule.period(*part).ends };
        periods.end(Ended::new(Arc::clone(rule), *part, Amount::tokens(*used)), false, now);
    }
    periods
}

/// The start in seconds, the usage and the age of each ended row.
fn listed(periods: &Periods, rule: &Arc<Rule>, second: u64) -> Vec<(u64, u64, Age)> {
    periods.assert_valid();
    let rows = periods.rows(period_at(rule, second), 0, at(second));
    rows.iter().map(|row| (row.period.starts / Nanos::SECOND.0, row.used, row.age)).collect()
}

fn slot(serial: u32, granted: u64) -> Slot {
    Slot { run: RunIndex(1), serial, counted: Counted::grant(granted), ..Slot::default() }
}

#[test]
fn a_period_is_listed_until_as_many_have_passed_as_the_limit_keeps() {
    let rule = rule(10);
    let mut periods = having_used(&rule, &[(0, 5), (1, 7)]);
    assert_eq!(listed(&periods, &rule, 29), [(10, 7, Age::Previous), (0, 5, Age::Earlier)]);
    assert_eq!(listed(&periods, &rule, 30), [(10, 7, Age::Earlier)]);
    assert_eq!(periods.all_kept_until(period_at(&rule, 30)), at(60).wall);
    periods.prune(period_at(&rule, 40), &Runs::default(), 0, false, at(40));
    assert_eq!(periods.ended().len(), 2, "nothing expires while the clock may be wrong");
    periods.prune(period_at(&rule, 40), &Runs::default(), 0, true, at(40));
    assert!(periods.is_empty());
}

#[test]
fn a_period_that_ends_under_a_wrong_clock_erases_no_row_and_many_take_no_more_room() {
    let rule = rule(10);
    let periods = having_used(&rule, &[(0, 5), (1, 7), (9000, 1)]);
    assert_eq!(listed(&periods, &rule, 25), [(10, 7, Age::Previous), (0, 5, Age::Earlier)]);
    assert_eq!(having_used(&rule, &Vec::from_iter((0..100).map(|part| (part, 1)))).ended().len(), 3);
}

#[test]
fn a_period_without_usage_is_not_kept() {
    assert!(having_used(&rule(10), &[(0, 0)]).is_empty());
}

#[test]
fn short_periods_push_no_long_one_out() {
    let (long, short) = (rule(100), rule(1));
    let mut periods = having_used(&long, &[(0, 900)]);
    for part in 100..110 {
        periods.end(Ended::new(Arc::clone(&short), part, Amount::TOKEN), false, at(part + 1));
    }
    assert_eq!(
        listed(&periods, &short, 110),
        [(109, 1, Age::Previous), (108, 1, Age::Earlier), (0, 900, Age::Earlier)]
    );
}

#[test]
fn a_period_that_a_new_billing_day_cuts_short_pushes_no_other_out() {
    let monthly = |day: u64| {
        let anchor = Anchor { starts: format!("1970-01-{day:02}").parse().expect("a date"), ..Anchor::default() };
        let spec =
            RuleSpec { anchor, ..RuleSpec::new(Algorithm::CalendarWindow, "1000/month".parse().expect("a rate")) };
        Arc::new(Rule::new("api", Origin::Configured, spec).expect("a rule"))
    };
    let (old, new, day) = (monthly(1), monthly(3), 86_400);
    let mut periods = having_used(&old, &[(period_at(&old, 40 * day).part, 900)]);
    // on March 2, the billing day becomes the 3rd
    periods.end(Ended::new(Arc::clone(&new), period_at(&new, 60 * day).part, Amount::TOKEN), false, at(61 * day));
    assert_eq!(listed(&periods, &new, 89 * day), [(33 * day, 1, Age::Previous), (31 * day, 900, Age::Previous)]);
    assert_eq!(listed(&periods, &new, 90 * day), [(33 * day, 1, Age::Previous)]);
}

#[test]
fn a_late_count_is_added_once_however_often_it_arrives() {
    let rule = rule(10);
    let (mut periods, running) = (having_used(&rule, &[(0, 5)]), period_at(&rule, 10));
    for granted in [3, 3, 4, 3] {
        periods.count(running, period_at(&rule, 0), slot(1, granted), None);
    }
    assert_eq!(listed(&periods, &rule, 10), [(0, 9, Age::Previous)]);
    assert_eq!(periods.with_slot(&slot(1, 0)).map(Ended::base), Some(Amount::tokens(5)));
    assert!(periods.with_slot(&slot(2, 0)).is_none());
    periods.retain_slots(|_, _| false);
    assert!(!periods.ended()[0].is_open());
    assert_eq!(listed(&periods, &rule, 10), [(0, 9, Age::Previous)]);
}

#[test]
fn restored_usage_only_raises_what_is_in_no_slot() {
    let rule = rule(10);
    let (mut periods, running) = (having_used(&rule, &[(0, 5)]), period_at(&rule, 10));
    periods.count(running, period_at(&rule, 0), slot(1, 100), None);
    for (serial, restored, expected) in [(2, 4, 105), (3, 8, 108), (4, 8, 108)] {
        periods.count(running, period_at(&rule, 0), Slot { is_restored: true, ..slot(serial, restored) }, None);
        assert_eq!(listed(&periods, &rule, 10), [(0, expected, Age::Previous)]);
    }
}

#[test]
fn a_refund_takes_no_more_than_the_period_has_and_is_reported_once() {
    let rule = rule(10);
    let mut periods = having_used(&rule, &[(0, 5), (1, 7)]);
    periods.refund(rule.period(0), 9, true);
    periods.refund(rule.period(2), 9, true);
    assert_eq!(listed(&periods, &rule, 20), [(10, 7, Age::Previous)]);
    let (mut serial, mut sent) = (0, Vec::new());
    let mut reporter = Reporter { run: RunIndex(0), report: 1, serial: &mut serial, heard: Instant::START };
    for _ in 0..2 {
        periods.report(&mut reporter, |_, slot| sent.push((slot.part, slot.counted)));
    }
    assert_eq!(sent, [(0, Counted { granted: 0, refunded: 5 })]);
}

#[test]
fn a_reset_and_a_top_up_change_only_their_own_period() {
    let rule = rule(10);
    let mut periods = having_used(&rule, &[(0, 5), (1, 7)]);
    assert_eq!([50, 50].map(|tokens| periods.top_up(rule.period(0), tokens)), [true, false]);
    periods.reset(at(19).wall, at(20));
    let rows = periods.rows(period_at(&rule, 20), 0, at(20));
    assert_eq!(Vec::from_iter(rows.iter().map(|row| (row.used, row.extra))), [(5, 50)]);
}

#[test]
fn counts_follow_their_period_through_several_moves() {
    let (first, second, third) = (rule(10), rule(20), rule(60));
    let mut periods = Periods::default();
    periods.note_move(first.period(3), second.period(1));
    periods.note_move(second.period(1), third.period(0));
    let old = period_at(&first, 35);
    assert_eq!(periods.ended_for(period_at(&third, 45), old, at(45)), None, "the period is running");
    assert!(periods.has_usage_of(period_at(&third, 45), old.period()));
    periods.end(Ended::new(Arc::clone(&third), 0, Amount::TOKEN), false, at(60));
    assert_eq!(periods.ended_for(period_at(&third, 60), old, at(60)), Some((Arc::clone(&third), 0)));
    let earlier = period_at(&first, 25);
    assert_eq!(periods.ended_for(period_at(&third, 60), earlier, at(60)), Some((Arc::clone(&first), 2)));
}

#[test]
fn a_key_that_returns_to_a_period_has_its_usage_there_again() {
    let (first, second) = (rule(10).period(3), rule(20).period(1));
    let mut periods = Periods::default();
    periods.note_move(first, second);
    periods.note_move(second, first);
    assert_eq!([first, second].map(|period| periods.moved(period)), [first, first]);
}

#[test]
fn a_late_change_undoes_the_periods_that_have_ended_since() {
    let (short, long) = (rule(10), rule(60));
    let mut periods = having_used(&short, &[(0, 5), (1, 7)]);
    let undone = periods.take_undone(&long, at(15).wall, at(21));
    assert_eq!(Vec::from_iter(undone.iter().map(Ended::part)), [1]);
    assert_eq!(Vec::from_iter(periods.ended().iter().map(Ended::part)), [0]);
}

#[test]
fn merged_counts_add_the_usage_of_equal_periods() {
    let rule = rule(10);
    let mut periods = having_used(&rule, &[(0, 5)]);
    periods.merge(period_at(&rule, 20), &having_used(&rule, &[(0, 2), (1, 7)]));
    assert_eq!(listed(&periods, &rule, 20), [(10, 7, Age::Previous), (0, 7, Age::Earlier)]);
}
