//! `/v1/limits/{name}/off`: switches a limit off and on.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Request, Uri};
use serde::Deserialize;
use spillgate_core::decision::LimitRef;
use spillgate_core::internals::records::{Record, Source};
use spillgate_core::limit::format_instant;
use spillgate_responses::{Switched, Warning};
use utoipa::ToSchema;

use super::parameters::{self, ByQuery, PathResult};
use super::{HandlerResult, Shared, run_blocking};
use crate::api::problem::Problem;
use crate::api::request::{self, Limit, invalid};
use crate::api::server::body;
use crate::api::{Api, render};
use crate::queries::Freshness;

/// For how long a limit is switched off.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = SwitchOff)]
struct OffBody {
    /// A time like `30m`. By default, the limit is off until it is switched on.
    #[schema(example = "30m")]
    r#for: Option<String>,
}

/// Makes a limit a dry run on all nodes, with all its plans and keys.
///
/// Counts and bills go on, and the bans of administrators stay in force. The limit may be one that requests define.
#[utoipa::path(put, path = "/v1/limits/{name}/off", operation_id = "switch_off", params(ByQuery), request_body = OffBody,
    responses((status = 200, body = Switched), (status = 404), (status = 503)))]
pub async fn off(State(api): Shared, name: PathResult<String>, request: Request<Body>) -> HandlerResult {
    let uri = request.uri().clone();
    let body = body::read(request).await?;
    let name = parameters::limit(name)?;
    parameters::author(&uri)?;
    let OffBody { r#for } = request::read(&body, r#"{"for":"30m"} or {}"#)?;
    let length = r#for.as_deref().map(request::ban_time).transpose()?;

    let is_inline = matches!(api.resolve(&name, "", Freshness::Now).await?, Limit::Inline(_));
    let now = api.driver.now();
    let until = length.map(|length| now.wall_millis() + length.as_millis_ceil());
    let persistent = apply(&api, vec![api.driver.node().records().switch_off(&name, is_inline, until, now)]).await?;

    let mut warnings = api.node_warnings();
    if !is_inline {
        warnings.extend(api.namesake_warning(&name).await);
    }
    Ok(render::json(&Switched { limit: name, off: true, until: until.map(format_instant), persistent, warnings }))
}

/// Switches a limit on again, on all nodes.
#[utoipa::path(delete, path = "/v1/limits/{name}/off", operation_id = "switch_on", params(ByQuery),
    responses((status = 200, body = Switched), (status = 404), (status = 503)))]
pub async fn on(State(api): Shared, name: PathResult<String>, uri: Uri) -> HandlerResult {
    let name = parameters::limit(name)?;
    parameters::author(&uri)?;

    // a switch outlives its limit
    let records = api.driver.node().records();
    if records.switched_off(api.driver.now()).iter().all(|off| off.limit != name) {
        api.resolve(&name, "", Freshness::Now).await?;
    }
    let persistent = apply(&api, records.switch_on(&name, api.driver.now())).await?;

    let mut warnings = api.node_warnings();
    if api.configured(LimitRef::Named(&name), |limit| !limit.rule().spec().enforce) {
        warnings
            .push(Warning::unreached(format!("limit {name:?} still denies nothing, because it has enforce = false")));
    }
    Ok(render::json(&Switched { limit: name, off: false, until: None, persistent, warnings }))
}

/// Applies switches at all nodes. Returns whether they are saved on this node's disk.
async fn apply(api: &Api, records: Vec<Record>) -> Result<bool, Problem> {
    api.driver.merge(records, Source::Own).map_err(|error| invalid(error.to_string()))?;

    let control = Arc::clone(&api.control);
    run_blocking(move || {
        control.follow_switches();
        control.save_records()
    })
    .await
}
