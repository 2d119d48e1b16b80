//! `GET /v1/usage/{limit}`: lists the usage of all keys, in pages.

use std::collections::BTreeMap;

use axum::extract::{Extension, Query, State};
use axum::http::Uri;
use serde::Deserialize;
use spillgate_core::internals::key::KeyId;
use spillgate_core::internals::records::{decode, encode};
use spillgate_core::internals::wire::Loss;
use spillgate_core::limit::{Period, format_instant, parse_instant};
use spillgate_core::metering::{Age, ExpiredRows, Row};
use spillgate_core::time::{Nanos, Now};
use spillgate_responses::{UsagePage, UsageRow, schemas};
use utoipa::IntoParams;

use super::parameters::{self, KEYS_MAX, PathResult, page_items};
use super::{HandlerResult, Shared, run_blocking};
use crate::api::problem::{Kind, Problem};
use crate::api::request::{invalid, shorten};
use crate::api::server::rights::Rights;
use crate::api::{Api, render};

const PAGE_DEFAULT: usize = 1000;
const PERIODS: [&str; 3] = ["current", "previous", "all"];
const ORDERS: [&str; 3] = ["key", "used", "percent"];

schemas::members! {
    /// Which periods to list. `previous` has each key's previous period. Under a plan with shorter periods, it has all
    /// that have ended in the limit's previous one. The default is
    /// `current`, or `all` with `ended_after` or `ended_before`.
    period = schemas::word(&PERIODS);
    /// The order of the rows. `used` and `percent` begin with the highest. For each sorted page, the node reads all
    /// keys.
    order = schemas::word(&ORDERS);
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct UsageQuery {
    #[param(schema_with = period)]
    period: Option<String>,
    /// Selects rows that have used at least this percentage of their `included` tokens.
    #[param(value_type = Option<f64>, minimum = 0)]
    min_percent: Option<String>,
    /// Selects ended periods whose end is later than this time.
    #[param(example = "2027-01-01T00:00:00Z")]
    ended_after: Option<String>,
    /// Selects ended periods whose end is this time or earlier.
    #[param(example = "2027-02-01T00:00:00Z")]
    ended_before: Option<String>,
    /// Lists the rows that are left, although some of the selected ones have expired. Otherwise that is an error.
    allow_expired: Option<bool>,
    #[param(schema_with = order)]
    sort: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
    #[param(schema_with = page_items)]
    n: Option<String>,
}

/// The place of a row in a list: the sorted number, the sorted text, the id of the count, and the age of the period.
type Position = (u64, String, u128, (u64, u64));

/// Which rows a request wants, and in which order.
struct Selection {
    period: &'static str,
    min_percent: Option<f64>,
    /// The ends of the periods, in nanoseconds since the Unix epoch. The first is excluded.
    ended: Option<(u64, u64)>,
    allows_expired: bool,
    sort: Option<&'static str>,
    after: Option<Position>,
    n: usize,
}

fn word(name: &str, given: Option<&str>, words: [&'static str; 3]) -> Result<Option<&'static str>, Problem> {
    let Some(given) = given else { return Ok(None) };
    let known = words.into_iter().find(|word| word.eq_ignore_ascii_case(given));
    known.map(Some).ok_or_else(|| invalid(format!("{name}={:?} must be one of {}", shorten(given), words.join(", "))))
}

/// Reads a time, or a date as its start in UTC. A `+` in a query arrives as a space.
fn time(name: &str, given: Option<&str>) -> Result<Option<u64>, Problem> {
    let Some(text) = given else { return Ok(None) };
    let other_forms =
        || parse_instant(&text.replace(' ', "+")).or_else(|_| parse_instant(&format!("{text}T00:00:00Z")));
    let millis = parse_instant(text).or_else(|error| other_forms().map_err(|_| invalid(format!("{name} {error}"))))?;
    Ok(Some(Nanos::from_millis(millis).0))
}

fn percent(text: &str) -> Result<f64, Problem> {
    let number = text.trim().trim_end_matches('%').parse().ok().filter(|n: &f64| n.is_finite() && *n >= 0.0);
    number.ok_or_else(|| invalid(format!("min_percent={:?} must be a number of 0 or more, like 80", shorten(text))))
}

impl Selection {
    fn read(api: &Api, uri: &Uri) -> Result<Self, Problem> {
        let Query(query) = Query::<UsageQuery>::try_from_uri(uri).map_err(|error| {
            Problem::new(Kind::Malformed, format!("{}; send for example ?period=previous&n=1000", error.body_text()))
        })?;

        let ended_after = time("ended_after", query.ended_after.as_deref())?;
        let ended_before = time("ended_before", query.ended_before.as_deref())?;
        let has_bounds = ended_after.is_some() || ended_before.is_some();
        let ended = has_bounds.then(|| (ended_after.unwrap_or(0), ended_before.unwrap_or(u64::MAX)));
        let period = word("period", query.period.as_deref(), PERIODS)?.unwrap_or(if ended.is_some() {
            "all"
        } else {
            "current"
        });
        if period == "current" && ended.is_some() {
            return Err(invalid("ended_after and ended_before select ended periods, so period can't be current"));
        }

        let sort = word("sort", query.sort.as_deref(), ORDERS)?;

        Ok(Self {
            period,
            min_percent: query.min_percent.as_deref().map(percent).transpose()?,
            ended,
            allows_expired: query.allow_expired == Some(true),
            sort,
            after: query
                .after
                .as_deref()
                .filter(|text| !text.is_empty())
                .map(|text| Self::read_position(api, text, sort))
                .transpose()?,
            n: query.n.as_deref().map_or(Ok(PAGE_DEFAULT), |n| parameters::number(n, KEYS_MAX))?,
        })
    }

    /// Decodes the parameter `after`, which must come from a page with the same `sort`.
    fn read_position(api: &Api, text: &str, sort: Option<&str>) -> Result<Position, Problem> {
        let sealed = api.unseal(text).and_then(|bytes| decode::<(Option<String>, Position)>(&bytes).ok());
        let position = sealed.filter(|(order, _)| order.as_deref() == sort).map(|(_, position)| position);
        position.ok_or_else(|| invalid("after must be the `next` of the page before, with the same sort"))
    }

    /// Whether the row's period is selected.
    fn has_period_of(&self, row: &Row) -> bool {
        let is_period =
            matches!((self.period, row.age), ("all", _) | ("current", Age::Current) | ("previous", Age::Previous));
        let is_ended =
            |(after, before)| row.age != Age::Current && after < row.period.ends && row.period.ends <= before;
        is_period && self.ended.is_none_or(is_ended)
    }

    fn includes(&self, row: &Row) -> bool {
        // no division, so that exactly 80 % is not rounded down
        let is_high = |least: f64| row.used as f64 * 100.0 >= least * tokens_of(row);
        self.has_period_of(row) && self.min_percent.is_none_or(|least| least == 0.0 || is_high(least))
    }

    /// Returns an error if some of the selected rows have expired. A range without a start wants the rows that are kept.
    fn reject_expired(&self, ExpiredRows { until, in_previous }: ExpiredRows) -> Result<(), Problem> {
        let is_in_range = |(after, before)| if after == 0 { before <= until } else { after < until };
        let is_incomplete = match self.period {
            "previous" => in_previous && self.ended.is_none_or(is_in_range),
            _ => self.ended.is_some_and(is_in_range),
        };
        if !is_incomplete || self.allows_expired {
            return Ok(());
        }

        let until = format_instant(Nanos(until).as_millis_ceil());
        let detail = format!(
            "rows that ended by {until} have expired, so the selected periods are incomplete; select later ones, and \
             export sooner or raise the limit's history; allow_expired=true lists the rows that are left"
        );
        Err(Problem::new(Kind::RowsExpired, detail))
    }

    /// Whether the selection would have one of the lost rows, when the wall clock shows `wall`. `previous` is the limit's
    /// previous period.
    fn lacks(&self, loss: &Loss, previous: Option<Period>, wall: u64) -> bool {
        let (first, last) = (*loss.ends.start(), *loss.ends.end());
        let is_in_previous = previous.is_some_and(|previous| previous.starts < last && first <= previous.ends);
        let is_period = match self.period {
            "current" => wall < last,
            "previous" => (first..loss.previous_until).contains(&wall) || is_in_previous,
            _ => true,
        };
        is_period && self.ended.is_none_or(|(after, before)| after < last && first <= before.min(wall))
    }

    fn position(&self, id: KeyId, key: &str, row: &Row) -> Position {
        let (number, text) = match self.sort {
            Some("used") => (!row.used, key),
            // the bits of a positive number are in the order of the numbers
            Some("percent") => (!(row.used as f64 / tokens_of(row).max(f64::MIN_POSITIVE)).to_bits(), key),
            Some(_) => (0, key),
            None => (0, ""),
        };
        (number, text.to_owned(), id.0, (!row.period.ends, row.period.starts))
    }
}

/// The tokens to which the percentages of a row refer.
fn tokens_of(row: &Row) -> f64 {
    row.included().map_or(f64::INFINITY, |included| included as f64)
}

/// Lists the usage of a limit's keys in the whole cluster.
///
/// The list has whole keys. So if the limit's keys are secret, it needs an administrator's access token.
#[utoipa::path(get, path = "/v1/usage/{name}", operation_id = "list_usage", params(UsageQuery),
    responses((status = 200, body = UsagePage), (status = 404), (status = 409), (status = 503)))]
pub async fn list(
    State(api): Shared,
    Extension(rights): Extension<Rights>,
    limit: PathResult<String>,
    uri: Uri,
) -> HandlerResult {
    let limit = parameters::limit(limit)?;
    let selection = Selection::read(&api, &uri)?;
    run_blocking(move || {
        let run = api.reject_without_table()?;
        let (page, has_keys) = page(&api, &limit, &selection)?;
        if api.reject_without_table()? != run {
            return Err(Problem::new(Kind::Joining, "the node has joined its cluster again meanwhile; try again"));
        }
        if !has_keys && selection.after.is_none() {
            api.reject_unmetered(&limit)?;
        }
        api.reject_if_secret(&limit, page.usage.iter().map(|row| &*row.key), rights)?;
        Ok(render::json(&page))
    })
    .await?
}

/// The selected page, and whether the limit has any metered key.
fn page(api: &Api, limit: &str, selection: &Selection) -> Result<(UsagePage, bool), Problem> {
    let node = api.driver.node();
    let now = api.driver.now();
    let Selection { after, sort, n, .. } = selection;

    let ended_before = selection.ended.map_or(u64::MAX, |(_, before)| before);
    let mut pending = selection.period != "current" && node.metering().awaits_counts(limit, ended_before, now);

    // one row more than the page tells whether there is a next page
    let mut rows = Vec::with_capacity(n + 1);
    let mut sorted = BTreeMap::new();
    let mut unnamed = Vec::new();
    let mut has_keys = false;
    let start = match after {
        Some((_, _, id, _)) if sort.is_none() => id.checked_sub(1).map(KeyId),
        _ => None,
    };
    let expired = node.metering().list(limit, start, now, |id, key, all| {
        has_keys = true;
        // a row that is not final may still reach `min_percent`
        let may_change = |row: &Row| row.age != Age::Current && !row.is_final && selection.has_period_of(row);
        pending |= key.is_some() && all.iter().any(may_change);

        for row in all.into_iter().filter(|row| selection.includes(row)) {
            let Some(key) = key else {
                unnamed.push(id.0);
                break;
            };
            let position = selection.position(id, key, &row);
            if after.as_ref().is_some_and(|after| position <= *after) {
                continue;
            }

            // without `sort`, the counts come in the order of the page
            if sort.is_none() {
                rows.push((position, (key.to_owned(), row)));
            } else if sorted.len() <= *n || sorted.last_key_value().is_some_and(|(last, _)| position < *last) {
                sorted.insert(position, (key.to_owned(), row));
            }
            if sorted.len() > n + 1 {
                sorted.pop_last();
            }
        }
        rows.len() <= *n
    });
    selection.reject_expired(expired)?;

    // the rows of one count may come in another order
    rows.sort_by(|(one, _), (other, _)| one.cmp(other));
    rows.extend(sorted);

    let mut times = BTreeMap::new();
    let last = (rows.len() > *n).then(|| &rows[n - 1].0);
    let is_in_page = |id: &&u128| sort.is_some() || last.is_none_or(|(_, _, last, _)| *id < last);
    let page = UsagePage {
        next: last.map(|position| api.seal(encode(&(sort, position)))),
        unnamed_keys: unnamed.iter().filter(is_in_page).count() as u64,
        forgotten_tokens: forgotten_tokens(api, limit, selection, now),
        pending,
        usage: rows.into_iter().take(*n).map(|(_, (key, row))| UsageRow::with_times(key, &row, &mut times)).collect(),
    };
    Ok((page, has_keys))
}

/// The tokens that the selected rows may lack because a table was full.
fn forgotten_tokens(api: &Api, limit: &str, selection: &Selection, now: Now) -> u64 {
    let limits = api.driver.limits();
    let rule = limits.find(limit).map(|limit| limit.rule()).filter(|rule| rule.is_metered());
    let previous = rule.map(|rule| rule.period(rule.part_at(now.wall).saturating_sub(1)));

    let losses = api.driver.node().table().losses(now).into_iter();
    let selected = losses.filter(|loss| loss.limit == limit && selection.lacks(loss, previous, now.wall));
    selected.fold(0, |sum, loss| sum.saturating_add(loss.tokens))
}
