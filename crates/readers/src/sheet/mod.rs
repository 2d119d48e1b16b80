//! Reads the CSV files of `spillgate key import` and `spillgate usage import`. Logs in CSV have the same rows, cells and
//! dates.

mod args;
pub mod cells;
mod dates;
mod decode;
mod header;
mod hints;
mod rows;
mod table;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context as _, anyhow};
use spillgate_text::note;

pub use self::args::SheetArgs;
pub(crate) use self::args::encoding;
pub use self::cells::write as write_cell;
pub use self::dates::{DateOrder, Time};
pub(crate) use self::dates::{DateOrders, NEEDS_DATE_ORDER, NO_DATE, SERIALS, is_serial};
pub(crate) use self::decode::other_format;
use self::decode::{LineError, decode};
pub use self::header::Layout;
pub(crate) use self::hints::plain;
pub(crate) use self::rows::Rows;
pub use self::table::{Row, Table};

/// The largest file. It is enough for all keys that a node can hold.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// The last line of an error that ends an import before its first request.
pub const UNCHANGED: &str = "nothing was changed";

impl SheetArgs {
    /// Reads the whole file, and calls `each` for every row that has a key.
    ///
    /// # Errors
    /// The first error, of the file or from `each`, with its line.
    pub fn read(&self, layout: &Layout, each: impl FnMut(&Row<'_>) -> Result<(), String>) -> anyhow::Result<()> {
        self.read_rows(self.open(&self.text()?, layout)?, each)
    }

    /// The first step of [`Self::read`]: the text of the whole file.
    pub fn text(&self) -> anyhow::Result<String> {
        let bytes = bytes_of(&self.file).with_context(|| format!("cannot read {}", self.name()))?;
        Ok(decode(&bytes, self.encoding).map_err(|error| self.explain(&error))?.into_owned())
    }

    /// The second step: reads the header.
    pub fn open<'t>(&self, text: &'t str, layout: &Layout) -> anyhow::Result<Table<'t>> {
        table::open(text, layout, self).map_err(|error| self.explain(&error))
    }

    /// The last step: reads the rows.
    pub fn read_rows(
        &self,
        table: Table<'_>,
        mut each: impl FnMut(&Row<'_>) -> Result<(), String>,
    ) -> anyhow::Result<()> {
        // a key that needs its apostrophe anyway may have got such a character by mistake
        let mut first_invisible = None;
        let read = table.read(|row| {
            if first_invisible.is_none() && cells::is_marked_anyway(row.key) {
                first_invisible = row.invisible_in_key().map(|text| (row.line, text));
            }
            each(row)
        });
        read.map_err(|error| self.explain(&error))?;

        if let Some((line, text)) = first_invisible {
            note(&format!(
                "{}: {text}; this and any later such keys stay as they are, because of their apostrophe",
                self.place(line)
            ));
        }
        Ok(())
    }

    fn explain(&self, LineError { line, text }: &LineError) -> anyhow::Error {
        anyhow!("{}: {text}\n{UNCHANGED}", self.place(*line))
    }

    fn name(&self) -> String {
        if self.file == Path::new("-") { "standard input".to_owned() } else { self.file.display().to_string() }
    }

    /// The file's name with a line, for messages.
    pub fn place(&self, line: usize) -> String {
        format!("{}:{line}", self.name())
    }
}

fn bytes_of(file: &Path) -> io::Result<Vec<u8>> {
    let too_large = || io::Error::other(format!("it has more than {} MiB", FILE_BYTES_MAX >> 20));
    let source: Box<dyn Read> = if file == "-" {
        Box::new(io::stdin())
    } else if file.metadata()?.len() > FILE_BYTES_MAX {
        return Err(too_large());
    } else {
        Box::new(File::open(file)?)
    };
    let mut bytes = Vec::new();
    if source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(too_large());
    }
    Ok(bytes)
}
