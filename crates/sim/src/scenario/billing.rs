//! `[billing]`: the customers of a metered limit, and what they and their administrator do.

use spillgate_core::limit::HISTORY_MAX;
use spillgate_core::time::Nanos;
use spillgate_toml::{Table, shorten, suggestion};

use super::ScenarioLimit;

/// The name of the metered limit.
pub const BILLED_LIMIT: &str = "billing";
/// The longest period, in seconds.
const PERIOD_MAX: u64 = 366 * 86_400;

/// A metered limit beside the scenario's limits. Its plan `gold` has the limit's period, and its plan `long` a longer
/// one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Billing {
    /// The average time between two actions.
    pub every: Nanos,
    /// The period of the limit, in seconds.
    pub period: u64,
    /// The period of the plan `long`, in seconds.
    pub long_period: u64,
    /// How many ended periods the limit keeps.
    pub history: u8,
    /// What may happen. An action that is listed twice happens twice as often.
    pub actions: Vec<Action>,
}

/// Something that a customer or an administrator does at one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A customer sends a check.
    Check,
    /// A customer is charged.
    Charge,
    /// An earlier check or charge is refunded.
    Refund,
    /// A customer takes a lease, or settles one for nothing, for its estimate or for more.
    Lease,
    /// A customer's requests begin to name another plan.
    NamePlan,
    /// A customer gets another billing day.
    BillingDay,
    /// A customer's settings get the plan `long`.
    Upgrade,
    /// A customer's settings get the plan `gold`, or are removed.
    Downgrade,
    /// The limit gets another capacity and another billing day.
    ChangeLimit,
    /// The limit gets a period of a second, becomes a bucket or stops metering. The next such action undoes that.
    Mistake,
    /// A customer is reset.
    Reset,
    /// A customer gets extra tokens for its running period.
    TopUp,
    /// A customer is charged with an idempotency key, or sends that charge again.
    Retry,
}

impl Action {
    /// Every action, with its name in a scenario.
    pub const ALL: [(Self, &str); 13] = [
        (Self::Check, "check"),
        (Self::Charge, "charge"),
        (Self::Refund, "refund"),
        (Self::Lease, "lease"),
        (Self::NamePlan, "name-plan"),
        (Self::BillingDay, "billing-day"),
        (Self::Upgrade, "upgrade"),
        (Self::Downgrade, "downgrade"),
        (Self::ChangeLimit, "change-limit"),
        (Self::Mistake, "mistake"),
        (Self::Reset, "reset"),
        (Self::TopUp, "top-up"),
        (Self::Retry, "retry"),
    ];

    /// The actions of a scenario that names none.
    fn defaults() -> Vec<Self> {
        Self::ALL[..=Self::Mistake as usize].iter().map(|(action, _)| *action).collect()
    }

    /// The name in a scenario.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        Self::ALL[self as usize].1
    }
}

pub(super) fn read_billing(root: &Table<'_>, limits: &[ScenarioLimit]) -> Option<Billing> {
    let is_wanted = root.has("billing");
    let table = root.table("billing");
    let period = read_period(&table, "period", 1).unwrap_or(2);
    let billing = Billing {
        every: table.duration("every").unwrap_or(Nanos::from_millis(50)).max(Nanos::from_millis(1)),
        period,
        long_period: read_period(&table, "long_period", period + 1).unwrap_or(4 * period),
        history: table.count("history", 1, HISTORY_MAX.into()).map_or(HISTORY_MAX, |history| history as u8),
        actions: read_actions(&table, "actions").unwrap_or_else(Action::defaults),
    };
    table.close();
    if is_wanted && limits.iter().any(|limit| limit.name() == BILLED_LIMIT) {
        root.report("billing", &format!("[billing] adds the limit \"{BILLED_LIMIT}\"; give yours another name"));
    }
    is_wanted.then_some(billing)
}

/// Reads a whole number of seconds.
fn read_period(table: &Table<'_>, key: &'static str, least: u64) -> Option<u64> {
    let period = table.duration(key)?;
    let seconds = period.0 / Nanos::SECOND.0;
    if Nanos::from_secs(seconds) != period || !(least..=PERIOD_MAX).contains(&seconds) {
        table.report(key, &format!("{key} {period} must be whole seconds, from {least}s to 366d"));
        return None;
    }
    Some(seconds)
}

/// Reads the names of at least one action.
pub(super) fn read_actions(table: &Table<'_>, key: &'static str) -> Option<Vec<Action>> {
    let names = table.texts(key)?;
    let known = Action::ALL.map(|(_, name)| name);
    let mut actions = Vec::new();
    for name in &names {
        match Action::ALL.iter().find(|(_, known)| known == name) {
            Some((action, _)) => actions.push(*action),
            None => {
                let hint = suggestion(name, known.into_iter());
                let known = known.join("\", \"");
                table.report(key, &format!("{key} \"{}\" must be of \"{known}\"{hint}", shorten(name)));
            }
        }
    }
    if names.is_empty() {
        table.report(key, &format!("{key} must name at least one action"));
    }
    Some(actions).filter(|actions| !actions.is_empty())
}
