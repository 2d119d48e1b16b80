//! Reads `[redis]`: the central Redis, and when it decides.

use std::fmt;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use redis::{ConnectionAddr, ConnectionInfo, IntoConnectionInfo as _};
use spillgate_core::time::Nanos;

use super::NamedFile;
use super::placed::Placed;
use super::section::Section;
use spillgate_toml::Place;

/// The default time for which a response may wait for Redis.
pub const REDIS_TIMEOUT_DEFAULT: Nanos = Nanos::from_millis(20);
/// The default for the smallest number of live peers with which the node isn't cut off.
pub const MIN_PEERS_DEFAULT: u64 = 1;

/// A central Redis that may decide instead of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisSection {
    /// The address of Redis.
    pub url: RedisUrl,
    /// When Redis decides.
    pub mode: RedisMode,
    /// How long a response may wait for Redis, 1 ms to 10 s.
    pub timeout: Nanos,
    /// In [`RedisMode::Fallback`], the node counts as cut off while it has fewer live peers than this. At least 1.
    pub min_peers: u64,
    /// The file with the password of Redis.
    pub password_file: Option<PathBuf>,
    /// PEM file of the authorities that sign the server's certificate, for `rediss://`.
    pub ca_file: Option<PathBuf>,
    /// The certificate that this node shows to Redis, for `rediss://`.
    pub client_certificate: Option<ClientCertificate>,
}

/// The PEM files of a client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The certificate and its chain.
    pub cert_file: PathBuf,
    /// The certificate's private key.
    pub key_file: PathBuf,
}

/// When Redis decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RedisMode {
    /// While this node is cut off from the cluster.
    Fallback,
    /// Always.
    Always,
}

impl RedisMode {
    /// Returns the name of the mode in the configuration and in responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Fallback => "fallback",
            Self::Always => "always",
        }
    }
}

/// One URL, several of nodes in the same Redis Cluster, or one of Sentinels. All have been checked. Output never contains
/// their passwords.
#[derive(Clone, PartialEq, Eq)]
pub struct RedisUrl {
    /// A URL for each address. That of a Sentinel has the credentials and the database of the primary.
    nodes: Vec<String>,
    sentinels: Option<Sentinels>,
}

/// What a URL says about Sentinels, apart from their addresses.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Sentinels {
    /// The name under which the Sentinels know the primary.
    pub primary: String,
    /// The user at the Sentinels.
    pub username: Option<String>,
    /// The password of the Sentinels, if it is not that of the primary.
    pub password: Option<String>,
}

/// The port of a Sentinel whose address has none.
const SENTINEL_PORT: u16 = 26379;

/// Why a URL was rejected. Doesn't contain the URL, because that may include a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RedisUrlError {
    /// A part of the text isn't a Redis URL.
    #[error(
        "must be like \"redis://10.0.0.1:6379\", \"rediss://user:password@redis.example:6380/0\" for TLS, or \
         \"redis+unix:///run/redis.sock\"; several nodes of one Redis Cluster stand in one text with commas between them; \
         for Sentinel, write \"redis+sentinel://10.0.0.1:26379,10.0.0.2:26379/NAME\""
    )]
    Form,
    /// The URL names Sentinels in another form.
    #[error(
        "must be like \"redis+sentinel://10.0.0.1:26379,10.0.0.2:26379/mymaster\": the Sentinels' addresses, then the \
         name of the primary as in `sentinel monitor`; a database may follow as in \"/mymaster/2\", and the Sentinels' \
         own credentials as in \"?sentinel_username=NAME&sentinel_password=WORD\""
    )]
    SentinelForm,
    /// Several Sentinels have credentials before their addresses.
    #[error(
        "must have the user and the password only once, before the first Sentinel: \
         \"redis+sentinel://user:password@10.0.0.1:26379,10.0.0.2:26379/mymaster\"; write an @ in a password as %40"
    )]
    RepeatedCredentials,
    /// The URL asks for TLS without checking the certificate, which isn't supported.
    #[error(
        "must not end in #insecure: the server's certificate is always checked; give ca_file the PEM file of the \
         authority that signed it"
    )]
    Insecure,
}

impl RedisUrl {
    /// Reads the text from the configuration file.
    ///
    /// # Errors
    /// [`RedisUrlError`], if any of the URLs is rejected.
    pub fn parse(text: &str) -> Result<Self, RedisUrlError> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let url = match scheme.to_ascii_lowercase().as_str() {
            "redis+sentinel" | "redis-sentinel" | "valkey+sentinel" => Self::of_sentinels("redis", rest)?,
            "rediss+sentinel" | "rediss-sentinel" | "valkeys+sentinel" => Self::of_sentinels("rediss", rest)?,
            _ => Self { nodes: text.split(',').map(|part| part.trim().to_owned()).collect(), sentinels: None },
        };
        let form = if url.sentinels.is_some() { RedisUrlError::SentinelForm } else { RedisUrlError::Form };
        for node in &url.nodes {
            if let ConnectionAddr::TcpTls { insecure: true, .. } = info(node).ok_or_else(|| form.clone())?.addr() {
                return Err(RedisUrlError::Insecure);
            }
        }
        Ok(url)
    }

    /// Reads `[user:password@]host[:port],.../primary[/database][?parameters]`.
    fn of_sentinels(scheme: &str, text: &str) -> Result<Self, RedisUrlError> {
        if text.ends_with("#insecure") {
            return Err(RedisUrlError::Insecure);
        }

        let (text, parameters) = text.split_once('?').unwrap_or((text, ""));
        let (credentials, text) = text.split_at(text.rfind('@').map_or(0, |at| at + 1));
        // as in `:word@a,:word@b`
        if credentials
            .split_once('@')
            .and_then(|(_, rest)| rest.split_once(','))
            .is_some_and(|(_, next)| next.contains(':'))
        {
            return Err(RedisUrlError::RepeatedCredentials);
        }

        let (hosts, path) = text.split_once('/').ok_or(RedisUrlError::SentinelForm)?;
        let (primary, database) = path.split_once('/').unwrap_or((path, ""));
        let decoded = |text: &str| percent_decode_str(text).decode_utf8().map(String::from).ok();
        let primary = decoded(primary).filter(|name| !name.is_empty() && !name.contains([',', ' ', '#']));
        let mut sentinels = Sentinels { primary: primary.ok_or(RedisUrlError::SentinelForm)?, ..Sentinels::default() };
        for parameter in parameters.split('&').filter(|parameter| !parameter.is_empty()) {
            match parameter.split_once('=') {
                Some(("sentinel_username", name)) => sentinels.username = decoded(name),
                Some(("sentinel_password", word)) => sentinels.password = decoded(word),
                _ => return Err(RedisUrlError::SentinelForm),
            }
        }

        let node = |host: &str| {
            let has_port = host.rsplit(']').next().is_some_and(|end| end.contains(':'));
            let port = if has_port { String::new() } else { format!(":{SENTINEL_PORT}") };
            format!("{scheme}://{credentials}{host}{port}/{database}")
        };
        Ok(Self { nodes: hosts.split(',').map(str::trim).map(node).collect(), sentinels: Some(sentinels) })
    }

    /// Returns the nodes to connect to, at least one.
    #[must_use]
    pub fn nodes(&self) -> Vec<ConnectionInfo> {
        self.nodes.iter().filter_map(|part| info(part)).collect()
    }

    /// Returns `None` unless the nodes are Sentinels.
    #[must_use]
    pub const fn sentinels(&self) -> Option<&Sentinels> {
        self.sentinels.as_ref()
    }

    /// Returns whether the URL has the port of a Sentinel, although it names no primary.
    #[must_use]
    pub fn has_sentinel_port(&self) -> bool {
        let is_sentinel = |node: &ConnectionInfo| node.addr().to_string().ends_with(&format!(":{SENTINEL_PORT}"));
        self.sentinels.is_none() && self.nodes().iter().any(is_sentinel)
    }

    fn has_tls(&self) -> bool {
        self.nodes().iter().all(|node| matches!(node.addr(), ConnectionAddr::TcpTls { .. }))
    }

    /// Returns whether a URL contains a password.
    #[must_use]
    pub fn has_password(&self) -> bool {
        self.sentinels.as_ref().is_some_and(|sentinels| sentinels.password.is_some())
            || self.nodes().iter().any(|node| node.redis_settings().password().is_some())
    }
}

fn info(text: &str) -> Option<ConnectionInfo> {
    text.into_connection_info().ok()
}

impl fmt::Display for RedisUrl {
    /// Writes only the addresses, and the name of the primary.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<String> = self.nodes().iter().map(|node| node.addr().to_string()).collect();
        f.write_str(&addresses.join(","))?;
        self.sentinels.iter().try_for_each(|sentinels| write!(f, "/{}", sentinels.primary))
    }
}

impl fmt::Debug for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RedisUrl({self})")
    }
}

/// Reads `[redis]`. Returns `None` if it is absent, and after reporting an error in its URL.
pub(super) fn read_redis(section: &Section<'_>, files: &mut Vec<NamedFile>) -> Option<RedisSection> {
    if !section.is_present() {
        return None;
    }

    let mode = match section.choice("mode").map(|m| m.value) {
        Some("always") => RedisMode::Always,
        _ => RedisMode::Fallback,
    };
    let timeout = section.duration("timeout").map_or(REDIS_TIMEOUT_DEFAULT, |t| t.value);
    let min_peers = section.count("min_peers").map_or(MIN_PEERS_DEFAULT, |n| n.value);
    let password_file = named(section, "password_file", files);
    let ca_file = named(section, "ca_file", files);
    let client_certificate = read_client_certificate(section, files);

    let Placed { value: text, place } = section.text("url")?;
    match RedisUrl::parse(text) {
        Ok(url) if client_certificate.is_some() && !url.has_tls() => {
            section.report(place, "url must begin with rediss, because cert_file is only for TLS");
            None
        }
        Ok(url) => Some(RedisSection { url, mode, timeout, min_peers, password_file, ca_file, client_certificate }),
        Err(error) => {
            report(section, place, &error);
            None
        }
    }
}

pub(super) fn read_client_certificate(section: &Section<'_>, files: &mut Vec<NamedFile>) -> Option<ClientCertificate> {
    let (given, lacking) = match (named(section, "cert_file", files), named(section, "key_file", files)) {
        (Some(cert_file), Some(key_file)) => return Some(ClientCertificate { cert_file, key_file }),
        (None, None) => return None,
        (Some(_), None) => ("cert_file", "key_file"),
        (None, Some(_)) => ("key_file", "cert_file"),
    };
    section.report(section.place(given), &format!("{given} needs {lacking} too; both may name the same PEM file"));
    None
}

pub(super) fn named(section: &Section<'_>, key: &str, files: &mut Vec<NamedFile>) -> Option<PathBuf> {
    let path = section.path(key)?;
    files.push(NamedFile::of(section, key, &path));
    Some(path.value)
}

fn report(section: &Section<'_>, place: Place, error: &RedisUrlError) {
    section.report(place, &format!("url {error}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_displayed_without_its_password() {
        let url = RedisUrl::parse("redis://:hunter2@10.0.0.1:7000, rediss://user:hunter2@b:7001/3").unwrap();
        assert_eq!(url.to_string(), "10.0.0.1:7000,b:7001");
        assert_eq!(format!("{url:?}"), "RedisUrl(10.0.0.1:7000,b:7001)");
        assert_eq!(url.nodes()[1].redis_settings().password(), Some("hunter2"));
        for wrong in ["", "10.0.0.1:6379", "http://a:1", "redis://a:1,", "redis://:hunter2@"] {
            let error = RedisUrl::parse(wrong).unwrap_err().to_string();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn a_url_of_sentinels_has_their_addresses_and_the_name_of_the_primary() {
        let text = "rediss+sentinel://me:a%40,b@one, two:5000,[::1]/my-master/2?sentinel_password=hunter%32";
        let url = RedisUrl::parse(text).unwrap();
        assert!(url.to_string().starts_with("one:26379,two:5000,") && url.to_string().ends_with(":26379/my-master"));
        assert_eq!(url.sentinels().unwrap().password.as_deref(), Some("hunter2"));
        for node in url.nodes() {
            let settings = node.redis_settings();
            assert_eq!((settings.username(), settings.password(), settings.db()), (Some("me"), Some("a@,b"), 2));
            assert!(matches!(node.addr(), ConnectionAddr::TcpTls { .. }));
        }
        assert!(RedisUrl::parse("redis+sentinel://a/m?sentinel_password=x").unwrap().has_password());
        assert_eq!(RedisUrl::parse("redis+sentinel://:x@a,:x@b/m"), Err(RedisUrlError::RepeatedCredentials));
        assert!(!url.has_sentinel_port() && RedisUrl::parse("redis://a:26379").unwrap().has_sentinel_port());
        for wrong in ["a:1", "a:1/", "/m", "a:1,/m", "a:x/m", "a:1/m/x", "a:1/m?master=m", "a/m,redis+sentinel://b/m"] {
            let parsed = RedisUrl::parse(&format!("redis+sentinel://{wrong}"));
            assert_eq!(parsed, Err(RedisUrlError::SentinelForm), "{wrong}");
        }
    }

    #[test]
    fn a_url_that_could_never_connect_is_rejected() {
        for url in [
            "rediss://a:1/#insecure",
            "rediss+sentinel://a/m#insecure",
            "rediss://a:1,rediss://:hunter2@b:1/0#insecure",
        ] {
            assert_eq!(RedisUrl::parse(url), Err(RedisUrlError::Insecure), "{url}");
        }
    }
}
