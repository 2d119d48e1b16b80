//! The gRPC methods: Envoy's rate limit service, and health checks.

use axum::BoxError;
use axum::body::Body;
use axum::http::{Request, Response};
use bytes::Bytes;
use prost::Message;

use super::grpc::{Code, Failure, call, failed, of_problem};
use crate::api::server::body;
use crate::api::server::listen::Remote;
use crate::api::server::rights::Need;
use crate::api::{Api, Readiness};

/// The services that health checks may name. The last one is the name that envoyproxy/ratelimit gives itself.
const SERVICES: [&str; 3] = ["", "envoy.service.ratelimit.v3.RateLimitService", "ratelimit"];

#[derive(Clone, PartialEq, Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, Message)]
struct HealthCheckResponse {
    /// 1: serving, 2: not serving.
    #[prost(int32, tag = "1")]
    status: i32,
}

/// Handles a gRPC call.
pub async fn respond<B>(api: &Api, remote: Remote, request: Request<B>) -> Response<Body>
where
    B: hyper::body::Body<Data = Bytes> + Unpin,
    B::Error: Into<BoxError>,
{
    let (parts, mut body) = request.into_parts();
    let bytes = match body::read_any(&mut body).await {
        Ok(bytes) => bytes,
        Err(problem) => return failed(of_problem(problem)),
    };

    let response = match parts.uri.path() {
        "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit" => {
            let need = if api.control.gateways().is_envoy_public { Need::Nothing } else { Need::Application };
            match api.access.require(need, remote, &parts.headers) {
                Ok(()) => {
                    let rights = api.access.of_request(remote, &parts.headers);
                    call(&bytes, async |asked| super::should_rate_limit(api, rights, asked).await).await
                }
                Err(problem) => Err(of_problem(problem)),
            }
        }
        "/grpc.health.v1.Health/Check" => call(&bytes, async |asked| health(api, &asked)).await,
        other => {
            let other: String = other.chars().take(256).collect();
            Err((Code::Unimplemented, format!("there is no {other} here")))
        }
    };

    response.unwrap_or_else(failed)
}

fn health(api: &Api, asked: &HealthCheckRequest) -> Result<HealthCheckResponse, Failure> {
    if !SERVICES.contains(&asked.service.as_str()) {
        let service: String = asked.service.chars().take(256).collect();
        return Err((Code::NotFound, format!("there is no service {service:?} here")));
    }
    Ok(HealthCheckResponse { status: if api.control.readiness() == Readiness::Ready { 1 } else { 2 } })
}
