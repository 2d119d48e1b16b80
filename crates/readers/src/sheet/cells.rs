//! How values are written in the cells of a CSV file, so that a spreadsheet neither runs nor changes them.

use std::net::Ipv4Addr;

/// The most digits that a spreadsheet shows and saves as they are.
const DIGITS_MAX: usize = 11;

/// Writes text as a cell. An apostrophe before it keeps a spreadsheet from taking it for a formula or a number.
pub fn write(text: &str, csv: &mut String) {
    // spreadsheets split at any of these, depending on the user's language
    let quote = if text.contains(['"', ',', ';', '|', '\t', ' ', '\r', '\n']) { "\"" } else { "" };
    let mark = if needs_mark(text) { "'" } else { "" };
    csv.extend([quote, mark, &text.replace('"', "\"\""), quote]);
}

/// Reads the text of a cell. This is the inverse of [`write()`], and drops the padding that people add.
pub fn read(cell: &str) -> &str {
    if let Some(marked) = cell.strip_prefix('\'').filter(|marked| needs_mark(marked)) {
        return marked;
    }
    let text = cell.trim_matches(is_padding);
    // after a space, the parser takes quotes for text
    let quoted = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
    if cell.starts_with(' ') { quoted.unwrap_or(text) } else { text }
}

fn is_padding(c: char) -> bool {
    c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}')
}

fn needs_mark(text: &str) -> bool {
    let text = text.trim_start_matches('\'');
    let is_formula = text.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
    let is_padded = text.trim_matches(is_padding) != text;
    is_formula || is_padded || is_converted(text) || is_rounded(text) || is_total(text)
}

/// Whether a spreadsheet may save `text` in another form, because it reads it as a number, a date or a truth value.
fn is_converted(text: &str) -> bool {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.len() > DIGITS_MAX || text.len() > 1 && text.starts_with('0');
    }
    let is_numeric = text.starts_with(|c: char| c.is_ascii_digit() || ".($".contains(c))
        && text.chars().all(|c| c.is_ascii_digit() || ".,:/+-eE%()$ ".contains(c));
    is_numeric && text.parse::<Ipv4Addr>().is_err() || ["true", "false"].iter().any(|t| t.eq_ignore_ascii_case(text))
}

/// Whether a cell is a long number that a spreadsheet has rounded, like `1.23457E+15`.
pub fn is_rounded(cell: &str) -> bool {
    let digits =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit() || b".,".contains(&byte));
    let parts = cell.trim().split_once('E');
    parts.is_some_and(|(number, exponent)| digits(number) && exponent.strip_prefix('+').is_some_and(digits))
}

/// Whether a cell is how a database writes a missing value.
pub fn is_null(text: &str) -> bool {
    text.eq_ignore_ascii_case("null") || text == "\\N"
}

/// Whether a cell is the usual label of a row of sums.
pub(super) fn is_total(cell: &str) -> bool {
    let label = cell.trim().trim_end_matches(':');
    ["total", "totals", "subtotal", "grand total", "sum"].iter().any(|known| known.eq_ignore_ascii_case(label))
}

/// Reads a whole number, with groups of three digits or with zeros after the decimal mark. Returns `None` if it has a
/// fraction, or if three digits follow the decimal mark, because they may be a group.
pub fn count(text: &str, decimal_mark: char) -> Option<u64> {
    if let Ok(plain) = text.parse() {
        return Some(plain);
    }
    let (whole, fraction) = text.split_once(decimal_mark).unwrap_or((text, ""));
    let groups: Vec<&str> = whole.split(|c: char| c.is_whitespace() || ".,'’_".contains(c)).collect();
    let is_whole = fraction.len() != 3 && fraction.bytes().all(|byte| byte == b'0');
    (is_whole && groups[1..].iter().all(|group| group.len() == 3)).then(|| groups.concat().parse().ok())?
}
