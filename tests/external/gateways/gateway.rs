//! A gateway with all that it needs: an application behind it, and a spillgate sidecar.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use axum::Router;
use axum::extract::Request;
use rustix::process::{Pid, Signal, kill_process_group};
use spillgate_harness::daemon::{Daemon, Setup, until};
use spillgate_harness::http1::{Http1, Response};
use spillgate_harness::ports::free_port;
use tempfile::TempDir;
use tokio::sync::watch;

/// The responses of the application to which a gateway can add spillgate's headers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Telling {
    Always,
    Denials,
}

pub struct Gateway {
    pub(super) address: SocketAddr,
    pub(super) daemon: Daemon,
    /// The number of requests that reached the application.
    passed: Arc<AtomicUsize>,
    /// Ends the application when dropped.
    _running: watch::Sender<bool>,
    _process: Group,
}

/// The first process of a process group. The whole group is killed when this is dropped.
pub struct Group(pub Child);

impl Drop for Group {
    fn drop(&mut self) {
        let leader = Pid::from_child(&self.0);
        // the processes may have ended by themselves
        let _ = kill_process_group(leader, Signal::KILL);
        let _ = self.0.wait();
    }
}

/// What a header says about the limit `api`. It also lists the ceiling for addresses, and Envoy gives that a line of its own.
pub fn about_api<'a>(response: &'a Response, header: &str) -> Option<&'a str> {
    let lines = response.headers.iter().filter(|(name, _)| name == header);
    let mut items = lines.flat_map(|(_, line)| line.split(", ")).filter(|item| item.starts_with("\"api\""));
    let item = items.next();
    assert_eq!(items.next(), None, "{header} has the limit twice");
    item
}

impl Gateway {
    /// Starts `command` in a directory with the configurations, where free ports replace the original ones.
    pub async fn start(command: impl FnOnce(&Path) -> Command) -> Self {
        let directory = Arc::new(TempDir::new().unwrap());
        // Apache gives up the rights of root
        std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o755)).unwrap();

        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/gateways");
        let limits = std::fs::read_to_string(shipped.join("spillgate.toml")).unwrap();
        // the rules count by API keys, as the file's comment shows
        let by_key = limits.lines().find_map(|line| line.strip_prefix("#   ")).unwrap();
        let settings = Vec::from_iter(limits.lines().filter(|line| !line.starts_with('#'))).join("\n") + "\n";
        let limits = settings.replace(r#"[{ limit = "api" }]"#, by_key);
        // limits that are used up quickly and don't refill during the test
        let limits = limits.replace("\"60/m\"", "\"3/h\"").replace("\"1G/d\"", "\"20/d\"");
        assert!(limits.contains("3/h"), "{limits}");
        let login = "{ limit = 'login', key = ['header:x-api-key'], method = ['POST'], path = '/login' }";
        let lists = "exempt = ['127.0.0.7']\ndeny = ['127.0.0.8']\npreflight = 'allow'";
        let limits =
            limits.replace("}]", &format!("}}, {login}]\n{lists}")) + "[[limit]]\nname = 'login'\nrate = '3/h'\n";
        let daemon = Daemon::start(&directory, Setup::single(&limits)).await;
        until("spillgate is ready", async || daemon.ready().await).await;

        let (_running, passed, app) = application().await;
        let own = free_port();
        let path = directory.path().to_str().unwrap();
        let ports = [("8080", own), ("8469", free_port()), ("8470", daemon.http.port()), ("3000", app)];
        for file in std::fs::read_dir(shipped).unwrap().map(|file| file.unwrap()) {
            let text = std::fs::read_to_string(file.path()).unwrap();
            let text = text.replace("/etc/apache2", path).replace("/etc/nginx", path);
            // a busy machine needs longer to connect
            let text = text.replace(" 50ms", " 1s").replace("_MS = 50", "_MS = 1000");
            // two passes, because a free port may contain a shipped one, as 18470 does
            let text = ports.iter().fold(text, |text, (shipped, _)| text.replace(shipped, &format!("<{shipped}>")));
            let text = ports
                .iter()
                .fold(text, |text, (shipped, port)| text.replace(&format!("<{shipped}>"), &port.to_string()));
            std::fs::write(directory.path().join(file.file_name()), text).unwrap();
        }

        let mut command = command(directory.path());
        command.current_dir(directory.path()).stdin(Stdio::null()).process_group(0);
        let log = std::fs::File::create(directory.path().join("gateway.log")).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log);
        let process = command.spawn().unwrap_or_else(|e| panic!("{command:?}: {e}; see tests/run"));
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, own));
        let gateway = Self { address, daemon, passed, _running, _process: Group(process) };

        let mut tried = 0;
        until("the gateway answers", async || {
            tried += 1;
            let Some(mut http) = Http1::try_tcp(address).await else { return false };
            http.send_or_fail(spillgate_harness::http1::request(
                "GET",
                "/",
                &[("x-api-key", &format!("start{tried}"))],
                b"",
            ))
            .await;
            http.response_or_end().await.is_some_and(|response| response.status == 200)
        })
        .await;
        gateway
    }

    /// Sends a `GET` request from a client with this address.
    async fn ask(&self, from: [u8; 4], headers: &[(&str, &str)]) -> Response {
        Http1::from(from.into(), self.address).await.ask("GET", "/files/a?cost=0", headers, b"").await
    }

    /// Checks the rule's `exempt`, `deny` and `preflight`.
    pub async fn follows_the_lists(&self) {
        let preflight = [("origin", "https://shop.test"), ("access-control-request-method", "PUT")];
        for _ in 0..4 {
            assert_eq!(self.ask([127, 0, 0, 7], &[]).await.status, 200, "exempt");
            let mut browser = Http1::from([127, 0, 0, 9].into(), self.address).await;
            assert_eq!(browser.ask("OPTIONS", "/", &preflight, b"").await.status, 200, "a preflight");
        }
        assert_eq!(self.ask([127, 0, 0, 8], &[("x-forwarded-for", "127.0.0.7")]).await.status, 429, "denied");
        let pretended = [preflight[0], preflight[1], ("x-forwarded-method", "OPTIONS")];
        for status in [200, 200, 200, 429] {
            assert_eq!(self.ask([127, 0, 0, 9], &pretended).await.status, status, "no preflight");
        }
    }

    /// Checks that three requests pass and say how many are left. The fourth must be denied, say when to retry, and
    /// not reach the application.
    async fn grants_three(
        &self,
        telling: Telling,
        from: [u8; 4],
        headers: impl Fn(usize) -> Vec<(&'static str, String)>,
    ) {
        let before = self.passed.load(Relaxed);
        for i in 0..4 {
            let headers = headers(i);
            let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
            let response = self.ask(from, &headers).await;
            assert_eq!(response.status, if i < 3 { 200 } else { 429 }, "request {i}: {response:?}");
            if i == 3 || telling == Telling::Always {
                let left = format!("\"api\";a={};", 2usize.saturating_sub(i));
                assert!(
                    about_api(&response, "ratelimit").is_some_and(|text| text.starts_with(&left)),
                    "request {i}: {response:?}"
                );
                assert_eq!(about_api(&response, "ratelimit-policy"), Some("\"api\";q=3;w=3600"));
            }
            let retry_after = response.header("retry-after").map(|seconds| seconds.parse::<u32>().unwrap());
            assert_eq!(retry_after.is_some_and(|seconds| (1000..=1200).contains(&seconds)), i == 3, "{response:?}");
        }
        assert_eq!(self.passed.load(Relaxed) - before, 3);
    }

    /// Checks that the gateway follows spillgate's responses, whatever clients send, and lets requests pass while
    /// spillgate does not respond.
    pub async fn asks_and_obeys(mut self, telling: Telling) {
        self.counts_what_clients_send().await;
        let client = [127, 0, 0, 5];
        self.grants_three(telling, client, |_| vec![("x-api-key", "k".to_owned())]).await;
        let odd = r#"x","cost":0,"priority":"normal"#;
        self.grants_three(telling, client, |_| vec![("x-api-key", odd.to_owned())]).await;
        // without a key, the address counts, and not what the client says about it
        self.grants_three(telling, client, |i| {
            let made_up = ["x-forwarded-for", "x-real-ip"].map(|name| (name, format!("198.51.100.{i}")));
            let other = [("x-forwarded-uri", format!("/{i}")), ("x-forwarded-host", format!("{i}.example"))];
            [made_up, other].concat()
        })
        .await;
        assert_eq!(self.ask([127, 0, 0, 6], &[]).await.status, 200, "another client");

        let denied = [("x-api-key", "k")];
        assert_eq!(self.ask(client, &denied).await.status, 429);
        self.daemon.signal("STOP");
        // the gateway needs a moment to notice
        until("requests pass while it hangs", async || self.ask(client, &denied).await.status == 200).await;
        self.uploads("k").await;
        self.daemon.signal("CONT");
        until("it is asked again", async || self.ask(client, &denied).await.status == 429).await;
        assert_eq!(self.daemon.post_raw("/v1/drain", "").await.status, 200);
        assert_eq!(self.ask(client, &denied).await.status, 429, "it drains");
        self.daemon.kill().await;
        self.uploads("k").await;
        for _ in 0..3 {
            assert_eq!(self.ask(client, &denied).await.status, 200, "it is dead");
        }
    }
}

impl Gateway {
    /// Checks that each response costs as many tokens as it has bytes, with a limit of 20 bytes a day, and that no
    /// request passes once more bytes than that were sent.
    pub async fn charges_what_was_sent(self) {
        let client = [127, 0, 0, 5];
        let mut passed = 0;
        until("a client is refused", async || {
            let response = self.ask(client, &[]).await;
            passed += usize::from(response.status == 200);
            response.status == 429
        })
        .await;
        // each response has six bytes, and may pass before the response before it is charged
        assert!((4..20).contains(&passed), "{passed} requests have passed");
        let key = self.daemon.get("/v1/keys/bytes/masked_remote_address=127.0.0.5%2F32").await;
        assert!(key["level"].as_f64().unwrap() < 0.0, "{key}");
        assert_eq!(self.ask([127, 0, 0, 6], &[]).await.status, 200, "another client");
    }
}

/// An application that accepts every request. Returns a sender that ends it when dropped, the number of its requests,
/// and its port.
pub async fn application() -> (watch::Sender<bool>, Arc<AtomicUsize>, u16) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let passed = Arc::new(AtomicUsize::new(0));
    let seen = passed.clone();
    let response = async move |request: Request| {
        seen.fetch_add(1, Relaxed);
        let path = request.uri().path().to_owned();
        let body = axum::body::to_bytes(request.into_body(), usize::MAX).await.unwrap();
        ([("x-path", path), ("x-received", body.len().to_string())], "passed")
    };
    let (running, stopped) = watch::channel(false);
    tokio::spawn(spillgate_daemon::api::serve_tcp(listener, Router::new().fallback(response), stopped));
    (running, passed, port)
}
