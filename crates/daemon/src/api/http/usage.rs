//! `/v1/usage/{limit}/{key}`: the periods of one key, imported usage, and top-ups.

use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::State;
use axum::http::Request;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use spillgate_core::internals::records::Source;
use spillgate_core::limit::CAPACITY_MAX;
use spillgate_core::metering::{Import, USAGE_MAX, UsageError};
use spillgate_core::time::Now;
use spillgate_responses::{UsagePeriods, UsageRaised, UsageRow, schemas};
use utoipa::ToSchema;
use utoipa::openapi::{ArrayBuilder, Ref};

use super::audit::Note;
use super::idempotency::{checked_id, rejection};
use super::key_settings::{apply, instant};
use super::parameters::{self, KEYS_MAX, PathResult, strip_top_up};
use super::{HandlerResult, Shared, run_blocking};
use crate::api::gate::Operation;
use crate::api::problem::{Kind, Problem};
use crate::api::request::{self, Number, Object, checked_key, invalid};
use crate::api::server::body;
use crate::api::{Api, render};
use crate::events::{EventQuery, Id};

/// How long an import waits for a recount to end, and how often it looks.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(10);

const NEEDS_CLUSTER: &str = "rows of usage and top-ups need [cluster]: Redis keeps neither, so a node that shares only \
    Redis does not know what the others have counted or were given; add [cluster] to the configuration, even for one \
    node, or read a key's running usage with GET /v1/keys/{limit}/{key}";

schemas::members! {
    /// The tokens that the key has used.
    used = schemas::number(0, USAGE_MAX);
    /// The tokens that the key gets beyond its rate. 0 removes the top-up.
    tokens = schemas::number(0, CAPACITY_MAX);
}

/// The number to which the usage of a key's running period is raised.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewUsage)]
struct UsedBody {
    #[schema(schema_with = used)]
    used: Number,
    /// The plan that the key's requests name. The default is the plan of its last check. An empty text means no plan.
    plan: Option<String>,
}

/// A key, and the number to which the usage of its running period is raised.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewKeyUsage)]
struct KeyUsedBody {
    #[schema(schema_with = schemas::key)]
    key: String,
    #[schema(schema_with = used)]
    used: Number,
    /// The plan that the key's requests name. The default is the plan of its last check. An empty text means no plan.
    plan: Option<String>,
    /// The end of the period that has this usage, in RFC 3339. Once it has passed, the item changes nothing.
    #[schema(example = "2027-02-01T00:00:00Z")]
    ends_at: Option<String>,
}

/// The usage of many keys.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ManyUsages)]
struct ManyBody {
    #[schema(schema_with = many_keys)]
    usage: Vec<Object<KeyUsedBody>>,
    /// A name for this import. With it, each `used` is added to the key's usage. A request with the same name and the same
    /// items adds nothing, at any node and for 400 days.
    #[schema(min_length = 1, max_length = 255)]
    add: Option<String>,
}

fn many_keys() -> ArrayBuilder {
    ArrayBuilder::new()
        .items(Ref::from_schema_name(KeyUsedBody::name()))
        .max_items(Some(KEYS_MAX))
        .description(Some("One item for each key."))
}

/// Tokens that a key gets beyond its rate, until its running period ends.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = TopUp)]
struct ExtraBody {
    #[schema(schema_with = tokens)]
    tokens: Number,
    /// The plan that the key's requests name. The default is the plan of its last check. An empty text means no plan.
    plan: Option<String>,
}

/// The schemas that the router doesn't find by itself.
#[derive(utoipa::OpenApi)]
#[openapi(paths(set_extra), components(schemas(ExtraBody, KeyUsedBody)))]
pub(super) struct Unrouted;

impl Api {
    fn usage_problem(&self, error: &UsageError) -> Problem {
        match error {
            UsageError::Check(error) => self.operator_problem(error),
            UsageError::NotMetered(_) => Problem::new(Kind::NotMetered, error.to_string()),
            UsageError::Unavailable => Problem::new(Kind::Unavailable, error.to_string()),
            UsageError::Interrupted => Problem::new(Kind::ImportInterrupted, error.to_string()),
            UsageError::Idempotency(error) => rejection(self, *error),
            UsageError::Blocked | UsageError::Unlimited | UsageError::TooMany(_) => invalid(error.to_string()),
        }
    }

    /// Rejects a request for usage while the node's table is incomplete, because rows would be missing. The table of a node that
    /// shares only Redis is never complete.
    pub(super) fn reject_without_table(&self) -> Result<u64, Problem> {
        if self.driver.shares_only_store() {
            return Err(Problem::new(Kind::NeedsCluster, NEEDS_CLUSTER));
        }
        let detail = "the node is joining its cluster, and does not have all usage yet; try again, or ask another node";
        self.driver.node().origin().map(|origin| origin.run).ok_or_else(|| Problem::new(Kind::Joining, detail))
    }

    /// Rejects a limit that is unknown or not metered. Usage outlives its limit, so call this only if there is none.
    pub(super) fn reject_unmetered(&self, limit: &str) -> Result<(), Problem> {
        self.reject_unknown(limit)?;
        let is_metered = self.driver.limits().find(limit).is_some_and(|limit| limit.rule().is_metered());
        if is_metered { Ok(()) } else { Err(self.usage_problem(&UsageError::NotMetered(limit.to_owned()))) }
    }

    /// Raises the usage of keys, and waits for a recount to end if there is one. An error has the index of its key.
    fn import(&self, limit: &str, keys: &[Import<'_>]) -> Result<usize, (usize, UsageError)> {
        let runtime = tokio::runtime::Handle::current();
        runtime.block_on(self.driver.before_import(limit, keys));

        let node = self.driver.node();
        let begun = Instant::now();
        let mut raised = 0;
        let result = loop {
            let import = |now| node.metering().import(limit, keys, now, &mut raised);
            match self.without_events(limit, keys, import) {
                Err((_, UsageError::Unavailable)) if begun.elapsed() < IMPORT_TIMEOUT => std::thread::sleep(LOOK_EVERY),
                result => break result,
            }
        };
        if raised > 0 {
            self.note_import(limit);
        }
        self.driver.send_changes();

        let imported = match &result {
            Ok(()) => keys,
            Err((index, UsageError::Unavailable)) => &keys[..*index],
            Err(_) => &[],
        };
        runtime.block_on(self.driver.after_import(limit, imported));
        result.map(|()| raised)
    }

    /// Runs an `import` of these `keys`, and tells the peers of the thresholds that are to cause no event.
    fn without_events<T>(&self, limit: &str, keys: &[Import<'_>], import: impl FnOnce(Now) -> T) -> T {
        let mut thresholds = Vec::new();
        let result = self.events.without_events(&self.driver, limit, keys, &mut thresholds, import);

        for query in EventQuery::imported(&thresholds) {
            tokio::runtime::Handle::current().block_on(self.queries.ask_about_events(query));
        }
        result
    }

    /// Adds the usage of keys, unless an import with that `name` has done so. Returns for how many keys.
    fn add(&self, limit: &str, name: &str, keys: &[Import<'_>]) -> Result<usize, Problem> {
        // the repetition of an import under way must see that it is done
        static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
        let problem = |(index, error): (Option<usize>, UsageError)| match index {
            Some(index) => self.usage_problem(&error).of_item("usage", index),
            None => self.usage_problem(&error),
        };

        self.reject_without_table()?;
        self.admit(Operation::Lease)?;
        let _alone = ONE_AT_A_TIME.lock();
        let prepared = self.driver.node().metering().prepare_addition(limit, name, keys, self.driver.now());
        let Some(mut addition) = prepared.map_err(problem)? else { return Ok(0) };

        apply(self, Vec::from_iter(addition.begun.take()))?;
        let (added, done) = self.without_events(limit, keys, |_| self.driver.add_usage(&addition)).map_err(problem)?;
        self.note_import(limit);
        self.control.save_usage();
        apply(self, vec![done])?;
        Ok(added)
    }

    /// Lets all nodes remember an import, so that they add no backup to it.
    fn note_import(&self, limit: &str) {
        let note = self.driver.node().metering().prepare_import_note(limit, self.driver.now());
        if let Err(error) = self.driver.merge(note.into_iter().collect(), Source::Own) {
            tracing::error!(%error, limit, "an import can't be remembered, so a backup that joins may be added to it");
        }
    }

    fn running_row(&self, limit: &str, key: String, plan: Option<&str>) -> HandlerResult {
        let row = self.driver.node().metering().running(limit, &key, plan, self.driver.now());
        Ok(render::json(&UsageRow::new(key, &row.map_err(|error| self.usage_problem(&error))?)))
    }
}

/// Returns the usage of a key in its running and its ended periods.
#[utoipa::path(get, path = "/v1/usage/{name}/{*key}", operation_id = "get_usage",
    responses((status = 200, body = UsagePeriods), (status = 404), (status = 409), (status = 503)))]
pub async fn get(State(api): Shared, path: PathResult<(String, String)>) -> HandlerResult {
    let (limit, key) = parameters::limit_and_key(path)?;
    run_blocking(move || {
        api.reject_without_table()?;
        let rows = api.driver.node().metering().rows(&limit, &key, api.driver.now());
        if rows.is_empty() {
            api.reject_unmetered(&limit)?;
        }
        Ok(render::json(&UsagePeriods { usage: rows.iter().map(|row| UsageRow::new(key.clone(), row)).collect() }))
    })
    .await?
}

/// Raises the usage of a key's running period to at least a number.
///
/// It is safe to repeat this request, at any node.
#[utoipa::path(put, path = "/v1/usage/{name}/{*key}", operation_id = "raise_usage", request_body = UsedBody,
    responses((status = 200, body = UsageRow), (status = 404), (status = 409), (status = 503)))]
pub async fn raise(
    State(api): Shared,
    mut path: PathResult<(String, String)>,
    request: Request<Body>,
) -> HandlerResult {
    let uri = request.uri().clone();
    let body = body::read(request).await?;
    let is_top_up = path.as_mut().is_ok_and(|path| strip_top_up(&uri, &mut path.1));
    let (limit, key) = parameters::limit_and_key(path)?;
    if is_top_up {
        return run_blocking(move || set_extra(&api, &limit, key, &body)).await?;
    }
    let UsedBody { used, plan } = request::read(&body, r#"{"used":420}"#)?;
    let used = used.whole("used", USAGE_MAX)?;
    run_blocking(move || {
        let import = Import { key: &key, plan: plan.as_deref(), used };
        api.import(&limit, &[import]).map_err(|(_, error)| api.usage_problem(&error))?;
        api.running_row(&limit, key, plan.as_deref())
    })
    .await?
}

/// Raises the usage of many keys' running periods, or adds to it.
///
/// If one key is invalid, none is changed. It is safe to repeat this request, at any node.
#[utoipa::path(post, path = "/v1/usage/{name}", operation_id = "raise_many_usages", request_body = ManyBody,
    responses((status = 200, body = UsageRaised), (status = 404), (status = 409), (status = 503)))]
pub async fn raise_many(State(api): Shared, limit: PathResult<String>, request: Request<Body>) -> HandlerResult {
    let body = body::read(request).await?;
    let limit = parameters::limit(limit)?;
    let result = run_blocking(move || raise_all(&api, &limit, &body)).await??;
    Ok(Note::imported(result.raised, render::json(&result)))
}

/// A checked [`KeyUsedBody`].
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Item {
    key: String,
    used: u64,
    plan: Option<String>,
    ends: Option<u64>,
}

impl Item {
    fn of(KeyUsedBody { key, used, plan, ends_at }: KeyUsedBody) -> Result<Self, Problem> {
        let ends = ends_at.map(|text| instant("ends_at", &text)).transpose()?;
        Ok(Self { key: checked_key(key.into())?.into_owned(), used: used.whole("used", USAGE_MAX)?, plan, ends })
    }

    /// What the item imports at that millisecond.
    fn import(&self, millis: u64) -> Import<'_> {
        if self.ends.is_some_and(|ends| ends <= millis) {
            return Import { key: &self.key, plan: None, used: 0 };
        }
        Import { key: &self.key, plan: self.plan.as_deref(), used: self.used }
    }
}

/// The name under which the nodes remember an addition. It depends neither on the order of the `items`, nor on the time.
fn name_with_items(name: &str, items: &[Item]) -> String {
    let sorted = BTreeSet::from_iter(items);
    Id::of(&json!([name, sorted]).to_string(), &[]).text()
}

fn raise_all(api: &Api, limit: &str, body: &[u8]) -> Result<UsageRaised, Problem> {
    let ManyBody { usage, add } = request::read(body, r#"{"usage":[{"key":"acme","used":420}]}"#)?;
    if usage.len() > KEYS_MAX {
        return Err(invalid(format!("there are {} keys, one request may have {KEYS_MAX}", usage.len())));
    }
    api.reject_unmetered(limit)?;
    let items = usage.into_iter().enumerate().map(|(i, item)| Item::of(item.0).map_err(|p| p.of_item("usage", i)));
    let items = items.collect::<Result<Vec<_>, _>>()?;
    let now = api.driver.now().wall_millis();
    let keys = Vec::from_iter(items.iter().map(|item| item.import(now)));

    let raised = match add {
        Some(name) => {
            reject_repeated(&keys)?;
            api.add(limit, &name_with_items(checked_id("add", &name)?, &items), &keys)?
        }
        None => api.import(limit, &keys).map_err(|(index, error)| match error {
            UsageError::Unavailable => api.usage_problem(&error),
            _ => api.usage_problem(&error).of_item("usage", index),
        })?,
    };
    Ok(UsageRaised { raised, unchanged: keys.len().saturating_sub(raised) })
}

/// Rejects two items for the same count, of which an addition would take the second for a repetition.
fn reject_repeated(keys: &[Import<'_>]) -> Result<(), Problem> {
    let mut known = HashSet::new();
    match keys.iter().position(|import| import.used > 0 && !known.insert((import.key, import.plan))) {
        Some(index) => Err(invalid("the key is given twice").of_item("usage", index)),
        None => Ok(()),
    }
}

/// Gives a key a top-up for its running period, in place of an earlier one.
///
/// The top-up ends with the period, and leaves the key's settings alone.
#[utoipa::path(put, path = "/v1/usage/{name}/{key}/extra", operation_id = "set_extra", request_body = ExtraBody,
    responses((status = 200, body = UsageRow), (status = 404), (status = 409), (status = 503)))]
fn set_extra(api: &Api, limit: &str, key: String, body: &[u8]) -> HandlerResult {
    let ExtraBody { tokens, plan } = request::read(body, r#"{"tokens":10000}"#)?;
    let tokens = tokens.whole("tokens", CAPACITY_MAX)?;
    api.reject_without_table()?;
    let record = api.driver.node().metering().prepare_top_up(limit, &key, plan.as_deref(), tokens, api.driver.now());
    apply(api, vec![record.map_err(|error| api.usage_problem(&error))?])?;
    api.running_row(limit, key, plan.as_deref())
}
