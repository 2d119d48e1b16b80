//! Bans that grow, compared with what a central limiter would remember.

use spillgate_core::decision::{Check, LimitRef, Reason};
use spillgate_core::internals::bans::{Author, BanGrowth, prepare};
use spillgate_core::internals::records::Record;
use spillgate_core::limit::{Accuracy, Algorithm, Ban, Limit, Limits, RuleSpec};
use spillgate_core::time::Nanos;

use crate::network::{Cluster, EPOCH, MS, SECOND, limit, limits};

const TIMES: [u64; 3] = [3 * SECOND, 5 * SECOND, 8 * SECOND];
const FORGET: u64 = 25 * SECOND;
const CHECK: Check<'static> = Check { limit: LimitRef::Named("api"), key: "k", cost: 1, priority: "normal" };

fn growing(algorithm: Algorithm) -> Limits {
    growing_at(algorithm, "2/20s")
}

fn growing_at(algorithm: Algorithm, rate: &str) -> Limits {
    let ban = Some(Ban { after: 1, time: Nanos(TIMES[0]) });
    let spec = RuleSpec { ban, ..limit(algorithm, rate, Accuracy::Strict) };
    let growth = BanGrowth { later: TIMES[1..].iter().copied().map(Nanos).collect(), forget: Nanos(FORGET) };
    Limits::new([Limit::new("api", spec, &[]).unwrap().with_ban_growth(Some(growth))]).unwrap()
}

/// What a central limiter remembers of the key.
#[derive(Debug, Default)]
struct Memory {
    bans: usize,
    banned_until: u64,
    has_taken_since: bool,
    /// Whether a node has restarted since the last grant, which may have lost that grant's time.
    has_restarted: bool,
    /// Whether the rate has changed since the last ban, so that the usage can be the same by chance.
    has_new_rate: bool,
}

impl Memory {
    /// Returns how long the key is banned for a denial.
    fn deny(&mut self, now: u64) -> Option<u64> {
        if now >= self.banned_until + FORGET {
            self.bans = 0;
        }
        if self.bans > 0 && !self.has_taken_since {
            return None;
        }

        let time = TIMES[self.bans.min(TIMES.len() - 1)];
        *self = Self { bans: self.bans + 1, banned_until: now + time, ..Self::default() };
        Some(time)
    }

    /// Whether a ban or its memory ends so soon that a request may be decided on either side of that.
    fn is_about_to_change(&self, now: u64) -> bool {
        [self.banned_until, self.banned_until + FORGET].iter().any(|end| end.abs_diff(now) < 300 * MS)
    }
}

/// Sends one request. If it is denied, some nodes count a denial before any of them hears of a ban.
fn request(cluster: &mut Cluster, memory: &mut Memory) {
    let first = cluster.random.below(3) as usize;
    let decision = cluster.request(first, CHECK.key, 1, 0);
    assert_eq!(decision.reason == Some(Reason::Banned), cluster.now < memory.banned_until, "{memory:?}");

    memory.has_taken_since |= decision.allowed;
    memory.has_restarted &= !decision.allowed;
    // a denial counts toward no ban while the key's level has the token
    if decision.reason != Some(Reason::OverLimit) || decision.has_tokens {
        return;
    }

    let mut records: Vec<Record> = Vec::new();
    for i in (first..=first + cluster.random.below(3) as usize).map(|i| i % 3) {
        let mut decision = decision;
        let made = cluster.call(i, |node, now, _| node.note_denial_with_steps(&CHECK, &mut decision, now));
        records.extend(made.into_iter().flatten());
    }
    // the ban may then wait for another grant
    if records.is_empty() && (memory.has_restarted || memory.has_new_rate) {
        return;
    }
    cluster.publish(records);

    let expected = memory.deny(cluster.now).map(|time| (EPOCH + cluster.now + time) / SECOND);
    for i in 0..3 {
        let ban = cluster.node(i).records().get(CHECK.limit.ban_of(CHECK.key), cluster.present(i));
        let ends = ban.and_then(|ban| ban.ends).map(|millis| millis / 1000);
        assert!(ends.zip(expected).map_or(ends == expected, |(a, b)| a.abs_diff(b) <= 1), "{ends:?}, {memory:?}");
    }
}

/// Sends requests and pardons at random times. Now and then, it calls `disturb` with a node.
fn compare_with_central_limiter(seed: u64, disturb: impl Fn(&mut Cluster, &mut Memory, usize, Algorithm)) {
    let algorithm = [Algorithm::TokenBucket, Algorithm::FixedWindow, Algorithm::SlidingWindow][seed as usize % 3];
    let cluster = &mut Cluster::formed(3, growing(algorithm));
    cluster.random.0 = seed;
    let mut memory = Memory::default();

    for _ in 0..120 {
        let pause = [200 * MS, 200 * MS, SECOND, 4 * SECOND, 11 * SECOND][cluster.random.below(5) as usize];
        cluster.run(pause);
        while memory.is_about_to_change(cluster.now) {
            cluster.run(100 * MS);
        }

        let i = cluster.random.below(3) as usize;
        match cluster.random.below(25) {
            0 => {
                let pardon = cluster.call(i, |node, now, _| {
                    [node.lift_ban(CHECK.limit, CHECK.key, now), node.forgive_bans(CHECK.limit, CHECK.key, now)]
                });
                cluster.publish(pardon.into_iter().flatten().collect());
                memory = Memory::default();
            }
            1 => disturb(cluster, &mut memory, i, algorithm),
            _ => request(cluster, &mut memory),
        }
    }
}

fn restart(cluster: &mut Cluster, i: usize) {
    cluster.leave(i);
    cluster.start(i);
    cluster.settle();
}

fn set_limits(cluster: &mut Cluster, limits: &Limits) {
    cluster.limits = limits.clone();
    (0..3).for_each(|i| cluster.call(i, |node, now, _| node.set_limits(limits.clone(), now)));
    cluster.settle();
}

#[test]
fn random_denials_restarts_and_pardons_give_the_bans_of_one_central_limiter() {
    spillgate_seeds::run(0..30, |seed| {
        compare_with_central_limiter(seed, |cluster, memory, i, _| {
            restart(cluster, i);
            memory.has_restarted = true;
        })
    });
}

#[test]
fn random_changes_of_the_rate_give_the_bans_of_one_central_limiter() {
    spillgate_seeds::run(0..30, |seed| {
        compare_with_central_limiter(seed, |cluster, memory, i, algorithm| {
            memory.has_new_rate = true;
            set_limits(cluster, &growing_at(algorithm, ["2/20s", "2/30s", "3/20s"][i]));
        });
    });
}

#[test]
fn a_rolling_restart_with_another_rate_makes_no_step() {
    for rates in [&["2/1h"][..], &["2/5m"], &["1/10m"], &["2/1h", "2/10m"], &["2/5m", "2/10m"]] {
        let cluster = &mut Cluster::formed(3, growing_at(Algorithm::TokenBucket, "2/10m"));
        let mut memory = Memory::default();
        while memory.bans == 0 {
            request(cluster, &mut memory);
            cluster.run(200 * MS);
        }
        cluster.run(TIMES[0] + SECOND);

        for rate in rates {
            cluster.limits = growing_at(Algorithm::TokenBucket, rate);
            (0..3).for_each(|i| restart(cluster, i));
        }

        (0..10).for_each(|_| request(cluster, &mut memory));
        assert_eq!(memory.bans, 1);
    }
}

#[test]
fn a_grant_that_arrives_during_a_ban_makes_no_step() {
    let cluster = &mut Cluster::formed(3, growing(Algorithm::TokenBucket));
    let mut memory = Memory::default();
    while memory.bans == 0 {
        request(cluster, &mut memory);
        cluster.run(200 * MS);
    }

    // as if a peer had granted beyond the limit just before the ban
    cluster.call(1, |node, now, _| node.charge(CHECK.limit, CHECK.key, 1, now)).unwrap();
    cluster.run(TIMES[0] + SECOND);

    (0..10).for_each(|_| request(cluster, &mut memory));
    assert_eq!(memory.bans, 1);
}

#[test]
fn an_application_lifts_an_automatic_ban_but_not_the_administrators_that_is_on_its_way() {
    let cluster = &mut Cluster::formed(3, limits(limit(Algorithm::TokenBucket, "100/s", Accuracy::Strict)));
    let ban = |cluster: &mut Cluster, author| {
        let time = Nanos(3600 * SECOND);
        cluster
            .call(0, |node, now, _| prepare(&node.limits(), node.records(), CHECK.limit, CHECK.key, time, author, now))
    };
    let lift = |cluster: &mut Cluster| {
        cluster.run(100 * MS);
        let lifting = cluster.call(1, |node, now, _| node.lift_automatic_ban(CHECK.limit, CHECK.key, now));
        cluster.publish(Vec::from_iter(lifting));
        cluster.run(SECOND);
    };
    let allowed = |cluster: &mut Cluster| [0, 1, 2].map(|i| cluster.check(i, CHECK.key, 1).allowed);

    let automatic = ban(cluster, Author::Program).unwrap();
    cluster.publish(vec![automatic]);
    cluster.run(SECOND);
    assert_eq!(allowed(cluster), [false; 3]);

    let delayed = ban(cluster, Author::Administrator).unwrap();
    lift(cluster);
    assert_eq!(allowed(cluster), [true; 3]);

    cluster.publish(vec![delayed]);
    lift(cluster);
    assert_eq!(allowed(cluster), [false; 3]);
}
