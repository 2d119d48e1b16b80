//! Formats values as text for a terminal.

use spillgate_sim::report::words::grouped;

/// An overshoot in whole tokens. A bucket refills steadily, so a token that is granted a moment too early is a fraction.
pub(crate) fn whole_tokens(tokens: f64) -> String {
    match tokens.round() as u64 {
        0 if tokens > 0.0 => "less than 1".to_owned(),
        whole => grouped(whole),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_whole_and_no_overshoot_is_rounded_to_nothing() {
        for (tokens, shown) in [
            (0.0, "0"),
            (0.001, "less than 1"),
            (0.4, "less than 1"),
            (0.999_999_999, "1"),
            (1.000_000_001, "1"),
            (5.06, "5"),
            (12_345.0, "12,345"),
        ] {
            assert_eq!(whole_tokens(tokens), shown, "{tokens}");
        }
    }
}
