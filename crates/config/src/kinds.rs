//! The kinds of values that the keys of the configuration file take, and how messages describe them.

use spillgate_core::time::Nanos;
use spillgate_toml::{one_of, values};

/// The longest name of a node or a cluster. It is that of a host name, which is a node's default name.
pub(super) const NAME_BYTES_MAX: usize = 253;

/// The most items in a list of durations.
pub(super) const DURATIONS_MAX: usize = 16;

/// The type of the event for a key whose usage has reached a threshold.
pub const USAGE_THRESHOLD: &str = "usage.threshold";
/// The type of the event for a ban.
pub const KEY_BANNED: &str = "key.banned";
/// The type of the event for a ban that has been lifted.
pub const KEY_UNBANNED: &str = "key.unbanned";
pub(super) const EVENT_TYPES: [&str; 3] = [USAGE_THRESHOLD, KEY_BANNED, KEY_UNBANNED];

/// A key of a table.
pub(super) struct Key {
    /// The name of the key.
    pub name: &'static str,
    /// The values that the key takes.
    pub kind: Kind,
    /// The default as TOML. `None` if there is no default, or if it isn't constant.
    pub default: Option<&'static str>,
    /// Whether a table must contain the key.
    pub required: bool,
    /// What the key does, with its unit. Also describes a default that isn't constant.
    pub about: &'static str,
}

/// The values that a key takes.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// Text that the reader of the key checks further.
    Text,
    /// The name of a node or a cluster.
    Name,
    /// A path. Relative paths start at the directory of the file.
    Path,
    /// An IP address and a port.
    Address,
    /// A list of hosts with ports.
    Seeds,
    /// A list of Memcached servers.
    Servers,
    /// A duration. Both limits are included.
    Duration { least: Nanos, most: Nanos },
    /// A duration, or a list of up to [`DURATIONS_MAX`] durations.
    Durations { least: Nanos, most: Nanos },
    /// Tokens per period.
    Rate,
    /// A whole number. Both limits are included.
    Count { least: u64, most: u64 },
    /// A fraction of at most 1. It must be above 0 if `above_zero` is set.
    Fraction { above_zero: bool },
    /// `true` or `false`.
    Flag,
    /// One of several words.
    Choice(&'static [&'static str]),
    /// A table that maps names, which the user chooses, to fractions.
    Fractions,
    /// The parts of a client's request that form its key, in order of preference.
    Parts,
    /// A pattern, or a list of patterns.
    Patterns,
    /// A table from parts of a client's request to [`Self::Patterns`], or a list of such tables.
    Conditions,
    /// A list of host names.
    Hosts,
    /// A list of web origins.
    Origins,
    /// A list of HTTP methods.
    Methods,
    /// A status of HTTP or a class of them, or a list of those.
    Statuses,
    /// A list of IP addresses and networks.
    Networks,
    /// A list of paths. `*` in the last part of a path matches anything.
    Paths,
    /// A list of paths, each of one file.
    Files,
    /// A list of whole percentages.
    Percents,
    /// A list of some of these words.
    Choices(&'static [&'static str]),
    /// A table.
    Table(&'static [Key]),
    /// An array of tables.
    Tables(&'static [Key]),
}

/// The highest threshold.
pub const PERCENT_MAX: u64 = 10_000;

impl Kind {
    /// Describes the allowed values. The text follows "must be".
    pub fn expected(self) -> String {
        match self {
            Self::Text => "text in quotes".to_owned(),
            Self::Name => format!(
                "1 to {NAME_BYTES_MAX} letters, digits, '-', '_' and '.' in quotes, with a letter or digit at both ends"
            ),
            Self::Path => "a path in quotes, not empty".to_owned(),
            Self::Address => "an IP address and a port like \"127.0.0.1:8470\" or \"[::1]:8470\"".to_owned(),
            Self::Servers => "a list of hosts with ports like [\"cache-1:11211\"]".to_owned(),
            Self::Seeds => "a list of hosts with ports like [\"10.0.0.1:8471\", \"node-b.example:8471\"]".to_owned(),
            Self::Duration { least, most } => format!("a duration from {least} to {most} like \"{}\"", sample(least)),
            Self::Durations { least, most } => {
                format!("{}, or a list of 1 to {DURATIONS_MAX} such durations", duration(least, most).expected())
            }
            Self::Rate => values::RATE.to_owned(),
            Self::Count { least, most } => format!("a whole number from {least} to {most}"),
            Self::Fraction { above_zero: true } => {
                "a part above 0% and at most 100% like \"5%\" or 0.05; for none use accuracy = \"strict\"".to_owned()
            }
            Self::Fraction { above_zero: false } => values::FRACTION.to_owned(),
            Self::Flag => "true or false".to_owned(),
            Self::Choice(words) => one_of(words),
            Self::Fractions => "a table of priorities and parts like { low = 0.2 }".to_owned(),
            Self::Parts => "a list like [\"header:x-api-key\", \"address\"]".to_owned(),
            Self::Patterns => "a pattern like \"/files/*\", or a list of patterns".to_owned(),
            Self::Conditions => "a table like { \"header:x-user\" = \"*\" }, or a list of such tables".to_owned(),
            Self::Paths => "a list of paths like [\"ratelimit/*.yaml\"]".to_owned(),
            Self::Files => "a list of paths like [\"networks.txt\"]".to_owned(),
            Self::Hosts => "a list of host names like [\"limits.example\"]".to_owned(),
            Self::Origins => "a list of origins like [\"https://app.example\"]".to_owned(),
            Self::Methods => "a list of methods like [\"POST\", \"PUT\"]".to_owned(),
            Self::Statuses => {
                "a list of statuses from 100 to 599 like [401, 403], or of \"4xx\" and \"5xx\"".to_owned()
            }
            Self::Networks => "a list of addresses and networks like [\"192.0.2.7\", \"10.0.0.0/8\"]".to_owned(),
            Self::Percents => format!("a list of percentages from 1 to {PERCENT_MAX} like [80, 100]"),
            Self::Choices(words) => format!("a list whose items are {}", one_of(words)),
            Self::Table(_) => "a table".to_owned(),
            Self::Tables(_) => "an array of tables, its header in double brackets".to_owned(),
        }
    }
}

/// Returns an example from a range of durations.
fn sample(least: Nanos) -> Nanos {
    if least < Nanos::SECOND { Nanos::from_millis(500) } else { least.times(10) }
}

/// Creates an optional key without a default.
pub(super) const fn key(name: &'static str, kind: Kind, about: &'static str) -> Key {
    Key { name, kind, default: None, required: false, about }
}

impl Key {
    /// Sets the default, as TOML.
    pub const fn defaults_to(mut self, toml: &'static str) -> Self {
        self.default = Some(toml);
        self
    }

    /// Marks the key as required.
    pub const fn required(mut self) -> Self {
        self.required = true;
        self
    }
}

pub(super) const fn duration(least: Nanos, most: Nanos) -> Kind {
    Kind::Duration { least, most }
}
