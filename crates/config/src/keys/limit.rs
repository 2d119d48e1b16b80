//! The keys of `[[limit]]`, and of the tables in it.

use spillgate_core::limit::{Accuracy, Algorithm, CAPACITY_MAX, CONCURRENCY_MAX, COST_MAX, HISTORY_MAX, LEASE_TTL_MAX};
use spillgate_core::rate::{PERIOD_MAX, PERIOD_MIN};
use spillgate_core::time::Nanos;

use super::cluster::ON_PARTITION;
use crate::kinds::{Key, Kind, duration, key};

pub(super) static LIMIT: &[Key] = &[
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
        "How tokens are counted. token-bucket: up to burst tokens at once, refilled at the rate. leaky-bucket: an \
         even flow, for which requests may have to wait. fixed-window: a number of tokens per window of the clock. \
         sliding-window: the same, but without a jump at the window's edge. expiring-counter: a number of tokens in a \
         window that begins with a key's first request. calendar-window: a number of tokens per day, week, month, \
         quarter or year of a time zone; the default for a rate with months, quarters or years.",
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
        "How long a lease lasts unless it is renewed. A request may ask for a shorter time, but not for a longer one.",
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
        "strict: never more than the limit in the whole cluster. bounded: the same while peers respond in time, \
         otherwise at most max_overshoot more. gossip: every node counts by itself and learns the other nodes' counts \
         later.",
    )
    .defaults_to("\"bounded\""),
    key(
        "max_overshoot",
        Kind::Fraction { above_zero: true },
        "With the accuracy bounded: how much the cluster may grant beyond the limit, as a fraction of the capacity. \
         If the limit refills in less than a minute, it is at least one token for each node.",
    )
    .defaults_to("\"5%\""),
    key(
        "confirm_wait",
        duration(Nanos::ZERO, Nanos::from_secs(10)),
        "How long a response may wait for tokens from other nodes when this node has too few. With \"0s\", it never \
         waits. By default, a request whose key has the tokens waits for several round trips between the nodes, and for \
         900ms at most.",
    ),
    key(
        "on_partition",
        ON_PARTITION,
        "What a node does while peers are silent. continue: once the peers count as dead, the other nodes divide the whole \
         limit among themselves. share: it grants only the shares that it can reach. deny: it denies all requests. \
         Default: the cluster's on_partition, but share for a strict, metered or concurrency limit.",
    ),
    key(
        "secret",
        Kind::Flag,
        "true: the limit's keys are secrets. Lists and logs show only their ends. false: overrides the mark that the nodes \
         have stored for an earlier file. Default: secret if a rule has ever made them so.",
    ),
    key(
        "protect_usage",
        Kind::Flag,
        "true: resets, and refunds outside a lease, need the administrator's access token. So the application can neither \
         refund billed tokens nor lift an automatic ban. It has no effect on a node without access tokens.",
    )
    .defaults_to("false"),
    key(
        "notify_at",
        Kind::Percents,
        "For a metered limit: when a key has used one of these percentages of its included tokens, the node logs the \
         event usage.threshold, and sends it to the webhooks. A percentage above 100 needs included. Default: none.",
    ),
    key(
        "included",
        Kind::Count { least: 0, most: CAPACITY_MAX },
        "For a metered limit: the tokens of a period that the price covers. Further ones are overage, up to the rate. A \
         plan, an override or a key with its own rate does not inherit it. Default: all tokens of the rate.",
    ),
    key(
        "enforce",
        Kind::Flag,
        "false is a dry run: everything is allowed, and requests that would have been denied are counted.",
    )
    .defaults_to("true"),
    key(
        "max_delay",
        duration(Nanos::from_millis(1), Nanos::from_secs(3_600)),
        "leaky-bucket: how long a request may be asked to wait. Default: the time in which a full bucket drains. Other \
         algorithms never delay requests.",
    ),
    key(
        "reserve",
        Kind::Fractions,
        "Keeps tokens back from requests of low priority. With `{ low = 0.2 }`, a request of the priority low is \
         denied if it would leave less than 20 % of the capacity. Requests of the priority normal may take every \
         token.",
    ),
    key(
        "timezone",
        Kind::Text,
        "calendar-window: the IANA name of the time zone, like \"Europe/Berlin\". Default: UTC.",
    ),
    key(
        "starts",
        Kind::Text,
        "calendar-window: when periods start. Give the start of any period in local time, like \"2026-01-31T00:00\". \
         Default: midnight on January 1, the 1st of a month, or a Monday.",
    ),
    key(
        "history",
        Kind::Count { least: 0, most: HISTORY_MAX as u64 },
        "calendar-window and fixed-window: how many ended periods of each key are kept for billing. With 1 or more, the \
         limit is metered, and its usage can be listed. A plan, an override or a key with a shorter period keeps more of \
         them, up to 36. Default: 1 for calendar-window, else 0.",
    ),
    key("ban", Kind::Table(BAN), "Bans a key that is denied again and again. Default: never."),
    key(
        "plan",
        Kind::Tables(PLAN),
        "A named rate that a request or the settings of a key can choose. Write one [[limit.plan]] for each plan.",
    ),
    key(
        "override",
        Kind::Tables(OVERRIDE),
        "Another rate or burst for some keys. If several overrides match a key, an exact key wins over a prefix, and a \
         longer prefix over a shorter one.",
    ),
];

static BAN: &[Key] = &[
    key(
        "after",
        Kind::Count { least: 1, most: COST_MAX },
        "The key is banned after this many denials with the reason over_limit. They are counted at all nodes \
         together, within one period of the rate.",
    )
    .required(),
    key(
        "for",
        Kind::Durations { least: PERIOD_MIN, most: PERIOD_MAX },
        "How long the ban lasts. With a list, a key's first ban takes the first time, and each further ban the next. The \
         last time repeats.",
    )
    .required(),
    key(
        "forget",
        duration(PERIOD_MIN, PERIOD_MAX),
        "If for is a list, a key begins with its first time again after this long without a ban. Default: the longest time \
         in the list.",
    ),
];

static PLAN: &[Key] = &[
    key("name", Kind::Text, "The plan's name: 1 to 128 letters, digits, '-', '_', '.' or ':'. Case does not matter.")
        .required(),
    key("rate", Kind::Rate, "Replaces the limit's rate."),
    key("concurrency", Kind::Count { least: 0, most: CONCURRENCY_MAX }, "Replaces the limit's concurrency."),
    key(
        "burst",
        Kind::Count { least: 1, most: CAPACITY_MAX },
        "Replaces the limit's burst. Default: the tokens of one period if the plan has a rate, otherwise the limit's \
         burst.",
    ),
    key(
        "included",
        Kind::Count { least: 0, most: CAPACITY_MAX },
        "The tokens of a period that the plan's price covers. Default: all tokens of one period if the plan has a rate, \
         otherwise the limit's included.",
    ),
];

static OVERRIDE: &[Key] = &[
    key("key", Kind::Text, "The key, 1 to 1024 bytes; `*` at its end matches all keys with that prefix.").required(),
    key("rate", Kind::Rate, "Replaces the limit's rate. An override needs a rate, a concurrency or a burst."),
    key("concurrency", Kind::Count { least: 0, most: CONCURRENCY_MAX }, "Replaces the limit's concurrency."),
    key(
        "burst",
        Kind::Count { least: 1, most: CAPACITY_MAX },
        "Replaces the limit's burst. Default: the tokens of one period if the override has a rate, otherwise the \
         limit's burst.",
    ),
];
