//! `spillgate usage import`: reads and checks a whole file, and only then raises the usage of the running period, or adds to
//! it.

use anyhow::anyhow;
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde::Serialize;
use serde_json::json;
use spillgate_core::limit::{CAPACITY_MAX, format_instant, parse_instant};
use spillgate_core::metering::USAGE_MAX;
use spillgate_readers::sheet::{Layout, Row};
use spillgate_responses::{Limit, Plan, UsagePeriods, UsageRaised, UsageRow};
use spillgate_text::{counted, note, printable};

use super::args;
use super::query::{key_path, now_millis, path};
use crate::cli::client::{Client, ClientError, with_user};
use crate::cli::exit::Exit;
use crate::cli::key::args::ImportArgs;
use crate::cli::output::Output;
use crate::cli::sheet::{Batches, Progress, plan_in, zone_of};

/// All columns of an export. The values of those after `extra` follow from the limit, and are not read.
const LAYOUT: Layout = Layout {
    columns: &["used", "plan", "ends_at", "extra", "starts_at", "capacity", "final", "included", "overage"],
    dates: &["ends_at"],
    required: Some("used"),
};
/// How many top-ups are on their way at a time. Each is a request of its own.
const TOP_UPS_AT_ONCE: usize = 32;

/// An item of `POST /v1/usage/{limit}`.
#[derive(Serialize)]
struct Item<'r> {
    key: &'r str,
    used: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<&'r str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ends_at: Option<String>,
}

/// Key, plan and tokens.
type TopUp<'l> = (String, Option<&'l str>, u64);

/// What a file says.
#[derive(Default)]
struct Contents<'l> {
    /// The usage, by the key, the plan that has a count of its own, and the end of a period that is over.
    batches: Batches<(Box<str>, Option<&'l str>, Option<u64>)>,
    top_ups: Vec<TopUp<'l>>,
    /// The line of the first row of an ended period, and the number of such rows.
    ended: Option<(usize, usize)>,
}

pub(super) async fn run(client: &Client, args: &args::ImportArgs, output: &mut Output<'_>) -> anyhow::Result<Exit> {
    let adds = args.add;
    let args = &args.file;
    let path = path(&args.limit);
    let sheet = &args.sheet;
    // a limit that is not metered is reported before a large file is read
    match client.get(&key_path(&args.limit, "-")).await {
        // nodes that share only Redis have no rows, but can import
        Err(ClientError::Rejected { kind, .. }) if kind.ends_with("needs-cluster") => {}
        rows => drop(rows?),
    }

    let limit = client.limit(&args.limit).await?;
    let Contents { mut batches, mut top_ups, ended } = read(args, &limit, adds)?;
    if adds {
        top_ups = without_replaced(client, &args.limit, top_ups).await?;
    }

    let total = batches.len();
    let ended_rows = ended.map_or(0, |(_, rows)| rows);
    if let Some((line, rows)) = ended {
        let place = sheet.place(line);
        let rows = counted(rows, "row");
        note(&format!(
            "{place}: left out {rows} whose ends_at has passed, the first here: only the running period is imported"
        ));
    }

    let top_ups_text =
        if top_ups.is_empty() { String::new() } else { format!(", and set {}", counted(top_ups.len(), "top-up")) };
    if sheet.dry_run {
        let result = json!({ "rows": total, "top_ups": top_ups.len(), "ended": ended_rows, "dry_run": true });
        output.print_text(&result, &format!("would import the usage of {}{top_ups_text}", counted(total, "key")))?;
        return Ok(Exit::Ok);
    }

    // the name and the requests of an addition must not depend on how its file was saved
    let name = if adds { format!(r#""add":"{:032x}","#, batches.sort_and_hash()) } else { String::new() };
    let fields = format!(r#"{name}"usage":"#);

    let mut progress = Progress::new("rows imported", Some(total));
    let mut raised = 0;
    let mut unchanged = 0;
    for batch in batches.each() {
        let result: UsageRaised = batch.post(client, &path, &fields).await.map_err(|error| {
            let cause = batch.error_text(&error, sheet);
            let done = progress.done();
            anyhow!("{cause}\nat least {done} of {total} rows were imported: it is safe to run the import again")
        })?;
        raised += result.raised;
        unchanged += result.unchanged;
        progress.add(batch.len());
    }
    drop(progress);
    set_top_ups(client, &args.limit, &top_ups).await?;

    let result = json!({ "raised": raised, "unchanged": unchanged, "top_ups": top_ups.len(), "ended": ended_rows, "dry_run": false });
    let keys = counted(raised, "key");
    let text = match adds {
        true => format!(
            "added the usage of {keys}{top_ups_text}; {unchanged} had none, or had got it from this file before"
        ),
        false => format!("raised the usage of {keys}{top_ups_text}; {unchanged} had used as much already"),
    };
    output.print_text(&result, &text)?;
    Ok(Exit::Ok)
}

/// Leaves out the top-ups of keys that have one. The cluster's is newer than the file's, and has replaced it.
async fn without_replaced<'l>(client: &Client, limit: &str, top_ups: Vec<TopUp<'l>>) -> anyhow::Result<Vec<TopUp<'l>>> {
    let unless_replaced = async |top_up: TopUp<'l>| {
        let UsagePeriods { usage } = serde_json::from_value(client.get(&key_path(limit, &top_up.0)).await?)?;
        let is_running = |row: &UsageRow| parse_instant(&row.ends_at).is_ok_and(|ends| ends > now_millis());
        anyhow::Ok(usage.iter().all(|row| row.extra == 0 || !is_running(row)).then_some(top_up))
    };

    let results = futures_util::stream::iter(top_ups).map(unless_replaced).buffered(TOP_UPS_AT_ONCE);
    Ok(results.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
}

async fn set_top_ups(client: &Client, limit: &str, top_ups: &[TopUp<'_>]) -> anyhow::Result<()> {
    let set = async |(key, plan, tokens): &TopUp<'_>| {
        client.put(&with_user(&(key_path(limit, key) + "/extra")), &json!({ "tokens": tokens, "plan": plan })).await
    };
    let mut progress = Progress::new("top-ups set", Some(top_ups.len()).filter(|total| *total > 1000));
    let mut results = futures_util::stream::iter(top_ups).map(set).buffer_unordered(TOP_UPS_AT_ONCE);
    while let Some(result) = results.next().await {
        result.map_err(|error| {
            anyhow!("{error}\nall usage was imported, but not all top-ups: it is safe to run the import again")
        })?;
        progress.add(1);
    }
    Ok(())
}

/// Reads all rows.
///
/// If the import `adds`, a repeated row may be meant to count twice, and is an error. And the daemon gets the rows of ended
/// periods too, so that it knows the file again after a period has ended.
fn read<'l>(args: &ImportArgs, limit: &'l Limit, adds: bool) -> anyhow::Result<Contents<'l>> {
    let zone = zone_of(None, limit).map_err(anyhow::Error::msg)?;
    let now = now_millis();
    let has_other_period = |plan: &Plan| period(&plan.rate.rate) != period(&limit.rate);
    let mut all = Contents::default();
    let has_several_counts = limit.plans.iter().any(has_other_period);

    let text = args.sheet.text()?;
    let table = args.sheet.open(&text, &LAYOUT)?;
    let has_plans = table.has("plan");

    args.sheet.read_rows(table, |row| {
        let ends = row.time("ends_at")?.map(|end| end.instant(&zone));
        let ended = ends.filter(|ends| *ends <= now);
        if ended.is_some() {
            all.ended.get_or_insert((row.line, 0)).1 += 1;
            if !adds {
                return Ok(());
            }
        }
        if row.text("starts_at").is_some() && row.text("ends_at").is_none() {
            return Err("the row has starts_at but no ends_at, so its period may have ended: add ends_at, or use \
                        --skip-column starts_at if all rows are of the running period"
                .to_owned());
        }
        row.reject_sums()?;

        let plan = plan_in(row, limit).map(|name| known_plan(limit, name)).transpose();
        let plan = if ended.is_some() { plan.unwrap_or_default() } else { plan? };
        let name = plan.map(|plan| plan.name.as_str());
        let has_own_count = plan.is_some_and(has_other_period);
        // Without a plan, the usage would go to the count of the key's last check. The items of an addition must not depend
        // on the limit's other plans, which may change before it is repeated.
        let name = name.or_else(|| (has_plans && (adds || has_several_counts)).then_some(""));

        let ends_at = if adds { ends.map(format_instant) } else { None };
        let item = Item { key: row.key, used: used_in(row)?, plan: name, ends_at };
        let before = all.batches.len();
        let counted_plan = if has_own_count { name } else { None };
        all.batches.push(row.line, (row.key.into(), counted_plan, ended), &item).map_err(|first| {
            format!("the key {:?} has other usage on line {first}: add its rows up to one", printable(row.key))
        })?;
        if adds && all.batches.len() == before {
            return Err(format!("the key {:?} has an earlier row: add its rows up to one", printable(row.key)));
        }

        let is_new = ended.is_none() && all.batches.len() > before;
        if let Some(extra) = tokens_in(row, "extra", CAPACITY_MAX)?.filter(|extra| *extra > 0 && is_new) {
            all.top_ups.push((row.key.to_owned(), name, extra));
        }
        Ok(())
    })?;
    Ok(all)
}

/// The period of a rate in the daemon's spelling, like `month`.
fn period(rate: &str) -> Option<&str> {
    Some(rate.split_once('/')?.1)
}

/// The usage in a row. An empty cell or `NULL` is none, but a row that ends before the cell was cut off.
fn used_in(row: &Row<'_>) -> Result<u64, String> {
    if !row.reaches("used") {
        return Err(format!("the key {:?} has no usage: add it, or remove the row", printable(row.key)));
    }
    Ok(tokens_in(row, "used", USAGE_MAX)?.unwrap_or(0))
}

fn tokens_in(row: &Row<'_>, column: &str, most: u64) -> Result<Option<u64>, String> {
    match row.count(column)? {
        Some(tokens) if tokens > most => Err(format!("{column} {tokens} must be at most {most}")),
        tokens => Ok(tokens),
    }
}

fn known_plan<'l>(limit: &'l Limit, name: &str) -> Result<&'l Plan, String> {
    limit.plan(name).ok_or_else(|| {
        let known: Vec<&str> = limit.plans.iter().map(|plan| plan.name.as_str()).take(10).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        format!(
            "the limit has no plan {:?}; it has {known}; --skip-column plan imports the usage alone",
            printable(name)
        )
    })
}
