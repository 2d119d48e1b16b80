//! `spillgate key export`: writes the settings of all keys as CSV.

use std::fmt::Write as _;

use anyhow::Context as _;
use serde_json::Value;

use super::args::ExportArgs;
use super::cells::{self, SETTINGS};
use crate::cli::client::Client;
use crate::cli::exit::Exit;
use crate::cli::output::Output;
use crate::cli::paging::{PAGE_MAX, PageArgs, escape};

/// Writes nothing until it has all keys, so that an error leaves no part of a file that looks whole.
pub(super) async fn run(client: &Client, args: &ExportArgs, output: &mut Output<'_>) -> anyhow::Result<Exit> {
    let mut csv = format!("key,{}\n", SETTINGS.join(","));
    let mut wanted = PageArgs { n: PAGE_MAX.into(), after: None };
    loop {
        let page = client.get(&format!("/v1/limits/{}/keys?{}", escape(&args.limit), wanted.query())).await?;
        page["keys"].as_array().into_iter().flatten().for_each(|key| write_row(key, &mut csv));
        let Some(next) = page["next"].as_str() else { break };
        wanted.after = Some(next.to_owned());
    }
    // Excel takes UTF-8 for a local encoding unless it has a byte order mark
    if !csv.is_ascii() {
        csv.insert(0, '\u{feff}');
    }
    match args.file.as_deref().filter(|file| *file != "-") {
        Some(file) => std::fs::write(file, csv).with_context(|| format!("cannot write {}", file.display()))?,
        None => output.to.write_all(csv.as_bytes()).and_then(|()| output.to.flush())?,
    }
    Ok(Exit::Ok)
}

fn write_row(key: &Value, csv: &mut String) {
    cells::write(key["key"].as_str().unwrap_or_default(), csv);
    for name in SETTINGS {
        csv.push(',');
        match &key[name] {
            Value::Null => {}
            Value::String(text) => cells::write(text, csv),
            number => _ = write!(csv, "{number}"),
        }
    }
    csv.push('\n');
}
