//! What the metrics are made from.

use std::collections::BTreeMap;

use spillgate_cluster::Validity;
use spillgate_core::internals::records::Counts;
use spillgate_core::lease::LeaseTally;
use spillgate_core::node::{ProvisionalTally, Tally};
use spillgate_core::view::PeerView;
use spillgate_gateways::{Gateways, RuleCounts};
use spillgate_responses::{InlineLimit, MemcachedServer, WebhookHealth};

use crate::driver::{Crowd, Durations};
use crate::redis;

/// The values that are read from the daemon for each scrape.
#[derive(Debug)]
pub struct Sample<'a> {
    /// How long decisions took.
    pub durations: &'a Durations,
    /// For each limit: its name, its counts, and the most tokens that the cluster may grant beyond it. The last is NaN
    /// if the limit is not configured.
    pub tallies: Vec<(String, Tally, f64)>,
    /// The checks that the node has decided without a share.
    pub provisional: ProvisionalTally,
    /// The leases of each limit.
    pub leases: Vec<(String, LeaseTally)>,
    /// The keys for which requests wait.
    pub crowds: Vec<Crowd>,
    /// The rules for gateways.
    pub gateways: &'a Gateways,
    /// What they have done with their requests.
    pub rule_counts: &'a RuleCounts,
    /// The limits that requests define.
    pub inline_limits: Vec<InlineLimit>,
    /// How many limits are switched off.
    pub limits_off: usize,
    /// The checks that were rejected because of their access token.
    pub rejected_checks: u64,
    /// How many of this node's rules differ or are missing at a peer.
    pub rules_differing: usize,
    /// The webhooks.
    pub webhooks: Vec<WebhookHealth>,
    /// For each limit and percentage, how many keys have reached that threshold.
    pub thresholds: Vec<(String, u16, u64)>,
    /// The peers.
    pub peers: Vec<PeerView>,
    /// Keys evicted although some of their tokens were used.
    pub evictions: u64,
    /// For each limit, the metered tokens that a full table has dropped.
    pub forgotten: BTreeMap<String, u64>,
    /// The keys that have settings or are banned.
    pub records: Counts,
    /// Bytes of frames sent and received.
    pub bytes: (u64, u64),
    /// How the node decides at the moment.
    pub mode: &'static str,
    /// The central Redis, if one is configured.
    pub redis: Option<redis::View>,
    /// The Memcached servers, if any are configured.
    pub memcached: Vec<MemcachedServer>,
    /// Frames dropped because they could not be decoded or did not come from a peer.
    pub frames_rejected: u64,
    /// The state of `data_dir`; `None` if it is not set.
    pub disk: Option<DiskSample>,
    /// For the Redis protocol: open connections, commands by name, and errors.
    pub resp: (u64, Vec<(&'static str, u64)>, u64),
    /// How many limits a peer has as well but does not enforce together with this node; `None` without a cluster.
    pub limits_differing: Option<usize>,
    /// Whether the node began without a peer although its seeds name others, and has met none since.
    pub began_alone: bool,
    /// The validity of this node's certificate; `None` if it has none that expires.
    pub certificate: Option<Validity>,
    /// The validity of the certificate of `[http.tls]`.
    pub api_certificate: Option<Validity>,
    /// Whether the node denies all checks.
    pub is_draining: bool,
    /// Whether a changed file has an error, so that an earlier one stays in force.
    pub is_configuration_rejected: bool,
    /// How many peers vanished without leaving, and have neither returned nor been replaced.
    pub members_away: usize,
    /// At how many addresses of seeds a node responds that is not of this cluster.
    pub seeds_refusing: usize,
    /// The version that `build_info` shows.
    pub version: &'static str,
}

/// The values about `data_dir`.
#[derive(Clone, Copy, Debug)]
pub struct DiskSample {
    /// The snapshots that were written.
    pub snapshots: Written,
    /// How often a snapshot or metered usage could not be written.
    pub snapshots_failed: u64,
    /// How many files were set aside because their data can't be used.
    pub files_set_aside: usize,
    /// Whether some file can't be written, or the disk hangs.
    pub is_failing: bool,
}

/// Statistics of the snapshots written by this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// How often the table or its changes were written.
    pub written: u64,
    /// The size of the file, in bytes.
    pub bytes: u64,
}
