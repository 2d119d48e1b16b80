//! What a recorded request does with its key's tokens, and how the node has decided it.

use serde::{Deserialize, Serialize};
use spillgate_core::decision::{Decision, Reason};

/// What a row of a recording does with its cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// A request that takes its cost if it is allowed.
    #[default]
    Check,
    /// A request that takes its cost even if it is denied.
    Count,
    /// A check of cost 0. It counts as a request only if it is denied.
    Peek,
    /// A request that takes its cost, and is never denied.
    Charge,
    /// A request that is denied if the key lacks the cost, and takes nothing. A `Report` may follow.
    Probe,
    /// Like `Probe`, for a request that another limit of its batch has denied.
    DeniedElsewhere,
    /// A request of a key that is banned, whatever its limit is.
    Banned,
    /// Takes the cost, or else all that is left.
    Report,
    /// Takes the cost, by which a lease has exceeded its estimate.
    Surcharge,
    /// Takes the cost, which the key had used before the recording.
    Earlier,
    /// Ends a bucket's `Earlier` usage. Any debt beyond the cost is forgiven, because a smaller bucket would have denied
    /// those tokens.
    Start,
    /// Gives the cost back.
    Refund,
    /// Gives all tokens back.
    Reset,
}

impl Action {
    /// In the order of their discriminants.
    pub const ALL: [Self; 13] = [
        Self::Check,
        Self::Count,
        Self::Peek,
        Self::Charge,
        Self::Probe,
        Self::DeniedElsewhere,
        Self::Banned,
        Self::Report,
        Self::Surcharge,
        Self::Earlier,
        Self::Start,
        Self::Refund,
        Self::Reset,
    ];

    /// The name in a saved recording.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Check => "check",
            Self::Count => "count",
            Self::Peek => "peek",
            Self::Charge => "charge",
            Self::Probe => "probe",
            Self::DeniedElsewhere => "denied_elsewhere",
            Self::Banned => "banned",
            Self::Report => "report",
            Self::Surcharge => "surcharge",
            Self::Earlier => "earlier",
            Self::Start => "start",
            Self::Refund => "refund",
            Self::Reset => "reset",
        }
    }

    /// Whether the row is a request. Other rows only change what the key has used.
    pub const fn is_request(self) -> bool {
        !matches!(self, Self::Report | Self::Surcharge | Self::Earlier | Self::Start | Self::Refund | Self::Reset)
    }

    /// Whether the row tells what its key had used before the recording.
    pub const fn is_earlier_usage(self) -> bool {
        matches!(self, Self::Earlier | Self::Start)
    }

    /// Whether the cost is gone afterwards, under a limit that denies nothing.
    pub const fn takes_tokens(self) -> bool {
        matches!(self, Self::Check | Self::Count | Self::Charge | Self::Report | Self::Surcharge | Self::Earlier)
    }

    /// The action of a request for `cost` tokens that has got this decision.
    pub(super) fn after(self, cost: u64, decision: &Decision) -> Self {
        match decision.reason {
            Some(Reason::Banned) => Self::Banned,
            _ if cost == 0 => Self::Peek,
            None if !decision.allowed => Self::DeniedElsewhere,
            _ => self,
        }
    }
}

/// What a limit has decided. A dry run has the outcome that it would have if it were enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Allowed,
    OverLimit,
    Banned,
    /// Denied although the key had the tokens: peers were silent or slow, or too many requests waited.
    DeniedByCluster,
}

impl Outcome {
    pub(super) fn of(decision: &Decision) -> Self {
        match decision.reason {
            None => Self::Allowed,
            Some(Reason::Banned) => Self::Banned,
            Some(_) if decision.countable().is_none() => Self::DeniedByCluster,
            Some(_) => Self::OverLimit,
        }
    }

    /// The name in a saved recording.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Allowed => "allowed",
            Self::OverLimit => "over_limit",
            Self::Banned => "banned",
            Self::DeniedByCluster => "denied_by_cluster",
        }
    }
}
