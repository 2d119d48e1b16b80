//! The keys of `[cluster]` and `[redis]`.

use spillgate_core::limit::OnPartition;
use spillgate_core::time::Nanos;

use crate::kinds::{Key, Kind, duration, key};

pub(super) const ON_PARTITION: Kind =
    Kind::Choice(&[OnPartition::Share.as_str(), OnPartition::Continue.as_str(), OnPartition::Deny.as_str()]);

pub(super) static CLUSTER: &[Key] = &[
    key("name", Kind::Name, "The cluster's name. Nodes with other names don't connect.").defaults_to("\"spillgate\""),
    key(
        "listen",
        Kind::Address,
        "UDP address for all traffic between nodes: membership, gossip and state transfer, all inside QUIC. [::] stands \
         for IPv4 and, if the machine has it, IPv6.",
    )
    .defaults_to("\"[::]:8471\""),
    key(
        "advertise",
        Kind::Address,
        "Address at which the other nodes reach this one. Default: the address of listen, or the machine's address \
         on the route to the seeds if listen is 0.0.0.0 or [::].",
    ),
    key(
        "seeds",
        Kind::Seeds,
        "Nodes through which this node finds the others, as host:port. One that responds is enough. Names are resolved \
         repeatedly. The list may contain the node itself, so that all nodes can have the same list. Empty for the \
         first node.",
    )
    .defaults_to("[]"),
    key(
        "secret_file",
        Kind::Path,
        "File with the cluster's secret, which is the same on every node. `spillgate secret` creates it. Either \
         secret_file or [cluster.tls] is required.",
    ),
    key(
        "tls",
        Kind::Table(TLS),
        "Certificates instead of a secret, one per node. They also keep a member from using another node's name.",
    ),
    key(
        "gossip_interval",
        duration(Nanos::from_millis(1), Nanos::SECOND),
        "How often a node sends gossip to the others. Requests for tokens don't wait for that.",
    )
    .defaults_to("\"10ms\""),
    key(
        "stale_after",
        duration(Nanos::from_millis(1), Nanos::from_secs(600)),
        "How long a peer may be silent before this node stops asking it for tokens. At least 200ms and 4 gossip \
         intervals.",
    )
    .defaults_to("\"200ms\""),
    key(
        "forget_after",
        duration(Nanos::SECOND, Nanos::from_secs(7 * 86_400)),
        "How long a peer may be silent before the others forget it, and divide all limits among themselves. At least \
         twice stale_after.",
    )
    .defaults_to("\"60s\""),
    key(
        "on_partition",
        ON_PARTITION,
        "The on_partition of all limits that name none, also of those that requests and Envoy's files define. It spares \
         strict, metered and concurrency limits. Default: continue, but share for a limit that takes more than an hour to \
         refill.",
    ),
    key(
        "join_timeout",
        duration(Nanos::ZERO, Nanos::from_secs(600)),
        "How long a starting node looks for a cluster before it begins one, even if it has no data and most seeds are \
         silent. Default: 5s, or 60s if a seed does not respond; a node without data then also needs a majority of its \
         seeds.",
    ),
];

static TLS: &[Key] = &[
    key("ca", Kind::Path, "PEM file of the authorities that sign the nodes' certificates.").required(),
    key(
        "cert",
        Kind::Path,
        "PEM file of this node's certificate and its chain. The node id and `spillgate` must be among its DNS names.",
    )
    .required(),
    key("key", Kind::Path, "PEM file of the certificate's private key.").required(),
];

pub(super) static REDIS: &[Key] = &[
    key(
        "url",
        Kind::Text,
        "Address of Redis: redis://host:port, rediss:// for TLS, or redis+unix:///path. A Redis Cluster is detected; \
         several of its nodes can be given, separated by commas. With Sentinels: \
         redis+sentinel://host:port,host:port/name, with the name of the primary.",
    )
    .required(),
    key(
        "mode",
        Kind::Choice(&["fallback", "always"]),
        "fallback: Redis decides while this node is cut off from the cluster. always: Redis decides every check.",
    )
    .defaults_to("\"fallback\""),
    key(
        "timeout",
        duration(Nanos::from_millis(1), Nanos::from_secs(10)),
        "How long a response may wait for Redis. After that, the node decides by itself, with its own share. While the \
         nodes flood Redis, a response may wait for 500ms, if that is longer.",
    )
    .defaults_to("\"20ms\""),
    key(
        "min_peers",
        Kind::Count { least: 1, most: 1023 },
        "With the mode fallback: the node counts as cut off while it has fewer live peers than this. Has no effect if \
         no other nodes are configured.",
    )
    .defaults_to("1"),
    key(
        "password_file",
        Kind::Path,
        "File with the password, so that url need not contain it. Default: the password in url.",
    ),
    key(
        "ca_file",
        Kind::Path,
        "PEM file of the authorities that sign the certificate of a rediss:// server. Default: the system's \
         authorities.",
    ),
    key(
        "cert_file",
        Kind::Path,
        "PEM file of a client certificate and its chain, for a rediss:// server that asks for one. Needs key_file. \
         Default: none.",
    ),
    key("key_file", Kind::Path, "PEM file of the client certificate's private key. Default: none."),
];

pub(super) static MEMCACHED: &[Key] = &[
    key(
        "servers",
        Kind::Servers,
        "The servers as host:port, in any order. The port may be left out if it is 11211. The names decide which server \
         has a key, so all nodes must write the same ones.",
    )
    .required(),
    key(
        "timeout",
        duration(Nanos::from_millis(1), Nanos::from_secs(10)),
        "How long a server may take for a response. After that, the node decides for that server's keys.",
    )
    .defaults_to("\"20ms\""),
    key("tls", Kind::Flag, "Whether to connect with TLS.").defaults_to("false"),
    key("ca_file", Kind::Path, "PEM file of the authorities that sign the servers' certificates. Default: the system's authorities."),
    key("cert_file", Kind::Path, "PEM file of a client certificate and its chain. Needs key_file. Default: none."),
    key("key_file", Kind::Path, "PEM file of the client certificate's private key. Default: none."),
];
