//! A rule: what it counts for a gateway, and how spillgate responds.

use super::forwarded::Forwarded;
use super::key::{Key, Part};
use super::lists::{AddressLists, Listed};
use super::path::PathPattern;

/// One `[[rule]]` of the configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct GatewayRule {
    /// The limits of the rule. A request takes tokens from all that apply to it, or from none.
    pub limits: Vec<RuleLimit>,
    /// How many entries at the end of `X-Forwarded-For` come from the user's own proxies; at least 1.
    pub trusted_hops: usize,
    /// The HTTP status for a denied request.
    pub deny_status: u16,
    /// The response if no decision is possible.
    pub unavailable: Unavailable,
    /// Whether gateways can use the rule without the API's token.
    pub public: bool,
    /// The addresses in `exempt` and `deny`.
    pub addresses: AddressLists,
    /// Whether CORS preflights are allowed without being counted.
    pub allows_preflights: bool,
}

impl GatewayRule {
    /// Whether a request is exempt or denied, whatever the limits say.
    #[must_use]
    pub fn listed(&self, client: &Forwarded<'_>) -> Option<Listed> {
        let by_address = if self.addresses.is_empty() { None } else { self.addresses.find(client.address()) };
        by_address.or_else(|| (self.allows_preflights && client.is_preflight()).then_some(Listed::Exempt))
    }

    /// The keys under which `counted`, one of the rule's limits, counts a request. `is_known` says whether a key has
    /// settings or a ban.
    #[must_use]
    pub fn keys(&self, counted: &RuleLimit, client: &Forwarded<'_>, is_known: impl Fn(&str) -> bool) -> Vec<String> {
        let among_joined = self.limits.iter().any(|other| other.key.joins() && other.limit == counted.limit);
        let keys = counted.key.of(client, among_joined);
        if among_joined || !keys.iter().any(|key| key.contains('|')) || keys.iter().any(|key| is_known(key)) {
            return keys;
        }
        // version 0.2.0 quoted every value with a bar, so a customer's plan or ban may be stored under that key
        Some(counted.key.of(client, true)).filter(|quoted| quoted.iter().any(|key| is_known(key))).unwrap_or(keys)
    }
}

/// The response to a gateway if no decision is possible.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unavailable {
    /// Allow the request.
    #[default]
    Allow,
    /// Deny the request.
    Deny,
}

impl Unavailable {
    /// All variants.
    pub const ALL: [Self; 2] = [Self::Allow, Self::Deny];

    /// The name in the configuration.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
        }
    }
}

/// One limit of a rule, and the requests that it counts.
#[derive(Clone, Debug, PartialEq)]
pub struct RuleLimit {
    /// The limit's name.
    pub limit: String,
    /// How to build the key that is counted.
    pub key: Key,
    /// Whether the keys are secrets, of which lists show only the ends.
    pub is_secret: bool,
    /// Where the client's request names its plan.
    pub plan: Option<Part>,
    /// Tokens that a request takes.
    pub cost: u64,
    /// The methods of the requests that it counts; all methods if empty.
    pub methods: Vec<String>,
    /// The paths of the requests that it counts; all paths if `None`.
    pub path: Option<PathPattern>,
}

impl RuleLimit {
    /// Whether the limit counts the client's request. Servers answer `HEAD` with their handler for `GET`.
    #[must_use]
    pub fn applies(&self, client: &Forwarded<'_>) -> bool {
        let counts = |method: &str| self.methods.iter().any(|counted| counted.eq_ignore_ascii_case(method));
        (self.methods.is_empty() || client.methods().iter().any(|m| counts(m) || m == "HEAD" && counts("GET")))
            && self.path.as_ref().is_none_or(|pattern| client.paths().iter().any(|path| pattern.matches(path)))
    }

    /// Why no request has the method `text`, and what to write instead.
    #[must_use]
    pub fn method_mistake(text: &str) -> Option<&'static str> {
        if ["*", "any", "all"].iter().any(|all| all.eq_ignore_ascii_case(text)) {
            Some("leave method out to count all")
        } else if !text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) {
            Some("list the methods that count, like [\"GET\", \"POST\"]")
        } else {
            None
        }
    }
}
