//! The arguments of `spillgate key`.

use std::path::PathBuf;

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};
use clap::{ArgGroup, Args, Subcommand};
use spillgate_core::rate::parse_tokens;
use spillgate_core::time::Nanos;
use spillgate_readers::sheet::SheetArgs;

use super::SETTINGS;
use crate::cli::paging::PageArgs;
use crate::cli::{ClientArgs, duration, key_argument};

const EXAMPLES: &str = "\
Examples:
  spillgate key set api acme --plan gold       all nodes apply it within a second
  spillgate key set api acme --rate 500/s --for 14d    then it has its plan again
  spillgate key set monthly acme --plan free --from period-end
  spillgate key get api acme                   exits with 1 if the key has no settings
  spillgate key import api customers.csv       a header like key,plan and a row for each key
  spillgate key import api billing.csv --key-column 'Customer ID' --only-known-columns
  spillgate key export api customers.csv";

/// Arguments of `spillgate key`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct KeyArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: KeyCommand,
}

/// The subcommands of `spillgate key`.
#[derive(Clone, Debug, Subcommand)]
pub enum KeyCommand {
    /// Change settings of a key on all nodes. Its other settings stay.
    Set(SetArgs),
    /// Show the settings of a key.
    Get(OneKey),
    /// Remove all settings of a key.
    Delete(OneKey),
    /// Show the keys that have settings.
    List(ListArgs),
    /// Set the columns of a CSV file for its keys. Their other settings stay. If it has an error, nothing is changed.
    Import(ImportArgs),
    /// Write the settings of all keys as CSV.
    Export(ExportArgs),
}

/// One key of a limit.
#[derive(Args, Clone, Debug)]
pub struct OneKey {
    /// The limit's name.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub limit: String,
    /// The key that is counted, for example a user or an address.
    #[arg(value_parser = key_argument::not_empty())]
    pub key: String,
    /// How to reach the node.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Arguments of `spillgate key set`.
#[derive(Args, Clone, Debug)]
#[command(override_usage = "spillgate key set [OPTIONS] <LIMIT> <KEY>")]
#[command(group = ArgGroup::new("settings").args(SETTINGS).args(["length", "unset"]).required(true).multiple(true))]
pub struct SetArgs {
    /// One of the limit's plans. Replaces the key's own rate, burst and concurrency. Ends its expiry and its scheduled
    /// change, as --rate and --concurrency do.
    #[arg(long, value_name = "NAME")]
    pub plan: Option<String>,
    /// Tokens per period, like 100/s. Replaces the key's plan and burst.
    #[arg(long)]
    pub rate: Option<String>,
    /// Capacity of a full bucket.
    #[arg(long, value_name = "TOKENS", value_parser = tokens)]
    pub burst: Option<u64>,
    /// Tokens that may be held at once, under a limit on concurrency. Replaces the key's plan.
    #[arg(long, value_name = "TOKENS", value_parser = tokens)]
    pub concurrency: Option<u64>,
    /// The calendar, and the time of the change.
    #[command(flatten)]
    pub times: TimeArgs,
    /// A setting to remove, or the scheduled change. May be repeated.
    #[arg(long, value_name = "SETTING", value_parser = PossibleValuesParser::new(SETTINGS.into_iter().chain(["scheduled"])))]
    pub unset: Vec<String>,
    /// The key.
    #[command(flatten)]
    pub which: OneKey,
}

/// The calendar of a key, and the time of its change.
#[derive(Args, Clone, Debug)]
pub struct TimeArgs {
    /// Time zone of the key's calendar, like Europe/Berlin.
    #[arg(long, value_name = "ZONE")]
    pub timezone: Option<String>,
    /// Any start of one of the key's periods, in local time, like 2026-01-31. With `now`, the running period ends.
    #[arg(long, value_name = "TIME")]
    pub starts: Option<String>,
    /// With a plan or a rate, when its trial ends and the former one returns. Alone, when all settings of the key end. Like
    /// 2030-01-31T00:00:00Z.
    #[arg(long, value_name = "TIME")]
    pub expires_at: Option<String>,
    /// Like --expires-at, but from now, like 2h or 14d.
    #[arg(long = "for", value_name = "TIME", value_parser = duration, conflicts_with = "expires_at")]
    pub length: Option<Nanos>,
    /// When the plan or the rate takes effect: period-end, or a time like 2030-01-31T00:00:00Z [default: at once].
    #[arg(long, value_name = "TIME", conflicts_with_all = ["expires_at", "length"])]
    pub from: Option<String>,
}

/// Arguments of `spillgate key list`.
#[derive(Args, Clone, Debug)]
pub struct ListArgs {
    /// The limit's name.
    pub limit: String,
    /// Which page.
    #[command(flatten)]
    pub page: PageArgs,
    /// How to reach the node.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Arguments of `spillgate key import` and `spillgate usage import`.
#[derive(Args, Clone, Debug)]
pub struct ImportArgs {
    /// The limit's name.
    pub limit: String,
    /// The file, and how to read it.
    #[command(flatten)]
    pub sheet: SheetArgs,
    /// How to reach the node.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Arguments of `spillgate key export`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("json", |json| json.hide(true)))]
pub struct ExportArgs {
    /// The limit's name.
    pub limit: String,
    /// The file to write [default: standard output].
    pub file: Option<PathBuf>,
    /// How to reach the node.
    #[command(flatten)]
    pub client: ClientArgs,
}

pub(in crate::cli) fn tokens(text: &str) -> Result<u64, &'static str> {
    parse_tokens(text).ok_or("it must be a whole number like 200")
}
