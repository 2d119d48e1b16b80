//! The subcommands of `usage`: their requests to the daemon, and how they print the responses.

pub(super) mod args;
mod export;
mod import;
mod query;

use serde_json::json;
use spillgate_responses::{UsagePage, UsagePeriods, UsageRow};
use spillgate_text::{note, printable, printable_or_dash};

use self::args::{ExtraArgs, ListArgs, UsageArgs, UsageCommand};
use crate::cli::client::{Client, ClientError, parse, with_user};
use crate::cli::exit::Exit;
use crate::cli::key::args::OneKey;
use crate::cli::output::Output;
use crate::cli::paging::more;
use crate::cli::reach::warn_if_other_key;
use crate::cli::terminal_text::table;

pub(super) fn run(args: &UsageArgs) -> anyhow::Result<Exit> {
    match &args.command {
        UsageCommand::List(args) => args.client.ask(async |client, output| list(client, args, output).await),
        UsageCommand::Get(which) => which.client.ask(async |client, output| get(client, which, output).await),
        UsageCommand::Export(args) => args.client.ask(async |client, output| export::run(client, args, output).await),
        UsageCommand::Import(args) => {
            args.file.client.ask(async |client, output| import::run(client, args, output).await)
        }
        UsageCommand::Extra(args) => args.which.client.ask(async |client, output| extra(client, args, output).await),
    }
}

async fn list(client: &Client, args: &ListArgs, output: &mut Output<'_>) -> anyhow::Result<Exit> {
    let path = args.selection.path(client).await?;
    let sort = args.sort.to_lowercase();
    let mut path = format!("{path}&sort={sort}");
    let response = query::read_what_is_left(client, &mut path, &args.page).await?;
    let page: UsagePage = parse(&response)?;
    output.print_text(&response, &(rows_text(&page.usage) + &more(page.next.as_deref())))?;
    query::Gaps::default().with(&page).missing().iter().for_each(|gap| note(gap));
    Ok(Exit::Ok)
}

async fn get(client: &Client, which: &OneKey, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    warn_if_other_key(client, &which.limit, &which.key).await;
    let response = client.get(&query::key_path(&which.limit, &which.key)).await?;
    output.print(&response, |periods: &UsagePeriods| rows_text(&periods.usage))?;
    Ok(Exit::Ok)
}

async fn extra(client: &Client, args: &ExtraArgs, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let path = query::key_path(&args.which.limit, &args.which.key) + "/extra";
    warn_if_other_key(client, &args.which.limit, &args.which.key).await;
    let response = client.put(&with_user(&path), &json!({ "tokens": args.tokens, "plan": args.plan })).await?;
    output.print(&response, |row: &UsageRow| {
        let key = printable(&row.key);
        let until = printable(&row.ends_at);
        format!("{key} has {} extra tokens until {until}, and has used {} of {}", row.extra, row.used, capacity(row))
    })?;
    Ok(Exit::Ok)
}

/// The capacity together with the top-up.
fn capacity(row: &UsageRow) -> String {
    row.capacity.map_or_else(|| "unlimited".to_owned(), |capacity| capacity.saturating_add(row.extra).to_string())
}

fn rows_text(rows: &[UsageRow]) -> String {
    let header = ["KEY", "PLAN", "USED", "CAPACITY", "EXTRA", "PERCENT", "STARTS", "ENDS", "FINAL", "OVERAGE"];
    table(&header, rows.iter().map(row_cells).collect())
}

/// The plan of a row. If it has had several, each with its tokens.
fn plans_text(row: &UsageRow) -> String {
    if row.plans.len() < 2 {
        return printable_or_dash(row.plan.as_deref());
    }
    let parts = row.plans.iter().map(|part| format!("{}:{}", printable_or_dash(part.plan.as_deref()), part.used));
    Vec::from_iter(parts).join(",")
}

fn row_cells(row: &UsageRow) -> Vec<String> {
    let percent = row.included.and_then(|included| (u128::from(row.used) * 100).checked_div(included.into()));
    vec![
        printable(&row.key),
        plans_text(row),
        row.used.to_string(),
        row.capacity.map_or_else(|| "unlimited".to_owned(), |capacity| capacity.to_string()),
        row.extra.to_string(),
        percent.map_or_else(|| "-".to_owned(), |percent| percent.to_string()),
        printable(&row.starts_at),
        printable(&row.ends_at),
        if row.r#final { "yes" } else { "no" }.to_owned(),
        row.overage.map_or_else(|| "-".to_owned(), |overage| overage.to_string()),
    ]
}
