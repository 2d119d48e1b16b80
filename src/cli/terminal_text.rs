//! Formats values from the daemon as text for a terminal.

pub(crate) use crate::text::{escaped, format_millis, printable, printable_or_dash};

/// A number with a noun, like `1 key` or `2 keys`.
pub(crate) fn counted(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats a table. Each column is as wide as its widest cell, with two spaces between columns.
pub(crate) fn table(header: &[&str], rows: Vec<Vec<String>>) -> String {
    let width = |i: usize| {
        let cells = rows.iter().filter_map(|r| r.get(i)).map(|c| c.chars().count());
        cells.chain([header[i].chars().count()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..header.len()).map(width).collect();

    let mut lines = vec![padded_line(header.iter().copied(), &widths)];
    lines.extend(rows.iter().map(|row| padded_line(row.iter().map(String::as_str), &widths)));
    if rows.is_empty() {
        lines.push("(none)".to_owned());
    }
    lines.join("\n")
}

fn padded_line<'c>(cells: impl Iterator<Item = &'c str>, widths: &[usize]) -> String {
    let padded: Vec<String> = cells.zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
    padded.join("  ").trim_end().to_owned()
}
