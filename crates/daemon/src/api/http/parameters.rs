//! Reads the parameters in the paths and query strings of requests.

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Query};
use axum::http::Uri;
use serde::Deserialize;
use spillgate_core::internals::records::AUTHOR_BYTES_MAX;
use spillgate_responses::schemas;
use utoipa::IntoParams;

use super::view::{Order, TOP_MAX};
use crate::api::problem::{Kind, Problem};
use crate::api::request::{checked_key, shorten};
use crate::telemetry::history::INTERVALS_MAX;

/// The end of the path of a top-up.
const EXTRA: &str = "/extra";
const TOP_DEFAULT: usize = 20;
const PAGE_DEFAULT: usize = 1000;
/// The most keys that one request sets or lists.
pub const KEYS_MAX: usize = 10_000;

schemas::members! {
    /// What to sort by: tokens granted (the default), requests denied, tokens asked for each second, or
    /// requests that wait.
    order = schemas::word(&["granted", "denied", "demand", "waiting"]);
    /// The most keys to list. The default is 20.
    top_keys = schemas::number(1, TOP_MAX as u64);
    /// The most items on a page. The default is 1000.
    page_items = schemas::number(1, KEYS_MAX as u64);
    /// How many intervals of two seconds to return. The default is all.
    intervals = schemas::number(1, INTERVALS_MAX as u64);
}

/// The parameters of a path, as the router passes them.
pub type PathResult<T> = Result<Path<T>, PathRejection>;

/// The name of a limit in a path.
///
/// # Errors
/// A [`Problem`] if the path can't be decoded.
pub fn limit(path: PathResult<String>) -> Result<String, Problem> {
    path.map(|Path(name)| name).map_err(|e| unreadable(&e))
}

/// The name of a limit and a key in a path.
///
/// # Errors
/// A [`Problem`] if the path can't be decoded, or if the key's length is out of range.
pub fn limit_and_key(path: PathResult<(String, String)>) -> Result<(String, String), Problem> {
    let Path((limit, key)) = path.map_err(|e| unreadable(&e))?;
    Ok((limit, checked_key(key.into())?.into_owned()))
}

/// The key in a path that names no limit.
///
/// # Errors
/// A [`Problem`] that says what is valid.
pub fn key(path: PathResult<String>) -> Result<String, Problem> {
    let Path(key) = path.map_err(|e| unreadable(&e))?;
    Ok(checked_key(key.into())?.into_owned())
}

/// Removes `/extra` from the `key` that the router has found, if the request is a top-up. Returns whether it is.
///
/// A key may contain slashes, so the router can't tell the two routes apart. `%2Fextra` is a part of the key.
pub(super) fn strip_top_up(uri: &Uri, key: &mut String) -> bool {
    let is_top_up = uri.path().starts_with("/v1/usage/") && uri.path().ends_with(EXTRA) && key.ends_with(EXTRA);
    if is_top_up {
        key.truncate(key.len() - EXTRA.len());
    }
    is_top_up
}

fn unreadable(path: &PathRejection) -> Problem {
    let remedy = "percent-encode the name's bytes as UTF-8";
    Problem::new(Kind::Malformed, format!("the path can't be read: {}; {remedy}", path.body_text()))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ByQuery {
    /// Who makes the change, for `changed_by` and the log.
    #[param(min_length = 1)]
    by: Option<String>,
}

/// The author of a change, if the query has one: `?by=NAME`.
///
/// # Errors
/// A [`Problem`] that says what is valid.
pub fn author(uri: &Uri) -> Result<Option<String>, Problem> {
    let Query(ByQuery { by }) = Query::try_from_uri(uri)
        .map_err(|e| Problem::new(Kind::Malformed, format!("{}; send for example ?by=alice", e.body_text())))?;
    match by {
        Some(by) if !(1..=AUTHOR_BYTES_MAX).contains(&by.len()) => {
            let detail = format!("by has {} bytes, it must have 1 to {AUTHOR_BYTES_MAX}", by.len());
            Err(Problem::new(Kind::InvalidValue, detail))
        }
        by => Ok(by),
    }
}

/// Like [`author`], for the log of any route. It ignores other parameters, and shortens a name that is too long.
pub fn user(uri: &Uri) -> Option<String> {
    let Query(all) = Query::<Vec<(String, String)>>::try_from_uri(uri).ok()?;
    let (_, mut name) = all.into_iter().find(|(parameter, name)| parameter == "by" && !name.is_empty())?;
    name.truncate(name.floor_char_boundary(AUTHOR_BYTES_MAX));
    Some(name)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct TopQuery {
    #[param(schema_with = order)]
    by: Option<String>,
    #[param(schema_with = top_keys)]
    n: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct KeyQuery {
    /// Asks all nodes what they have granted and denied to the key in the last one to two minutes.
    recent: Option<bool>,
}

/// Whether a request for a key's state has `?recent=true`.
///
/// # Errors
/// A [`Problem`] that says what is valid.
pub fn wants_recent(uri: &Uri) -> Result<bool, Problem> {
    let Query(KeyQuery { recent }) = Query::try_from_uri(uri)
        .map_err(|e| Problem::new(Kind::Malformed, format!("{}; send for example ?recent=true", e.body_text())))?;
    Ok(recent == Some(true))
}

/// Parses the parameter `n`, a whole number from 1 to `max`.
///
/// # Errors
/// A [`Problem`] that says what is valid.
pub fn number(n: &str, max: usize) -> Result<usize, Problem> {
    let within = n.parse().ok().filter(|n| (1..=max).contains(n));
    let detail = || format!("n={:?} must be a whole number from 1 to {max}", shorten(n));
    within.ok_or_else(|| Problem::new(Kind::InvalidValue, detail()))
}

/// The order of `GET /v1/top`, and how many keys it lists: `?by=granted&n=20`.
///
/// # Errors
/// A [`Problem`] that says what is valid.
pub fn top(uri: &Uri) -> Result<(Order, usize), Problem> {
    let Query(query) = Query::<TopQuery>::try_from_uri(uri).map_err(|e| {
        Problem::new(Kind::Malformed, format!("{}; send for example ?by=granted&n={TOP_DEFAULT}", e.body_text()))
    })?;
    let by = match query.by.as_deref() {
        None | Some("granted") => Order::Granted,
        Some("denied") => Order::Denied,
        Some("demand") => Order::Demand,
        Some("waiting") => Order::Waiting,
        Some(other) => {
            let detail = format!("by={:?} must be \"granted\", \"denied\", \"demand\" or \"waiting\"", shorten(other));
            return Err(Problem::new(Kind::InvalidValue, detail));
        }
    };
    Ok((by, query.n.as_deref().map_or(Ok(TOP_DEFAULT), |n| number(n, TOP_MAX))?))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct PageQuery {
    /// Selects the items of one limit. It is ignored if the path names a limit.
    limit: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
    #[param(schema_with = page_items)]
    n: Option<String>,
}

/// A part of a long list.
pub struct Page {
    /// Selects the items of one limit, unless the path does.
    pub limit: Option<String>,
    /// The `next` of the page before. Empty for the first page.
    pub after: String,
    /// The most items.
    pub n: usize,
}

/// Which page of a list a request wants: `?after=acme&n=100`.
///
/// # Errors
/// A [`Problem`] that says what is valid.
pub fn page(uri: &Uri, max: usize) -> Result<Page, Problem> {
    let Query(PageQuery { limit, after, n }) = Query::try_from_uri(uri)
        .map_err(|e| Problem::new(Kind::Malformed, format!("{}; send for example ?n={PAGE_DEFAULT}", e.body_text())))?;
    let n = n.as_deref().filter(|n| !n.is_empty()).map_or(Ok(PAGE_DEFAULT), |n| number(n, max))?;
    Ok(Page { limit: limit.filter(|limit| !limit.is_empty()), after: after.unwrap_or_default(), n })
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct HistoryQuery {
    #[param(schema_with = intervals)]
    n: Option<String>,
}

/// How many intervals `GET /v1/history` returns: `?n=30`. The default is all.
///
/// # Errors
/// A [`Problem`] that says what is valid.
pub fn history(uri: &Uri) -> Result<usize, Problem> {
    let Query(query) = Query::<HistoryQuery>::try_from_uri(uri)
        .map_err(|e| Problem::new(Kind::Malformed, format!("{}; send for example ?n=30", e.body_text())))?;
    query.n.as_deref().map_or(Ok(INTERVALS_MAX), |n| number(n, INTERVALS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_query_of_top_has_defaults_and_bounds() {
        let query = |text: &str| top(&text.parse().unwrap());
        assert_eq!(query("/v1/top").unwrap(), (Order::Granted, 20));
        assert_eq!(query("/v1/top?by=denied&n=1000").unwrap(), (Order::Denied, 1000));
        for (text, kind) in [
            ("/v1/top?by=cost", Kind::InvalidValue),
            ("/v1/top?n=0", Kind::InvalidValue),
            ("/v1/top?n=1001", Kind::InvalidValue),
            ("/v1/top?n=many", Kind::InvalidValue),
            ("/v1/top?limit=5", Kind::Malformed),
        ] {
            assert_eq!(query(text).unwrap_err().kind, kind, "{text}");
        }
    }

    #[test]
    fn the_author_of_a_change_is_optional() {
        let author = |query: &str| author(&format!("/v1/limits/api{query}").parse().unwrap());
        assert_eq!(author(""), Ok(None));
        assert_eq!(author("?by=alice%20b"), Ok(Some("alice b".to_owned())));
        assert_eq!(author("?who=alice").unwrap_err().kind, Kind::Malformed);
        assert_eq!(author("?by=").unwrap_err().kind, Kind::InvalidValue);
    }
}
