//! The configuration: reads TOML, flags and defaults, and returns checked values. Only this module knows the keys and
//! their defaults.

mod addressing;
mod bans;
mod billing;
mod capital_m;
mod cluster;
mod conditions;
mod denial;
mod envoy;
mod error;
mod flagged_limit;
mod keys;
mod kinds;
mod limit_change;
mod limit_difference;
mod limit_flag;
mod limit_json;
mod limits;
mod lists;
mod memcached;
mod node;
mod overrides;
mod placed;
mod redis;
pub mod retention;
mod rules;
mod schema;
mod section;
mod storage;
pub mod store_files;
mod summary;
mod text_file;
mod values;
mod webhook_headers;
mod webhooks;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use spillgate_core::limit::{Limits, OnPartition};
use spillgate_core::time::Nanos;
use spillgate_toml::{Document, FILE_BYTES_MAX, Place, read_at_most};

pub use self::redis::{ClientCertificate, RedisMode, RedisSection, RedisUrl, RedisUrlError, Sentinels};
pub use cluster::{
    CLUSTER_LISTEN_DEFAULT, CLUSTER_NAME_DEFAULT, ClusterSection, CredentialFiles, FORGET_AFTER_DEFAULT,
    GOSSIP_INTERVAL_DEFAULT, JOIN_TIMEOUT_DEFAULT, KEEP_ALIVE, STALE_AFTER_DEFAULT,
};
pub use envoy::read_ratelimit_file;
pub use error::ConfigError;
pub use kinds::{KEY_BANNED, KEY_UNBANNED, USAGE_THRESHOLD};
pub use limit_change::limit_of_change;
pub use limit_difference::limit_difference;
pub use limit_flag::{LimitFlag, LimitFlagError, limit_flag_help, parse_limits, parse_unnamed_limits};
pub use limit_json::limit_of_json;
pub use limits::{NEEDS_CLUSTER, NOTIFY_NEEDS_CLUSTER};
pub use lists::{ListFiles, read_list_file};
pub use memcached::{MemcachedSection, MemcachedTls, unshared_by_memcached};
pub use node::{HTTP_LISTEN_DEFAULT, RESP_LISTEN_DEFAULT};
pub use overrides::Overrides;
pub use schema::json_schema;
pub use spillgate_toml::{Problem, Problems};
pub use storage::Storage;
pub use webhook_headers::read_webhook_headers;
pub use webhooks::{WebhookSection, read_webhook_secrets};

use placed::Placed;
use section::Section;

use spillgate_gateways::Gateways;

/// The largest secret, token or certificate file, in bytes.
const NAMED_FILE_BYTES_MAX: u64 = 1 << 20;

/// The checked configuration of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// The settings of this node.
    pub node: NodeConfig,
    /// The HTTP API.
    pub http: HttpConfig,
    /// The Redis protocol, or `None` if it is off.
    pub resp: Option<RespConfig>,
    /// The cluster, or `None` for a single node.
    pub cluster: Option<ClusterSection>,
    /// A central Redis, or `None` if the nodes always decide by themselves.
    pub redis: Option<RedisSection>,
    /// The Memcached servers that keep the counts. `None` if there is a [`Self::redis`].
    pub memcached: Option<MemcachedSection>,
    /// All named limits.
    pub limits: Limits,
    /// The names of the limits that `--limit` gives or changes.
    pub flag_limits: BTreeSet<String>,
    /// The rules for gateways.
    pub gateways: Gateways,
    /// The receivers of events.
    pub webhooks: Vec<WebhookSection>,
    /// What may be an error in the limits or their protection, each with its file and line. It doesn't
    /// stop a node.
    pub limit_warnings: Vec<String>,
}

/// The settings of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// The node's name: 1 to 253 letters, digits, `-`, `_` and `.`, with a letter or digit at both ends.
    pub id: String,
    /// How many keys the node keeps at the same time, at least 1000.
    pub max_keys: usize,
    /// How many idempotency keys the node has room for.
    pub max_idempotency_keys: usize,
    /// Whether the log gets the rows of the journal of denials.
    pub log_denials: bool,
    /// How long the journal keeps denials and changes. Zero if they are not saved.
    pub journal_retention: Nanos,
    /// Where the node keeps what survives a restart.
    pub storage: Storage,
    /// Whether a foreign data directory is merged into the cluster.
    pub merges_data: bool,
    /// The time between snapshots.
    pub snapshot_interval: Nanos,
}

/// The listeners of the HTTP API. At least one of `listen` and `unix` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpConfig {
    /// The TCP address. Port 0 selects a free port. It is a loopback address unless callers need a token or a certificate.
    pub listen: Option<SocketAddr>,
    /// The path of a Unix socket.
    pub unix: Option<PathBuf>,
    /// The file with the application's tokens.
    pub token_file: Option<PathBuf>,
    /// The file with the tokens that may do everything.
    pub admin_token_file: Option<PathBuf>,
    /// The file with the tokens that may only read.
    pub read_token_file: Option<PathBuf>,
    /// TLS on `listen` and on the port of the Redis protocol, or `None` if it is off.
    pub tls: Option<HttpTls>,
    /// The names under which browsers may reach a node without tokens, in lower case.
    pub hosts: Vec<String>,
}

impl HttpConfig {
    /// The token files that are set, each with its key, from the most rights to the fewest.
    pub fn token_files(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let files = [
            ("admin_token_file", &self.admin_token_file),
            ("token_file", &self.token_file),
            ("read_token_file", &self.read_token_file),
        ];
        files.into_iter().filter_map(|(key, file)| Some((key, file.as_deref()?)))
    }
}

/// The PEM files of `[http.tls]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpTls {
    /// The certificate and its chain.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The authorities whose client certificates stand for the application's token.
    pub client_ca: Option<PathBuf>,
}

/// The listener of the Redis protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RespConfig {
    /// The TCP address. Port 0 selects a free port. The tokens and TLS of [`HttpConfig`] apply to it, too.
    pub listen: SocketAddr,
}

impl Config {
    /// Reads the file at `path`, or uses the defaults if there is none. Values in `overrides` take precedence.
    ///
    /// Relative paths in the file start at its directory. Relative paths in `overrides` start at the working directory.
    /// Of the files that the configuration names, only those with rules or networks are opened.
    ///
    /// # Errors
    /// [`ConfigError`] with all errors, each with its line, its key, the value and what is allowed.
    pub fn load(path: Option<&Path>, overrides: &Overrides) -> Result<Self, ConfigError> {
        Self::read(path, overrides, &mut ListFiles::default(), |_| Ok(()))
    }

    /// Like [`Config::load`], but also checks that every file that the configuration names is readable and not empty.
    ///
    /// # Errors
    /// [`ConfigError`], which reports a bad file at the line that names it.
    pub fn check(path: Option<&Path>, overrides: &Overrides) -> Result<Self, ConfigError> {
        Self::check_with(path, overrides, &mut ListFiles::default())
    }

    /// Like [`Config::check`], but reads only the files with networks that `lists` lacks, and adds them to it.
    ///
    /// # Errors
    /// [`ConfigError`], which reports a bad file at the line that names it.
    pub fn check_with(path: Option<&Path>, overrides: &Overrides, lists: &mut ListFiles) -> Result<Self, ConfigError> {
        let mut config = Self::read(path, overrides, lists, NamedFile::probe)?;
        config.limit_warnings.extend(node::common_token_warning(&config.http));
        Ok(config)
    }

    /// Whether other machines can reach the HTTP API or the port of the Redis protocol.
    pub fn is_on_network(&self) -> bool {
        let mut addresses = self.http.listen.into_iter().chain(self.resp.as_ref().map(|resp| resp.listen));
        !addresses.all(node::is_loopback)
    }

    /// All that may be an error, but doesn't stop a node.
    pub fn warnings(&self) -> impl Iterator<Item = &String> {
        self.limit_warnings.iter().chain(&self.gateways.warnings)
    }

    fn read(
        path: Option<&Path>,
        overrides: &Overrides,
        lists: &mut ListFiles,
        probe: impl Fn(&NamedFile) -> io::Result<()>,
    ) -> Result<Self, ConfigError> {
        let bytes = match path {
            None => Vec::new(),
            Some(path) => read_at_most(path, FILE_BYTES_MAX)
                .map_err(|error| ConfigError::Unreadable { path: path.to_path_buf(), error })?,
        };
        let text = Document::decode(&bytes).map_err(|problem| Problems::new(path, vec![problem]))?;
        Self::parse(&text, path, overrides, lists, probe)
    }

    fn parse(
        text: &str,
        path: Option<&Path>,
        overrides: &Overrides,
        lists: &mut ListFiles,
        probe: impl Fn(&NamedFile) -> io::Result<()>,
    ) -> Result<Self, ConfigError> {
        let directory = path.and_then(Path::parent).unwrap_or(Path::new(""));
        let document = Document::new(text);
        let values = document.parse().map_err(|problem| Problems::new(path, vec![problem]))?;
        let root = Section::root(&document, &values, directory);

        let mut files = Vec::new();
        let (http, is_guarded) = node::read_http(&root.table("http"), overrides, &mut files);
        let node = node::read_node(&root.table("node"), overrides, &http);
        let resp = node::read_resp(&root.table("resp"), overrides, is_guarded);
        let cluster = cluster::read_cluster(&root.table("cluster"), overrides, &mut files);
        let redis = redis::read_redis(&root.table("redis"), &mut files);

        let lines = |problems| Problems::new(path, problems).to_string().lines().map(str::to_owned).collect();
        let mut warnings = Vec::new();
        let mut gateways = envoy::read_envoy(&root.table("envoy"));
        let (limits, public) = limits::read_limits(&root, &gateways.domains, overrides, limits::Input::New);
        if !is_guarded {
            limits::warn_of_unprotected(&root, &limits, &mut warnings);
        }
        node::warn_of_one_token_file(&root, &http, &mut warnings);

        let memcached = memcached::read_memcached(&root, &mut files);
        if cluster.is_none() {
            report_unshared(&root, &limits, redis.is_some(), memcached.is_some());
        }
        let webhooks = webhooks::read_webhooks(&root, &mut files);

        let mut of_rules = Vec::new();
        gateways.rules = rules::read_rules(&root, &limits, lists, &mut of_rules);
        rules::find_secret_limits(&mut gateways, &limits, public);
        gateways.warnings.append(&mut lines(of_rules));
        add_warnings_of_rules(&mut gateways, &limits, &http);

        for file in &files {
            if let Err(error) = probe(file) {
                document.report(file.place, file.problem(&error));
            }
        }

        let problems = document.into_problems();
        if !problems.is_empty() {
            return Err(Problems::new(path, problems).into());
        }

        let flag_limits = overrides.limits.iter().map(|limit| limit.rule().limit().to_owned()).collect();
        let limit_warnings = lines(warnings);
        Ok(Self {
            node,
            http,
            resp,
            cluster,
            redis,
            memcached,
            limits,
            flag_limits,
            gateways,
            webhooks,
            limit_warnings,
        })
    }

    /// The cluster's `on_partition`, if it names one.
    #[must_use]
    pub fn on_partition(&self) -> Option<OnPartition> {
        self.cluster.as_ref().and_then(|cluster| cluster.on_partition)
    }
}

/// A file that the configuration names, and the place of its name.
struct NamedFile {
    /// The full key for messages, for example `cluster.secret_file`.
    key: String,
    place: Place,
    path: PathBuf,
}

impl NamedFile {
    fn of(section: &Section<'_>, key: &str, path: &Placed<PathBuf>) -> Self {
        Self { key: section.path_of(key), place: path.place, path: path.value.clone() }
    }

    /// The message for an `error` of [`Self::probe`].
    fn problem(&self, error: &io::Error) -> String {
        let hint = if self.key == "cluster.secret_file" { "; `spillgate secret` makes one" } else { "" };
        format!("{} {}: {error}; it must be a file to read{hint}", self.key, self.path.display())
    }

    /// Checks that the file is readable and not empty. Its reader checks the content.
    fn probe(&self) -> io::Result<()> {
        let bytes = read_at_most(&self.path, NAMED_FILE_BYTES_MAX)?;
        if bytes.trim_ascii().is_empty() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is empty"));
        }
        Ok(())
    }
}

/// Reports the limits that nodes without a cluster can't share through their store.
fn report_unshared(root: &Section<'_>, limits: &Limits, has_redis: bool, has_memcached: bool) {
    if has_redis {
        limits::report_unshared(root, limits);
    }
    if has_memcached {
        memcached::report_unshared(root, limits);
    }
    if has_redis || has_memcached {
        limits::report_unshared_thresholds(root, limits);
    }
}

/// Adds the warnings that depend on more than one rule's own settings.
fn add_warnings_of_rules(gateways: &mut Gateways, limits: &Limits, http: &HttpConfig) {
    gateways.warnings.extend(rules::missed_overrides(gateways, limits));
    if http.token_file.is_some() {
        let hidden = Vec::from_iter(rules::hidden_client_tokens(gateways));
        gateways.warnings.extend(hidden);
    }
}
