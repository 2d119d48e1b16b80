//! `spillgate key import` and `spillgate customer import`: read a whole file, have the daemon check all of it, and only then
//! set the keys.

use std::collections::HashMap;

use anyhow::{anyhow, ensure};
use serde_json::json;
use spillgate_core::limit::{Zone, format_instant};
use spillgate_readers::sheet::{Layout, Row, SheetArgs, Table, UNCHANGED};
use spillgate_responses::{KeySettings, KeysSet, Limit, ScheduledChange, Warning};
use spillgate_text::{counted, printable};

use super::args::ImportArgs;
use super::{SETTINGS, each_key};
use crate::cli::client::Client;
use crate::cli::exit::Exit;
use crate::cli::output::{Output, warn_if_in_memory, warning};
use crate::cli::paging::escape;
use crate::cli::sheet::{Batches, Progress, plan_in, zone_of};

const LAYOUT: Layout = Layout {
    columns: &[
        "plan",
        "rate",
        "burst",
        "concurrency",
        "timezone",
        "starts",
        "expires_at",
        "scheduled_from",
        "scheduled_plan",
        "scheduled_rate",
        "scheduled_burst",
        "scheduled_concurrency",
    ],
    dates: &["starts", "expires_at", "scheduled_from"],
    required: None,
};
/// The most keys that the result names.
const NAMED_MAX: usize = 20;

/// Where an import goes.
pub(in crate::cli) struct Target<'a> {
    pub path: &'a str,
    /// The fields of each request that come before the list of its rows, and the name of that list.
    pub last_fields: &'a str,
    /// What a row stands for, like `key`.
    pub noun: &'a str,
    pub layout: &'a Layout,
    /// The limit with whose plans and time zone the file is read.
    pub limit: &'a Limit,
}

pub(super) async fn run(client: &Client, args: &ImportArgs, output: &mut Output<'_>) -> anyhow::Result<Exit> {
    let path = &format!("/v1/limits/{}/keys", escape(&args.limit));
    let limit = &client.limit(&args.limit).await?;
    let target = Target { path, last_fields: r#""remove_empty":true,"keys":"#, noun: "key", layout: &LAYOUT, limit };
    import(client, &args.sheet, &target, output).await
}

/// Imports a `sheet` with settings.
pub(in crate::cli) async fn import(
    client: &Client,
    sheet: &SheetArgs,
    target: &Target<'_>,
    output: &mut Output<'_>,
) -> anyhow::Result<Exit> {
    let Target { path, last_fields, noun, .. } = *target;
    let File { batches, empty, missing } = read(client, sheet, target).await?;
    let keep = if missing.is_empty() { String::new() } else { format!(r#""keep":{},"#, json!(missing)) };
    let fields = |dry_run: bool| format!(r#""dry_run":{dry_run},{keep}{last_fields}"#);
    let total = batches.len();

    let KeysSet { new, removed, temporary, warnings, .. } = check(client, sheet, &batches, path, &fields(true)).await?;
    let removed = removed.unwrap_or(0);

    let mut progress = Progress::new("keys set", Some(total));
    let mut last = KeysSet::default();
    if !sheet.dry_run {
        for batch in batches.each() {
            last = batch.post(client, path, &fields(false)).await.map_err(|error| {
                anyhow!(
                    "{error}\nat least {} of {total} keys were set: run the import again to set all",
                    progress.done()
                )
            })?;
            progress.add(batch.len());
        }
    }
    drop(progress);

    let (set, remove) = if sheet.dry_run { ("would set", "would remove") } else { ("set", "removed") };
    let mut text = format!("{set} {}, {new} of them new", counted(total - empty, noun));
    if empty > 0 {
        text += &format!("; {} without settings in the file: {remove} the settings of {removed}", counted(empty, noun));
    }
    let mut result = json!({ "set": total - empty, "new": new, "removed": removed, "dry_run": sheet.dry_run });
    if !temporary.is_empty() {
        text += &temporary_text(&temporary, noun);
        result["temporary"] = json!(temporary);
    }
    output.print_text(&result, &text)?;

    for Warning { detail, items, .. } in warnings {
        let more = items.filter(|items| *items > 1).map(|items| format!(" (and {})", counted(items - 1, "more row")));
        warning(&(detail + &more.unwrap_or_default()));
    }
    warn_if_in_memory(last.persistent);
    Ok(Exit::Ok)
}

/// Has the daemon check all `batches`, and returns the sum of its results.
async fn check(
    client: &Client,
    sheet: &SheetArgs,
    batches: &Batches<String>,
    path: &str,
    fields: &str,
) -> anyhow::Result<KeysSet> {
    let mut progress = Progress::new("keys checked", Some(batches.len()));
    let mut sum = KeysSet::default();

    for batch in batches.each() {
        let checked = batch.post(client, path, fields).await;
        let checked: KeysSet = checked.map_err(|error| anyhow!("{}\n{UNCHANGED}", batch.error_text(&error, sheet)))?;
        sum.new += checked.new;
        *sum.removed.get_or_insert_default() += checked.removed.unwrap_or(0);
        sum.temporary.extend(checked.temporary);

        let room = checked.room;
        ensure!(sum.new <= room, "the file has more new keys than the {room} for which the node has room\n{UNCHANGED}");
        for warning in checked.warnings {
            let place = sheet.place(warning.index.and_then(|index| batch.line(index)).unwrap_or(1));
            Warning { detail: format!("{place}: {}", warning.detail), ..warning }.add_to(&mut sum.warnings);
        }
        progress.add(batch.len());
    }
    Ok(sum)
}

/// Names the `keys` whose plans the file has not made last.
fn temporary_text(keys: &[String], noun: &str) -> String {
    let named = Vec::from_iter(keys.iter().take(NAMED_MAX).map(|key| printable(key))).join(", ");
    let more = if keys.len() > NAMED_MAX { ", and more; --json lists all" } else { "" };
    format!("\nthe expiry or the scheduled change stays for {}: {named}{more}", counted(keys.len(), noun))
}

/// What a file says.
struct File {
    batches: Batches<String>,
    /// How many keys have only empty cells.
    empty: usize,
    /// The settings for which the file has no column.
    missing: Vec<&'static str>,
}

/// Reads all keys. A key may be repeated only with the same settings.
async fn read(client: &Client, sheet: &SheetArgs, Target { layout, limit, .. }: &Target<'_>) -> anyhow::Result<File> {
    let text = sheet.text()?;
    let table = sheet.open(&text, layout)?;
    let missing = SETTINGS.into_iter().filter(|column| !table.has(column)).collect();
    let zones = kept_zones(client, limit, &table).await?;

    let mut batches = Batches::default();
    let mut empty = 0;
    sheet.read_rows(table, |row| {
        let settings = settings_in(row, limit, zones.get(row.key).map(String::as_str))?;
        let before = batches.len();
        let key = || printable(row.key);
        if !layout.columns.iter().any(|column| row.reaches(column)) {
            return Err(format!("the key {:?} has no settings: add one or an empty cell, or remove the row", key()));
        }
        if settings.plan.is_none() && settings.rate.is_none() {
            row.reject_sums()?;
        }
        let repeated = |first| format!("the key {:?} has other settings on line {first}", key());
        batches.push(row.line, row.key.to_owned(), &settings).map_err(repeated)?;
        let is_empty = KeySettings { key: String::new(), ..settings } == KeySettings::default();
        empty += usize::from(is_empty && batches.len() > before);
        Ok(())
    })?;
    Ok(File { batches, empty, missing })
}

/// The time zones that keys have, if the file has times and leaves the zones as they are.
async fn kept_zones(client: &Client, limit: &Limit, table: &Table<'_>) -> anyhow::Result<HashMap<String, String>> {
    let mut zones = HashMap::new();
    let has_times = LAYOUT.dates.iter().any(|column| table.has(column));

    if has_times && !table.has("timezone") && limit.timezone.is_some() {
        each_key(client, &limit.name, |key| zones.extend(key.timezone.map(|zone| (key.key, zone)))).await?;
    }
    Ok(zones)
}

fn settings_in(row: &Row<'_>, limit: &Limit, kept_zone: Option<&str>) -> Result<KeySettings, String> {
    let text = |column| row.text(column).map(str::to_owned);
    // billing systems write the last day of the year 9999 for no end
    let is_endless = row.text("expires_at").is_some_and(|text| text.starts_with("9999-") || text.contains("/9999"));
    let starts = row.time("starts")?;
    let expires_at = if is_endless { None } else { row.time("expires_at")? };
    let from = row.time("scheduled_from")?;
    let has_times = starts.is_some() || expires_at.is_some() || from.is_some();
    let zone = if has_times { zone_of(row.text("timezone").or(kept_zone), limit)? } else { Zone::default() };
    Ok(KeySettings {
        key: row.key.to_owned(),
        plan: plan_in(row, limit).map(str::to_owned),
        rate: text("rate"),
        burst: row.count("burst")?,
        concurrency: row.count("concurrency")?,
        timezone: text("timezone"),
        starts: starts.map(|time| time.local(&zone).to_string()),
        expires_at: expires_at.map(|time| format_instant(time.instant(&zone))),
        scheduled: scheduled_in(row, from.map(|time| time.instant(&zone)))?,
        ..KeySettings::default()
    })
}

/// The scheduled change in a row, which takes effect `from` that millisecond.
fn scheduled_in(row: &Row<'_>, from: Option<u64>) -> Result<Option<ScheduledChange>, String> {
    let change = ScheduledChange {
        from: from.map(format_instant).unwrap_or_default(),
        plan: row.text("scheduled_plan").map(str::to_owned),
        rate: row.text("scheduled_rate").map(str::to_owned),
        burst: row.count("scheduled_burst")?,
        concurrency: row.count("scheduled_concurrency")?,
    };

    match from {
        Some(_) => Ok(Some(change)),
        None if change == ScheduledChange::default() => Ok(None),
        None => Err("the row has a scheduled change without its time: add scheduled_from".to_owned()),
    }
}
