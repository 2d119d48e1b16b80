//! Reads the settings of keys from the text of a CSV file, as spreadsheets and people save it.

use csv::{Reader, ReaderBuilder, StringRecord};
use spillgate_client::KeySettings;
use spillgate_core::limit::KEY_BYTES_MAX;
use spillgate_toml::suggestion;

use super::cells::{self, SETTINGS};
use super::decode::{Mistake, line_ends};
use crate::cli::terminal_text::printable;

const SEPARATORS: [u8; 4] = *b",;\t|";
/// The header is sought in so many rows.
const ROWS_BEFORE_HEADER_MAX: usize = 100;

/// What a column holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Column {
    Key,
    Setting(&'static str),
    Skipped,
    Unnamed,
}

impl Column {
    /// The known column with this name, whatever its case and spacing.
    fn named(name: &str) -> Option<Self> {
        match plain(name).as_str() {
            "key" => Some(Self::Key),
            "" => Some(Self::Unnamed).filter(|_| name.trim().is_empty()),
            name => SETTINGS.into_iter().find(|setting| plain(setting) == name).map(Self::Setting),
        }
    }
}

fn plain(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// The rows of a text, with the lines on which they begin.
struct Rows<'t> {
    text: &'t [u8],
    reader: Reader<&'t [u8]>,
    /// The current row, its first byte and its line.
    cells: StringRecord,
    start: usize,
    line: usize,
}

impl<'t> Rows<'t> {
    fn new(text: &'t str, separator: u8) -> Self {
        let text = text.as_bytes();
        let reader = ReaderBuilder::new().has_headers(false).flexible(true).delimiter(separator).from_reader(text);
        Self { text, reader, cells: StringRecord::new(), start: 0, line: 1 }
    }

    /// Goes to the next row. Returns whether there is one.
    fn advance(&mut self) -> bool {
        // the reader's own line numbers miss empty lines and CR
        let end = self.end();
        let start = end + self.text[end..].iter().take_while(|byte| b"\r\n".contains(byte)).count();
        self.line += line_ends(&self.text[self.start..start]);
        self.start = start;
        self.reader.read_record(&mut self.cells).expect("text in memory is valid, and rows may differ in length")
    }

    fn end(&self) -> usize {
        usize::try_from(self.reader.position().byte()).unwrap_or(self.text.len())
    }

    /// Whether the row spans lines and has an odd number of quotes. The reader accepts that, and rows would be lost.
    fn has_stray_quote(&self) -> bool {
        self.cells.as_slice().contains(['\r', '\n'])
            && self.text[self.start..self.end()].iter().filter(|byte| **byte == b'"').count() % 2 == 1
    }

    /// Goes to the first row that has the column `key` and another one.
    fn find_header(mut self) -> Option<Self> {
        for _ in 0..ROWS_BEFORE_HEADER_MAX {
            if !self.advance() {
                break;
            }
            let columns: Vec<_> = self.cells.iter().map(Column::named).collect();
            if columns.contains(&Some(Column::Key))
                && columns.iter().filter(|c| **c != Some(Column::Unnamed)).count() > 1
            {
                return Some(self);
            }
        }
        None
    }

    fn mistake(&self, text: String) -> Mistake {
        Mistake { line: self.line, text }
    }
}

/// The keys of a file, each with its line.
pub(super) struct Sheet<'t> {
    rows: Rows<'t>,
    header: StringRecord,
    columns: Vec<Column>,
    decimal_mark: char,
}

impl<'t> Sheet<'t> {
    /// Finds the separator and the header. The columns in `skipped` are not read.
    pub fn open(text: &'t str, skipped: &[String]) -> Result<Self, Mistake> {
        let found = SEPARATORS.into_iter().filter_map(|s| Some((s, Rows::new(text, s).find_header()?)));
        let Some((separator, rows)) = found.min_by_key(|(_, rows)| rows.line) else {
            let settings = SETTINGS.join(", ");
            let text = format!("there is no header: add a row like \"key,plan\", with key and any of {settings}");
            return Err(Mistake { line: 1, text });
        };
        let mut columns = Vec::new();
        for name in &rows.cells {
            let is_skipped = skipped.iter().any(|skipped| plain(skipped) == plain(name));
            let column = if is_skipped { Some(Column::Skipped) } else { Column::named(name) };
            let column = column.ok_or_else(|| rows.mistake(unknown_column(name.trim())))?;
            if matches!(column, Column::Key | Column::Setting(_)) && columns.contains(&column) {
                return Err(rows.mistake(format!("the column {:?} is there twice", printable(name.trim()))));
            }
            columns.push(column);
        }
        let decimal_mark = if separator == b';' { ',' } else { '.' };
        Ok(Self { header: rows.cells.clone(), rows, columns, decimal_mark })
    }

    fn settings(&self) -> Result<KeySettings, String> {
        if self.rows.has_stray_quote() {
            return Err("a quote is not closed, so the lines after it are part of this row".to_owned());
        }
        let mut settings = KeySettings::default();
        for (i, cell) in self.rows.cells.iter().enumerate() {
            let text = cells::read(cell);
            let shown = || printable(text);
            match self.columns.get(i).unwrap_or(&Column::Unnamed) {
                _ if text.is_empty() => {}
                Column::Skipped => {}
                Column::Unnamed => {
                    return Err(format!(
                        "{:?} is in column {}, which has no name; a value that contains the separator needs quotes",
                        shown(),
                        i + 1
                    ));
                }
                Column::Key if cells::is_rounded(cell) => {
                    return Err(format!("a spreadsheet has rounded the key {}: format its column as text", shown()));
                }
                _ if text.len() > KEY_BYTES_MAX => {
                    return Err(format!("{:?} has more than {KEY_BYTES_MAX} bytes", shown()));
                }
                Column::Key => settings.key = text.to_owned(),
                Column::Setting(name) => {
                    self.set(&mut settings, name, text).map_err(|why| format!("{name} {:?} {why}", shown()))?;
                }
            }
        }
        let has_only_numbers = settings.plan.is_none() && settings.rate.is_none();
        let key = self.columns.iter().zip(&self.rows.cells).find(|(column, _)| **column == Column::Key);
        if has_only_numbers && has_any(&settings) && key.is_some_and(|(_, cell)| cells::is_total(cell)) {
            return Err(format!("this looks like a row of sums: remove it, or write the key as '{}", settings.key));
        }
        Ok(settings)
    }

    fn set(&self, settings: &mut KeySettings, name: &str, text: &str) -> Result<(), &'static str> {
        let count = || cells::count(text, self.decimal_mark).ok_or("must be a whole number like 1000");
        match name {
            "plan" => settings.plan = Some(text.to_owned()),
            "rate" => settings.rate = Some(text.to_owned()),
            "burst" => settings.burst = Some(count()?),
            "concurrency" => settings.concurrency = Some(count()?),
            "timezone" => settings.timezone = Some(text.to_owned()),
            "starts" => settings.starts = Some(cells::time(text)?.into_owned()),
            _ => settings.expires_at = Some(cells::time(text)?.into_owned()),
        }
        Ok(())
    }
}

impl Iterator for Sheet<'_> {
    type Item = Result<(usize, KeySettings), Mistake>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.rows.advance() {
            // files that were joined repeat the header
            if self.rows.cells.iter().map(cells::read).eq(self.header.iter().map(cells::read)) {
                continue;
            }
            let mistake = match self.settings() {
                Ok(settings) => match (settings.key.is_empty(), has_any(&settings)) {
                    (false, true) => return Some(Ok((self.rows.line, settings))),
                    (true, false) => continue,
                    (true, true) => "the key is missing".to_owned(),
                    (false, false) => {
                        format!("the key {:?} has no settings: add one, or remove the row", printable(&settings.key))
                    }
                },
                Err(mistake) => mistake,
            };
            return Some(Err(self.rows.mistake(mistake)));
        }
        None
    }
}

fn has_any(settings: &KeySettings) -> bool {
    let KeySettings { key: _, plan, rate, burst, concurrency, timezone, starts, expires_at } = settings;
    [plan, rate, timezone, starts, expires_at].iter().any(|text| text.is_some()) || burst.or(*concurrency).is_some()
}

fn unknown_column(name: &str) -> String {
    let near = suggestion(name, SETTINGS.into_iter());
    let known = SETTINGS.join(", ");
    format!(
        "the column {:?} is none of key, {known}{near}\nto leave a column out, name it with --skip-column",
        printable(name)
    )
}
