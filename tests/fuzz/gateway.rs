//! The target for a whole connection of HTTP/1. Its requests pass between the three parsers: the fast path for checks,
//! the one for gateways, and hyper.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use spillgate_config::{Config, Overrides};
use spillgate_daemon::api::{Http, Protocol as _, Remote, Timeouts};
use spillgate_gateways::Gateways;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;

/// `web` reads all parts of a request. It takes no tokens, so that a response depends only on its request.
const CONFIG: &str = "
[[rule]]
name = 'web'
trusted_proxies = ['10.0.0.0/8']
client_header = 'cf-connecting-ip'
deny = ['192.0.2.66']
deny_body = 'no'
cors_origins = ['https://app.example']
limits = [
  { limit = 'api', cost = 0, key = ['query:k', 'cookie:sid', ['host', 'method', 'path']], priority = 'header:x-tier' },
  { limit = 'fixed', cost = 0, ipv4_prefix = 24, when = { 'header:a' = '*b*' }, unless = { path = '/static/*' } },
]
[[rule]]
name = 'closed'
deny = ['0.0.0.0/0', '::/0']
deny_status = 418
limits = [{ limit = 'api' }]
";
const CHECK: &[u8] =
    b"POST /v1/check HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\ncontent-length: 34\r\n\r\n\
    {\"limit\":\"api\",\"key\":\"k\",\"cost\":0}";
const VALID_VISIT: &[u8] = b"GET /v1/allow/closed HTTP/1.1\r\nhost: x\r\n\r\n";
const FOR_HYPER: &[u8] = b"GET /v1/nowhere HTTP/1.1\r\nhost: x\r\n\r\n";

pub static RULES: LazyLock<Arc<Gateways>> = LazyLock::new(|| {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, CONFIG).expect("there is room");
    Arc::new(Config::load(Some(file.path()), &Overrides::default()).expect("it is valid").gateways)
});

/// Sends the bytes as a whole connection, and also as the parts of a request that a visitor chooses.
pub fn gateway(bytes: &[u8]) -> String {
    super::SERVER.with_borrow_mut(|server| {
        let (runtime, http) = server.get_or_insert_with(super::server_of_its_own);
        let read_bytes = [1 + bytes.len() / 40, 61, 64 << 10][bytes.len() % 3];

        // No visitor gets past a denial, or confuses the parser of a later request.
        let text: Vec<u8> = bytes.iter().copied().filter(|byte| !b"\r\n".contains(byte)).take(8192).collect();
        let visit =
            [b"GET /v1/allow/closed/", &text[..], b" HTTP/1.1\r\nx-forwarded-for: ", &text, b"\r\n\r\n"].concat();
        // hyper keeps a connection if the head of its request arrives in pieces, and accepts only valid requests
        let is_one_read = read_bytes > 4096 && visit.len() < 600;
        let later = if is_one_read { &visit } else { VALID_VISIT };
        let requests = [CHECK, &visit, &visit, FOR_HYPER, later, CHECK, later].concat();
        let responses = runtime.block_on(exchange(http, &requests, read_bytes));
        assert_eq!(
            statuses(&responses),
            ["200", "418", "418", "404", "418", "200", "418"],
            "{}",
            responses.escape_ascii()
        );

        let responses = runtime.block_on(exchange(http, bytes, read_bytes));
        let mut statuses = statuses(&responses);
        assert!(!statuses.iter().any(|status| status == "500"), "{}", responses.escape_ascii());
        statuses.truncate(4);
        statuses.join(" ")
    })
}

/// Returns all that the server sends. It gets at most `read_bytes` with each read.
async fn exchange(http: &Arc<Http>, requests: &[u8], read_bytes: usize) -> Vec<u8> {
    let (client, stream) = tokio::io::duplex(read_bytes);
    let (mut from, mut to) = tokio::io::split(client);
    let (_running, shutdown) = watch::channel(false);
    let send = async {
        // the server may close the connection before it has read everything
        let _ = to.write_all(requests).await;
        let _ = to.shutdown().await;
    };

    let mut responses = Vec::new();
    let served = http.clone().serve(stream, Remote::default(), shutdown, Timeouts::default());
    let all = async { tokio::join!(served, send, from.read_to_end(&mut responses)).2 };
    tokio::time::timeout(Duration::from_secs(20), all).await.expect("in time").expect("memory does not fail");
    responses
}

fn statuses(responses: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(responses);
    let heads = text.split("HTTP/1.1 ").skip(1).filter(|rest| rest.contains("\r\n"));
    heads.map(|head| head.chars().take(3).collect()).collect()
}
