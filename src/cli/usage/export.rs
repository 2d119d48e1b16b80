//! `spillgate usage export`: writes the usage of all keys as CSV.

use std::fmt::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use spillgate_core::limit::parse_instant;

use super::args::ExportArgs;
use super::query::warn_of_gaps;
use crate::cli::client::Client;
use crate::cli::exit::Exit;
use crate::cli::output::{Output, note};
use crate::cli::paging::{PAGE_MAX, PageArgs};
use crate::cli::sheet::{self, Progress, write_cell};
use crate::cli::terminal_text::counted;
use crate::responses::{UsagePage, UsageRow};

const HEADER: &str = "key,plan,starts_at,ends_at,used,capacity,extra,final\n";

/// Writes nothing until it has all rows, so that an error leaves no part of a file that looks whole.
pub(super) async fn run(client: &Client, args: &ExportArgs, output: &mut Output<'_>) -> anyhow::Result<Exit> {
    let path = args.selection.path(client).await?;
    let now = now_millis();

    let mut csv = HEADER.to_owned();
    let mut progress = Progress::new("rows exported", None);
    let mut wanted = PageArgs { n: PAGE_MAX.into(), after: None };
    let mut unnamed_keys = 0;
    let mut unsettled = 0;
    let forgotten_tokens = loop {
        let page: UsagePage = client.read(&format!("{path}&{}", wanted.query())).await?;
        page.usage.iter().try_for_each(|row| write_row(row, &mut csv))?;
        let is_unsettled = |row: &&UsageRow| !row.r#final && parse_instant(&row.ends_at).is_ok_and(|end| end <= now);
        unsettled += page.usage.iter().filter(is_unsettled).count();
        unnamed_keys += page.unnamed_keys;
        progress.add(page.usage.len());
        let Some(next) = page.next else { break page.forgotten_tokens };
        wanted.after = Some(next);
    };
    drop(progress);

    sheet::write(csv, args.file.as_deref(), output)?;
    if unsettled > 0 {
        note(&format!(
            "the usage in {} of ended periods is not final: a node has not reported yet, or a lease is held; export again later",
            counted(unsettled, "row")
        ));
    }
    warn_of_gaps(unnamed_keys, forgotten_tokens);
    Ok(Exit::Ok)
}

/// The milliseconds since the Unix epoch.
pub(super) fn now_millis() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

fn write_row(row: &UsageRow, csv: &mut String) -> std::fmt::Result {
    for text in [&row.key, row.plan.as_deref().unwrap_or_default(), &row.starts_at, &row.ends_at] {
        write_cell(text, csv);
        csv.push(',');
    }
    let capacity = row.capacity.map(|capacity| capacity.to_string()).unwrap_or_default();
    writeln!(csv, "{},{capacity},{},{}", row.used, row.extra, row.r#final)
}
