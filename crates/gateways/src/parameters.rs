//! The values of a query parameter or a cookie, in each way that servers read them.
//!
//! Servers disagree on which of two values counts, and on what separates and names them. So a request has a list of
//! *readings*. The empty text among them means that some server finds no value.

use std::borrow::Cow;

use percent_encoding::percent_decode;

use super::path::text_of;

/// The readings of the parameter `name` in the query of `uri`. There are none if no server finds the parameter.
pub(super) fn in_query(uri: &[u8], name: &str) -> Vec<String> {
    let read = |(name, value)| (decode_form(name), decode_form(value));
    let without_fragment = split_at(uri, b'#').0;
    let standard = pairs(split_at(without_fragment, b'?').1, b"&").map(read);
    // Rack 2 also splits at a semicolon, and Go knows no fragment
    let lenient = pairs(split_at(uri, b'?').1, b"&;#").map(read);
    readings(name, standard, lenient)
}

/// The readings of the cookie `name` in the `lines` of the header `Cookie`.
pub(super) fn in_cookies<'a>(lines: impl Iterator<Item = &'a [u8]>, name: &str) -> Vec<String> {
    let cookies: Vec<_> = lines.flat_map(|line| pairs(line, b";")).collect();
    let spaced = cookies.iter().flat_map(|(name, value)| split_at_spaces(name, value));
    let unquoted = |value: &[u8]| decode(value.trim_ascii()).trim_matches('"').to_owned();
    let standard = cookies.iter().map(|(name, value)| (text_of(name.trim_ascii()).into_owned(), unquoted(value)));
    let lenient = cookies.iter().copied().chain(spaced).map(|(name, value)| (decode(name), unquoted(&unescape(value))));
    readings(name, standard, lenient)
}

/// The names of the parameters that have a value in the query of `uri`.
pub(super) fn names_in_query(uri: &[u8]) -> impl Iterator<Item = String> {
    pairs(split_at(uri, b'?').1, b"&").filter(|(_, value)| !value.is_empty()).map(|(name, _)| decode_form(name))
}

/// The names of the cookies that have a value in a line of the header `Cookie`.
pub(super) fn names_in_cookies(line: &[u8]) -> impl Iterator<Item = String> {
    pairs(line, b";").filter(|(_, value)| !value.is_empty()).map(|(name, _)| decode(name.trim_ascii()))
}

/// The cookies that Python's `SimpleCookie` finds in one. It also ends a value at a space, as in `sid=a x=1`.
fn split_at_spaces<'a>(mut name: &'a [u8], mut text: &'a [u8]) -> Vec<(&'a [u8], &'a [u8])> {
    let mut cookies = Vec::new();
    if !name.trim_ascii().iter().chain(text).any(u8::is_ascii_whitespace) {
        return cookies;
    }

    while !name.is_empty() {
        let (value, rest) = first_value(text.trim_ascii());
        let is_flag = is_any_of(first_value(rest).0, &["secure", "httponly", "partitioned"]) || rest.starts_with(b"$");
        if !is_common_start(value) && (rest.is_empty() || is_flag || rest.contains(&b'=')) {
            cookies.push((name.trim_ascii().rsplit(u8::is_ascii_whitespace).next().unwrap_or(name), value));
        }
        (name, text) = split_at(rest, b'=');
    }
    cookies
}

/// Whether the values of many users can begin with this word, as `Bearer YQ==`, `v2 YQ==` and JSON do.
fn is_common_start(word: &[u8]) -> bool {
    matches!(word, [b'v' | b'V', b'0'..=b'9'] | [b'{' | b'[', ..] | [b'j', b':', b'{', ..])
        || is_any_of(word, &["basic", "bearer", "jwt", "token"])
}

/// Splits `text` at the first space outside of quotes.
fn first_value(text: &[u8]) -> (&[u8], &[u8]) {
    let mut is_quoted = false;
    let end = text.iter().position(|byte| {
        is_quoted ^= *byte == b'"';
        !is_quoted && byte.is_ascii_whitespace()
    });

    let (value, rest) = text.split_at(end.unwrap_or(text.len()));
    (value, rest.trim_ascii())
}

fn is_any_of(text: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| text.eq_ignore_ascii_case(word.as_bytes()))
}

/// The values of `name` among the pairs that all servers find, and among those that only some do.
fn readings(
    name: &str,
    standard: impl Iterator<Item = (String, String)>,
    lenient: impl Iterator<Item = (String, String)>,
) -> Vec<String> {
    let mut values: Vec<_> = standard.filter(|(found, _)| found == name).map(|(_, value)| value).collect();
    let may_be_absent = values.is_empty();
    let wanted = fold(name);
    values.extend(lenient.filter(|(found, _)| fold(found) == wanted).map(|(_, value)| value));
    if may_be_absent && !values.is_empty() {
        values.push(String::new());
    }
    values
}

/// Gives the spellings of a name one form. ASP.NET ignores case, Rack 2 reads `[a]` as `a`, and many do so with
/// `a[]`. PHP reads `a.b` as `a_b`, and ends a name at a null byte.
fn fold(name: &str) -> String {
    let name = name.split('\0').next().unwrap_or(name);
    let list = name.strip_suffix(']').and_then(|name| name.trim_end_matches(char::is_numeric).strip_suffix('['));
    list.unwrap_or(name).trim().trim_matches(['[', ']']).replace(['.', ' ', '['], "_").to_ascii_lowercase()
}

/// Resolves the escapes in a cookie as Python does: `\141` and `\a` are both `a`.
fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::with_capacity(text.len());
    loop {
        let (byte, rest) = match text {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                ((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'), rest)
            }
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (*byte, rest),
            [] => return decoded,
        };
        decoded.push(byte);
        text = rest;
    }
}

fn pairs<'a>(text: &'a [u8], separators: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    text.split(|byte| separators.contains(byte)).map(|pair| split_at(pair, b'='))
}

/// The bytes before and after the first `separator`.
fn split_at(text: &[u8], separator: u8) -> (&[u8], &[u8]) {
    text.iter().position(|byte| *byte == separator).map_or((text, &[]), |at| (&text[..at], &text[at + 1..]))
}

fn decode(text: &[u8]) -> String {
    text_of(&Cow::from(percent_decode(text))).into_owned()
}

/// Like [`decode`], but `+` is a space.
fn decode_form(text: &[u8]) -> String {
    decode(&text.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn distinct(readings: Vec<String>) -> Vec<String> {
        BTreeSet::from_iter(readings).into_iter().collect()
    }

    #[test]
    fn a_parameter_has_each_value_that_a_server_may_find() {
        for (uri, expected) in [
            ("/?api_key=a", &["a"][..]),
            ("http://h/?q=1&%61pi_key=%61#b", &["a"]),
            ("/?api_key=a+b%2B%FC=", &["a b+ü="]),
            ("/?api_key=a&api_key=b", &["a", "b"]),
            ("/?api_key&api_key=b", &["", "b"]),
            ("/?api_key=a;x=1", &["a", "a;x=1"]),
            ("/?x=1;api_key=a", &["", "a"]),
            ("/?[api_key]=a&api_key%00x=b", &["", "a", "b"]),
            ("/#?api_key=a", &["", "a"]),
            ("/?API.KEY=a&api_key[]=b&api_key%5B0%5D=c", &["", "a", "b", "c"]),
            ("/api_key=a?my_api_key=b&api_key[x]=c&q=api_key=d", &[]),
        ] {
            assert_eq!(distinct(in_query(uri.as_bytes(), "api_key")), expected, "{uri}");
        }
    }

    #[test]
    fn a_cookie_has_each_value_that_a_server_may_find() {
        for (lines, expected) in [
            (&["theme=dark; sid=a+b=="][..], &["a+b=="][..]),
            (&["sid = \"%61\" ;"], &["a"]),
            (&["sid=a", "x=1;sid=b"], &["a", "b"]),
            (&[r#"sid="\141\bc""#], &[r"\141\bc", "abc"]),
            (&["sid=a x=1"], &["a", "a x=1"]),
            (&["sid=a\tSecure"], &["a", "a\tSecure"]),
            (&["x=1 sid = \"a b\" y=2"], &["", "a b"]),
            (&["sid=ann lee"], &["ann lee"]),
            (&["sid=Bearer YQ=="], &["Bearer YQ=="]),
            (&["sid=v2 YQ=="], &["v2 YQ=="]),
            (&[r#"sid={"sig": "YQ=="}"#], &[r#"{"sig": "YQ=="}"#]),
            (&["%53ID=a"], &["", "a"]),
            (&["xsid=a; x=sid=b"], &[]),
        ] {
            assert_eq!(distinct(in_cookies(lines.iter().map(|line| line.as_bytes()), "sid")), expected, "{lines:?}");
        }
    }
}
