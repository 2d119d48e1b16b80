//! The routes for operators: the state of the node, its metrics, a reload and a drain.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, Response, Uri};
use axum::response::IntoResponse as _;
use serde::Serialize;
use serde_json::json;
use spillgate_diagnosis::{self as diagnosis, Facts, Findings};
use spillgate_gateways::GatewayRule;
use spillgate_responses::{Cluster, History};
use utoipa::ToSchema;

use super::{HandlerResult, Shared, cluster, history, parameters, run_blocking, view};
use crate::api::problem::{Kind, Problem};
use crate::api::{Api, render};
use crate::control::Readiness;
use crate::queries::{Freshness, Query};
use crate::telemetry::history::INTERVALS_MAX;
use crate::telemetry::metrics::findings;

/// Returns this node and its peers.
#[utoipa::path(get, path = "/v1/cluster", operation_id = "get_cluster",
    responses((status = 200, body = Cluster), (status = 503)))]
pub async fn cluster(State(api): Shared) -> HandlerResult {
    run_blocking(move || render::json(&cluster_of(&api))).await
}

/// Returns what the limits granted and denied in the last minutes.
#[utoipa::path(get, path = "/v1/history", operation_id = "get_history", params(parameters::HistoryQuery),
    responses((status = 200, body = History), (status = 503)))]
pub async fn history(State(api): Shared, uri: Uri) -> HandlerResult {
    let intervals = api.control.history().last(parameters::history(&uri)?);
    let keys = run_blocking(move || keys_by_limit(&api)).await?;
    Ok(render::json(&history::history(&intervals, &keys)))
}

/// Returns what `spillgate doctor` finds at this node, and the problems in the requests and files of its peers.
#[utoipa::path(get, path = "/v1/doctor", operation_id = "get_findings",
    responses((status = 200, body = Findings<'_>), (status = 503)))]
pub async fn doctor(State(api): Shared) -> HandlerResult {
    let (found, coverage) = api.queries.ask_peers(&Query::Findings, Freshness::Cached).await;
    let of_peers = coverage.nodes.into_iter().map(|covered| covered.node).zip(found);

    run_blocking(move || {
        let mut checks = diagnosis::checks(&facts(&api));
        checks.extend(diagnosis::other_nodes(&checks, of_peers));
        render::json(&Findings::of(&checks))
    })
    .await
}

fn facts(api: &Api) -> Facts {
    Facts {
        cluster: cluster_of(api),
        limits: view::limits_in_force(api),
        // no check needs the number of keys
        history: history::history(&api.control.history().last(INTERVALS_MAX), &BTreeMap::new()),
    }
}

/// The rules for gateways that are in force at this node.
#[derive(Serialize, ToSchema)]
struct Rules {
    /// Each rule by its name, with the keys of a `[[rule]]`. Values in conditions are masked if they can be secrets.
    /// `requests` has the `total`, the `errors` and the `exempt` since the rule was loaded. Each entry has `counted`.
    /// An entry with `status` also has `checked`, the requests that have matched it before their response.
    #[schema(value_type = BTreeMap<String, Object>)]
    rules: BTreeMap<String, serde_json::Value>,
}

/// Returns the rules for gateways that are in force at this node.
#[utoipa::path(get, path = "/v1/rules", operation_id = "list_rules", responses((status = 200, body = Rules), (status = 503)))]
pub async fn rules(State(api): Shared) -> HandlerResult {
    run_blocking(move || {
        let gateways = api.control.gateways();
        let rules = gateways.rules.iter().map(|(name, rule)| (name.clone(), rule_with_counts(&api, name, rule)));
        render::json(&Rules { rules: rules.collect() })
    })
    .await
}

fn rule_with_counts(api: &Api, name: &str, rule: &GatewayRule) -> serde_json::Value {
    let tally = api.journal.rules.of(name, rule);
    let mut described = rule.describe(|limit| api.secret_keys.is_marked_secret(limit));
    described["requests"] = json!({ "total": tally.requests, "errors": tally.errors, "exempt": tally.exempt });
    for (index, entry) in rule.limits.iter().enumerate() {
        described["limits"][index]["counted"] = tally.counted(rule, index).into();
        if entry.status.is_some() {
            described["limits"][index]["checked"] = tally.matched[index].into();
        }
    }
    described
}

fn keys_by_limit(api: &Api) -> BTreeMap<String, history::Keys> {
    let tallies = api.driver.node().tallies();
    let now = api.driver.now().at;
    tallies.into_iter().map(|(name, tally, _)| (name, history::Keys::of(&tally, now))).collect()
}

fn cluster_of(api: &Api) -> Cluster {
    let control = &api.control;
    let identity = control.identity();
    let readiness = control.readiness();
    let decider = control.decider();
    let mut health = control.health();
    for mixed in &mut health.mixed_plans {
        for key in &mut mixed.examples {
            *key = api.shown_under_all(mixed.limits.iter().map(String::as_str), key);
        }
    }
    cluster::cluster(identity, readiness, decider, health, control.members())
}

/// The result of reading the configuration again.
#[derive(Serialize, ToSchema)]
struct Reloaded {
    /// Always `true`. A configuration with an error gets an error instead.
    reloaded: bool,
    /// What has changed, in words.
    changes: String,
}

/// Reads the configuration again.
#[utoipa::path(post, path = "/v1/reload", responses((status = 200, body = Reloaded), (status = 422), (status = 503)))]
pub async fn reload(State(api): Shared) -> HandlerResult {
    let changes = run_blocking(move || api.control.reload()).await?;
    let changes = changes.map_err(|e| Problem::new(Kind::ReloadRejected, format!("nothing was changed: {e}")))?;
    Ok(render::json(&Reloaded { reloaded: true, changes }))
}

/// The state of the node.
#[derive(Serialize, ToSchema)]
struct Status {
    /// `ready`, `joining` or `draining`. For `/healthz`, it is always `ok`.
    status: &'static str,
}

/// Makes the node unready, and closes its clients' connections. It goes on deciding.
#[utoipa::path(post, path = "/v1/drain", responses((status = 200, body = Status)))]
pub async fn drain(State(api): Shared) -> Response<Body> {
    api.control.drain();
    render::json(&Status { status: api.control.readiness().as_str() })
}

/// Ends a drain, unless the node is being stopped.
#[utoipa::path(delete, path = "/v1/drain", responses((status = 200, body = Status)))]
pub async fn end_drain(State(api): Shared) -> Response<Body> {
    api.control.end_drain();
    render::json(&Status { status: api.control.readiness().as_str() })
}

/// Responds with 200 while the process runs.
#[utoipa::path(get, path = "/healthz", responses((status = 200, body = Status)))]
pub async fn healthz() -> Response<Body> {
    render::json(&Status { status: "ok" })
}

/// Responds with 200 when the node should get traffic.
#[utoipa::path(get, path = "/readyz", responses((status = 200, body = Status), (status = 503)))]
pub async fn readyz(State(api): Shared) -> HandlerResult {
    match api.control.readiness() {
        Readiness::Ready if api.control.is_leaving() => Err(Problem::new(Kind::Draining, "this node stops soon")),
        Readiness::Ready => Ok(render::json(&Status { status: Readiness::Ready.as_str() })),
        Readiness::Joining => Err(Problem::new(
            Kind::Joining,
            "this node is joining its cluster, can't reach all of it, or is waiting for Redis; `spillgate doctor` says which",
        )),
        Readiness::Draining => {
            Err(Problem::new(Kind::Draining, "this node is draining; send requests to another node"))
        }
    }
}

/// Returns the Prometheus metrics.
#[utoipa::path(get, path = "/metrics", operation_id = "get_metrics",
    responses((status = 200, body = String), (status = 503)))]
pub async fn metrics(State(api): Shared) -> HandlerResult {
    let counts = api.driver.final_counts().await;
    let text =
        run_blocking(move || api.control.metrics(&counts) + &findings(&diagnosis::all_checks(&facts(&api)))).await?;
    let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    Ok(([(CONTENT_TYPE, kind)], text).into_response())
}
