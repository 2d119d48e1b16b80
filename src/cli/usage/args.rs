//! The arguments of `spillgate usage`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use spillgate_readers::sheet::Time;

use crate::cli::ClientArgs;
use crate::cli::key::args::{self as key, OneKey, tokens};
use crate::cli::paging::PageArgs;

const EXAMPLES: &str = "\
Examples:
  spillgate usage list monthly --min-percent 80     who is close to the quota
  spillgate usage get monthly acme                  the running period and earlier ones
  spillgate usage export monthly invoices.csv --period previous
  spillgate usage import monthly counts.csv         a header like key,used and a row for each key
  spillgate usage import monthly redis.csv --add    adds the numbers, once
  spillgate usage extra monthly acme 10000          until the end of the running period";

/// Arguments of `spillgate usage`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct UsageArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: UsageCommand,
}

/// The subcommands of `spillgate usage`.
#[derive(Clone, Debug, Subcommand)]
pub enum UsageCommand {
    /// Show what the keys of a limit have used in the whole cluster.
    List(ListArgs),
    /// Show the periods of one key, the newest first.
    Get(OneKey),
    /// Write the usage of all keys as CSV. It fails if usage is missing, or if an ended period is not final.
    Export(ExportArgs),
    /// Raise the usage of the running period to the numbers in a CSV file, or add them. It is safe to repeat.
    Import(ImportArgs),
    /// Give a key more tokens until its running period ends, in place of an earlier top-up.
    Extra(ExtraArgs),
}

/// Which rows of usage are wanted.
#[derive(Args, Clone, Debug)]
pub struct Selection {
    /// The limit's name.
    pub limit: String,
    /// The running period, those of the previous one, or all that are kept [default: current; all with --ended-after or
    /// --ended-before].
    #[arg(long, value_parser = ["current", "previous", "all"], ignore_case = true)]
    pub period: Option<String>,
    /// Only keys that have used at least this much of their included tokens, like 80.
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    pub min_percent: Option<f64>,
    /// Only periods that ended after this time, like 2026-03-01 in the limit's time zone or 2026-03-01T00:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = Time::read)]
    pub(super) ended_after: Option<Time>,
    /// Only periods that ended at this time or before.
    #[arg(long, value_name = "TIME", value_parser = Time::read)]
    pub(super) ended_before: Option<Time>,
}

/// Arguments of `spillgate usage list`.
#[derive(Args, Clone, Debug)]
pub struct ListArgs {
    /// Which rows.
    #[command(flatten)]
    pub selection: Selection,
    /// The order. The largest numbers come first.
    #[arg(long, default_value = "used", value_parser = ["key", "used", "percent"], ignore_case = true)]
    pub sort: String,
    /// Which page.
    #[command(flatten)]
    pub page: PageArgs,
    /// How to reach the node.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Arguments of `spillgate usage export`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("json", |json| json.hide(true)))]
pub struct ExportArgs {
    /// Which rows.
    #[command(flatten)]
    pub selection: Selection,
    /// The file to write [default: standard output].
    pub file: Option<PathBuf>,
    /// Write the rows that the node has, even if usage is missing, has expired or is not final.
    #[arg(long)]
    pub allow_incomplete: bool,
    /// Write one line for each plan that a key has had in a period, with the time from which it had the plan.
    #[arg(long)]
    pub by_plan: bool,
    /// How to reach the node.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Arguments of `spillgate usage import`.
#[derive(Args, Clone, Debug)]
#[group(skip)]
pub struct ImportArgs {
    /// The limit and the file.
    #[command(flatten)]
    pub file: key::ImportArgs,
    /// Add the numbers to the usage. A file with the same rows is added only once, at whichever node.
    #[arg(long)]
    pub add: bool,
}

/// Arguments of `spillgate usage extra`.
#[derive(Args, Clone, Debug)]
pub struct ExtraArgs {
    /// The key.
    #[command(flatten)]
    pub which: OneKey,
    /// Tokens beyond the key's capacity; 0 removes the top-up.
    #[arg(value_parser = tokens)]
    pub tokens: u64,
    /// The plan, for a key whose requests name it.
    #[arg(long, value_name = "NAME")]
    pub plan: Option<String>,
}

fn percent(text: &str) -> Result<f64, &'static str> {
    let number = text.trim_end_matches('%').trim().parse::<f64>().ok();
    number.filter(|number| number.is_finite() && *number >= 0.0).ok_or("it must be a number like 80")
}
