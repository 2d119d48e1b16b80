//! `spillgate key export`: writes the settings of all keys as CSV.

use spillgate_readers::sheet::write_cell;
use spillgate_responses::{KeySettings, ScheduledChange};

use super::args::ExportArgs;
use super::{SETTINGS, each_key};
use crate::cli::client::Client;
use crate::cli::exit::Exit;
use crate::cli::output::Output;
use crate::cli::sheet;

/// Writes nothing until it has all keys, so that an error leaves no part of a file that looks whole.
pub(super) async fn run(client: &Client, args: &ExportArgs, output: &mut Output<'_>) -> anyhow::Result<Exit> {
    let mut rows = Vec::new();
    each_key(client, &args.limit, |key| rows.push(row_of(&key))).await?;

    // most files need no columns for scheduled changes
    let has_scheduled = rows.iter().any(|(_, scheduled)| scheduled.is_some());
    let more = if has_scheduled { &ScheduledChange::COLUMNS[..] } else { &[] };
    let empty = ",".repeat(more.len());

    let mut csv = format!("key,{}\n", [&SETTINGS[..], more].concat().join(","));
    for (settings, scheduled) in &rows {
        csv.extend([settings, scheduled.as_ref().unwrap_or(&empty), "\n"]);
    }
    sheet::write(csv, args.file.as_deref(), output)?;
    Ok(Exit::Ok)
}

/// The cells of a key with its settings, and those of its scheduled change.
fn row_of(key: &KeySettings) -> (String, Option<String>) {
    let mut settings = String::new();
    write_cell(&key.key, &mut settings);
    settings += &cells(&key.values(), &SETTINGS);

    (settings, key.scheduled.as_ref().map(|change| cells(&change.values(), &ScheduledChange::COLUMNS)))
}

/// The `values` of these `columns`, each after a comma.
fn cells(values: &[Option<String>], columns: &[&str]) -> String {
    let mut csv = String::new();
    for (value, column) in values.iter().zip(columns) {
        csv.push(',');
        let Some(text) = value else { continue };

        let is_number = column.ends_with("burst") || column.ends_with("concurrency");
        if is_number { csv.push_str(text) } else { write_cell(text, &mut csv) }
    }
    csv
}
