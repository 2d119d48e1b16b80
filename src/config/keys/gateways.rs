//! The keys of `[envoy]` and `[[rule]]`.

use spillgate_core::limit::COST_MAX;

use crate::config::kinds::{Key, Kind, key};
use crate::gateways::{EnvoyHeaders, Unavailable};

pub(super) static ENVOY: &[Key] = &[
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

pub(super) static RULE: &[Key] = &[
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
