//! `/v1/customers`: the settings of a key under all limits that have plans, changed together.

use std::collections::BTreeSet;
use std::iter::zip;

use axum::body::Body;
use axum::extract::State;
use axum::http::Request;
use serde::Deserialize;
use serde_json::{Map, Value};
use spillgate_core::internals::key_changes::KeyChange;
use spillgate_core::internals::records::SETTINGS_MAX;
use spillgate_core::limit::{KeySettings, Limit, Limits};
use spillgate_responses::{Customer, KeysSet, schemas};
use utoipa::ToSchema;
use utoipa::openapi::{ArrayBuilder, Ref};

use super::audit::Note;
use super::customer_view::customer;
use super::key_settings::{Known, ListChange, ONE_CHANGE_AT_A_TIME, Outcome, Patch};
use super::key_settings::{apply, apply_patches, fields_besides, instant, log};
use super::parameters::{self, KEYS_MAX, PathResult};
use super::{HandlerResult, Shared, run_blocking};
use crate::api::problem::Problem;
use crate::api::request::{self, Object, invalid, shorten};
use crate::api::server::body;
use crate::api::{Api, render};

const EXAMPLE: &str = r#"{"plan":"pro","starts":"2026-03-17"}"#;
/// The settings that a customer has.
const FIELDS: [&str; 4] = ["plan", "timezone", "starts", "expires_at"];

/// A change of a customer.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = CustomerChange)]
struct CustomerBody {
    /// The plan. The customer gets it under every limit that has it.
    plan: Option<String>,
    /// The time zone of the customer's calendar.
    #[schema(example = "Europe/Berlin")]
    timezone: Option<String>,
    /// The start of any one of the customer's periods, in local time. `now` ends the running period.
    #[schema(example = "2026-01-31T00:00")]
    starts: Option<String>,
    /// With a plan, when its trial ends and the former plan returns. Alone, when the plan and the calendar end. In RFC 3339.
    #[schema(example = "2027-01-01T00:00:00Z")]
    expires_at: Option<String>,
    /// When the plan takes effect: a time in RFC 3339, or `period-end`.
    #[schema(example = "period-end")]
    from: Option<String>,
}

/// A customer in a list.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewCustomer)]
struct ItemBody {
    #[schema(schema_with = schemas::key)]
    key: String,
    /// The plan. The customer gets it under every limit that has it.
    plan: Option<String>,
    /// The time zone of the customer's calendar.
    timezone: Option<String>,
    /// The start of any one of the customer's periods, in local time.
    starts: Option<String>,
    /// When the plan and the calendar end, in RFC 3339.
    expires_at: Option<String>,
}

/// Many customers.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ManyCustomers)]
struct ManyBody {
    #[schema(schema_with = many_customers)]
    customers: Vec<Object<ItemBody>>,
    /// If this is true, the customers are only checked.
    dry_run: Option<bool>,
    /// The settings that a customer keeps if its item lacks them, like `starts`. It loses the others.
    keep: Option<Vec<String>>,
}

fn many_customers() -> ArrayBuilder {
    let items = ArrayBuilder::new().items(Ref::from_schema_name(ItemBody::name()));
    items.max_items(Some(KEYS_MAX)).description(Some("One item for each customer."))
}

/// The schemas that the router doesn't find by itself.
#[derive(utoipa::OpenApi)]
#[openapi(components(schemas(ItemBody)))]
pub(super) struct Unrouted;

impl ItemBody {
    fn change(self) -> Result<KeyChange, Problem> {
        let Self { key, plan, timezone, starts, expires_at } = self;
        let expires_at = expires_at.map(|text| instant("expires_at", &text)).transpose()?;
        let settings = KeySettings { plan, timezone, starts, ..KeySettings::default() };
        Ok(KeyChange { key, settings, expires_at, ..KeyChange::default() })
    }
}

/// Returns a customer's plan, and what it has left under each limit that has plans.
///
/// It changes nothing. A key that spillgate has never seen has no plan, and all its tokens.
#[utoipa::path(get, path = "/v1/customers/{*key}", operation_id = "get_customer",
    responses((status = 200, body = Customer), (status = 503)))]
pub async fn get(State(api): Shared, key: PathResult<String>) -> HandlerResult {
    Ok(render::json(&customer(&api, &parameters::key(key)?).await?))
}

/// Changes a customer under all limits that have plans, all or none.
///
/// `null` removes a setting. `starts` and `timezone` go to the limits with a calendar. The change is rejected if a limit
/// has the customer's present plan, but not the new one.
#[utoipa::path(patch, path = "/v1/customers/{*key}", operation_id = "update_customer", request_body = CustomerBody,
    responses((status = 200, body = Customer), (status = 503)))]
pub async fn update(State(api): Shared, key: PathResult<String>, request: Request<Body>) -> HandlerResult {
    let body = body::read(request).await?;
    let key = parameters::key(key)?;
    let CustomerBody { plan, timezone, starts, expires_at, from } = request::read(&body, EXAMPLE)?;
    let named: Map<String, Value> = request::read(&body, EXAMPLE)?;

    let fields = Vec::from_iter(FIELDS.into_iter().filter(|field| named.contains_key(*field)));
    if fields.is_empty() {
        return Err(invalid(format!("the request changes nothing: give one of {}", FIELDS.join(", "))));
    }
    let change = ItemBody { key: key.clone(), plan, timezone, starts, expires_at }.change()?;

    let changing = api.clone();
    let Outcome { persistent, mut warnings } = run_blocking(move || {
        let limits = changing.driver.limits();
        let patch_of = |(limit, change): (_, KeyChange)| {
            let fields = fields_for(limit, &fields).into_iter().map(str::to_owned).collect();
            (limit, Patch { change, fields })
        };
        let patches = divide(&known_of(&changing, &limits, &change.key), &change)?.into_iter().map(patch_of);
        apply_patches(&changing, patches.filter(|(_, patch)| !patch.fields.is_empty()).collect(), from.as_deref())
    })
    .await??;

    warnings.extend(api.unshared_warning());
    Ok(render::json(&Customer { persistent: Some(persistent), warnings, ..customer(&api, &key).await? }))
}

/// Changes many customers under all limits that have plans, all or none.
///
/// An item that repeats a customer's plan leaves its scheduled change. Only a change from one plan to another replaces a rate
/// of the key's own.
#[utoipa::path(post, path = "/v1/customers", operation_id = "update_many_customers", request_body = ManyBody,
    responses((status = 200, body = KeysSet), (status = 503)))]
pub async fn update_many(State(api): Shared, request: Request<Body>) -> HandlerResult {
    let body = body::read(request).await?;
    let result = run_blocking(move || update_all(&api, &body)).await??;

    let keys = if result.persistent.is_none() { 0 } else { result.set + result.removed.unwrap_or(0) };
    Ok(Note::imported(keys, render::json(&result)))
}

fn update_all(api: &Api, body: &[u8]) -> Result<KeysSet, Problem> {
    let ManyBody { customers, dry_run, keep } = request::read(body, r#"{"customers":[{"key":"acme","plan":"pro"}]}"#)?;
    if customers.len() > KEYS_MAX {
        return Err(invalid(format!("there are {} customers, one request may have {KEYS_MAX}", customers.len())));
    }
    let mut fields = fields_besides(&keep.unwrap_or_default())?;
    fields.retain(|field| FIELDS.contains(field));

    let limits = api.driver.limits();
    let _alone = ONE_CHANGE_AT_A_TIME.lock();
    let lists = lists_of(api, &limits, customers, &fields)?;

    let mut records = Vec::new();
    let mut sum = KeysSet { room: SETTINGS_MAX, removed: Some(0), ..KeysSet::default() };
    let mut temporary = BTreeSet::new();
    for list in lists {
        let (more, result) = list.prepare(api, |problem, index| problem.of_item("customers", index))?;
        records.extend(more);
        temporary.extend(result.temporary.iter().cloned());
        add_result(&mut sum, result);
    }

    sum.temporary = temporary.into_iter().collect();
    if dry_run == Some(true) {
        return Ok(KeysSet { set: 0, ..sum });
    }
    sum.persistent = Some(apply(api, records)?);
    log("(all with plans)", &sum.warnings);
    sum.warnings.extend(api.unshared_warning());
    Ok(sum)
}

/// Adds the `result` under one limit to the `sum`. Most customers are under all limits, so the highest numbers count.
fn add_result(sum: &mut KeysSet, result: KeysSet) {
    sum.set = sum.set.max(result.set);
    sum.new = sum.new.max(result.new);
    sum.removed = sum.removed.max(result.removed);
    sum.room = sum.room.min(result.room);

    for warning in result.warnings {
        if sum.warnings.iter().all(|known| known.r#type != warning.r#type) {
            sum.warnings.push(warning);
        }
    }
}

/// A list for each limit with plans. All lists have the `customers` in their order.
fn lists_of<'l>(
    api: &Api,
    limits: &'l Limits,
    customers: Vec<Object<ItemBody>>,
    fields: &[&'static str],
) -> Result<Vec<ListChange<'l>>, Problem> {
    let list_of =
        |limit| ListChange { limit, changes: Vec::new(), fields: Some(fields_for(limit, fields)), removes_empty: true };
    let mut lists = Vec::from_iter(limits.with_plans().map(list_of));

    for (index, Object(item)) in customers.into_iter().enumerate() {
        let of_item = |problem: Problem| problem.of_item("customers", index);
        let change = item.change().map_err(of_item)?;
        let all = known_of(api, limits, &change.key);
        let shares = divide(&all, &change).map_err(of_item)?;

        for (list, ((_, mut share), (_, known))) in zip(&mut lists, zip(shares, &all)) {
            if keeps_its_rate(known, &all, &change) {
                share.settings.plan.clone_from(&known.settings.plan);
                share.expires_at = known.ends;
            }
            list.changes.push(share);
        }
    }
    Ok(lists)
}

/// Whether an item of a list gives no plan to the limit with the settings `own`, although it names one.
///
/// A nightly list repeats what customers have. That must not replace a negotiated rate. Nor must it spread a plan that is to
/// end to a new limit, where it would last.
fn keeps_its_rate(own: &Known, all: &[(&Limit, Known)], item: &KeyChange) -> bool {
    let Some(plan) = &item.settings.plan else { return false };
    let has_plan =
        |known: &Known| known.settings.plan.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(plan.trim()));
    let anywhere = |test: &dyn Fn(&Known) -> bool| all.iter().any(|(_, known)| test(known));

    let is_to_end = |known: &Known| known.scheduled.is_some() || known.ends.is_some() && item.expires_at.is_none();
    let is_temporary = anywhere(&|known| has_plan(known) && is_to_end(known));
    let is_other_plan = !anywhere(&has_plan) && anywhere(&|known| known.settings.plan.is_some());

    !has_plan(own) && (is_temporary || own.settings.rate.is_some() && !is_other_plan)
}

/// What `key` has under each limit with plans.
fn known_of<'l>(api: &Api, limits: &'l Limits, key: &str) -> Vec<(&'l Limit, Known)> {
    limits.with_plans().map(|limit| (limit, Known::of(api, limit.rule().limit(), key))).collect()
}

/// Those of a customer's `fields` that have a meaning under `limit`.
fn fields_for(limit: &Limit, fields: &[&'static str]) -> Vec<&'static str> {
    let has_calendar = limit.rule().anchor().is_some();
    fields.iter().copied().filter(|field| has_calendar || !["timezone", "starts"].contains(field)).collect()
}

/// Divides the `change` of a customer among the limits with plans.
fn divide<'l>(known: &[(&'l Limit, Known)], change: &KeyChange) -> Result<Vec<(&'l Limit, KeyChange)>, Problem> {
    let KeyChange { key, settings, .. } = change;
    if known.is_empty() {
        return Err(invalid("no limit has plans, so there are no customers; add [[limit.plan]] to a limit"));
    }
    if let Some(plan) = &settings.plan {
        check_plan(plan.trim(), known)?;
    }
    let sets_calendar = settings.timezone.is_some() || settings.starts.is_some();
    if sets_calendar && known.iter().all(|(limit, _)| limit.rule().anchor().is_none()) {
        return Err(invalid("timezone and starts have no meaning, because no limit with plans is a calendar-window"));
    }

    let share_of = |&(limit, ref known): &(&'l Limit, Known)| {
        let mut own = if limit.rule().anchor().is_some() { settings.clone() } else { settings.without_calendar() };
        own.plan.take_if(|plan| limit.find_plan(plan.trim()).is_none());

        // an expiry needs settings that it can end
        let has_settings = own != KeySettings::default() || known.settings != KeySettings::default();
        let is_for_other_plan = settings.plan.is_some() && own.plan.is_none();
        let expires_at = if has_settings && !is_for_other_plan { change.expires_at } else { None };
        (limit, KeyChange { key: key.clone(), settings: own, expires_at, ..KeyChange::default() })
    };
    Ok(known.iter().map(share_of).collect())
}

/// Rejects a `plan` that no limit has, or that a limit lacks which has the customer's present one.
fn check_plan(plan: &str, known: &[(&Limit, Known)]) -> Result<(), Problem> {
    let lacking = Vec::from_iter(known.iter().map(|(limit, _)| *limit).filter(|limit| limit.find_plan(plan).is_none()));
    if lacking.len() == known.len() {
        let names = BTreeSet::from_iter(lacking.iter().flat_map(|limit| limit.plans().map(|(name, _)| name)));
        let names = Vec::from_iter(names.into_iter().take(10)).join(", ");
        return Err(invalid(format!("no limit has the plan {:?}; they have {names}", shorten(plan))));
    }

    for present in known.iter().filter_map(|(_, known)| known.settings.plan.as_deref()) {
        if let Some(limit) = lacking.iter().find(|limit| limit.find_plan(present).is_some()) {
            let name = limit.rule().limit();
            return Err(invalid(format!(
                "limit {name:?} has the customer's plan {present:?}, but no plan {plan:?}, so the old one would stay there; \
                 add the plan to that limit"
            )));
        }
    }
    Ok(())
}
