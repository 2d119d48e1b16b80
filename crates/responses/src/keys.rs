//! The responses about keys: their state and their bans.

use serde::{Deserialize, Serialize};
use spillgate_core::internals::bans::Author;
use spillgate_core::internals::records::{Kind, Record, Records, Subject};
use spillgate_core::limit::format_instant;
use spillgate_core::rate::Rate;
use spillgate_core::time::Now;
use utoipa::ToSchema;

use super::BusyClient;
use super::warnings::Warning;
use crate::schemas;

/// The state of a key on this node. `null` means unknown, or unbounded.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Key {
    /// The limit's name.
    pub limit: String,
    /// The key.
    pub key: String,
    /// How the key's tokens are counted.
    pub algorithm: String,
    /// How exactly the nodes enforce the limit.
    pub accuracy: String,
    /// The key's rate, like `100/s`.
    pub rate: String,
    /// The most tokens that the key can have. If `rate` is `unlimited`, this and `level` are only placeholders.
    pub capacity: u64,
    /// The tokens that the key has left, on all nodes together. It is negative if the key is overdrawn.
    pub level: f64,
    /// The capacity that this node has given to its peers and not got back, in tokens.
    pub unacked: f64,
    /// The part of the capacity that this node holds, in tokens.
    pub allowance: Option<f64>,
    /// This node's share of the limit, from 0 to 1.
    pub weight: Option<f64>,
    /// Tokens asked for at this node each second.
    pub demand: f64,
    /// The most tokens that the cluster may grant beyond the limit.
    pub bound: Option<f64>,
    /// The number of the current window. `null` for a bucket.
    pub window: Option<u64>,
    #[schema(schema_with = schemas::last_reason)]
    pub last_denied: Option<String>,
    /// How long ago this node last denied a request, to the second.
    pub last_denied_age_ms: Option<u64>,
    /// The counts of each node. This node comes first.
    pub replicas: Vec<Replica>,
    /// The plan that applies to the key.
    pub plan: Option<String>,
    /// The tokens that count as used.
    pub used: u64,
    /// Under a window, when the used tokens stop counting, in RFC 3339.
    pub resets_at: Option<String>,
    /// When the key's ban ends, in RFC 3339. `null` if the key is not banned.
    pub banned_until: Option<String>,
    /// How many requests with `wait_ms` wait for the key at this node.
    pub waiting: usize,
    /// With `?recent=true`, the latest requests for the key at all nodes. Otherwise `null`.
    pub recent: Option<RecentUse>,
    /// Present if the key is an address that a rule counts under another key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

impl Key {
    /// Whether the key may take any number of tokens.
    #[must_use]
    pub fn is_unlimited(&self) -> bool {
        self.rate.parse().is_ok_and(Rate::is_unlimited)
    }
}

/// The latest requests for a key at all nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RecentUse {
    /// The nodes that have responded. This node comes first.
    pub nodes: Vec<NodeUse>,
    /// The ids of the nodes that did not respond.
    pub missing: Vec<String>,
    /// The ids of the nodes that have left the cluster in the last two minutes. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<String>,
    /// Whether other nodes may share a store with this one. Without `[cluster]`, it can't ask them.
    pub this_node_only: bool,
    /// Whether the key is idle: it has all its tokens, and no node has had a request for it in its `span_ms`. It is `false`
    /// if any node's counts are missing or may be too low.
    pub unseen: bool,
}

impl RecentUse {
    /// Whether the counts of all nodes are known, complete and zero.
    #[must_use]
    pub fn rules_out_requests(&self) -> bool {
        let has_had_none = |node: &NodeUse| node.granted == 0 && node.denied == 0 && !node.lower_bounds;
        let has_all_nodes = self.missing.is_empty() && self.left.is_empty() && !self.this_node_only;
        has_all_nodes && self.nodes.iter().all(has_had_none)
    }
}

/// The latest requests for a key at one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct NodeUse {
    /// The node's id.
    pub node: String,
    /// Tokens granted.
    pub granted: u64,
    /// Requests denied.
    pub denied: u64,
    /// The time that the counts cover: the last one to two minutes, or the node's uptime if that is shorter.
    pub span_ms: u64,
    /// Whether the node has had too many keys to keep all counts, so that these may be too low.
    pub lower_bounds: bool,
}

/// What one node has granted to a key, and what it has refunded.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Replica {
    /// The node's id.
    pub node: String,
    /// A number that increases with each start of the node.
    pub incarnation: u64,
    /// Tokens granted. A node of a cluster counts them in the current window, or since the bucket was last idle. A
    /// single node counts them since the key came into its table.
    pub granted: u64,
    /// Tokens given back by refunds and leases, in the same time as `granted`.
    pub refunded: u64,
    /// The low 32 bits of `granted`.
    pub recent: u32,
    /// Tokens asked for each second. It is 0 for other nodes than this one.
    pub demand: f64,
    /// The time since the node last reported a change of these counts. It is 0 for this node. After 27 minutes,
    /// it may be up to two minutes too high.
    pub age_ms: f64,
}

/// The busiest keys, busiest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Top {
    /// What the list is sorted by: `granted`, `denied`, `demand` or `waiting`.
    pub by: String,
    /// The keys, busiest first.
    pub keys: Vec<TopKey>,
    /// The time up to now that `granted` and `denied` cover: one to two minutes, or the node's uptime if that is shorter.
    pub span_ms: u64,
    /// Whether the node has had too many keys to keep all counts. Any count may then be too low, and quiet keys are missing.
    pub lower_bounds: bool,
    /// The busiest networks (/24 and /48) in the rules of all nodes. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<BusyClient>,
    /// The same for user agents.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub user_agents: Vec<BusyClient>,
    /// The ids of the nodes whose clients are missing, because they have left the cluster in the last two minutes. It is
    /// absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<String>,
}

/// A key in the list of the busiest.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TopKey {
    /// The limit's name.
    pub limit: String,
    /// The key, or only its end if the limit's keys are secret.
    pub key: String,
    /// Whether `key` is only the end of a secret key. It is absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secret: bool,
    /// Tokens that this node has granted in the list's `span_ms`.
    pub granted: u64,
    /// Requests that this node has denied in the list's `span_ms`.
    pub denied: u64,
    /// Tokens asked for each second. It is absent unless the list is sorted by it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub demand: Option<f64>,
    /// How many requests with `wait_ms` wait for the key at this node. It is absent if none does.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waiting: usize,
    /// For how long the first waiting request has waited. It is absent if none waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub longest_wait_ms: Option<u64>,
}

const fn is_zero(number: &usize) -> bool {
    *number == 0
}

/// A key that all nodes deny.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Ban {
    /// The limit's name.
    pub limit: String,
    /// Whether the limit is one that requests define, and not a configured one.
    pub inline: bool,
    /// `true` if rules deny all addresses in the network that `key` names. Otherwise it is absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub network: bool,
    /// The key. A list has only the end of a secret key.
    pub key: String,
    /// For a secret key, the `handle` by which an administrator can name it in `/v1/bans/{limit}`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handle: Option<String>,
    /// When the ban ends, in RFC 3339.
    pub until: String,
    /// How long until the ban ends.
    pub ends_in_ms: u64,
    /// Whether a limit's `ban` or an application has made the ban, and no administrator. It is absent if the stored ban does
    /// not say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub automatic: Option<bool>,
    /// If the limit's bans grow, which of its times an automatic ban has taken. The first is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<u32>,
    /// After a change, whether it is saved on this node's disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistent: Option<bool>,
    /// Present if the ban may not reach the requests that it is meant for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// What still denies a client after a ban has been lifted.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LiftedBan {
    /// Up to 10 other bans that the caller may have meant, such as those of keys and networks with the same addresses.
    pub other_bans: Vec<Ban>,
    /// How many such bans there are.
    pub other_bans_total: usize,
    /// Whether the key still lacks tokens, so that its next requests can cause a new ban.
    pub needs_reset: bool,
}

/// A page of the bans in force.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BansPage {
    /// The bans, sorted by limit and key. Those of configured limits come first.
    pub bans: Vec<Ban>,
    /// Send this as `after` to get the next page. `null` on the last page.
    pub next: Option<String>,
}

impl Ban {
    /// The ban in `record`, which is one of `all`. `None` if the ban was lifted.
    pub fn of(record: &Record, all: &Records, now: Now) -> Option<Self> {
        let Subject { kind, limit, key } = record.subject()?;
        let value = record.value().ok()?;
        let ends = value.ends?;

        let author = if kind == Kind::NetworkBan { Some(Author::Administrator) } else { value.ban_author() };
        let automatic = author.map(|author| author == Author::Program);
        let may_have_grown = automatic == Some(true) && kind == Kind::Ban;
        let last_step = if may_have_grown { all.ban_step(limit, key, now) } else { None };
        Some(Self {
            limit: limit.to_owned(),
            inline: kind == Kind::InlineBan,
            network: kind == Kind::NetworkBan,
            key: key.to_owned(),
            until: format_instant(ends),
            ends_in_ms: ends.saturating_sub(now.wall_millis()),
            automatic,
            step: last_step.filter(|last| last.ends > now.wall_millis()).map(|last| last.step),
            ..Self::default()
        })
    }
}
