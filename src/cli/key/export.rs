//! `spillgate key export`: writes the settings of all keys as CSV.

use spillgate_readers::sheet::write_cell;
use spillgate_responses::KeySettings;

use super::args::ExportArgs;
use super::each_key;
use super::settings::{SETTINGS, values};
use crate::cli::client::Client;
use crate::cli::exit::Exit;
use crate::cli::output::Output;
use crate::cli::sheet;

/// Writes nothing until it has all keys, so that an error leaves no part of a file that looks whole.
pub(super) async fn run(client: &Client, args: &ExportArgs, output: &mut Output<'_>) -> anyhow::Result<Exit> {
    let mut csv = format!("key,{}\n", SETTINGS.join(","));
    each_key(client, &args.limit, |key| write_row(&key, &mut csv)).await?;
    sheet::write(csv, args.file.as_deref(), output)?;
    Ok(Exit::Ok)
}

fn write_row(key: &KeySettings, csv: &mut String) {
    write_cell(&key.key, csv);
    values(key, csv_cell).iter().for_each(|cell| csv.extend([",", cell.as_deref().unwrap_or_default()]));
    csv.push('\n');
}

fn csv_cell(text: &str) -> String {
    let mut cell = String::new();
    write_cell(text, &mut cell);
    cell
}
