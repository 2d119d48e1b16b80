//! The subcommands of `key`: their requests to the daemon, and how they print the responses.

pub(super) mod args;
mod cells;
mod decode;
mod export;
mod import;
mod progress;
mod sheet;

use hyper::StatusCode;
use serde_json::{Value, json};

use self::args::{KeyArgs, KeyCommand, ListArgs, OneKey, SetArgs};
use self::cells::SETTINGS;
use crate::cli::client::{Client, ClientError};
use crate::cli::exit::Exit;
use crate::cli::output::Output;
use crate::cli::paging::{escape, more};
use crate::cli::terminal_text::{format_value, printable, rows, table};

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

/// The settings of a key, if it has any.
async fn find(client: &Client, which: &OneKey) -> Result<Option<Value>, ClientError> {
    match client.get(&path(which)).await {
        Err(ClientError::Refused { status: StatusCode::NOT_FOUND, problem, .. })
            if problem["type"] == "urn:spillgate:problem:no-settings" =>
        {
            Ok(None)
        }
        found => found.map(Some),
    }
}

async fn set(client: &Client, args: &SetArgs, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let settings = changed(&find(client, &args.which).await?.unwrap_or_default(), args);
    if settings == json!({}) {
        return delete(client, &args.which, output).await;
    }
    let answer = client.put(&path(&args.which), &settings).await?;
    output.print(&answer, settings_text)?;
    import::warn_if_in_memory(&answer);
    Ok(Exit::Ok)
}

/// Applies the flags to the settings that the key has.
fn changed(known: &Value, args: &SetArgs) -> Value {
    let SetArgs { plan, rate, burst, concurrency, timezone, starts, expires_at, unset, .. } = args;
    let given = json!({ "plan": plan, "rate": rate, "burst": burst, "concurrency": concurrency, "timezone": timezone,
        "starts": starts, "expires_at": expires_at });
    let is_replaced = |name: &str| match name {
        "plan" => rate.is_some() || concurrency.is_some(),
        "burst" => plan.is_some() || rate.is_some(),
        "rate" | "concurrency" => plan.is_some(),
        _ => false,
    };
    let settings = SETTINGS.into_iter().filter_map(|name| {
        let is_kept = given[name].is_null() && !is_replaced(name) && !unset.iter().any(|unset| unset == name);
        let value = if is_kept { &known[name] } else { &given[name] };
        (!value.is_null()).then(|| (name, value.clone()))
    });
    settings.collect()
}

async fn get(client: &Client, which: &OneKey, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let Some(settings) = find(client, which).await? else {
        output.print(&Value::Null, |_| format!("{} has no settings", printable(&which.key)))?;
        return Ok(Exit::Negative);
    };
    output.print(&settings, settings_text)?;
    Ok(Exit::Ok)
}

async fn delete(client: &Client, which: &OneKey, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let answer = client.delete(&path(which)).await?;
    output.print(&answer, |_| format!("{} has no settings now", printable(&which.key)))?;
    Ok(Exit::Ok)
}

async fn list(client: &Client, args: &ListArgs, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    let page = client.get(&format!("/v1/limits/{}/keys?{}", escape(&args.limit), args.page.query())).await?;
    output.print(&page, |page| keys_text(&page["keys"]) + &more(page))?;
    Ok(Exit::Ok)
}

fn settings_text(settings: &Value) -> String {
    let set = SETTINGS.into_iter().filter(|name| !settings[name].is_null());
    let set: Vec<_> = set.map(|name| format!("{name} {}", format_value(&settings[name]))).collect();
    format!("{}: {}", format_value(&settings["key"]), set.join(", "))
}

/// A table with a column for each setting that any of the keys has.
fn keys_text(keys: &Value) -> String {
    let is_used = |name: &&str| keys.as_array().is_some_and(|keys| keys.iter().any(|key| !key[name].is_null()));
    let columns: Vec<&str> = ["key"].into_iter().chain(SETTINGS.into_iter().filter(is_used)).collect();
    let header: Vec<String> = columns.iter().map(|name| name.to_uppercase()).collect();
    let header: Vec<&str> = header.iter().map(String::as_str).collect();
    table(&header, rows(keys, |key| columns.iter().map(|name| format_value(&key[name])).collect()))
}
