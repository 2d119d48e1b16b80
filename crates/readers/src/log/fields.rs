//! The fields of a request, and the names that logs give them.

use http::HeaderName;
use spillgate_core::time::Nanos;
use spillgate_gateways::parse_address;

use super::args::LogArgs;
use super::search::{around_last, has};
use super::text::method_and_uri;
use super::units;
use crate::sheet::{cells, plain};

/// Something that a log says about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Time,
    /// The date, if it is not part of the time.
    Date,
    /// How long the request took.
    Duration,
    /// The part of Caddy that has written the line.
    Logger,
    Key,
    Cost,
    Node,
    Plan,
    Address,
    ForwardedFor,
    Method,
    Uri,
    /// The query, if it is not part of the URI.
    Query,
    Host,
    UserAgent,
    /// The status of the response.
    Status,
    /// Whether a CDN has responded from its cache.
    CacheResult,
    /// What a server says in a line that is perhaps no request.
    Message,
    /// What a row of a saved recording does.
    Action,
    /// The limit that was recorded.
    RecordedLimit,
    /// One of how many keys was recorded.
    Sample,
    /// The tokens that a denied request's key had left.
    Stranded,
    /// The rate and burst of a recorded key that has neither the limit's nor a plan's.
    OwnRate,
    /// The priority of a recorded request.
    Priority,
    /// One of the headers that the caller wants, by its index.
    Header(usize),
}

/// The usual names of each field. If a line has several, the first in this list counts. Case and punctuation don't
/// matter, so `client_ip` is also Cloudflare's `ClientIP`.
const NAMES: [(Field, &str); 24] = [
    (
        Field::Time,
        "StartUTC EdgeStartTimestamp start_time timestamp ts msec time_iso8601 time_local datetime time time_utc \
         timestamp_utc event_time created_at unix_time epoch timestamp_ms timestamp_us timestamp_ns \
         ts_ms ts_us ts_ns epoch_ms time_ms time_us time_ns offset_s offset_ms offset_us offset_ns",
    ),
    (Field::Date, "date"),
    (Field::Duration, "request_time time_taken duration"),
    (Field::Logger, "logger"),
    (Field::Key, "key"),
    (Field::Cost, "cost"),
    (Field::Node, "node"),
    (Field::Plan, "plan"),
    (
        Field::Address,
        "request.client_ip request.remote_ip request.remote_addr client_ip ClientHost ClientAddr client_address \
         remote_addr remote_address remote_ip remote_host source_ip src_ip c_ip ip_address ip address client \
         downstream_remote_address httpRequest.remoteIp",
    ),
    (Field::ForwardedFor, ""),
    (Field::Method, "request.method ClientRequestMethod http_method httpRequest.requestMethod cs-method method"),
    (
        Field::Uri,
        "request.uri ClientRequestURI ClientRequestPath RequestPath httpRequest.requestUrl cs-uri-stem request_uri request_url uri \
         url path request",
    ),
    (Field::Query, "cs-uri-query"),
    (Field::Host, "request.host ClientRequestHost http_host x-host-header cs-host authority host"),
    (Field::UserAgent, ""),
    (
        Field::Status,
        "EdgeResponseStatus DownstreamStatus httpRequest.status sc-status elb_status_code http.response.status_code \
         http_status_code http_status response_status_code response_status response_code res.statusCode status_code status",
    ),
    (Field::CacheResult, "x-edge-response-result-type x-edge-result-type CacheCacheStatus"),
    (Field::Message, "msg message"),
    (Field::Action, "spillgate_action"),
    (Field::RecordedLimit, "spillgate_limit"),
    (Field::Sample, "spillgate_sample"),
    (Field::Stranded, "spillgate_stranded"),
    (Field::OwnRate, "spillgate_own_rate"),
    (Field::Priority, "spillgate_priority"),
];
/// What logs write before the name of a request's header.
const HEADER_PREFIXES: [&str; 9] =
    ["request.headers", "req.headers", "headers", "request", "ClientRequest", "httpRequest", "http", "cs", ""];

impl Field {
    fn index(self) -> usize {
        match self {
            Self::Header(index) => NAMES.len() + index,
            _ => NAMES.iter().position(|(field, _)| *field == self).expect("each field has names"),
        }
    }
}

impl LogArgs {
    /// The fields that flags name, each with its flag and the name. `--key x_forwarded_for` names no key, but the
    /// source of the address.
    pub(super) fn named(&self) -> impl Iterator<Item = (Field, &'static str, &str)> {
        let flags = [
            (Field::Time, "--time", &self.time),
            (Field::Address, "--address", &self.address),
            (Field::Uri, "--path", &self.path),
            (Field::Status, "--status", &self.status),
            (Field::Key, "--key", &self.key),
            (Field::Cost, "--cost", &self.cost),
            (Field::Node, "--node", &self.node),
            (Field::Plan, "--plan", &self.plan),
        ];
        flags.into_iter().filter_map(|(field, flag, name)| {
            let name = name.as_deref()?;
            let is_header = matches!(field, Field::Key | Field::Address) && plain(name).ends_with("xforwardedfor");
            Some((if is_header { Field::ForwardedFor } else { field }, flag, name))
        })
    }
}

pub(super) fn last_entry(list: &str) -> &str {
    around_last(list, b',').map_or(list, |(_, last)| last).trim()
}

/// A field that a name stands for. Of several names for a field, the one with the lowest rank counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Meaning {
    pub field: Field,
    rank: usize,
    /// The unit in the name of a time.
    unit: Option<Nanos>,
}

impl Meaning {
    /// A meaning that any name of the field overrides.
    pub const fn assumed(field: Field) -> Self {
        Self { field, rank: usize::MAX, unit: None }
    }

    /// Whether `text` counts in place of an earlier value. A real address beats a word, whatever their names are.
    fn replaces(self, text: &str, earlier_rank: usize, earlier: &str) -> bool {
        let is_word = |text| self.field == Field::Address && parse_address(last_entry(text)).is_none();
        (is_word(text), self.rank) < (is_word(earlier), earlier_rank)
    }
}

/// All names that stand for a field, in the order of their ranks.
pub(super) struct Names(Vec<Name>);

struct Name {
    written: String,
    /// Without case and punctuation.
    plain: String,
    field: Field,
}

impl Name {
    fn new(written: &str, field: Field) -> Self {
        Self { written: written.to_owned(), plain: plain(written), field }
    }
}

impl Names {
    pub fn new(args: &LogArgs, headers: &[HeaderName]) -> Self {
        let mut names: Vec<_> = args.named().map(|(field, _, name)| Name::new(name, field)).collect();
        let is_named = |field| args.named().any(|(named, ..)| named == field);
        for (field, usual) in NAMES {
            let is_replaced = is_named(field) || field == Field::Address && is_named(Field::ForwardedFor);
            if !is_replaced {
                names.extend(usual.split_whitespace().map(|name| Name::new(name, field)));
            }
        }
        let wanted = headers.iter().enumerate().map(|(index, name)| (name.as_str(), Field::Header(index)));
        let usual = [("x-forwarded-for", Field::ForwardedFor), ("user-agent", Field::UserAgent)];
        let of_client = args.named().filter(|(field, ..)| matches!(field, Field::Key | Field::Address));
        for (header, field) in wanted.chain(usual).chain(of_client.map(|(field, _, name)| (name, field))) {
            for prefix in HEADER_PREFIXES {
                names.push(Name { plain: plain(&format!("{prefix}{header}")), ..Name::new(header, field) });
            }
        }
        Self(names)
    }

    pub fn meanings(&self, name: &str) -> Vec<Meaning> {
        let wanted = plain(name);
        let unit = |field| if field == Field::Time { units::of_name(name) } else { None };
        let equal = self.0.iter().enumerate().filter(|(_, known)| known.plain == wanted);
        equal.map(|(rank, known)| Meaning { field: known.field, rank, unit: unit(known.field) }).collect()
    }

    /// `field` under its first name.
    pub fn first_meaning(&self, field: Field) -> Meaning {
        let rank = self.0.iter().position(|name| name.field == field).unwrap_or(usize::MAX);
        Meaning { rank, ..Meaning::assumed(field) }
    }

    pub fn columns<'n>(&self, names: impl IntoIterator<Item = &'n str>) -> Columns {
        Columns(names.into_iter().map(|name| self.meanings(name)).collect())
    }
}

/// What each column of a table or a text format stands for.
pub(super) struct Columns(pub Vec<Vec<Meaning>>);

impl Columns {
    /// The index of the column that counts for `field`.
    pub fn find(&self, field: Field) -> Option<usize> {
        let all = self.0.iter().enumerate().flat_map(|(index, meanings)| meanings.iter().map(move |one| (index, one)));
        all.filter(|(_, one)| one.field == field).min_by_key(|(_, one)| one.rank).map(|(index, _)| index)
    }

    /// Makes the column with this index and this name stand for `field`, unless another one does.
    pub fn assume(&mut self, index: usize, name: Option<&str>, field: Field) {
        if self.find(field).is_none() {
            self.0.resize_with(self.0.len().max(index + 1), Vec::new);
            self.0[index].push(Meaning { unit: name.and_then(units::of_name), ..Meaning::assumed(field) });
        }
    }

    pub fn fill(&self, values: &mut Values, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        for (meanings, cell) in self.0.iter().zip(cells).filter(|(meanings, _)| !meanings.is_empty()) {
            values.set(meanings, cell.as_ref());
        }
    }
}

/// The values of the current line. Their buffers serve all lines.
pub(super) struct Values {
    all: Vec<Value>,
    pub decimal_mark: char,
}

#[derive(Clone, Default)]
struct Value {
    text: String,
    /// The rank of the value's name. `None` if the line has no value, or only a placeholder.
    rank: Option<usize>,
    unit: Option<Nanos>,
    was_seen: bool,
}

impl Values {
    pub fn new(headers: usize) -> Self {
        Self { all: vec![Value::default(); NAMES.len() + headers], decimal_mark: '.' }
    }

    pub fn clear(&mut self) {
        self.decimal_mark = '.';
        for value in &mut self.all {
            value.text.clear();
            value.rank = None;
        }
    }

    pub fn set(&mut self, meanings: &[Meaning], text: &str) {
        let is_placeholder = matches!(text, "" | "-" | "REDACTED") || cells::is_null(text);
        for meaning in meanings {
            let value = &mut self.all[meaning.field.index()];
            if value.rank.is_none_or(|rank| !is_placeholder && meaning.replaces(text, rank, &value.text)) {
                value.text.clear();
                value.text.push_str(text);
                value.rank = (!is_placeholder).then_some(meaning.rank);
                value.unit = meaning.unit;
                value.was_seen |= !is_placeholder;
            }
        }
    }

    /// Splits a URI like `GET /items HTTP/1.1` into the method and the URI.
    pub fn split_request_line(&mut self) {
        let is_line = |uri: &&str| uri.starts_with(|c: char| c.is_ascii_uppercase()) && uri.contains(' ');
        let Some(line) = self.get(Field::Uri).filter(is_line).map(str::to_owned) else { return };
        let (method, uri) = method_and_uri(&line);
        self.set(&[Meaning::assumed(Field::Method)], method);
        uri.clone_into(&mut self.all[Field::Uri.index()].text);
    }

    /// Appends a query that has a field of its own to the URI.
    pub fn join_query(&mut self) {
        if let Some(query) = self.get(Field::Query).map(str::to_owned) {
            self.all[Field::Uri.index()].text.extend(["?", &query]);
        }
    }

    /// Takes an address that is a list, like Traefik's `ClientHost`, for `X-Forwarded-For` too.
    pub fn copy_chain(&mut self) {
        if let Some(chain) = self.get(Field::Address).filter(|text| has(text, b',')).map(str::to_owned) {
            self.set(&[Meaning::assumed(Field::ForwardedFor)], &chain);
        }
    }

    /// The name under which the line has `field`. `None` if it lacks the field, or the field has only a position.
    pub fn name<'n>(&self, field: Field, names: &'n Names) -> Option<&'n str> {
        Some(&names.0.get(self.all[field.index()].rank?)?.written)
    }

    pub fn get(&self, field: Field) -> Option<&str> {
        let value = &self.all[field.index()];
        value.rank.map(|_| value.text.as_str())
    }

    /// The unit in the name of the field with the time.
    pub fn time_unit(&self) -> Option<Nanos> {
        self.all[Field::Time.index()].unit
    }

    /// The text of a field, also if it is a placeholder like `-`.
    pub fn literal(&self, field: Field) -> &str {
        &self.all[field.index()].text
    }

    pub fn has_seen(&self, field: Field) -> bool {
        self.all[field.index()].was_seen
    }
}
