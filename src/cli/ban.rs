//! `spillgate ban`: bans by hand.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use spillgate_core::time::Nanos;
use spillgate_gateways::network_in;

use super::client::{Client, ClientError, parse};
use super::key::args::OneKey;
use super::named_address::warn_if_other_key;
use super::output::{Output, warn};
use super::paging::{PageArgs, escape, more};
use super::terminal_text::{format_millis, printable, table};
use super::{ClientArgs, Exit, duration};
use crate::responses::{Ban, BansPage, Key, Warning};

const EXAMPLES: &str = "\
Examples:
  spillgate ban set api 203.0.113.9 --for 1h    all nodes deny the key within a second
  spillgate ban set api 203.0.113.0/24 --for 1h
  spillgate ban delete api 203.0.113.9
  spillgate ban list";

/// Arguments of `spillgate ban`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct BanArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: BanCommand,
}

/// The subcommands of `spillgate ban`.
#[derive(Clone, Debug, Subcommand)]
pub enum BanCommand {
    /// Deny a key on all nodes for some time, or a whole network in the rules for gateways.
    Set {
        /// The key.
        #[command(flatten)]
        which: OneKey,
        /// How long, like 15m or 7d.
        #[arg(long = "for", value_name = "TIME", value_parser = duration)]
        length: Nanos,
    },
    /// Lift a ban. The tokens that the key has used stay used.
    Delete(OneKey),
    /// Show the bans that are in force.
    List {
        /// The limit's name [default: all limits].
        limit: Option<String>,
        /// Which page.
        #[command(flatten)]
        page: PageArgs,
        /// How to reach the node.
        #[command(flatten)]
        client: ClientArgs,
    },
}

pub(super) fn run(args: &BanArgs) -> anyhow::Result<Exit> {
    match &args.command {
        BanCommand::Set { which, length } => {
            which.client.ask(async |client, output| set(client, which, *length, output).await)
        }
        BanCommand::Delete(which) => which.client.ask(async |client, output| delete(client, which, output).await),
        BanCommand::List { limit, page, client } => {
            client.ask(async |client, output| list(client, limit.as_deref(), page, output).await)
        }
    }
}

fn path(which: &OneKey) -> String {
    format!("/v1/bans/{}/{}", escape(&which.limit), escape(&which.key))
}

async fn set(client: &Client, which: &OneKey, length: Nanos, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let ban = client.put(&path(which), &json!({ "for": length.to_string() })).await?;
    output.print(&ban, |ban: &Ban| {
        let kind = if ban.network { "the network " } else { "" };
        format!("{kind}{} is banned until {}", printable(&ban.key), printable(&ban.until))
    })?;
    warn(&parse::<Ban>(&ban)?.warnings);
    Ok(Exit::Ok)
}

async fn delete(client: &Client, which: &OneKey, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let response = client.delete(&path(which)).await?;
    output.print_text(&response, &format!("{} is not banned now", printable(&which.key)))?;
    if which.key.contains('/') && network_in(&which.key).is_some() {
        warn_if_still_banned(client, which).await;
    } else {
        warn_if_other_key(client, &which.limit, &which.key).await;
    }
    Ok(Exit::Ok)
}

/// Warns if a wider network is banned, or if the node knows no bans of networks.
async fn warn_if_still_banned(client: &Client, network: &OneKey) {
    if matches!(client.find::<Value>("/v1/rules").await, Ok(None)) {
        let detail = "this node is too old to lift the ban of a network: repeat this at a newer node, if there is one";
        warn(&[Warning::unreached(detail.to_owned())]);
    }

    let path = format!("/v1/keys/{}/{}", escape(&network.limit), escape(&network.key));
    if let Ok(Key { mut warnings, .. }) = client.read(&path).await {
        warnings.retain(|warning| warning.r#type == "unreached");
        warn(&warnings);
    }
}

async fn list(
    client: &Client,
    limit: Option<&str>,
    page: &PageArgs,
    output: &mut Output<'_>,
) -> Result<Exit, ClientError> {
    let limit = limit.map(|limit| format!("&limit={}", escape(limit))).unwrap_or_default();
    let page = client.get(&format!("/v1/bans?{}{limit}", page.query())).await?;
    output.print(&page, |page: &BansPage| {
        table(&["LIMIT", "KEY", "UNTIL", "LEFT"], page.bans.iter().map(ban_row).collect()) + &more(page.next.as_deref())
    })?;
    Ok(Exit::Ok)
}

fn ban_row(ban: &Ban) -> Vec<String> {
    let key = printable(&ban.key) + if ban.network { " (network)" } else { "" };
    vec![printable(&ban.limit), key, printable(&ban.until), format_millis(ban.ends_in_ms as f64)]
}
