//! Starts Redis servers and Redis Clusters as processes. Everything that a test starts ends with the test.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionInfo, FromRedisValue, IntoConnectionInfo as _, TlsCertificates,
};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::daemon::until;
use crate::ports::free_port;
use crate::world::World;

/// The name of a server's configuration file, if it has one.
const CONFIG: &str = "redis.conf";

/// A running server. It is killed when dropped.
pub struct Redis {
    pub port: u16,
    arguments: Vec<String>,
    variables: Vec<(String, String)>,
    password: Option<String>,
    ca: Option<Vec<u8>>,
    directory: TempDir,
    child: Child,
}

impl Redis {
    /// Starts a server without persistence and password.
    pub async fn start() -> Self {
        Self::start_with(&[], None, None).await
    }

    /// Starts a server that has the wall clock of `world`.
    pub async fn start_in(world: &World) -> Self {
        let redis = Self::listen(None, &[], world.variables(), None, None).await;
        redis.wait_until_ready().await;
        redis
    }

    /// Starts a server with more arguments. `password` and `ca` are what clients need.
    pub async fn start_with(arguments: &[&str], password: Option<&str>, ca: Option<Vec<u8>>) -> Self {
        Self::start_from(None, arguments, password, ca).await
    }

    /// Starts a Sentinel with this text as its configuration.
    pub async fn start_sentinel(config: &str, password: Option<&str>, ca: Option<Vec<u8>>) -> Self {
        Self::start_from(Some(config), &["--sentinel"], password, ca).await
    }

    /// Starts a server with TLS whose certificate the test itself need not accept.
    pub async fn start_unasked(arguments: &[&str]) -> Self {
        Self::listen(None, arguments, Vec::new(), None, Some(Vec::new())).await
    }

    async fn start_from(config: Option<&str>, arguments: &[&str], password: Option<&str>, ca: Option<Vec<u8>>) -> Self {
        let redis = Self::listen(config, arguments, Vec::new(), password, ca).await;
        redis.wait_until_ready().await;
        redis
    }

    async fn listen(
        config: Option<&str>,
        arguments: &[&str],
        variables: Vec<(String, String)>,
        password: Option<&str>,
        ca: Option<Vec<u8>>,
    ) -> Self {
        let arguments: Vec<String> = arguments.iter().map(|&a| a.to_owned()).collect();
        // another process may take the port in the meantime
        for _ in 0..10 {
            let port = free_port();
            let directory = TempDir::new().unwrap();
            config.into_iter().for_each(|text| std::fs::write(directory.path().join(CONFIG), text).unwrap());
            let mut child = spawn(port, ca.is_some(), &arguments, &variables, directory.path());
            if listens(port, &mut child).await {
                let password = password.map(str::to_owned);
                return Self { port, arguments, variables, password, ca, directory, child };
            }
        }
        panic!("redis-server does not start; is it installed?");
    }

    async fn wait_until_ready(&self) {
        until("Redis answers", async || self.try_ask::<String>(&redis::cmd("PING")).await.is_ok()).await;
    }

    /// Sends SIGKILL and waits for the end.
    pub async fn kill(&mut self) {
        self.child.kill().await.unwrap();
    }

    /// Starts the server again on the same port, with the data of its last `SAVE` or none.
    pub async fn start_again(&mut self) {
        self.child = spawn(self.port, self.ca.is_some(), &self.arguments, &self.variables, self.directory.path());
        self.wait_until_ready().await;
    }

    /// Sends a signal, named without "SIG".
    pub fn signal(&self, signal: &str) {
        super::signals::send(self.child.id().expect("it runs"), signal);
    }

    /// The server's URL, including the password.
    pub fn url(&self) -> String {
        let scheme = if self.ca.is_some() { "rediss" } else { "redis" };
        let password = self.password.as_ref().map(|p| format!(":{p}@")).unwrap_or_default();
        format!("{scheme}://{password}127.0.0.1:{}", self.port)
    }

    /// The section `[redis]` for this server.
    pub fn section(&self, more: &str) -> String {
        format!("[redis]\nurl = \"{}\"\n{more}\n", self.url())
    }

    async fn connection(&self) -> redis::RedisResult<MultiplexedConnection> {
        let info: ConnectionInfo = self.url().as_str().into_connection_info()?;
        let client = match &self.ca {
            Some(ca) => {
                Client::build_with_tls(info, TlsCertificates { client_tls: None, root_cert: Some(ca.clone()) })?
            }
            None => Client::open(info)?,
        };
        let timeout = Duration::from_secs(10);
        let config =
            AsyncConnectionConfig::new().set_connection_timeout(Some(timeout)).set_response_timeout(Some(timeout));
        client.get_multiplexed_async_connection_with_config(&config).await
    }

    pub async fn try_ask<T: FromRedisValue>(&self, command: &Cmd) -> redis::RedisResult<T> {
        command.query_async(&mut self.connection().await?).await
    }

    /// Sends a command and returns the reply.
    pub async fn ask<T: FromRedisValue>(&self, words: &[&str]) -> T {
        let mut command = redis::cmd(words[0]);
        words[1..].iter().for_each(|word| {
            command.arg(*word);
        });
        self.try_ask(&command).await.unwrap_or_else(|e| panic!("{words:?}: {e}"))
    }

    /// The tokens that Redis counts as used in a bucket, at the time of the last request. 0 if it does not know the
    /// key.
    pub async fn used(&self, key: &str, limit: &str) -> f64 {
        let keys: Vec<String> = self.ask(&["KEYS", &format!("spillgate:*:{{{key}}}:{limit}")]).await;
        let Some(key) = keys.first() else { return 0.0 };
        let text: String = self.ask(&["GET", key]).await;
        text.split(' ').nth(1).unwrap().parse().unwrap()
    }
}

fn spawn(port: u16, tls: bool, arguments: &[String], variables: &[(String, String)], directory: &Path) -> Child {
    let mut command = Command::new("redis-server");
    command.args(Some(directory.join(CONFIG)).filter(|file| file.exists()));
    command.args(["--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--dir"]).arg(directory);
    if tls {
        command.args(["--port", "0", "--tls-port", &port.to_string()]);
    } else {
        command.args(["--port", &port.to_string()]);
    }
    command.args(arguments).envs(variables.iter().cloned());
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    command.spawn().expect("redis-server, of Debian's package redis-server")
}

/// Waits until something listens on the port, or the process ends. Returns whether something listens.
async fn listens(port: u16, child: &mut Child) -> bool {
    let mut ended = false;
    until("redis-server listens, or ends", async || {
        ended = child.try_wait().unwrap().is_some();
        ended || tokio::net::TcpStream::connect(("127.0.0.1", port)).await.is_ok()
    })
    .await;
    !ended
}

/// A Redis Cluster of three masters, each with a third of the slots.
pub struct RedisCluster {
    pub masters: Vec<Redis>,
}

impl RedisCluster {
    pub async fn start() -> Self {
        Self::start_with(&[], None, None).await
    }

    /// Starts a cluster with these arguments, the password that they set, and the authority of the certificate that
    /// they name.
    pub async fn start_with(more: &[&str], password: Option<&str>, authority: Option<Vec<u8>>) -> Self {
        let mut masters = Vec::new();
        for _ in 0..3 {
            let bus = free_port().to_string();
            let arguments = [
                "--cluster-enabled",
                "yes",
                "--cluster-port",
                &bus,
                "--cluster-node-timeout",
                "1000",
                "--cluster-require-full-coverage",
                "no",
                "--cluster-announce-ip",
                "127.0.0.1",
            ];
            let arguments = [&arguments, more].concat();
            masters.push((Redis::start_with(&arguments, password, authority.clone()).await, bus));
        }

        let (first, _) = &masters[0];
        for (other, bus) in &masters[1..] {
            first.ask::<()>(&["CLUSTER", "MEET", "127.0.0.1", &other.port.to_string(), bus]).await;
        }
        for ((master, _), [from, to]) in masters.iter().zip([["0", "5460"], ["5461", "10922"], ["10923", "16383"]]) {
            master.ask::<()>(&["CLUSTER", "ADDSLOTSRANGE", from, to]).await;
        }

        let cluster = Self { masters: masters.into_iter().map(|(master, _)| master).collect() };
        for master in &cluster.masters {
            until("the Redis Cluster is whole", async || {
                let info: String = master.ask(&["CLUSTER", "INFO"]).await;
                info.contains("cluster_state:ok")
                    && info.contains("cluster_known_nodes:3")
                    && info.contains("cluster_slots_ok:16384")
            })
            .await;
        }
        cluster
    }

    /// The section `[redis]` for this cluster.
    pub fn section(&self, more: &str) -> String {
        let urls: Vec<String> = self.masters.iter().map(Redis::url).collect();
        format!("[redis]\nurl = \"{}\"\n{more}\n", urls.join(","))
    }

    /// The index of the master that has the slot of `key`'s hash tag.
    pub async fn master_of(&self, key: &str) -> usize {
        let slot: u16 = self.masters[0].ask(&["CLUSTER", "KEYSLOT", key]).await;
        match slot {
            0..=5460 => 0,
            5461..=10922 => 1,
            _ => 2,
        }
    }
}

/// Creates an authority and a certificate for 127.0.0.1, as PEM: (authority, files of authority, certificate and key).
pub fn certificates(directory: &Path) -> (Vec<u8>, [String; 3]) {
    let authority_key = rcgen::KeyPair::generate().unwrap();
    let mut authority = rcgen::CertificateParams::new(Vec::new()).unwrap();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    // without its own name, OpenSSL would take the certificate for a self-signed one
    authority.distinguished_name.push(rcgen::DnType::CommonName, "an authority");
    let authority_pem = authority.self_signed(&authority_key).unwrap().pem();
    let issuer = rcgen::Issuer::new(authority, authority_key);
    let key = rcgen::KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap();
    let files = [("ca", authority_pem.clone()), ("cert", certificate.pem()), ("key", key.serialize_pem())];
    let paths = files.map(|(name, text)| {
        let path = directory.join(format!("redis-{name}.pem"));
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    });
    (authority_pem.into_bytes(), paths)
}
