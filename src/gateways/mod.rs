//! The rules that gateways refer to by name, and how they apply to a client's request.

mod forwarded;
mod key;
mod pattern;
pub mod ratelimit;
mod rule;

use std::collections::BTreeMap;
use std::path::PathBuf;

use spillgate_core::limit::Limits;

pub use forwarded::Forwarded;
pub use key::{Key, PARTS, Part, PartError, key_of};
pub use pattern::Pattern;
pub use rule::{GatewayRule, RuleLimit, Unavailable};

/// All rules for gateways.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Gateways {
    /// The `[[rule]]` sections by name.
    pub rules: BTreeMap<String, GatewayRule>,
    /// The files with rules of envoyproxy/ratelimit. `*` in a file's name matches anything.
    pub files: Vec<PathBuf>,
    /// The rules in these files.
    pub domains: ratelimit::Domains,
}

impl Gateways {
    /// The limits that rules name but `limits` does not contain, each after the name of its rule.
    pub fn missing_limits<'a>(&'a self, limits: &'a Limits) -> impl Iterator<Item = (&'a str, &'a str)> {
        let named =
            self.rules.iter().flat_map(|(name, rule)| rule.limits.iter().map(move |c| (name.as_str(), &*c.limit)));
        named.filter(|(_, limit)| limits.find(limit).is_none())
    }
}
