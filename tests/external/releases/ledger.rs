//! Gives a cluster all that a customer may have, and keeps track of what the nodes must report about it.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use spillgate_harness::daemon::Daemon;
use spillgate_harness::facts::{Fact, all_report, change};
use spillgate_harness::world::World;

use super::load::Use;

/// `daily` and `monthly` are metered. The limit `live` is set over the API.
pub const LIMITS: &str = r#"
[[limit]]
name = "daily"
algorithm = "calendar-window"
rate = "100000/day"
accuracy = "strict"
history = 5
[[limit.plan]]
name = "gold"
rate = "500000/day"
[[limit]]
name = "monthly"
rate = "1000/month"
accuracy = "strict"
lease_ttl = "7d"
[[limit]]
name = "jobs"
concurrency = 4
lease_ttl = "7d"
"#;

/// The top-up that acme gets on each day.
const EXTRA: i64 = 500;

/// A time on a day of the test, in RFC 3339. The first day is 0.
pub fn time(day: usize, hour: u8) -> String {
    format!("2027-03-{}T{hour:02}:00:00Z", 10 + day)
}

#[derive(Default)]
pub struct Ledger {
    /// The usage of each key under `daily`, for each day so far.
    days: Vec<BTreeMap<&'static str, i64>>,
    /// The usage of each key under `live`.
    live: BTreeMap<&'static str, i64>,
    /// The leases that stay held, the oldest first.
    leases: Vec<Value>,
    /// How often the live limit, the settings and the bans were changed.
    changes: i64,
}

impl Ledger {
    /// Sets everything up at one node.
    pub async fn open(daemon: &Daemon) -> Self {
        let mut ledger = Self::default();
        change(daemon, "PUT", "/v1/limits/daily/keys/acme", json!({"plan": "gold"})).await;
        ledger.change_records(daemon).await;
        ledger.begin_day(daemon).await;
        take(daemon, "/v1/check", "monthly", "sleeper", 400).await;
        for (limit, cost) in [("jobs", 1), ("monthly", 70)] {
            let lease = take(daemon, "/v1/leases", limit, "holder", cost).await["lease"].take();
            ledger.leases.push(json!({"lease": lease, "limit": limit, "key": "holder", "cost": cost}));
        }
        ledger
    }

    async fn begin_day(&mut self, daemon: &Daemon) {
        self.days.push(BTreeMap::from([("acme", 0)]));
        change(daemon, "PUT", "/v1/usage/daily/acme/extra", json!({"tokens": EXTRA})).await;
    }

    /// Sets the clock to the next day, and waits until all nodes are in that day.
    pub async fn end_day(&mut self, world: &World, daemons: &[Daemon]) {
        let day = self.days.len();
        world.set_time(&time(day, 12));
        let is_new_day = Fact::get("/v1/keys/daily/acme", json!({"resets_at": time(day + 1, 0)}));
        all_report(daemons, &[is_new_day], "after the clock was set").await;
        self.begin_day(&daemons[0]).await;
    }

    /// Raises the live limit, gives one more key a rate of its own, and bans one more key.
    pub async fn change_records(&mut self, daemon: &Daemon) {
        self.changes += 1;
        let n = self.changes;
        let live = json!({"rate": format!("{}/365d", self.live_capacity()), "algorithm": "fixed-window"});
        change(daemon, "PUT", "/v1/limits/live", live).await;
        change(daemon, "PUT", &format!("/v1/limits/monthly/keys/vip-{n}"), json!({"rate": format!("{n}/month")})).await;
        change(daemon, "PUT", &format!("/v1/bans/daily/thief-{n}"), json!({"for": "30d"})).await;
    }

    const fn live_capacity(&self) -> i64 {
        100_000 + self.changes
    }

    /// Takes an estimate of 100 tokens, and returns the lease's id.
    pub async fn reserve(&mut self, daemon: &Daemon) -> String {
        self.note([Use { limit: "daily", key: "model", tokens: 100 }]);
        take(daemon, "/v1/leases", "daily", "model", 100).await["lease"].as_str().unwrap().to_owned()
    }

    /// Settles a lease from [`Self::reserve`] with 40 tokens.
    pub async fn settle(&mut self, daemon: &Daemon, lease: &str) {
        self.note([Use { limit: "daily", key: "model", tokens: -60 }]);
        change(daemon, "POST", &format!("/v1/leases/{lease}/settle"), json!({"cost": 40})).await;
    }

    /// Renews the leases that stay held.
    pub async fn renew(&self, daemon: &Daemon) {
        for lease in self.leases.iter().map(|lease| lease["lease"].as_str().unwrap()) {
            change(daemon, "POST", &format!("/v1/leases/{lease}/renew"), Value::Null).await;
        }
    }

    /// Adds what a node has counted.
    pub fn note(&mut self, uses: impl IntoIterator<Item = Use>) {
        for Use { limit, key, tokens } in uses {
            let usage = if limit == "live" { &mut self.live } else { self.days.last_mut().unwrap() };
            *usage.entry(key).or_default() += tokens;
        }
    }

    /// All that each node must report.
    pub fn facts(&self) -> Vec<Fact> {
        let rows = (0..self.days.len()).flat_map(|day| self.rows(day)).collect();
        let vips: Value =
            (1..=self.changes).map(|n| json!({"key": format!("vip-{n}"), "rate": format!("{n}/month")})).collect();
        let thieves: Value = (1..=self.changes).map(|n| json!({"key": format!("thief-{n}")})).collect();
        let monthly = json!([{"key": "holder", "used": 70}, {"key": "sleeper", "used": 400}]);
        let mut facts = vec![
            Fact::rows("daily", rows),
            Fact::rows("monthly", monthly),
            Fact::used("monthly", "sleeper", 400, 1000),
            Fact::get("/v1/limits/monthly/keys", json!({"keys": vips})),
            Fact::used("monthly", &format!("vip-{}", self.changes), 0, self.changes),
            Fact::get("/v1/bans", json!({"bans": thieves})),
            Fact::peek("daily", "thief-1", json!({"reason": "banned"})),
            Fact::get("/v1/leases?key=holder", json!({"leases": self.leases})),
            Fact::peek("jobs", "holder", json!({"remaining": 3})),
            Fact::used("live", "unused", 0, self.live_capacity()),
            Fact::no_file_is_set_aside(),
        ];
        facts.extend(self.live.iter().map(|(key, used)| Fact::used("live", key, *used, self.live_capacity())));
        for (key, used) in self.days.last().unwrap() {
            let (_, capacity, extra) = terms(key);
            facts.push(Fact::peek("daily", key, json!({"remaining": capacity + extra - used})));
        }
        facts
    }

    fn rows(&self, day: usize) -> Vec<Value> {
        let (start, end, is_final) = (time(day, 0), time(day + 1, 0), day + 1 < self.days.len());
        let rows = self.days[day].iter().map(|(key, used)| {
            let (plan, capacity, extra) = terms(key);
            json!({
                "key": key, "plan": plan, "starts_at": start, "ends_at": end,
                "used": used, "capacity": capacity, "extra": extra, "final": is_final,
            })
        });
        rows.collect()
    }
}

/// The plan, the capacity and the top-up of a key under `daily`.
fn terms(key: &str) -> (Option<&'static str>, i64, i64) {
    if key == "acme" { (Some("gold"), 500_000, EXTRA) } else { (None, 100_000, 0) }
}

/// Takes tokens with a check or a lease, which must be allowed.
async fn take(daemon: &Daemon, path: &str, limit: &str, key: &str, cost: i64) -> Value {
    let body = json!({"limit": limit, "key": key, "cost": cost, "wait_ms": 20_000});
    let decision = change(daemon, "POST", path, body).await;
    assert_eq!(decision["allowed"], true, "{decision}");
    decision
}
