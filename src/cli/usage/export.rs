//! `spillgate usage export`: writes the usage of all keys as CSV.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::bail;

use super::args::ExportArgs;
use super::query::Gaps;
use crate::cli::client::Client;
use crate::cli::exit::Exit;
use crate::cli::output::{Output, note};
use crate::cli::paging::{PAGE_MAX, PageArgs};
use crate::cli::sheet::{self, Progress, write_cell};
use crate::responses::{UsagePage, UsageRow};

const HEADER: &str = "key,plan,starts_at,ends_at,used,capacity,extra,final\n";
/// How long an export waits for a page to become final, and how often it asks.
const FINAL_WITHIN: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_millis(200);

/// Writes nothing until it has all rows, so that an error leaves no part of a file that looks whole.
pub(super) async fn run(client: &Client, args: &ExportArgs, output: &mut Output<'_>) -> anyhow::Result<Exit> {
    let path = args.selection.path(client).await?;

    let mut csv = HEADER.to_owned();
    let mut progress = Progress::new("rows exported", None);
    let mut wanted = PageArgs { n: PAGE_MAX.into(), after: None };
    let mut gaps = Gaps::default();
    loop {
        let path = format!("{path}&{}", wanted.query());
        let page = if args.allow_incomplete { client.read(&path).await? } else { whole_page(client, &path).await? };
        page.usage.iter().try_for_each(|row| write_row(row, &mut csv))?;
        gaps = gaps.with(&page);
        progress.add(page.usage.len());
        let Some(next) = page.next else { break };
        wanted.after = Some(next);
    }
    drop(progress);

    sheet::write(csv, args.file.as_deref(), output)?;
    gaps.all().iter().for_each(|gap| note(gap));
    Ok(Exit::Ok)
}

/// Reads a page that lacks no usage, and whose ended rows are final.
async fn whole_page(client: &Client, path: &str) -> anyhow::Result<UsagePage> {
    let deadline = Instant::now() + FINAL_WITHIN;
    loop {
        let page: UsagePage = client.read(path).await?;
        let gaps = Gaps::default().with(&page).all();
        if gaps.is_empty() {
            return Ok(page);
        }
        if page.forgotten_tokens > 0 || Instant::now() >= deadline {
            bail!("{}\nnothing was written; --allow-incomplete writes the rows that the node has", gaps.join("\n"));
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

fn write_row(row: &UsageRow, csv: &mut String) -> std::fmt::Result {
    for text in [&row.key, row.plan.as_deref().unwrap_or_default(), &row.starts_at, &row.ends_at] {
        write_cell(text, csv);
        csv.push(',');
    }
    let capacity = row.capacity.map(|capacity| capacity.to_string()).unwrap_or_default();
    writeln!(csv, "{},{capacity},{},{}", row.used, row.extra, row.r#final)
}
