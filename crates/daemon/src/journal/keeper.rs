//! Adds decisions and automatic bans to the journal, and requests to the recordings. Each protocol calls this once it
//! knows a request's outcome.

use std::sync::Arc;

use spillgate_core::decision::{Check, Decision, LimitRef, Reason};
use spillgate_core::internals::records::{Kind, Subject};
use spillgate_core::limit::{Origin, format_instant};
use spillgate_recording::Action;
use spillgate_responses::ChangeRow;

use super::{ClientRequest, Denial, Journal, KeyFacts, NETWORK_BANNED};
use crate::driver::Driver;
use crate::secret_keys::SecretKeys;

/// Fills a journal, and keeps secret keys out of it.
#[derive(Clone)]
pub struct Keeper {
    pub driver: Driver,
    pub journal: Arc<Journal>,
    pub secret_keys: SecretKeys,
}

impl Keeper {
    pub fn new(driver: Driver, journal: Arc<Journal>, secret_keys: SecretKeys) -> Self {
        Self { driver, journal, secret_keys }
    }

    /// The number by which lists name a key, also a secret one.
    pub fn handle(&self, limit: &str, key: &str) -> u64 {
        self.driver.node().table().handle(limit, Origin::Configured, key)
    }

    /// Records an application's check.
    #[inline]
    pub fn record(&self, check: &Check<'_>, decision: &Decision) {
        self.record_as(Action::Check, check, decision);
    }

    /// Records an application's request. The journal leaves peeks out.
    #[inline]
    pub fn record_as(&self, action: Action, check: &Check<'_>, decision: &Decision) {
        self.driver.add_to_recordings(action, check, Some(decision));
        if check.cost > 0 {
            self.add_to_journal(check, decision, None);
        }
    }

    /// Records a charge.
    pub fn record_charge(&self, limit: LimitRef<'_>, key: &str, decision: &Decision) {
        let check = Check { limit, key, cost: decision.cost, priority: "normal" };
        self.driver.add_to_recordings(Action::Charge, &check, Some(decision));
        self.journal.busy_keys.add(limit, key, decision.cost);
    }

    /// Adds the check for a request to the journal. A gateway denies its client's request even after a peek.
    #[inline(always)]
    pub fn add_to_journal(&self, check: &Check<'_>, decision: &Decision, request: Option<ClientRequest<'_>>) {
        if decision.reason == Some(Reason::Unavailable) {
            return;
        }

        self.journal.busy_keys.add(check.limit, check.key, check.cost);
        if let LimitRef::Inline(rule) = check.limit {
            self.journal.inline_limits.add(rule.limit(), Some(rule), decision.allowed, decision.reason.is_some());
        }

        let Some(reason) = decision.reason else { return };
        if check.cost == 0 {
            self.driver.node().table().count_denial(check, reason, !decision.allowed);
        }
        self.record_denial(&Denial {
            limit: check.limit.name(),
            origin: check.limit.origin(),
            key: check.key,
            reason: reason.as_str(),
            is_dry_run: decision.allowed,
            request,
            check: Some((check.limit, decision)),
        });
    }

    pub fn record_denial(&self, denial: &Denial<'_>) {
        let now = self.driver.now();
        let plan = |(limit, _)| Some((**self.driver.node().table().rule_of(limit, denial.key, now)?.plan()?).into());
        let facts = || KeyFacts {
            id: self.handle(denial.limit, denial.key),
            is_secret: denial.reason != NETWORK_BANNED
                && self.secret_keys.is_masked(denial.limit, Origin::Inline, denial.key),
            plan: denial.check.and_then(plan),
        };
        self.journal.denials.add(denial, facts, now);
    }

    /// Masks the keys in the journal that have become secret.
    pub fn mask_journal(&self) {
        let secret = self.secret_keys.secret_limits();
        let with_addresses = secret.iter().map(|limit| (limit.clone(), self.secret_keys.shows_addresses(limit)));
        self.journal.mask(with_addresses.collect());
    }

    /// Lists and logs the automatic bans since the last call.
    pub fn record_automatic_bans(&self) {
        for record in self.driver.take_automatic_bans() {
            let Some(Subject { kind, limit, key }) = record.subject() else { continue };
            let origin = if kind == Kind::InlineBan { Origin::Inline } else { Origin::Configured };
            let key = self.secret_keys.shown_key(limit, origin, key).into_owned();
            let until = format_instant(record.value().ok().and_then(|value| value.ends).unwrap_or_default());

            if self.journal.changes.may_log("automatic ban") {
                tracing::info!(limit, until, key, "a key was banned automatically");
            }
            let row = ChangeRow {
                action: "ban set".to_owned(),
                limit: Some(limit.to_owned()),
                key: Some(key),
                after: Some(format!("banned until {until}")),
                by: "automatic".to_owned(),
                routine: true,
                ..ChangeRow::default()
            };
            self.journal.changes.add(row, self.driver.now());
        }
    }
}
