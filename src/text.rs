//! Formats values as text that is safe to show to people.

use serde_json::Value;

/// How many characters of a text, such as a key, are shown.
pub(crate) const KEY_CHARS_SHOWN: usize = 60;

/// Formats a JSON value for people. Strings go through [`printable`], because keys and names can contain anything.
pub(crate) fn format_value(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => printable(text),
        other => other.to_string(),
    }
}

/// Makes text from outside, such as a key, safe to print on a terminal: escapes it, and cuts it off after 60
/// characters.
pub(crate) fn printable(text: &str) -> String {
    match text.char_indices().nth(KEY_CHARS_SHOWN) {
        Some((end, _)) => escaped(&text[..end]) + "…",
        None => escaped(text),
    }
}

/// Formats bytes as hexadecimal digits.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reads what [`hex`] has written.
pub(crate) fn unhex(text: &str) -> Option<Vec<u8>> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok()).collect()
}

/// Escapes control characters, line separators and characters that change the direction of writing.
pub(crate) fn escaped(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        let turns =
            matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if c.is_control() || turns { shown.extend(c.escape_default()) } else { shown.push(c) }
    }
    shown
}

/// Formats milliseconds in a readable unit.
pub(crate) fn format_millis(ms: &Value) -> String {
    let Some(ms) = ms.as_f64() else { return "-".to_owned() };
    let size = ms.abs();
    match size {
        _ if size == 0.0 => "0 ms".to_owned(),
        _ if size < 10.0 => format!("{ms:.1} ms"),
        _ if size < 1e3 => format!("{ms:.0} ms"),
        _ if size < 120e3 => format!("{:.1} s", ms / 1e3),
        _ if size < 7200e3 => format!("{:.0} min", ms / 60e3),
        _ if size < 48.0 * 3600e3 => format!("{:.1} h", ms / 3600e3),
        _ => format!("{:.1} d", ms / 86_400e3),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn times_are_shown_in_fitting_units() {
        for (ms, shown) in [
            (json!(0), "0 ms"),
            (json!(0.34), "0.3 ms"),
            (json!(-2.0), "-2.0 ms"),
            (json!(999), "999 ms"),
            (json!(61_000), "61.0 s"),
            (json!(600_000), "10 min"),
            (json!(86_400_000), "24.0 h"),
            (json!(864_000_000), "10.0 d"),
            (Value::Null, "-"),
        ] {
            assert_eq!(format_millis(&ms), shown);
        }
    }
}
