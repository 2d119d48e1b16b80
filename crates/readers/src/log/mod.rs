//! Reads requests from access logs, for `spillgate replay` and for the traces of scenarios.
//!
//! A log is read once, a block at a time, so it may be larger than memory. Each format only splits a line into named
//! values. `fields` knows what the names mean.

mod args;
mod captures;
mod fields;
mod json;
mod lookalikes;
mod request;
mod search;
mod source;
mod sources;
mod table;
mod text;
mod time;
mod units;
mod w3c;

#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::{Context as _, anyhow, bail};
use http::HeaderName;
use indicatif::ProgressBar;
use spillgate_core::limit::{CAPACITY_MAX, COST_MAX, KEY_BYTES_MAX};
use spillgate_core::time::Nanos;
use spillgate_gateways::without_known_forms;
use spillgate_recording::Action;
use spillgate_text::{counted, escaped, printable};

pub use self::args::LogArgs;
use self::captures::Captures;
pub use self::fields::Field;
use self::fields::{Columns, Names, Values};
use self::json::JsonLines;
pub use self::request::Request;
use self::request::{Client, last_hop};
use self::source::Source;
pub use self::sources::Sources;
use self::table::Table;
use self::time::{GROUPED, Times};
use self::w3c::W3c;
use crate::sheet::{NEEDS_DATE_ORDER, cells, is_serial};

/// How many characters of a line that can't be read are shown.
const LINE_CHARS_SHOWN: usize = 160;
/// The most columns, as in a spreadsheet. Each takes time and memory, even if it is empty.
const COLUMNS_MAX: usize = 16_384;

pub const NO_ACCESS_LINE: &str = "it is no access line";

/// Reads a whole number like `2E+03`.
fn with_exponent(text: &str) -> Option<u64> {
    if !text.contains(['e', 'E']) {
        return None;
    }
    text.parse::<f64>().ok()?.to_string().parse().ok()
}

/// The action of a row. Only a saved recording names one.
fn action(values: &Values) -> Result<Action, String> {
    let Some(name) = values.get(Field::Action) else { return Ok(Action::Check) };
    let known = Action::ALL.into_iter().find(|action| action.as_str().eq_ignore_ascii_case(name));
    known.ok_or_else(|| format!("its spillgate_action is none of {}", Action::ALL.map(Action::as_str).join(", ")))
}

/// Takes a request, or says why its line is of no use.
pub type Take<'t> = dyn FnMut(&Request<'_>) -> Result<(), String> + 't;

/// What a caller wants from logs.
pub struct Options<'o> {
    pub args: &'o LogArgs,
    /// The headers to read, as [`Field::Header`].
    pub headers: &'o [HeaderName],
    /// Whether lines may contain secrets, so that messages must not quote them.
    pub has_secrets: bool,
    /// Whether the log is a scenario's trace. Its columns may then have any names, in the order time, key, cost.
    pub is_trace: bool,
}

/// Reads logs, and counts their lines.
pub struct Reader<'o> {
    options: Options<'o>,
    names: Names,
    captures: Captures,
    /// Whether any line has values that HAProxy has captured.
    has_captures: bool,
    values: Values,
    times: Times,
    file: String,
    /// Whether the file is CSV or TSV.
    is_table: bool,
    /// Whether the file has had a time under a name without a unit.
    has_plain_times: bool,
    /// The columns, if the file has the W3C format.
    w3c: Option<W3c>,
    pub sources: Sources,
    pub requests: u64,
    pub skipped: u64,
    /// The place of the first line that was skipped, with the cause.
    first_skipped: Option<String>,
    /// Names the first line whose key may look like another one.
    pub key_note: Option<String>,
    /// Whether any time has a fraction of a second.
    pub has_fractions: bool,
    /// Whether any file is CSV or TSV.
    pub has_table: bool,
    /// Whether any line has an `X-Forwarded-For` that does not end with the client.
    pub has_other_last_hop: bool,
}

impl<'o> Reader<'o> {
    pub fn new(options: Options<'o>) -> Self {
        let names = Names::new(options.args, options.headers);
        Self {
            captures: Captures::new(&options.args.captures, &names),
            has_captures: false,
            names,
            values: Values::new(options.headers.len()),
            times: Times::new(options.args.date_order, options.args.time_unit),
            options,
            file: String::new(),
            is_table: false,
            has_plain_times: false,
            w3c: None,
            sources: Sources::default(),
            requests: 0,
            skipped: 0,
            first_skipped: None,
            key_note: None,
            has_fractions: false,
            has_table: false,
            has_other_last_hop: false,
        }
    }

    /// Passes each request of a file to `take`, in the order of the file. `progress` counts the file's bytes.
    pub fn read(&mut self, path: &Path, progress: &ProgressBar, take: &mut Take<'_>) -> anyhow::Result<()> {
        self.file = if path == "-" { "standard input".to_owned() } else { escaped(&path.to_string_lossy()) };
        let failure = format!("cannot read {}", self.file);
        let mut source = Source::open(path, self.options.args.encoding, progress).context(failure.clone())?;
        let table = Table::detect(&mut source, self)?;
        self.is_table = table.is_some();
        self.has_table |= self.is_table;
        self.has_plain_times = false;
        self.w3c = None;
        let mut json = JsonLines::default();
        let text_columns = self.names.columns(text::NAMES);
        while !source.block().is_empty() {
            let mut used = source.block().len();
            if let Some(table) = &table {
                used = table.read(&source, self, take)?;
            } else {
                for (number, line) in (source.line()..).zip(source.lines()) {
                    let split = self.split(line, &text_columns, &mut json);
                    self.finish_line((number, line), split, take)?;
                }
            }
            source.advance(used).with_context(|| format!("{failure} after line {}", source.line() - 1))?;
        }
        self.times.guesses.finish_file().map_err(|why| anyhow!("{}: {why}{}", self.file, self.unit_advice()))
    }

    /// What to add to a sentence that ends with `--time-unit`.
    const fn unit_advice(&self) -> &'static str {
        if self.options.is_trace { ", or with the workload's time_unit" } else { "" }
    }

    /// Sets the values from a line of JSON or text.
    fn split(&mut self, line: &str, text_columns: &Columns, json: &mut JsonLines) -> Result<(), String> {
        self.values.clear();
        if let Some(w3c) = W3c::of_line(line, &self.names) {
            self.w3c = Some(w3c);
        }
        if let Some(w3c) = &self.w3c {
            return w3c.read(line, &mut self.values);
        }

        if !json::is_json(line)
            && let Some((cells, captures)) = text::split(line)
        {
            text_columns.fill(&mut self.values, cells);
            if !captures.is_empty() {
                self.captures.read(captures, &mut self.values);
                self.has_captures = true;
            }
            return Ok(());
        }
        if let Some(inner) = json::unwrap_docker(line) {
            return self.split(inner.trim_end(), text_columns, json);
        }
        if json::has_object(line) {
            return json.read(line, &self.names, &mut self.values);
        }
        if line.contains("Connect from ") {
            return Err("HAProxy logs the time of a request only with `option httplog`".to_owned());
        }
        if table::is_too_wide(line) {
            return Err(format!("it has more than {COLUMNS_MAX} columns"));
        }
        if self.requests > 0 {
            return Err("it has no known format".to_owned());
        }
        Err(format!("it has no known format; if the file is CSV, {}", self.options.args.time_advice()))
    }

    /// Passes on the request whose values a format has just `split` from a line, or counts the line as skipped.
    fn finish_line(
        &mut self,
        (number, line): (usize, &str),
        split: Result<(), String>,
        take: &mut Take<'_>,
    ) -> anyhow::Result<()> {
        let Err(cause) = split.and_then(|()| self.pass_on(take)) else {
            self.requests += 1;
            if self.key_note.is_none() {
                self.key_note = lookalikes::note(&self.values, self.options.headers, (&self.file, number));
            }
            return Ok(());
        };

        let line = line.trim();
        let is_filler = line.starts_with('#') || line.chars().all(|c| ",;|\t\"[] \u{1a}\u{feff}".contains(c));
        if is_filler {
            return Ok(());
        }
        // going on would leave out the first twelve days of each month, or all but the smallest times
        if cause.ends_with(NEEDS_DATE_ORDER) || cause.ends_with(GROUPED) {
            bail!("{}:{number}: {cause}", self.file);
        }

        self.skipped += 1;
        if self.first_skipped.is_none() {
            let start: String = without_known_forms(line).chars().take(LINE_CHARS_SHOWN).collect();
            let shown = if self.options.has_secrets { String::new() } else { format!(": {}", escaped(&start)) };
            self.first_skipped = Some(format!("{}:{number}: {cause}{shown}", self.file));
        }
        Ok(())
    }

    /// The time of a line. A small number under a name like `time_ms` is a duration if the log has another time. Beside a
    /// spreadsheet's number for a date, one without a unit may be a part of that day, so the date stands for both.
    fn logged_time<'v>(&self, values: &'v Values) -> Option<time::Logged<'v>> {
        let (date, unit) = (values.get(Field::Date), values.time_unit());
        let is_duration = |text| {
            self.options.args.time.is_none()
                && unit.is_some_and(|unit| !time::is_absolute(text, unit))
                && (self.has_plain_times || date.is_some_and(time::has_time_of_day))
        };
        let is_part_of_day = |text| {
            self.options.args.time.is_none()
                && unit.or(self.options.args.time_unit).is_none()
                && date.is_some_and(is_serial)
                && !time::is_absolute(text, Nanos::SECOND)
        };
        time::Logged::of(date, values.get(Field::Time).filter(|text| !is_duration(text) && !is_part_of_day(text)), unit)
    }

    fn pass_on(&mut self, take: &mut Take<'_>) -> Result<(), String> {
        self.values.split_request_line();
        self.values.join_query();
        self.values.copy_chain();
        let may_be_message = !self.is_table && sources::may_be_message(&self.values);
        let fixed_key = self.options.args.fixed_key();
        if sources::is_other_message(&self.values) || may_be_message && fixed_key.is_some() {
            return Err(NO_ACCESS_LINE.to_owned());
        }
        if let Some(key) = fixed_key {
            self.values.set(&[self.names.first_meaning(Field::Key)], key);
        }

        let values = &self.values;
        let shown = |text| format!(" \"{}\"", printable(&without_known_forms(text)));
        let quoted = |text| if self.options.has_secrets { String::new() } else { shown(text) };
        let Some(time::Logged { field: time_field, text, unit }) = self.logged_time(values) else {
            return Err(format!("it has no time; {}", self.options.args.time_advice()));
        };
        if self.times.is_grouped(&text, unit, values.decimal_mark) {
            return Err(format!("the time{} {GROUPED}", quoted(&text)));
        }
        let logged = self.times.read(&text, unit).map_err(|why| format!("the time{} {why}", quoted(&text)))?;
        self.has_plain_times |= unit.is_none();
        let duration =
            if self.options.args.time.is_none() { sources::duration(values, &self.names, logged) } else { None };
        let time = logged.since(duration.unwrap_or(Nanos::ZERO));

        let action = action(values)?;
        if self.options.is_trace && !matches!(action, Action::Check | Action::Count | Action::Charge | Action::Report) {
            return Ok(());
        }

        let least = u64::from(self.options.is_trace && self.has_table);
        let most = if action == Action::Check || self.options.is_trace { COST_MAX } else { CAPACITY_MAX };
        let read_cost = |text| {
            let cost = cells::count(text, values.decimal_mark).or_else(|| with_exponent(text));
            let cost = cost.filter(|cost| (least..=most).contains(cost));
            cost.ok_or_else(|| format!("the cost{} must be a whole number from {least} to {most}", quoted(text)))
        };
        let request = Request {
            time,
            cost: values.get(Field::Cost).map(read_cost).transpose()?,
            action,
            may_be_message,
            client: Client::of(values),
            values,
        };
        let key_bytes = request.get(Field::Key).or(request.client()).map_or(0, str::len);
        if key_bytes > KEY_BYTES_MAX {
            return Err(format!("the key has {key_bytes} bytes, it must have 1 to {KEY_BYTES_MAX}"));
        }

        take(&request)?;
        self.times.guesses.confirm(logged);
        self.sources.add(&request, &self.names, time_field, duration.is_some());
        self.has_other_last_hop |= last_hop(values).is_some_and(|hop| Some(hop) != request.client());
        self.has_fractions |= !time.0.is_multiple_of(Nanos::SECOND.0);
        Ok(())
    }

    /// Whether any line has had a value for `field`.
    pub fn has_seen(&self, field: Field) -> bool {
        self.values.has_seen(field)
    }

    /// Says how many lines were skipped, and why the first one was.
    pub fn skipped_note(&self) -> Option<String> {
        let lines = counted(usize::try_from(self.skipped).unwrap_or(usize::MAX), "line");
        Some(format!("Skipped {lines} that could not be read. The first is {}", self.first_skipped.as_ref()?))
    }

    /// Says that whole numbers were taken for seconds, unless they are Unix times.
    pub fn unit_note(&self) -> Option<String> {
        let text = "The times have no unit, so they are read as seconds. --time-unit names another unit.";
        self.times.guesses.has_whole_offsets().then(|| text.to_owned())
    }

    /// What to add to a sentence about a missing field, which may be a capture without a name.
    pub fn captures_advice(&self) -> &'static str {
        let lacks_names = self.has_captures && self.options.args.captures.is_empty();
        if lacks_names { "; --captures names the headers that HAProxy has captured" } else { "" }
    }

    /// The first line that was skipped, with its cause.
    pub fn first_skipped(&self) -> Option<&str> {
        self.first_skipped.as_deref()
    }

    /// Fails if the logs have lines, but none was of use, or none has a field that a flag names, or their times may be days.
    pub fn require_usable(&self) -> anyhow::Result<()> {
        self.times.guesses.reject_serials().map_err(|why| anyhow!("{why}{}", self.unit_advice()))?;

        let lacking = self.options.args.named().find(|(field, ..)| !self.has_seen(*field));
        if let Some((_, flag, name)) = lacking
            && (self.has_seen(Field::Time) || self.requests > 0)
        {
            bail!(
                "no line has a value in the field {:?}, which {flag} names{}",
                printable(name),
                self.captures_advice()
            );
        }
        if self.requests > 0 && !self.has_captures && !self.options.args.captures.is_empty() {
            bail!("no line has captures like {{a|b}} in HAProxy's format, which --captures names");
        }
        match &self.first_skipped {
            Some(first) if self.requests == 0 => bail!("no line can be read\n{first}"),
            _ => Ok(()),
        }
    }
}
