//! `/v1/bans/{limit}?handle=`: bans of secret keys that the caller knows only from a list.

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::{Request, Uri};
use serde::Deserialize;
use spillgate_core::decision::LimitRef;
use spillgate_core::internals::key::masked;
use utoipa::IntoParams;

use super::audit::Note;
use super::bans::{self, BanBody};
use super::lifted_bans::{self, ExplainQuery};
use super::parameters::{self, PathResult};
use super::{HandlerResult, Shared};
use crate::api::problem::{Kind, Problem};
use crate::api::render;
use crate::api::server::body;
use crate::responses::{Ban, LiftedBan};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct HandleQuery {
    /// The key's `handle` in `GET /v1/denials` or `GET /v1/bans`.
    handle: String,
}

fn handle_in(uri: &Uri) -> Result<String, Problem> {
    let Query(HandleQuery { handle }) = Query::try_from_uri(uri)
        .map_err(|_| Problem::new(Kind::NotFound, "name a key after the limit, or a secret key with ?handle="))?;
    Ok(handle)
}

/// Bans a secret key on all nodes, without revealing it.
#[utoipa::path(put, path = "/v1/bans/{limit}", operation_id = "set_ban_by_handle", params(HandleQuery),
    request_body = BanBody, responses((status = 200, body = Ban), (status = 404), (status = 422), (status = 503)))]
pub async fn set(State(api): Shared, limit: PathResult<String>, request: Request<Body>) -> HandlerResult {
    let handle = handle_in(request.uri());
    let time = bans::time_in(&body::read(request).await?)?;
    let limit = parameters::limit(limit)?;
    let key = api.find_by_handle(&limit, &handle?).await?;

    let limit = LimitRef::Named(&limit);
    let mut ban = bans::ban(&api, limit, &key, None, time).await?;
    ban.key = masked(&key);
    ban.warnings.retain(|warning| !warning.names_key());
    Ok(Note::subject(limit, &key, render::json(&ban)))
}

/// Lifts the ban of a secret key on all nodes.
#[utoipa::path(delete, path = "/v1/bans/{limit}", operation_id = "delete_ban_by_handle", params(HandleQuery, ExplainQuery),
    responses((status = 200, body = LiftedBan), (status = 204), (status = 404), (status = 422), (status = 503)))]
pub async fn delete(State(api): Shared, limit: PathResult<String>, uri: Uri) -> HandlerResult {
    let limit = parameters::limit(limit)?;
    let query = ExplainQuery::of(&uri)?;
    let key = api.find_by_handle(&limit, &handle_in(&uri)?).await?;

    let limit = LimitRef::Named(&limit);
    bans::lift(&api, limit, &key)?;
    bans::save(&api).await?;
    Ok(Note::subject(limit, &key, lifted_bans::respond(&api, limit.name(), &key, query).await?))
}
