//! The link to one process of a peer.

use std::sync::Arc;

use super::channel::Channel;
use super::feed::{Feed, Gap};
use super::names::Names;
use crate::cluster::membership::{CachedPosition, Essentials, Hearing, List, Membership, Peer, first_run};
use crate::cluster::view::ReplicaId;
use crate::cluster::wire::{Item, KeyItem, Revision};
use crate::crdt::{RunId, RunIndex, Runs};
use crate::model::key::KeyId;
use crate::model::limit::{Catalog, OnPartition, Rule, StayNumber, WireRule, WireSource};
use crate::model::time::{Instant, Nanos};

/// The link to one process of a peer.
#[derive(Debug)]
pub struct Link {
    /// The peer's process.
    pub(super) replica: ReplicaId,
    /// The cached position of the peer's node among the members.
    pub(super) place: CachedPosition,
    /// When the link was made.
    pub(super) made: Instant,
    /// The run in the peer's last status. It is later than the first run of its process if the peer has rejoined.
    pub(super) run: u64,
    /// The peer's list of members.
    pub(super) list: Arc<List>,
    /// Whether `run` has ended according to that list, because the peer has left or stepped out.
    pub(super) is_out: bool,
    /// The peer's revision of the protocol. `None` until the peer has sent it.
    pub(super) revision: Option<Revision>,
    /// Whom the peer does not hear.
    pub(super) hearing: Arc<Hearing>,
    /// How many milliseconds the peer adds to its wall clock to get the cluster's time.
    pub(super) correction: i64,
    /// Whether the peer bypasses its central store.
    pub(super) is_bypassing: bool,
    /// Whether the failure detector considers the peer dead.
    pub(super) is_dead: bool,
    /// When the peer last came back after it was considered dead.
    pub(super) returned: Option<Instant>,
    pub(super) channel: Channel,
    pub(super) names: Names,
    pub(super) feed: Feed,
    pub(super) told: ToldStatus,
    /// The unheard members, the clock correction and the bypass that this node last told the peer. `None` if it is unknown
    /// what the peer has.
    pub(super) told_hearing: Option<Arc<Hearing>>,
    pub(super) told_correction: Option<i64>,
    pub(super) told_bypass: Option<bool>,
}

/// What a peer was last sent of this node's status.
#[derive(Debug, Default)]
pub(super) struct ToldStatus {
    /// See [`Membership::version`].
    version: u64,
    list: Arc<List>,
    essentials: Essentials,
}

impl Link {
    pub(super) fn new(replica: ReplicaId, now: Instant) -> Self {
        let mut channel = Channel::default();
        channel.queue(&Item::Hello(Revision::CURRENT));
        Self {
            run: first_run(replica.incarnation),
            replica,
            place: CachedPosition::default(),
            made: now,
            list: Arc::default(),
            is_out: false,
            revision: None,
            hearing: Arc::default(),
            correction: 0,
            is_bypassing: false,
            is_dead: false,
            returned: None,
            channel,
            names: Names::default(),
            feed: Feed::default(),
            told: ToldStatus::default(),
            told_hearing: Some(Arc::default()),
            told_correction: Some(0),
            told_bypass: Some(false),
        }
    }

    /// The peer's run.
    pub fn run_id(&self) -> RunId {
        RunId { node: Arc::clone(&self.replica.node), number: self.run }
    }

    /// Whether the peer is the run `number` of `node`.
    pub fn is_run(&self, node: &str, number: u64) -> bool {
        self.run == number && *self.replica.node == *node
    }

    /// The id of the peer's node.
    pub fn node(&self) -> &str {
        &self.replica.node
    }

    /// The peer's list of members.
    pub const fn list(&self) -> &Arc<List> {
        &self.list
    }

    /// Whether the failure detector has considered the peer dead, and the peer has not come back.
    ///
    /// The detector's word that it is up again is not enough. A late heartbeat can revive a dead process for a second.
    pub(super) fn has_died(&self) -> bool {
        let is_unconfirmed = self.channel.heard() < self.returned && self.channel.awaited().is_some();
        self.is_dead || is_unconfirmed
    }

    /// The shortest recent round trip.
    pub const fn trip(&self) -> Option<Nanos> {
        self.channel.trip()
    }

    /// The bytes of the items that the peer has not confirmed.
    pub const fn backlog(&self) -> usize {
        self.channel.backlog()
    }

    /// The rule to which the peer has assigned this number.
    pub fn rule(&self, number: u16) -> Option<Arc<Rule>> {
        self.names.rule(number)
    }

    /// The run to which the peer has assigned this number.
    pub fn run_of(&self, number: RunIndex) -> Option<RunIndex> {
        self.names.run(number)
    }

    /// Which counts the peer still needs.
    pub const fn feed(&self) -> &Feed {
        &self.feed
    }

    pub const fn feed_mut(&mut self) -> &mut Feed {
        &mut self.feed
    }

    /// Whether the peer has sent all its leases, given that it has taken part in a recount with this node.
    pub const fn has_sent_leases(&self) -> bool {
        self.feed.leases.has_received_all
    }

    /// Stores the peer's revision of the protocol.
    pub const fn handle_hello(&mut self, revision: Revision) {
        self.revision = Some(revision);
    }

    /// Notes how many milliseconds the peer adds to its wall clock.
    pub const fn handle_correction(&mut self, millis: i64) {
        self.correction = millis;
    }

    /// Notes whether the peer bypasses its central store.
    pub const fn handle_bypass(&mut self, is_bypassing: bool) {
        self.is_bypassing = is_bypassing;
    }

    /// Stores the [`WireSource`] for the next rule that the peer describes.
    pub fn learn_source(&mut self, source: WireSource) {
        self.names.learn_source(source);
    }

    /// Stores the [`Rule::stay`] for the next rule that the peer describes.
    pub const fn learn_stay(&mut self, stay: StayNumber) {
        self.names.learn_stay(stay);
    }

    /// Stores the `on_partition` for the next rule that the peer describes.
    pub const fn learn_on_partition(&mut self, choice: OnPartition) {
        self.names.learn_on_partition(choice);
    }

    /// Notes that the next rule that the peer describes is a dry run.
    pub const fn learn_dry_run(&mut self) {
        self.names.learn_dry_run();
    }

    /// Stores the included tokens of the next rule that the peer describes.
    pub const fn learn_included(&mut self, tokens: u64) {
        self.names.learn_included(tokens);
    }

    /// Stores a rule that the peer describes.
    pub fn learn_rule(&mut self, number: u16, rule: &WireRule, catalog: &Catalog) {
        self.names.learn_rule(number, rule, self.revision, catalog);
    }

    /// Stores a run that the peer describes.
    pub fn learn_run(&mut self, number: RunIndex, run: RunIndex) {
        self.names.learn_run(number, run);
    }

    /// Whether a message is sent when the current call into the node ends.
    pub const fn is_due(&self) -> bool {
        self.channel.is_due()
    }

    /// Sends a message when the current call into the node ends, even without items.
    pub const fn flush_soon(&mut self) {
        self.channel.flush_soon();
    }

    /// Queues an item that is about no key.
    pub fn queue(&mut self, item: &Item) {
        self.channel.queue(item);
    }

    /// The member at the other end, if the peer is one.
    pub(super) fn peer<'a>(&self, membership: &'a Membership) -> Option<&'a Peer> {
        membership.peer(&self.replica.node, &self.place, self.run)
    }

    /// Whether this node's current status has been queued.
    pub(super) const fn is_told(&self, membership: &Membership) -> bool {
        self.told.version == membership.version()
    }

    /// Whether the last queued status has this node's current run, table and division.
    pub(super) fn is_told_essentials(&self, membership: &Membership) -> bool {
        self.has_told() && self.told.essentials == membership.essentials()
    }

    /// Whether any status has been queued.
    pub(super) const fn has_told(&self) -> bool {
        self.told.version > 0
    }

    /// Queues this node's status.
    pub(super) fn tell(&mut self, membership: &Membership, now: Instant) {
        let list = membership.list();
        let listing = (!Arc::ptr_eq(list, &self.told.list)).then(|| list.listing(now));
        self.channel.queue(&Item::Status(listing, Box::new(membership.status())));
        self.told =
            ToldStatus { version: membership.version(), list: Arc::clone(list), essentials: membership.essentials() };
    }

    /// Queues this node's unheard members and its clock correction, unless the peer already has them.
    pub(super) fn tell_health(&mut self, hearing: &Arc<Hearing>, correction: i64) {
        if self.told_hearing.as_ref() != Some(hearing) {
            self.told_hearing = Some(Arc::clone(hearing));
            self.channel.queue(&Item::Hearing(Hearing::clone(hearing)));
        }
        if self.told_correction != Some(correction) {
            self.told_correction = Some(correction);
            self.channel.queue(&Item::ClockCorrection(correction));
        }
    }

    /// Queues an item about a key that has `rule`.
    ///
    /// The items of a report may wait for the next tick. Any other is sent when the current call into the node ends.
    pub fn queue_for_key(&mut self, key: KeyId, rule: &Arc<Rule>, about: KeyItem) {
        if !matches!(about, KeyItem::CellUpdate(_) | KeyItem::Name(_) | KeyItem::Move { .. } | KeyItem::Cancel(_)) {
            self.channel.flush_soon();
        }
        let key = key.key_hash(rule.count_tag());
        let rule = self.names.name_rule(rule, &mut self.channel);
        self.channel.queue(&Item::Key { key: key.to_bytes(), rule, about });
    }

    /// Like [`Self::queue_for_key`], for an item with cells. The cells name their runs by indices into `runs`, which
    /// are replaced by the link's numbers.
    pub fn queue_cells(&mut self, key: KeyId, rule: &Arc<Rule>, mut about: KeyItem, runs: &Runs) {
        let cells = match &mut about {
            KeyItem::CellUpdate(count) => std::slice::from_mut(&mut count.cell),
            KeyItem::Copy(copied) => &mut copied.cells,
            KeyItem::Ended(period) => &mut period.cells,
            _ => &mut [],
        };
        self.names.name_runs(cells.iter_mut().map(|cell| &mut cell.run), runs, &mut self.channel);
        self.queue_for_key(key, rule, about);
    }

    /// Queues the item that tells the peer that it has been sent all cells of this range of reports.
    pub fn queue_reported(&mut self, Gap { mut run, after, until }: Gap, runs: &Runs) {
        self.names.name_runs(std::iter::once(&mut run), runs, &mut self.channel);
        self.channel.queue(&Item::Reported { run, after, until });
    }
}
