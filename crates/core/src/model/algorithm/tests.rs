//! Tests of the gauges: exact boundaries, clocks that jump, extreme numbers, and slices that move between nodes.

use proptest::prelude::*;

use super::*;
use crate::escrow::Slice;
use crate::escrow::share::{Share, WHOLE, part_of};
use crate::model::limit::rate::{PERIOD_MAX, PERIOD_MIN, Rate};
use crate::model::limit::{CAPACITY_MAX, Origin, RuleSpec};
use crate::model::time::Instant;

const TOKEN: i64 = Amount::TOKEN.millionths();
const WINDOWED: [Algorithm; 2] = [Algorithm::FixedWindow, Algorithm::SlidingWindow];

/// A rule with this rate, and for a bucket with this burst.
fn rule(algorithm: Algorithm, rate: &str, burst: Option<u64>) -> Rule {
    let spec = RuleSpec { burst, ..RuleSpec::new(algorithm, rate.parse().unwrap()) };
    Rule::new("test", Origin::Configured, spec).unwrap()
}

fn ms(ms: u64) -> Now {
    Now::at(Nanos::from_millis(ms))
}

fn secs(secs: u64) -> Now {
    Now::at(Nanos::from_secs(secs))
}

/// The time `wait` nanoseconds after `now`, on both clocks.
fn after(now: Now, wait: u64) -> Now {
    Now { at: now.at.plus(Nanos(wait)), wall: now.wall + wait }
}

/// The gauge of a whole limit, in tokens.
struct Whole {
    rule: Rule,
    gauge: Gauge,
}

impl Whole {
    fn new(rule: Rule, now: Now) -> Self {
        Self { gauge: Gauge::full(&rule, rule.whole(), now), rule }
    }

    fn level(&self, now: Now) -> i64 {
        self.gauge.level(&self.rule, self.rule.whole(), now).millionths()
    }

    /// Whole tokens, rounded down.
    fn tokens(&self, now: Now) -> i64 {
        self.level(now).div_euclid(TOKEN)
    }

    fn spend(&mut self, now: Now, tokens: i64) {
        let level = Amount::from_millionths(self.level(now));
        self.gauge.spend(&self.rule, self.rule.whole(), now, level, Amount::from_millionths(tokens * TOKEN));
    }

    fn give_back(&mut self, now: Now, tokens: i64) -> i64 {
        self.gauge.give_back(&self.rule, self.rule.whole(), now, Amount::from_millionths(tokens * TOKEN)).floor()
    }

    fn wait(&self, now: Now, tokens: i64) -> Nanos {
        self.gauge.wait_for(&self.rule, self.rule.whole(), now, Amount::from_millionths(tokens * TOKEN))
    }
}

#[test]
fn a_bucket_refills_at_the_rate_and_no_nanosecond_early() {
    for algorithm in [Algorithm::TokenBucket, Algorithm::LeakyBucket] {
        let mut bucket = Whole::new(rule(algorithm, "10/s", Some(5)), ms(0));
        bucket.spend(ms(0), 5);
        assert_eq!(bucket.tokens(Now::at(Nanos(99_999_999))), 0);
        assert_eq!([100, 250, 499, 500, 10_000].map(|at| bucket.tokens(ms(at))), [1, 2, 4, 5, 5]);
        assert_eq!(
            [0, 1, 5, 6].map(|n| bucket.wait(ms(0), n)),
            [Nanos::ZERO, Nanos::from_millis(100), Nanos::from_millis(500), Nanos::MAX]
        );
        // after an idle hour, the bucket holds no more than its capacity
        bucket.spend(ms(3_600_000), 4);
        assert_eq!(bucket.tokens(ms(3_600_000)), 1);
    }
}

#[test]
fn fractions_of_a_refill_are_not_lost_with_each_grant() {
    let mut third = Whole::new(rule(Algorithm::TokenBucket, "3/s", Some(3)), ms(0));
    third.spend(ms(0), 3);
    let grants = (1..=3_000_000_000_u64).step_by(1_000_003).filter(|at| {
        let now = Now::at(Nanos(*at));
        let is_there = third.level(now) >= TOKEN;
        if is_there {
            third.spend(now, 1);
        }
        is_there
    });
    assert_eq!(grants.count(), 8, "the ninth token is complete after three seconds");
    assert!(third.level(secs(3)) >= TOKEN - 3, "rounding costs at most a millionth of a token per second");
}

#[test]
fn debt_is_paid_before_tokens_are_available() {
    let mut bucket = Whole::new(rule(Algorithm::TokenBucket, "10/s", Some(5)), ms(0));
    bucket.spend(ms(0), 25);
    assert_eq!((bucket.tokens(ms(0)), bucket.wait(ms(0), 1)), (-20, Nanos::from_millis(2100)));
    let mut window = Whole::new(rule(Algorithm::FixedWindow, "10/s", None), ms(0));
    window.spend(ms(0), 14);
    assert_eq!((window.tokens(ms(0)), window.wait(ms(0), 0)), (-4, Nanos::SECOND));
    assert_eq!((window.give_back(ms(0), 5), window.tokens(ms(0))), (5, 1));
}

#[test]
fn a_refund_fills_up_to_the_capacity() {
    let mut bucket = Whole::new(rule(Algorithm::TokenBucket, "10/s", Some(5)), ms(0));
    assert_eq!(bucket.give_back(ms(0), 3), 0);
    bucket.spend(ms(0), 4);
    assert_eq!((bucket.give_back(ms(0), 1), bucket.tokens(ms(0))), (1, 2));
    assert_eq!((bucket.give_back(ms(50), 100), bucket.tokens(ms(50))), (2, 5), "2.5 tokens were missing");
    for algorithm in WINDOWED {
        let mut window = Whole::new(rule(algorithm, "10/s", None), ms(0));
        window.spend(ms(999), 3);
        assert_eq!((window.give_back(ms(999), 50), window.tokens(ms(999))), (3, 10));
    }
}

#[test]
fn a_fixed_window_starts_anew_at_its_boundary() {
    let mut window = Whole::new(rule(Algorithm::FixedWindow, "10/s", None), ms(1500));
    window.spend(ms(1500), 10);
    assert_eq!([ms(1500), Now::at(Nanos(1_999_999_999)), ms(2000)].map(|now| window.tokens(now)), [0, 0, 10]);
    assert_eq!([1, 10, 11].map(|n| window.wait(ms(1500), n)), [Nanos(500_000_000), Nanos(500_000_000), Nanos::MAX]);
    assert_eq!([1500, 2000].map(|at| window.gauge.window(&window.rule, ms(at))), [Some(1), Some(2)]);
    // windows are aligned to the wall clock, and not to the node's start
    let now = Now { at: Instant::START, wall: 1_700_000_000_500_000_000 };
    let window = Whole::new(rule(Algorithm::FixedWindow, "10/s", None), now);
    assert_eq!(
        (window.gauge.window(&window.rule, now), window.gauge.stamp(&window.rule, now)),
        (Some(1_700_000_000), 1_700_000_000)
    );
}

#[test]
fn tokens_return_to_a_sliding_window_up_to_a_tenth_late_and_never_early() {
    let mut window = Whole::new(rule(Algorithm::SlidingWindow, "10/s", None), ms(0));
    window.spend(ms(950), 6);
    window.spend(ms(1000), 4);
    assert_eq!([1000, 1949, 1950, 1999, 2000, 2099, 2100].map(|at| window.tokens(ms(at))), [0, 0, 0, 0, 6, 6, 10]);
    assert_eq!([1, 6, 7, 10].map(|n| window.wait(ms(1000), n).0 / 1_000_000), [1000, 1000, 1100, 1100]);
    // a refund cancels the newest uses first, so that none expires early
    assert_eq!((window.give_back(ms(1050), 5), window.tokens(ms(1050))), (5, 5));
    assert_eq!([1999, 2000].map(|at| window.tokens(ms(at))), [5, 10]);
}

#[test]
fn a_clock_that_is_set_back_a_little_stays_in_the_window() {
    for algorithm in WINDOWED {
        let mut window = Whole::new(rule(algorithm, "10/s", None), secs(100));
        window.spend(secs(100), 7);
        for second in [99, 95, 90] {
            assert_eq!(window.tokens(secs(second)), 3, "{algorithm:?}");
        }
        window.spend(secs(90), 1);
        assert_eq!(window.tokens(secs(100)), 2, "{algorithm:?}: no window is granted twice");
        assert_eq!(window.tokens(secs(102)), 10, "{algorithm:?}");
    }
}

/// After the correction, used tokens stay used for one window and then come back. That also holds if all tokens were
/// used, so that no grant updates the gauge meanwhile.
#[test]
fn a_window_follows_a_clock_that_is_set_back_far() {
    for algorithm in WINDOWED {
        for used in [7, 10] {
            let mut window = Whole::new(rule(algorithm, "10/m", None), secs(1_000_000));
            window.spend(secs(1_000_000), used);
            window.gauge.roll(&window.rule, secs(600));
            assert!(window.wait(secs(600), 10) <= Nanos::from_secs(66), "{algorithm:?}, {used} used");
            assert_eq!([600, 670].map(|at| window.tokens(secs(at))), [10 - used, 10], "{algorithm:?}, {used} used");
        }
    }
}

#[test]
fn a_clock_that_jumps_forward_begins_a_window() {
    for algorithm in WINDOWED {
        let mut window = Whole::new(rule(algorithm, "10/s", None), secs(100));
        window.spend(secs(100), 70);
        assert_eq!(window.tokens(secs(1_000_000)), 10);
    }
}

#[test]
fn a_monotonic_clock_that_goes_back_adds_no_tokens() {
    let mut bucket = Whole::new(rule(Algorithm::TokenBucket, "10/s", Some(5)), ms(1000));
    bucket.spend(ms(1000), 5);
    assert_eq!(bucket.tokens(ms(900)), 0);
    bucket.spend(ms(900), 1);
    assert_eq!((bucket.tokens(ms(1590)), bucket.tokens(ms(1600))), (4, 5), "no grant is forgotten");
}

#[test]
fn tokens_of_a_later_part_count_once_the_receivers_clock_reaches_it() {
    for (algorithm, part) in [(Algorithm::FixedWindow, 1000), (Algorithm::SlidingWindow, 100)] {
        let rule = rule(algorithm, "10/s", None);
        let half = rule.whole().scaled(1, 2);
        // a fixed window counts only its current part
        for ahead in if algorithm == Algorithm::FixedWindow { vec![1] } else { vec![1, 3, 10] } {
            let (there, here) = (ms(10_000 + ahead * part), ms(10_000));
            let mut own = Gauge::full(&rule, half, here);
            own.spend(&rule, half, here, half, half);
            // the sender's clock is ahead, so its tokens belong to a part that has not begun here
            let stamp = Gauge::full(&rule, half, there).stamp(&rule, there);
            own.resize(&rule, half, rule.whole(), here, half);
            own.keep_for(&rule, here, stamp, half);
            let level = |at| own.level(&rule, rule.whole(), ms(at)).floor();
            assert_eq!(level(10_000), 0, "{algorithm:?}");
            assert_eq!(level(10_000 + ahead * part - 1), 0, "{algorithm:?}, {ahead} ahead");
            assert!(level(10_000 + ahead * part) >= 5, "{algorithm:?}, {ahead} ahead");
        }
    }
}

/// Any number, and often an extreme one.
fn any_u64() -> impl Strategy<Value = u64> {
    prop_oneof![any::<u64>(), 0u64..10, (u64::MAX - 10)..=u64::MAX, (0u32..64).prop_map(|shift| 1 << shift)]
}

fn any_rule() -> impl Strategy<Value = Rule> {
    let tokens = prop_oneof![Just(1), Just(CAPACITY_MAX), 1..=CAPACITY_MAX];
    let period = prop_oneof![Just(PERIOD_MIN.0), Just(PERIOD_MAX.0), PERIOD_MIN.0..=PERIOD_MAX.0];
    let burst = prop_oneof![Just(1), Just(CAPACITY_MAX), 1..=CAPACITY_MAX];
    (0usize..4, tokens, period, burst).prop_map(|(n, tokens, period, burst)| {
        let algorithm = Algorithm::ALL[n];
        let burst = (!algorithm.windowed()).then_some(burst);
        let spec = RuleSpec { burst, ..RuleSpec::new(algorithm, Rate::new(tokens, Nanos(period)).unwrap()) };
        Rule::new("test", Origin::Configured, spec).unwrap()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// With any numbers, nothing panics, a slice never holds more than its capacity, and waits are exact.
    #[test]
    fn gauges_do_not_overflow_on_extreme_amounts_and_times(
        rule in any_rule(),
        steps in prop::collection::vec((0u8..5, any_u64(), any_u64(), any_u64(), 0..=WHOLE), 0..30),
    ) {
        let mut capacity = rule.whole();
        let mut gauge = Gauge::full(&rule, capacity, Now::default());

        for (step, at, wall, amount, share) in steps {
            let now = Now { at: Instant::after_start(Nanos(at)), wall };
            let level = gauge.level(&rule, capacity, now);
            // the shift keeps the amount near the capacity of the largest limit, or below it
            let amount = Amount::from_millionths(amount.cast_signed() >> 3);
            match step {
                0 => gauge.spend(&rule, capacity, now, level, amount.max(-amount)),
                1 => prop_assert!(gauge.give_back(&rule, capacity, now, amount) <= amount.max(Amount::ZERO)),
                2 => gauge.set(&rule, capacity, now, amount),
                3 => gauge.keep_for(&rule, now, wall, amount.max(-amount)),
                _ => {
                    let to = part_of(rule.whole(), share);
                    gauge.resize(&rule, capacity, to, now, amount);
                    capacity = to;
                }
            }

            prop_assert!(gauge.level(&rule, capacity, now) <= capacity);
            prop_assert_eq!(gauge.wait_for(&rule, capacity, now, capacity + Amount::from_millionths(1)), Nanos::MAX);
            let need = capacity.scaled(1, 2);
            let wait = gauge.wait_for(&rule, capacity, now, need).0;
            // waits are exact only while the clocks and the debt are within their ranges
            if at.max(wall).max(wait) < 1 << 62 && gauge.level(&rule, capacity, now) > -DEBT_MAX {
                prop_assert!(gauge.level(&rule, capacity, after(now, wait)) >= need);
                prop_assert!(wait == 0 || gauge.level(&rule, capacity, after(now, wait - 1)) < need);
            }
        }
    }

    #[test]
    fn setting_the_clock_back_adds_no_tokens(
        sliding in any::<bool>(), period_ms in prop::sample::select(vec![1u64, 7, 1000, 3000, 60_000]),
        charges in prop::collection::vec((0u64..200_000, 0i64..15), 1..6), back in 0u64..200_000_000_000,
    ) {
        let mut wall = 500_000_000_000;
        let now = |wall| Now::at(Nanos(wall));
        let mut window = Whole::new(rule(WINDOWED[usize::from(sliding)], &format!("10/{period_ms}ms"), None), now(wall));
        for (step_us, tokens) in charges {
            wall += step_us * 1000;
            window.spend(now(wall), tokens);
        }
        let before = window.level(now(wall));
        prop_assert!(window.level(now(wall - back)) <= before);
        window.spend(now(wall - back), 0);
        prop_assert!(window.level(now(wall - back)) <= before);
    }
}

/// Checks that the grants, which are ordered by time, are no more than one central gauge allows.
fn assert_central(rule: &Rule, grants: &[(Now, i64)]) -> Result<(), TestCaseError> {
    let (rate, capacity) = (rule.rate(), rule.whole().millionths());
    for (i, (first, _)) in grants.iter().enumerate() {
        let mut sum = 0;
        for (now, amount) in &grants[i..] {
            let passed = now.wall - first.wall;
            sum += amount;
            let most = match rule.algorithm() {
                Algorithm::FixedWindow if now.wall / rate.period().0 > first.wall / rate.period().0 => break,
                Algorithm::SlidingWindow if passed >= rate.period().0 => break,
                Algorithm::FixedWindow | Algorithm::SlidingWindow => capacity,
                _ => {
                    let refill =
                        u128::from(rate.tokens()) * u128::from(passed) * TOKEN as u128 / u128::from(rate.period().0);
                    capacity + i64::try_from(refill).unwrap()
                }
            };
            prop_assert!(sum <= most + 1, "{} granted, {} allowed in {} ns from {}", sum, most, passed, first.wall);
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// Slices send each other pieces of any size, which are in transit for any time.
    #[test]
    fn slices_together_never_grant_more_than_the_whole_limit(
        which in 0..4usize, rate in prop::sample::select(vec!["10/s", "7/s", "100/3s", "1/s", "1000/s"]),
        steps in prop::collection::vec((0..3usize, 0..3usize, 0.0..=1.0f64, 0.0..=1.0f64, 0..400u64, any::<bool>()), 1..80),
    ) {
        let algorithm = Algorithm::ALL[which];
        let burst = (!algorithm.windowed()).then_some(20);
        let rule = rule(algorithm, rate, burst);
        let whole = rule.whole();
        let mut now = Now { at: Instant::after_start(Nanos(5)), wall: 1_700_000_000_400_000_000 };
        let mut slices = [WHOLE / 2, WHOLE / 4, WHOLE / 4].map(|share| Slice::full(&rule, share, now));
        let mut pieces: Vec<(usize, Share, Amount, u64)> = Vec::new();
        let mut grants = Vec::new();

        for (from, to, share, amount, wait, arrives) in steps {
            now = after(now, wait * 1_000_000);
            if arrives && !pieces.is_empty() {
                let (to, share, amount, stamp) = pieces.remove(0);
                slices[to].add(&rule, now, share, amount, stamp);
            }

            let slice = &mut slices[from];
            let level = slice.level(&rule, now);
            prop_assert!(level >= Amount::ZERO && level <= slice.capacity(&rule));
            let part = Amount::from_millionths((level.millionths() as f64 * amount) as i64);
            if from == to {
                let spent = if arrives { level } else { part };
                slice.spend(&rule, now, level, spent);
                grants.push((now, spent.millionths()));
            } else {
                let share = (f64::from(slice.share()) * share) as Share;
                let amount = part.min(part_of(whole, share));
                pieces.push((to, share, amount, slice.cut(&rule, now, share, amount)));
            }
        }

        assert_central(&rule, &grants)?;
    }
}
