//! What may need an operator's attention: `health` in the response to `GET /v1/cluster`.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use spillgate_core::view::BrokenLink;
use utoipa::ToSchema;

use super::SeedState;
use super::warnings::Orphans;
use crate::schemas;

/// What the node has found. `null` means that the value is unknown or doesn't apply.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Health {
    /// The configured seeds.
    pub seeds: Vec<SeedHealth>,
    /// Whether the node began without a peer although its seeds name others, and has met none since.
    pub began_alone: bool,
    /// Why this starting node may only join a running cluster. `null` if nothing holds the node.
    pub hold: Option<Hold>,
    /// The certificate of `[cluster.tls]`.
    pub certificate: Option<CertificateHealth>,
    /// The certificate of `[http.tls]`.
    pub api_certificate: Option<CertificateHealth>,
    /// The addresses of seeds at which a node of another cluster responds.
    pub seeds_refusing: Vec<String>,
    /// The processes that were refused in the last hour because their node id is in use: each id by the address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub duplicate_ids: BTreeMap<String, String>,
    /// Peers that vanished without leaving in the last day, and have neither returned nor been replaced.
    pub members_away: Vec<String>,
    /// Running nodes that can't hear each other, although a third hears both.
    pub broken_links: Vec<LinkHealth>,
    /// The time since a member last came, went or restarted.
    pub members_changed_ms: Option<u64>,
    /// The size of the system's buffer for packets from peers.
    pub packet_buffer_bytes: Option<usize>,
    /// Packets from peers that the system dropped because that buffer was full.
    pub packets_dropped: Option<u64>,
    /// The most files and connections that the process may have open.
    pub open_files_max: Option<u64>,
    /// Keys that were removed because the table was full, although some of their tokens were used.
    pub keys_evicted: u64,
    /// For each limit, the metered tokens that are missing from its usage because a node's table was full.
    pub forgotten_tokens: BTreeMap<String, u64>,
    /// Routes that have got an `Idempotency-Key` in the last five minutes, although it has no effect there.
    pub idempotency_key_ignored_by: Vec<String>,
    /// Whether the node has rejected a request in the last five minutes, because it had reached `max_idempotency_keys`.
    pub idempotency_keys_rejected: bool,
    /// Limits whose `protect_usage` has no effect: the node has no access tokens, or a limit that was set through
    /// the API replaces the file's.
    pub unprotected_limits: Vec<String>,
    /// The files in `data_dir` whose data the node could not use. They are listed until somebody removes them.
    pub files_set_aside: Vec<String>,
    /// The node's webhooks. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub webhooks: Vec<WebhookHealth>,
    /// Whether the last snapshot could not be written.
    pub snapshots_fail: bool,
    /// Why the node can't keep its data in `data_dir` at the moment.
    pub disk_error: Option<String>,
    /// What is wrong with the present configuration, while an earlier one stays in force.
    pub configuration_error: Option<String>,
    /// What is wrong with the rules' files of networks, while their last good lists stay in force. It is absent if there
    /// is nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub list_errors: Vec<String>,
    /// Whether the configuration has changes that need a restart.
    pub restart_needed: bool,
    /// Rules that needed a client's address in the last five minutes, and did not get it.
    pub rules_without_address: Vec<String>,
    /// Addresses that rules have taken for a client's in the last five minutes, but that look like proxies. It is absent
    /// if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_addresses: Vec<SharedAddress>,
    /// Paths and names in rules that no request has had, although many nearly had them. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rule_typos: Vec<RuleTypo>,
    /// Entries with `status` that have got a request without the header `Spillgate-Reports` in the last five minutes. It is
    /// absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub entries_without_reports: Vec<RuleEntry>,
    /// Rules that have got the node's access token in place of a client's in the last five minutes. It is absent if there
    /// are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules_with_own_token: Vec<String>,
    /// `true` if `token_file` and `admin_token_file` have a token in common. Otherwise it is absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub application_is_administrator: bool,
    /// `true` if the cluster's `on_partition` is `continue`, or is not set. Otherwise it is absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continues_by_default: bool,
    /// The metered usage that this node's joins may have lost since it started. It is absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hidden_usage: Option<HiddenUsage>,
    /// Rules with a `deny_status` of 500 or more. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules_denying_with_5xx: Vec<String>,
    /// Commands for a general Redis, such as `GET`, that clients have sent to the Redis port in the last five minutes.
    pub unsupported_commands: Vec<String>,
    /// Limits that requests have named in the last five minutes, and that this node does not have.
    pub unknown_limits: Vec<String>,
    /// Rules that gateways have named in the last five minutes, and that this node does not have.
    pub unknown_rules: Vec<String>,
    /// Limits that this node's rules name, and that it does not have. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_rule_limits: Vec<String>,
    /// Limits and plans that keys have, but that don't exist.
    pub orphans: Vec<Orphans>,
    /// Keys whose plans differ between limits that share those plans. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mixed_plans: Vec<crate::MixedPlans>,
    /// What may let all requests pass, or deny all. It is absent if there is nothing.
    #[serde(default, skip_serializing_if = "Enforcement::is_fine")]
    pub enforcement: Enforcement,
}

/// The events for one webhook at one node. The counts are those since the node's start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct WebhookHealth {
    /// The host and port of its URL.
    pub webhook: String,
    /// The events that wait for it.
    pub queued: u64,
    /// For how long the oldest queued event has waited.
    pub oldest_ms: u64,
    /// The events that it has accepted from this node.
    pub delivered: u64,
    /// The requests that have failed.
    pub failed: u64,
    /// The events that the node has dropped.
    pub lost: u64,
    /// Why the last request has failed. `null` if it has not.
    pub error: Option<String>,
}

/// Why a starting node does not serve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Hold {
    /// What the node lacks.
    pub cause: String,
    /// What to do about it.
    pub remedy: String,
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.cause, self.remedy)
    }
}

/// What may let all requests pass, or deny all.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Enforcement {
    /// Why checks were rejected in the last five minutes: the access token was `missing`, `wrong` or `read-only`.
    pub rejected_tokens: Vec<String>,
    /// This node's rules that differ or are missing at some peers, each with those peers.
    pub differing_rules: BTreeMap<String, Vec<String>>,
    /// Rules that have lately denied many clients and allowed none, or that have all addresses in `deny`.
    pub rules_denying_all: Vec<String>,
    /// Rules that have all addresses in `exempt`.
    pub rules_exempting_all: Vec<String>,
    /// Limits with a rate of 0 for all keys, unless rules apply them only under conditions.
    pub closed_limits: Vec<String>,
    /// Like `closed_limits`, but some keys can have another rate.
    pub closed_by_default: Vec<String>,
    /// Limits that the file enforces, but that a caller has made unlimited or a dry run.
    pub lifted_limits: Vec<String>,
    /// Limits that a caller has set, and has probably forgotten.
    pub hiding_limits: Vec<HidingLimit>,
    /// Why rules can't count requests under limits that callers have set.
    pub rule_conflicts: Vec<String>,
    /// Names that applications have stopped sending, but under which an administrator has banned keys.
    pub unsent_banned_limits: Vec<String>,
}

/// A limit that was set through the API, and that hides another one in the configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HidingLimit {
    /// The limit's name.
    pub limit: String,
    /// Whether the file was written after the limit was set. Otherwise, the limit was set over a week ago.
    pub file_is_newer: bool,
}

impl Enforcement {
    fn is_fine(&self) -> bool {
        *self == Self::default()
    }
}

/// An address that many clients seem to share.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SharedAddress {
    /// The rule that has taken it for a client's address.
    pub rule: String,
    /// The address. There may be others like it.
    pub address: String,
    /// Whether the rule has `trusted_proxies` already.
    pub has_trusted_proxies: bool,
}

/// Usage of which only the higher of two totals was kept, as after the restore of a backup into a new cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HiddenUsage {
    /// The keys that may lack tokens.
    pub keys: u64,
    /// The most tokens that they lack together.
    pub tokens: u64,
}

/// An entry of a rule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RuleEntry {
    /// The rule's name.
    pub rule: String,
    /// The name of the entry's limit.
    pub limit: String,
}

/// A setting of a rule that is probably mistyped.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RuleTypo {
    /// The rule's name.
    pub rule: String,
    /// What the rule has, like `header:x-apikey` or `/api/`.
    pub written: String,
    /// What would match the requests, like `header:x-api-key` or `/api/*`.
    pub meant: String,
}

/// A configured address through which the node joins the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SeedHealth {
    /// `host:port`.
    pub seed: String,
    /// `ok`, `self` (this node's own address), `silent` (no response) or `refused` (one of the two nodes refuses the
    /// other).
    #[schema(schema_with = schemas::seed_state)]
    pub state: SeedState,
    /// Why the state is `silent` or `refused`, or why it is `self` although the address is none of this node's.
    pub reason: Option<String>,
    /// `true` if the seed is `silent`, but has led to a peer since this node started. Otherwise it is absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_reached: bool,
}

/// A link between two running nodes that does not work.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct LinkHealth {
    /// The node at one end.
    pub node: String,
    /// The member that it does not hear.
    pub peer: String,
    /// Whether `node` stays out of the cluster because of it, and is not ready.
    pub stays_out: bool,
}

impl From<BrokenLink> for LinkHealth {
    fn from(BrokenLink { node, peer, is_out }: BrokenLink) -> Self {
        Self { node: node.to_string(), peer: peer.to_string(), stays_out: is_out }
    }
}

/// How long a certificate of this node is accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CertificateHealth {
    /// Negative once the certificate has expired.
    pub expires_in_ms: i64,
    /// Whether it is time to renew the certificate.
    pub expires_soon: bool,
}
