//! The routes that describe the node: `GET /v1/cluster`, `/v1/history` and `/v1/doctor`.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::State;
use axum::http::{Response, Uri};
use serde_json::json;

use super::{Answered, Shared, cluster, history, parameters, run_blocking, view};
use crate::api::{Api, answer};
use crate::diagnosis::{self, Facts};
use crate::telemetry::history::INTERVALS_MAX;

pub async fn cluster(State(api): Shared) -> Response<Body> {
    answer::json(&cluster_of(&api))
}

pub async fn history(State(api): Shared, uri: Uri) -> Answered {
    let intervals = api.control.history().last(parameters::history(&uri)?);
    let keys = run_blocking(move || keys_by_limit(&api)).await?;
    Ok(answer::json(&history::history(&intervals, &keys)))
}

pub async fn doctor(State(api): Shared) -> Answered {
    let facts = move || Facts {
        cluster: json!(cluster_of(&api)),
        limits: json!(view::limits(&api.driver.limits(), &api.control.changes())),
        // no check needs the number of keys
        history: json!(history::history(&api.control.history().last(INTERVALS_MAX), &BTreeMap::new())),
    };
    run_blocking(move || answer::json(&diagnosis::as_json(&diagnosis::checks(&facts())))).await
}

fn keys_by_limit(api: &Api) -> BTreeMap<String, u64> {
    api.driver.node().tallies().into_iter().map(|(name, tally, _)| (name, tally.keys)).collect()
}

fn cluster_of(api: &Api) -> cluster::ClusterJson {
    let control = &api.control;
    let (identity, readiness, decider) = (control.identity(), control.readiness(), control.decider());
    cluster::cluster(identity, readiness, decider, control.health(), control.members())
}
