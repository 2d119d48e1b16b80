//! Handles the requests that check, from the body to the response.

use axum::http::Response;
use bytes::Bytes;
use spillgate_core::decision::Decision;
use spillgate_core::time::Nanos;

use crate::api::Api;
use crate::api::answer::{self, Answer};
use crate::api::ask::refuse_mistake;
use crate::api::problem::Problem;
use crate::api::request::{self, CheckRequest, Target};
use crate::api::server::cork::Eof;

/// Answers the check in `body`. At `eof` the client may have disconnected, and the wait that it asked for ends.
pub async fn one(api: &Api, body: &[u8], eof: Option<&Eof>) -> Result<Response<Bytes>, Problem> {
    let (wanted, decision) = decide(api, body, eof).await?;
    let answer = Answer { limit: wanted.limit.as_ref(), key: &wanted.key, decision: &decision };
    Ok(answer::one(answer, |limit| api.is_windowed(limit)))
}

/// Reads and decides the check in `body`; `eof` works as in [`one`].
pub async fn decide<'b>(api: &Api, body: &'b [u8], eof: Option<&Eof>) -> Result<(CheckRequest<'b>, Decision), Problem> {
    let wanted = request::check(body)?;
    let decision = api.check(&wanted, eof).await?;
    refuse_mistake(wanted.limit.as_ref().name(), &decision)?;
    Ok((wanted, decision))
}

/// Answers the check in `body`, and counts its cost even if it is denied.
pub async fn count(api: &Api, body: &[u8]) -> Result<Response<Bytes>, Problem> {
    let Target { limit, key, cost } = request::charge(body)?;
    let wanted = CheckRequest { limit, key, cost, wait: Nanos::ZERO, priority: "normal".into() };
    let mut decision = api.check(&wanted, None).await?;
    if decision.reason.is_some() && cost > 0 {
        decision = api.driver.count_refused(&wanted.check(), &decision).map_err(|e| api.problem(&e))?;
    }
    let answer = Answer { limit: wanted.limit.as_ref(), key: &wanted.key, decision: &decision };
    Ok(answer::counted(answer, |limit| api.is_windowed(limit)))
}

/// Answers the batch of checks in `body`; `eof` works as in [`one`].
pub async fn many(api: &Api, body: &[u8], eof: Option<&Eof>) -> Result<Response<Bytes>, Problem> {
    let batch = request::batch(body)?;
    api.refuse_if_draining()?;
    let slot = api.slot();
    // without a slot the response is not held, though Redis may still decide
    let wait = |i: usize| if slot.is_some() { batch.checks[i].wait } else { Nanos::ZERO };
    let asked: Vec<_> = batch.checks.iter().map(CheckRequest::check).collect();
    let decisions = api.checks(&asked, batch.mode, wait, eof).await.map_err(|e| api.problem_of_item(&e))?;
    let answers = asked.iter().zip(&decisions);
    let answers: Vec<_> =
        answers.map(|(asked, decision)| Answer { limit: asked.limit, key: asked.key, decision }).collect();
    Ok(answer::many(&answers, batch.mode, |limit| api.is_windowed(limit)))
}
