//! Finds the separator and the header of a CSV file, and what each column holds.

use spillgate_text::{note, printable};

use super::args::SheetArgs;
use super::decode::LineError;
use super::hints::{hint_for, plain};
use super::rows::Rows;

const SEPARATORS: [u8; 4] = *b",;\t|";
/// The header is sought in so many rows.
const ROWS_BEFORE_HEADER_MAX: usize = 100;
/// The most columns that a message names.
const NAMED_MAX: usize = 100;

/// The columns that an import reads beside the key.
pub struct Layout {
    /// All of them. The first is the example in messages.
    pub columns: &'static [&'static str],
    /// Those with dates.
    pub dates: &'static [&'static str],
    /// The one that a file must have.
    pub required: Option<&'static str>,
}

impl Layout {
    /// The columns, for a message. Those with the same first word are one entry, like `scheduled_*`.
    fn listed(&self) -> String {
        let entry = |column: &&str| match column.split_inclusive('_').next() {
            Some(start) if start != *column && self.columns.iter().filter(|one| one.starts_with(start)).count() > 1 => {
                format!("{start}*")
            }
            _ => (*column).to_owned(),
        };
        let mut entries = Vec::from_iter(self.columns.iter().map(entry));
        entries.dedup();
        entries.join(", ")
    }
}

/// What a column holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Column {
    Key,
    Known(&'static str),
    Skipped,
    Unnamed,
}

/// Returns the separator, and the rows at the header.
pub(super) fn find<'t>(text: &'t str, layout: &Layout, args: &SheetArgs) -> Result<(u8, Rows<'t>), LineError> {
    let key = plain(&args.key_column);
    let headers = SEPARATORS.into_iter().filter_map(|separator| at_header(text, separator, &key));
    let first = headers.min_by_key(|(_, rows)| (rows.check_length().is_err(), rows.line));
    let (separator, rows) = first.ok_or_else(|| {
        let key = printable(&args.key_column);
        let example = layout.columns[0];
        let known = layout.listed();
        let text = format!(
            "there is no header with the column {key:?}: add a row like \"{key},{example}\", with any of {known}\n\
             if the column of the keys has another name, give it with --key-column"
        );
        LineError { line: 1, text }
    })?;

    rows.check_length()?;
    Ok((separator, rows))
}

/// Returns `separator` and the rows at the header, if one of the first rows is a header with that separator. A row that
/// is too long ends the search too.
fn at_header<'t>(text: &'t str, separator: u8, key: &str) -> Option<(u8, Rows<'t>)> {
    let mut rows = Rows::bounded(text, separator);
    let ends_search = |rows: &Rows<'_>| rows.check_length().is_err() || is_header(rows, key);
    let is_found = (0..ROWS_BEFORE_HEADER_MAX).map_while(|_| rows.advance().then(|| ends_search(&rows))).any(|is| is);
    is_found.then_some((separator, rows))
}

fn is_header(rows: &Rows<'_>, key: &str) -> bool {
    let names = || rows.cells.iter().filter(|name| !name.trim().is_empty());
    names().count() > 1 && names().any(|name| plain(name) == key)
}

/// What the columns of a header hold.
pub(super) fn columns(header: &Rows<'_>, layout: &Layout, args: &SheetArgs) -> Result<Vec<Column>, LineError> {
    let mut columns = Vec::new();
    let mut unknown = Vec::new();
    let skipped: Vec<String> = args.skip_column.iter().map(|name| plain(name)).collect();
    for name in header.cells.iter().map(str::trim) {
        let plain_name = plain(name);
        let column = match layout.columns.iter().find(|known| plain(known) == plain_name) {
            _ if name.is_empty() && !args.only_known_columns && !skipped.contains(&plain_name) => Column::Unnamed,
            _ if name.is_empty() => Column::Skipped,
            _ if plain_name == plain(&args.key_column) => Column::Key,
            _ if skipped.contains(&plain_name) => Column::Skipped,
            Some(known) => Column::Known(known),
            None => {
                unknown.push(name);
                Column::Skipped
            }
        };
        if matches!(column, Column::Key | Column::Known(_)) && columns.contains(&column) {
            return Err(header.error(format!("the column {:?} is there twice", printable(name))));
        }
        columns.push(column);
    }

    let lacks = |known: &&'static str| !columns.contains(&Column::Known(known));
    let hint = |name: &&str| Some((printable(name), hint_for(name, layout.columns).filter(lacks)?));
    let hints = unknown.iter().take(NAMED_MAX).filter_map(hint);
    if !args.only_known_columns && !unknown.is_empty() {
        return Err(header.error(unknown_columns(&unknown, layout, hints)));
    }
    for (name, known) in hints {
        note(&format!("the column {name:?} is left out; did you mean \"{known}\"?"));
    }
    if layout.required.is_none() && !unknown.is_empty() && lacks(&"plan") {
        note("no column is named plan, so this file sets no plans; if a column has their plans, rename it");
    }

    let needed = layout.required.as_ref().map_or(layout.columns, std::slice::from_ref);
    if needed.iter().all(lacks) {
        let needed = match layout.required {
            Some(name) => format!("a column named {name}"),
            None => format!("one of the columns {}", layout.listed()),
        };
        return Err(header.error(format!("the header needs {needed}: rename one")));
    }
    Ok(columns)
}

fn unknown_columns(names: &[&str], layout: &Layout, hints: impl Iterator<Item = (String, &'static str)>) -> String {
    let named = names.iter().take(NAMED_MAX);
    let list = named.map(|name| format!("{:?}", printable(name))).collect::<Vec<_>>().join(", ");
    let more = if names.len() > NAMED_MAX { format!(" and {} more", names.len() - NAMED_MAX) } else { String::new() };
    let subject = if names.len() == 1 { format!("column {list} is") } else { format!("columns {list}{more} are") };
    let near: String = hints.map(|(name, known)| format!("\nfor {name:?}, did you mean \"{known}\"?")).collect();
    format!(
        "the {subject} none of key, {}{near}\n\
         to leave a column out, name it with --skip-column; --only-known-columns leaves out all of these",
        layout.listed()
    )
}
