//! Settings from flags and environment variables, and the names of these flags.

use std::net::SocketAddr;
use std::path::PathBuf;

use spillgate_core::limit::{Limit, OnPartition};

use super::limit_flag::LimitFlag;

pub(super) const NODE_ID_FLAG: &str = "--node-id";
pub(super) const MEMORY_ONLY_FLAG: &str = "--memory-only";
pub(super) const HTTP_FLAG: &str = "--http";
pub(super) const RESP_FLAG: &str = "--resp";
pub(super) const TOKEN_FILE_FLAG: &str = "--token-file";
pub(super) const CLUSTER_LISTEN_FLAG: &str = "--cluster-listen";
pub(super) const ADVERTISE_FLAG: &str = "--advertise";
pub(super) const SEED_FLAG: &str = "--seed";
pub(super) const SECRET_FILE_FLAG: &str = "--secret-file";
pub(super) const LIMIT_FLAG: &str = "--limit";

/// Values that replace those of the file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Overrides {
    /// Replaces `node.id`.
    pub node_id: Option<String>,
    /// Replaces `node.data_dir` and `node.memory_only`.
    pub data_dir: Option<PathBuf>,
    /// If true, replaces `node.memory_only` and `node.data_dir`.
    pub memory_only: bool,
    /// See [`super::NodeConfig::merges_data`]. The file has no such setting, because it is meant for one start.
    pub merge_data: bool,
    /// Replaces `http.listen`.
    pub http: Option<SocketAddr>,
    /// Replaces `resp.listen`, and turns the Redis protocol on.
    pub resp: Option<SocketAddr>,
    /// Replaces `http.token_file`.
    pub token_file: Option<PathBuf>,
    /// Replaces `http.admin_token_file`.
    pub admin_token_file: Option<PathBuf>,
    /// Replaces `http.read_token_file`.
    pub read_token_file: Option<PathBuf>,
    /// Replaces `cluster.listen`. If the file has no `[cluster]`, this or any other setting of the cluster creates one.
    pub cluster_listen: Option<SocketAddr>,
    /// Replaces `cluster.advertise`.
    pub advertise: Option<SocketAddr>,
    /// Replaces `cluster.seeds`, unless empty.
    pub seeds: Vec<String>,
    /// Replaces `cluster.secret_file` and `[cluster.tls]`.
    pub secret_file: Option<PathBuf>,
    /// Replaces `cluster.on_partition`. It creates no cluster.
    pub on_partition: Option<OnPartition>,
    /// Added to the limits in the file. One with the same name there gets the settings that the flag names.
    pub limits: Vec<Limit>,
    /// The options that the flags have given, like [`LimitFlag::options`].
    pub limit_options: Vec<(String, String)>,
    /// Whether the limits are only tried out, so that no usage can be lost.
    pub is_trial: bool,
}

impl Overrides {
    /// Only the limits of `--limit`.
    #[must_use]
    pub fn of_limits(flags: &[LimitFlag]) -> Self {
        Self {
            limits: flags.iter().flat_map(|flag| flag.limits.clone()).collect(),
            limit_options: flags.iter().flat_map(|flag| flag.options.clone()).collect(),
            ..Self::default()
        }
    }

    /// Returns the first flag that asks for a cluster.
    pub(super) fn cluster_flag(&self) -> Option<&'static str> {
        let given = [
            (self.secret_file.is_some(), SECRET_FILE_FLAG),
            (self.cluster_listen.is_some(), CLUSTER_LISTEN_FLAG),
            (self.advertise.is_some(), ADVERTISE_FLAG),
            (!self.seeds.is_empty(), SEED_FLAG),
        ];
        given.into_iter().find(|(is_given, _)| *is_given).map(|(_, flag)| flag)
    }
}
