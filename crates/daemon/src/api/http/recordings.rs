//! `/v1/recordings`: the polls of `spillgate tune`.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::Request;
use serde::Deserialize;
use spillgate_core::decision::LimitRef;
use spillgate_recording::{Poll, RECORDINGS_MAX, RecordedRule};
use spillgate_responses::Recording;
use utoipa::ToSchema;

use super::{HandlerResult, Shared, run_blocking};
use crate::api::problem::{Kind, Problem};
use crate::api::request::{self, Limit, invalid};
use crate::api::server::body;
use crate::api::{Api, render};
use crate::queries::{Freshness, Query};

/// A poll of a recording.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PollBody {
    /// A random number. The first poll with it begins the recording.
    id: u64,
    /// The limit's name.
    limit: String,
    /// How often half of the keys are left out. The default is 0.
    #[serde(default)]
    halvings: u32,
    /// Whether the recording ends with this poll.
    #[serde(default)]
    last: bool,
}

/// Records the requests of a limit at all nodes, and returns those since the last poll.
///
/// This needs only the right to read. A recording ends ten seconds after its latest poll.
#[utoipa::path(post, path = "/v1/recordings", operation_id = "poll_recording", request_body = PollBody,
    responses((status = 200, body = Recording), (status = 404), (status = 429), (status = 503)))]
pub async fn poll(State(api): Shared, request: Request<Body>) -> HandlerResult {
    let body = body::read(request).await?;
    let PollBody { id, limit, halvings, last } = request::read(&body, r#"{"id":4711,"limit":"api"}"#)?;
    let mut recording = rules_of(&api, &limit).await?;

    let poll = Poll { id, limit: limit.clone(), is_inline: recording.inline, halvings, is_last: last };
    let own = run_blocking({
        let (api, poll) = (Arc::clone(&api), poll.clone());
        move || api.driver.recorder().poll(&poll, api.driver.now())
    });
    let own = own.await?.ok_or_else(|| {
        let detail = format!("{RECORDINGS_MAX} recordings run already; wait until one of them has ended");
        Problem::new(Kind::TooManyRecordings, detail)
    })?;

    (recording.parts, recording.coverage) = api.queries.ask_peers(&Query::Recording(poll), Freshness::Live).await;
    recording.parts.push(own);
    recording.coverage.nodes.push(api.queries.covered_node());

    run_blocking(move || {
        // a peer masks its own keys too, but its configuration may lack the mark
        recording.parts.iter_mut().for_each(|part| api.secret_keys.mask_recorded_keys(&limit, part));
        render::json(&recording)
    })
    .await
}

/// A response that has only the rules of the limit called `name`.
async fn rules_of(api: &Arc<Api>, name: &str) -> Result<Recording, Problem> {
    if let Limit::Inline(rule) = api.resolve(name, "", Freshness::Cached).await? {
        let off = api.is_off(LimitRef::Inline(&rule));
        return Ok(Recording { inline: true, off, rule: RecordedRule::of(&rule), ..Recording::default() });
    }

    let limits = api.driver.limits();
    let limit = limits.find(name).ok_or_else(|| Problem::unknown_limit(name, &limits))?;
    if limit.rule().is_concurrency() {
        return Err(invalid(format!(
            "limit {name:?} limits concurrency, so it has no rate to tune; `spillgate lease list` shows who holds its slots"
        )));
    }

    let plans_without_rate = limit.plans().map(|(plan, _)| plan).filter(|plan| limit.plan_inherits_rate(plan));
    Ok(Recording {
        off: api.is_off(LimitRef::Named(name)),
        rule: RecordedRule::of(limit.rule()),
        plans: limit.plans().map(|(_, rule)| RecordedRule::of(rule)).collect(),
        plans_without_rate: plans_without_rate.map(str::to_owned).collect(),
        ..Recording::default()
    })
}
