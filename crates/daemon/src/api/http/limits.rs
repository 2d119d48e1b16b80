//! `/v1/limits`: lists the limits, and changes them while the cluster runs.

mod fields;
mod secrecy;

use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::{Request, Response, StatusCode, Uri};
use axum::response::IntoResponse as _;
use serde::Deserialize;
use serde_json::{Map, Value};
use spillgate_config::limit_of_json;
use spillgate_core::decision::LimitRef;
use spillgate_core::limit::{Limit, Limits};
use spillgate_responses::{self as responses, DeletedLimit, SetLimit, Warning};
use utoipa::ToSchema;

use self::fields::{names_history, parse, read};
use super::parameters::{self, ByQuery, PathResult};
use super::{HandlerResult, Shared, run_blocking, view};
use crate::api::problem::{Kind, Problem};
use crate::api::request::{self, invalid};
use crate::api::server::body;
use crate::api::server::rights::Rights;
use crate::api::{Api, render};

/// Lists the limits in force.
#[utoipa::path(get, path = "/v1/limits", responses((status = 200, body = responses::Limits), (status = 503)))]
pub async fn list_limits(State(api): Shared, Extension(rights): Extension<Rights>) -> Response<Body> {
    let mut limits = view::limits_in_force(&api);
    view::hide_secret_keys(&mut limits.limits, &api, rights);
    render::json(&limits)
}

/// Sets a limit on all nodes, until it is deleted.
///
/// The limit keeps `secret`, and keeps `protect_usage` unless the body names it. A change that drops a plan in use is rejected. So is one that
/// keeps metered usage for a shorter time, unless the body names `history`.
#[utoipa::path(put, path = "/v1/limits/{name}", params(ByQuery),
    request_body = ref("#/components/schemas/ConfiguredLimit"),
    responses((status = 200, body = SetLimit), (status = 503)))]
pub async fn set_limit(
    State(api): Shared,
    Extension(rights): Extension<Rights>,
    name: PathResult<String>,
    request: Request<Body>,
) -> HandlerResult {
    let uri = request.uri().clone();
    let body = body::read(request).await?;
    let name = parameters::limit(name)?;
    let by = parameters::author(&uri)?;

    let mut result = run_blocking({
        let api = api.clone();
        let name = name.clone();
        move || set(&api, rights, &name, &body, by.as_deref())
    })
    .await??;

    result.warnings.extend(api.namesake_warning(&name).await);
    result.warnings.extend(api.unshared_warning());
    if api.is_off(LimitRef::Named(&name)) {
        result.warnings.push(Warning::unreached(format!("the limit is switched off: see `spillgate limit on {name}`")));
    }
    Ok(render::json(&result))
}

/// Deletes a limit that was set through the API.
///
/// That is rejected if it drops a plan in use, or if the file's limit keeps metered usage for a shorter time.
#[utoipa::path(delete, path = "/v1/limits/{name}", params(ByQuery),
    responses((status = 200, body = DeletedLimit), (status = 404), (status = 422), (status = 503)))]
pub async fn delete_limit(
    State(api): Shared,
    Extension(rights): Extension<Rights>,
    name: PathResult<String>,
    uri: Uri,
) -> HandlerResult {
    let name = parameters::limit(name)?;
    let by = parameters::author(&uri)?;
    run_blocking(move || delete(&api, rights, &name, by.as_deref())).await?
}

/// The limits of a configuration file.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = LimitsOfFile)]
struct FileBody {
    /// Each limit with its `name`, and otherwise as in `PUT /v1/limits/{name}`.
    #[schema(value_type = Vec<Object>)]
    limits: Vec<Map<String, Value>>,
}

/// Checks the limits of a configuration file against what the cluster has, and changes nothing.
///
/// They are rejected if a reload would be, or if they lack a plan in use.
#[utoipa::path(post, path = "/v1/config/check", operation_id = "check_configuration", request_body = FileBody,
    responses((status = 204), (status = 422), (status = 503)))]
pub async fn check_file(State(api): Shared, request: Request<Body>) -> HandlerResult {
    let body = body::read(request).await?;
    let limit_of = |fields: Map<String, Value>| {
        let name = fields.get("name").and_then(Value::as_str).ok_or_else(|| invalid("a limit has no name"))?.to_owned();
        limit_of_json(&name, &read(&name, fields, None)?).map_err(invalid)
    };

    run_blocking(move || {
        let FileBody { limits } = request::read(&body, r#"{"limits":[{"name":"api","rate":"100/s"}]}"#)?;
        let limits = limits.into_iter().map(limit_of).collect::<Result<Vec<_>, _>>()?;
        let limits = Limits::new(limits).map_err(|error| invalid(error.to_string()))?;

        api.control.check_limits(&limits).map_err(|error| Problem::new(Kind::ReloadRejected, error))?;
        Ok(StatusCode::NO_CONTENT.into_response())
    })
    .await?
}

/// Sets a limit on all nodes.
///
/// # Errors
/// A [`Problem`] that names the field and the value.
fn set(api: &Api, rights: Rights, name: &str, body: &[u8], by: Option<&str>) -> Result<SetLimit, Problem> {
    let before = api.driver.limits();
    let fields = parse(body)?;
    let names_history = names_history(&fields, before.find(name));
    let mut limit = read(name, fields, before.find(name))?;

    secrecy::keep(api, name, &mut limit)?;

    let is_protected = || api.driver.limits().find(name).is_some_and(Limit::protects_usage);
    if is_protected() && limit.get("protect_usage").is_none_or(Value::is_null) {
        limit.insert("protect_usage".to_owned(), true.into());
    }

    let persistent = api.control.set_limit(name, &limit, names_history, by);
    let persistent = persistent.map_err(|e| Problem::new(Kind::InvalidValue, e))?;
    let limits = api.driver.limits();
    let changes = api.control.changes();
    let mut limit =
        limits.find(name).map(|limit| view::limit(name, limit, changes.get(name), api.driver.on_partition()));
    view::hide_secret_keys(&mut limit, api, rights);

    let mut warnings = orphans_of(api, name);
    if is_protected() && !api.access.has_tokens() {
        warnings.push(Warning::unprotected(name));
    }
    Ok(SetLimit { limit, persistent, warnings })
}

/// Warns of the keys that have lost the limit `name`, or one of its plans.
fn orphans_of(api: &Api, name: &str) -> Vec<Warning> {
    api.control.health().orphans.into_iter().filter(|orphans| orphans.limit == name).map(Warning::from).collect()
}

/// Deletes a limit that was set through the API, on all nodes.
///
/// # Errors
/// A [`Problem`] if no such limit was set.
fn delete(api: &Api, rights: Rights, name: &str, by: Option<&str>) -> Result<Response<Body>, Problem> {
    let deleted = api.control.delete_limit(name, by).map_err(|e| Problem::new(Kind::InvalidValue, e))?;
    let limits = api.driver.limits();
    let limit = limits.find(name).map(|limit| view::limit(name, limit, None, api.driver.on_partition()));
    let mut limit = limit.map(|limit| view::with_origin(api, limit));
    view::hide_secret_keys(&mut limit, api, rights);

    match limit {
        limit if deleted => {
            let mut warnings = orphans_of(api, name);
            warnings.extend(api.unshared_warning());
            if let Some((rule, _)) =
                api.control.gateways().missing_limits(&limits).find(|(_, missing)| *missing == name)
            {
                warnings.push(Warning::unreached(format!(
                    "the rule {rule} names this limit, so the requests that match that entry now fail"
                )));
            }
            Ok(render::json(&DeletedLimit { deleted: name.to_owned(), limit, warnings }))
        }
        Some(_) => {
            let detail = format!("limit {name:?} was not set over the API: delete it from the configuration file");
            Err(Problem::new(Kind::UnknownLimit, detail))
        }
        None => Err(Problem::unknown_limit(name, &limits)),
    }
}
