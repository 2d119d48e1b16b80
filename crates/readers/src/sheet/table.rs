//! Reads the rows of a CSV file as keys with values, as spreadsheets, databases and people save them.

use csv::StringRecord;
use spillgate_core::limit::KEY_BYTES_MAX;
use spillgate_text::printable;

use super::args::SheetArgs;
use super::cells;
use super::dates::{DateOrders, Time};
use super::decode::LineError;
use super::header::{self, Column, Layout};
use super::rows::Rows;

/// What all rows of a file have in common.
struct Format {
    columns: Vec<Column>,
    /// The place of the key among the columns.
    key: usize,
    /// The places and names of the other columns that are read.
    known: Vec<(usize, &'static str)>,
    decimal_mark: char,
    /// For each column with dates, its name and the order of day and month.
    orders: Vec<(&'static str, DateOrders)>,
}

/// A row that has a key.
pub struct Row<'r> {
    pub line: usize,
    pub key: &'r str,
    cells: &'r StringRecord,
    format: &'r Format,
}

/// A file whose header has been read.
pub struct Table<'t> {
    rows: Rows<'t>,
    format: Format,
}

/// Reads the header.
pub(super) fn open<'t>(text: &'t str, layout: &Layout, args: &SheetArgs) -> Result<Table<'t>, LineError> {
    let (separator, rows) = header::find(text, layout, args)?;
    let columns = header::columns(&rows, layout, args)?;

    let known = columns.iter().enumerate().filter_map(|(place, column)| match column {
        Column::Known(name) => Some((place, *name)),
        _ => None,
    });
    let known: Vec<_> = known.collect();
    let order = |&(place, name): &(usize, &'static str)| (name, date_orders(text, separator, rows.line, place, args));
    let orders = known.iter().filter(|(_, name)| layout.dates.contains(name)).map(order).collect();
    let key = columns.iter().position(|column| *column == Column::Key).expect("the header was found by its key");
    let format = Format { columns, key, known, decimal_mark: if separator == b';' { ',' } else { '.' }, orders };
    Ok(Table { rows, format })
}

impl Table<'_> {
    /// Whether the file has that column, and it is not left out.
    pub fn has(&self, column: &str) -> bool {
        self.format.known.iter().any(|(_, name)| *name == column)
    }

    /// Calls `each` for every row that is not empty. An error of `each` is reported at that row's line.
    pub(super) fn read(self, mut each: impl FnMut(&Row<'_>) -> Result<(), String>) -> Result<(), LineError> {
        let Self { mut rows, format } = self;
        let header = rows.cells.clone();

        while rows.advance() {
            rows.check_length()?;

            // files that were joined repeat the header
            if rows.cells.iter().map(cells::read).eq(header.iter().map(cells::read)) {
                continue;
            }
            let row = format.row(&rows).and_then(|row| row.as_ref().map_or(Ok(()), &mut each));
            row.map_err(|text| rows.error(text))?;
        }
        Ok(())
    }
}

/// Learns the order of day and month from the cells of the column at `place`, unless a flag gives it.
fn date_orders(text: &str, separator: u8, header_line: usize, place: usize, args: &SheetArgs) -> DateOrders {
    let mut orders = DateOrders::new(args.date_order);
    let mut rows = Rows::bounded(text, separator);
    while args.date_order.is_none() && rows.advance() {
        if rows.line > header_line
            && let Some(cell) = rows.cells.get(place)
        {
            orders.learn(cell);
        }
    }
    orders
}

impl Format {
    /// The current row, or `None` if it is empty.
    fn row<'r>(&'r self, rows: &'r Rows<'_>) -> Result<Option<Row<'r>>, String> {
        if rows.has_stray_quote() {
            return Err("a quote is not closed, so the lines after it are part of this row".to_owned());
        }

        for (i, cell) in rows.cells.iter().enumerate() {
            let shown = || printable(cells::read(cell));
            match self.columns.get(i).unwrap_or(&Column::Unnamed) {
                Column::Unnamed if !cells::read(cell).is_empty() => {
                    return Err(format!(
                        "{:?} is in column {}, which has no name; a value that contains the separator needs quotes",
                        shown(),
                        i + 1
                    ));
                }
                Column::Key if cells::is_rounded(cell) => {
                    return Err(format!("a spreadsheet has rounded the key {}: format its column as text", shown()));
                }
                Column::Key | Column::Known(_)
                    if cell.len() > KEY_BYTES_MAX && cells::read(cell).len() > KEY_BYTES_MAX =>
                {
                    return Err(format!("{:?} has more than {KEY_BYTES_MAX} bytes", shown()));
                }
                _ => {}
            }
        }

        let key = rows.cells.get(self.key).map_or("", cells::read);
        let row = Row { line: rows.line, key, cells: &rows.cells, format: self };
        if let Some(text) = row.invisible_in_key().filter(|_| cells::marked(&rows.cells[self.key]).is_none()) {
            return Err(format!("{text}: type the key again, or write an apostrophe before it to keep it as it is"));
        }
        if !key.is_empty() {
            return Ok(Some(row));
        }
        let has_values = self.known.iter().any(|(_, name)| row.text(name).is_some());
        if has_values { Err("the key is missing".to_owned()) } else { Ok(None) }
    }
}

impl<'r> Row<'r> {
    /// The text in a column, also if it is `NULL`. Returns `None` if the cell is empty or missing.
    pub fn literal(&self, column: &str) -> Option<&'r str> {
        let (place, _) = self.format.known.iter().find(|(_, name)| *name == column)?;
        self.cells.get(*place).map(cells::read).filter(|text| !text.is_empty())
    }

    /// The text in a column. Returns `None` if the cell is empty, missing or `NULL`.
    pub fn text(&self, column: &str) -> Option<&'r str> {
        self.literal(column).filter(|text| !cells::is_null(text))
    }

    /// The whole number in a column.
    pub fn count(&self, column: &str) -> Result<Option<u64>, String> {
        self.parsed(column, |text| {
            cells::count(text, self.format.decimal_mark).ok_or("must be a whole number like 1000")
        })
    }

    /// The time in one of the columns with dates.
    pub fn time(&self, column: &str) -> Result<Option<Time>, String> {
        let Some((_, orders)) = self.format.orders.iter().find(|(name, _)| *name == column) else { return Ok(None) };
        self.parsed(column, |text| orders.read(text))
    }

    fn parsed<T>(&self, column: &str, parse: impl Fn(&str) -> Result<T, &'static str>) -> Result<Option<T>, String> {
        self.text(column)
            .map(|text| parse(text).map_err(|why| format!("{column} {:?} {why}", printable(text))))
            .transpose()
    }

    /// Whether the row has a cell in that column, even an empty one. The last row of a file that was cut off may not.
    pub fn reaches(&self, column: &str) -> bool {
        self.format.known.iter().any(|(place, name)| *name == column && *place < self.cells.len())
    }

    /// Says which character makes the key look like another one.
    pub(super) fn invisible_in_key(&self) -> Option<String> {
        let name = cells::name_of_invisible(cells::invisible(self.key)?);
        Some(format!("the key \"{}\" has {name}", printable(self.key)))
    }

    /// Rejects a row whose key is a label like `Total`.
    pub fn reject_sums(&self) -> Result<(), String> {
        if self.cells.get(self.format.key).is_some_and(cells::is_total) {
            return Err(format!("this looks like a row of sums: remove it, or write the key as '{}", self.key));
        }
        Ok(())
    }
}
