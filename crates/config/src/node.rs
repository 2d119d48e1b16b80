//! Reads `[node]`, `[http]` and `[resp]`, the settings of a single node.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use spillgate_core::lease::IDEMPOTENCY_KEYS_DEFAULT;
use spillgate_core::time::Nanos;

use super::keys::known;
use super::overrides::{HTTP_FLAG, NODE_ID_FLAG, Overrides, RESP_FLAG, TOKEN_FILE_FLAG};
use super::placed::Placed;
use super::section::Section;
use super::storage::read_storage;
use super::values::is_name;
use super::{HttpConfig, HttpTls, NamedFile, NodeConfig, RespConfig};
use spillgate_toml::{Place, Problem, decode};

/// The end of a warning about an access token of two kinds.
const ALL_RIGHTS: &str =
    "so applications may do everything, and protect_usage has no effect: give each kind its own token";
/// The default address of the HTTP API.
pub const HTTP_LISTEN_DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8470);
/// The default address of the Redis protocol, if it is on.
pub const RESP_LISTEN_DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8472);
/// The default number of keys that a node keeps.
pub const MAX_KEYS_DEFAULT: usize = 1_000_000;
/// The default time between snapshots.
pub const SNAPSHOT_INTERVAL_DEFAULT: Nanos = Nanos::from_secs(10);
/// The default time for which the journal keeps its rows.
const JOURNAL_RETENTION_DEFAULT: Nanos = Nanos::from_secs(7 * 86_400);
/// The longest path of a Unix socket, in bytes: the size of `sun_path` without the final NUL, on systems where it is
/// smallest.
const UNIX_PATH_BYTES_MAX: usize = 103;

/// Reads `[node]`.
pub(super) fn read_node(section: &Section<'_>, overrides: &Overrides, http: &HttpConfig) -> NodeConfig {
    let given = section.name("id");
    let id = match &overrides.node_id {
        Some(id) => Placed::by_flag(id.clone(), NODE_ID_FLAG),
        None => given.unwrap_or_else(|| Placed::by_default(host_name())),
    };
    // an invalid id in the file has already been reported, so the host name needs no error
    let unreported = id.place != Place::Unset || !section.has("id");
    if unreported && !is_name(&id.value) {
        let origin = if id.place == Place::Unset { "the host name, " } else { "" };
        let allowed = super::kinds::Kind::Name.expected();
        let text = format!("id {:?} ({origin}set by {NODE_ID_FLAG} or [node] id) must be {allowed}", id.value);
        section.report(id.place, &text);
    }

    let max_keys = section.count("max_keys").and_then(|n| usize::try_from(n.value).ok());
    let max_idempotency_keys = section.count("max_idempotency_keys").and_then(|n| usize::try_from(n.value).ok());
    let every = section.duration("snapshot_interval").map(|d| d.value);
    NodeConfig {
        id: id.value,
        max_keys: max_keys.unwrap_or(MAX_KEYS_DEFAULT),
        max_idempotency_keys: max_idempotency_keys.unwrap_or(IDEMPOTENCY_KEYS_DEFAULT),
        log_denials: section.flag("log_denials").is_some_and(|flag| flag.value),
        journal_retention: section.duration("journal_retention").map_or(JOURNAL_RETENTION_DEFAULT, |d| d.value),
        storage: read_storage(section, overrides, http),
        merges_data: overrides.merge_data,
        snapshot_interval: every.unwrap_or(SNAPSHOT_INTERVAL_DEFAULT),
    }
}

fn host_name() -> String {
    gethostname::gethostname().to_string_lossy().into_owned()
}

/// Reads `[http]`, and adds the files that it names to `files`. Also returns whether callers need a token or a
/// certificate.
pub(super) fn read_http(
    section: &Section<'_>,
    overrides: &Overrides,
    files: &mut Vec<NamedFile>,
) -> (HttpConfig, bool) {
    let unix = section.path("unix");
    if let Some(unix) = &unix {
        check_unix_path(section, unix);
    }
    let given = section.address("listen");
    let listen = match overrides.http {
        Some(listen) => Some(Placed::by_flag(listen, HTTP_FLAG)),
        None if section.has("listen") || section.has("unix") => given,
        None => Some(Placed::by_default(HTTP_LISTEN_DEFAULT)),
    };

    let mut token_file = |key: &str, flag: &'static str, by_flag: &Option<PathBuf>| {
        let given = section.path(key);
        let file = by_flag.clone().map(|path| Placed::by_flag(path, flag)).or(given)?;
        files.push(NamedFile::of(section, key, &file));
        Some(file)
    };
    let application = token_file("token_file", TOKEN_FILE_FLAG, &overrides.token_file);
    let admin = token_file("admin_token_file", "--admin-token-file", &overrides.admin_token_file);
    let read = token_file("read_token_file", "--read-token-file", &overrides.read_token_file);

    let tls = section.table("tls");
    // a key with a bad value has been reported already
    let is_named = section.has("token_file") || section.has("admin_token_file") || tls.has("client_ca");
    let is_guarded = is_named || application.is_some() || admin.is_some();
    match (&read, &listen) {
        _ if is_guarded => {}
        (Some(read), _) => {
            let text =
                format!("read_token_file needs token_file ({TOKEN_FILE_FLAG}): no access token could make a check");
            section.report(read.place, &text);
        }
        (None, Some(listen)) => check_loopback(section, listen, "token_file"),
        (None, None) => {}
    }

    let mut named = |key: &str| {
        let file = tls.path(key)?;
        files.push(NamedFile::of(&tls, key, &file));
        Some(file.value)
    };
    let cert = named("cert");
    let key = named("key");
    let client_ca = named("client_ca");

    let hosts =
        section.list("hosts", "a host name without a port, like \"limits.example\"", |item| host(item.as_str()?));
    let http = HttpConfig {
        listen: listen.map(|l| l.value),
        unix: unix.map(|u| u.value),
        token_file: application.map(|t| t.value),
        admin_token_file: admin.map(|t| t.value),
        read_token_file: read.map(|t| t.value),
        tls: cert.zip(key).map(|(cert, key)| HttpTls { cert, key, client_ca }),
        hosts: hosts.map(|hosts| hosts.value).unwrap_or_default(),
    };
    (http, is_guarded)
}

/// A host name in the form in which it is compared.
fn host(text: &str) -> Option<String> {
    let fits = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    fits.then(|| text.trim_end_matches('.').to_ascii_lowercase())
}

/// Reads `[resp]`. `is_guarded` tells whether callers need a token or a certificate. The flag turns the protocol on even
/// if the file has no `[resp]`.
pub(super) fn read_resp(section: &Section<'_>, overrides: &Overrides, is_guarded: bool) -> Option<RespConfig> {
    let given = section.address("listen");
    let listen = match overrides.resp {
        Some(listen) => Placed::by_flag(listen, RESP_FLAG),
        None if !section.is_present() => return None,
        None => given.unwrap_or_else(|| Placed::by_default(RESP_LISTEN_DEFAULT)),
    };
    if !is_guarded {
        check_loopback(section, &listen, "[http] token_file");
    }
    Some(RespConfig { listen: listen.value })
}

pub(super) fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

/// Reports an address that other machines can reach. The caller has checked that there is no token.
fn check_loopback(section: &Section<'_>, listen: &Placed<SocketAddr>, token_file: &str) {
    if is_loopback(listen.value) {
        return;
    }
    let address = listen.value;
    let port = listen.value.port();
    let text = format!(
        "listen {address} can be reached from other machines and needs {token_file} ({TOKEN_FILE_FLAG}); \
         or listen on 127.0.0.1:{port}"
    );
    section.report(listen.place, &text);
}

fn check_unix_path(section: &Section<'_>, unix: &Placed<PathBuf>) {
    let path: &Path = &unix.value;
    let bytes = path.as_os_str().len();
    if bytes > UNIX_PATH_BYTES_MAX {
        let text = format!("unix has {bytes} bytes, the path of a socket must have at most {UNIX_PATH_BYTES_MAX}");
        section.report(unix.place, &text);
    }
}

/// The files of applications and of administrators, without a leading `./`.
fn token_files(http: &HttpConfig) -> Option<(&Path, &Path)> {
    let files = [&http.token_file, &http.admin_token_file];
    let [one, other] = files.map(|file| file.as_deref().map(|path| path.strip_prefix(".").unwrap_or(path)));
    one.zip(other)
}

/// Warns if the applications' tokens and the administrators' come from one file.
pub(super) fn warn_of_one_token_file(root: &Section<'_>, http: &HttpConfig, warnings: &mut Vec<Problem>) {
    if token_files(http).is_some_and(|(one, other)| one == other) {
        let text = format!("token_file and admin_token_file are the same file, {ALL_RIGHTS}");
        warnings.push(Problem::new(root.place(known!("http")), text));
    }
}

/// Reads the two files of applications and administrators, and warns if they have a token in common.
pub(super) fn common_token_warning(http: &HttpConfig) -> Option<String> {
    let files = token_files(http).filter(|(one, other)| one != other)?;
    let text_of = |path| Some(decode(&std::fs::read(path).ok()?).ok()?.into_owned());
    let of_applications = text_of(files.0)?;
    let of_administrators = text_of(files.1)?;

    let known = BTreeSet::from_iter(of_administrators.split_whitespace());
    let has_common = of_applications.split_whitespace().any(|token| known.contains(token));
    has_common.then(|| format!("token_file and admin_token_file have a token in common, {ALL_RIGHTS}"))
}
