//! What the imports and exports of `spillgate key` and `spillgate usage` share. `spillgate-readers` reads their files.

mod batches;
mod progress;
pub(super) mod replace;

use std::path::Path;

use anyhow::Context as _;
use spillgate_core::limit::Zone;
use spillgate_readers::sheet::Row;
use spillgate_responses::Limit;

pub(super) use self::batches::Batches;
pub(super) use self::progress::Progress;
use crate::cli::output::Output;
use crate::cli::private;

/// The plan in a row. `NULL` is none, unless `limit` has a plan of that name.
pub(super) fn plan_in<'r>(row: &Row<'r>, limit: &Limit) -> Option<&'r str> {
    row.text("plan").or_else(|| row.literal("plan").filter(|name| limit.plan(name).is_some()))
}

/// The time zone in which times without an offset are meant: `own`, or else that of the limit, or else UTC.
pub(super) fn zone_of(own: Option<&str>, limit: &Limit) -> Result<Zone, String> {
    own.or(limit.timezone.as_deref()).map_or_else(|| Ok(Zone::default()), str::parse).map_err(|error| error.to_string())
}

/// Adds a byte order mark if that is needed. Without one, Excel takes UTF-8 for a local encoding.
pub(super) fn mark_as_utf8(csv: &mut String) {
    if !csv.is_ascii() {
        csv.insert(0, '\u{feff}');
    }
}

/// Writes a whole export to `file`, or else to the output.
pub(super) fn write(mut csv: String, file: Option<&Path>, output: &mut Output<'_>) -> anyhow::Result<()> {
    mark_as_utf8(&mut csv);
    if file.is_none_or(|file| file == "-" || file == "/dev/stdout") {
        private::protect_standard_output();
    }

    match file.filter(|file| *file != "-") {
        Some(file) => replace::write(file, csv.as_bytes()).with_context(|| format!("cannot write {}", file.display())),
        None => Ok(output.to.write_all(csv.as_bytes()).and_then(|()| output.to.flush())?),
    }
}
