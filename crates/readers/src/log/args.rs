//! The flags that say how to read a log.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use encoding_rs::Encoding;
use spillgate_core::time::Nanos;
use spillgate_text::{TIME_UNITS, printable};

use crate::sheet::{DateOrder, encoding};

/// How to read logs.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Reading logs")]
pub struct LogArgs {
    /// The field with a request's time. A field is a column's name or number, or a JSON field like request.start.
    #[arg(long, value_name = "FIELD")]
    pub time: Option<String>,
    /// The unit of times that are numbers [default: the one in the field's name, like time_ms, or else by their size].
    #[arg(long, value_name = "UNIT", value_parser = time_unit())]
    pub time_unit: Option<Nanos>,
    /// The field with the client's address. Of a list like x_forwarded_for, the last entry counts.
    #[arg(long, value_name = "FIELD")]
    pub address: Option<String>,
    /// The field with a request's path or URL.
    #[arg(long, value_name = "FIELD")]
    pub path: Option<String>,
    /// The field with the status of the response [default: status].
    #[arg(long, value_name = "FIELD")]
    pub status: Option<String>,
    /// The field that identifies the client, in place of its address. With text:all, all requests have one key
    /// [default: key].
    #[arg(long, value_name = "FIELD")]
    pub key: Option<String>,
    /// The field with a request's cost in tokens [default: cost].
    #[arg(long, value_name = "FIELD")]
    pub cost: Option<String>,
    /// The field with the node that got a request [default: node].
    #[arg(long, value_name = "FIELD")]
    pub node: Option<String>,
    /// The field with the plan that a request names. Only a replay reads it [default: plan].
    #[arg(long, value_name = "FIELD")]
    pub plan: Option<String>,
    /// The names of the headers that HAProxy captures, in the order of its log, like x-api-key,user-agent. They are also
    /// the fields capture1, capture2 and so on.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub captures: Vec<String>,
    /// The order in dates like 1/2/2026 [default: the one that the first rows show].
    #[arg(long, value_name = "ORDER", value_enum, ignore_case = true)]
    pub date_order: Option<DateOrder>,
    /// The encoding of the logs, like windows-1252 or shift_jis. A byte order mark overrides it [default: UTF-8].
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub encoding: Option<&'static Encoding>,
}

fn time_unit() -> impl TypedValueParser<Value = Nanos> {
    let unit = |name: String| TIME_UNITS.into_iter().find(|(known, _)| *known == name).map(|(_, unit)| unit);
    PossibleValuesParser::new(TIME_UNITS.map(|(name, _)| name)).try_map(move |name| unit(name).ok_or("it is no unit"))
}

impl LogArgs {
    /// The key of all requests, from a flag like `--key text:all`.
    pub(super) fn fixed_key(&self) -> Option<&str> {
        self.key.as_deref()?.strip_prefix("text:")
    }

    /// What to do about a line in which no time was found.
    pub(super) fn time_advice(&self) -> String {
        match &self.time {
            Some(name) => format!("it lacks the field {:?}, which --time names", printable(name)),
            None => "name the field of the time with --time".to_owned(),
        }
    }
}
