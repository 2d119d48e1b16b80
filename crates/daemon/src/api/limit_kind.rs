//! The kinds of limits that the `RateLimit` headers describe differently.

use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Limits, Rule};

/// What the headers must know of a limit, besides its decision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LimitKind {
    /// Tokens come back one by one.
    #[default]
    Bucket,
    /// Tokens come back when a window has passed.
    Window,
    /// No request is denied, so the headers must not tell a client to stop.
    DryRun,
}

impl LimitKind {
    /// The kind of `limit`, which is one of `limits` if it has a name only.
    pub fn of(limit: LimitRef<'_>, limits: &Limits) -> Self {
        match limit {
            LimitRef::Inline(rule) => Self::of_rule(rule),
            _ => limits.find(limit.name()).map(|limit| Self::of_rule(limit.rule())).unwrap_or_default(),
        }
    }

    /// The kind of a limit with this rule.
    pub const fn of_rule(rule: &Rule) -> Self {
        if !rule.spec().enforce {
            Self::DryRun
        } else if rule.algorithm().windowed() {
            Self::Window
        } else {
            Self::Bucket
        }
    }
}
