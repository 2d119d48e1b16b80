//! Reads the `headers_file` of a webhook. Its values are secrets, so no error quotes a line.

use std::io::{self, ErrorKind};
use std::path::Path;

use http::{HeaderMap, HeaderName, HeaderValue};
use spillgate_toml::decode;

use super::{NAMED_FILE_BYTES_MAX, read_at_most};

const HEADERS_MAX: usize = 32;
const FORM: &str = "each line must be like `Authorization: Bearer TOKEN`";
/// The headers that a node sets, or that change how HTTP carries a request, and the beginnings of more such names.
const RESERVED: [&str; 12] = [
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "expect",
    "host",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "user-agent",
];
const RESERVED_PREFIXES: [&str; 2] = ["proxy-", "webhook-"];

/// Reads the further headers of a webhook's requests, one on each line. A line that begins with `#` is a comment.
///
/// # Errors
/// The file can't be read, has no header, or has a line that can't be sent.
pub fn read_webhook_headers(path: &Path) -> io::Result<HeaderMap> {
    parse(&read_at_most(path, NAMED_FILE_BYTES_MAX)?).map_err(|why| io::Error::new(ErrorKind::InvalidData, why))
}

/// Whether `text` begins with the name of a header and a colon.
pub(super) fn is_header(text: &str) -> bool {
    split(text).is_some()
}

fn parse(bytes: &[u8]) -> Result<HeaderMap, String> {
    let text = decode(bytes).map_err(|line| format!("line {line} is no text; save the file as UTF-8"))?;
    let lines = (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));

    let mut headers = HeaderMap::new();
    for (number, line) in lines {
        let (name, value) = parse_line(line).map_err(|why| format!("line {number} {why}"))?;
        if headers.insert(name, value).is_some() {
            return Err(format!("line {number} has the same header as an earlier line: give each once"));
        }
        if headers.len() > HEADERS_MAX {
            return Err(format!("line {number} is one too many: a webhook can have at most {HEADERS_MAX} headers"));
        }
    }

    if headers.is_empty() { Err(format!("the file has no header; {FORM}")) } else { Ok(headers) }
}

fn parse_line(line: &str) -> Result<(HeaderName, HeaderValue), String> {
    let (name, text) = split(line).ok_or_else(|| format!("is no header; {FORM}"))?;
    if RESERVED.contains(&name.as_str()) || RESERVED_PREFIXES.iter().any(|prefix| name.as_str().starts_with(prefix)) {
        return Err("has a header that only the node may set: remove it".to_owned());
    }
    if text.is_empty() {
        return Err(format!("has no value; {FORM}"));
    }

    let value = if text.is_ascii() { HeaderValue::from_str(text).ok() } else { None };
    let mut value = value.ok_or("has a character that is not printable ASCII: type the value again")?;
    value.set_sensitive(true);
    Ok((name, value))
}

fn split(line: &str) -> Option<(HeaderName, &str)> {
    let (name, value) = line.split_once(':')?;
    // a name may have these by HTTP, but here they begin a quotation
    let name = Some(name.trim()).filter(|name| !name.starts_with(['\'', '`']))?;
    Some((name.parse().ok()?, value.trim()))
}
