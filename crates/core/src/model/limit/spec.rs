//! The settings of a rule, before they are validated, with their defaults and bounds.

use super::anchor::Anchor;
use super::rate::Rate;
use crate::model::time::Nanos;

/// The largest cost of one request, in tokens.
pub const COST_MAX: u64 = 1_000_000_000;
/// The longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 1024;
/// The longest name of a limit, in bytes. Peers receive it in messages.
pub const NAME_BYTES_MAX: usize = 128;
/// The longest wait for tokens from peers, unless the limit sets [`RuleSpec::confirm_wait`]. Clients and gateways give up
/// after a second.
pub const CONFIRM_WAIT_MAX: Nanos = Nanos::from_millis(900);
/// The default of [`RuleSpec::base_wait`].
pub const CONFIRM_WAIT_DEFAULT: Nanos = Nanos::from_millis(20);
/// The default of [`RuleSpec::base_wait`] under a concurrency limit.
///
/// It can be longer than under a rate, because a request only waits this long for a slot that is known to be free.
pub const CONFIRM_SLOT_DEFAULT: Nanos = Nanos::from_millis(500);
/// The default of [`RuleSpec::lease_ttl`].
pub const LEASE_TTL_DEFAULT: Nanos = Nanos::from_secs(60);
/// The largest [`RuleSpec::lease_ttl`].
pub const LEASE_TTL_MAX: Nanos = Nanos::from_secs(7 * 86_400);
/// The largest [`RuleSpec::history`].
pub const HISTORY_MAX: u8 = 36;
/// The default of `max_overshoot`, as a fraction of the capacity.
pub const MAX_OVERSHOOT_DEFAULT: f64 = 0.05;

/// How tokens are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Algorithm {
    /// Up to `burst` tokens at once, refilled at the rate.
    TokenBucket,
    /// A queue that drains at the rate. An allowed request may have to wait for its turn.
    LeakyBucket,
    /// At most `rate` tokens in each window aligned to the epoch.
    FixedWindow,
    /// At most `rate` tokens in any span as long as the window, counted in tenths of it.
    SlidingWindow,
    /// At most `rate` tokens in a window that begins with a key's first request.
    ExpiringCounter,
    /// At most `rate` tokens in each day, week, month, quarter or year of a time zone.
    CalendarWindow,
    /// Leases hold a bounded number of tokens at once, see [`Rate::at_once`]. The tokens are counted in a window that
    /// never ends.
    Concurrency,
}

impl Algorithm {
    /// Every algorithm for a rate.
    pub const ALL: [Self; 6] = [
        Self::TokenBucket,
        Self::LeakyBucket,
        Self::FixedWindow,
        Self::SlidingWindow,
        Self::ExpiringCounter,
        Self::CalendarWindow,
    ];

    /// The algorithm of a limit that names none.
    #[must_use]
    pub const fn default_for(rate: Rate) -> Self {
        match rate.concurrency() {
            Some(_) => Self::Concurrency,
            None if rate.months() > 0 => Self::CalendarWindow,
            None => Self::TokenBucket,
        }
    }

    /// Whether the algorithm counts by windows of wall time rather than by a refilling bucket.
    #[must_use]
    pub const fn windowed(self) -> bool {
        !matches!(self, Self::TokenBucket | Self::LeakyBucket)
    }

    /// The name in configuration and responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TokenBucket => "token-bucket",
            Self::LeakyBucket => "leaky-bucket",
            Self::FixedWindow => "fixed-window",
            Self::SlidingWindow => "sliding-window",
            Self::ExpiringCounter => "expiring-counter",
            Self::CalendarWindow => "calendar-window",
            Self::Concurrency => "concurrency",
        }
    }
}

/// How much all nodes together may exceed a limit. `docs/internals/accuracy.md` explains the choices.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Accuracy {
    /// Not at all.
    Strict,
    /// By at most `max_overshoot`, and only while peers don't respond in time. A limit that refills in less than a minute
    /// may be exceeded by one token for each node, if that is more.
    Bounded {
        /// A fraction of the capacity, above 0 and at most 1.
        max_overshoot: f64,
    },
    /// Every node counts the whole limit, and subtracts other nodes' grants when it hears of them.
    Gossip,
}

impl Accuracy {
    /// The name in configuration and responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Strict => "strict",
            Self::Bounded { .. } => "bounded",
            Self::Gossip => "gossip",
        }
    }
}

impl Default for Accuracy {
    fn default() -> Self {
        Self::Bounded { max_overshoot: MAX_OVERSHOOT_DEFAULT }
    }
}

/// What a node does while a peer is silent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, bincode::Encode, bincode::Decode)]
pub enum OnPartition {
    /// Goes on with its share of the limit until the peer is forgotten.
    #[default]
    Share,
    /// Divides the whole limit among the living nodes, once the failure detector considers a peer dead.
    Continue,
    /// Denies requests.
    Deny,
}

impl OnPartition {
    /// All choices, in order.
    pub const ALL: [Self; 3] = [Self::Share, Self::Continue, Self::Deny];

    /// The name in configuration and responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Share => "share",
            Self::Continue => "continue",
            Self::Deny => "deny",
        }
    }
}

/// The part of the capacity that requests of one priority may not take.
#[derive(Clone, Debug, PartialEq)]
pub struct Reserve {
    /// The priority, as requests name it.
    pub priority: String,
    /// The fraction of the capacity that requests of this priority must leave, 0 to 1.
    pub fraction: f64,
}

/// When a key is banned for its denials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ban {
    /// The number of denials for `over_limit`, at all nodes together, within one period of the rate.
    pub after: u64,
    /// How long the ban lasts.
    pub time: Nanos,
}

/// How the automatic bans of a key differ from its first, which is a [`Ban`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BanGrowth {
    /// The times of the second ban and the following ones. The last time repeats.
    pub later: Vec<Nanos>,
    /// A key begins with the first time again once it has gone without a ban for this long.
    pub forget: Nanos,
}

/// The settings of a rule, which [`super::Rule::new`] validates.
#[derive(Clone, Debug, PartialEq)]
pub struct RuleSpec {
    /// How tokens are counted.
    pub algorithm: Algorithm,
    /// The tokens in each period, or the concurrency.
    pub rate: Rate,
    /// The capacity of a bucket, in tokens. `None` means the tokens in the rate, 60 for `60/m`.
    pub burst: Option<u64>,
    /// How much all nodes together may exceed the limit.
    pub accuracy: Accuracy,
    /// How long a request may wait for tokens from peers. With `None`, that follows the round trip between the nodes.
    pub confirm_wait: Option<Nanos>,
    /// What to do while peers are silent.
    pub on_partition: OnPartition,
    /// Whether `on_partition` is [`OnPartition::Share`] by choice. Otherwise that value gives way to the cluster's default.
    pub has_chosen_share: bool,
    /// Whether requests are denied. If not, the rule is a dry run.
    pub enforce: bool,
    /// The longest delay of a request under a leaky bucket. `None` means as long as the queue.
    pub max_delay: Option<Nanos>,
    /// Priorities whose requests must leave a part of the capacity.
    pub reserve: Vec<Reserve>,
    /// How long a lease lasts without a renewal. This is both the default and the maximum.
    pub lease_ttl: Nanos,
    /// Where the periods of a calendar window begin. Other algorithms ignore it.
    pub anchor: Anchor,
    /// When a key is banned for its denials. `None` means never.
    pub ban: Option<Ban>,
    /// How many ended periods of each key are kept. A configured limit that keeps any is *metered*. `None` means 1 for
    /// a calendar window, and else 0.
    pub history: Option<u8>,
    /// The tokens of a metered period that the price covers. Further ones are overage. `None` means all tokens of the rate.
    pub included: Option<u64>,
    /// If `rate` is 0 or unlimited because of an override, a plan or a key's settings, the rate that would apply
    /// otherwise.
    ///
    /// A metered limit goes on listing the key's usage in the periods of this rate.
    pub replaced_rate: Option<Rate>,
}

impl RuleSpec {
    /// Default settings for this algorithm and rate. If `rate` is a concurrency, `algorithm` is ignored.
    #[must_use]
    pub fn new(algorithm: Algorithm, rate: Rate) -> Self {
        let is_concurrency = rate.concurrency().is_some();
        Self {
            algorithm: if is_concurrency { Algorithm::Concurrency } else { algorithm },
            rate,
            burst: None,
            accuracy: Accuracy::default(),
            confirm_wait: None,
            on_partition: OnPartition::default(),
            has_chosen_share: false,
            enforce: true,
            max_delay: None,
            reserve: Vec::new(),
            anchor: Anchor::default(),
            ban: None,
            history: None,
            included: None,
            replaced_rate: None,
            lease_ttl: LEASE_TTL_DEFAULT,
        }
    }

    /// Sets `on_partition`, so that the cluster's default does not apply.
    pub fn choose_on_partition(&mut self, choice: OnPartition) {
        self.on_partition = choice;
        self.has_chosen_share = choice == OnPartition::Share;
    }

    /// The rule's own `on_partition`. `None` if it has chosen none.
    #[must_use]
    pub fn chosen_on_partition(&self) -> Option<OnPartition> {
        (self.has_chosen_share || self.on_partition != OnPartition::Share).then_some(self.on_partition)
    }

    /// How long any request may wait for tokens from peers. After this time, `bounded` uses its overshoot.
    ///
    /// Unless [`Self::confirm_wait`] is set, a request may wait longer if its key has the tokens.
    #[must_use]
    pub const fn base_wait(&self) -> Nanos {
        match (self.confirm_wait, self.algorithm) {
            (Some(wait), _) => wait,
            (None, Algorithm::Concurrency) => CONFIRM_SLOT_DEFAULT,
            (None, _) => CONFIRM_WAIT_DEFAULT,
        }
    }

    /// Returns these settings with the rate and burst of an override, a plan or a key. If only the rate is given, the
    /// burst is the number of tokens in that rate. A new rate includes all its tokens. A shorter period gets a longer history.
    #[must_use]
    pub fn with_rate(&self, rate: Option<Rate>, burst: Option<u64>) -> Self {
        let burst = if rate.is_some() { burst } else { burst.or(self.burst) };
        let included = if rate.is_some() { None } else { self.included };
        let rate = rate.unwrap_or(self.rate);
        let replaced_rate = rate.is_blocked_or_unlimited().then(|| self.periods());
        Self { rate, burst, history: self.history_for(rate), included, replaced_rate, ..self.clone() }
    }

    /// Returns a rate whose period is the one in which usage is counted.
    ///
    /// That is usually the rule's own rate, or else [`Self::replaced_rate`]. An unlimited rate that has replaced none
    /// is counted by the month under a calendar window, and otherwise by the day.
    pub(super) fn periods(&self) -> Rate {
        if self.rate.is_blocked_or_unlimited()
            && let Some(replaced) = self.replaced_rate
        {
            return replaced;
        }
        if !self.rate.is_unlimited() {
            return self.rate;
        }
        let usual = match self.algorithm {
            Algorithm::CalendarWindow => Rate::monthly(1, 1),
            _ => Rate::new(1, Nanos::from_secs(86_400)),
        };
        usual.unwrap_or(self.rate)
    }
}
