//! Starts a real daemon for a test.

mod log;
mod relay;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use spillgate_client::{Check, Client, Unavailable};

pub use log::Log;
pub use relay::Relay;

/// How long a test waits for a condition.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// The token that the daemon's API requires.
pub const TOKEN: &str = "secret\n";

static TOKEN_FILE: LazyLock<PathBuf> = LazyLock::new(|| {
    let file = std::env::current_exe().unwrap().with_extension("token");
    std::fs::write(&file, TOKEN).unwrap();
    file
});

static SECRET_FILE: LazyLock<PathBuf> = LazyLock::new(|| {
    let file = TOKEN_FILE.with_extension("secret");
    std::fs::write(&file, Command::new(program()).arg("secret").output().unwrap().stdout).unwrap();
    file
});

/// The address of a peer that never responds.
static SILENT_SEED: LazyLock<UdpSocket> = LazyLock::new(|| UdpSocket::bind("127.0.0.1:0").unwrap());

fn program() -> String {
    std::env::var("SPILLGATE").expect("SPILLGATE names the daemon to test with")
}

/// The daemon in the environment variable SPILLGATE, on a free port. It ends with the test.
pub struct Daemon {
    process: Child,
    pub url: String,
    /// Where its peers reach it.
    seed: Option<String>,
}

impl Daemon {
    pub fn start(limit: &str) -> Self {
        Self::serve("127.0.0.1:0", &["--limit", limit])
    }

    /// Starts a daemon that rejects [`TOKEN`].
    pub fn with_other_token() -> Self {
        Self::serve_with_token(&SECRET_FILE, "127.0.0.1:0", &[])
    }

    /// Starts a daemon with the limits in `tests/limits.toml`.
    pub fn with_limits() -> Self {
        Self::serve("127.0.0.1:0", &["--config", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/limits.toml")])
    }

    /// Starts a daemon with the limits in `tests/customers.toml`.
    pub fn with_customers() -> Self {
        Self::serve("127.0.0.1:0", &["--config", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/customers.toml")])
    }

    /// Starts a daemon whose table has room for 1000 keys.
    pub fn with_small_table() -> Self {
        Self::serve("127.0.0.1:0", &["--config", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/small-table.toml")])
    }

    /// Starts a node whose seed is silent. It responds to checks with 503.
    pub fn without_share(limit: &str) -> Self {
        let seed = SILENT_SEED.local_addr().unwrap().to_string();
        let cluster = ["--cluster-listen", "127.0.0.1:0", "--secret-file", SECRET_FILE.to_str().unwrap()];
        Self::serve("127.0.0.1:0", &[&["--limit", limit, "--seed", &seed], &cluster[..]].concat())
    }

    /// Starts a cluster of three nodes, and waits until they have met.
    pub async fn cluster(limit: &str) -> Vec<Self> {
        let mut nodes: Vec<Self> = Vec::new();
        for id in ["a", "b", "c"] {
            let mut args = vec!["--node-id", id, "--limit", limit];
            args.extend(["--cluster-listen", "127.0.0.1:0", "--secret-file", SECRET_FILE.to_str().unwrap()]);
            args.extend(nodes.iter().flat_map(|node| ["--seed", node.seed.as_deref().unwrap()]));
            nodes.push(Self::serve("127.0.0.1:0", &args));
        }

        for node in &nodes {
            until("the nodes have met", async || {
                let view = node.ask("GET /v1/cluster");
                view.contains(r#""state":"ready""#) && view.matches(r#""state":"alive""#).count() == 3
            })
            .await;
        }
        nodes
    }

    /// Starts another daemon at the address of this one, which must have been killed.
    pub fn restart(&mut self, limit: &str) {
        *self = Self::serve(self.address(), &["--limit", limit]);
    }

    pub fn address(&self) -> &str {
        &self.url["http://".len()..]
    }

    fn serve(address: &str, args: &[&str]) -> Self {
        Self::serve_with_token(&TOKEN_FILE, address, args)
    }

    fn serve_with_token(token_file: &Path, address: &str, args: &[&str]) -> Self {
        let mut process = Command::new(program())
            .args(["serve", "--memory-only", "--http", address, "--token-file"])
            .arg(token_file)
            // the tests also change keys and read the cluster
            .arg("--admin-token-file")
            .arg(token_file)
            .args(args)
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut log = BufReader::new(process.stderr.take().unwrap()).lines().map_while(Result::ok);
        let line = log.find(|line| line.contains("listening")).expect("the daemon says where it listens");
        let field = |name: &str| Some(line.split_once(&format!("{name}=\""))?.1.split_once('"')?.0.to_owned());
        Self { process, url: format!("http://{}", field("http").unwrap()), seed: field("cluster") }
    }

    /// A client with a long timeout, for which a missing response is an error.
    pub fn client(&self) -> Client {
        Client::new(&self.url).unwrap().token(TOKEN).timeout(Duration::from_secs(30)).unavailable(Unavailable::Error)
    }

    /// Continues after [`Daemon::hang`].
    pub fn resume(&self) {
        assert!(Command::new("kill").args(["-CONT", &self.process.id().to_string()]).status().unwrap().success());
    }

    /// Lets the daemon stop, as a service manager does.
    pub fn stop(&self) {
        assert!(Command::new("kill").arg(self.process.id().to_string()).status().unwrap().success());
    }

    pub fn drain(&self) {
        self.ask("POST /v1/drain");
    }

    /// Sends a request without a body, like `GET /readyz`, and returns the whole response. That must have status 200.
    pub fn ask(&self, request: &str) -> String {
        let mut stream = TcpStream::connect(self.address()).unwrap();
        let headers = "host: localhost\r\nauthorization: Bearer secret\r\nconnection: close";
        write!(stream, "{request} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        response
    }

    pub fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    /// Stops the process, and waits until all of its threads have stopped.
    pub fn hang(&self) {
        let id = self.process.id().to_string();
        assert!(Command::new("kill").args(["-STOP", &id]).status().unwrap().success());
        let stands =
            |task: std::fs::DirEntry| std::fs::read_to_string(task.path().join("stat")).unwrap().contains(") T ");
        while !std::fs::read_dir(format!("/proc/{id}/task")).unwrap().all(|task| stands(task.unwrap())) {
            std::thread::yield_now();
        }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The tokens that the key `k` has left.
pub async fn left(client: &Client, limit: &str) -> i64 {
    client.check(&Check::new(limit, "k").cost(0)).await.unwrap().remaining
}

/// Waits until the key `k` has so many tokens left. That must happen before a lease of `jobs` expires.
pub async fn until_left(client: &Client, limit: &str, tokens: i64) {
    until(&format!("{tokens} are left"), async || left(client, limit).await == tokens).await;
}

/// Waits until `condition` holds.
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE, waiting).await.unwrap_or_else(|_| panic!("waited in vain until {what}"));
}
