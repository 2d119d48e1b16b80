//! `spillgate lease`: shows who holds leases.

use clap::{Args, Subcommand};
use spillgate_responses::{Lease, Leases};
use spillgate_text::{format_millis, printable, printable_or_dash};

use super::client::{Client, ClientError};
use super::output::Output;
use super::paging::{PAGE_MAX, escape};
use super::terminal_text::table;
use super::{ClientArgs, Exit, key_argument};

const EXAMPLES: &str = "\
Examples:
  spillgate lease list              all leases that are held in the cluster
  spillgate lease list jobs acme    who holds the slots of this key";

/// Arguments of `spillgate lease`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct LeaseArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: LeaseCommand,
}

/// The subcommands of `spillgate lease`.
#[derive(Clone, Debug, Subcommand)]
pub enum LeaseCommand {
    /// Show the leases that are held in the cluster, the oldest first.
    List {
        /// The limit's name [default: all limits].
        limit: Option<String>,
        /// The key [default: all keys].
        #[arg(value_parser = key_argument::any)]
        key: Option<String>,
        /// How many to show.
        #[arg(short, value_name = "N", default_value_t = 1000, value_parser = 1..=i64::from(PAGE_MAX))]
        n: i64,
        /// How to reach the node.
        #[command(flatten)]
        client: ClientArgs,
    },
}

pub(super) fn run(args: &LeaseArgs) -> anyhow::Result<Exit> {
    let LeaseCommand::List { limit, key, n, client } = &args.command;
    let [limit, key] = [limit, key].map(|text| escape(text.as_deref().unwrap_or_default()));
    let path = format!("/v1/leases?limit={limit}&key={key}&n={n}");
    client.ask(async |client, output| list(client, &path, output).await)
}

async fn list(client: &Client, path: &str, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    output.print(&client.get(path).await?, |Leases { leases, total }| {
        let names = ["LIMIT", "KEY", "HOLDER", "TOKENS", "HELD", "EXPIRES", "NODE", "LEASE"];
        let more = (*total > leases.len()).then(|| format!("\nthese are the oldest {} of {total}", leases.len()));
        table(&names, leases.iter().map(lease_row).collect()) + &more.unwrap_or_default()
    })?;
    Ok(Exit::Ok)
}

fn lease_row(lease: &Lease) -> Vec<String> {
    let [limit, key, node, id] = [&lease.limit, &lease.key, &lease.node, &lease.lease].map(|text| printable(text));
    let [held, expires] = [lease.age_ms, lease.expires_in_ms].map(|ms| format_millis(ms as f64));
    vec![limit, key, printable_or_dash(lease.holder.as_deref()), lease.cost.to_string(), held, expires, node, id]
}
