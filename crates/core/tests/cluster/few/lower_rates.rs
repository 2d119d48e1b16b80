//! A lower rate makes a key wait no longer than its old bucket needed to fill, and changing back gains no tokens.

use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::time::Nanos;

use crate::network::{Snapshot, Stepwise};

const API: LimitRef<'_> = LimitRef::Named("api");

fn bucket(per_minute: u64, burst: Option<u64>) -> Limits {
    let mut spec = RuleSpec::new(Algorithm::TokenBucket, format!("{per_minute}/m").parse().unwrap());
    spec.accuracy = Accuracy::Strict;
    spec.burst = burst;
    Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap()
}

fn per_minute(tokens: u64) -> Limits {
    bucket(tokens, None)
}

fn set_limits(cluster: &mut Stepwise, limits: &Limits) {
    for i in 0..cluster.started {
        cluster.call(i, |node, now, _| node.set_limits(limits.clone(), now));
    }
}

fn set_rate(cluster: &mut Stepwise, tokens: u64) {
    set_limits(cluster, &per_minute(tokens));
}

/// The key has used 1500 of 6000/m, and so is full 15 s after `used_at`. It must then have 60 tokens, and no more.
#[track_caller]
fn assert_lapses(cluster: &mut Stepwise, used_at: Nanos) {
    let all = Vec::from_iter(0..cluster.started);
    let end = used_at.plus(Nanos::from_secs(15));
    cluster.pass(end.since(cluster.now()).since(Nanos::from_secs(3)));
    for i in &all {
        let denial = cluster.take(*i, 1);
        assert!(!denial.allowed && denial.retry_after < Nanos::from_secs(6), "node {i}: {denial:?}");
    }

    cluster.pass(Nanos::from_secs(6));
    assert_eq!(cluster.drain(&all, 100), 60);
}

#[test]
fn old_usage_lapses_at_all_nodes_whenever_they_hear_of_it() {
    for (before_change, is_delayed) in [(0, false), (500, false), (0, true), (100, true)] {
        let cluster = &mut Stepwise::formed(3, &per_minute(6000));
        let used_at = cluster.now();
        if is_delayed {
            cluster.network.hold(0, 1);
        }
        assert!(cluster.take(0, 1500).allowed);
        cluster.pass(Nanos::from_millis(before_change));

        set_rate(cluster, 60);
        cluster.pass(Nanos::from_secs(2));
        cluster.network.heal();
        assert_lapses(cluster, used_at);
    }
}

#[test]
fn a_slow_link_during_the_lapse_loses_no_tokens() {
    let per_hour = RuleSpec::new(Algorithm::TokenBucket, "60/h".parse().unwrap());
    let per_hour = Limit::new("api", RuleSpec { accuracy: Accuracy::Strict, ..per_hour }, &[]).unwrap();
    let per_hour = Limits::new([per_hour]).unwrap();

    for link in [(0, 1), (1, 0)] {
        for lead in (100..2000).step_by(100).map(Nanos::from_millis) {
            let cluster = &mut Stepwise::formed(2, &per_minute(6000));
            let lapse_at = cluster.now().plus(Nanos::from_secs(15));
            assert!(cluster.take(0, 1500).allowed);
            cluster.pass(Nanos::SECOND);
            (0..2).for_each(|i| cluster.call(i, |node, now, _| node.set_limits(per_hour.clone(), now)));

            cluster.pass(lapse_at.since(cluster.now()).since(lead));
            cluster.network.hold(link.0, link.1);
            cluster.pass(lead.plus(Nanos::from_millis(300)));
            cluster.network.heal();

            cluster.pass(Nanos::from_secs(3));
            assert_eq!(cluster.drain(&[0, 1], 100), 60, "{link:?} is slow from {lead} before the lapse");
        }
    }
}

#[test]
fn a_key_that_is_full_again_is_served_although_a_slice_is_not() {
    for is_beside_dead_node in [false, true] {
        let cluster = &mut Stepwise::formed(4, &per_minute(6000));
        assert!(cluster.take(0, 1400).allowed);
        cluster.pass(Nanos::from_secs(15));
        if is_beside_dead_node {
            cluster.crash(3);
            cluster.pass(Nanos::SECOND);
        }

        for i in 0..4 - usize::from(is_beside_dead_node) {
            cluster.call(i, |node, now, _| node.set_limits(per_minute(60), now));
        }
        let retry_after = cluster.take(0, 1).retry_after;
        assert!(retry_after <= Nanos::from_secs(10), "{retry_after}");

        cluster.pass(Nanos::from_secs(7));
        assert!(cluster.take(0, 1).allowed, "beside a dead node: {is_beside_dead_node}");
    }
}

#[test]
fn a_full_key_is_served_after_a_smaller_burst_and_after_a_correction() {
    let changes: [&[(u64, Option<u64>)]; 6] = [
        &[(6000, Some(60))],
        &[(9000, Some(60))],
        &[(6, None), (60, None)],
        &[(60, None), (120, None)],
        &[(60, None), (60, Some(90))],
        &[(60, None), (60, Some(30))],
    ];

    for buckets in changes {
        let cluster = &mut Stepwise::formed(3, &per_minute(6000));
        assert!(cluster.take(0, 1900).allowed);
        cluster.pass(Nanos::from_secs(20));

        for &(rate, burst) in buckets {
            set_limits(cluster, &bucket(rate, burst));
            cluster.pass(Nanos::from_millis(300));
        }

        cluster.pass(Nanos::from_secs(4));
        let decision = cluster.take(0, 1);
        assert!(decision.allowed, "{buckets:?}: {decision:?}");
    }
}

#[test]
fn limits_that_take_turns_make_no_tokens_although_reports_are_late() {
    assert_turns_make_no_tokens(&[per_minute(600), per_minute(12)]);
    assert_turns_make_no_tokens(&[per_minute(600), per_minute(12), per_minute(60)]);
    assert_turns_make_no_tokens(&[per_minute(600), bucket(600, Some(30))]);
}

/// None of the `limits` may allow more than 600/m.
#[track_caller]
fn assert_turns_make_no_tokens(limits: &[Limits]) {
    let cluster = &mut Stepwise::formed(3, &per_minute(600));
    let start = cluster.now();
    let mut granted = 0;

    for turn in 0..40 {
        set_limits(cluster, &limits[turn % limits.len()]);
        if turn % 8 < 3 {
            cluster.network.hold(0, 2);
        } else {
            cluster.network.heal();
        }
        granted += (0..3).map(|i| 20 * u64::from(cluster.take(i, 20).allowed)).sum::<u64>();
        cluster.pass(Nanos::from_millis(300));
    }

    cluster.network.heal();
    set_rate(cluster, 600);
    granted += cluster.drain(&[0, 1, 2], 2000);
    let most = 600 + cluster.now().since(start).as_millis_ceil() / 100;
    assert!(granted <= most, "{granted} in place of {most}");
}

#[test]
fn the_debts_of_several_slices_end_when_the_old_bucket_would_have_been_full() {
    let cluster = &mut Stepwise::formed(4, &per_minute(6000));
    for i in 0..4 {
        cluster.pass(Nanos::from_secs(6));
        assert!(cluster.take(i, 590).allowed);
    }
    cluster.pass(Nanos::from_millis(5400));

    // the key lacks 50 tokens, and each slice lacks more
    set_rate(cluster, 60);
    cluster.pass(Nanos::from_secs(4));
    let granted = cluster.drain(&[0, 1, 2, 3], 100);
    assert!((1..=14).contains(&granted), "{granted}");
}

#[test]
fn neither_a_restart_nor_a_new_member_brings_the_debt_back() {
    let cluster = &mut Stepwise::formed(1, &per_minute(6000));
    let used_at = cluster.now();
    assert!(cluster.take(0, 1500).allowed);
    set_rate(cluster, 60);
    cluster.pass(Nanos::SECOND);

    let saved = Snapshot { parts: cluster.network.saved(0).parts, ..Snapshot::default() };
    cluster.boot_from(0, &per_minute(60), &saved);
    cluster.meet();

    cluster.join(&per_minute(60));
    assert_lapses(cluster, used_at);
}

#[test]
fn a_node_that_joins_before_the_lapse_costs_no_tokens() {
    let per_day = RuleSpec::new(Algorithm::TokenBucket, "60/d".parse().unwrap());
    let per_day = Limits::new([Limit::new("api", per_day, &[]).unwrap()]).unwrap();

    for dice in 1..40 {
        let cluster = &mut Stepwise::formed(3, &per_minute(3000));
        cluster.dice = dice * 0x9e37_79b9;
        cluster.pass(Nanos::from_millis(dice * 29));
        assert!((0..3).all(|i| cluster.take(i, 100).allowed));

        cluster.pass(Nanos::from_millis(500 + dice * 13));
        set_limits(cluster, &per_day);
        cluster.pass(Nanos::from_millis(500));
        cluster.join(&per_day);

        cluster.pass(Nanos::SECOND);
        cluster.network.events.clear();
        cluster.pass(Nanos::from_secs(2));
        assert_eq!(cluster.network.events.len(), 0, "pieces travel between idle nodes");

        cluster.pass(Nanos::from_secs(5));
        assert!(cluster.take(0, 60).allowed, "{dice}");
    }
}

#[test]
fn a_charge_before_the_lapse_of_a_fast_limit_counts_in_full_at_all_nodes() {
    let limits = |rate: &str| {
        let spec = RuleSpec::new(Algorithm::TokenBucket, rate.parse().unwrap());
        Limits::new([Limit::new("api", spec, &[]).unwrap()]).unwrap()
    };
    let cluster = &mut Stepwise::formed(3, &limits("3000/30s"));
    assert!(cluster.take(0, 900).allowed);
    cluster.pass(Nanos::SECOND);
    (0..3).for_each(|i| cluster.call(i, |node, now, _| node.set_limits(limits("30/30s"), now)));

    cluster.call(0, |node, now, _| node.charge(API, "k", 600, now)).unwrap();
    cluster.pass(Nanos::from_secs(18));
    for i in 0..3 {
        let used = cluster.take(i, 0).used;
        assert!((589..=591).contains(&used), "node {i}: {used}");
    }
}

/// One bucket. Its times are seconds.
struct Central {
    capacity: f64,
    used: f64,
    now: f64,
    /// When it comes, and its tokens.
    lapse: Option<(f64, f64)>,
}

impl Central {
    fn rate(&self) -> f64 {
        self.capacity / 60.0
    }

    fn pass_until(&mut self, now: Nanos) {
        let now = now.0 as f64 / 1e9;
        let lapsed = self.lapse.take_if(|(at, _)| *at <= now).map_or(0.0, |(_, tokens)| tokens);
        self.used = (self.used - (now - self.now) * self.rate() - lapsed).max(0.0);
        self.now = now;
    }

    fn full_in(&self) -> f64 {
        (self.used - self.lapse.map_or(0.0, |(_, tokens)| tokens)) / self.rate()
    }

    fn set_rate(&mut self, tokens: u64) {
        let full_in = self.full_in();
        self.capacity = tokens as f64;
        let lapsing = self.used - full_in * self.rate();
        self.lapse = (self.used > self.capacity && lapsing > 0.0).then_some((self.now + full_in, lapsing));
    }

    fn refund(&mut self, tokens: f64) {
        self.used = (self.used - tokens).max(0.0);
        self.lapse =
            self.lapse.map(|(at, lapsing)| (at, lapsing.min(self.used - (at - self.now) * self.rate()).max(0.0)));
    }
}

/// Sets a lower rate, and takes a token once the old bucket would have been full and that token has been refilled. The rate
/// is sometimes set too low at first.
fn assert_waits_no_longer_after_lowering(cluster: &mut Stepwise, central: &mut Central, tokens: u64) {
    let old_full_in = central.full_in();
    if cluster.chance(2) == 0 {
        set_rate(cluster, tokens / 2);
        central.set_rate(tokens / 2);
        cluster.pass(Nanos::from_millis(300));
        central.pass_until(cluster.now());
    }

    set_rate(cluster, tokens);
    central.set_rate(tokens);

    cluster.pass(Nanos::from_secs((old_full_in + 1.0 / central.rate()) as u64 + 3));
    let decision = cluster.take(0, 1);
    assert!(decision.allowed, "the lower rate has locked the key out: {decision:?}");

    central.pass_until(cluster.now());
    central.used += 1.0;
}

#[test]
fn random_changes_of_the_rate_leave_the_tokens_of_one_central_limiter() {
    const RATES: [u64; 3] = [600, 60, 12];
    /// What the highest rate refills while a grant is reported.
    const REPORT_LAG: f64 = 3.0;

    spillgate_seeds::run(1..60, |seed| {
        let cluster = &mut Stepwise::formed(1 + seed as usize % 3, &per_minute(RATES[0]));
        cluster.dice = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut central = Central { capacity: RATES[0] as f64, used: 0.0, now: 0.0, lapse: None };
        let mut rate = 0;

        for step in 0..30 {
            central.pass_until(cluster.now());
            let i = cluster.chance(cluster.started);
            let cost = 1 + cluster.chance(RATES[rate] as usize / 2) as u64;
            match cluster.chance(10) {
                0..=2 => {
                    rate = (rate + 1 + cluster.chance(2)) % RATES.len();
                    set_rate(cluster, RATES[rate]);
                    central.set_rate(RATES[rate]);
                }
                3 => {
                    cluster.call(i, |node, now, _| node.charge(API, "k", cost, now)).unwrap();
                    central.used += cost as f64;
                }
                4 => central
                    .refund(cluster.call(i, |node, now, _| node.refund(API, "k", cost, now)).unwrap().refunded as f64),
                5 if cluster.started < 4 => cluster.join(&per_minute(RATES[rate])),
                _ if cluster.take(i, cost).allowed => {
                    central.used += cost as f64;
                    assert!(central.used <= central.capacity + REPORT_LAG, "step {step}: {} are used", central.used);
                }
                _ => {}
            }

            let pause = Nanos::from_millis(500 + cluster.chance(6000) as u64);
            cluster.pass(pause);
            // the nodes' lapses differ by the time of a report
            if central.lapse.is_some_and(|(at, _)| (at - cluster.now().0 as f64 / 1e9).abs() < 1.0) {
                cluster.pass(Nanos::from_secs(2));
            }
            central.pass_until(cluster.now());
            let used = cluster.take(i, 0).used as f64;
            assert!((used - central.used).abs() <= REPORT_LAG, "step {step}: {used} are used, not {}", central.used);
        }

        if rate != RATES.len() - 1 {
            assert_waits_no_longer_after_lowering(cluster, &mut central, RATES[RATES.len() - 1]);
        }

        cluster.pass(Nanos::from_secs(central.full_in() as u64 + 2));
        assert!(cluster.take(0, 1).allowed, "the slices are still in debt");
    });
}
