//! `/v1/bans` and `POST /v1/ban`: bans by hand, and the list of all bans.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Request, StatusCode, Uri};
use axum::response::IntoResponse as _;
use serde::Deserialize;
use spillgate_core::bans::{self, BanError};
use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Origin, format_instant};
use spillgate_core::records::{Kind as RecordKind, Record, Source, Subject, decode, encode};
use spillgate_core::time::{Nanos, Now};
use utoipa::ToSchema;

use super::parameters::{self, KEYS_MAX, Page, PageQuery, PathResult};
use super::{Answered, Shared, guard, run_blocking};
use crate::api::problem::{Kind, Problem};
use crate::api::request::{self, Limit, invalid};
use crate::api::server::body;
use crate::api::{Api, answer};
use crate::responses::{Ban, BansPage};

/// A ban of the key in the path.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewBan)]
struct BanBody {
    /// How long the ban lasts, like `15m`.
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
            ..Self::default()
        })
    }
}

pub fn is_banned(api: &Api, limit: LimitRef<'_>, key: &str) -> bool {
    api.driver.node().records().get(limit.ban_of(key), api.driver.now()).is_some()
}

/// Must come between a change of bans and its response. Returns whether the change is on this node's disk.
pub async fn save(api: &Api) -> Result<bool, Problem> {
    let control = Arc::clone(&api.control);
    run_blocking(move || control.save_records()).await
}

async fn ban(api: &Api, limit: LimitRef<'_>, key: &str, time: Nanos) -> Answered {
    api.refuse_if_draining()?;
    let (node, now) = (api.driver.node(), api.driver.now());
    let record = bans::prepare(&node.limits(), node.records(), limit, key, time, now).map_err(|error| match error {
        BanError::Check(error) => api.operator_problem(&error),
        BanError::Full(_) => invalid(error.to_string()),
    })?;
    let shown = Ban::of(&record, now);
    api.driver.merge(vec![record], Source::Own).map_err(|error| invalid(error.to_string()))?;
    let persistent = Some(save(api).await?);
    Ok(answer::json(&shown.map(|shown| Ban { persistent, warnings: api.address_warnings(limit, key), ..shown })))
}

/// Bans a key on all nodes.
#[utoipa::path(put, path = "/v1/bans/{limit}/{*key}", operation_id = "set_ban", request_body = BanBody,
    responses((status = 200, body = Ban), (status = 404), (status = 503)))]
pub async fn set(State(api): Shared, path: PathResult<(String, String)>, request: Request<Body>) -> Answered {
    let body = body::read(request).await?;
    let (limit, key) = parameters::limit_and_key(path)?;
    let body: BanBody = request::read(&body, r#"{"for":"1h"}"#)?;
    ban(&api, LimitRef::Named(&limit), &key, request::ban_time(&body.r#for)?).await
}

/// Bans a key under a limit that requests define.
///
/// An application's access token is enough for this route. For a configured limit, use `PUT /v1/bans/{limit}/{key}`.
#[utoipa::path(post, path = "/v1/ban", operation_id = "set_inline_ban", request_body = request::BanBody<'_>,
    responses((status = 200, body = Ban), (status = 404), (status = 503)))]
pub async fn set_inline(State(api): Shared, request: Request<Body>) -> Answered {
    let body = body::read(request).await?;
    let (target, time) = request::ban(&body)?;
    if !matches!(target.limit, Limit::Inline(_)) {
        return Err(invalid("limit must be an object; for a configured limit, use PUT /v1/bans/{limit}/{key}"));
    }
    let (limit, key) = (target.limit.as_ref(), &target.key);
    Ok(guard::Subject::note(limit, key, ban(&api, limit, key, time).await?))
}

/// Lifts the ban of a key on all nodes.
///
/// The name may be that of a configured limit, or of a limit that requests define.
#[utoipa::path(delete, path = "/v1/bans/{limit}/{*key}", operation_id = "delete_ban",
    responses((status = 204), (status = 404), (status = 503)))]
pub async fn delete(State(api): Shared, path: PathResult<(String, String)>) -> Answered {
    let (limit, key) = parameters::limit_and_key(path)?;
    api.refuse_if_draining()?;
    let inline = request::any_rule(&limit);
    let limits = [Some(LimitRef::Named(&limit)), inline.as_ref().map(LimitRef::Inline)];
    if !limits.iter().flatten().any(|limit| is_banned(&api, *limit, &key)) {
        api.refuse_unknown(&limit)?;
    }
    limits.into_iter().flatten().for_each(|limit| api.driver.lift_ban(limit, &key));
    save(&api).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Lists the keys that are banned.
#[utoipa::path(get, path = "/v1/bans", operation_id = "list_bans", params(PageQuery),
    responses((status = 200, body = BansPage), (status = 404), (status = 503)))]
pub async fn list(State(api): Shared, uri: Uri) -> Answered {
    let page = parameters::page(&uri, KEYS_MAX)?;
    run_blocking(move || Ok(answer::json(&page_of(&api, &page)?))).await?
}

/// The bans of configured limits come first. `next` names the last ban of the page, so it stays valid when bans end. It is
/// encrypted, because the key may be a secret.
fn page_of(api: &Api, page: &Page) -> Result<BansPage, Problem> {
    let malformed = || Problem::new(Kind::InvalidValue, "after must be the `next` of an earlier response");
    let last: (bool, String, String) = match page.after.as_str() {
        "" => Default::default(),
        sealed => api.unseal(sealed).and_then(|position| decode(&position).ok()).ok_or_else(malformed)?,
    };
    let now = api.driver.now();
    let of_kind = |(kind, inline)| {
        let (_, limit, key) = (last.0, &*last.1, &*last.2).max((inline, page.limit.as_deref().unwrap_or_default(), ""));
        let within =
            move |ban: Subject<'_>| ban.kind == kind && page.limit.as_ref().is_none_or(|only| ban.limit == only);
        api.driver.node().records().list(Subject { kind, limit, key }, within, now)
    };
    let kinds = [(RecordKind::Ban, false), (RecordKind::InlineBan, true)].into_iter().skip(last.0.into());
    let mut all = kinds.flat_map(of_kind).filter_map(|record| Ban::of(&record, now));
    let mut bans: Vec<_> = all.by_ref().take(page.n).collect();
    let next = all.next().and(bans.last()).map(|last| api.seal(encode(&(last.inline, &last.limit, &last.key))));
    for ban in &mut bans {
        let origin = if ban.inline { Origin::Inline } else { Origin::Configured };
        ban.key = api.shown_key(&ban.limit, origin, &ban.key).into_owned();
    }
    Ok(BansPage { bans, next })
}
