//! The headers that Envoy adds to its response to the client.

use axum::http::header::RETRY_AFTER;
use axum::http::{HeaderMap, HeaderValue};
use spillgate_core::decision::{Decision, LimitRef};

use super::find::{MatchedDescriptor, MatchedRule};
use super::message::{DescriptorStatus, Header, OVER_LIMIT};
use crate::api::Api;
use crate::api::render::{self, Decided, LimitKind};
use crate::api::request::Mode;

/// The headers that the response to a check has. A rule of a file has its `policy` as its name. Dry runs are left
/// out.
pub(super) fn policy(
    api: &Api,
    asked: &[MatchedDescriptor],
    decisions: &[Option<Decision>],
    is_over: bool,
) -> Vec<Header> {
    let mut results = Vec::new();
    let mut windowed = Vec::new();
    for (asked, decision) in asked.iter().zip(decisions) {
        let (MatchedRule::Limit(limit), Some(decision)) = (&asked.rule, decision) else { continue };
        let limit = limit.as_ref();
        let kind = api.kind_of(limit);
        if kind == LimitKind::DryRun {
            continue;
        }
        let shown = asked.policy.as_deref().map_or(limit, LimitRef::Named);
        windowed.extend((kind == LimitKind::Window).then(|| shown.name()));
        results.push(Decided { limit: shown, key: &asked.key, decision });
    }

    let mut headers = HeaderMap::new();
    if !results.is_empty() {
        let mode = if is_over { Mode::All } else { Mode::Each };
        let kind_of =
            |shown: LimitRef<'_>| if windowed.contains(&shown.name()) { LimitKind::Window } else { LimitKind::Bucket };
        render::describe_all(&mut headers, &results, mode, kind_of);
    }
    if !is_over {
        headers.remove(RETRY_AFTER);
    }

    let text = |value: &HeaderValue| value.to_str().map(str::to_owned).ok();
    headers.iter().filter_map(|(key, value)| Some(Header { key: key.to_string(), value: text(value)? })).collect()
}

/// Keeps a CDN from caching a denial, to which Envoy can give any status.
pub(super) fn no_store() -> Header {
    Header { key: "cache-control".to_owned(), value: "no-store".to_owned() }
}

/// The headers of envoyproxy/ratelimit, which describe the descriptor that is closest to its limit, and `Retry-After`.
pub(super) fn numbers(statuses: &[DescriptorStatus], is_over: bool) -> Vec<Header> {
    let described = statuses.iter().filter_map(|status| {
        let limit = status.current_limit.as_ref()?;
        let reset = status.duration_until_reset.as_ref()?;
        Some((status.code != OVER_LIMIT, status.limit_remaining, reset.seconds, limit.requests_per_unit))
    });
    let closest = described.min_by_key(|(is_within, remaining, reset, _)| (*is_within, *remaining, -reset));
    let Some((_, remaining, reset, limit)) = closest else { return Vec::new() };
    let all =
        [("ratelimit-limit", limit.into()), ("ratelimit-remaining", remaining.into()), ("ratelimit-reset", reset)];
    let all = all.into_iter().chain(is_over.then_some(("retry-after", reset)));
    all.map(|(key, value): (_, i64)| Header { key: key.to_owned(), value: value.to_string() }).collect()
}
