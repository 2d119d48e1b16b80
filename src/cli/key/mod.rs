//! The subcommands of `key`: their requests to the daemon, and how they print the responses.

pub(super) mod args;
mod export;
pub(super) mod import;

use std::time::{Duration, UNIX_EPOCH};

use hyper::{Method, StatusCode};
use serde_json::{Map, Value, json};
use spillgate_core::limit::format_instant;
use spillgate_core::time::Nanos;
use spillgate_responses::{KeySettings, KeysPage, Warning};
use spillgate_text::{escaped, printable};

use self::args::{KeyArgs, KeyCommand, ListArgs, OneKey, SetArgs, TimeArgs};
use crate::cli::client::{Client, ClientError, parse, with_user};
use crate::cli::exit::Exit;
use crate::cli::output::{Output, warn, warn_if_in_memory};
use crate::cli::paging::{PAGE_MAX, PageArgs, escape, more};
use crate::cli::reach::{warn_if_other_key, warn_if_unshared};
use crate::cli::terminal_text::table;

const SETTINGS: [&str; 7] = KeySettings::NAMES;
/// How much longer than usual the daemon may take to end a key's running period.
const PERIOD_END_WAIT: Duration = Duration::from_secs(2);

pub(super) fn run(args: &KeyArgs) -> anyhow::Result<Exit> {
    match &args.command {
        KeyCommand::Set(args) => args.which.client.ask(async |client, output| set(client, args, output).await),
        KeyCommand::Get(which) => which.client.ask(async |client, output| get(client, which, output).await),
        KeyCommand::Delete(which) => which.client.ask(async |client, output| delete(client, which, output).await),
        KeyCommand::List(args) => args.client.ask(async |client, output| list(client, args, output).await),
        KeyCommand::Import(args) => args.client.ask(async |client, output| import::run(client, args, output).await),
        KeyCommand::Export(args) => args.client.ask(async |client, output| export::run(client, args, output).await),
    }
}

fn path(which: &OneKey) -> String {
    format!("/v1/limits/{}/keys/{}", escape(&which.limit), escape(&which.key))
}

/// The settings of a key, or else the daemon's explanation why it has none.
async fn find(client: &Client, which: &OneKey) -> Result<Result<Value, String>, ClientError> {
    match client.get(&path(which)).await {
        Err(ClientError::Rejected { status: StatusCode::NOT_FOUND, kind, detail, .. })
            if kind == "urn:spillgate:problem:no-settings" =>
        {
            Ok(Err(detail))
        }
        found => found.map(Ok),
    }
}

async fn set(client: &Client, args: &SetArgs, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let SetArgs { plan, rate, burst, concurrency, times, unset, .. } = args.clone();
    let given = KeySettings { plan, rate, burst, concurrency, ..KeySettings::default() };
    let response = patch(client, &path(&args.which), given, times, unset).await?;

    let settings: KeySettings = parse::<Option<_>>(&response)?.unwrap_or_default();
    if settings.describe().is_empty() {
        warn(&settings.warnings);
        return print_deleted(&args.which, output);
    }
    output.print(&response, settings_text)?;
    warn(&settings.warnings);
    warn_if_in_memory(settings.persistent);
    Ok(Exit::Ok)
}

/// Sends the `given` settings and `times` to `path`, and `null` for the settings to `unset`.
pub(super) async fn patch(
    client: &Client,
    path: &str,
    given: KeySettings,
    TimeArgs { timezone, starts, expires_at, length, from }: TimeArgs,
    unset: Vec<String>,
) -> Result<Value, ClientError> {
    let expires_at = expires_at.or_else(|| length.map(from_now));
    let set = json!(KeySettings { timezone, starts, expires_at, ..given });

    let mut body = Map::from_iter(unset.into_iter().map(|name| (name, Value::Null)));
    body.extend(set.as_object().cloned().unwrap_or_default());
    body.extend(from.map(|from| ("from".to_owned(), from.into())));
    client.ask(Method::PATCH, &with_user(path), json!(body).to_string().into(), PERIOD_END_WAIT).await
}

fn from_now(length: Nanos) -> String {
    let end = UNIX_EPOCH.elapsed().unwrap_or_default() + Duration::from(length);
    format_instant(end.as_millis() as u64)
}

async fn get(client: &Client, which: &OneKey, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    warn_if_other_key(client, &which.limit, &which.key).await;
    match find(client, which).await? {
        Ok(settings) => output.print(&settings, settings_text).map(|()| Exit::Ok),
        Err(detail) => {
            // what follows the name of the limit says when the settings expired
            let why = detail.rsplit_once('"').map_or("", |(_, why)| why);
            output.print_text(&Value::Null, &format!("{} has no settings{}", printable(&which.key), escaped(why)))?;
            Ok(Exit::Negative)
        }
    }
}

async fn delete(client: &Client, which: &OneKey, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    warn_if_other_key(client, &which.limit, &which.key).await;
    client.delete(&with_user(&path(which))).await?;

    warn_if_unshared(client, Warning::unshared()).await;
    print_deleted(which, output)
}

fn print_deleted(which: &OneKey, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    output.print_text(&Value::Null, &format!("{} has no settings now", printable(&which.key)))?;
    Ok(Exit::Ok)
}

async fn list(client: &Client, args: &ListArgs, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let page = client.get(&format!("/v1/limits/{}/keys?{}", escape(&args.limit), args.page.query())).await?;
    output.print(&page, |page: &KeysPage| keys_text(&page.keys) + &more(page.next.as_deref()))?;
    Ok(Exit::Ok)
}

/// Passes the settings of all keys of `limit` to `each`.
pub(super) async fn each_key(
    client: &Client,
    limit: &str,
    mut each: impl FnMut(KeySettings),
) -> Result<(), ClientError> {
    let mut wanted = PageArgs { n: PAGE_MAX.into(), after: None };
    loop {
        let page: KeysPage = client.read(&format!("/v1/limits/{}/keys?{}", escape(limit), wanted.query())).await?;
        page.keys.into_iter().for_each(&mut each);

        let Some(next) = page.next else { return Ok(()) };
        wanted.after = Some(next);
    }
}

fn settings_text(settings: &KeySettings) -> String {
    format!("{}: {}", printable(&settings.key), escaped(&settings.describe()))
}

/// A table with a column for each setting that any of the keys has.
fn keys_text(keys: &[KeySettings]) -> String {
    let values_of = |key: &KeySettings| {
        let settings = key.values().map(|value| value.as_deref().map(printable));
        Vec::from_iter(settings.into_iter().chain([key.scheduled.as_ref().map(|change| escaped(&change.describe()))]))
    };
    let values: Vec<_> = keys.iter().map(values_of).collect();

    let names = Vec::from_iter(SETTINGS.into_iter().chain(["scheduled"]).map(str::to_uppercase));
    let columns: Vec<usize> = (0..names.len()).filter(|i| values.iter().any(|key| key[*i].is_some())).collect();
    let header: Vec<&str> = ["KEY"].into_iter().chain(columns.iter().map(|i| names[*i].as_str())).collect();
    let row = |(key, values): (&KeySettings, &Vec<Option<String>>)| {
        let cells = columns.iter().map(|i| values[*i].clone().unwrap_or_else(|| "-".to_owned()));
        [printable(&key.key)].into_iter().chain(cells).collect()
    };
    table(&header, keys.iter().zip(&values).map(row).collect())
}
