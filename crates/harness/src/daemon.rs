//! Starts daemons as processes, and ends them. Everything that a test starts ends with the test.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use spillgate::cli::client::{Address, Client, ClientError};
use spillgate_cluster::ClusterSecret;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// Far longer than anything takes on a machine that is not stuck.
pub const DEADLINE: Duration = Duration::from_secs(30);
/// How often to check a condition.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The binary under test. `SPILLGATE_TEST_PROGRAM` names another build, for example an earlier version.
pub fn program() -> &'static str {
    static PROGRAM: LazyLock<String> = LazyLock::new(|| {
        let named = std::env::var("SPILLGATE_TEST_PROGRAM").or_else(|_| std::env::var("CARGO_BIN_EXE_spillgate"));
        named.expect("without `cargo test`, SPILLGATE_TEST_PROGRAM must name the program")
    });
    &PROGRAM
}

/// Waits until `condition` holds, or fails with `what`.
pub async fn until(what: &str, condition: impl AsyncFnMut() -> bool) {
    until_within(DEADLINE, what, condition).await;
}

/// Like [`until`], for what the daemon itself may put off for longer than [`DEADLINE`].
pub async fn until_within(time: Duration, what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + time;
    while !condition().await {
        assert!(Instant::now() < deadline, "waited {} s in vain until {what}", time.as_secs());
        sleep(LOOK_EVERY).await;
    }
}

/// The settings of a daemon to start.
#[derive(Clone, Debug)]
pub struct Setup {
    pub name: String,
    /// The limits, as TOML.
    pub limits: String,
    /// More lines for `[node]`, `[http]` and `[cluster]`.
    pub node: String,
    pub http: String,
    pub cluster: String,
    /// `None` for a single node.
    pub secret: Option<PathBuf>,
    pub cluster_name: String,
    pub seeds: Vec<String>,
    /// The UDP port; 0 picks a free one.
    pub cluster_port: u16,
    pub advertise: Option<SocketAddr>,
    /// Environment variables.
    pub variables: Vec<(String, String)>,
    /// The binary to run. The default is the [`program`] under test.
    pub program: PathBuf,
}

impl Setup {
    /// A node with these limits and no peers.
    pub fn single(limits: &str) -> Self {
        Self {
            name: "a".to_owned(),
            limits: limits.to_owned(),
            node: String::new(),
            http: String::new(),
            cluster: String::new(),
            secret: None,
            cluster_name: "test".to_owned(),
            seeds: Vec::new(),
            cluster_port: 0,
            advertise: None,
            variables: Vec::new(),
            program: program().into(),
        }
    }

    /// The configuration as TOML.
    pub fn config(&self) -> String {
        let mut text = format!("[node]\nid = {:?}\n{}\n", self.name, self.node);
        write!(text, "[http]\nlisten = \"127.0.0.1:0\"\n{}\n", self.http).unwrap();
        if let Some(secret) = &self.secret {
            let Self { cluster_name, seeds, cluster_port, cluster, .. } = self;
            write!(
                text,
                "[cluster]\nname = {cluster_name:?}\nlisten = \"127.0.0.1:{cluster_port}\"\nseeds = {seeds:?}\n\
                 secret_file = {secret:?}\n{cluster}\n",
            )
            .unwrap();
            if let Some(advertise) = self.advertise {
                writeln!(text, "advertise = \"{advertise}\"").unwrap();
            }
        }
        text + &self.limits
    }
}

/// A running daemon. It is killed when dropped.
pub struct Daemon {
    pub name: String,
    pub http: SocketAddr,
    pub resp: Option<SocketAddr>,
    pub cluster: Option<SocketAddr>,
    pub setup: Setup,
    pub directory: Arc<TempDir>,
    child: Child,
    log: Arc<Mutex<Vec<String>>>,
    reading: JoinHandle<()>,
}

impl Daemon {
    /// Starts a daemon and waits until it logs its addresses.
    pub async fn start(directory: &Arc<TempDir>, setup: Setup) -> Self {
        match Self::try_start(directory, setup).await {
            Ok(daemon) => daemon,
            Err(log) => panic!("the daemon did not start:\n{log}"),
        }
    }

    /// Like [`Self::start`], but returns the log if the daemon ends before it listens.
    pub async fn try_start(directory: &Arc<TempDir>, setup: Setup) -> Result<Self, String> {
        // the tests open more connections than a shell allows by default
        spillgate_daemon::api::raise_file_limit().unwrap();

        let file = directory.path().join(format!("{}.toml", setup.name));
        std::fs::write(&file, setup.config()).unwrap();
        let mut command = Command::new(&setup.program);
        for (variable, _) in std::env::vars_os().filter(|(v, _)| v.to_string_lossy().starts_with("SPILLGATE_")) {
            command.env_remove(variable);
        }
        command.args(["serve", "--config"]).arg(&file).env("SPILLGATE_LOG_FORMAT", "json");
        command.envs(setup.variables.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().unwrap();
        let log = Arc::new(Mutex::new(Vec::new()));
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        let kept = log.clone();
        let reading = tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                kept.lock().unwrap().push(line);
            }
        });
        let deadline = Instant::now() + DEADLINE;
        loop {
            if let Some(fields) = find(&log, "listening") {
                let address = |field: &str| fields[field].as_str().and_then(|a| a.parse().ok());
                let name = setup.name.clone();
                let http = address("http").unwrap();
                let resp = address("resp");
                let cluster = address("cluster");
                let directory = directory.clone();
                return Ok(Self { name, http, resp, cluster, setup, directory, child, log, reading });
            }
            if child.try_wait().unwrap().is_some() {
                timeout(DEADLINE, reading).await.unwrap().unwrap();
                return Err(log.lock().unwrap().join("\n"));
            }
            assert!(Instant::now() < deadline, "no sign of life:\n{}", log.lock().unwrap().join("\n"));
            sleep(LOOK_EVERY).await;
        }
    }

    pub fn pid(&self) -> i32 {
        i32::try_from(self.child.id().expect("it runs")).unwrap()
    }

    /// Sends a signal, named without "SIG".
    pub fn signal(&self, signal: &str) {
        super::signals::send(self.child.id().expect("it runs"), signal);
    }

    /// Sends SIGKILL and waits for the end.
    pub async fn kill(&mut self) {
        self.child.kill().await.unwrap();
    }

    /// Sends SIGTERM and waits for the end. Panics if the daemon fails.
    pub async fn stop(&mut self) {
        self.signal("TERM");
        let status = timeout(DEADLINE, self.child.wait()).await.expect("it stops in time").unwrap();
        assert!(status.success(), "{status}: {}", self.log());
    }

    /// Writes other `limits` into the daemon's file, and lets it reload them.
    pub async fn reconfigure(&self, limits: &str) {
        let setup = Setup { limits: limits.to_owned(), ..self.setup.clone() };
        std::fs::write(self.directory.path().join(format!("{}.toml", self.name)), setup.config()).unwrap();
        self.post("/v1/reload", json!({})).await.unwrap();
    }

    /// Starts the daemon again with the same settings and UDP port. If it still runs, it is killed first.
    pub async fn restart(mut self) -> Self {
        if self.runs() {
            self.kill().await;
        }
        let mut setup = self.setup.clone();
        setup.cluster_port = self.cluster.map_or(0, |c| c.port());

        // another test may have got the port while the daemon was down
        let deadline = Instant::now() + DEADLINE;
        while self.cluster.is_some_and(|own| std::net::UdpSocket::bind(own).is_err()) && Instant::now() < deadline {
            sleep(LOOK_EVERY).await;
        }
        Self::start(&self.directory, setup).await
    }

    /// Waits until the daemon ends by itself, and returns its exit code.
    pub async fn ended(&mut self) -> Option<i32> {
        timeout(DEADLINE, self.child.wait()).await.expect("it ends").unwrap().code()
    }

    /// Whether the process still runs.
    pub fn runs(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// The log so far.
    pub fn log(&self) -> String {
        self.log.lock().unwrap().join("\n")
    }

    /// Closes the reading end of the log, so that the daemon can't write to it any more.
    pub async fn close_log(&mut self) {
        self.reading.abort();
        assert!((&mut self.reading).await.unwrap_err().is_cancelled());
    }

    /// The number of log lines that contain `text`.
    pub fn logged(&self, text: &str) -> usize {
        self.log.lock().unwrap().iter().filter(|l| l.contains(text)).count()
    }

    pub fn client(&self) -> Client {
        let address = Address::Tcp { host: self.http.ip().to_string(), port: self.http.port() };
        Client::new(address, None).unwrap()
    }

    pub async fn get(&self, path: &str) -> Value {
        self.client().get(path).await.unwrap_or_else(|e| panic!("GET {path} of {}: {e}", self.name))
    }

    /// The limits of a node that may be starting, once it lists them.
    pub async fn limits(&self) -> Value {
        until("the node has its limits", async || self.client().get("/v1/limits").await.is_ok()).await;
        self.get("/v1/limits").await["limits"].take()
    }

    /// The whole response to `GET path`, including status line and headers.
    pub async fn text(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(self.http).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n\r\n", self.http);
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    pub async fn post(&self, path: &str, body: Value) -> Result<Value, ClientError> {
        self.client().post(path, &body, Duration::from_secs(60)).await
    }

    /// Sends a check to a node that may be starting. Returns `null` if the node says that it is unavailable.
    pub async fn try_check(&self, body: Value) -> Value {
        match self.post("/v1/check", body).await {
            Err(ClientError::Rejected { kind, .. }) if kind.ends_with(":unavailable") => Value::Null,
            response => response.unwrap_or_else(|e| panic!("check at {}: {e}", self.name)),
        }
    }

    /// Whether the node says that it is unavailable for a check under the limit `api`, which waits a moment.
    pub async fn is_unavailable(&self) -> bool {
        self.try_check(json!({"limit": "api", "key": "k", "wait_ms": 300})).await.is_null()
    }

    /// Checks `key` once under the limit `api`.
    pub async fn check(&self, key: &str, cost: u64) -> Value {
        let body = json!({"limit": "api", "key": key, "cost": cost});
        self.post("/v1/check", body).await.unwrap_or_else(|e| panic!("check at {}: {e}", self.name))
    }

    /// The tokens left of `key` under the limit `api`, as this node sees them.
    pub async fn level(&self, key: &str) -> f64 {
        self.get(&format!("/v1/keys/api/{key}")).await["level"].as_f64().unwrap()
    }

    pub async fn ready(&self) -> bool {
        self.client().get("/readyz").await.is_ok()
    }

    /// The names of the peers in this state.
    pub async fn peers(&self, state: &str) -> Vec<String> {
        let cluster = self.get("/v1/cluster").await;
        let members = cluster["members"].as_array().unwrap();
        let picked = members.iter().filter(|m| m["self"] != true && m["state"] == state);
        picked.map(|m| m["node"].as_str().unwrap().to_owned()).collect()
    }

    /// The resident memory in bytes.
    pub fn resident_bytes(&self) -> u64 {
        crate::processes::resident_bytes(self.pid())
    }
}

fn find(log: &Mutex<Vec<String>>, message: &str) -> Option<Value> {
    let log = log.lock().unwrap();
    let values = log.iter().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    values.map(|v| v["fields"].clone()).find(|f| f["message"] == message)
}

/// Writes a cluster secret to a file in `directory`.
pub fn write_secret(directory: &Path, name: &str) -> PathBuf {
    use std::os::unix::fs::PermissionsExt as _;
    let file = directory.join(name);
    std::fs::write(&file, ClusterSecret::generate().unwrap()).unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
    file
}

/// Starts `n` daemons named a, b, c, ... with one secret and these limits, and waits until all are connected.
pub async fn start_cluster(n: usize, limits: &str) -> Vec<Daemon> {
    start_cluster_with(n, &Setup::single(limits)).await
}

/// Like [`start_cluster`], with the other settings of `base` too.
pub async fn start_cluster_with(n: usize, base: &Setup) -> Vec<Daemon> {
    let directory = Arc::new(TempDir::new().unwrap());
    let secret = write_secret(directory.path(), "secret");
    let mut daemons: Vec<Daemon> = Vec::new();
    for i in 0..n {
        let setup = Setup {
            name: char::from(b'a' + u8::try_from(i).unwrap()).to_string(),
            secret: Some(secret.clone()),
            seeds: daemons.iter().filter_map(|d| d.cluster).map(|c| c.to_string()).collect(),
            ..base.clone()
        };
        daemons.push(Daemon::start(&directory, setup).await);
    }
    meet(&daemons).await;
    daemons
}

/// Waits until each daemon is ready and sees all others.
pub async fn meet(daemons: &[Daemon]) {
    for daemon in daemons {
        let all = async || daemon.peers("alive").await.len() + 1 == daemons.len() && daemon.ready().await;
        until("all have met", all).await;
    }
}
