//! Configures, starts and stops the daemons, and reads their logs.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use spillgate_cluster::ClusterSecret;
use spillgate_core::view::PeerState;
use spillgate_daemon::telemetry::logs::{FILTER_VARIABLE, FORMAT_VARIABLE};
use spillgate_responses as responses;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::Plan;
use crate::cli::client::{Address, Client};

/// How long a daemon may take to start, and how long the daemons may take to find one another.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a daemon may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to check whether the nodes have found one another.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

struct Node {
    child: Child,
    http: SocketAddr,
    config: PathBuf,
    log_reader: JoinHandle<()>,
}

/// The running daemons.
pub(super) struct Nodes {
    nodes: Vec<Node>,
    report_end: mpsc::UnboundedSender<String>,
    _directory: TempDir,
}

impl Nodes {
    /// Starts all daemons and waits until each has found all others. The returned [`Ended`] reports when a daemon
    /// exits.
    pub(super) async fn start(plan: &Plan) -> anyhow::Result<(Self, Ended)> {
        let directory = TempDir::with_prefix("spillgate-demo-").context("cannot make a directory for the demo")?;
        let secret = directory.path().join("secret");
        std::fs::write(&secret, ClusterSecret::generate()?).context("cannot write the demo's secret")?;
        restrict(&secret)?;
        let (report, ended) = mpsc::unbounded_channel();
        let mut nodes: Vec<Node> = Vec::new();
        let mut seed = None;
        for i in 0..plan.nodes {
            let name = node_name(i);
            let file = directory.path().join(format!("{name}.toml"));
            std::fs::write(&file, config(plan, &name, seed)).context("cannot write the demo's configuration")?;
            let (node, cluster) = spawn(name, &file, report.clone()).await?;
            seed = seed.or(cluster);
            nodes.push(node);
        }
        let nodes = Self { nodes, report_end: report, _directory: directory };
        nodes.meet().await?;
        Ok((nodes, Ended(ended)))
    }

    /// The addresses of the HTTP APIs.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.http).collect()
    }

    /// Kills a daemon with SIGKILL. [`Ended`] does not report that.
    pub(super) async fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        let node = &mut self.nodes[index];
        node.log_reader.abort();
        // the error says that the task was aborted
        let _ = (&mut node.log_reader).await;

        node.child.kill().await.context("cannot kill a daemon")
    }

    /// Starts a killed daemon again, on new ports. It has yet to join the others.
    pub(super) async fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        let (node, _) = spawn(node_name(index), &self.nodes[index].config, self.report_end.clone()).await?;
        self.nodes[index] = node;
        Ok(())
    }

    pub(super) async fn is_ready(&self, index: usize) -> bool {
        ready(&self.nodes[index]).await
    }

    /// Waits until every node is ready and hears from all others.
    async fn meet(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        for node in &self.nodes {
            while self.heard(node).await + 1 < self.nodes.len() || !ready(node).await {
                if Instant::now() > deadline {
                    bail!("the daemons did not find one another within {} s", START_TIMEOUT.as_secs());
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// How many peers `node` considers alive.
    async fn heard(&self, node: &Node) -> usize {
        let Ok(cluster) = client(node.http).read::<responses::Cluster>("/v1/cluster").await else { return 0 };
        cluster.peers().filter(|peer| peer.is(PeerState::Alive) && peer.news_age_ms.is_some()).count()
    }

    /// Stops all daemons and waits until they have exited.
    pub(super) async fn stop(mut self) {
        for node in &self.nodes {
            if let Some(pid) = node.child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw) {
                // the daemon may have exited already
                let _ = kill_process(pid, Signal::TERM);
            }
        }
        for node in &mut self.nodes {
            // a daemon that is still running is killed when dropped
            let _ = timeout(STOP_TIMEOUT, node.child.wait()).await;
        }
    }
}

/// Reports when a daemon exits by itself.
pub(super) struct Ended(mpsc::UnboundedReceiver<String>);

impl Ended {
    /// Waits until a daemon exits, and returns the reason.
    pub(super) async fn wait(&mut self) -> anyhow::Error {
        let why = self.0.recv().await;
        anyhow!("a daemon ended by itself: {}", why.as_deref().unwrap_or("no reason is known"))
    }
}

fn client(http: SocketAddr) -> Client {
    let address = Address::Tcp { host: http.ip().to_string(), port: http.port() };
    Client::new(address, None).expect("only a token file could be at fault, and there is none")
}

async fn ready(node: &Node) -> bool {
    client(node.http).get("/readyz").await.is_ok()
}

/// The name of the node with index `i`: a to z, then n27 and so on.
pub(super) fn node_name(i: usize) -> String {
    u8::try_from(i).ok().filter(|i| *i < 26).map_or_else(|| format!("n{}", i + 1), |i| char::from(b'a' + i).to_string())
}

fn restrict(file: &Path) -> anyhow::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o600)).context("cannot restrict the demo's secret")
}

fn config(plan: &Plan, name: &str, seed: Option<SocketAddr>) -> String {
    let seeds = seed.map(|s| format!("{:?}", s.to_string())).unwrap_or_default();
    let cluster = format!(
        "[cluster]\nname = \"demo\"\nlisten = \"127.0.0.1:0\"\nseeds = [{seeds}]\nsecret_file = \"secret\"\n\n"
    );
    format!(
        "[node]\nid = {name:?}\n\n[http]\nlisten = \"127.0.0.1:0\"\n\n{}[[limit]]\nname = \"demo\"\nrate = \"{}\"\n\
         burst = {}\naccuracy = {:?}\n{}",
        if plan.nodes > 1 { cluster.as_str() } else { "" },
        plan.rate,
        plan.burst,
        plan.accuracy,
        plan.on_partition.map(|choice| format!("on_partition = {:?}\n", choice.as_str())).unwrap_or_default(),
    )
}

/// Starts a daemon and waits until it logs its addresses for HTTP and for other nodes.
async fn spawn(
    name: String,
    file: &Path,
    ended: mpsc::UnboundedSender<String>,
) -> anyhow::Result<(Node, Option<SocketAddr>)> {
    let binary = std::env::current_exe().context("cannot find this program's own file")?;
    let mut command = Command::new(binary);
    // the user's variables are meant for another daemon
    for (variable, _) in std::env::vars_os().filter(|(v, _)| v.to_string_lossy().starts_with("SPILLGATE_")) {
        command.env_remove(variable);
    }

    let mut child = command
        .args(["serve", "--memory-only", "--config"])
        .arg(file)
        .env(FORMAT_VARIABLE, "json")
        .env(FILTER_VARIABLE, "info")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("cannot start a daemon")?;

    let stderr = child.stderr.take().context("a daemon has no standard error")?;
    let (listening, mut addresses) = mpsc::channel(1);
    let log_reader = tokio::spawn(read_log(name.clone(), BufReader::new(stderr), listening, ended));
    let start = timeout(START_TIMEOUT, addresses.recv()).await;
    let fields = start.with_context(|| format!("daemon {name} did not start in time"))?;
    let Some(fields) = fields else { bail!("daemon {name} could not start: see its message above") };

    let address = |field: &str| fields[field].as_str().and_then(|a| a.parse().ok());
    let http = address("http").with_context(|| format!("daemon {name} does not log its address"))?;
    Ok((Node { child, http, config: file.to_owned(), log_reader }, address("cluster")))
}

/// Reads a daemon's log. Reports the addresses when the daemon listens, and its last message when it exits.
async fn read_log(
    name: String,
    log: BufReader<tokio::process::ChildStderr>,
    listening: mpsc::Sender<Value>,
    ended: mpsc::UnboundedSender<String>,
) {
    let mut lines = log.lines();
    let mut last = String::new();
    while let Ok(Some(line)) = lines.next_line().await {
        match serde_json::from_str::<Value>(&line) {
            Ok(value) => {
                let fields = &value["fields"];
                if fields["message"] == "listening" {
                    // the channel is full if the daemon has logged this already
                    let _ = listening.try_send(fields.clone());
                }
                last = fields["message"].as_str().unwrap_or_default().to_owned();
            }
            // not a log line, but the error with which the daemon exits
            Err(_) => {
                eprintln!("{line}");
                last = line;
            }
        }
    }

    // fails only after the demonstration has ended
    let _ = ended.send(format!("{name}: {last}"));
}
