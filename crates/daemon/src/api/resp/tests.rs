//! Tests whole connections with a real driver, over streams in memory.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Poll};
use std::time::Duration;

use spillgate_core::gossip::Pace;
use spillgate_core::limit::{Algorithm, Limit, Limits, RuleSpec};
use spillgate_core::node::NodeConfig;
use spillgate_core::time::Nanos;
use spillgate_core::view::ReplicaId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadBuf, duplex};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

mod any_bytes;
mod central_store;
mod connections;
mod fixed_control;
mod increx;
mod transaction;

use self::fixed_control::FixedControl;
use super::*;
use crate as daemon;
use crate::api::{Access, AccessSettings};
use crate::control::Readiness;
use crate::driver::Driver;

const DEADLINE: Duration = Duration::from_secs(100);
pub(in crate::api) const TIMEOUTS: Timeouts = Timeouts {
    head: Duration::from_secs(10),
    idle: Duration::from_secs(600),
    stalled: Duration::from_secs(75),
    grace: Duration::from_millis(300),
};

fn resp(readiness: Readiness, token: Option<&str>) -> Arc<Resp> {
    resp_with(readiness, token, crate::api::HELD_MAX)
}

fn resp_with(readiness: Readiness, token: Option<&str>, held_max: usize) -> Arc<Resp> {
    Resp::new(api(readiness, token, held_max), Arc::default())
}

pub(in crate::api) fn command_names() -> impl Iterator<Item = &'static str> {
    about::COMMANDS.iter().map(|command| command.name)
}

/// The API behind every protocol, with a real driver.
pub(in crate::api) fn api(readiness: Readiness, token: Option<&str>, held_max: usize) -> Arc<Api> {
    let limit = |name: &str, rate: &str, burst| {
        let spec = RuleSpec { burst: Some(burst), ..RuleSpec::new(Algorithm::TokenBucket, rate.parse().unwrap()) };
        Limit::new(name, spec, &[]).unwrap()
    };
    let limits = Limits::new([limit("api", "1/h", 1000), limit("quick", "10/s", 1)]).unwrap();
    let times = [10, 200, 60_000].map(Nanos::from_millis);
    let config = NodeConfig {
        replica: ReplicaId { node: "a".into(), incarnation: 1 },
        hash_key: [1; 16],
        max_keys: 10_000,
        shards_max: 16,
        clustered: false,
        pace: Pace { interval: times[0], stale_after: times[1], forget_after: times[2] },
    };
    api_of(Driver::new(config, limits), readiness, token, held_max)
}

pub(in crate::api) fn api_of(driver: Driver, readiness: Readiness, token: Option<&str>, held_max: usize) -> Arc<Api> {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        let driver = driver.clone();
        runtime.spawn(async move { driver.run_urgent().await });
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, token.unwrap_or_default()).unwrap();
    let settings = AccessSettings { token_file: token.map(|_| file.path().to_owned()), ..AccessSettings::default() };
    let access = Arc::new(Access::read(settings).unwrap());
    let control = Arc::new(FixedControl { readiness, gateways: Arc::default() });
    Api::new(driver, control, access, Arc::default(), Arc::default(), held_max)
}

/// The client's side of a connection. A task serves the daemon's side.
struct Client {
    stream: DuplexStream,
    shutdown: watch::Sender<bool>,
    served: JoinHandle<()>,
    writes: Arc<AtomicUsize>,
}

impl Client {
    fn of(resp: &Arc<Resp>) -> Self {
        let (stream, other) = duplex(1 << 20);
        let (shutdown, seen) = watch::channel(false);
        let writes = Arc::default();
        let counted = Counted { stream: other, writes: Arc::clone(&writes) };
        let served = tokio::spawn(resp.clone().serve(counted, Remote::default(), seen, TIMEOUTS));
        Self { stream, shutdown, served, writes }
    }

    fn new() -> Self {
        Self::of(&resp(Readiness::Ready, None))
    }

    async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).await.unwrap();
    }

    /// Reads as many bytes as `replies` has, and compares them.
    async fn expect(&mut self, replies: &str) {
        let mut seen = vec![0; replies.len()];
        let read = timeout(DEADLINE, self.stream.read_exact(&mut seen)).await;
        let seen = String::from_utf8_lossy(&seen);
        read.unwrap_or_else(|_| panic!("only {seen:?} came")).unwrap();
        assert_eq!(seen, replies);
    }

    /// Reads until the text ends with `end`, and returns all of it.
    async fn until(&mut self, end: &str) -> String {
        let mut seen = Vec::new();
        while !seen.ends_with(end.as_bytes()) {
            let byte = timeout(DEADLINE, self.stream.read_u8()).await;
            seen.push(byte.unwrap_or_else(|_| panic!("only {:?} came", String::from_utf8_lossy(&seen))).unwrap());
        }
        String::from_utf8(seen).unwrap()
    }

    async fn ask(&mut self, command: &str, replies: &str) {
        self.send(format!("{command}\r\n")).await;
        self.expect(replies).await;
    }

    /// Reads until the daemon closes the connection.
    async fn rest(&mut self) -> String {
        let mut rest = String::new();
        timeout(DEADLINE, self.stream.read_to_string(&mut rest)).await.expect("still open").unwrap();
        rest
    }

    /// Waits until the task that serves the connection has ended.
    async fn ended(self) {
        timeout(DEADLINE, self.served).await.expect("still served").unwrap();
    }
}

/// Counts the writes to a stream.
struct Counted {
    stream: DuplexStream,
    writes: Arc<AtomicUsize>,
}

impl AsyncRead for Counted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Counted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<std::io::Result<usize>> {
        self.writes.fetch_add(1, SeqCst);
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[tokio::test]
async fn cl_throttle_replies_as_redis_cell_does() {
    let mut client = Client::new();
    // the capacity is the burst plus one; a token comes every two hours
    client.ask("CL.THROTTLE k 2 1 7200", "*5\r\n:0\r\n:3\r\n:2\r\n:-1\r\n:7200\r\n").await;
    client.ask("cl.throttle k 2 1 7200 2", "*5\r\n:0\r\n:3\r\n:0\r\n:-1\r\n:21600\r\n").await;
    client.ask("CL.THROTTLE k 2 1 7200", "*5\r\n:1\r\n:3\r\n:0\r\n:7200\r\n:21600\r\n").await;
    // a cost of 0 takes nothing, and a cost above the capacity is never granted
    client.ask("CL.THROTTLE k 2 1 7200 0", "*5\r\n:0\r\n:3\r\n:0\r\n:-1\r\n:21600\r\n").await;
    client.ask("CL.THROTTLE k 2 1 7200 4", "*5\r\n:1\r\n:3\r\n:0\r\n:-1\r\n:21600\r\n").await;
    client.ask("CL.THROTTLE other 0 1 1", "*5\r\n:0\r\n:1\r\n:0\r\n:-1\r\n:1\r\n").await;
}

/// Users of redis-cell do this, although redis-cell doesn't document it.
#[tokio::test]
async fn a_negative_quantity_gives_tokens_back() {
    let resp = resp(Readiness::Ready, None);
    let mut client = Client::of(&resp);
    client.ask("CL.THROTTLE k 2 1 7200 3", "*5\r\n:0\r\n:3\r\n:0\r\n:-1\r\n:21600\r\n").await;
    client.ask("CL.THROTTLE k 2 1 7200 -2", "*5\r\n:0\r\n:3\r\n:2\r\n:-1\r\n:7200\r\n").await;
    // no more than were taken
    client.ask("CL.THROTTLE k 2 1 7200 -1000000000", "*5\r\n:0\r\n:3\r\n:3\r\n:-1\r\n:0\r\n").await;
    client.ask("CL.THROTTLE k 2 1 7200 -1000000001", "-ERR quantity \"-1000000001\" must be").await;
    client.until("\r\n").await;
    // throttlecrab rejects negative quantities
    client.ask("THROTTLE k 2 1 7200 -1", "-ERR quantity \"-1\" must be").await;
}

#[tokio::test]
async fn throttle_replies_as_throttlecrab_does() {
    let mut client = Client::new();
    client.ask("THROTTLE k 3 1 7200", "*5\r\n:1\r\n:3\r\n:2\r\n:7200\r\n:0\r\n").await;
    client.ask("THROTTLE k 3 1 7200 2", "*5\r\n:1\r\n:3\r\n:0\r\n:21600\r\n:0\r\n").await;
    client.ask("THROTTLE k 3 1 7200", "*5\r\n:0\r\n:3\r\n:0\r\n:21600\r\n:7200\r\n").await;
    client.ask("THROTTLE k 3 1 7200 4", "*5\r\n:0\r\n:3\r\n:0\r\n:21600\r\n:-1\r\n").await;
    // the two commands count separately
    client.ask("CL.THROTTLE k 2 1 7200", "*5\r\n:0\r\n:3\r\n:2\r\n:-1\r\n:7200\r\n").await;
}

#[tokio::test]
async fn spillgate_check_replies_with_the_fields_of_the_http_response() {
    let mut client = Client::new();
    let two = "*20\r\n$7\r\nallowed\r\n:1\r\n$5\r\nlimit\r\n$3\r\napi\r\n$3\r\nkey\r\n$1\r\nk\r\n$4\r\ncost\r\n:5\r\n\
               $8\r\ncapacity\r\n:1000\r\n$9\r\nremaining\r\n:995\r\n$14\r\nretry_after_ms\r\n:0\r\n\
               $14\r\nreset_after_ms\r\n:18000000\r\n$8\r\ndelay_ms\r\n:0\r\n$6\r\nreason\r\n$-1\r\n";
    client.ask("SPILLGATE.CHECK api k 5", two).await;

    client.send("HELLO 3\r\n").await;
    client.until("modules\r\n*0\r\n").await;
    let resp3 = "%10\r\n$7\r\nallowed\r\n#t\r\n$5\r\nlimit\r\n$3\r\napi\r\n$3\r\nkey\r\n$3\r\nnew\r\n$4\r\ncost\r\n:0\r\n\
                 $8\r\ncapacity\r\n:1000\r\n$9\r\nremaining\r\n:1000\r\n$14\r\nretry_after_ms\r\n:0\r\n\
                 $14\r\nreset_after_ms\r\n:0\r\n$8\r\ndelay_ms\r\n:0\r\n$6\r\nreason\r\n_\r\n";
    client.ask("SPILLGATE.CHECK api new 0", resp3).await;

    // without tokens, a check of cost 0 says when the next token comes
    client.ask("SPILLGATE.CHECK api new 1000", "%10\r\n").await;
    client.until("reason\r\n_\r\n").await;
    client.send("SPILLGATE.CHECK api new 0\r\n").await;
    let peek = client.until("reason\r\n_\r\n").await;
    let next = peek.split("retry_after_ms\r\n:").nth(1).unwrap().split('\r').next().unwrap();
    assert!((1..=3_600_000).contains(&next.parse::<u64>().unwrap()), "{peek}");

    for (command, error) in [
        ("SPILLGATE.CHECK apii k", "-ERR unknown limit \"apii\"; known are api, quick\r\n"),
        (
            "SPILLGATE.CHECK api k 1001",
            "-ERR cost 1001 is above the capacity 1000 of limit \"api\": it can never be granted; ask for less, or raise the limit's burst\r\n",
        ),
    ] {
        client.ask(command, error).await;
    }
}

#[tokio::test]
async fn invalid_requests_get_an_error_and_change_nothing() {
    let mut client = Client::new();
    for (command, part) in [
        ("CL.THROTTLE k 2 1", "wrong number of arguments; send CL.THROTTLE key max_burst count period [quantity]"),
        ("CL.THROTTLE k 2 1 60 1 1", "wrong number of arguments"),
        ("CL.THROTTLE k -1 1 60", "max_burst \"-1\" must be a whole number"),
        ("CL.THROTTLE k 1e3 1 60", "max_burst \"1e3\""),
        ("CL.THROTTLE k 2 0 60", "must give from 1"),
        ("CL.THROTTLE k 2 1 0", "must be from 1ms to 36500d"),
        ("CL.THROTTLE k 18446744073709551615 1 60", "burst 18446744073709551615 must be from 1 to"),
        ("THROTTLE k 0 1 60", "burst 0 must be from 1"),
        ("THROTTLE k 2 1 60 1000000001", "quantity \"1000000001\" must be a whole number from 0 to 1000000000"),
        ("SPILLGATE.CHECK api", "wrong number of arguments; send SPILLGATE.CHECK limit key"),
        ("SPILLGATE.CHECK api k one", "cost \"one\" must be a whole number"),
        ("SPILLGATE.CHECK api k 1 2", "\"2\" has no meaning there"),
        ("SPILLGATE.CHECK api k WAIT", "\"WAIT\" has no meaning there"),
        ("SPILLGATE.CHECK api k WAIT 60001", "WAIT \"60001\" must be a whole number from 0 to 60000"),
        ("ECHO", "wrong number of arguments for 'echo' command"),
        ("SELECT 1", "DB index is out of range"),
        ("AUTH x", "without any access token configured"),
        ("HELLO 4", "unsupported protocol version"),
        ("HELLO 3 SETNAME", "syntax error in HELLO"),
        ("CLIENT KILL", "unknown subcommand"),
        ("SET a b", "unknown command 'SET'; there are CL.THROTTLE"),
        ("A.NAME.LONGER.THAN.ANY.COMMAND", "unknown command 'A.NAME.LONGER.THAN.ANY.COMMAND'"),
    ] {
        client.send(format!("{command}\r\nPING\r\n")).await;
        let seen = client.until("+PONG\r\n").await;
        assert!(seen.starts_with('-') && seen.contains(part) && seen.matches("\r\n").count() == 2, "{command}: {seen}");
    }

    let long = "k".repeat(1025);
    client.send(format!("*3\r\n$15\r\nSPILLGATE.CHECK\r\n$3\r\napi\r\n$1025\r\n{long}\r\n")).await;
    client.expect("-ERR the key has 1025 bytes, it must have 1 to 1024\r\n").await;
    client.send("*3\r\n$15\r\nSPILLGATE.CHECK\r\n$3\r\napi\r\n$1\r\n\u{7f}\r\n").await;
    client.expect("*20\r\n$7\r\nallowed\r\n:1\r\n").await;
}

#[tokio::test]
async fn a_drained_node_decides_a_check_and_then_closes_the_connection() {
    let mut client = Client::of(&resp(Readiness::Draining, None));
    client.ask("PING", "+PONG\r\n").await;
    client.ask("CL.THROTTLE k 2 1 60", "*5\r\n:0\r\n:3\r\n:2\r\n:-1\r\n:60\r\n").await;
    assert_eq!(client.rest().await, "");
}

#[tokio::test]
async fn typed_text_in_quotes_is_one_argument() {
    let mut client = Client::new();
    let reply =
        "*20\r\n$7\r\nallowed\r\n:1\r\n$5\r\nlimit\r\n$3\r\napi\r\n$3\r\nkey\r\n$5\r\na key\r\n$4\r\ncost\r\n:1\r\n";
    client.ask("SPILLGATE.CHECK api \"a key\" 1", reply).await;
    client.until("$6\r\nreason\r\n$-1\r\n").await;
    // quotes must not confuse the search for the connection's latest rule
    client
        .ask("THROTTLE k '2' 1 3600\r\nTHROTTLE k 2 '1' 3600", "*5\r\n:1\r\n:2\r\n:1\r\n:3600\r\n:0\r\n*5\r\n:1\r\n")
        .await;
    client.until(":0\r\n:7200\r\n:0\r\n").await;
    client.send("PING\r\nSPILLGATE.CHECK api \"a key 1\r\nPING\r\n").await;
    assert_eq!(client.rest().await, "+PONG\r\n-ERR Protocol error: unbalanced quotes in request\r\n");
}

/// The only limit is the length of a command: libraries and operators build names from hosts, pods and versions.
#[tokio::test]
async fn a_client_may_have_a_long_name() {
    let mut client = Client::new();
    let name = "n".repeat(15_000);
    client.ask(&format!("CLIENT SETNAME {name}\r\nCLIENT GETNAME"), &format!("+OK\r\n$15000\r\n{name}\r\n")).await;
    let name = "pod/".repeat(100);
    client.ask(&format!("HELLO 3 SETNAME {name}"), "%7\r\n").await;
    client.until("modules\r\n*0\r\n").await;
    client.ask("CLIENT GETNAME", &format!("$400\r\n{name}\r\n")).await;
    client.ask("CLIENT SETNAME 'a name'", "-ERR a client's name is of visible ASCII, without spaces\r\n").await;
}

/// A client that closes only its sending side, as `nc -N` does, still gets its replies.
#[tokio::test]
async fn commands_sent_before_eof_get_replies() {
    let mut client = Client::new();
    client.send("SPILLGATE.CHECK quick k\r\nSPILLGATE.CHECK quick k WAIT 60000\r\nPING\r\n").await;
    client.stream.shutdown().await.unwrap();
    let rest = client.rest().await;
    assert!(rest.contains("over_limit") && rest.ends_with("+PONG\r\n"), "{rest}");
    client.ended().await;
}

#[tokio::test]
async fn a_key_may_be_any_text_but_not_any_bytes() {
    let mut client = Client::new();
    client.send(b"*3\r\n$15\r\nSPILLGATE.CHECK\r\n$3\r\napi\r\n$2\r\n\xff\xfe\r\n").await;
    client.expect("-ERR key \"\u{fffd}\u{fffd}\" is not UTF-8").await;
}
