//! Notices keys that look like other ones. A node would count them apart, so a replay does too, and says so.

use http::HeaderName;

use super::fields::{Field, Values, last_entry};
use crate::sheet::cells;

/// Says what is unusual about the key on a line, or about one of the `headers` that rules read. It shows no value, because
/// that may be a secret.
pub(super) fn note(values: &Values, headers: &[HeaderName], (file, line): (&str, usize)) -> Option<String> {
    let key = values.get(Field::Key).or_else(|| values.get(Field::Address).map(last_entry));
    let of_key = key.and_then(oddity).map(|oddity| format!("key {oddity}"));

    let of_header = |(index, name)| Some(format!("header {name} {}", oddity(values.get(Field::Header(index))?)?));
    let text = of_key.or_else(|| headers.iter().enumerate().find_map(of_header))?;
    Some(format!("In {file}:{line}, and perhaps in later lines, the {text}."))
}

fn oddity(text: &str) -> Option<String> {
    if text.contains(char::REPLACEMENT_CHARACTER) {
        return Some("has invalid bytes. If the log has another encoding, name it with --encoding".to_owned());
    }

    let name = cells::name_of_invisible(cells::invisible(text)?);
    Some(format!("has {name}. It counts apart from one that looks the same"))
}
