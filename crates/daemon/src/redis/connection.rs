//! The connection to Redis, a single server or a cluster, with its timeouts.

use std::time::Duration;

use redis::aio::{ConnectionManager, ConnectionManagerConfig, MultiplexedConnection};
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::{
    AsyncConnectionConfig, Client, Cmd, ErrorKind, InfoDict, RedisConnectionInfo, RedisResult, ServerErrorKind, Value,
};
use spillgate_core::internals::store::queries_in_time;
use spillgate_redis::Call;

use super::RedisError;
use super::script::{StoredScript, in_full};
use super::target::Target;

/// How long connecting may take, including all handshakes. No check waits for it.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// The shortest timeout for a reply. It is longer than callers wait, because a late reply still says what Redis
/// counted.
const RESPONSE_LEAST: Duration = Duration::from_secs(10);
/// The shortest time for which a sync waits for its reply.
const SYNC_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The timeout for a reply, as a multiple of the time that callers wait.
const RESPONSE_TIMEOUTS: u32 = 4;
/// The most requests that wait for replies at once.
const UNDER_WAY_MAX: usize = 4096;
/// The number of slots at which a node looks for further servers behind one address.
const SERVER_PROBES: u32 = 24;
/// The most redirections to follow for one request. A slot may move more than once.
const REDIRECTIONS_MAX: u32 = 3;

/// A connection. Clones share it.
#[derive(Clone)]
pub(super) enum Connection {
    Single {
        manager: ConnectionManager,
        /// Whether the address is known to stand for one server, and for no proxy before several.
        is_one_server: bool,
    },
    Cluster(ClusterConnection),
}

impl Connection {
    /// Connects to the first address that can decide, and finds out whether Redis is a cluster.
    ///
    /// # Errors
    /// The [`RedisError`] of the last address that was tried.
    pub(super) async fn open(target: &Target) -> Result<Self, RedisError> {
        let mut failed = None;
        for node in &target.nodes {
            match Self::open_with(target, target.client(node)?).await {
                Ok(connection) => return Ok(connection),
                Err(error) => failed = Some(error),
            }
        }
        Err(failed.unwrap_or(RedisError::Timeout(CONNECT_MAX)))
    }

    /// Connects to the server of `client`.
    ///
    /// # Errors
    /// [`RedisError`], also if the server is a Sentinel or a replica.
    pub(super) async fn open_with(target: &Target, client: Client) -> Result<Self, RedisError> {
        let opened = tokio::time::timeout(CONNECT_MAX, Self::open_at(target, client)).await;
        opened.unwrap_or(Err(RedisError::Timeout(CONNECT_MAX)))
    }

    async fn open_at(target: &Target, client: Client) -> Result<Self, RedisError> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(CONNECT_MAX))
            .set_response_timeout(Some(target.response_timeout()));
        let mut plain = match client.get_multiplexed_async_connection_with_config(&config).await {
            Ok(plain) => plain,
            // a Sentinel refuses to select a database, and rejects a password that it does not need
            Err(error) if !error.is_io_error() && is_sentinel(target, &client, &config).await => {
                return Err(RedisError::IsSentinel);
            }
            Err(error) => return Err(error.into()),
        };
        if is_cluster(redis::cmd("INFO").query_async(&mut plain).await)? {
            return Ok(Self::Cluster(target.cluster_client()?.get_async_connection().await?));
        }
        let config = ConnectionManagerConfig::new()
            .set_connection_timeout(Some(CONNECT_MAX))
            .set_response_timeout(Some(target.response_timeout()))
            .set_number_of_retries(1)
            .set_concurrency_limit(UNDER_WAY_MAX)
            .set_pipeline_buffer_size(UNDER_WAY_MAX);
        let is_one_server = is_one_server(&mut plain).await?;
        Ok(Self::Single { manager: ConnectionManager::new_with_config(client, config).await?, is_one_server })
    }

    pub(super) const fn is_cluster(&self) -> bool {
        matches!(self, Self::Cluster(_))
    }

    pub(super) const fn is_one_server(&self) -> bool {
        matches!(self, Self::Single { is_one_server: true, .. })
    }

    /// Runs a script by its hash, or by its text if Redis does not have it.
    ///
    /// # Errors
    /// [`RedisError`]. Redis may have run the script all the same, unless the error says otherwise.
    pub(super) async fn run(&self, script: &StoredScript, call: &Call) -> Result<Vec<String>, RedisError> {
        match self.send(&script.by_hash(call, self.is_cluster())).await {
            Err(error) if error.kind() == ErrorKind::Server(ServerErrorKind::NoScript) => self.run_in_full(call).await,
            reply => words(reply?),
        }
    }

    /// Runs a script by its text.
    ///
    /// # Errors
    /// As for [`Self::run`].
    pub(super) async fn run_in_full(&self, call: &Call) -> Result<Vec<String>, RedisError> {
        words(self.send(&in_full(call, self.is_cluster())).await?)
    }

    pub(super) async fn send(&self, command: &Cmd) -> RedisResult<Value> {
        match self {
            Self::Single { manager, .. } => command.query_async(&mut manager.clone()).await,
            Self::Cluster(connection) => command.query_async(&mut connection.clone()).await,
        }
    }
}

/// The words in the reply of a script.
fn words(reply: Value) -> Result<Vec<String>, RedisError> {
    redis::from_redis_value(reply).map_err(|_| RedisError::Reply)
}

impl Target {
    /// How long a sync waits for its reply. No request waits for a sync.
    pub(super) fn sync_timeout(&self) -> Duration {
        self.timeout.max(SYNC_TIMEOUT_MIN)
    }

    /// How many queries may be under way before pipelines send only a few. The others' requests need room too.
    pub(super) fn queries_in_time(&self) -> usize {
        queries_in_time(self.timeout.into()).min(UNDER_WAY_MAX / 2)
    }

    fn cluster_client(&self) -> RedisResult<ClusterClient> {
        let builder = ClusterClient::builder(self.nodes.clone())
            .connection_timeout(CONNECT_MAX)
            .response_timeout(self.response_timeout())
            .overall_response_timeout(Some(self.response_timeout()))
            .retries(REDIRECTIONS_MAX)
            .min_retry_wait(1)
            .max_retry_wait(50);
        match &self.tls {
            Some(tls) => builder.certs(tls.clone()).build(),
            None => builder.build(),
        }
    }

    fn response_timeout(&self) -> Duration {
        (self.timeout * RESPONSE_TIMEOUTS).max(RESPONSE_LEAST)
    }
}

/// Whether the server of `client` says that it is a Sentinel, if it is asked without a database, and then without a password.
async fn is_sentinel(target: &Target, client: &Client, config: &AsyncConnectionConfig) -> bool {
    let node = client.get_connection_info();
    for settings in [node.redis_settings().clone().set_db(0), RedisConnectionInfo::default()] {
        let Ok(client) = target.client(&node.clone().set_redis_settings(settings)) else { return false };
        if let Ok(mut plain) = client.get_multiplexed_async_connection_with_config(config).await {
            return is_cluster(redis::cmd("INFO").query_async(&mut plain).await) == Err(RedisError::IsSentinel);
        }
    }
    false
}

/// Whether scripts for keys of many slots all run in one process. Some proxies send a script to the server of its first key,
/// without an error. Its other keys would get a second count there.
///
/// # Errors
/// The server is still loading its data, and can't tell yet.
async fn is_one_server(connection: &mut MultiplexedConnection) -> Result<bool, RedisError> {
    let mut probes = redis::pipe();
    for number in 0..SERVER_PROBES {
        let script = "return string.match(redis.call('INFO', 'server'), 'run_id:%x+')";
        probes.cmd("EVAL").arg(script).arg(2).arg(format!("spillgate:{{{number}}}:probe")).arg("spillgate:probe");
    }

    match probes.query_async::<Vec<String>>(connection).await {
        Ok(processes) => Ok(processes.iter().all(|process| *process == processes[0])),
        Err(error) if error.to_string().contains("is loading") => {
            Err(RedisError::NotReady("it is loading its data".into()))
        }
        Err(_) => Ok(false),
    }
}

/// Whether the reply to `INFO` names a cluster. A user without permission for INFO sees no cluster.
///
/// # Errors
/// The server can't decide, because it is a Sentinel or a read-only replica.
fn is_cluster(info: RedisResult<InfoDict>) -> Result<bool, RedisError> {
    let info = match info {
        Err(error) if error.kind() == ErrorKind::Server(ServerErrorKind::NoPerm) => return Ok(false),
        info => info?,
    };
    let is = |field: &str, value: &str| info.get::<String>(field).is_some_and(|own| own == value);
    match is("cluster_enabled", "1") {
        // Valkey calls it server_mode
        false if is("redis_mode", "sentinel") || is("server_mode", "sentinel") => Err(RedisError::IsSentinel),
        false if is("slave_read_only", "1") => Err(RedisError::ReadOnly),
        is_cluster => Ok(is_cluster),
    }
}
