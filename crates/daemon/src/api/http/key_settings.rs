//! `/v1/limits/{limit}/keys`: the settings of single keys.

mod patch;
mod review;

use std::collections::HashMap;

use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::{Request, Response, StatusCode, Uri};
use axum::response::IntoResponse as _;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Map, Value};
use spillgate_core::internals::key_changes::{self, KeyChange, KeysError, Prepared};
use spillgate_core::internals::records::{self, Kind as RecordKind, Record, Setting, Source, Subject};
use spillgate_core::limit::{CAPACITY_MAX, CONCURRENCY_MAX, KeySettings, Limit, Limits, format_instant, parse_instant};
use spillgate_core::rate::Rate;
use spillgate_responses::{self as responses, KeysPage, KeysSet, Warning, schemas};
use utoipa::ToSchema;
use utoipa::openapi::{AllOfBuilder, ArrayBuilder, ObjectBuilder, Ref};

use self::patch::{Known, has_rate};
use super::audit::Note;
use super::parameters::{self, KEYS_MAX, PageQuery, PathResult};
use super::{HandlerResult, Shared, run_blocking};
use crate::api::problem::{Kind, Problem};
use crate::api::request::{self, Number, Object, invalid, shorten};
use crate::api::server::body;
use crate::api::server::rights::Rights;
use crate::api::{Api, render};

const EXAMPLE: &str = r#"{"plan":"gold"}"#;

/// Of two changes that keep the same settings of a key, one would be lost.
static ONE_PATCH_AT_A_TIME: Mutex<()> = Mutex::new(());

/// The settings of a key in a request.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewKeySettings)]
struct SettingsBody {
    #[schema(schema_with = schemas::optional_key)]
    key: Option<String>,
    /// One of the limit's plans.
    plan: Option<String>,
    /// A rate of the key's own, like `500/s`.
    #[schema(example = "1M/month")]
    rate: Option<String>,
    #[schema(schema_with = schemas::burst)]
    burst: Option<Number>,
    /// How many tokens the key's leases may hold at once.
    #[schema(value_type = Option<u64>)]
    concurrency: Option<Number>,
    /// The time zone of the key's calendar.
    #[schema(example = "Europe/Berlin")]
    timezone: Option<String>,
    /// The start of any one of the key's periods, in local time.
    #[schema(example = "2026-01-31T00:00")]
    starts: Option<String>,
    /// When all settings of the key end, in RFC 3339.
    #[schema(example = "2027-01-01T00:00:00Z")]
    expires_at: Option<String>,
}

impl SettingsBody {
    fn change(self) -> Result<KeyChange, Problem> {
        let Self { key, plan, rate, burst, concurrency, timezone, starts, expires_at } = self;
        if rate.is_some() && concurrency.is_some() {
            return Err(invalid("concurrency and rate exclude each other: give one of them"));
        }
        let concurrency = concurrency.map(|tokens| tokens.whole("concurrency", CONCURRENCY_MAX)).transpose()?;
        let rate = rate.or_else(|| Some(Rate::at_once(concurrency?).ok()?.to_string()));
        let burst = burst.map(|burst| burst.whole("burst", CAPACITY_MAX)).transpose()?;
        let expires_at = expires_at.as_deref().map(parse_instant).transpose();
        Ok(KeyChange {
            key: key.ok_or_else(|| invalid("key is missing"))?,
            settings: KeySettings { plan, rate, burst, timezone, starts },
            expires_at: expires_at.map_err(|error| invalid(format!("expires_at {error}")))?,
        })
    }
}

/// The settings of many keys.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ManyKeys)]
struct ManyBody {
    #[schema(schema_with = many_keys)]
    keys: Vec<Object<SettingsBody>>,
    /// If this is true, the settings are only checked.
    dry_run: Option<bool>,
    /// If this is true, an item that has only a key removes that key's settings. Otherwise it is an error.
    remove_empty: Option<bool>,
    /// The settings that a key keeps if its item lacks them, like `starts`. Another plan or rate still ends its expiry.
    keep: Option<Vec<String>>,
}

fn many_keys() -> ArrayBuilder {
    let named = AllOfBuilder::new().item(Ref::from_schema_name(SettingsBody::name()));
    let named = named.item(ObjectBuilder::new().required("key"));
    ArrayBuilder::new().items(named).max_items(Some(KEYS_MAX)).description(Some("One item for each key."))
}

/// Replaces the settings of a key on all nodes.
#[utoipa::path(put, path = "/v1/limits/{name}/keys/{*key}", operation_id = "set_key_settings",
    request_body = SettingsBody,
    responses((status = 200, body = responses::KeySettings), (status = 404), (status = 503)))]
pub async fn set(State(api): Shared, path: PathResult<(String, String)>, request: Request<Body>) -> HandlerResult {
    let body = body::read(request).await?;
    let (limit, key) = parameters::limit_and_key(path)?;
    let change = change_of(&key, &body)?;
    run_blocking(move || set_one(&api, &limit, change, None)).await?
}

/// Changes some settings of a key on all nodes, and keeps the others.
///
/// `null` removes a setting. A plan replaces the key's own rate and burst, and the other way round. A plan or a
/// rate ends the key's expiry, unless the body names one. Changes of different settings at different nodes all last.
#[utoipa::path(patch, path = "/v1/limits/{name}/keys/{*key}", operation_id = "update_key_settings",
    request_body = SettingsBody,
    responses((status = 200, body = responses::KeySettings), (status = 404), (status = 503)))]
pub async fn update(State(api): Shared, path: PathResult<(String, String)>, request: Request<Body>) -> HandlerResult {
    let body = body::read(request).await?;
    let (limit, key) = parameters::limit_and_key(path)?;
    let change = change_of(&key, &body)?;
    let patch: Map<String, Value> = request::read(&body, EXAMPLE)?;
    run_blocking(move || {
        let _alone = ONE_PATCH_AT_A_TIME.lock();
        set_one(&api, &limit, change, Some(&patch))
    })
    .await?
}

/// Reads the settings of `key`.
fn change_of(key: &str, body: &[u8]) -> Result<KeyChange, Problem> {
    let mut settings: SettingsBody = request::read(body, EXAMPLE)?;
    if let Some(other) = settings.key.replace(key.to_owned()).filter(|given| given != key) {
        return Err(invalid(format!("key {:?} must be {:?}, as in the path", shorten(&other), shorten(key))));
    }
    settings.change()
}

/// Applies one change: to the settings that a `patch` names, or else to all.
fn set_one(api: &Api, name: &str, mut change: KeyChange, patch: Option<&Map<String, Value>>) -> HandlerResult {
    let limits = api.driver.limits();
    let limit = find_limit(&limits, name)?;
    let key = change.key.clone();
    let known = known(api, name, &key);
    let names_rate = patch.is_some() && has_rate(&change.settings);

    let named = patch.map(|patch| known.patch(&mut change, patch.keys().map(String::as_str)));
    let mut warnings = Vec::from_iter(match patch {
        Some(patch) if names_rate && !patch.contains_key("burst") => known.settings.burst.map(Warning::burst_dropped),
        Some(_) => None,
        None => review::dropped_calendar(limit, &known, &change),
    });
    warnings.extend(review::warnings(api, limit, &known, &change));

    let Prepared { mut records, removed, .. } =
        prepare(api, name, std::slice::from_ref(&change), named.is_some()).map_err(|(problem, _)| problem)?;
    review::reject_loss(limit, &known, &change, names_rate)?;

    let record = if removed == 0 { records.first() } else { None };
    let shown = record.and_then(responses::KeySettings::of).unwrap_or_default();
    if let Some(named) = named {
        let all = api.driver.node().records();
        let now = api.driver.now();
        // a peer may have the setting that the patch removes
        let whole = records.pop().unwrap_or_else(|| key_changes::removal(all, name, &key, now));
        records.push(all.narrow(&whole, &named));
    }

    let persistent = Some(apply(api, records)?);
    log(name, &warnings);
    warnings.extend(api.unshared_warning());
    Ok(render::json(&responses::KeySettings { key, persistent, warnings, ..shown }))
}

/// Replaces the settings of many keys on all nodes, all or none.
#[utoipa::path(post, path = "/v1/limits/{name}/keys", operation_id = "set_many_key_settings", request_body = ManyBody,
    responses((status = 200, body = KeysSet), (status = 404), (status = 503)))]
pub async fn set_many(State(api): Shared, limit: PathResult<String>, request: Request<Body>) -> HandlerResult {
    let body = body::read(request).await?;
    let limit = parameters::limit(limit)?;
    let result = run_blocking(move || set_all(&api, &limit, &body)).await??;

    let is_dry_run = result.persistent.is_none();
    let keys = if is_dry_run { 0 } else { result.set + result.removed.unwrap_or(0) };
    Ok(Note::imported(keys, render::json(&result)))
}

fn set_all(api: &Api, name: &str, body: &[u8]) -> Result<KeysSet, Problem> {
    let example = r#"{"keys":[{"key":"acme","plan":"gold"}]}"#;
    let ManyBody { keys, dry_run, remove_empty, keep } = request::read(body, example)?;
    if keys.len() > KEYS_MAX {
        return Err(invalid(format!("there are {} keys, one request may have {KEYS_MAX}", keys.len())));
    }

    let fields = keep.as_deref().map(fields_besides).transpose()?;
    let changes = keys.into_iter().enumerate().map(|(i, item)| item.0.change().map_err(|p| p.of_item("keys", i)));
    let mut changes = changes.collect::<Result<Vec<_>, _>>()?;
    let _alone = fields.as_ref().map(|_| ONE_PATCH_AT_A_TIME.lock());
    let Reviewed { mut warnings, named, trimmed, loss } = review_all(api, name, &mut changes, fields.as_deref())?;

    let prepared = prepare(api, name, &changes, remove_empty == Some(true));
    let Prepared { mut records, new, removed, room } = prepared.map_err(|(problem, index)| match index {
        Some(index) => problem.of_item("keys", index),
        None => problem,
    })?;
    loss.map_or(Ok(()), Err)?;

    let set = records.len() - removed;
    let removed = remove_empty.map(|_| removed + trimmed);
    if dry_run == Some(true) {
        return Ok(KeysSet { set: 0, new, room, persistent: None, removed, warnings });
    }

    for record in &mut records {
        if let Some(named) = record.subject().and_then(|subject| named.get(subject.key)) {
            *record = api.driver.node().records().narrow(record, named);
        }
    }

    let persistent = Some(apply(api, records)?);
    log(name, &warnings);
    warnings.extend(api.unshared_warning());
    Ok(KeysSet { set, new, room: room - new, persistent, removed, warnings })
}

/// The settings that are not among those to `keep`.
fn fields_besides(keep: &[String]) -> Result<Vec<&'static str>, Problem> {
    let all = responses::KeySettings::NAMES;
    if let Some(unknown) = keep.iter().find(|field| !all.contains(&field.as_str())) {
        return Err(invalid(format!("keep has {:?}, which is none of {}", shorten(unknown), all.join(", "))));
    }

    Ok(all.into_iter().filter(|field| keep.iter().all(|kept| kept != field)).collect())
}

/// What [`review_all`] has found.
#[derive(Default)]
struct Reviewed {
    warnings: Vec<Warning>,
    /// For each key that keeps settings, those that change.
    named: HashMap<String, Vec<Setting>>,
    /// How many items without settings remove some settings of their keys, but not all.
    trimmed: usize,
    /// The first change that would cost its key a plan or rows. An invalid change is reported before it.
    loss: Option<Problem>,
}

/// Compares `changes` with the settings that their keys have. With `fields`, the keys keep their other settings.
fn review_all(api: &Api, name: &str, changes: &mut [KeyChange], fields: Option<&[&str]>) -> Result<Reviewed, Problem> {
    let limits = api.driver.limits();
    let limit = find_limit(&limits, name)?;
    let mut all = Reviewed::default();

    for (index, change) in changes.iter_mut().enumerate() {
        let known = known(api, name, &change.key);

        if let Some(fields) = fields {
            let was_empty = change.is_empty();
            let named = known.patch_from_list(change, fields.iter().copied());
            let differs = change.settings != known.settings || change.expires_at != known.ends;
            all.trimmed += usize::from(was_empty && !change.is_empty() && differs);
            all.named.insert(change.key.clone(), named);
        }

        let warnings = review::warnings(api, limit, &known, change);
        for warning in warnings.into_iter().chain(review::dropped_calendar(limit, &known, change)) {
            Warning { index: Some(index), items: Some(1), ..warning }.add_to(&mut all.warnings);
        }
        if all.loss.is_none() {
            all.loss = review::reject_loss(limit, &known, change, false).err().map(|loss| loss.of_item("keys", index));
        }
    }
    Ok(all)
}

/// Logs warnings without their keys, which may be secrets.
fn log(limit: &str, warnings: &[Warning]) {
    for Warning { detail, items, .. } in warnings.iter().filter(|warning| !warning.names_key()) {
        tracing::warn!(limit, keys = items.unwrap_or(1), "in new settings: {detail}");
    }
}

/// Checks changes. An error has the index of the change that caused it.
fn prepare(
    api: &Api,
    limit: &str,
    changes: &[KeyChange],
    remove_empty: bool,
) -> Result<Prepared, (Problem, Option<usize>)> {
    let node = api.driver.node();
    let prepare = if remove_empty { key_changes::prepare_or_remove } else { key_changes::prepare };
    prepare(&node.limits(), node.records(), limit, changes, api.driver.now()).map_err(|error| match error {
        KeysError::Limit(error) => (api.operator_problem(&error), None),
        KeysError::Full { .. } => (invalid(error.to_string()), None),
        KeysError::Key(index, _) | KeysError::Settings(index, _) | KeysError::Repeated(index) => {
            (invalid(error.to_string()), Some(index))
        }
    })
}

/// Applies records at all nodes. Returns whether they are saved on this node's disk.
pub(super) fn apply(api: &Api, records: Vec<Record>) -> Result<bool, Problem> {
    let merged = api.driver.merge(records, Source::Own);
    let is_persistent = api.control.save_records();
    merged.map(|()| is_persistent).map_err(|error| invalid(error.to_string()))
}

fn find_limit<'l>(limits: &'l Limits, name: &str) -> Result<&'l Limit, Problem> {
    limits.find(name).ok_or_else(|| Problem::unknown_limit(name, limits))
}

fn known(api: &Api, limit: &str, key: &str) -> Known {
    find(api, limit, key).as_ref().map(Known::of).unwrap_or_default()
}

fn find(api: &Api, limit: &str, key: &str) -> Option<records::Value> {
    api.driver.node().records().get(Subject { kind: RecordKind::Settings, limit, key }, api.driver.now())
}

/// Returns the settings of a key.
///
/// Settings are kept when their limit is deleted, and apply again if it returns.
#[utoipa::path(get, path = "/v1/limits/{name}/keys/{*key}", operation_id = "get_key_settings",
    responses((status = 200, body = responses::KeySettings), (status = 404), (status = 503)))]
pub async fn get(State(api): Shared, path: PathResult<(String, String)>) -> HandlerResult {
    let (limit, key) = parameters::limit_and_key(path)?;
    if let Some(value) = find(&api, &limit, &key) {
        return Ok(render::json(&responses::KeySettings::new(&key, &value)));
    }
    api.reject_unknown(&limit)?;
    let subject = Subject { kind: RecordKind::Settings, limit: &limit, key: &key };
    let expired = api.driver.node().records().expired_at(subject, api.driver.now());
    let expired = expired.map(|at| format!(": they expired at {}", format_instant(at))).unwrap_or_default();
    let detail = format!("key {:?} has no settings under limit {limit:?}{expired}", shorten(&key));
    Err(Problem::new(Kind::NoSettings, detail))
}

/// Removes the settings of a key on all nodes.
#[utoipa::path(delete, path = "/v1/limits/{name}/keys/{*key}", operation_id = "delete_key_settings",
    responses((status = 204), (status = 404), (status = 503)))]
pub async fn delete(State(api): Shared, path: PathResult<(String, String)>) -> HandlerResult {
    let (limit, key) = parameters::limit_and_key(path)?;
    if find(&api, &limit, &key).is_none() {
        api.reject_unknown(&limit)?;
    }

    // also without settings here, because a peer that is cut off may have some
    let record = key_changes::removal(api.driver.node().records(), &limit, &key, api.driver.now());
    run_blocking(move || apply(&api, vec![record])).await??;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Lists the keys that have settings, in order.
///
/// The list has whole keys. So if the limit's keys are secret, it needs an administrator's access token.
#[utoipa::path(get, path = "/v1/limits/{name}/keys", operation_id = "list_key_settings", params(PageQuery),
    responses((status = 200, body = KeysPage), (status = 404), (status = 503)))]
pub async fn list(
    State(api): Shared,
    Extension(rights): Extension<Rights>,
    limit: PathResult<String>,
    uri: Uri,
) -> HandlerResult {
    let limit = parameters::limit(limit)?;
    let page = parameters::page(&uri, KEYS_MAX)?;
    run_blocking(move || -> Result<Response<Body>, Problem> {
        let after = Subject { kind: RecordKind::Settings, limit: &limit, key: &page.after };
        let within = |subject: Subject<'_>| (subject.kind, subject.limit) == (after.kind, after.limit);
        let records: Vec<_> =
            api.driver.node().records().list(after, within, api.driver.now()).take(page.n + 1).collect();
        if records.is_empty() {
            api.reject_unknown(&limit)?;
        }
        api.reject_if_secret(&limit, records.iter().filter_map(|record| Some(record.subject()?.key)), rights)?;
        let keys: Vec<_> = records.iter().take(page.n).filter_map(responses::KeySettings::of).collect();
        let next = if records.len() > page.n { keys.last().map(|last| last.key.clone()) } else { None };
        Ok(render::json(&KeysPage { keys, next }))
    })
    .await?
}
