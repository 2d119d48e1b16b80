//! Reads `[cluster]`, and checks that its values fit together.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use spillgate_core::limit::OnPartition;
use spillgate_core::time::Nanos;

use super::NamedFile;
use super::keys::known;
use super::limits::word;
use super::overrides::{ADVERTISE_FLAG, CLUSTER_LISTEN_FLAG, Overrides, SECRET_FILE_FLAG, SEED_FLAG};
use super::placed::Placed;
use super::section::Section;
use spillgate_toml::Place;

/// The default name of a cluster.
pub const CLUSTER_NAME_DEFAULT: &str = "spillgate";
/// The default address on which a node listens for other nodes.
pub const CLUSTER_LISTEN_DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), 8471);
/// The default time between gossip rounds.
pub const GOSSIP_INTERVAL_DEFAULT: Nanos = Nanos::from_millis(10);
/// The default time after which a silent peer is stale.
pub const STALE_AFTER_DEFAULT: Nanos = Nanos::from_millis(200);
/// The default time for which a silent peer stays a member.
pub const FORGET_AFTER_DEFAULT: Nanos = Nanos::from_secs(60);
/// The default time for which a starting node waits for the cluster.
pub const JOIN_TIMEOUT_DEFAULT: Nanos = Nanos::from_secs(5);
/// The default time for which it waits if its seeds name nodes that don't respond. Name servers cache the addresses of
/// nodes that were replaced, usually for 30 s.
const SEEDS_TIMEOUT_DEFAULT: Nanos = Nanos::from_secs(60);
/// How often a node sends a message even if it has nothing to report.
pub const KEEP_ALIVE: Nanos = spillgate_core::gossip::KEEP_ALIVE;
/// How many messages in a row may be lost before a peer is stale.
const STALE_FRAMES: u64 = 4;

/// This node's cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSection {
    /// The cluster's name. Nodes with different names don't connect.
    pub name: String,
    /// The UDP address for all traffic between nodes. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// The address at which other nodes reach this one, or `None` to derive it from `listen`. Never an unspecified
    /// address or port 0.
    pub advertise: Option<SocketAddr>,
    /// Nodes through which this node finds the others, as `host:port`. Names must be resolved repeatedly.
    pub seeds: Vec<String>,
    /// Proves that this node belongs to the cluster.
    pub credentials: CredentialFiles,
    /// The time between gossip rounds, 1 ms to 1 s.
    pub gossip_interval: Nanos,
    /// The time after which a silent peer is stale. At least 4 gossip intervals, and at least 4 times [`KEEP_ALIVE`].
    pub stale_after: Nanos,
    /// The time for which a silent peer stays a member. At least twice `stale_after`.
    pub forget_after: Nanos,
    /// The default of the limits that name none. Without it, each limit's kind and window decide.
    pub on_partition: Option<OnPartition>,
    /// How long a starting node waits for the cluster before it is ready without it. May be zero.
    pub join_timeout: Nanos,
    /// How long it waits if its seeds name nodes that don't respond. The key `join_timeout` sets both times.
    pub seeds_timeout: Nanos,
    /// Whether a node without data may then begin a cluster although most seeds are silent. `join_timeout` allows that.
    pub may_begin_alone: bool,
}

/// The files that prove that a node belongs to the cluster. They haven't been opened yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CredentialFiles {
    /// The cluster's secret.
    Secret(PathBuf),
    /// This node's own certificate.
    Tls {
        /// PEM file of the authorities.
        ca: PathBuf,
        /// PEM file of the certificate and its chain.
        cert: PathBuf,
        /// PEM file of the certificate's private key.
        key: PathBuf,
    },
}

/// Reads `[cluster]`. Returns `None` for a single node, and after reporting an error in the credentials.
pub(super) fn read_cluster(
    section: &Section<'_>,
    overrides: &Overrides,
    files: &mut Vec<NamedFile>,
) -> Option<ClusterSection> {
    if !section.is_present() && overrides.cluster_flag().is_none() {
        return None;
    }

    let credentials = read_credentials(section, overrides, files);
    let name = section.name("name").map_or_else(|| CLUSTER_NAME_DEFAULT.to_owned(), |n| n.value);
    let listen = or_file(overrides.cluster_listen, CLUSTER_LISTEN_FLAG, section.address("listen"));
    let advertise = or_file(overrides.advertise, ADVERTISE_FLAG, section.address("advertise"));
    if let Some(Placed { value, place }) = &advertise
        && (value.port() == 0 || value.ip().is_unspecified() || value.ip().is_multicast())
    {
        section.report(*place, &format!("advertise {value} must be one address and port that other nodes can dial"));
    }

    let given = section.seeds("seeds").map(|s| s.value);
    let seeds = if overrides.seeds.is_empty() { given.unwrap_or_default() } else { overrides.seeds.clone() };
    for error in overrides.seeds.iter().filter_map(|s| super::values::checked_seed(s).err()) {
        section.report(Place::Flag(SEED_FLAG), &error.to_string());
    }

    let times = read_times(section);
    let on_partition = word(section, "on_partition", OnPartition::ALL, OnPartition::as_str);
    let join_timeout = section.duration("join_timeout").map(|t| t.value);
    Some(ClusterSection {
        name,
        listen: listen.map_or(CLUSTER_LISTEN_DEFAULT, |l| l.value),
        advertise: advertise.map(|a| a.value),
        seeds,
        credentials: credentials?,
        gossip_interval: times.gossip_interval,
        stale_after: times.stale_after,
        forget_after: times.forget_after,
        on_partition: overrides.on_partition.or(on_partition),
        join_timeout: join_timeout.unwrap_or(JOIN_TIMEOUT_DEFAULT),
        seeds_timeout: join_timeout.unwrap_or(SEEDS_TIMEOUT_DEFAULT),
        may_begin_alone: join_timeout.is_some(),
    })
}

fn or_file<T>(flag_value: Option<T>, flag: &'static str, given: Option<Placed<T>>) -> Option<Placed<T>> {
    flag_value.map(|value| Placed::by_flag(value, flag)).or(given)
}

struct Times {
    gossip_interval: Nanos,
    stale_after: Nanos,
    forget_after: Nanos,
}

/// Reads the three times that depend on each other. A time that is invalid by itself isn't compared with the others.
fn read_times(section: &Section<'_>) -> Times {
    let read = |name: &str, default: Nanos| match section.duration(name) {
        None if section.has(name) => None,
        given => Some(given.map_or(default, |t| t.value)),
    };
    let gossip = read("gossip_interval", GOSSIP_INTERVAL_DEFAULT);
    let stale = read("stale_after", STALE_AFTER_DEFAULT);
    let forget = read("forget_after", FORGET_AFTER_DEFAULT);

    // Returns where to report a conflict: at the key that the file contains, or at `dependent` if it contains both or
    // none.
    let blamed = |dependent: &'static str, other: &'static str| {
        section.place(if section.has(dependent) || !section.has(other) { dependent } else { other })
    };
    if let (Some(gossip), Some(stale)) = (gossip, stale) {
        let least = gossip.max(KEEP_ALIVE).times(STALE_FRAMES);
        if stale < least {
            let text = format!(
                "stale_after {stale} must be at least {least}: {STALE_FRAMES} times the longer of gossip_interval \
                 ({gossip}) and the keep-alive of a quiet node ({KEEP_ALIVE}), or a peer without updates counts as \
                 silent"
            );
            section.report(blamed("stale_after", "gossip_interval"), &text);
        }
    }

    if let (Some(stale), Some(forget)) = (stale, forget)
        && forget < stale.times(2)
    {
        let least = stale.times(2);
        let text = format!(
            "forget_after {forget} must be at least {least}, twice stale_after ({stale}): a peer is silent \
             before it is forgotten"
        );
        section.report(blamed("forget_after", "stale_after"), &text);
    }

    Times {
        gossip_interval: gossip.unwrap_or(GOSSIP_INTERVAL_DEFAULT),
        stale_after: stale.unwrap_or(STALE_AFTER_DEFAULT),
        forget_after: forget.unwrap_or(FORGET_AFTER_DEFAULT),
    }
}

fn read_credentials(
    section: &Section<'_>,
    overrides: &Overrides,
    files: &mut Vec<NamedFile>,
) -> Option<CredentialFiles> {
    let secret = section.path("secret_file");
    let tls = section.table("tls");
    let tls_paths = tls.is_present().then(|| (tls.path("ca"), tls.path("cert"), tls.path("key")));

    if let Some(secret) = &overrides.secret_file {
        files.push(NamedFile::of(section, "secret_file", &Placed::by_flag(secret.clone(), SECRET_FILE_FLAG)));
        return Some(CredentialFiles::Secret(secret.clone()));
    }
    if section.has("secret_file") && section.has("tls") {
        let text = "tls and secret_file exclude each other: keep one of them";
        section.report(section.place(known!("tls")), text);
        return None;
    }

    if let Some(secret) = secret {
        files.push(NamedFile::of(section, "secret_file", &secret));
        return Some(CredentialFiles::Secret(secret.value));
    }
    if let Some((ca, cert, key)) = tls_paths {
        let ca = ca?;
        let cert = cert?;
        let key = key?;
        for (name, file) in [("ca", &ca), ("cert", &cert), ("key", &key)] {
            files.push(NamedFile::of(&tls, name, file));
        }
        return Some(CredentialFiles::Tls { ca: ca.value, cert: cert.value, key: key.value });
    }

    if !section.has("secret_file") && !section.has("tls") {
        let place = match overrides.cluster_flag() {
            Some(flag) if !section.is_present() => Place::Flag(flag),
            _ => section.place(known!("secret_file")),
        };
        let text = format!(
            "secret_file ({SECRET_FILE_FLAG}) or [cluster.tls] is missing: nodes must prove that they belong; \
             `spillgate secret > cluster.secret` makes one, the same file for every node"
        );
        section.report(place, &text);
    }
    None
}
