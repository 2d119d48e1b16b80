//! Reads the values that HAProxy captures, like `{key|curl} {text/html}`. The log does not have their names.

use std::borrow::Cow;

use super::fields::{Columns, Names, Values};

/// So many values have a name like `capture1`.
const NUMBERED_MAX: usize = 64;

/// What each value stands for. Those of the response follow those of the request.
pub(super) struct Captures(Columns);

impl Captures {
    pub fn new(given: &[String], names: &Names) -> Self {
        let meanings = |index: usize| {
            let named = given.get(index).into_iter().flat_map(|name| names.meanings(name));
            named.chain(names.meanings(&format!("capture{}", index + 1))).collect()
        };
        Self(Columns((0..given.len().max(NUMBERED_MAX)).map(meanings).collect()))
    }

    /// Sets `values` from the `blocks` in braces. One that syslog has cut off is left out.
    pub fn read(&self, blocks: &str, values: &mut Values) {
        let whole = blocks.split('{').filter_map(|block| Some(block.split_once('}')?.0));
        self.0.fill(values, whole.flat_map(|block| block.split('|')).map(unescaped));
    }
}

/// Undoes HAProxy's escapes like `#7C`.
fn unescaped(text: &str) -> Cow<'_, str> {
    let Some((start, escapes)) = text.split_once('#') else { return text.into() };
    let mut bytes = Vec::from(start);
    for part in escapes.split('#') {
        let mut byte = [0];
        match part.as_bytes().split_at_checked(2) {
            Some((digits, rest)) if hex::decode_to_slice(digits, &mut byte).is_ok() => {
                bytes.extend([&byte, rest].concat())
            }
            _ => bytes.extend([b"#", part.as_bytes()].concat()),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned().into()
}
