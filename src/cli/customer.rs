//! `spillgate customer`: a key under all limits that have plans.

use clap::builder::PossibleValuesParser;
use clap::{ArgGroup, Args, Subcommand};
use spillgate_readers::sheet::{Layout, SheetArgs};
use spillgate_responses::{Customer, CustomerLimit, KeySettings, Limit, Limits};
use spillgate_text::{escaped, printable, printable_or_dash};

use super::client::{Client, ClientError, parse};
use super::exit::Exit;
use super::key::args::TimeArgs;
use super::key::import::{Target, import};
use super::output::{Output, warn, warn_if_in_memory};
use super::paging::escape;
use super::terminal_text::table;
use super::{ClientArgs, key, key_argument};

const SETTINGS: [&str; 4] = ["plan", "timezone", "starts", "expires_at"];
const LAYOUT: Layout = Layout { columns: &SETTINGS, dates: &["starts", "expires_at"], required: None };

const EXAMPLES: &str = "\
Examples:
  spillgate customer set acme --plan pro --starts 2026-03-17
  spillgate customer set acme --plan enterprise --for 14d     a trial, and then pro again
  spillgate customer set acme --plan free --from period-end
  spillgate customer show acme
  spillgate customer import customers.csv                     a header like key,plan and a row for each customer";

/// Arguments of `spillgate customer`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct CustomerArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: CustomerCommand,
}

/// The subcommands of `spillgate customer`.
#[derive(Clone, Debug, Subcommand)]
pub enum CustomerCommand {
    /// Change a customer's plan or billing day under all limits that have plans, all or none.
    Set(SetArgs),
    /// Show a customer's plan, and what it has left under each limit.
    Show(OneCustomer),
    /// Set the columns of a CSV file for its customers. Their other settings stay. If it has an error, nothing is changed.
    Import(ImportArgs),
}

/// One customer.
#[derive(Args, Clone, Debug)]
pub struct OneCustomer {
    /// The key under which the customer's requests are counted.
    #[arg(value_parser = key_argument::not_empty())]
    pub key: String,
    /// How to reach the node.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Arguments of `spillgate customer set`.
#[derive(Args, Clone, Debug)]
#[command(override_usage = "spillgate customer set [OPTIONS] <KEY>")]
#[command(group = ArgGroup::new("settings").args(SETTINGS).args(["length", "unset"]).required(true).multiple(true))]
pub struct SetArgs {
    /// The plan, for every limit that has it. Ends the customer's expiry and its scheduled change.
    #[arg(long, value_name = "NAME")]
    pub plan: Option<String>,
    /// The calendar, and the time of the change.
    #[command(flatten)]
    pub times: TimeArgs,
    /// A setting to remove. May be repeated.
    #[arg(long, value_name = "SETTING", value_parser = PossibleValuesParser::new(SETTINGS))]
    pub unset: Vec<String>,
    /// The customer.
    #[command(flatten)]
    pub which: OneCustomer,
}

/// Arguments of `spillgate customer import`.
#[derive(Args, Clone, Debug)]
pub struct ImportArgs {
    /// The file, and how to read it.
    #[command(flatten)]
    pub sheet: SheetArgs,
    /// How to reach the node.
    #[command(flatten)]
    pub client: ClientArgs,
}

pub(super) fn run(args: &CustomerArgs) -> anyhow::Result<Exit> {
    match &args.command {
        CustomerCommand::Set(args) => args.which.client.ask(async |client, output| set(client, args, output).await),
        CustomerCommand::Show(which) => which.client.ask(async |client, output| show(client, which, output).await),
        CustomerCommand::Import(args) => args.client.ask(async |client, output| import_all(client, args, output).await),
    }
}

fn path(which: &OneCustomer) -> String {
    format!("/v1/customers/{}", escape(&which.key))
}

async fn set(client: &Client, args: &SetArgs, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let SetArgs { plan, times, unset, .. } = args.clone();
    let response =
        key::patch(client, &path(&args.which), KeySettings { plan, ..KeySettings::default() }, times, unset).await?;
    output.print(&response, summary)?;

    let customer: Customer = parse(&response)?;
    warn(&customer.warnings);
    warn_if_in_memory(customer.persistent);
    Ok(Exit::Ok)
}

async fn show(client: &Client, which: &OneCustomer, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let header = ["LIMIT", "PLAN", "RATE", "CAPACITY", "USED", "REMAINING", "INCLUDED", "RESETS"];
    let text = |customer: &Customer| {
        format!("{}\n\n{}", summary(customer), table(&header, customer.limits.iter().map(cells).collect()))
    };

    output.print(&client.get(&path(which)).await?, text)?;
    Ok(Exit::Ok)
}

/// Like `acme: plan pro, then plan free from 2026-04-17T00:00:00Z`.
fn summary(customer: &Customer) -> String {
    let Customer { key, plan, timezone, starts, expires_at, scheduled, .. } = customer.clone();
    let lacks_plan = plan.is_none();
    let settings = KeySettings { plan, timezone, starts, expires_at, scheduled, ..KeySettings::default() }.describe();

    let parts = [if lacks_plan { "no plan" } else { "" }, &settings];
    let parts = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty()));
    format!("{}: {}", printable(&key), escaped(&parts.join(", ")))
}

fn cells(limit: &CustomerLimit) -> Vec<String> {
    let number = |tokens: Option<u64>| tokens.map_or_else(|| "-".to_owned(), |tokens| tokens.to_string());
    vec![
        printable(&limit.limit),
        printable_or_dash(limit.plan.as_deref()),
        printable(&limit.rate),
        number(limit.capacity),
        limit.used.to_string(),
        number(limit.remaining),
        number(limit.included),
        printable_or_dash(limit.resets_at.as_deref()),
    ]
}

async fn import_all(client: &Client, args: &ImportArgs, output: &mut Output<'_>) -> anyhow::Result<Exit> {
    let Limits { mut limits, .. } = client.read("/v1/limits").await?;
    limits.retain(|limit| !limit.plans.is_empty());

    // times without an offset are those of the calendar that is billed
    let plans = Vec::from_iter(limits.iter().flat_map(|limit| limit.plans.clone()));
    let billed = limits.into_iter().max_by_key(|limit| (limit.timezone.is_some(), limit.window_ms));
    let limit = &Limit { plans, ..billed.unwrap_or_default() };

    let target =
        Target { path: "/v1/customers", last_fields: r#""customers":"#, noun: "customer", layout: &LAYOUT, limit };
    import(client, &args.sheet, &target, output).await
}
