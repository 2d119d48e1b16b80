//! Builds the key under which a client's request is counted.

use std::borrow::Cow;
use std::net::IpAddr;
use std::str::FromStr;

use axum::http::HeaderName;
use ring::digest;
use spillgate_core::limit::KEY_BYTES_MAX;

use super::address;
use super::forwarded::Forwarded;

/// The key of clients whose address is unknown.
pub const UNKNOWN_ADDRESS: &str = "unknown";

/// A part of a key, taken from the client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The value of a header.
    Header(HeaderName),
    /// The client's address. For IPv6, only the first 64 bits count, because one client has a whole /64 network.
    Address,
    /// The path in lower case, without the query.
    Path,
    /// The method. `HEAD` is `GET`.
    Method,
    /// The requested host, without a port.
    Host,
    /// A fixed text.
    Text(String),
}

/// The valid forms of a part, for error messages.
pub const PARTS: &str = "one of \"header:NAME\", \"address\", \"path\", \"method\", \"host\", \"text:...\"";

/// The text is not a valid part of a key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it must be {PARTS}")]
pub struct PartError;

impl FromStr for Part {
    type Err = PartError;

    fn from_str(text: &str) -> Result<Self, PartError> {
        match text.split_once(':') {
            Some(("header", name)) => name.parse().map(Self::Header).map_err(|_| PartError),
            Some(("text", text)) if !text.is_empty() => Ok(Self::Text(text.to_owned())),
            _ => match text {
                "address" => Ok(Self::Address),
                "path" => Ok(Self::Path),
                "method" => Ok(Self::Method),
                "host" => Ok(Self::Host),
                _ => Err(PartError),
            },
        }
    }
}

impl Part {
    /// The value in the client's request. `None` if it has none, or several: the client may have added one to that of
    /// the gateway.
    #[must_use]
    pub fn single_value(&self, client: &Forwarded<'_>) -> Option<String> {
        let is_repeated = matches!(self, Self::Header(name) if client.is_repeated(name));
        let [value] = <[_; 1]>::try_from(texts(self, client)).ok()?;
        (!is_repeated).then(|| value.into_owned())
    }
}

/// The ways to build a key, in order of preference. The first one whose parts are all present in the request is used.
/// If there is none, the key is the client's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key(pub Vec<Vec<Part>>);

impl Key {
    /// The keys of the client's request, each of 1 to [`KEY_BYTES_MAX`] bytes. There is one, unless a part has several
    /// values (see [`Forwarded`]). `among_joined` says whether the same limit also counts keys that join several values.
    #[must_use]
    pub fn of(&self, client: &Forwarded<'_>, among_joined: bool) -> Vec<String> {
        let join = |values| join(values, among_joined);
        let found = self.0.iter().map(|parts| combinations(parts, client)).find(|all| !all.is_empty());
        let by_address = || vec![client.address().map_or_else(|| UNKNOWN_ADDRESS.to_owned(), address::key)];
        let mut keys = found.map_or_else(by_address, |all| all.into_iter().map(join).collect());
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Whether any of the ways joins several values.
    #[must_use]
    pub fn joins(&self) -> bool {
        self.0.iter().any(|parts| parts.len() > 1)
    }
}

/// The value of a part.
#[derive(Clone)]
struct Value<'a> {
    text: Cow<'a, str>,
    /// Whether the value is an address. Only other values are quoted if they look like one.
    is_address: bool,
}

/// Each way to give all `parts` a value; none if the request lacks a part.
fn combinations<'a>(parts: &'a [Part], client: &'a Forwarded<'_>) -> Vec<Vec<Value<'a>>> {
    parts.iter().fold(vec![Vec::new()], |starts, part| {
        let values = texts(part, client).into_iter().map(|text| Value { text, is_address: *part == Part::Address });
        values
            .flat_map(|value| starts.iter().map(move |start| [&start[..], std::slice::from_ref(&value)].concat()))
            .collect()
    })
}

fn texts<'a>(part: &'a Part, client: &'a Forwarded<'_>) -> Vec<Cow<'a, str>> {
    match part {
        Part::Header(name) => client.header(name).into_iter().collect(),
        Part::Address => client.address().map(|found| address::key(found).into()).into_iter().collect(),
        Part::Path => client.paths().iter().map(|path| path.as_str().into()).collect(),
        Part::Method => {
            client.methods().into_iter().map(|m| if m == "HEAD" { "GET".into() } else { m.into() }).collect()
        }
        Part::Host => client.hosts().into_iter().map(Cow::Owned).collect(),
        Part::Text(text) => vec![text.into()],
    }
}

/// Joins values to a key. Different values give different keys.
#[must_use]
pub fn key_of<T: AsRef<str>>(values: impl IntoIterator<Item = T>) -> String {
    let values: Vec<T> = values.into_iter().collect();
    join(values.iter().map(|text| Value { text: text.as_ref().into(), is_address: true }).collect(), true)
}

/// Joins the values with `|`. A value that could be mistaken for several values, or for an address, is quoted: clients
/// choose some of the values and must not be able to imitate another key. A value with a `|` can only be mistaken
/// `among_joined` keys.
fn join(values: Vec<Value<'_>>, among_joined: bool) -> String {
    let mut key = String::new();
    for (i, Value { text, is_address }) in values.into_iter().enumerate() {
        if i > 0 {
            key.push('|');
        }
        let looks_like_address = !is_address && text.trim_end_matches("/64").parse::<IpAddr>().is_ok();
        if text.is_empty() || text.contains('"') || among_joined && text.contains('|') || looks_like_address {
            key.push('"');
            key.push_str(&text.replace('\\', "\\\\").replace('"', "\\\""));
            key.push('"');
        } else {
            key.push_str(&text);
        }
    }
    fit(key)
}

/// Shortens a key that is too long: replaces its end by the hash of the whole key.
fn fit(mut key: String) -> String {
    const HASH_DIGITS: usize = 64;
    if key.len() > KEY_BYTES_MAX {
        let hash = digest::digest(&digest::SHA256, key.as_bytes());
        key.truncate(key.floor_char_boundary(KEY_BYTES_MAX - HASH_DIGITS - 1));
        key.push('#');
        key.extend(hash.as_ref().iter().map(|byte| format!("{byte:02x}")));
    }
    key
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderMap, HeaderValue, Method};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn key(parts: &[&[&str]], headers: &[(&'static str, &str)]) -> String {
        let key = Key(parts.iter().map(|all| all.iter().map(|part| part.parse().unwrap()).collect()).collect());
        let headers: HeaderMap = headers
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_bytes(value.as_bytes()).unwrap()))
            .collect();
        key.of(&Forwarded::new(&Method::HEAD, &headers, None, b"/Files/a/", 1), key.joins()).join(" ")
    }

    #[test]
    fn the_first_complete_list_of_parts_makes_the_key() {
        let preferred: &[&[&str]] = &[&["header:x-api-key"], &["header:x-tenant", "path"], &["address"]];
        let from = ("x-forwarded-for", "192.0.2.7");
        assert_eq!(key(preferred, &[from, ("x-tenant", "t"), ("x-api-key", "k")]), "k");
        assert_eq!(key(preferred, &[from, ("x-tenant", "t"), ("x-api-key", "")]), "t|/files/a");
        assert_eq!(key(preferred, &[from]), "192.0.2.7");
        // a client that leaves the header out is counted by its address
        assert_eq!(key(&[&["header:x-api-key"]], &[from]), "192.0.2.7");
        assert_eq!(key(&[&["address"]], &[]), "unknown");
        assert_eq!(key(&[&["text:all", "method", "host"]], &[("host", "Api.Example:443")]), "all|GET|api.example");
    }

    #[test]
    fn no_value_can_pass_for_another() {
        let one = |value| key(&[&["header:a"]], &[("a", value)]);
        assert_eq!(one("192.0.2.7"), "\"192.0.2.7\"");
        assert_eq!(one("2001:db8::/64"), "\"2001:db8::/64\"");
        assert_eq!(one("x\",\"cost\":0"), "\"x\\\",\\\"cost\\\":0\"");
        let two = |a, b| key(&[&["header:a", "header:b"]], &[("a", a), ("b", b)]);
        let keys =
            [two("x|y", "z"), two("x", "y|z"), two("\"x", "y\"|z"), two("\"x\"", "y"), two("x\\", "y"), two("x", "y")];
        for (i, key) in keys.iter().enumerate() {
            assert!(!keys[..i].contains(key), "{key}");
        }
    }

    proptest! {
        #[test]
        fn keys_are_the_same_only_where_all_values_are(a in vec(r#"[a1.|"\\]{0,3}"#, 1..4), b in vec(r#"[a1.|"\\]{0,3}"#, 1..4)) {
            let key = |values: &[String]| join(values.iter().map(|v| Value { text: v.into(), is_address: false }).collect(), true);
            prop_assert_eq!(key(&a) == key(&b), a == b, "{} {}", key(&a), key(&b));
        }
    }

    #[test]
    fn a_request_with_two_paths_has_a_key_for_each() {
        let both = |original| [("x-forwarded-uri", "/a"), ("x-original-url", original)];
        assert_eq!(key(&[&["text:t", "path"]], &both("http://h/b")), "t|/a t|/b");
        assert_eq!(key(&[&["text:t", "path"]], &both("http://h/A/")), "t|/a");
    }

    #[test]
    fn one_client_of_ipv6_has_one_key() {
        let of = |address| key(&[&["address"]], &[("x-forwarded-for", address)]);
        assert_eq!(of("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::/64");
        assert_eq!(of("2001:db8:1:2::9"), "2001:db8:1:2::/64");
        assert_eq!(of("::ffff:192.0.2.7"), "192.0.2.7");
    }

    #[test]
    fn long_keys_are_told_apart_by_their_ends() {
        let long = |end: char| key(&[&["header:a"]], &[("a", &("ü".repeat(5000) + &end.to_string()))]);
        assert!(long('a').len() <= KEY_BYTES_MAX && long('a').len() > KEY_BYTES_MAX - 4, "{}", long('a').len());
        assert_ne!(long('a'), long('b'));
    }

    #[test]
    fn only_known_parts_are_taken() {
        for wrong in ["", "header", "header:", "header:a b", "ip", "text:", "Address", "query:a"] {
            assert_eq!(wrong.parse::<Part>(), Err(PartError), "{wrong}");
        }
        assert_eq!("header:X-Api-Key".parse::<Part>(), Ok(Part::Header(HeaderName::from_static("x-api-key"))));
    }
}
