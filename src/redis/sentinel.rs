//! Asks Sentinels which server is the primary.

use redis::sentinel::{SentinelClient, SentinelClientBuilder, SentinelServerType};
use redis::{Client, ConnectionAddr, ConnectionInfo, ErrorKind, RedisResult, TlsCertificates, TlsMode};

use super::RedisError;
use crate::config::Sentinels;

/// The Sentinels, with their open connections.
pub(super) struct Finder {
    primary: String,
    /// One client for each set of credentials that the Sentinels may want, the last one that worked first.
    clients: Vec<SentinelClient>,
}

impl Finder {
    /// `nodes` are the Sentinels' addresses, with the credentials and the database of the primary.
    pub(super) fn new(
        nodes: &[ConnectionInfo],
        sentinels: &Sentinels,
        tls: Option<&TlsCertificates>,
    ) -> RedisResult<Self> {
        let settings = nodes.first().map(|node| node.redis_settings().clone()).unwrap_or_default();
        let credentials = match (&sentinels.password, settings.password()) {
            (Some(password), _) => vec![(sentinels.username.as_deref(), Some(password.as_str()))],
            // Sentinels have no password, or often the one of the primary
            (None, Some(password)) => vec![(None, None), (settings.username(), Some(password))],
            (None, None) => vec![(None, None)],
        };
        let client = |(username, password): (Option<&str>, Option<&str>)| {
            let mut builder = builder(nodes, &sentinels.primary, tls)?.set_client_to_redis_db(settings.db());
            builder = settings.username().into_iter().fold(builder, |b, name| b.set_client_to_redis_username(name));
            builder = settings.password().into_iter().fold(builder, |b, word| b.set_client_to_redis_password(word));
            builder = username.into_iter().fold(builder, |b, name| b.set_client_to_sentinel_username(name));
            password.into_iter().fold(builder, |b, word| b.set_client_to_sentinel_password(word)).build()
        };
        let clients = credentials.into_iter().map(client).collect::<RedisResult<_>>()?;
        Ok(Self { primary: sentinels.primary.clone(), clients })
    }

    /// A client for the server that the Sentinels name, and that says itself that it is a primary.
    pub(super) async fn primary(&mut self) -> Result<Client, RedisError> {
        let mut failed = RedisError::NoPrimary(self.primary.clone());
        for index in 0..self.clients.len() {
            let error = match self.clients[index].async_get_client().await {
                Ok(client) => {
                    self.clients.swap(0, index);
                    return Ok(client);
                }
                Err(error) => error,
            };
            let cause = match error.kind() {
                ErrorKind::MasterNameNotFoundBySentinel => RedisError::NoPrimary(self.primary.clone()),
                ErrorKind::InvalidClientConfig => RedisError::NoSentinel,
                _ => error.into(),
            };
            // the library reports only the last Sentinel's error, so another one may have wanted the next credentials
            if index == 0 || matches!(failed, RedisError::NotLetIn(_)) {
                failed = cause;
            }
        }
        Err(failed)
    }
}

fn builder(nodes: &[ConnectionInfo], name: &str, tls: Option<&TlsCertificates>) -> RedisResult<SentinelClientBuilder> {
    let addresses = nodes.iter().map(|node| node.addr().clone());
    let builder = SentinelClientBuilder::new(addresses, name, SentinelServerType::Master)?;
    if !nodes.iter().any(|node| matches!(node.addr(), ConnectionAddr::TcpTls { .. })) {
        return Ok(builder);
    }
    let builder = builder.set_client_to_redis_tls_mode(TlsMode::Secure);
    Ok(match tls {
        Some(tls) => {
            builder.set_client_to_redis_certificates(tls.clone()).set_client_to_sentinel_certificates(tls.clone())
        }
        None => builder,
    })
}
