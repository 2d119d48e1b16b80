//! Handles the requests about leases.

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::{Request, Response, Uri};
use bytes::Bytes;
use serde::Deserialize;
use spillgate_core::decision::{self, Check, CheckError};
use spillgate_core::lease::{Change, LeaseError, LeaseId, LeaseRequest, LeaseView};
use spillgate_core::time::Nanos;
use spillgate_responses::{Decision, Lease, Leases, schemas};
use utoipa::{IntoParams, ToSchema};

use super::idempotency::{Headers, idempotency_key, rejection, replayed_if};
use super::parameters::{self, PathResult};
use super::{Shared, run_blocking};
use crate::api::Api;
use crate::api::decide::reached;
use crate::api::gate::Operation;
use crate::api::problem::{Kind, Problem};
use crate::api::render::{self, Decided};
use crate::api::request::{self, checked_key, shorten};
use crate::api::server::body;
use crate::api::server::cork::Eof;

/// The default and the largest number of leases in a listing.
const LISTED_DEFAULT: usize = 1000;
const LISTED_MAX: usize = 10_000;

/// The denial of a request for a lease that is willing to wait this long does not count toward a ban. Such a caller
/// waits for its turn, as `spillgate run` does, and asks again when its wait ends.
const LONG_WAIT: Nanos = Nanos::SECOND;

/// How often a waiting request looks whether a peer has granted its retry.
const LOOK_EVERY: Nanos = Nanos::from_millis(100);

type HandlerResult = Result<Response<Bytes>, Problem>;
type Routed = Result<Response<Body>, Problem>;

/// A decision, and the lease if the request is allowed.
#[derive(ToSchema)]
#[expect(dead_code, reason = "it only describes what `render::leased` writes")]
struct DecisionAndLease {
    #[serde(flatten)]
    decision: Decision,
    #[schema(schema_with = schemas::lease_id)]
    lease: Option<String>,
    /// How long the lease lasts unless it is renewed.
    expires_in_ms: Option<u64>,
}

fn lease_json(api: &Api, lease: &LeaseView) -> Lease {
    Lease {
        lease: lease.id.to_string(),
        limit: lease.rule.limit().to_owned(),
        key: api.secret_keys.shown_key(lease.rule.limit(), lease.rule.origin(), &lease.key).into_owned(),
        cost: lease.cost,
        holder: lease.holder.as_deref().map(str::to_owned),
        node: lease.node.to_string(),
        state: lease.state.as_str().to_owned(),
        age_ms: lease.age.as_millis_ceil(),
        expires_in_ms: millis(lease.expires_in),
    }
}

/// Rounded down, so that a holder never counts on more time than it has.
const fn millis(time: Nanos) -> u64 {
    time.0 / 1_000_000
}

/// Handles the request for a lease in `body`. At `eof` the client may have disconnected, and its wait ends.
pub async fn take(api: &Api, body: &[u8], idempotency_key: Option<&str>, eof: Option<&Eof>) -> HandlerResult {
    let (wanted, terms) = request::lease(body, api.driver.new_lease_id())?;

    let mut request = LeaseRequest { check: wanted.check(), wait: wanted.wait, terms };
    let _guard;
    if let Some(idempotency_key) = idempotency_key {
        api.admit(Operation::Lease)?;
        _guard = api.driver.lock_idempotency_key(idempotency_key).await;
        let id = api.driver.node().lease_id_for(idempotency_key, &request);
        request.terms.id = id.map_err(|error| rejection(api, error))?;
        if is_repeated(api, &request) {
            return replay(api, &request).await;
        }
    }

    // a client that gives up still reads the response, so that it can end a lease that comes late
    let eof = if wanted.wait > Nanos::ZERO { eof } else { None };
    let gone = async {
        tokio::select! {
            () = reached(eof) => {}
            () = granted_elsewhere(api, &request), if idempotency_key.is_some() => {}
        }
    };

    let mut decision = match api.driver.acquire(&request, gone).await.map_err(|e| problem(api, &e))? {
        Some(decision) => decision,
        None => {
            let decision = check_rate(api, &request, eof).await.map_err(|e| api.problem(&e))?;
            if decision.allowed {
                // a dry run allows the request without the counts, but its settlement would need them
                api.admit(Operation::Change)?;
                api.driver.reserve(&request, &decision).map_err(|e| api.problem(&e))?;
            }
            decision
        }
    };
    if idempotency_key.is_some() && is_repeated(api, &request) {
        return replay(api, &request).await;
    }

    if wanted.wait < LONG_WAIT {
        decision = api.driver.conclude(&request.check, decision);
    }
    let decision = api.require_decision(decision)?;
    api.keeper.record(&request.check, &decision);
    api.reject_too_large(request.check.limit, &decision)?;

    let lease = api.driver.node().lease(request.terms.id, api.driver.now());
    let lease = if decision.allowed { lease } else { None };
    let decided = Decided { limit: request.check.limit, key: &wanted.key, decision: &decision };
    Ok(render::leased(decided, lease.map(|lease| (lease.id, lease.ttl)), |limit| api.kind_of(limit)))
}

/// Decides the check of a lease under a rate. A denial does not count toward a ban yet.
async fn check_rate(
    api: &Api,
    request: &LeaseRequest<'_>,
    eof: Option<&Eof>,
) -> Result<decision::Decision, CheckError> {
    // the driver bounds the requests that wait for tokens
    let needs_permit = request.wait == Nanos::ZERO && !api.driver.decides_alone();
    let permit = if needs_permit { api.permit() } else { None };
    if needs_permit && permit.is_none() {
        return api.driver.check_locally(&request.check);
    }
    api.check_without_ban(request.check, request.wait, None, eof).await
}

/// Whether another request with the same idempotency key has got the lease.
fn is_repeated(api: &Api, request: &LeaseRequest<'_>) -> bool {
    let id = request.terms.id;
    api.driver.node().original_lease(id).is_some_and(|original| original != id)
}

async fn granted_elsewhere(api: &Api, request: &LeaseRequest<'_>) {
    while !is_repeated(api, request) {
        tokio::time::sleep(LOOK_EVERY.into()).await;
    }
}

/// Handles a request whose lease has been granted before. The lease is renewed, so that its holder has the whole time.
async fn replay(api: &Api, LeaseRequest { check, terms, .. }: &LeaseRequest<'_>) -> HandlerResult {
    let lease = api.driver.change_lease(terms.id, Change::Renew, false).await.map_err(|e| problem(api, &e))?;
    let peek = Check { cost: 0, ..*check };
    let mut decision = api.check_without_ban(peek, Nanos::ZERO, None, None).await.map_err(|e| api.problem(&e))?;
    decision.allowed = true;
    decision.reason = None;
    decision.cost = check.cost;
    decision.retry_after = Nanos::ZERO;
    decision.delay = lease.delay;
    let decided = Decided { limit: check.limit, key: check.key, decision: &decision };
    Ok(replayed_if(true, render::leased(decided, Some((lease.id, lease.ttl)), |limit| api.kind_of(limit))))
}

/// Renews, releases or settles the lease with that id.
pub async fn change(api: &Api, id: LeaseId, change: Change) -> HandlerResult {
    api.admit_lease(id)?;
    let permit = api.permit();
    let lease = api.driver.change_lease(id, change, permit.is_some()).await.map_err(|e| problem(api, &e))?;
    Ok(render::whole(&lease_json(api, &lease)))
}

/// The id of a lease in a path.
fn id_in(path: PathResult<String>) -> Result<LeaseId, Problem> {
    let id = parameters::limit(path)?;
    id.parse().map_err(|_| {
        let detail = format!("{:?} is not the id of a lease; POST /v1/leases returns one as \"lease\"", shorten(&id));
        Problem::new(Kind::NotFound, detail)
    })
}

fn problem(api: &Api, error: &LeaseError) -> Problem {
    let kind = match error {
        LeaseError::Check(error) => return api.problem(error),
        LeaseError::Unknown if api.driver.node().summary().silent > 0 => {
            let detail = "this node does not know the lease, but a silent peer may; try again, or ask another node";
            return Problem::new(Kind::Unavailable, detail);
        }
        LeaseError::Holder(_) | LeaseError::NoRate(_) => Kind::InvalidValue,
        LeaseError::TooMany => Kind::TooManyLeases,
        LeaseError::TooManyOfKey(_) => Kind::TooManyLeasesOfKey,
        LeaseError::Unknown | LeaseError::Ended(_) => Kind::LeaseEnded,
        LeaseError::Unavailable => return Problem::new(Kind::Unavailable, error.to_string()).untaken(),
    };
    Problem::new(kind, error.to_string())
}

/// Takes tokens as a lease, if the check is allowed.
#[utoipa::path(post, path = "/v1/leases", operation_id = "take_lease", request_body = request::LeaseBody<'_>, params(Headers),
    responses((status = 200, body = DecisionAndLease), (status = 404), (status = 410), (status = 429), (status = 503)))]
pub async fn post(State(api): Shared, request: Request<Body>) -> Routed {
    let eof = request.extensions().get::<Eof>().cloned();
    let id = idempotency_key(request.headers());
    let body = body::read(request).await?;
    Ok(take(&api, &body, id?.as_deref(), eof.as_ref()).await?.map(Body::from))
}

/// Renews a lease, so that it lasts for its whole `ttl_ms` from now.
#[utoipa::path(post, path = "/v1/leases/{lease}/renew", operation_id = "renew_lease",
    responses((status = 200, body = Lease), (status = 404), (status = 410), (status = 503)))]
pub async fn renew(State(api): Shared, id: PathResult<String>, request: Request<Body>) -> Routed {
    without_body(&api, id, Change::Renew, request).await
}

/// Releases a lease, which gives all its tokens back.
#[utoipa::path(delete, path = "/v1/leases/{lease}", operation_id = "release_lease",
    responses((status = 200, body = Lease), (status = 404), (status = 410), (status = 503)))]
pub async fn release(State(api): Shared, id: PathResult<String>, request: Request<Body>) -> Routed {
    without_body(&api, id, Change::Release, request).await
}

async fn without_body(api: &Api, id: PathResult<String>, what: Change, request: Request<Body>) -> Routed {
    let (parts, body) = request.into_parts();
    body::discard_body(&parts.headers, body).await;
    Ok(change(api, id_in(id)?, what).await?.map(Body::from))
}

/// Ends a lease under a rate, and replaces its estimated cost with the real one.
#[utoipa::path(post, path = "/v1/leases/{lease}/settle", operation_id = "settle_lease",
    request_body = request::SettlementBody,
    responses((status = 200, body = Lease), (status = 404), (status = 410), (status = 503)))]
pub async fn settle(State(api): Shared, id: PathResult<String>, request: Request<Body>) -> Routed {
    let cost = request::settlement(&body::read(request).await?)?;
    Ok(change(&api, id_in(id)?, Change::Settle(cost)).await?.map(Body::from))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ListQuery {
    /// Selects the leases of one limit.
    limit: Option<String>,
    /// Selects the leases of one key.
    key: Option<String>,
    #[param(schema_with = listed)]
    n: Option<String>,
}

schemas::members! {
    /// The most leases to list. The default is 1000.
    listed = schemas::number(1, LISTED_MAX as u64);
}

/// Lists the leases that are held in the cluster, the oldest first.
#[utoipa::path(get, path = "/v1/leases", operation_id = "list_leases", params(ListQuery),
    responses((status = 200, body = Leases), (status = 503)))]
pub async fn list(State(api): Shared, uri: Uri) -> Routed {
    run_blocking(move || held(&api, &uri)).await?
}

/// Lists the leases that are held. An empty parameter counts as absent. May take some milliseconds.
fn held(api: &Api, uri: &Uri) -> Routed {
    let Query(ListQuery { limit, key, n }) = Query::try_from_uri(uri).map_err(|e| {
        Problem::new(Kind::Malformed, format!("{}; send for example ?limit=jobs&key=acme", e.body_text()))
    })?;
    let [limit, key, n] = [limit, key, n].map(|text| text.filter(|text| !text.is_empty()));
    let n = n.map_or(Ok(LISTED_DEFAULT), |n| parameters::number(&n, LISTED_MAX))?;
    let key = key.map(|key| checked_key(key.into())).transpose()?;
    let leases = api.driver.node().leases(limit.as_deref(), key.as_deref(), api.driver.now());
    Ok(render::json(&Leases {
        leases: leases.iter().take(n).map(|lease| lease_json(api, lease)).collect(),
        total: leases.len(),
    }))
}
