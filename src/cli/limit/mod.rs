//! The subcommands of `limit`: their requests to the daemon, and how they print the responses.

pub(super) mod args;

use serde_json::{Map, Value, json};
use spillgate_core::internals::key::masked;
use spillgate_core::limit::Algorithm;
use spillgate_core::rate::Rate;
use spillgate_responses::{DeletedLimit, InlineLimit, InlineLimits, Limit, Limits, OffLimit, SetLimit, Switched};
use spillgate_text::{escaped, printable};

use crate::cli::client::{Client, ClientError, parse};
use crate::cli::exit::Exit;
use crate::cli::output::{Output, warn, warn_if_in_memory};
use crate::cli::paging::escape;
use crate::cli::terminal_text::table;

/// A change to a limit.
#[derive(Clone, Copy, Debug)]
pub struct LimitChange<'a> {
    /// The limit's name.
    pub name: &'a str,
    /// Tokens per period, like `100/s`, or a concurrency, like `4 at once`.
    pub rate: &'a str,
    /// The capacity of a full bucket; `None` takes it from the rate.
    pub burst: Option<&'a str>,
    /// The new accuracy; `None` keeps the current one.
    pub accuracy: Option<&'a str>,
    /// The new algorithm; `None` keeps the current one.
    pub algorithm: Option<&'a str>,
    /// The new `on_partition`; `None` keeps the current one.
    pub on_partition: Option<&'a str>,
    /// The new `history`; `None` keeps the current one.
    pub history: Option<u64>,
    /// The new `included`; `None` keeps the current one.
    pub included: Option<u64>,
}

/// Sets a limit on all nodes. Settings that `change` does not contain stay as they are. Exits with 0.
///
/// # Errors
/// [`ClientError`], with exit code 2.
pub async fn set_limit(
    client: &Client,
    change: LimitChange<'_>,
    by: Option<&str>,
    output: &mut Output<'_>,
) -> Result<Exit, ClientError> {
    let mut limits = client.get("/v1/limits").await?;
    let known = parse::<Limits>(&limits)?.limits.iter().position(|limit| limit.name == change.name);
    let limit = changed(known.map(|index| limits["limits"][index].take()), change);
    let response = client.put(&path(change.name, "", by), &limit).await?;
    output.print(&response, |response| set_text(response, known.is_none()))?;
    warn(&parse::<SetLimit>(&response)?.warnings);
    Ok(Exit::Ok)
}

/// Deletes a limit that was set while the cluster runs, on all nodes. Exits with 0.
///
/// # Errors
/// [`ClientError`], with exit code 2.
pub async fn delete_limit(
    client: &Client,
    name: &str,
    by: Option<&str>,
    output: &mut Output<'_>,
) -> Result<Exit, ClientError> {
    let response = client.delete(&path(name, "", by)).await?;
    output.print(&response, deleted_text)?;
    warn(&parse::<DeletedLimit>(&response)?.warnings);
    Ok(Exit::Ok)
}

/// Prints the response to `limit off` or `limit on`.
fn print_switch(response: &Value, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let Switched { limit, off, until, persistent, warnings } = parse(response)?;

    let until = until.unwrap_or_else(|| format!("`spillgate limit on {limit}`"));
    let text = if off { format!("{limit} is off until {until}") } else { format!("{limit} is on") };
    output.print_text(response, &escaped(&text))?;

    warn(&warnings);
    if off {
        warn_if_in_memory(Some(persistent));
    }
    Ok(Exit::Ok)
}

/// Shows all limits. Exits with 0.
///
/// # Errors
/// [`ClientError`], with exit code 2.
pub async fn list_limits(client: &Client, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let response = client.get("/v1/limits").await?;
    let inline: InlineLimits = client.find("/v1/inline-limits").await?.unwrap_or_default();
    output.print(&response, |all: &Limits| limits_text(&all.limits, &inline.limits, &all.off))?;
    Ok(Exit::Ok)
}

/// Formats the limits as a table.
pub(super) fn limits_text(limits: &[Limit], inline: &[InlineLimit], off: &[OffLimit]) -> String {
    let header = ["LIMIT", "ALGORITHM", "RATE", "CAPACITY", "ACCURACY", "ON PARTITION", "OVERRIDES", "SOURCE"];
    let inline_rows = inline.iter().map(|limit| {
        let others = [&limit.algorithm, &limit.rate, "-", &limit.accuracy, "-", "-", "requests"].map(printable);
        [name_cell(&limit.name, true, off)].into_iter().chain(others).collect()
    });
    table(&header, limits.iter().map(|limit| limit_row(limit, off)).chain(inline_rows).collect())
}

/// The name of a limit, with a mark if it is switched off.
fn name_cell(name: &str, is_inline: bool, off: &[OffLimit]) -> String {
    let is_off = off.iter().any(|off| off.limit == name && off.inline == is_inline);
    escaped(name) + if is_off { " (off)" } else { "" }
}

/// `None` for an unlimited rate, whose capacity is only a placeholder.
fn capacity(limit: &Limit) -> Option<u64> {
    (limit.rate != "unlimited").then_some(limit.capacity)
}

fn limit_row(limit: &Limit, off: &[OffLimit]) -> Vec<String> {
    let overshoot = limit.max_overshoot.map(|part| format!(" {}%", (part * 1e6).round() / 1e4));
    let author = limit.changed_by.as_deref().map(|by| format!(", by {}", printable(by)));
    vec![
        name_cell(&limit.name, false, off) + if limit.enforce { "" } else { " (dry run)" },
        printable(&limit.algorithm),
        printable(&limit.rate),
        capacity(limit).map_or_else(|| "-".to_owned(), |capacity| capacity.to_string()),
        printable(&limit.accuracy) + &overshoot.unwrap_or_default(),
        printable(&limit.on_partition),
        limit.overrides.len().to_string(),
        printable(if limit.from_flag { "--limit" } else { &limit.source }) + &author.unwrap_or_default(),
    ]
}

fn path(name: &str, rest: &str, by: Option<&str>) -> String {
    let by = by.filter(|by| !by.is_empty()).map_or_else(String::new, |by| format!("?by={}", escape(by)));
    format!("/v1/limits/{}{rest}{by}", escape(name))
}

/// Applies `change` to the limit that the daemon has, if any.
///
/// This edits the daemon's own JSON. A [`Limit`] would drop the fields of a newer daemon, and would add some that
/// the last release rejects.
fn changed(known: Option<Value>, change: LimitChange<'_>) -> Value {
    let mut limit = match known {
        Some(Value::Object(fields)) => fields,
        _ => Map::new(),
    };

    let was_concurrency = limit.remove("concurrency").is_some_and(|concurrency| !concurrency.is_null());
    let is_concurrency = change.rate.ends_with("at once");
    // a concurrency implies its algorithm, and has another default for the wait
    limit.retain(|field, _| match field.as_str() {
        "algorithm" => !was_concurrency && !is_concurrency,
        "confirm_wait_ms" => was_concurrency == is_concurrency,
        _ => true,
    });

    limit.insert("rate".to_owned(), change.rate.into());
    limit.insert("burst".to_owned(), change.burst.into());
    if let Some(accuracy) = change.accuracy {
        limit.insert("accuracy".to_owned(), accuracy.into());
        limit.remove("max_overshoot");
    }
    if let Some(choice) = change.on_partition {
        limit.insert("on_partition".to_owned(), choice.into());
        limit.remove("inherited_on_partition");
    }
    if let Some(history) = change.history {
        limit.insert("history".to_owned(), history.into());
        // with this field, the daemon takes an unchanged history for one that was only sent back
        limit.remove("source");
        if history == 0 {
            drop_billing(&mut limit);
        }
    }

    let calendar = Algorithm::CalendarWindow.as_str();
    let implied = change.rate.parse::<Rate>().is_ok_and(|rate| rate.months() > 0).then_some(calendar);
    if let Some(algorithm) = change.algorithm.or(implied) {
        limit.retain(|field, _| algorithm == calendar || !["timezone", "starts"].contains(&field.as_str()));
        limit.insert("algorithm".to_owned(), algorithm.into());
        // a window has no burst of its own: its capacity is that of the rate
        let windowed = Algorithm::ALL.iter().any(|known| known.as_str() == algorithm && known.windowed());
        if !windowed {
            drop_billing(&mut limit);
        }
        for list in ["overrides", "plans"] {
            if windowed && let Some(all) = limit.get_mut(list).and_then(Value::as_array_mut) {
                for one in all {
                    one["burst"] = Value::Null;
                }
            }
        }
    }

    limit.extend(change.included.map(|tokens| ("included".to_owned(), tokens.into())));
    json!(limit)
}

/// Removes the settings that only a metered limit can have.
fn drop_billing(limit: &mut Map<String, Value>) {
    limit.retain(|field, _| !["notify_at", "included"].contains(&field.as_str()));

    let plans = limit.get_mut("plans").and_then(Value::as_array_mut).into_iter().flatten();
    plans.filter_map(Value::as_object_mut).for_each(|plan| plan.retain(|field, _| field != "included"));
}

fn set_text(response: &SetLimit, is_new: bool) -> String {
    // point out a new limit, because its name may be misspelled
    let is = if is_new { "is a new limit:" } else { "is now" };
    let kept = if response.persistent {
        ""
    } else {
        "\nit is kept in memory only: set data_dir, or repair its disk, to have it survive a restart of all nodes"
    };
    let limit = response.limit.clone().unwrap_or_default();
    format!("{} {is} {}{}{kept}", printable(&limit.name), limit_text(&limit), unchanged_text(&limit))
}

/// Names the plans and overrides, whose keys don't get the limit's new rate.
fn unchanged_text(limit: &Limit) -> String {
    const SHOWN_MAX: usize = 10;

    let differing = limit.plans.iter().filter(|plan| plan.rate.rate != limit.rate || plan.rate.burst != limit.burst);
    let plans = differing.map(|plan| format!("plan {} {}", plan.name, plan.rate.rate));
    let overrides = limit.overrides.iter().map(|one| {
        let is_secret = limit.secret == Some(true) && !one.key.ends_with('*') && !one.key.contains('…');
        format!("override {} {}", if is_secret { masked(&one.key) } else { printable(&one.key) }, one.rate.rate)
    });
    let mut all: Vec<_> = plans.chain(overrides).collect();
    if all.is_empty() {
        return String::new();
    }

    if let more @ 1.. = all.len().saturating_sub(SHOWN_MAX) {
        all.splice(SHOWN_MAX.., [format!("and {more} more")]);
    }
    format!("\nthese keep their rates: {}; `spillgate limit off` reaches all keys", escaped(&all.join(", ")))
}

fn deleted_text(response: &DeletedLimit) -> String {
    let name = printable(&response.deleted);
    match &response.limit {
        None => format!("{name} is deleted"),
        Some(limit) => format!("{name} is as configured again: {}", limit_text(limit)),
    }
}

fn limit_text(limit: &Limit) -> String {
    let [rate, algorithm, accuracy] = [&limit.rate, &limit.algorithm, &limit.accuracy].map(|text| printable(text));
    let overrides = match limit.overrides.len() {
        0 => String::new(),
        1 => ", 1 override".to_owned(),
        n => format!(", {n} overrides"),
    };
    let is_chosen = limit.inherited_on_partition.is_none() && !limit.on_partition.is_empty();
    let on_partition =
        if is_chosen { format!(", on partition {}", printable(&limit.on_partition)) } else { String::new() };
    let capacity = capacity(limit).map(|capacity| format!(", capacity {capacity}")).unwrap_or_default();
    format!("{rate}{capacity}, {algorithm}, {accuracy}{on_partition}{overrides}")
}
