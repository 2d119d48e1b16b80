//! The records of limits that callers set or delete while the cluster runs.

use super::record::{Kind, REMOVAL_REMEMBERED, Record, Subject, TIME_MAX, Value, decode, decode_first, encode};
use super::{LIMITS_BUCKET, Records};
use crate::model::time::Now;

/// How many limits callers can have set at the same time.
pub const LIMITS_MAX: usize = 1000;
/// The longest name of the author of a change, in bytes.
pub const AUTHOR_BYTES_MAX: usize = 255;
/// A node rejects a limit if all limits would then have more bytes than this.
const SET_BYTES_MAX: usize = 512 << 10;
/// A node accepts limits from peers up to this larger size, because several nodes may have set limits at the same time.
pub(super) const ACCEPTED_BYTES_MAX: usize = 4 * SET_BYTES_MAX;

/// A limit that was set or deleted. Of two changes to a limit, the greater one wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LimitChange {
    /// The limit's name.
    pub name: String,
    /// The version of the record, see [`Records::prepare_limit`].
    pub version: u64,
    /// The node that made the change.
    pub node: String,
    /// The limit as a text, which the core does not read. `None` if the limit was deleted.
    pub limit: Option<String>,
    /// The time of the change by the clock of `node`, in milliseconds since the Unix epoch.
    pub at: u64,
    /// Who made the change, as far as it is known.
    pub by: String,
    /// Whether the limit's keys are secrets. The stored record has this flag beside the limit's text.
    pub is_secret: bool,
    /// See [`crate::model::limit::Limit::protects_usage`]. This flag is stored beside the limit's text too.
    pub protects_usage: bool,
    /// A text that takes the place of the `ban` in the limit's text. No new change has one, but a peer's record or a stored
    /// one may, and must encode to the same bytes again.
    pub growing_ban: Option<String>,
}

/// Callers have set too many limits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "callers have set {count} limits of {bytes} bytes already; delete some, or write them into the configuration file"
)]
pub struct LimitsFull {
    count: usize,
    bytes: usize,
}

impl LimitChange {
    /// The change in a record. `None` if the record is of another kind, or if no correct node makes such a change.
    #[must_use]
    pub fn of(record: &Record) -> Option<Self> {
        let Subject { kind: Kind::Limit, limit: name, key: "" } = record.subject()? else { return None };
        let Value { version, ends, content, .. } = record.value().ok()?;
        let ((node, limit, at, by, is_secret), rest) = decode_first(&content).ok()?;
        let (protects_usage, rest) = decode_first(rest).unwrap_or_default();
        let growing_ban = decode(rest).ok();
        let name = name.to_owned();
        let change = Self { name, version, node, limit, at, by, is_secret, protects_usage, growing_ban };
        let is_short = [&change.name, &change.node, &change.by].iter().all(|text| text.len() <= AUTHOR_BYTES_MAX);
        let has_valid_times = at <= TIME_MAX && ends == change.ends();
        (is_short && has_valid_times).then_some(change)
    }

    /// The record of this change. Every node makes the same record from the same change.
    #[must_use]
    pub fn record(&self) -> Record {
        let Self { version, node, limit, at, by, is_secret, .. } = self;
        let ends = self.ends();
        let mut content = encode(&(node, limit, at, by, is_secret));
        if self.protects_usage || self.growing_ban.is_some() {
            content.extend(encode(&self.protects_usage));
        }
        content.extend(self.growing_ban.iter().flat_map(encode));

        let kept_until = ends.map(|_| version.saturating_add(REMOVAL_REMEMBERED));
        Record {
            name: self.subject().name(),
            value: encode(&Value { version: *version, ends, kept_until, content }).into(),
        }
    }

    fn ends(&self) -> Option<u64> {
        self.limit.is_none().then_some(0)
    }

    fn subject(&self) -> Subject<'_> {
        Subject { kind: Kind::Limit, limit: &self.name, key: "" }
    }
}

impl Records {
    /// The latest change to each limit, including deletions, in the order of the limits' names.
    #[must_use]
    pub fn limit_changes(&self) -> Vec<LimitChange> {
        self.buckets[LIMITS_BUCKET].read().after(&[]).filter_map(|record| LimitChange::of(&record)).collect()
    }

    /// Like [`Self::limit_changes`], without the deletions. The time that this takes does not grow with their number.
    #[must_use]
    pub fn set_limits(&self) -> Vec<LimitChange> {
        self.buckets[LIMITS_BUCKET].read().set_limits().filter_map(|record| LimitChange::of(&record)).collect()
    }

    /// Gives `change` its time, and a version that wins over all known changes to the limit. Changes no record.
    ///
    /// # Errors
    /// [`LimitsFull`]. A deletion never fails.
    pub fn prepare_limit(&self, mut change: LimitChange, now: Now) -> Result<LimitChange, LimitsFull> {
        change.version = self.next_version(&change.subject().name(), now).0;
        change.at = now.wall_millis();
        let others = self.set_limits().into_iter().filter(|other| other.name != change.name);
        let mut count = 0;
        let mut bytes = 0;
        for other in others {
            count += 1;
            bytes += other.record().size();
        }
        let fits = count < LIMITS_MAX && bytes + change.record().size() <= SET_BYTES_MAX;
        if fits || change.limit.is_none() { Ok(change) } else { Err(LimitsFull { count, bytes }) }
    }
}
