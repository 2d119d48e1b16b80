//! The bearer token in `Authorization`, in each way that servers read it.
//!
//! As for [parameters](super::parameters), the empty text among the readings means that some server finds no token.

use std::borrow::Cow;

use http::{HeaderMap, HeaderValue};

use super::address::entries;
use super::path::text_of;

/// What scripts send in place of a token before the user has logged in, or in front of it. Many visitors send the same.
const NO_TOKENS: [&str; 14] = [
    "null",
    "undefined",
    "none",
    "nil",
    "<nil>",
    "(null)",
    "nan",
    "true",
    "false",
    "{}",
    "[object",
    "bearer",
    "jwt",
    "token",
];

/// There are no readings if no server finds a token.
pub(super) fn readings(headers: &HeaderMap) -> Vec<Cow<'_, str>> {
    let mut tokens = Vec::from_iter(entries(headers, "authorization").filter_map(after_scheme).filter(is_token));
    let may_be_absent = tokens.is_empty();

    let lines = headers.get_all("authorization").into_iter().map(HeaderValue::as_bytes);
    tokens.extend(lines.flat_map(lenient).filter(is_token));
    if may_be_absent && !tokens.is_empty() {
        tokens.push(b"");
    }

    tokens.sort_unstable();
    tokens.dedup();
    tokens.into_iter().map(text_of).collect()
}

/// The token of an entry that begins with `Bearer`. Many servers ignore any words after it.
fn after_scheme(entry: &[u8]) -> Option<&[u8]> {
    let mut words = words(entry);
    words.next().filter(|scheme| scheme.eq_ignore_ascii_case(b"bearer")).and_then(|_| words.next())
}

/// The tokens that only some servers find. Laravel looks for `Bearer ` anywhere, even at the end of a word. Rails also
/// takes the scheme `Token`.
fn lenient(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut follows_scheme = false;
    words(line).enumerate().filter_map(move |(index, word)| {
        let ends_in_bearer = word.last_chunk::<6>().is_some_and(|end| end.eq_ignore_ascii_case(b"bearer"));
        let is_scheme = ends_in_bearer || index == 0 && word.eq_ignore_ascii_case(b"token");
        std::mem::replace(&mut follows_scheme, is_scheme).then_some(word)
    })
}

/// Rails ignores a semicolon, quotes, and `token=` before the token.
fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let words = text.split(|byte| matches!(byte, b' ' | b'\t' | b',' | b';')).map(unquoted);
    words.map(|word| word.strip_prefix(b"token=").map_or(word, unquoted)).filter(|word| !word.is_empty())
}

fn unquoted(mut word: &[u8]) -> &[u8] {
    while let [b'"', rest @ ..] | [rest @ .., b'"'] = word {
        word = rest;
    }
    word
}

/// A word with a quote inside is another parameter, like `realm="api"`, which many visitors send alike.
fn is_token(word: &&[u8]) -> bool {
    !word.contains(&b'"') && !NO_TOKENS.iter().any(|text| word.eq_ignore_ascii_case(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_has_each_token_that_a_server_may_find() {
        for (value, expected) in [
            ("Bearer k1", &["k1"][..]),
            ("Bearer r1 Bearer k1", &["k1", "r1"]),
            ("Bearer r1 xbearer k1, Bearer r2", &["k1", "r1", "r2"]),
            ("Token k1, Bearer r2", &["k1", "r2"]),
            ("Token token=\"k1\", nonce=\"n\"", &["", "k1"]),
            ("Basic Bearer k1", &["", "k1"]),
            ("Bearer ,k1", &["", "k1"]),
            ("Bearer Bearer k1", &["", "k1"]),
            ("Bearer null Bearer k1", &["", "k1"]),
            ("Bearer nullable", &["nullable"]),
            ("Token \"YQ==\"", &["", "YQ=="]),
            ("Token realm=\"api\", user=\"ann\"", &[]),
            ("Bearer JWT k1", &[]),
            ("Basic Token k1", &[]),
            ("Bearer null", &[]),
            ("Token undefined", &[]),
            ("Bearer None", &[]),
            ("Bearer [object Promise]", &[]),
        ] {
            let headers = HeaderMap::from_iter([("authorization".parse().unwrap(), value.parse().unwrap())]);
            assert_eq!(readings(&headers), expected, "{value}");
        }
    }
}
