//! A central limiter for a metered limit. It keeps a plain list of grants, and computes every row from that list.

use std::collections::BTreeMap;

use spillgate_core::lease::LeaseId;
use spillgate_core::limit::Period;

use crate::network::SECOND;

/// The length of the limit's periods, and of those of the plan `long`, in seconds.
pub const SHORT: u64 = 4;
pub const LONG: u64 = 12;

/// What an administrator has set for a key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    pub plan: Option<&'static str>,
    /// A second since the Unix epoch at which a period starts.
    pub starts: Option<u64>,
}

/// The rule of one count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Terms {
    /// Whether this is the count of the plan `long` beside the key's main count.
    pub is_own: bool,
    pub starts: u64,
    pub ends: u64,
    pub plan: Option<&'static str>,
    pub capacity: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct Grant {
    pub key: &'static str,
    pub named: Option<&'static str>,
    pub at: u64,
    /// Negative for a refund.
    pub tokens: i64,
    pub extra: Option<u64>,
    /// The lease, while it is held.
    pub lease: Option<LeaseId>,
    pub terms: Terms,
    /// Whether the key has left the grant's period for a shorter one, and has not returned.
    pub rests: bool,
}

/// A row: key, period, plan, used, capacity, extra, and whether it is final.
pub type Line = (String, (u64, u64), Option<String>, u64, Option<u64>, u64, bool);

#[derive(Debug)]
pub struct Ledger {
    /// The capacity of the limit, and a second at which one of its periods starts.
    pub limit: (u64, u64),
    pub settings: BTreeMap<&'static str, Settings>,
    pub grants: Vec<Grant>,
}

impl Terms {
    pub const fn period(self) -> Period {
        Period { starts: self.starts, ends: self.ends }
    }

    const fn length(self) -> u64 {
        self.ends - self.starts
    }
}

impl Ledger {
    pub fn terms(&self, key: &str, named: Option<&'static str>, wall: u64) -> Terms {
        let settings = self.settings.get(key).copied().unwrap_or_default();
        let plan = settings.plan.or(named);
        let (capacity, seconds) = match plan {
            None => (Some(self.limit.0), SHORT),
            Some("gold") => (Some(900), SHORT),
            Some("long") => (Some(1200), LONG),
            Some(_) => (None, SHORT),
        };
        let starts = (wall / SECOND - (wall / SECOND - settings.starts.unwrap_or(self.limit.1)) % seconds) * SECOND;
        Terms {
            is_own: settings.plan.is_none() && seconds == LONG,
            starts,
            ends: starts + seconds * SECOND,
            plan,
            capacity,
        }
    }

    pub fn add(&mut self, key: &'static str, named: Option<&'static str>, at: u64, tokens: i64) -> &mut Grant {
        let terms = self.terms(key, named, at);
        self.resume(key, named, at);
        self.grants.push(Grant { key, named, at, tokens, extra: None, lease: None, terms, rests: false });
        self.grants.last_mut().unwrap()
    }

    /// The grants of the running period of the count that a request with the plan `named` goes to.
    pub fn running(&mut self, key: &str, named: Option<&'static str>, wall: u64) -> impl Iterator<Item = &mut Grant> {
        let period = self.terms(key, named, wall).period();
        self.grants.iter_mut().filter(move |grant| grant.key == key && grant.terms.period() == period)
    }

    /// Gives the resting grants of a period back to the count that runs in it.
    fn resume(&mut self, key: &str, named: Option<&'static str>, wall: u64) {
        let terms = self.terms(key, named, wall);
        for grant in self.running(key, named, wall).filter(|grant| grant.rests) {
            (grant.named, grant.terms, grant.rests) = (named, terms, false);
        }
    }

    /// Follows a change of the limit or of settings. The grants of a running period move into the new one, unless that is
    /// shorter. A count keeps its last named plan.
    pub fn follow_change(&mut self, wall: u64) {
        let is_running = |grant: &Grant| grant.terms.ends > wall && !grant.rests;
        let running = self.grants.iter().filter(|grant| is_running(grant));
        let named: BTreeMap<_, _> = running.map(|grant| ((grant.key, grant.terms.is_own), grant.named)).collect();
        for index in 0..self.grants.len() {
            let Grant { key, terms, .. } = self.grants[index];
            if is_running(&self.grants[index]) {
                match self.terms(key, named[&(key, terms.is_own)], wall) {
                    new if new.length() < terms.length() => self.grants[index].rests = true,
                    new => self.grants[index].terms = new,
                }
            }
        }
        named.into_iter().for_each(|((key, _), named)| self.resume(key, named, wall));
    }

    /// The rows of all periods that have ended after `since`, in order.
    pub fn rows(&self, since: u64, wall: u64) -> Vec<Line> {
        let mut counts: BTreeMap<_, Vec<&Grant>> = BTreeMap::new();
        for grant in self.grants.iter().filter(|grant| grant.terms.ends > since) {
            counts.entry((grant.key, grant.terms.starts, grant.terms.ends)).or_default().push(grant);
        }
        let row = |grants: Vec<&Grant>| {
            let (Grant { key, terms, .. }, used) =
                (grants[grants.len() - 1], grants.iter().map(|g| g.tokens).sum::<i64>());
            let extra = grants.iter().rev().find_map(|grant| grant.extra).unwrap_or(0);
            let is_leased = self.grants.iter().any(|g| g.key == *key && g.lease.is_some() && g.at < terms.ends);
            let (period, plan) = ((terms.starts, terms.ends), terms.plan.map(str::to_owned));
            (
                key.to_string(),
                period,
                plan,
                used.unsigned_abs(),
                terms.capacity,
                extra,
                terms.ends <= wall && !is_leased,
            )
        };
        let mut rows: Vec<Line> = counts.into_values().map(row).filter(|row| row.3 + row.5 > 0).collect();
        rows.sort();
        rows
    }
}
