//! Asks Sentinels which server is the primary.

use std::collections::HashMap;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, ConnectionAddr, ConnectionInfo, RedisConnectionInfo};
use spillgate_config::Sentinels;

use super::RedisError;
use super::target::Target;

/// How long a Sentinel may take to accept a connection, and to reply.
const SENTINEL_TIMEOUT: Duration = Duration::from_secs(1);

/// The Sentinels, with a connection to one of them. It never contacts the primary.
pub(super) struct Finder {
    sentinels: Sentinels,
    /// Counts the candidates that were passed over. It selects the one to ask.
    turn: usize,
    connection: Option<MultiplexedConnection>,
}

impl Finder {
    pub(super) const fn new(sentinels: Sentinels) -> Self {
        Self { sentinels, turn: 0, connection: None }
    }

    /// Each Sentinel with each set of credentials that it may want.
    fn candidates(&self, target: &Target) -> Vec<ConnectionInfo> {
        let none = RedisConnectionInfo::default();
        let of_primary = target.nodes[0].redis_settings();
        let credentials = match (&self.sentinels.username, &self.sentinels.password) {
            (Some(username), Some(password)) => vec![none.set_username(username).set_password(password)],
            (None, Some(password)) => vec![none.set_password(password)],
            // Sentinels have no password, or often the one of the primary
            (_, None) if of_primary.password().is_some() => vec![none, of_primary.clone().set_db(0)],
            (_, None) => vec![none],
        };
        let with = |node: &ConnectionInfo, settings: &RedisConnectionInfo| {
            node.clone().set_redis_settings(settings.clone().set_skip_set_lib_name())
        };
        target.nodes.iter().flat_map(|node| credentials.iter().map(move |settings| with(node, settings))).collect()
    }

    /// The server that a Sentinel names as the primary, with the credentials of `target`.
    ///
    /// # Errors
    /// The most telling [`RedisError`] of all Sentinels.
    pub(super) async fn primary(&mut self, target: &Target) -> Result<ConnectionInfo, RedisError> {
        let candidates = self.candidates(target);
        let mut errors = Vec::new();
        for _ in &candidates {
            let index = self.turn % candidates.len();
            match self.ask(target, &candidates[index]).await {
                Ok(address) => return Ok(target.nodes[0].clone().set_addr(address)),
                Err(error) => errors.push((index, error)),
            }
            self.pass_over();
        }

        // of equal errors, always the same one, so that the log does not repeat them
        let telling = errors.into_iter().min_by_key(|(index, error)| (vagueness(error), *index));
        Err(telling.map_or(RedisError::NoSentinel, |(_, error)| error))
    }

    /// Turns to the next candidate. The last one may be cut off from the others, and name an old primary.
    pub(super) fn pass_over(&mut self) {
        self.turn = self.turn.wrapping_add(1);
        self.connection = None;
    }

    async fn ask(&mut self, target: &Target, sentinel: &ConnectionInfo) -> Result<ConnectionAddr, RedisError> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => {
                let config = AsyncConnectionConfig::new()
                    .set_connection_timeout(Some(SENTINEL_TIMEOUT))
                    .set_response_timeout(Some(SENTINEL_TIMEOUT));
                none.insert(target.client(sentinel)?.get_multiplexed_async_connection_with_config(&config).await?)
            }
        };
        let all: Vec<HashMap<String, String>> =
            match redis::cmd("SENTINEL").arg("MASTERS").query_async(connection).await {
                Err(error) if error.to_string().contains("unknown command") => return Err(RedisError::NoSentinel),
                reply => reply?,
            };
        let found = all.iter().find_map(|fields| working_address(fields, &self.sentinels.primary));
        let (host, port) = found.ok_or_else(|| RedisError::NoPrimary(self.sentinels.primary.clone()))?;
        Ok(match sentinel.addr() {
            ConnectionAddr::TcpTls { .. } => ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None },
            _ => ConnectionAddr::Tcp(host, port),
        })
    }
}

/// The host and the port in the `fields` of a primary, if it has that `name` and is not down.
fn working_address(fields: &HashMap<String, String>, name: &str) -> Option<(String, u16)> {
    let is_down = fields.get("flags")?.split(',').any(|flag| flag.ends_with("_down"));
    let address = (fields.get("ip")?.clone(), fields.get("port")?.parse().ok()?);
    (fields.get("name")? == name && !is_down).then_some(address)
}

/// How little an error tells about its cause.
fn vagueness(error: &RedisError) -> u8 {
    match error {
        RedisError::Unreachable(_) | RedisError::Timeout(_) => 2,
        RedisError::NotLetIn(_) => 1,
        _ => 0,
    }
}
