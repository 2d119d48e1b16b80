//! The records that remember a key's automatic bans, so that its next ban lasts longer.
//!
//! They are apart from the ban's own record, whose content is only its author.

use bincode::{Decode, Encode};

use super::{Kind, Record, Records, Subject, TRANSIT_MILLIS_MAX, Value, decode, encode};
use crate::model::time::Now;

/// The most keys whose bans one bucket remembers. That makes about 100,000 keys in all.
const REMEMBERED_PER_BUCKET: usize = 100;

/// A key's last automatic ban. Times are milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BanStep {
    /// Which of the limit's times the ban has taken. The first is 1.
    pub step: u32,
    /// When the ban ends.
    pub ends: u64,
    /// The tokens that the key had used when it was banned.
    pub used: u64,
    /// When the key was to have all its tokens again.
    pub full_at: u64,
}

impl<'a> Subject<'a> {
    /// The subject of a key's [`BanStep`] under a configured limit.
    #[must_use]
    pub const fn ban_step(limit: &'a str, key: &'a str) -> Self {
        Self { kind: Kind::BanStep, limit, key }
    }
}

impl Records {
    /// The last automatic ban of a key, unless it has been forgotten or forgiven.
    #[must_use]
    pub fn ban_step(&self, limit: &str, key: &str, now: Now) -> Option<BanStep> {
        decode(&self.get(Subject::ban_step(limit, key), now)?.content).ok()
    }

    /// Makes the records that remember a ban `until` some time. If there is no room, they also make the nodes forget the
    /// ban that has ended first.
    pub(crate) fn remember_ban(&self, subject: Subject<'_>, step: BanStep, until: u64, now: Now) -> Vec<Record> {
        let own = self.make(subject, encode(&step), Some(until), now);
        let mut others = self.remembered_beside(&own, now);
        others.sort_unstable();
        others.truncate((others.len() + 1).saturating_sub(REMEMBERED_PER_BUCKET));

        // such a deletion is not kept for long, or it would take the room that it is to make
        let kept_until = Some(now.wall_millis() + TRANSIT_MILLIS_MAX);
        let forgotten = others.into_iter().map(|(_, name)| {
            let version = self.next_version(&name, now).0;
            Record { name, value: encode(&Value { version, ends: Some(0), kept_until, content: Vec::new() }).into() }
        });
        [own].into_iter().chain(forgotten).collect()
    }

    /// The ends and the names of the other bans that the bucket of `own` remembers.
    fn remembered_beside(&self, own: &Record, now: Now) -> Vec<(u64, Box<[u8]>)> {
        let kind = [Kind::BanStep as u8];
        let bucket = self.bucket(&own.name).read();

        let mut others = Vec::new();
        for record in bucket.after(&kind).take_while(|record| record.name.starts_with(&kind)) {
            if record.name != own.name
                && let Ok(value) = record.value()
                && value.applies_at(now.wall_millis())
                && let Ok(BanStep { ends, .. }) = decode(&value.content)
            {
                others.push((ends, record.name));
            }
        }
        others
    }
}
