//! One key that is denied again and again, compared with what a central limiter would say of its ban.

use spillgate_core::decision::{Check, LimitRef, Reason};
use spillgate_core::internals::bans;
use spillgate_core::internals::records::{Record, Records};
use spillgate_core::limit::{Algorithm, Ban, RuleSpec};
use spillgate_core::time::Nanos;

use super::{Trial, quota};
use crate::network::{MS, SECOND};

const BAN: Ban = Ban { after: 3, time: Nanos(9 * SECOND) };
const CHECK: Check<'static> = Check { limit: LimitRef::Named("guarded"), key: "a", cost: 1, priority: "normal" };

/// The limit `guarded`, which has one token.
pub(super) fn guarded() -> RuleSpec {
    RuleSpec { ban: Some(BAN), ..quota(Algorithm::FixedWindow, 1) }
}

/// The key's state at a central limiter.
#[derive(Debug, Default)]
pub(super) struct Abuser {
    is_used: bool,
    denials: u64,
    banned_until: u64,
}

impl Trial {
    /// Sends a request for the key to any node, or resets it. The cluster must be idle.
    pub(super) fn abuse(&mut self) {
        let i = self.pick(&self.cluster.up());
        // near the end of a ban, the request may wait beyond it
        if self.abuser.banned_until.abs_diff(self.wall()) < 300 * MS {
            self.cluster.run(600 * MS);
        }
        let mut in_transit = Vec::new();
        let record = if self.below(12) == 0 {
            self.abuser = Abuser::default();
            in_transit.extend(self.ban_unnoticed_by(i));
            self.cluster.call(i, |node, now, _| node.reset(CHECK.limit, CHECK.key, now)).unwrap();
            self.cluster.call(i, |node, now, _| node.lift_ban(CHECK.limit, CHECK.key, now))
        } else {
            let mut decision = self.send(i, &[CHECK], 0)[0];
            let record = self.cluster.call(i, |node, now, _| node.note_denial(&CHECK, &mut decision, now));
            assert_eq!((decision.reason, record.is_some()), self.abuser.request(self.wall()), "{:?}", self.abuser);
            record
        };
        self.cluster.publish(record.into_iter().chain(in_transit).collect());
        self.cluster.run(100 * MS);
    }

    /// Returns a ban that another node has made a moment ago, unless node `i` knows a ban already.
    fn ban_unnoticed_by(&mut self, i: usize) -> Option<Record> {
        self.cluster.call(i, |node, now, _| {
            let ban = bans::prepare(
                &node.limits(),
                &Records::default(),
                CHECK.limit,
                CHECK.key,
                BAN.time,
                bans::Author::Program,
                now,
            );
            node.records().get(CHECK.limit.ban_of(CHECK.key), now).is_none().then(|| ban.unwrap())
        })
    }
}

impl Abuser {
    /// Returns why a request is denied, and whether it causes a ban.
    fn request(&mut self, wall: u64) -> (Option<Reason>, bool) {
        if wall < self.banned_until {
            return (Some(Reason::Banned), false);
        }
        if !std::mem::replace(&mut self.is_used, true) {
            return (None, false);
        }
        self.denials = (self.denials + 1) % BAN.after;
        if self.denials == 0 {
            self.banned_until = wall + BAN.time.0;
        }
        (Some(Reason::OverLimit), self.denials == 0)
    }
}
