//! Where Redis is, and the files with which a node proves who it is.

use std::time::Duration;

use redis::{Client, ClientTlsConfig, ConnectionInfo, RedisResult, TlsCertificates};
use spillgate_cluster::private_file::warn_if_public;

use spillgate_config::RedisSection;
use spillgate_config::store_files::{Identity, read_client_certificate, read_text};

/// The addresses of Redis, with their credentials.
#[derive(Clone)]
pub(super) struct Target {
    /// At least one. With Sentinels, these are their addresses.
    pub(super) nodes: Vec<ConnectionInfo>,
    pub(super) tls: Option<TlsCertificates>,
    /// How long a caller waits for Redis.
    pub(super) timeout: Duration,
}

impl Target {
    /// Reads the files that `section` names.
    ///
    /// # Errors
    /// A file can't be read, or has the wrong contents. The error names the file.
    pub(super) fn read(section: &RedisSection) -> anyhow::Result<Self> {
        let password = section.password_file.as_deref().map(read_text).transpose()?;
        let root_cert = section.ca_file.as_deref().map(read_text).transpose()?.map(String::into_bytes);
        let identity = section.client_certificate.as_ref().map(read_client_certificate).transpose()?;
        let client_tls =
            identity.map(|Identity { client_cert, client_key, .. }| ClientTlsConfig { client_cert, client_key });
        let tls = (root_cert.is_some() || client_tls.is_some()).then_some(TlsCertificates { client_tls, root_cert });
        let nodes = section.url.nodes().into_iter().map(|node| with_password(node, password.as_deref())).collect();
        Ok(Self { nodes, tls, timeout: section.timeout.into() })
    }

    pub(super) fn client(&self, node: &ConnectionInfo) -> RedisResult<Client> {
        match &self.tls {
            Some(tls) => Client::build_with_tls(node.clone(), tls.clone()),
            None => Client::open(node.clone()),
        }
    }
}

/// Warns of each secret of `section` that every user of the machine can read.
pub(super) fn warn_of_public_secrets(section: &RedisSection) {
    if let Some(path) = &section.password_file {
        warn_if_public(path, "the password of Redis");
    }
    if let Some(files) = &section.client_certificate {
        warn_if_public(&files.key_file, "the private key of the client certificate for Redis");
    }
}

fn with_password(node: ConnectionInfo, password: Option<&str>) -> ConnectionInfo {
    // a user with the documented permissions may not name the library
    let mut settings = node.redis_settings().clone().set_skip_set_lib_name();
    if let Some(password) = password {
        settings = settings.set_password(password.trim());
    }
    node.set_redis_settings(settings)
}
