//! The link to one process of a peer, and the format of its messages.

mod channel;
mod feed;
mod gone;
mod names;
pub mod wire;

use std::sync::Arc;

use self::channel::Channel;
pub use self::channel::Probing;
pub use self::feed::{Feed, Flow, Gap, Wanted};
pub use self::gone::GoneLinks;
use self::names::Names;
use self::wire::{ITEM_KINDS, Item, KeyItem};
use crate::counts::{RunId, Runs};
use crate::key::KeyId;
use crate::limit::Rule;
use crate::membership::{Essentials, Hearing, List, Membership, Peer, first_run};
use crate::time::Instant;
use crate::view::ReplicaId;

/// The link to one process of a peer.
#[derive(Debug)]
pub struct Link {
    /// The peer's process.
    pub replica: ReplicaId,
    /// When the link was made.
    pub made: Instant,
    /// The run in the peer's last status. It is later than the first run of its process if the peer has rejoined.
    pub run: u64,
    /// The peer's list of members.
    pub list: Arc<List>,
    /// How many kinds of items the peer understands.
    pub item_kinds: Option<u32>,
    /// Whom the peer does not hear. `None` for a node of version 0.2.0, which does not say.
    pub hearing: Option<Arc<Hearing>>,
    /// How many milliseconds the peer adds to its wall clock to get the cluster's time.
    pub correction: i64,
    /// Whether the membership protocol considers it dead.
    pub is_dead: bool,
    pub channel: Channel,
    pub names: Names,
    pub feed: Feed,
    /// The version of this node's status that was last queued, with its list and its essentials.
    told: (u64, Arc<List>, Essentials),
    /// What the peer takes for this node's hearing and for the correction of its clock. `None` if that is unknown.
    told_hearing: Option<Arc<Hearing>>,
    told_correction: Option<i64>,
}

impl Link {
    pub fn new(replica: ReplicaId, now: Instant) -> Self {
        let mut channel = Channel::default();
        channel.queue(&Item::Hello(ITEM_KINDS));
        Self {
            run: first_run(replica.incarnation),
            replica,
            made: now,
            list: Arc::default(),
            item_kinds: None,
            hearing: None,
            correction: 0,
            is_dead: false,
            channel,
            names: Names::default(),
            feed: Feed::default(),
            told: Default::default(),
            told_hearing: Some(Arc::default()),
            told_correction: Some(0),
        }
    }

    /// The peer's run.
    pub fn run_id(&self) -> RunId {
        RunId { node: Arc::clone(&self.replica.node), number: self.run }
    }

    /// The member at the other end, if the peer is one.
    pub fn peer<'a>(&self, membership: &'a Membership) -> Option<&'a Peer> {
        membership.peer(&self.replica.node, self.run)
    }

    /// Whether this node's current status has been queued.
    pub const fn is_told(&self, membership: &Membership) -> bool {
        self.told.0 == membership.version()
    }

    /// Whether the last queued status has the current essentials.
    pub fn is_told_essentials(&self, membership: &Membership) -> bool {
        self.has_told() && self.told.2 == membership.essentials()
    }

    /// Whether any status has been queued.
    pub const fn has_told(&self) -> bool {
        self.told.0 > 0
    }

    /// Queues this node's status.
    pub fn tell(&mut self, membership: &Membership, now: Instant) {
        let list = membership.list();
        let listing = (!Arc::ptr_eq(list, &self.told.1)).then(|| list.listing(now));
        self.channel.queue(&Item::Status(listing, Box::new(membership.status())));
        self.told = (membership.version(), Arc::clone(list), membership.essentials());
    }

    /// Queues this node's hearing and the correction of its clock, unless the peer has them.
    pub fn tell_health(&mut self, hearing: &Arc<Hearing>, correction: i64) {
        if self.told_hearing.as_ref() != Some(hearing) {
            self.told_hearing = Some(Arc::clone(hearing));
            self.channel.queue(&Item::Hearing(Hearing::clone(hearing)));
        }
        if self.told_correction.replace(correction) != Some(correction) {
            self.channel.queue(&Item::ClockCorrection(correction));
        }
    }

    /// Queues an item about a key with this rule. Its slots name their runs as `runs` does.
    pub fn queue_for_key(&mut self, key: KeyId, rule: &Arc<Rule>, mut about: KeyItem, runs: &Runs) {
        if !matches!(about, KeyItem::Count(_)) {
            self.channel.hurry();
        }
        let slots = match &mut about {
            KeyItem::Count(count) => std::slice::from_mut(&mut count.slot),
            KeyItem::Copy(copied) => &mut copied.slots,
            _ => &mut [],
        };
        self.names.name_runs(slots.iter_mut().map(|slot| &mut slot.run), runs, &mut self.channel);
        let rule = self.names.name_rule(rule, &mut self.channel);
        self.channel.queue(&Item::Key { key: key.to_bytes(), rule, about });
    }

    /// Tells the peer that it has been sent these reports.
    pub fn queue_reported(&mut self, Gap { mut run, after, until }: Gap, runs: &Runs) {
        self.names.name_runs(std::iter::once(&mut run), runs, &mut self.channel);
        self.channel.queue(&Item::Reported { run, after, until });
    }
}
