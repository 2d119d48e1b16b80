//! Decides by a line's fields whether it is a request, and when that began. Tells the user which fields have counted.

use serde::Serialize;
use spillgate_core::time::Nanos;

use super::fields::{Field, Names, Values};
use super::request::Request;

/// A larger value is no duration, but perhaps a Unix time.
const DURATION_SECONDS_MAX: f64 = 7.0 * 86_400.0;
/// The fields that have the time of a request's start.
const START_TIMES: [&str; 3] = ["StartUTC", "EdgeStartTimestamp", "start_time"];

/// The names of the fields from which a request is read.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Sources {
    pub client: Option<String>,
    pub time: Option<String>,
    /// The field that is subtracted from the time.
    pub duration: Option<String>,
    pub cost: Option<String>,
}

impl Sources {
    /// Adds the fields of a line that earlier lines have lacked. Fields without a name are in the usual columns.
    pub(super) fn add(&mut self, request: &Request<'_>, names: &Names, time: Field, has_duration: bool) {
        let values = request.values;
        let name =
            |field, usual: &str| values.get(field).map(|_| values.name(field, names).unwrap_or(usual).to_owned());

        if self.client.is_none() {
            let fields = [(Field::Key, "key"), (request.client.field, "address")];
            self.client = fields.into_iter().find_map(|(field, usual)| name(field, usual));
        }
        if self.time.is_none() {
            self.time = name(time, "time");
        }
        if self.duration.is_none() && has_duration {
            self.duration = name(Field::Duration, "duration");
        }
        if self.cost.is_none() {
            self.cost = name(Field::Cost, "cost");
        }
    }
}

/// How long before its logged `time` a request began. `None` unless the format is known to log the end.
pub(super) fn duration(values: &Values, names: &Names, time: Nanos) -> Option<Nanos> {
    let text = values.get(Field::Duration)?;
    let number: f64 = text.parse().ok()?;
    if values.name(Field::Time, names).is_some_and(|name| START_TIMES.contains(&name)) {
        return None;
    }

    let is_caddy = values.name(Field::Uri, names) == Some("request.uri");
    let has_milliseconds = text.split_once('.').is_some_and(|(_, fraction)| fraction.len() == 3);
    let is_nginx = has_milliseconds || values.name(Field::Address, names) == Some("remote_addr");
    let is_w3c =
        values.name(Field::Uri, names) == Some("cs-uri-stem") || values.name(Field::Address, names) == Some("c_ip");
    let seconds = match values.name(Field::Duration, names)? {
        "request_time" if is_nginx => number,
        "duration" if is_caddy => number,
        // CloudFront writes seconds with a fraction, and IIS milliseconds
        "time_taken" if is_w3c && text.contains('.') => number,
        "time_taken" if is_w3c => number / 1000.0,
        _ => return None,
    };

    // in a log with whole seconds, a short request stays in its second
    let has_whole_seconds = !is_caddy && time.0.is_multiple_of(Nanos::SECOND.0);
    let seconds = if has_whole_seconds { seconds.round() } else { seconds };
    (0.0..DURATION_SECONDS_MAX).contains(&seconds).then(|| Nanos((seconds * 1e9).round() as u64))
}

/// Whether a line is one of Caddy's other messages. Its errors repeat the request of an access line.
pub(super) fn is_other_message(values: &Values) -> bool {
    let Some(logger) = values.get(Field::Logger) else { return false };
    let has_request = [Field::Uri, Field::Key].iter().any(|field| values.get(*field).is_some());
    let repeats_request =
        ["http.log.error", "http.handlers", "http.auth", "admin.api"].iter().any(|name| logger.starts_with(name));
    repeats_request || !has_request && ["admin", "http", "tls"].contains(&logger)
}

/// Whether a line has no client and no path, although it has a message or earlier lines have had them.
pub(super) fn may_be_message(values: &Values) -> bool {
    let fields = [Field::Address, Field::Key, Field::ForwardedFor, Field::Uri];
    fields.iter().all(|field| values.get(*field).is_none())
        && (values.get(Field::Message).is_some()
            || [Field::Address, Field::Uri].iter().any(|one| values.has_seen(*one)))
}
