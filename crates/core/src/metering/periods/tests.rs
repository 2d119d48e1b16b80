use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::crdt::{RunIndex, Runs};
use crate::metering::Age;
use crate::model::limit::{Algorithm, Anchor, Origin, RuleSpec};
use crate::model::time::{Instant, Nanos, Now};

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

fn stay(Numbered { rule, part }: Numbered<'_>, used: u64) -> Ended {
    Ended::new(Arc::clone(rule), part, Amount::tokens(used))
}

/// Ends the periods with these numbers, each with this usage.
fn having_used(rule: &Arc<Rule>, usage: &[(u64, u64)]) -> Periods {
    let mut periods = Periods::default();
    for (part, used) in usage {
        periods.end(&Ended::new(Arc::clone(rule), *part, Amount::tokens(*used)));
    }
    periods
}

/// The start in seconds, the usage and the age of each row.
fn listed(periods: &Periods, rule: &Arc<Rule>, second: u64) -> Vec<(u64, u64, Age)> {
    periods.assert_valid();
    let rows = periods.rows(&stay(period_at(rule, second), 0), at(second), |_, _| {});
    rows.iter().map(|row| (row.period.starts / Nanos::SECOND.0, row.used, row.age)).collect()
}

fn cell(serial: u32, granted: u64) -> Cell {
    Cell { run: RunIndex(1), serial, counted: Counted::grant(granted), ..Cell::default() }
}

/// Two nodes have taken their refunds from the same stay, and its cells have been dropped since.
#[test]
fn a_stay_with_more_refunds_than_grants_lowers_its_row_in_a_copy_too() {
    let (short, long) = (rule(10), rule(20));
    let (running, row) = (period_at(&long, 25), period_at(&long, 5));
    let mut periods = Periods::default();
    periods.add_moves(running, &[Move::new(1, period_at(&short, 5).period(), row)]);
    periods.add(running, &stay(period_at(&short, 5), 7));
    periods.add(running, &Ended::new(Arc::clone(&long), row.part, -Amount::tokens(4)));
    let mut copy = Periods::default();
    copy.merge(running, &periods);
    assert_eq!(listed(&copy, &long, 25), [(0, 3, Age::Previous)]);
    assert_eq!(copy.base(row.period()), Amount::tokens(3));
}

#[test]
fn a_period_is_listed_until_as_many_have_passed_as_the_limit_keeps() {
    let rule = rule(10);
    let mut periods = having_used(&rule, &[(0, 5), (1, 7)]);
    assert_eq!(listed(&periods, &rule, 29), [(10, 7, Age::Previous), (0, 5, Age::Earlier)]);
    assert_eq!(listed(&periods, &rule, 30), [(10, 7, Age::Earlier)]);
    assert_eq!(periods.all_kept_until(period_at(&rule, 30)), at(60).wall);
    periods.prune(period_at(&rule, 40), &Runs::default(), 0, 0, at(40));
    assert_eq!(periods.ended().len(), 2, "nothing expires while the clock may be wrong");
    periods.prune(period_at(&rule, 40), &Runs::default(), 0, u64::MAX, at(40));
    assert!(periods.is_empty());
}

#[test]
fn a_period_that_ends_under_a_wrong_clock_erases_no_row_and_many_take_no_more_room() {
    let rule = rule(10);
    let periods = having_used(&rule, &[(0, 5), (1, 7), (9000, 1)]);
    assert_eq!(listed(&periods, &rule, 25), [(90_000, 1, Age::Current), (10, 7, Age::Previous), (0, 5, Age::Earlier)]);
    assert_eq!(having_used(&rule, &Vec::from_iter((0..100).map(|part| (part, 1)))).ended().len(), 3);
}

#[test]
fn an_old_period_can_still_move_until_all_members_have_reported_beyond_it() {
    let (short, long, mut periods) = (rule(1), rule(1000), Periods::default());
    for part in 0..10 {
        periods.end(&Ended::new(Arc::clone(&short), part, Amount::TOKEN).with_counts([cell(part as u32, 1)], []));
    }
    periods.prune(period_at(&short, 10), &Runs::default(), 0, 0, at(10));
    periods.add_moves(period_at(&long, 10), &[Move::new(1, short.period(0), period_at(&long, 0))]);
    assert_eq!(listed(&periods, &long, 100)[0], (0, 1, Age::Current));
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
        periods.end(&Ended::new(Arc::clone(&short), part, Amount::TOKEN));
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
    periods.end(&stay(period_at(&new, 60 * day), 1));
    assert_eq!(listed(&periods, &new, 89 * day), [(33 * day, 1, Age::Previous), (31 * day, 900, Age::Previous)]);
    assert_eq!(listed(&periods, &new, 90 * day), [(33 * day, 1, Age::Previous)]);
}

#[test]
fn a_late_count_is_added_once_however_often_it_arrives() {
    let rule = rule(10);
    let (mut periods, running) = (having_used(&rule, &[(0, 5)]), period_at(&rule, 10));
    for granted in [3, 3, 4, 3] {
        periods.count(running, period_at(&rule, 0), cell(1, granted), None);
    }
    assert_eq!(listed(&periods, &rule, 10), [(0, 9, Age::Previous)]);
    assert_eq!(periods.with_cell(&cell(1, 0)).map(Ended::base), Some(Amount::tokens(5)));
    assert!(periods.with_cell(&cell(2, 0)).is_none());
    periods.retain_cells(|_, _| false);
    assert!(!periods.ended()[0].is_open());
    assert_eq!(listed(&periods, &rule, 10), [(0, 9, Age::Previous)]);
}

#[test]
fn a_cell_that_two_counts_of_a_key_have_is_added_once() {
    let rule = rule(10);
    let (mut own, mut other, running) = (having_used(&rule, &[(0, 5)]), Periods::default(), period_at(&rule, 10));
    own.count(running, period_at(&rule, 0), cell(1, 30), None);
    for later in [cell(1, 40), cell(2, 200)] {
        other.count(running, period_at(&rule, 0), later, None);
    }
    own.merge(running, &other);
    assert_eq!(listed(&own, &rule, 10), [(0, 245, Age::Previous)]);
}

#[test]
fn a_row_has_the_rate_of_its_last_stay_with_tokens() {
    let rule = rule(10);
    let spec = RuleSpec { rate: "5/10s".parse().expect("a rate"), ..rule.spec().clone() };
    let other = Arc::new(Rule::new("api", Origin::Configured, spec).expect("a rule"));
    let (mut periods, running) = (Periods::default(), period_at(&rule, 10));
    for (number, (of, granted)) in (1..).zip([(&other, 0), (&rule, 7), (&other, 0)]) {
        periods.count(running, period_at(&of.with_stay(StayNumber(number.into())), 0), cell(number, granted), None);
    }
    let rows = periods.rows(&stay(running, 0), at(10), |_, _| {});
    assert_eq!(Vec::from_iter(rows.iter().map(|row| (row.used, row.capacity))), [(7, Some(1000))]);
}

#[test]
fn restored_usage_only_raises_what_is_in_no_cell() {
    let rule = rule(10);
    let (mut periods, running) = (having_used(&rule, &[(0, 5)]), period_at(&rule, 10));
    periods.count(running, period_at(&rule, 0), cell(1, 100), None);
    for (serial, restored, expected) in [(2, 4, 105), (3, 8, 108), (4, 8, 108)] {
        periods.count(running, period_at(&rule, 0), Cell { is_restored: true, ..cell(serial, restored) }, None);
        assert_eq!(listed(&periods, &rule, 10), [(0, expected, Age::Previous)]);
    }
}

#[test]
fn a_refund_that_precedes_its_grant_is_reported_once_and_cancels_the_grant() {
    let rule = rule(10);
    let (mut periods, running) = (having_used(&rule, &[(0, 5)]), period_at(&rule, 10));
    let refund = Counted { granted: 0, refunded: 9 };
    periods.count_own(running, &rule, Pending { part: 0, counted: refund, is_restored: false }, true);
    let (mut serial, mut sent) = (0, Vec::new());
    let mut reporter =
        Reporter { run: RunIndex(0), report: 1, serial: &mut serial, heard: Instant::START, has_left: false };
    for _ in 0..2 {
        periods.report(&mut reporter, |_, cell| sent.push((cell.part, cell.counted)));
    }
    assert_eq!((sent, listed(&periods, &rule, 10)), (vec![(0, refund)], vec![]));
    periods.count(running, period_at(&rule, 0), cell(1, 9), None);
    assert_eq!(listed(&periods, &rule, 10), [(0, 5, Age::Previous)]);
}

#[test]
fn a_reset_and_a_top_up_change_only_their_own_period() {
    let rule = rule(10);
    let mut periods = having_used(&rule, &[(0, 5), (1, 7)]);
    assert_eq!([50, 50].map(|tokens| periods.top_up(rule.period(0), tokens)), [true, false]);
    periods.reset(period_at(&rule, 20), at(19).wall, at(20));
    let rows = periods.rows(&stay(period_at(&rule, 20), 0), at(20), |_, _| {});
    assert_eq!(Vec::from_iter(rows.iter().map(|row| (row.used, row.extra))), [(5, 50)]);
}

#[test]
fn a_late_count_follows_its_period_through_several_moves() {
    let (first, second, third) = (rule(10), rule(20), rule(60));
    let mut periods = having_used(&first, &[(2, 1), (3, 5)]);
    assert!(periods.move_into(period_at(&second, 35), Some(first.period(3)), at(35).wall, at(35)));
    assert!(periods.move_into(period_at(&third, 36), Some(second.period(1)), at(36).wall, at(36)));
    periods.count(period_at(&third, 45), period_at(&first, 35), cell(1, 100), None);
    assert_eq!(periods.update_carried(period_at(&third, 45), at(45)).0, Amount::tokens(105));
    assert_eq!(listed(&periods, &third, 60), [(0, 105, Age::Previous)]);
}

#[test]
fn a_longer_period_rests_until_the_key_returns_to_it() {
    let (short, long) = (rule(10), rule(60));
    let mut periods = having_used(&long, &[(0, 5)]);
    assert!(!periods.move_into(period_at(&short, 35), Some(long.period(0)), at(35).wall, at(35)));
    assert_eq!(periods.update_carried(period_at(&short, 35), at(35)).0, Amount::ZERO);
    assert_eq!(Vec::from_iter(periods.resting(period_at(&short, 35), at(35))), [long.period(0)]);
    assert_eq!(periods.update_carried(period_at(&long, 40), at(40)).0, Amount::tokens(5));
    assert!(periods.is_empty(), "the stay runs again");
}

#[test]
fn a_later_stay_in_a_period_does_not_follow_an_earlier_move() {
    let (short, long) = (rule(10), rule(60));
    let mut periods = having_used(&short, &[(3, 5)]);
    periods.move_into(period_at(&long, 32), Some(short.period(3)), at(32).wall, at(32));
    periods.end(&stay(period_at(&short.with_stay(StayNumber::of_return(at(34).wall)), 35), 7));
    assert_eq!(listed(&periods, &short, 40), [(0, 5, Age::Current), (30, 7, Age::Previous)]);
}

#[test]
fn a_count_with_more_moves_than_it_keeps_loses_no_token() {
    let calendar = |second: u64| {
        let anchor =
            Anchor { starts: format!("1970-01-01T00:00:0{second}").parse().expect("a time"), ..Anchor::default() };
        let spec =
            RuleSpec { anchor, ..RuleSpec::new(Algorithm::CalendarWindow, "1000/100s".parse().expect("a rate")) };
        Arc::new(Rule::new("api", Origin::Configured, spec).expect("a rule"))
    };
    let rules = [calendar(0), calendar(1)];
    let first = calendar(2);
    let mut periods = having_used(&first, &[(period_at(&first, 9).part, 5)]);
    periods.move_into(period_at(&rules[0], 9), Some(period_at(&first, 9).period()), 1, at(9));
    for n in 1..=3 * MOVES_KEPT {
        let rule = rules[n % 2].with_stay(periods.next_stay(1));
        periods.move_into(period_at(&rule, 9), Some(period_at(&rules[1 - n % 2], 9).period()), 1, at(9));
        periods.add(period_at(&rule, 9), &stay(period_at(&rule, 9), 1));
    }
    assert_eq!(listed(&periods, &rule(1), 9), [(0, 5 + 3 * MOVES_KEPT as u64, Age::Current)]);
    assert!(periods.ended().len() <= MOVES_KEPT + 1);
    assert_eq!(periods.row_of(period_at(&first, 9)).period(), period_at(&rules[0], 9).period());
}

proptest! {
    /// Each generated item stands for tokens in a stay, or for a move. It has two lengths of periods, a time, and a
    /// number of tokens.
    #[test]
    fn the_rows_are_the_same_in_whichever_order_counts_and_moves_arrive(
        (items, shuffled) in vec((1..5u64, 1..5u64, 0..6u64, 0..3u64), 0..20)
            .prop_map(|items| Vec::from_iter((0..).zip(items)))
            .prop_flat_map(|items| (Just(items.clone()), Just(items).prop_shuffle())),
    ) {
        let rows = |items: &[(u32, (u64, u64, _, _))]| {
            let (mut periods, own) = (Periods::default(), rule(7));
            for &(serial, (from, into, time, tokens)) in items {
                let (from, into, running) = (rule(100 * from).with_stay(StayNumber(time)), rule(100 * into), period_at(&own, 9));
                match tokens {
                    0 => _ = periods.add_moves(running, &[Move::new(time, from.period(0), period_at(&into, 9))]),
                    _ => periods.count(running, period_at(&from, 9), cell(serial, tokens), None),
                }
            }
            periods.rows(&stay(period_at(&own, 9), 0), at(9), |_, _| {})
        };
        prop_assert_eq!(rows(&items), rows(&shuffled));
        let used: u64 = rows(&items).iter().map(|row| row.used).sum();
        prop_assert_eq!(used, items.iter().map(|(_, item)| item.3).sum::<u64>());
    }
}

#[test]
fn merged_counts_add_the_usage_of_equal_periods() {
    let rule = rule(10);
    let mut periods = having_used(&rule, &[(0, 5)]);
    periods.merge(period_at(&rule, 20), &having_used(&rule, &[(0, 2), (1, 7)]));
    assert_eq!(listed(&periods, &rule, 20), [(10, 7, Age::Previous), (0, 7, Age::Earlier)]);
}
