//! The account of a quota: what callers were granted, and what the nodes may have left.

use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::faults::Plan;
use super::limits::{Limit, ROOMY};
use super::load::Seen;
use crate::daemon::{DEADLINE, Daemon};

/// Grants of this time before a crash may be unreported. It covers a lost message or two, and a busy machine.
const UNHEARD: Duration = Duration::from_millis(500);

/// The limits of the grants that may have died with their node, in a round from `begun` until `healed`.
pub fn forgotten(plan: &Plan, seen: &Seen, begun: Duration, healed: Duration) -> Vec<Limit> {
    // without the grants of the restarted process
    let of_victim = || seen.grants.iter().filter(|g| plan.crashes() && g.node == plan.victim && g.sent < healed);
    let ended = of_victim().map(|g| g.answered).max().unwrap_or(begun);
    let since = if plan.cuts_victim_off() { begun } else { ended }.saturating_sub(UNHEARD);
    of_victim().filter(|g| g.answered >= since).map(|g| g.limit).collect()
}

/// The account of the key "k" under one limit.
#[derive(Debug)]
pub struct Quota {
    limit: Limit,
    /// What the nodes had left after the last round, less what callers were granted since.
    left: u64,
    /// Requests of this round that may have been granted without a response.
    unanswered: u64,
    /// Grants of this round that may have died with their node.
    unheard: u64,
    /// How many grants of all rounds the nodes have really forgotten.
    forgotten: u64,
}

impl Quota {
    pub const fn new(limit: Limit) -> Self {
        Self { limit, left: ROOMY, unanswered: 0, unheard: 0, forgotten: 0 }
    }

    /// Takes in a round.
    pub fn reckon(&mut self, seen: &Seen, forgotten: &[Limit]) {
        let own = |limits: &[Limit]| limits.iter().filter(|limit| **limit == self.limit).count() as u64;
        (self.unanswered, self.unheard) = (own(&seen.unanswered), own(forgotten));
        self.left -= seen.grants.iter().filter(|grant| grant.limit == self.limit).count() as u64;
    }

    /// Waits until all nodes have the same level, and it matches the account.
    pub async fn all_have_counted(&mut self, daemons: &[Daemon], story: &str) {
        let path = format!("/v1/keys/{}/k", self.limit.name());
        let deadline = Instant::now() + DEADLINE;
        let right = self.left - self.unanswered..=self.left + self.unheard;
        loop {
            let mut levels = Vec::new();
            for daemon in daemons {
                levels.push(daemon.get(&path).await["level"].as_f64().unwrap().round() as u64);
            }
            if levels.iter().all(|level| *level == levels[0] && right.contains(level)) {
                self.forgotten += levels[0].saturating_sub(self.left);
                self.left = levels[0];
                return;
            }
            assert!(Instant::now() < deadline, "the nodes have {levels:?} left of {self:?}; {story}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Checks that the slices hold what is left, to the token. The bucket is `bounded`, and so may grant more.
    pub async fn the_rest_is_granted(&self, daemons: &[Daemon], story: &str) {
        if self.limit == Limit::Quota {
            take_the_rest(daemons, self.limit.name(), self.left, story).await;
        }
    }
}

/// Checks that the nodes grant `left` tokens of the key "k" under a strict limit, and no more.
pub async fn take_the_rest(daemons: &[Daemon], limit: &str, left: u64, story: &str) {
    let check = async |daemon: &Daemon, cost: u64| {
        daemon.post("/v1/check", json!({"limit": limit, "key": "k", "cost": cost, "wait_ms": 1000})).await.unwrap()
    };
    let deadline = Instant::now() + DEADLINE;
    loop {
        let response = check(&daemons[0], left).await;
        if response["allowed"] == true {
            break;
        }
        assert!(Instant::now() < deadline, "the last {left} tokens of {limit} are refused: {response}; {story}");
        sleep(Duration::from_millis(20)).await;
    }
    for daemon in daemons {
        assert_eq!(check(daemon, 1).await["allowed"], false, "{} grants too much of {limit}; {story}", daemon.name);
    }
}
