//! The HTTP routes of envoyproxy/ratelimit. Envoy's API defines their messages.

use axum::body::Body;
use axum::extract::{Extension, State};
use utoipa::ToSchema;

use super::{HandlerResult, Shared, run_blocking, status};
use crate::api::envoy::json;
use crate::api::problem::Problem;
use crate::api::server::body;
use crate::api::server::rights::Rights;

/// Envoy's message `RateLimitRequest`. Only its required members are listed.
#[derive(ToSchema)]
#[expect(dead_code, reason = "it only describes what `json::respond` reads")]
struct RateLimitRequest {
    /// The domain of the descriptors.
    domain: String,
    /// The descriptors to count.
    descriptors: Vec<serde_json::Value>,
}

/// Envoy's message `RateLimitResponse`. Only its required member is listed.
#[derive(ToSchema)]
#[schema(rename_all = "camelCase")]
#[expect(dead_code, reason = "it only describes what `json::respond` writes")]
struct RateLimitResponse {
    /// `OK` or `OVER_LIMIT`.
    overall_code: String,
}

/// Envoy's rate limit service, with the messages of envoy.service.ratelimit.v3 as JSON.
///
/// The body may have any content type, as with envoyproxy/ratelimit.
#[utoipa::path(post, path = "/json", request_body = RateLimitRequest, responses((status = 503),
    (status = 200, body = RateLimitResponse, description = "Allowed."),
    (status = 429, body = RateLimitResponse, description = "Over the limit.")))]
pub async fn should_rate_limit(
    State(api): Shared,
    Extension(rights): Extension<Rights>,
    mut body: Body,
) -> HandlerResult {
    json::respond(&api, rights, &body::read_any(&mut body).await?).await
}

/// Lists the rules in the files of envoyproxy/ratelimit, one a line.
#[utoipa::path(get, path = "/rlconfig", responses((status = 200, body = String), (status = 503)))]
pub async fn list_envoy_rules(State(api): Shared) -> Result<String, Problem> {
    run_blocking(move || json::rules(&api)).await
}

/// Responds like /readyz, with the text OK.
#[utoipa::path(get, path = "/healthcheck", responses((status = 200, body = String), (status = 503)))]
pub async fn healthcheck(api: Shared) -> Result<&'static str, Problem> {
    status::readyz(api).await.map(|_| "OK")
}
