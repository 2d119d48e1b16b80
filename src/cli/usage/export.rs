//! `spillgate usage export`: writes the usage of all keys as CSV.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use serde::Deserialize;
use serde_json::value::RawValue;
use spillgate_readers::sheet::write_cell;
use spillgate_responses::{PlanUsage, UsagePage, UsageRow};
use spillgate_text::note;
use tokio::task::spawn_blocking;

use super::args::ExportArgs;
use super::query::{Gaps, expired_rows, read_what_is_left};
use crate::cli::client::{Client, ClientError};
use crate::cli::exit::Exit;
use crate::cli::output::Output;
use crate::cli::paging::{PAGE_MAX, PageArgs};
use crate::cli::sheet::{self, Progress};

const HEADER: &str = "key,plan,starts_at,ends_at,used,capacity,extra,final,included,overage\n";
const HEADER_BY_PLAN: &str = "key,plan,starts_at,ends_at,from,used,final\n";
const NOT_WRITTEN: &str = "nothing was written; --allow-incomplete writes the rows that the node has";
/// How long an export waits for a page to become final, and how often it asks.
const FINAL_WITHIN: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_millis(200);

/// A page whose rows are still JSON. They are converted on another thread, while the node prepares the next page.
#[derive(Deserialize)]
struct Page {
    usage: Box<RawValue>,
    #[serde(flatten)]
    rest: UsagePage,
}

impl Page {
    fn rows(&self) -> Result<Vec<UsageRow>, ClientError> {
        serde_json::from_str(self.usage.get()).map_err(ClientError::Unreadable)
    }
}

/// Writes nothing until it has all rows, so that an error leaves no part of a file that looks whole.
pub(super) async fn run(client: &Client, args: &ExportArgs, output: &mut Output<'_>) -> anyhow::Result<Exit> {
    let mut path = args.selection.path(client).await?;
    let header = if args.by_plan { HEADER_BY_PLAN } else { HEADER };
    let write = if args.by_plan { write_parts } else { write_rows };

    let mut writing = spawn_blocking(|| anyhow::Ok((header.to_owned(), Progress::new("rows exported", None))));
    let mut wanted = PageArgs { n: PAGE_MAX.into(), after: None };
    let mut gaps = Gaps::default();
    loop {
        let page: Page = match args.allow_incomplete {
            true => read_what_is_left(client, &mut path, &wanted).await?,
            false => whole_page(client, &format!("{path}&{}", wanted.query())).await?,
        };
        gaps = gaps.with(&page.rest);
        wanted.after.clone_from(&page.rest.next);

        let (mut csv, mut progress) = writing.await??;
        writing = spawn_blocking(move || {
            let rows = page.rows()?;
            write(&rows, &mut csv);
            progress.add(rows.len());
            Ok((csv, progress))
        });
        if wanted.after.is_none() {
            break;
        }
    }

    let (csv, progress) = writing.await??;
    drop(progress);

    sheet::write(csv, args.file.as_deref(), output)?;
    gaps.all().iter().for_each(|gap| note(gap));
    Ok(Exit::Ok)
}

/// Reads a page that lacks no usage, and whose ended rows are final.
async fn whole_page(client: &Client, path: &str) -> anyhow::Result<Page> {
    let deadline = Instant::now() + FINAL_WITHIN;
    loop {
        let page: Page = client.read(path).await.map_err(|error| match expired_rows(&error) {
            Some(cause) => anyhow!("{cause}\n{NOT_WRITTEN}"),
            None => error.into(),
        })?;
        let gaps = Gaps::default().with(&page.rest).all();
        if gaps.is_empty() {
            return Ok(page);
        }
        if page.rest.forgotten_tokens > 0 || Instant::now() >= deadline {
            bail!("{}\n{NOT_WRITTEN}", gaps.join("\n"));
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

fn write_rows(rows: &[UsageRow], csv: &mut String) {
    // most rows share their plan and their period
    let mut shared = BTreeMap::new();
    for row in rows {
        let texts = [row.plan.as_deref().unwrap_or_default(), &row.starts_at, &row.ends_at];
        write_cell(&row.key, csv);
        csv.push_str(shared.entry(texts).or_insert_with(|| further_cells(texts)));

        write_numbers(&[Some(row.used), row.capacity, Some(row.extra)], csv);
        csv.push_str(if row.r#final { ",true" } else { ",false" });
        write_numbers(&[row.included, row.overage], csv);
        csv.push('\n');
    }
}

/// Writes a line for each part of the `rows`. A row without parts gets one line.
fn write_parts(rows: &[UsageRow], csv: &mut String) {
    for row in rows {
        let whole = [PlanUsage { plan: row.plan.clone(), from: row.starts_at.clone(), used: row.used }];
        for part in if row.plans.is_empty() { &whole[..] } else { &row.plans } {
            write_cell(&row.key, csv);
            csv.push_str(&further_cells([
                part.plan.as_deref().unwrap_or_default(),
                &row.starts_at,
                &row.ends_at,
                &part.from,
            ]));

            write_numbers(&[Some(part.used)], csv);
            csv.push_str(if row.r#final { ",true\n" } else { ",false\n" });
        }
    }
}

/// Writes each number after a comma.
fn write_numbers(numbers: &[Option<u64>], csv: &mut String) {
    let mut digits = itoa::Buffer::new();
    for number in numbers {
        csv.push(',');
        csv.push_str(number.map_or("", |number| digits.format(number)));
    }
}

/// The cells of `texts`, each after a comma.
fn further_cells<const N: usize>(texts: [&str; N]) -> String {
    let mut cells = String::new();
    for text in texts {
        cells.push(',');
        write_cell(text, &mut cells);
    }
    cells
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_of_a_page_is_written_with_its_own_plan_and_period() {
        let text = r#"{"usage": [
            {"key": "a", "starts_at": "s", "ends_at": "t", "used": 1, "capacity": 9, "extra": 2, "final": true,
                "included": 7, "overage": 0},
            {"key": "a", "starts_at": "s", "ends_at": "u", "used": 3, "capacity": null, "extra": 0, "final": false},
            {"key": "=b", "plan": "p q", "starts_at": "s", "ends_at": "t", "used": 0, "extra": 0, "final": false},
            {"key": "c", "starts_at": "s", "ends_at": "t", "used": 0, "extra": 0, "final": false}
        ], "next": "n", "unnamed_keys": 4, "forgotten_tokens": 0, "pending": false}"#;
        let page: Page = serde_json::from_slice(text.as_bytes()).unwrap();
        assert_eq!((page.rest.next.as_deref(), page.rest.unnamed_keys, page.rest.pending), (Some("n"), 4, false));

        let mut csv = String::new();
        write_rows(&page.rows().unwrap(), &mut csv);
        assert_eq!(
            csv,
            "a,,s,t,1,9,2,true,7,0\na,,s,u,3,,0,false,,\n'=b,\"p q\",s,t,0,,0,false,,\nc,,s,t,0,,0,false,,\n"
        );
    }
}
