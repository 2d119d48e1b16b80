//! `/v1/limits/{limit}/keys`: the settings of single keys.

mod bodies;
mod list;
mod patch;
mod review;
mod timing;

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::{Request, Response, StatusCode, Uri};
use axum::response::IntoResponse as _;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use spillgate_core::internals::key_changes::{self, KeyChange, KeysError, Prepared};
use spillgate_core::internals::records::{Kind as RecordKind, Record, Source, Subject};
use spillgate_core::limit::{Limit, Limits, format_instant};
use spillgate_core::time::Now;
use spillgate_responses::{self as responses, KeysPage, KeysSet, Warning};

pub(super) use self::bodies::instant;
use self::bodies::{ManyBody, SettingsBody};
pub(super) use self::list::{ListChange, fields_besides};
pub(super) use self::patch::Known;
pub(super) use self::timing::{Patch, apply_patches};
use super::audit::Note;
use super::parameters::{self, KEYS_MAX, PageQuery, PathResult};
use super::{HandlerResult, Shared, run_blocking};
use crate::api::problem::{Kind, Problem};
use crate::api::request::{self, invalid, shorten};
use crate::api::server::body;
use crate::api::server::rights::Rights;
use crate::api::{Api, render};

const EXAMPLE: &str = r#"{"plan":"gold"}"#;

/// Of two changes that keep the same settings of a key, one would be lost.
pub(super) static ONE_CHANGE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// Replaces the settings of a key on all nodes.
#[utoipa::path(put, path = "/v1/limits/{name}/keys/{*key}", operation_id = "set_key_settings",
    request_body = SettingsBody,
    responses((status = 200, body = responses::KeySettings), (status = 404), (status = 503)))]
pub async fn set(State(api): Shared, path: PathResult<(String, String)>, request: Request<Body>) -> HandlerResult {
    let body = body::read(request).await?;
    let (limit, key) = parameters::limit_and_key(path)?;
    let change = settings_of(&key, &body)?.change()?;
    run_blocking(move || replace(&api, &limit, &change)).await?
}

/// Changes some settings of a key on all nodes, and keeps the others.
///
/// `null` removes a setting. A plan replaces the key's own rate and burst, and the other way round. A plan or a
/// rate ends the key's expiry and its scheduled change. With `expires_at` it is a trial, and with `from` it waits. Changes of
/// different settings at different nodes all last.
#[utoipa::path(patch, path = "/v1/limits/{name}/keys/{*key}", operation_id = "update_key_settings",
    request_body = SettingsBody,
    responses((status = 200, body = responses::KeySettings), (status = 404), (status = 503)))]
pub async fn update(State(api): Shared, path: PathResult<(String, String)>, request: Request<Body>) -> HandlerResult {
    let body = body::read(request).await?;
    let (limit, key) = parameters::limit_and_key(path)?;
    let mut settings = settings_of(&key, &body)?;
    let from = settings.from.take();
    let fields: Map<String, Value> = request::read(&body, EXAMPLE)?;
    let patch = Patch { change: settings.change()?, fields: fields.keys().cloned().collect() };

    run_blocking(move || {
        let limits = api.driver.limits();
        let outcome = apply_patches(&api, vec![(find_limit(&limits, &limit)?, patch)], from.as_deref())?;
        Ok(respond(&api, &limit, key, outcome))
    })
    .await?
}

/// Reads the settings of `key`.
fn settings_of(key: &str, body: &[u8]) -> Result<SettingsBody, Problem> {
    let mut settings: SettingsBody = request::read(body, EXAMPLE)?;
    if let Some(other) = settings.key.replace(key.to_owned()).filter(|given| given != key) {
        return Err(invalid(format!("key {:?} must be {:?}, as in the path", shorten(&other), shorten(key))));
    }
    Ok(settings)
}

/// Replaces all settings of one key.
fn replace(api: &Api, name: &str, change: &KeyChange) -> HandlerResult {
    let limits = api.driver.limits();
    let limit = find_limit(&limits, name)?;
    let _alone = ONE_CHANGE_AT_A_TIME.lock();
    let known = Known::of(api, name, &change.key);

    let mut warnings = Vec::from_iter(review::dropped_calendar(limit, &known, change));
    warnings.extend(review::warnings(api, limit, &known, change));

    let prepared =
        prepare(api, name, std::slice::from_ref(change), false, api.driver.now()).map_err(|(problem, _)| problem)?;
    review::reject_loss(limit, &known, change, false)?;
    review::reject_for_old_peer(&known, change, || api.driver.has_peer_without_customers())?;

    let persistent = apply(api, prepared.records)?;
    log(name, &warnings);
    Ok(respond(api, name, change.key.clone(), Outcome { persistent, warnings }))
}

/// What a change of one key has led to.
pub(super) struct Outcome {
    /// Whether the change is saved on this node's disk.
    pub persistent: bool,
    pub warnings: Vec<Warning>,
}

/// Responds with the settings that a key has after a change. They may have expired already.
fn respond(api: &Api, limit: &str, key: String, Outcome { persistent, mut warnings }: Outcome) -> Response<Body> {
    let records = api.driver.node().records();
    let expired = || {
        let stored = records.stored(Subject { kind: RecordKind::Settings, limit, key: &key })?.value().ok()?;
        (stored.ends != Some(0)).then(|| responses::KeySettings::new(&key, &stored))
    };
    let shown = responses::KeySettings::find(records, limit, &key, api.driver.now()).or_else(expired);

    warnings.extend(api.unshared_warning());
    render::json(&responses::KeySettings { key, persistent: Some(persistent), warnings, ..shown.unwrap_or_default() })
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
    let changes = changes.collect::<Result<Vec<_>, _>>()?;
    let limits = api.driver.limits();
    let _alone = ONE_CHANGE_AT_A_TIME.lock();

    let list =
        ListChange { limit: find_limit(&limits, name)?, changes, fields, removes_empty: remove_empty == Some(true) };
    let (records, mut result) = list.prepare(api, |problem, index| problem.of_item("keys", index))?;
    result.removed = remove_empty.and(result.removed);
    if dry_run == Some(true) {
        return Ok(KeysSet { set: 0, ..result });
    }

    result.persistent = Some(apply(api, records)?);
    result.room -= result.new;
    log(name, &result.warnings);
    result.warnings.extend(api.unshared_warning());
    Ok(result)
}

/// Logs warnings without their keys, which may be secrets.
pub(super) fn log(limit: &str, warnings: &[Warning]) {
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
    now: Now,
) -> Result<Prepared, (Problem, Option<usize>)> {
    let node = api.driver.node();
    let prepare = if remove_empty { key_changes::prepare_or_remove } else { key_changes::prepare };
    prepare(&node.limits(), node.records(), limit, changes, now).map_err(|error| match error {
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

fn find(api: &Api, limit: &str, key: &str) -> Option<responses::KeySettings> {
    responses::KeySettings::find(api.driver.node().records(), limit, key, api.driver.now())
}

/// Returns the settings of a key.
///
/// Settings are kept when their limit is deleted, and apply again if it returns.
#[utoipa::path(get, path = "/v1/limits/{name}/keys/{*key}", operation_id = "get_key_settings",
    responses((status = 200, body = responses::KeySettings), (status = 404), (status = 503)))]
pub async fn get(State(api): Shared, path: PathResult<(String, String)>) -> HandlerResult {
    let (limit, key) = parameters::limit_and_key(path)?;
    if let Some(settings) = find(&api, &limit, &key) {
        return Ok(render::json(&settings));
    }
    api.reject_unknown(&limit)?;
    let subject = Subject { kind: RecordKind::Settings, limit: &limit, key: &key };
    let expired = api.driver.node().records().expired_at(subject, api.driver.now());
    let expired = expired.map(|at| format!(": they expired at {}", format_instant(at))).unwrap_or_default();
    let detail = format!("key {:?} has no settings under limit {limit:?}{expired}", shorten(&key));
    Err(Problem::new(Kind::NoSettings, detail))
}

/// Removes the settings and the scheduled change of a key on all nodes.
#[utoipa::path(delete, path = "/v1/limits/{name}/keys/{*key}", operation_id = "delete_key_settings",
    responses((status = 204), (status = 404), (status = 503)))]
pub async fn delete(State(api): Shared, path: PathResult<(String, String)>) -> HandlerResult {
    let (limit, key) = parameters::limit_and_key(path)?;
    if find(&api, &limit, &key).is_none() {
        api.reject_unknown(&limit)?;
    }

    run_blocking(move || {
        let _alone = ONE_CHANGE_AT_A_TIME.lock();
        api.driver.node().make_due_change(&limit, &key, api.driver.now());

        // also without settings here, because a peer that is cut off may have some
        apply(&api, key_changes::removal(api.driver.node().records(), &limit, &key, None, api.driver.now()))
    })
    .await??;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Lists the keys that have settings or a scheduled change, in order.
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
        let mut all = first_keys(&api, &limit, &page.after, page.n + 1);
        if all.is_empty() {
            api.reject_unknown(&limit)?;
        }
        api.reject_if_secret(&limit, all.iter().map(|settings| settings.key.as_str()), rights)?;

        let has_more = all.len() > page.n;
        all.truncate(page.n);
        let next = if has_more { all.last().map(|last| last.key.clone()) } else { None };
        Ok(render::json(&KeysPage { keys: all, next }))
    })
    .await?
}

/// The settings of the first `n` keys that come `after` that one.
fn first_keys(api: &Api, limit: &str, after: &str, n: usize) -> Vec<responses::KeySettings> {
    let records = api.driver.node().records();
    let now = api.driver.now();
    let list = |kind| {
        let is_within = move |subject: Subject<'_>| (subject.kind, subject.limit) == (kind, limit);
        records.list(Subject { kind, limit, key: after }, is_within, now)
    };

    let current = |record: Record| Some(responses::KeySettings::new(record.subject()?.key, &record.value().ok()?));
    let waiting = |record: Record| responses::KeySettings::find(records, limit, record.subject()?.key, now);
    let current = list(RecordKind::Settings).filter_map(current).take(n);
    let waiting = list(RecordKind::Scheduled).filter_map(waiting).take(n);

    let mut all = BTreeMap::new();
    all.extend(current.chain(waiting).map(|settings| (settings.key.clone(), settings)));
    all.into_values().take(n).collect()
}
