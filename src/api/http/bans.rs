//! `/v1/bans` and `POST /v1/ban`: bans by hand, and the list of all bans.

use axum::body::Body;
use axum::extract::State;
use axum::http::{Request, StatusCode, Uri};
use axum::response::IntoResponse as _;
use serde::Deserialize;
use spillgate_core::decision::LimitRef;
use spillgate_core::limit::format_instant;
use spillgate_core::node::BanError;
use spillgate_core::records::{Kind as RecordKind, Record, Subject};
use spillgate_core::time::{Nanos, Now};
use utoipa::ToSchema;

use super::parameters::{self, KEYS_MAX, Page, PageQuery, PathResult};
use super::{Answered, Shared, guard, run_blocking};
use crate::api::problem::{Kind, Problem};
use crate::api::request::{self, Limit, invalid};
use crate::api::server::body;
use crate::api::{Api, answer};
use crate::responses::{Ban, BansPage};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewBan)]
struct BanBody {
    #[schema(example = "15m")]
    r#for: String,
}

impl Ban {
    fn of(record: &Record, now: Now) -> Option<Self> {
        let (Subject { kind, limit, key }, ends) = (record.subject()?, record.value().ok()?.ends?);
        Some(Self {
            limit: limit.to_owned(),
            inline: kind == RecordKind::InlineBan,
            key: key.to_owned(),
            until: format_instant(ends),
            ends_in_ms: ends.saturating_sub(now.wall_millis()),
        })
    }
}

fn ban(api: &Api, limit: LimitRef<'_>, key: &str, time: Nanos) -> Answered {
    api.refuse_if_draining()?;
    let record = api.driver.ban(limit, key, time).map_err(|error| match error {
        BanError::Check(error) => api.problem(&error),
        BanError::Full(_) => invalid(error.to_string()),
    })?;
    Ok(answer::json(&Ban::of(&record, api.driver.now())))
}

/// Bans a key on all nodes.
#[utoipa::path(put, path = "/v1/bans/{limit}/{*key}", operation_id = "set_ban", request_body = BanBody,
    responses((status = 200, body = Ban), (status = 404), (status = 503)))]
pub async fn set(State(api): Shared, path: PathResult<(String, String)>, request: Request<Body>) -> Answered {
    let body = body::read(request).await?;
    let (limit, key) = parameters::limit_and_key(path)?;
    let body: BanBody = request::read(&body, r#"{"for":"1h"}"#)?;
    ban(&api, LimitRef::Named(&limit), &key, request::ban_time(&body.r#for)?)
}

/// Bans a key under a limit that requests define.
///
/// Applications may use this route, so it is only for the limits that they define themselves.
#[utoipa::path(post, path = "/v1/ban", operation_id = "set_inline_ban", request_body = request::BanBody<'_>,
    responses((status = 200, body = Ban), (status = 404), (status = 503)))]
pub async fn set_inline(State(api): Shared, request: Request<Body>) -> Answered {
    let body = body::read(request).await?;
    let (target, time) = request::ban(&body)?;
    if !matches!(target.limit, Limit::Inline(_)) {
        return Err(invalid("limit must be an object; for a configured limit, use PUT /v1/bans/{limit}/{key}"));
    }
    let (limit, key) = (target.limit.as_ref(), &target.key);
    Ok(guard::Subject::note(limit.name(), key, ban(&api, limit, key, time)?))
}

/// Lifts the ban of a key on all nodes.
///
/// This applies to the configured and to the inline limit of that name.
#[utoipa::path(delete, path = "/v1/bans/{limit}/{*key}", operation_id = "delete_ban",
    responses((status = 204), (status = 404), (status = 503)))]
pub async fn delete(State(api): Shared, path: PathResult<(String, String)>) -> Answered {
    let (limit, key) = parameters::limit_and_key(path)?;
    api.refuse_if_draining()?;
    let inline = request::any_rule(&limit);
    let limits = [Some(LimitRef::Named(&limit)), inline.as_ref().map(LimitRef::Inline)];
    let records = api.driver.node().records();
    if !limits.iter().flatten().any(|limit| records.get(limit.ban_of(&key), api.driver.now()).is_some()) {
        api.refuse_unknown(&limit)?;
    }
    limits.into_iter().flatten().for_each(|limit| api.driver.lift_ban(limit, &key));
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Lists the keys that are banned.
#[utoipa::path(get, path = "/v1/bans", operation_id = "list_bans", params(PageQuery),
    responses((status = 200, body = BansPage), (status = 404), (status = 503)))]
pub async fn list(State(api): Shared, uri: Uri) -> Answered {
    let page = parameters::page(&uri, KEYS_MAX)?;
    run_blocking(move || Ok(answer::json(&page_of(&api, &page)?))).await?
}

/// The bans of configured limits come first. `next` is the number of those that precede the next page, so that it has
/// no key that may be a secret.
fn page_of(api: &Api, page: &Page) -> Result<BansPage, Problem> {
    let malformed = |_| Problem::new(Kind::InvalidValue, "after must be the `next` of an earlier response");
    let skipped: usize = if page.after.is_empty() { 0 } else { page.after.parse().map_err(malformed)? };
    let (now, end) = (api.driver.now(), skipped.saturating_add(page.n));
    let of_kind = |kind| {
        let after = Subject { kind, limit: page.limit.as_deref().unwrap_or_default(), key: "" };
        let within =
            |subject: Subject<'_>| subject.kind == kind && (page.limit.is_none() || subject.limit == after.limit);
        api.driver.node().records().list(after, within, end.saturating_add(1), now)
    };
    let records = [RecordKind::Ban, RecordKind::InlineBan].map(of_kind).concat();
    let bans = records.iter().take(end).skip(skipped).filter_map(|record| Ban::of(record, now));
    let bans = bans.map(|ban| Ban { key: api.shown_key(&ban.limit, &ban.key).into_owned(), ..ban }).collect();
    Ok(BansPage { bans, next: (records.len() > end).then(|| end.to_string()) })
}
