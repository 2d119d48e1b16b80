//! Every key of the configuration file, with its type, default and meaning. The parser and the JSON Schema both use
//! this table.

use spillgate_core::limit::{Accuracy, Algorithm, CAPACITY_MAX, CONCURRENCY_MAX, COST_MAX, LEASE_TTL_MAX, OnPartition};
use spillgate_core::rate::{PERIOD_MAX, PERIOD_MIN};
use spillgate_core::time::Nanos;

use super::kinds::{Key, Kind, duration, key};
use crate::gateways::{EnvoyHeaders, Unavailable};

/// The smallest value of `max_keys`.
pub(super) const MAX_KEYS_LEAST: u64 = 1_000;
/// The largest value of `max_keys`. No machine has the memory for more keys.
pub(super) const MAX_KEYS_MOST: u64 = 1_000_000_000;

const SECOND: u64 = 1;
const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// The keys of the whole file.
pub(super) static ROOT: &[Key] = &[
    key("node", Kind::Table(NODE), "This node."),
    key("http", Kind::Table(HTTP), "The HTTP API."),
    key("resp", Kind::Table(RESP), "The Redis protocol. If the table is absent, it is off."),
    key("cluster", Kind::Table(CLUSTER), "The other nodes. If the table is absent, the node is on its own."),
    key("redis", Kind::Table(REDIS), "A central Redis that decides when the cluster can't, or always. Default: none."),
    key("limit", Kind::Tables(LIMIT), "A named limit, one [[limit]] each."),
    key("envoy", Kind::Table(ENVOY), "Envoy's rate limit service. It has the address of the HTTP API."),
    key("rule", Kind::Tables(RULE), "A rule that gateways use by its name, at /v1/allow/NAME, one [[rule]] each."),
];

static REDIS: &[Key] = &[
    key(
        "url",
        Kind::Text,
        "Address of Redis: redis://host:port, rediss:// for TLS, or redis+unix:///path. A Redis Cluster is detected; \
         several of its nodes can be given, separated by commas.",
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
        "How long a response may wait for Redis. After that, the node decides by itself, with its own share.",
    )
    .defaults_to("\"20ms\""),
    key(
        "min_peers",
        Kind::Count { least: 1, most: 1023 },
        "fallback: the node counts as cut off while it has fewer live peers than this. Has no effect if no other nodes \
         are configured.",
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
];

static NODE: &[Key] = &[
    key(
        "id",
        Kind::Name,
        "The node's name, which is unique in the cluster and the same after a restart. Default: the host name.",
    ),
    key(
        "max_keys",
        Kind::Count { least: MAX_KEYS_LEAST, most: MAX_KEYS_MOST },
        "How many keys are kept at the same time. This bounds the memory: a key takes a few hundred bytes. When the \
         table is full, the fullest buckets are forgotten first.",
    )
    .defaults_to("1_000_000"),
    key(
        "data_dir",
        Kind::Path,
        "Directory for snapshots and for limits that were set over the API, so that both survive a restart of the \
         whole cluster. It is created if it is missing. Each node needs its own. Default: nothing survives a restart.",
    ),
    key(
        "snapshot_interval",
        duration(Nanos::from_millis(100), Nanos::from_secs(HOUR)),
        "How often a snapshot is written to data_dir, if the counts have changed. If all nodes crash, they forget what \
         was granted since the last snapshot. A snapshot is also written at shutdown.",
    )
    .defaults_to("\"10s\""),
];

static HTTP: &[Key] = &[
    key(
        "listen",
        Kind::Address,
        "TCP address of the HTTP API. An address that other machines can reach needs token_file. If unix is set and \
         listen is not, the API is not available over TCP.",
    )
    .defaults_to("\"127.0.0.1:8470\""),
    key(
        "unix",
        Kind::Path,
        "Path of a Unix socket with the same API, in addition to listen or instead of it. It is cheaper than TCP. \
         Default: none.",
    ),
    key(
        "token_file",
        Kind::Path,
        "File with the bearer tokens of applications, one a line. They may do everything, unless admin_token_file is \
         set: then checks, charges, refunds, resets and leases. Default: none is required.",
    ),
    key("admin_token_file", Kind::Path, "File with the tokens that may do everything, one a line. Default: none."),
    key(
        "read_token_file",
        Kind::Path,
        "File with the tokens that may only read, one a line: metrics, dashboard and status. Default: none.",
    ),
    key(
        "hosts",
        Kind::Hosts,
        "Names under which browsers may reach a node without tokens. Default: only addresses and localhost.",
    ),
    key("tls", Kind::Table(HTTP_TLS), "TLS on listen, and on the port of the Redis protocol. Default: none."),
];

static HTTP_TLS: &[Key] = &[
    key("cert", Kind::Path, "PEM file of the certificate and its chain.").required(),
    key("key", Kind::Path, "PEM file of the certificate's private key.").required(),
    key(
        "client_ca",
        Kind::Path,
        "PEM file of authorities. A client certificate that they have signed stands for the application's token. \
         Default: none.",
    ),
];

static RESP: &[Key] = &[key(
    "listen",
    Kind::Address,
    "TCP address of the Redis protocol. If [http] has a token_file, clients must send its token with AUTH. An address \
     that other machines can reach needs this token.",
)
.defaults_to("\"127.0.0.1:8472\"")];

static CLUSTER: &[Key] = &[
    key("name", Kind::Name, "The cluster's name. Nodes with other names don't connect.").defaults_to("\"spillgate\""),
    key(
        "listen",
        Kind::Address,
        "UDP address for all traffic between nodes: membership, gossip and state transfer, all inside QUIC.",
    )
    .defaults_to("\"0.0.0.0:8471\""),
    key(
        "advertise",
        Kind::Address,
        "Address at which the other nodes reach this one. Default: the address of listen, or the machine's outgoing \
         address if listen is unspecified.",
    ),
    key(
        "seeds",
        Kind::Seeds,
        "Nodes through which this node finds the others, as host:port. One that answers is enough. Names are resolved \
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
        duration(Nanos::from_millis(1), Nanos::from_secs(SECOND)),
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
        duration(Nanos::from_secs(SECOND), Nanos::from_secs(7 * DAY)),
        "How long a peer may be silent before the others take over its share of the limits. At least twice \
         stale_after.",
    )
    .defaults_to("\"60s\""),
    key(
        "join_timeout",
        duration(Nanos::ZERO, Nanos::from_secs(600)),
        "How long a starting node looks for a cluster before it begins one. Default: 60s if its seeds name other nodes \
         that don't answer, else 5s.",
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

static LIMIT: &[Key] = &[
    key("name", Kind::Text, "The name that requests use: 1 to 128 letters, digits, '-', '_', '.' or ':'.").required(),
    key(
        "algorithm",
        Kind::Choice(&[
            Algorithm::TokenBucket.as_str(),
            Algorithm::LeakyBucket.as_str(),
            Algorithm::FixedWindow.as_str(),
            Algorithm::SlidingWindow.as_str(),
            Algorithm::ExpiringCounter.as_str(),
            Algorithm::CalendarWindow.as_str(),
        ]),
        "How tokens are counted. token-bucket: bursts, then the rate. leaky-bucket: an even flow, for which requests \
         may have to wait. fixed-window: a number of tokens per window of the clock. sliding-window: the same, but \
         without a jump at the window's edge. expiring-counter: a number of tokens in a window that begins with \
         a key's first request. calendar-window: a number of tokens per day, week, month, quarter or year of a time \
         zone; the default for a rate with months, quarters or years.",
    )
    .defaults_to("\"token-bucket\""),
    key(
        "rate",
        Kind::Rate,
        "Tokens per period, like \"100/s\" or \"5 per 15 minutes\". Units: ms, s, m, h, d, w, month, quarter, year; \
         k, M and G multiply. \"0/s\" grants nothing, \"unlimited\" everything. The period is also the window's length. \
         Fixed windows are counted from the Unix epoch, so one of 7d starts on a Thursday at 00:00 UTC. \
         A limit needs a rate or a concurrency.",
    ),
    key(
        "concurrency",
        Kind::Count { least: 0, most: CONCURRENCY_MAX },
        "Instead of a rate: how many tokens leases may hold at once. Such a limit has no algorithm, burst or reserve.",
    ),
    key(
        "lease_ttl",
        duration(Nanos::from_millis(100), LEASE_TTL_MAX),
        "The default and the longest life of a lease without a renewal.",
    )
    .defaults_to("\"60s\""),
    key(
        "burst",
        Kind::Count { least: 1, most: CAPACITY_MAX },
        "How many tokens a full bucket holds. Not for windows. Default: the tokens of one period, for example 60 for \
         \"60/m\".",
    ),
    key(
        "accuracy",
        Kind::Choice(&[
            Accuracy::Strict.as_str(),
            Accuracy::Bounded { max_overshoot: 1.0 }.as_str(),
            Accuracy::Gossip.as_str(),
        ]),
        "strict: never more than the limit in the whole cluster. bounded: the same while peers answer in time, \
         otherwise at most max_overshoot more. gossip: every node counts by itself and learns the other nodes' counts \
         later.",
    )
    .defaults_to("\"bounded\""),
    key(
        "max_overshoot",
        Kind::Fraction { above_zero: true },
        "How much bounded may grant beyond the limit, as a fraction of its capacity.",
    )
    .defaults_to("\"5%\""),
    key(
        "confirm_wait",
        duration(Nanos::ZERO, Nanos::from_secs(10)),
        "How long a response may wait for tokens from other nodes when this node has too few. \"0s\": never. With a \
         concurrency, the default is 500ms.",
    )
    .defaults_to("\"20ms\""),
    key(
        "on_partition",
        Kind::Choice(&[OnPartition::Share.as_str(), OnPartition::Continue.as_str(), OnPartition::Deny.as_str()]),
        "While peers are silent: share continues with this node's share, continue takes the whole limit once the peers \
         count as dead, deny refuses.",
    )
    .defaults_to("\"share\""),
    key(
        "enforce",
        Kind::Flag,
        "false is a dry run: everything is allowed, and requests that would have been refused are counted.",
    )
    .defaults_to("true"),
    key("secret", Kind::Flag, "true: the limit's keys are secrets. Lists and logs show only their ends.")
        .defaults_to("false"),
    key(
        "max_delay",
        duration(Nanos::from_millis(1), Nanos::from_secs(HOUR)),
        "leaky-bucket: how long a request may be asked to wait. Default: the time in which a full bucket drains. Other \
         algorithms never delay requests.",
    ),
    key(
        "reserve",
        Kind::Fractions,
        "Priorities that may not take the last part of the capacity: { low = 0.2 } leaves 20 % to the others. Requests \
         of priority normal are never held back.",
    ),
    key(
        "timezone",
        Kind::Text,
        "calendar-window: the IANA name of the time zone, like \"Europe/Berlin\". Default: UTC.",
    ),
    key(
        "starts",
        Kind::Text,
        "calendar-window: the local time at which any one period starts, like \"2026-01-31T00:00\". Default: midnight on \
         January 1, the 1st of a month, or a Monday.",
    ),
    key("ban", Kind::Table(BAN), "Bans a key that is refused again and again. Default: never."),
    key(
        "plan",
        Kind::Tables(PLAN),
        "A named rate that a request or the settings of a key can choose, one [[limit.plan]] each.",
    ),
    key(
        "override",
        Kind::Tables(OVERRIDE),
        "Another rate or burst for some keys, one [[limit.override]] each. An exact key wins over a prefix, and a \
         longer prefix over a shorter one.",
    ),
];

static BAN: &[Key] = &[
    key(
        "after",
        Kind::Count { least: 1, most: COST_MAX },
        "The number of refusals for over_limit, at all nodes together, within one period of the rate.",
    )
    .required(),
    key("for", duration(PERIOD_MIN, PERIOD_MAX), "How long the ban lasts.").required(),
];

static PLAN: &[Key] = &[
    key("name", Kind::Text, "1 to 128 letters, digits, '-', '_', '.' or ':'. Their case does not matter.").required(),
    key("rate", Kind::Rate, "Replaces the limit's rate."),
    key("concurrency", Kind::Count { least: 0, most: CONCURRENCY_MAX }, "Replaces the limit's concurrency."),
    key("burst", Kind::Count { least: 1, most: CAPACITY_MAX }, "Replaces the limit's burst, as in an override."),
];

static OVERRIDE: &[Key] = &[
    key("key", Kind::Text, "The key, 1 to 1024 bytes; `*` at its end matches all keys with that prefix.").required(),
    key("rate", Kind::Rate, "Replaces the limit's rate. An override needs a rate, a burst or both."),
    key("concurrency", Kind::Count { least: 0, most: CONCURRENCY_MAX }, "Replaces the limit's concurrency."),
    key(
        "burst",
        Kind::Count { least: 1, most: CAPACITY_MAX },
        "Replaces the limit's burst. Default: the tokens of one period if the override has a rate, otherwise the \
         limit's burst.",
    ),
];

static ENVOY: &[Key] = &[
    key(
        "rules",
        Kind::Paths,
        "Files of envoyproxy/ratelimit, or their directory. `*` in a file's name matches anything. The files are read \
         again when they change. Default: a domain uses the limit with its name.",
    ),
    key(
        "headers",
        Kind::Choice(&[EnvoyHeaders::Policy.as_str(), EnvoyHeaders::Numbers.as_str(), EnvoyHeaders::None.as_str()]),
        "The headers for clients. policy: RateLimit and RateLimit-Policy. numbers: RateLimit-Limit, RateLimit-Remaining \
         and RateLimit-Reset. Both add Retry-After to refusals.",
    )
    .defaults_to("\"policy\""),
    key(
        "calendar",
        Kind::Text,
        "A time zone like \"UTC\", in whose calendar the units month and year are counted. Default: they are 30 and \
         365 days, as in envoyproxy/ratelimit.",
    ),
    key("shadow_mode", Kind::Flag, "true: Envoy's requests are counted, but all are allowed.").defaults_to("false"),
    key("public", Kind::Flag, "true: the rate limit service needs no token. This is for gateways that can't send one.")
        .defaults_to("false"),
];

static RULE: &[Key] = &[
    key("name", Kind::Text, "The name that gateways use: 1 to 128 letters, digits, '-', '_', '.' or ':'.").required(),
    key(
        "limits",
        Kind::Tables(COUNTED),
        "The limits under which a request is counted: all that apply, or none if one of them refuses it.",
    )
    .required(),
    key(
        "trusted_hops",
        Kind::Count { least: 1, most: 32 },
        "How many of your own proxies in front of spillgate write X-Forwarded-For, including the gateway that asks. \
         Entries before theirs come from the client and are not trusted.",
    )
    .defaults_to("1"),
    key(
        "deny_status",
        Kind::Count { least: 400, most: 599 },
        "The status of a refusal. Use 403 for NGINX, which doesn't pass on 429.",
    )
    .defaults_to("429"),
    key(
        "unavailable",
        Kind::Choice(&[Unavailable::Allow.as_str(), Unavailable::Deny.as_str()]),
        "The answer when spillgate can't decide: while it joins or drains, or if the limit doesn't exist.",
    )
    .defaults_to("\"allow\""),
    key(
        "public",
        Kind::Flag,
        "true: requests for this rule need no token of [http] token_file. This is for gateways that can't send one.",
    )
    .defaults_to("false"),
    key(
        "secret",
        Kind::Flag,
        "true: the keys of all the rule's limits are secrets. Lists and logs show only their ends.",
    )
    .defaults_to("false"),
    key("exempt", Kind::Networks, "Clients with these addresses are allowed and not counted. Default: none."),
    key(
        "deny",
        Kind::Networks,
        "Clients with these addresses are refused. The longest prefix of exempt and deny wins. Default: none.",
    ),
    key("preflight", Kind::Choice(&["count", "allow"]), "allow: CORS preflights of browsers are not counted.")
        .defaults_to("\"count\""),
];

static COUNTED: &[Key] = &[
    key("limit", Kind::Text, "The name of a limit.").required(),
    key(
        "key",
        Kind::Parts,
        "The key that is counted. The first entry that the request has is used: header:NAME, address (IPv6 by /64), \
         path, method, host or text:...; a list within the list joins its parts. If there is none, the address is \
         used. Default: the address.",
    ),
    key("secret", Kind::Flag, "true: the keys of this limit are secrets. Default: as the rule says."),
    key(
        "plan",
        Kind::Text,
        "What names the request's plan: header:NAME, of a header that the gateway sets, or text:NAME. An unknown plan \
         means the limit's own rate. Default: none.",
    ),
    key("cost", Kind::Count { least: 0, most: COST_MAX }, "Tokens that a request takes. Default: 1."),
    key("method", Kind::Methods, "Only requests with these methods are counted; GET includes HEAD. Default: all."),
    key(
        "path",
        Kind::Text,
        "Only requests with this path are counted, whatever its case, escapes and slash at the end; `*` matches anything. \
         Default: all.",
    ),
];
