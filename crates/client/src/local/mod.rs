//! Counts in the process while no node responds. Nothing of that is sent afterwards.

mod count;
mod grants;
mod leases;
mod policy;
mod recent;
mod seen;

use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use http::{HeaderValue, Response};

use self::count::{Count, Report, millis_since};
pub(crate) use self::leases::Taken;
pub(crate) use self::policy::CONCURRENCY;
use self::policy::{Policy, UNLIMITED};
use self::recent::Recent;
use self::seen::Seen;
use crate::prefix::Prefix;
use crate::{Check, Counted, Decision, Limit, Mode};

/// How many denials of one key are remembered, for different costs, plans and priorities.
const DENIALS_MAX: usize = 4;

/// What a client and its clones remember.
#[derive(Default)]
pub(crate) struct Memory(Mutex<State>);

#[derive(Default)]
struct State {
    hasher: RandomState,
    limits: Recent<KnownLimit>,
    denials: Recent<Vec<Denial>>,
    reports: Recent<Report>,
    /// The counts of the keys without a report.
    counts: Recent<Count>,
    /// The slots that the requests of each key hold in a layer, whoever has granted them.
    held: HashMap<u64, u64>,
    idempotency_keys: Recent<()>,
    /// When the checks with an idempotency key were allowed.
    grants: Recent<Instant>,
}

#[derive(Clone, Copy, Default)]
struct KnownLimit {
    largest: Option<Policy>,
    /// The largest capacity, if it is a limit on concurrency.
    slots: Option<u64>,
    is_dry_run: bool,
}

struct Denial {
    /// See [`Local::terms`]. `None` for a ban, which holds under any terms.
    terms: Option<u64>,
    /// The lowest cost that is denied.
    cost: u64,
    at: Instant,
    retry_after_ms: Option<u64>,
    capacity: u64,
    used: u64,
}

/// The kind of request to which a node has responded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asked {
    Checks,
    Lease,
    Charge,
}

/// The locked memory, for the keys with one prefix.
pub(crate) struct Local<'a> {
    state: MutexGuard<'a, State>,
    prefix: &'a Prefix,
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Memory")
    }
}

impl Memory {
    pub fn lock<'a>(&'a self, prefix: &'a Prefix) -> Local<'a> {
        Local { state: self.state(), prefix }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Learns from a node's response to `checks`.
    pub fn observe(&self, prefix: &Prefix, asked: Asked, checks: &[Check], response: &Response<Bytes>) {
        let Ok(seen) = serde_json::from_slice::<Seen>(response.body()) else { return };
        let policies = response.headers().get("ratelimit-policy").and_then(|value| value.to_str().ok());

        let mut local = self.lock(prefix);
        for (i, check) in checks.iter().enumerate() {
            let seen = seen.results.get(i).unwrap_or(&seen);
            let parameter = seen.parameter(check, policies.unwrap_or_default());
            if asked != Asked::Charge {
                local.learn(check, seen, parameter);
            }

            // the estimate of a lease may be refunded
            let estimate = if asked == Asked::Lease && seen.allowed { check.cost } else { 0 };
            local.note_report(check, seen, parameter, estimate);
        }
    }
}

impl State {
    fn lower(&mut self, key_id: u64, cost: u64) {
        let reported = self.reports.get(key_id).map(|report| &mut report.count);
        for count in reported.into_iter().chain(self.counts.get(key_id)) {
            count.lower(cost);
        }
    }
}

impl Local<'_> {
    /// Decides a check. With `counts_denial`, its cost is taken in any case.
    pub fn decide(&mut self, check: &Check, counts_denial: bool) -> Counted {
        let known = self.known(check);
        if let Some(denial) = self.denial(check).filter(|denial| denial.is_ban() || !known.is_dry_run) {
            return denial.repeat(check, counts_denial);
        }

        let id = self.key_id(check);
        let plan = self.plan_id(check);
        let State { reports, counts, .. } = &mut *self.state;
        let report = reports.get(id).filter(|report| report.plan == plan);

        // a definition with another capacity wins over the report
        let defined = check.limit.rule().and_then(Policy::defined);
        let reported = report.as_ref().map(|report| report.policy);
        let reported =
            reported.filter(|own| defined.is_none_or(|defined| defined.capacity.total_cmp(&own.capacity).is_eq()));
        let policy = reported.or(defined).or(known.largest);
        let Some(policy) = policy.filter(|policy| policy.capacity < UNLIMITED && !known.is_dry_run) else {
            return Counted { decision: check.unanswered(true), used: check.cost };
        };

        let mut count = match &report {
            Some(report) => report.refilled(policy),
            None => counts.get(id).map_or_else(Count::new, |count| count.refilled(policy)),
        };
        let allowed = count.used + check.cost as f64 <= policy.capacity;
        if check.cost > 0 && (allowed || counts_denial) {
            count.used += check.cost as f64;
            match report {
                Some(report) => report.take(count, check.cost),
                None => counts.insert(id, count),
            }
        }
        count.describe(policy, check, allowed)
    }

    pub fn decide_all(&mut self, checks: &[Check], mode: Mode) -> Vec<Decision> {
        let mut decisions: Vec<_> = checks.iter().map(|check| self.decide(check, false).decision).collect();
        if matches!(mode, Mode::All) && decisions.iter().any(|decision| !decision.allowed) {
            for (check, grant) in checks.iter().zip(&mut decisions).filter(|(_, decision)| decision.allowed) {
                self.lower(check);
                grant.allowed = false;
            }
        }
        decisions
    }

    /// Takes the cost of a charge that no node has confirmed.
    pub fn charge(&mut self, check: &Check, idempotency_key: Option<&HeaderValue>) {
        if self.is_new(idempotency_key) {
            self.decide(check, true);
        }
    }

    /// Gives the cost back, and forgets the key's denials. A ban stays.
    pub fn refund(&mut self, check: &Check, idempotency_key: Option<&HeaderValue>) {
        if !self.is_new(idempotency_key) {
            return;
        }

        let id = self.key_id(check);
        if let Some(denials) = self.state.denials.get(id) {
            denials.retain(Denial::is_ban);
        }
        self.lower(check);
    }

    /// Denies a key for so many milliseconds.
    pub fn ban(&mut self, check: &Check, ms: u64) {
        let ban = Denial { terms: None, cost: 0, at: Instant::now(), retry_after_ms: Some(ms), capacity: 0, used: 0 };
        self.remember(check, ban);
    }

    /// Forgets the denials of a key.
    pub fn forget(&mut self, check: &Check) {
        let id = self.key_id(check);
        self.state.denials.remove(id);
    }

    fn is_new(&mut self, idempotency_key: Option<&HeaderValue>) -> bool {
        let Some(id) = idempotency_key.map(|key| self.state.hasher.hash_one(key)) else { return true };
        let is_known = self.state.idempotency_keys.get(id).is_some();
        self.state.idempotency_keys.insert(id, ());
        !is_known
    }

    fn lower(&mut self, check: &Check) {
        let id = self.key_id(check);
        self.state.lower(id, check.cost);
    }

    fn learn(&mut self, check: &Check, seen: &Seen, parameter: Option<&str>) {
        let Seen { allowed, capacity, retry_after_ms, dry_run: is_dry_run, .. } = *seen;
        let limit = self.limit_id(check);
        let known = self.state.limits.get(limit).copied().unwrap_or_default();
        let largest = known.largest.into_iter().chain(seen.policy(parameter)).reduce(Policy::widened);
        let slots = known.slots.max(seen.slots(parameter));
        self.state.limits.insert(limit, KnownLimit { largest, slots, is_dry_run });

        let is_empty_peek = allowed && !is_dry_run && retry_after_ms != Some(0);
        let used = seen.used.unwrap_or(capacity);
        let denial = |terms, cost| Denial { terms, cost, at: Instant::now(), retry_after_ms, capacity, used };
        if is_empty_peek || !allowed && matches!(seen.reason.as_deref(), Some("over_limit" | "banned")) {
            // a slot can become free at any moment
            let is_lasting = slots.is_none() || retry_after_ms.is_none();
            if seen.reason.as_deref() == Some("banned") {
                self.remember(check, denial(None, u64::from(allowed)));
            } else if is_lasting {
                self.remember(check, denial(Some(self.terms(check)), if allowed { 1 } else { check.cost }));
            }
        } else if allowed && self.denial(check).is_some() {
            self.forget(check);
        }
    }

    /// Remembers what the node has said of the key. The `estimate` does not count as used.
    fn note_report(&mut self, check: &Check, seen: &Seen, parameter: Option<&str>, estimate: u64) {
        // the headers of a batch don't describe each of its keys
        let window = seen.window(parameter).or_else(|| Some(self.known(check).largest?.window));
        let (Some(used), Some(window)) = (seen.count(), window) else { return };

        let policy = Policy::reported(check.limit.rule(), seen.capacity as f64, window);
        let mut report = Report::new(used, seen.reset_after_ms, policy, self.plan_id(check));
        report.count.lower(estimate);

        let id = self.key_id(check);
        self.state.reports.insert(id, report);
    }

    fn remember(&mut self, check: &Check, new: Denial) {
        let id = self.key_id(check);
        let mut denials = self.state.denials.remove(id).unwrap_or_default();
        denials.retain(|old| (old.terms, old.cost) != (new.terms, new.cost));
        denials.truncate(DENIALS_MAX - 1);
        denials.insert(0, new);
        self.state.denials.insert(id, denials);
    }

    fn known(&mut self, check: &Check) -> KnownLimit {
        let id = self.limit_id(check);
        self.state.limits.get(id).copied().unwrap_or_default()
    }

    /// A peek finds the denial of one token too, so that it shows the key as used up.
    fn denial(&mut self, check: &Check) -> Option<&mut Denial> {
        if self.state.denials.is_empty() {
            return None;
        }

        let id = self.key_id(check);
        let terms = self.terms(check);
        self.state.denials.get(id)?.iter_mut().find(|denial| {
            denial.terms.is_none_or(|own| own == terms)
                && denial.cost <= check.cost.max(1)
                && denial.wait_ms() != Some(0)
        })
    }

    /// A rule that a request defines is separate from a configured limit of the same name.
    fn limit_id(&self, check: &Check) -> u64 {
        self.state.hasher.hash_one((check.limit.name(), matches!(check.limit, Limit::Own(_))))
    }

    fn key_id(&self, check: &Check) -> u64 {
        self.state.hasher.hash_one((self.limit_id(check), self.prefix, &check.key))
    }

    fn plan_id(&self, check: &Check) -> Option<u64> {
        check.plan.as_ref().map(|plan| self.state.hasher.hash_one(plan))
    }

    /// What two checks of a key must have in common, so that the denial of one holds for the other.
    fn terms(&self, check: &Check) -> u64 {
        let rate = check.limit.rule().map(|rule| (&rule.rate, rule.burst));
        self.state.hasher.hash_one((rate, &check.plan, check.priority.as_deref().unwrap_or("normal")))
    }
}

impl Denial {
    const fn is_ban(&self) -> bool {
        self.terms.is_none()
    }

    /// How long it still holds. `None` means for ever.
    fn wait_ms(&self) -> Option<u64> {
        self.retry_after_ms.map(|wait| wait.saturating_sub(millis_since(self.at) as u64))
    }

    fn repeat(&mut self, check: &Check, counts_denial: bool) -> Counted {
        if counts_denial && !self.is_ban() {
            self.used = self.used.saturating_add(check.cost);
        }

        let mut decision = check.unanswered(check.cost < self.cost);
        decision.capacity = self.capacity;
        decision.retry_after_ms = self.wait_ms();
        decision.reset_after_ms = decision.retry_after_ms.unwrap_or(0);
        if !decision.allowed {
            decision.reason = Some(if self.is_ban() { "banned" } else { "over_limit" }.to_owned());
        }
        Counted { decision, used: self.used }
    }
}
