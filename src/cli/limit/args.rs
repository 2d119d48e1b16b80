//! The arguments of `spillgate limit`.

use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use serde_json::json;
use spillgate_core::limit::{Algorithm, OnPartition};
use spillgate_core::time::Nanos;

use crate::cli::duration;
use crate::cli::serve::on_partition;
use crate::cli::{AccuracyName, ClientArgs, Exit};

const EXAMPLES: &str = "\
Examples:
  spillgate limit set api 50/s                 all nodes apply it within a second
  spillgate limit set api 50/s:200 --accuracy strict
  spillgate limit set jobs --concurrency 4     four leases of a key at a time
  spillgate limit delete api                   the configuration file's limit applies again
  spillgate limit off api --for 30m            counts, but denies nobody
  spillgate limit list                         what is in force, and who set it";

/// Arguments of `spillgate limit`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct LimitArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: LimitCommand,
}

/// The subcommands of `spillgate limit`.
#[derive(Clone, Debug, Subcommand)]
pub enum LimitCommand {
    /// Set a limit on all nodes. It overrides the configuration file's limit until it is deleted.
    Set(SetArgs),
    /// Delete a limit that was set. If the configuration file has a limit of that name, it applies again.
    Delete(NameArgs),
    /// Make a limit a dry run on all nodes, with all its plans and keys. Counts, bills and bans by hand go on.
    Off {
        /// The limit.
        #[command(flatten)]
        which: NameArgs,
        /// How long, like 30m [default: until it is switched on].
        #[arg(long = "for", value_name = "TIME", value_parser = duration)]
        length: Option<Nanos>,
    },
    /// Switch a limit on again.
    On(NameArgs),
    /// Show the limits that are in force, and where each comes from.
    List(ClientArgs),
}

/// Arguments of `spillgate limit set`.
#[derive(Args, Clone, Debug)]
pub struct SetArgs {
    /// The limit's name.
    pub name: String,
    /// Tokens per period, and optionally the capacity of a full bucket, like 100/s or 100/s:200.
    #[arg(value_name = "RATE[:BURST]", required_unless_present = "concurrency")]
    pub rate: Option<String>,
    /// Instead of a rate: how many tokens leases may hold at once.
    #[arg(long, value_name = "TOKENS", conflicts_with_all = ["rate", "burst", "algorithm"])]
    pub concurrency: Option<u64>,
    /// Capacity of a full bucket in tokens, instead of :BURST.
    #[arg(long, value_name = "TOKENS")]
    pub burst: Option<u64>,
    /// How exactly the nodes enforce the limit [default: unchanged, bounded for a new limit].
    #[arg(long, value_enum)]
    pub accuracy: Option<AccuracyName>,
    /// How tokens are counted [default: unchanged; for a new limit token-bucket, or calendar-window if the rate has
    /// months, quarters or years].
    #[arg(long, value_parser = PossibleValuesParser::new(Algorithm::ALL.map(Algorithm::as_str)))]
    pub algorithm: Option<String>,
    /// What a node does while peers are silent [default: unchanged, the cluster's for a new limit].
    #[arg(long, value_name = "CHOICE", value_parser = on_partition(), ignore_case = true)]
    pub on_partition: Option<OnPartition>,
    /// How many ended periods are kept for billing. A change that keeps usage for a shorter time needs this flag
    /// [default: unchanged].
    #[arg(long, value_name = "PERIODS")]
    pub history: Option<u64>,
    /// The tokens of a period that the price covers, under a metered limit [default: unchanged].
    #[arg(long, value_name = "TOKENS", value_parser = crate::cli::key::args::tokens)]
    pub included: Option<u64>,
    /// Who changes the limit, and on which node.
    #[command(flatten)]
    pub common: CommonArgs,
}

/// Arguments of `spillgate limit delete`, `off` and `on`.
#[derive(Args, Clone, Debug)]
pub struct NameArgs {
    /// The limit's name.
    pub name: String,
    /// Who changes the limit, and on which node.
    #[command(flatten)]
    pub common: CommonArgs,
}

/// The arguments that all changes of a limit share.
#[derive(Args, Clone, Debug)]
pub struct CommonArgs {
    /// Name of the user who changes the limit, for `changed_by` in GET /v1/limits [default: the node's name].
    #[arg(long, value_name = "NAME", env = "USER")]
    pub by: Option<String>,
    /// How to reach the node.
    #[command(flatten)]
    pub client: ClientArgs,
}

pub(in crate::cli) fn run(args: &LimitArgs) -> anyhow::Result<Exit> {
    match &args.command {
        LimitCommand::Set(args) => {
            let SetArgs { name, rate, concurrency, burst, accuracy, algorithm, on_partition, common, .. } = args;
            let SetArgs { history, included, .. } = *args;
            let rate = concurrency.map(|tokens| format!("{tokens} at once")).or(rate.clone()).unwrap_or_default();
            let (rate, said) = rate.split_once(':').map_or((rate.as_str(), None), |(rate, burst)| (rate, Some(burst)));
            anyhow::ensure!(said.is_none() || burst.is_none(), "the burst is given twice: in the rate and as --burst");
            let burst = burst.map(|burst| burst.to_string());
            let accuracy = accuracy.map(AccuracyName::as_str);
            let algorithm = algorithm.as_deref();
            let on_partition = on_partition.map(OnPartition::as_str);
            let burst = burst.as_deref().or(said);
            let change = super::LimitChange { name, rate, burst, accuracy, algorithm, on_partition, history, included };
            common
                .client
                .ask(async |client, output| super::set_limit(client, change, common.by.as_deref(), output).await)
        }
        LimitCommand::Delete(NameArgs { name, common }) => common
            .client
            .ask(async |client, output| super::delete_limit(client, name, common.by.as_deref(), output).await),
        LimitCommand::Off { which: NameArgs { name, common }, length } => common.client.ask(async |client, output| {
            let body = json!({ "for": length.map(|length| length.to_string()) });
            let response = client.put(&super::path(name, "/off", common.by.as_deref()), &body).await?;
            super::print_switch(&response, output)
        }),
        LimitCommand::On(NameArgs { name, common }) => common.client.ask(async |client, output| {
            let response = client.delete(&super::path(name, "/off", common.by.as_deref())).await?;
            super::print_switch(&response, output)
        }),
        LimitCommand::List(client) => client.ask(async |client, output| super::list_limits(client, output).await),
    }
}
