//! `spillgate ban`: bans by hand.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::json;
use spillgate_core::time::Nanos;
use spillgate_gateways::network_in;
use spillgate_responses::{Ban, BansPage, Key, LiftedBan, Warning};
use spillgate_text::{format_millis, note, printable};

use super::client::{Client, ClientError, parse, with_user};
use super::output::{Output, warn, warning};
use super::paging::{PageArgs, escape, more};
use super::reach::{warn_if_other_key, warn_if_unshared};
use super::terminal_text::table;
use super::{ClientArgs, Exit, duration, key_argument, shell_line};

const EXAMPLES: &str = "\
Examples:
  spillgate ban set api acme --for 1h                         all nodes deny the key within a second
  spillgate ban set api 203.0.113.9 --for 1h                  rules deny the address, whatever key it sends
  spillgate ban set api --handle 5f0c3a9be1d24c77 --for 1h    a secret key that `spillgate denials` shows
  spillgate ban delete api acme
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
        which: BannedKey,
        /// How long, like 15m or 7d.
        #[arg(long = "for", value_name = "TIME", value_parser = duration)]
        length: Nanos,
    },
    /// Lift a ban. The tokens that the key has used stay used.
    Delete(BannedKey),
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

/// The key or the network of a ban.
#[derive(Args, Clone, Debug)]
pub struct BannedKey {
    /// The limit's name.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub limit: String,
    /// The key that is counted, or a network like 203.0.113.0/24.
    #[arg(value_parser = key_argument::not_empty(), required_unless_present = "handle")]
    pub key: Option<String>,
    /// In place of a secret key, the handle that `spillgate denials` or `spillgate ban list` shows.
    #[arg(long, conflicts_with = "key")]
    pub handle: Option<String>,
    /// How to reach the node.
    #[command(flatten)]
    pub client: ClientArgs,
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

fn path(which: &BannedKey) -> String {
    let limit = escape(&which.limit);
    with_user(&match &which.key {
        Some(key) => format!("/v1/bans/{limit}/{}", escape(key)),
        None => format!("/v1/bans/{limit}?handle={}", escape(which.handle.as_deref().unwrap_or_default())),
    })
}

async fn set(client: &Client, which: &BannedKey, length: Nanos, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let ban = client.put(&path(which), &json!({ "for": length.to_string() })).await?;
    output.print(&ban, |ban: &Ban| {
        let kind = if ban.network { "the network " } else { "" };
        format!("{kind}{} is banned until {}", printable(&ban.key), printable(&ban.until))
    })?;

    let ban = parse::<Ban>(&ban)?;
    if let Some(key) = which.key.as_ref().filter(|key| ban.network && key.contains(char::is_whitespace)) {
        note(&format!("{key:?} has a space, but was read as the whole network {}", ban.key));
    }
    warn(&ban.warnings);
    Ok(Exit::Ok)
}

async fn delete(client: &Client, which: &BannedKey, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let path = path(which);
    let separator = if path.contains('?') { '&' } else { '?' };
    let response = client.delete(&format!("{path}{separator}explain=true")).await?;
    let lifted = parse::<Option<LiftedBan>>(&response)?.unwrap_or_default();
    output.print_text(&response, &lifted_text(which, &lifted))?;

    match which.key.as_deref() {
        _ if !lifted.other_bans.is_empty() => warn_of_other_bans(&which.client, &lifted),
        Some(key) if key.contains('/') && network_in(key).is_some() => {
            warn_if_still_banned(client, &which.limit, key).await
        }
        Some(key) => warn_if_other_key(client, &which.limit, key).await,
        None => {}
    }
    warn_if_unshared(client, Warning::unshared()).await;
    Ok(Exit::Ok)
}

fn lifted_text(which: &BannedKey, lifted: &LiftedBan) -> String {
    let key = printable(which.key.as_deref().unwrap_or("the key"));
    let state = match lifted.other_bans_total {
        0 => format!("{key} is not banned now"),
        1 => format!("{key} has no ban of its own now, but a related ban stays"),
        total => format!("{key} has no ban of its own now, but {total} related bans stay"),
    };
    if !lifted.needs_reset {
        return state;
    }

    let reset = match &which.key {
        Some(key) => shell_line::for_same_node(&which.client, "reset", &[&which.limit, key]),
        None => "`spillgate reset` with the whole key".to_owned(),
    };
    format!("{state}\nit still lacks tokens, so its next requests can ban it again; to give them back, run: {reset}")
}

/// Names the bans that stay, each with the command that lifts it.
fn warn_of_other_bans(client: &ClientArgs, lifted: &LiftedBan) {
    for ban in &lifted.other_bans {
        let command = match &ban.handle {
            Some(handle) => {
                let words = format!("ban delete --handle {}", shell_line::word(handle));
                shell_line::for_same_node(client, &words, &[&ban.limit])
            }
            None => shell_line::for_same_node(client, "ban delete", &[&ban.limit, &ban.key]),
        };
        let kind = if ban.network { "network" } else { "key" };
        warning(&format!("the {kind} {} is banned; to lift that, run: {command}", printable(&ban.key)));
    }

    let more = lifted.other_bans_total.saturating_sub(lifted.other_bans.len());
    if more > 0 {
        warning(&format!("and {more} more: `spillgate ban list` shows all bans"));
    }
}

/// Warns if a wider network is banned.
async fn warn_if_still_banned(client: &Client, limit: &str, network: &str) {
    let path = format!("/v1/keys/{}/{}", escape(limit), escape(network));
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

    let mut warnings = Vec::from_iter(parse::<BansPage>(&page)?.bans.into_iter().flat_map(|ban| ban.warnings));
    warnings.dedup();
    warn(&warnings);
    Ok(Exit::Ok)
}

/// What follows a secret key in a list.
pub(super) fn handle_note(handle: Option<&str>) -> String {
    handle.map(|handle| format!(" --handle {}", printable(handle))).unwrap_or_default()
}

fn ban_row(ban: &Ban) -> Vec<String> {
    let limit = printable(&ban.limit) + if ban.warnings.is_empty() { "" } else { " (no longer sent)" };
    let key = printable(&ban.key) + &handle_note(ban.handle.as_deref()) + if ban.network { " (network)" } else { "" };
    let made = match ban.step {
        Some(step) => format!(" (automatic, step {step})"),
        None if ban.automatic == Some(true) => " (automatic)".to_owned(),
        None => String::new(),
    };
    vec![limit, key, printable(&ban.until), format_millis(ban.ends_in_ms as f64) + &made]
}
