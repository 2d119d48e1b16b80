//! How values are written in the cells of a CSV file, so that a spreadsheet neither runs nor changes them.

use std::net::Ipv4Addr;

use spillgate_text::visible;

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
    marked(cell).unwrap_or_else(|| unindented(cell).trim_matches(is_padding))
}

/// The text after the apostrophe, if a cell has one as [`write()`] adds it.
pub(super) fn marked(cell: &str) -> Option<&str> {
    unindented(cell).strip_prefix('\'').filter(|marked| needs_mark(marked))
}

/// Drops the padding of a cell that begins with some, as no export does. The parser has taken its quotes for text.
fn unindented(cell: &str) -> &str {
    if !cell.starts_with(is_padding) {
        return cell;
    }

    let text = cell.trim_matches(is_padding);
    text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text)
}

/// A character that makes `text` look like another one: padding at an end, or one like a no-break space or a separate
/// accent anywhere.
pub(crate) fn invisible(text: &str) -> Option<char> {
    let ends = [text.chars().next(), text.chars().next_back()];
    let padding = ends.into_iter().flatten().find(|c| is_padding(*c));

    let is_unusual = |c: &char| !c.is_ascii_graphic() && !c.is_ascii_whitespace();
    if padding.is_some() || !text.chars().any(|c| is_unusual(&c)) {
        return padding;
    }

    // `visible` escapes what a reader would miss
    let shown = visible(text);
    let mut kept = shown.chars().filter(is_unusual);
    text.chars().filter(is_unusual).find(|c| kept.next() != Some(*c) || is_separate_accent(*c))
}

/// Whether `c` is what decomposing a letter leaves after it: an accent, a mark of kana, or the end of a Korean syllable.
const fn is_separate_accent(c: char) -> bool {
    matches!(c, '\u{300}'..='\u{345}' | '\u{3099}' | '\u{309a}' | '\u{1161}'..='\u{11c2}')
}

/// Names an [`invisible`] character in a message.
pub(crate) fn name_of_invisible(c: char) -> String {
    match c {
        ' ' => "a space at its start or end".to_owned(),
        '\u{a0}' => "a no-break space".to_owned(),
        _ if is_separate_accent(c) => format!("a letter that is written in parts, with U+{:04X}", u32::from(c)),
        _ => format!("the invisible character U+{:04X}", u32::from(c)),
    }
}

fn is_padding(c: char) -> bool {
    c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}')
}

fn needs_mark(text: &str) -> bool {
    let text = text.trim_start_matches('\'');
    invisible(text).is_some() || is_misread(text)
}

/// Whether `text` has an [`invisible`] character, but would need its apostrophe without that too.
pub(super) fn is_marked_anyway(text: &str) -> bool {
    invisible(text).is_some_and(|c| is_misread(text.trim_end_matches(c)))
}

/// Whether a spreadsheet or an import would take `text` for something else.
fn is_misread(text: &str) -> bool {
    let is_formula = text.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
    is_formula || is_converted(text) || is_rounded(text) || is_total(text)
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::sheet::Rows;

    #[test]
    fn padding_around_quotes_and_apostrophes_is_dropped() {
        for cell in ["007\u{a0}", " \"007\u{a0}\"", "\u{a0}\"007\"", "\u{a0}'007", " '007 ", " \"'007\""] {
            assert_eq!(read(cell), "007", "{cell:?}");
        }
    }

    #[test]
    fn a_joiner_is_invisible_unless_it_shapes_a_word_or_an_emoji() {
        assert_eq!(invisible("mü\u{200d}ller"), Some('\u{200d}'));
        for text in ["Acme Inc", "müller", "👩\u{200d}💻", "❤\u{fe0f}", "می\u{200c}شود"] {
            assert_eq!(invisible(text), None, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn a_written_text_is_read_as_it_was(text in "[a0ü'\"=, \t\n\u{0}\u{a0}\u{200b}\u{200e}\u{feff}\u{fe0f}\u{308}❤]{1,6}") {
            let mut csv = String::new();
            write(&text, &mut csv);
            let mut rows = Rows::new(&csv, b',');
            prop_assert!(rows.advance());

            prop_assert_eq!(read(&rows.cells[0]), &text);
            prop_assert!(invisible(&text).is_none() || marked(&rows.cells[0]).is_some());
        }
    }
}
