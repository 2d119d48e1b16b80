//! Splits the lines of text logs: the common and combined formats, the default formats of Envoy and HAProxy, and that
//! of Amazon's load balancers.
//!
//! In all but the last, the time is the first date in square brackets. Text that syslog or a container runtime has put
//! before a line is ignored.

use std::borrow::Cow;

use memchr::{memchr_iter, memrchr2};
use spillgate_gateways::parse_address;

use super::search::{around_first, around_last, has};

/// The names of the values that [`split`] returns.
pub(super) const NAMES: [&str; 13] = [
    "time",
    "address",
    "user",
    "host",
    "method",
    "uri",
    "status",
    "bytes",
    "referer",
    "user_agent",
    "x_forwarded_for",
    "server",
    "request_time",
];

#[derive(Default)]
struct Line<'l> {
    time: &'l str,
    /// The seconds from the request's start until `time`.
    duration: &'l str,
    address: &'l str,
    user: &'l str,
    host: &'l str,
    /// Like `GET /items HTTP/1.1`.
    request: &'l str,
    status: &'l str,
    bytes: &'l str,
    referer: &'l str,
    user_agent: &'l str,
    forwarded_for: &'l str,
    /// The server to which a proxy has passed the request.
    server: &'l str,
    captures: &'l str,
}

/// Returns the values of a line and HAProxy's captures, or `None` if it has none of the formats.
pub(super) fn split(line: &str) -> Option<(impl Iterator<Item = Cow<'_, str>>, &str)> {
    let has_escapes = has(line, b'\\');
    let line = amazon(line).or_else(|| with_bracketed_time(line))?;
    let (method, uri) = method_and_uri(line.request);
    let Line { time, address, user, host, status, bytes, referer, user_agent, forwarded_for, server, duration, .. } =
        line;
    let values: [_; NAMES.len()] =
        [time, address, user, host, method, uri, status, bytes, referer, user_agent, forwarded_for, server, duration];
    Some((values.into_iter().map(move |text| if has_escapes { unescaped(text) } else { text.into() }), line.captures))
}

fn with_bracketed_time(line: &str) -> Option<Line<'_>> {
    let is_date = |at: &usize| {
        matches!(line.as_bytes()[at + 1..], [b'0'..=b'9', _, b'/', ..] | [b'0'..=b'9', _, _, b'0'..=b'9', b'-', ..])
    };
    let start = memchr_iter(b'[', line.as_bytes()).find(is_date)?;
    let (time, after) = around_first(&line[start + 1..], b']')?;
    let before = line[..start].trim_end();
    let after = after.trim_start();
    let line = if after.starts_with('"') {
        let (request, rest) = quoted(after)?;
        Line { request, ..envoy(time, rest).or_else(|| common(before, rest))? }
    } else {
        haproxy(before, after)?
    };
    Some(Line { time, ..line })
}

/// `[TYPE] TIME BALANCER ADDRESS:PORT TARGET SECONDS SECONDS SECONDS STATUS STATUS BYTES BYTES "REQUEST" "AGENT" ...`
///
/// A Classic Load Balancer writes no type, and the time of the request. An Application Load Balancer writes the time of
/// the response, and later that of the request.
fn amazon(line: &str) -> Option<Line<'_>> {
    let is_time = |word: &&str| word.ends_with('Z') && word.get(4..5) == Some("-") && word.get(10..11) == Some("T");
    let mut words = around_first(line, b'"')?.0.split_ascii_whitespace().rev();
    let bytes = words.next().filter(|word| !word.ends_with(']'))?;
    let status = words.nth(2)?;
    let target_seconds = words.nth(1)?;
    let server = words.nth(1)?;
    let address = words.next()?.rsplit_once(':').map(|(address, _)| address).filter(|word| is_address(word))?;
    let logged = words.nth(1).filter(is_time)?;
    let has_type = words.next().is_some_and(|word| ["http", "https", "h2", "grpcs", "ws", "wss"].contains(&word));

    let ([request, user_agent], rest) = all_quoted(line);
    let created = rest.unwrap_or_default().split_ascii_whitespace().find(is_time);
    let duration = if has_type && created.is_none() { target_seconds } else { "" };
    Some(Line {
        time: created.unwrap_or(logged),
        duration,
        address,
        request,
        status,
        bytes,
        user_agent,
        server,
        ..Line::default()
    })
}

fn is_address(word: &str) -> bool {
    parse_address(word).is_some()
}

/// Splits a text like `GET /items HTTP/1.1`.
pub(super) fn method_and_uri(request: &str) -> (&str, &str) {
    let (method, target) = around_first(request, b' ').unwrap_or_default();
    (
        method,
        around_last(target, b' ').filter(|(_, version)| version.starts_with("HTTP")).map_or(target, |(uri, _)| uri),
    )
}

/// Removes the name of a file, which grep puts before an address.
fn without_file(address: &str) -> &str {
    match around_first(address, b':') {
        Some((_, rest)) if !is_address(address) && is_address(rest) => rest,
        _ => address,
    }
}

/// `[HOST:PORT] ADDRESS IDENT USER [TIME] "REQUEST" STATUS BYTES ["REFERER" "AGENT" ["FORWARDED-FOR"]] ... [SECONDS]`
fn common<'l>(before: &'l str, rest: &'l str) -> Option<Line<'l>> {
    // the identity is nearly always a dash, and the user's name may contain spaces
    let (start, user) = match before.as_bytes().windows(3).rposition(|three| three == b" - ") {
        Some(at) => (&before[..at], &before[at + 3..]),
        None => {
            let (start, user) = before.rsplit_once([' ', '\t'])?;
            (start.trim_end().rsplit_once([' ', '\t'])?.0, user)
        }
    };
    let client = client_and_host(start.trim_end())?;

    let mut words = rest.split_ascii_whitespace();
    let [status, bytes] = [words.next(), words.next()].map(Option::unwrap_or_default);
    let ([referer, user_agent], rest) = all_quoted(rest);
    // Traefik has a number next, and then its router in quotes
    let ([third], _) = all_quoted(rest.filter(|rest| rest.starts_with(" \"")).unwrap_or_default());
    let forwarded_for =
        if !third.is_empty() && third.rsplit(',').any(is_address) { third } else { client.forwarded_for };
    let duration = rest.unwrap_or_default().split_ascii_whitespace().find_map(request_time).unwrap_or_default();
    Some(Line { user, status, bytes, referer, user_agent, forwarded_for, duration, ..client })
}

/// Reads `[HOST:PORT] ADDRESS`, `ADDRESS HOST`, `ADDRESS (FORWARDED-FOR)` or `ADDRESS, ADDRESS`.
/// Without any address, the last word is the client's DNS name.
fn client_and_host(text: &str) -> Option<Line<'_>> {
    if let Some((start, forwarded_for)) = text.strip_suffix(')').and_then(|text| text.rsplit_once(" (")) {
        return Some(Line { address: split_last_word(start).1, forwarded_for, ..Line::default() });
    }

    let has_port = |word: &str| around_first(word, b':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let (mut before, mut client) = split_last_word(text);
    let previous = split_last_word(before).1;
    let mut host = if has_port(previous) { previous } else { "" };

    let ends_in_address = |word: &str| word.rsplit(',').next().is_some_and(|last| is_address(without_file(last)));
    if host.is_empty() && !previous.is_empty() && ends_in_address(previous) && !ends_in_address(client) {
        host = client;
        (before, client) = split_last_word(before);
    }

    let end = before.len() + client.len();
    while before.trim_end().ends_with(',') {
        before = split_last_word(before).0;
    }
    let chain = &text[before.len()..end];
    let (forwarded_for, address) = around_last(chain, b',').unwrap_or(("", chain));
    (!chain.is_empty()).then(|| Line { address: without_file(address.trim()), host, forwarded_for, ..Line::default() })
}

fn first_word(text: &str) -> &str {
    text.split_ascii_whitespace().next().unwrap_or_default()
}

/// The text before the last word, and that word.
fn split_last_word(text: &str) -> (&str, &str) {
    let text = text.trim_end();
    text.split_at(memrchr2(b' ', b'\t', text.as_bytes()).map_or(0, |space| space + 1))
}

/// The value of NGINX's `$request_time`, from a word like `0.025` or `rt=0.025`.
fn request_time(word: &str) -> Option<&str> {
    let value = word.strip_prefix("rt=").or(word.strip_prefix("request_time=")).unwrap_or(word).trim_matches('"');
    let (_, fraction) = value.split_once('.')?;
    (fraction.len() == 3 && value.parse::<f64>().is_ok()).then_some(value)
}

/// `[TIME] "REQUEST" STATUS FLAGS ... "FORWARDED-FOR" "AGENT" "ID" "AUTHORITY" "UPSTREAM"`
///
/// Istio has one more quoted value before the numbers. After them, it has the cluster and three addresses, of which the
/// last is the client's, as Envoy has resolved it.
fn envoy<'l>(time: &str, rest: &'l str) -> Option<Line<'l>> {
    // the common format has only two values between the request and the next quote
    if !has(time, b'T') || rest.split('"').next()?.split_ascii_whitespace().count() <= 2 {
        return None;
    }

    let status = first_word(rest);
    let (_, after_first) = quoted(rest)?;
    let rest = if after_first.starts_with(" \"") { rest } else { after_first };
    let bytes = rest.split('"').next()?.split_ascii_whitespace().nth_back(2).unwrap_or_default();
    let ([forwarded_for, user_agent, _, host, server], end) = all_quoted(rest);
    let address = end?.split_ascii_whitespace().nth(3).filter(|word| is_address(word)).unwrap_or_default();
    Some(Line { address, host, status, bytes, user_agent, forwarded_for, server, ..Line::default() })
}

/// `ADDRESS:PORT [TIME] FRONTEND BACKEND/SERVER TIMERS STATUS BYTES ... [{CAPTURES}] [{CAPTURES}] ["REQUEST"]`
///
/// The log of a TCP proxy has no status and no request.
fn haproxy<'l>(before: &'l str, after: &'l str) -> Option<Line<'l>> {
    let (address, _port) = before.split_ascii_whitespace().next_back()?.rsplit_once(':')?;
    let mut words = after.split_ascii_whitespace().skip(1);
    let (_backend, server) = words.next()?.split_once('/')?;
    let is_http = words.next()?.matches('/').count() == 4;
    let status = if is_http { words.next()? } else { "" };
    let bytes = words.next()?;

    // a captured cookie may contain quotes and braces, and a line that syslog has cut off lacks the closing quote
    let (head, rest) = after.split_once(" \"").unwrap_or((after, ""));
    let request = rest.split('"').next()?;
    let captures = head.find(" {").map_or("", |start| &head[start..]);
    Some(Line { address, request, status, bytes, server, captures, ..Line::default() })
}

/// The next text in quotes, and what follows it.
fn quoted(text: &str) -> Option<(&str, &str)> {
    let (_, text) = around_first(text, b'"')?;
    let end = memchr_iter(b'"', text.as_bytes()).find(|at| is_closing_quote(text, *at))?;
    Some((&text[..end], &text[end + 1..]))
}

fn is_closing_quote(text: &str, at: usize) -> bool {
    let backslashes = text[..at].bytes().rev().take_while(|byte| *byte == b'\\').count();
    // some servers don't escape the quotes that a client has sent
    backslashes.is_multiple_of(2) && text.as_bytes().get(at + 1).is_none_or(u8::is_ascii_whitespace)
}

/// The next `N` texts in quotes, and what follows them. If there are fewer, the others are empty and nothing follows.
fn all_quoted<const N: usize>(text: &str) -> ([&str; N], Option<&str>) {
    let mut rest = Some(text);
    let texts = std::array::from_fn(|_| {
        let (text, after) = rest.and_then(quoted).unzip();
        rest = after;
        text.unwrap_or_default()
    });
    (texts, rest)
}

/// Undoes the escapes `\"`, `\\` and `\xNN`.
fn unescaped(text: &str) -> Cow<'_, str> {
    if !text.contains('\\') {
        return text.into();
    }
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    let hex = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
    while let Some(first) = rest.first() {
        let escape = match rest {
            [b'\\', byte @ (b'"' | b'\\'), ..] => Some((*byte, 2)),
            [b'\\', b'x', _, _, ..] => hex(&rest[2..4]).map(|byte| (byte, 4)),
            _ => None,
        };
        let (byte, length) = escape.unwrap_or((*first, 1));
        bytes.push(byte);
        rest = &rest[length..];
    }
    String::from_utf8(bytes).map_or(text.into(), Cow::Owned)
}
