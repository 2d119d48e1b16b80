//! Spillgate without one of its rules. The core can't switch its rules off. So a mutation changes the messages or the
//! settings that reach the core, to make it act as if the rule were missing.

use std::cell::Cell;
use std::rc::Rc;

use spillgate_core::decision::Decision;
use spillgate_core::internals::amount::Amount;
use spillgate_core::internals::crdt::Counted;
use spillgate_core::internals::membership::Stage;
use spillgate_core::internals::records::{decode, encode};
use spillgate_core::internals::store::{Agreement, Compare};
use spillgate_core::internals::wire::{self, Item, KeyItem, Piece};
use spillgate_core::node::Outbox;
use spillgate_core::view::ReplicaId;
use spillgate_redis::Paths;

use self::Mutation::*;
use crate::observe::{Fault, Request};
use crate::scenario::{Endpoint, Scenario};
use crate::strategy::Strategy;
use crate::strategy::spillgate::{PeerMessage, Spillgate, Topic};
use crate::world::World;

/// A fault in the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mutation {
    /// Nothing is broken, for comparison.
    Sound,
    /// A node divides before its peers have closed their slices.
    DividesEarly,
    /// A node accepts each piece twice.
    Twice,
    /// A piece arrives without its tokens.
    EmptyPieces,
    /// A node founds a cluster before it has met the others.
    Unmet,
    /// A node takes each count twice.
    Doubles,
    /// A node confirms reports, but does not take their counts.
    Deaf,
    /// A node sends no reports.
    Mute,
    /// A node takes the records that peers send when they change them, but fetches none that it has missed.
    NeverPulls,
    /// A node fetches the records of keys, but no limits.
    PullsNoLimits,
    /// A node drops the shares that a peer gives back.
    DropsReturns,
    /// A node gives nothing to a peer that asks for tokens.
    Stingy,
    /// A node believes that a peer which only borrows has a share.
    TrustsGuests,
    /// A node believes that its peers propose no takeover, so it takes a dead member for a broken link.
    SeesNoDeath,
    /// A node believes that no peer can take part in a takeover, so it takes the whole limit.
    TakesOverAlone,
    /// A node waits a hundred times as long as `forget_after` says.
    NeverForgets,
    /// A node's table has room for twice as many keys as `max_keys` says.
    Hoards,
    /// A node denies a request when it should say that it is unavailable.
    SaysNo,
    /// A node without a share allows everything.
    AllowsAll,
    /// A node without a share denies everything.
    DeniesAll,
    /// A joining node gets only the running period of each metered key.
    CopiesNoEndedPeriods,
    /// A node does not learn the texts of metered keys from its peers.
    Nameless,
    /// A node takes the grants in a count, but not the refunds.
    CountsNoRefunds,
    /// Redis neither takes the cluster's counts, nor hears of the periods whose usage has moved.
    NeverAgrees,
    /// A node that falls back does not tell Redis what the cluster has granted.
    HandsNothingOver,
    /// A node goes on trusting Redis while a peer decides without it.
    IgnoresBypass,
}

/// The first byte of a request for records.
const PULL: u8 = 2;

/// Spillgate without one of its rules.
pub(super) struct Broken {
    sound: Spillgate,
    how: Mutation,
    /// As they were at the last sample.
    pub paths_in_redis: Rc<Cell<Paths>>,
}

impl Broken {
    pub fn with(how: Mutation, name: &'static str, scenario: &Scenario) -> Self {
        let mut scenario = scenario.clone();
        match how {
            NeverForgets => scenario.nodes.forget_after = scenario.nodes.forget_after.times(100),
            Hoards => scenario.nodes.max_keys *= 2,
            _ => {}
        }
        let mut sound = Spillgate::new(name, &scenario);
        sound.denies_when_unavailable = how == SaysNo;
        match how {
            AllowsAll => sound.alter_provisional = |decision| Decision { allowed: true, ..decision },
            DeniesAll => sound.alter_provisional = |decision| Decision { allowed: false, ..decision },
            _ => {}
        }
        if how == NeverAgrees {
            sound.alter_query = |query| {
                query.agreement = Agreement::Never;
                query.resting = Vec::new();
            };
        }
        if how == HandsNothingOver {
            sound.alter_query = |query| query.compare = Compare::Never;
        }
        Self { sound, how, paths_in_redis: Rc::default() }
    }
}

/// What arrives instead of an item.
fn tamper(how: Mutation, mut item: Item) -> Vec<Item> {
    let double = |counted: Counted| counted.plus(counted);
    match (how, &mut item) {
        (DividesEarly, Item::Status(_, status)) if status.stage >= Stage::Prepared => {
            status.stage = status.stage.max(Stage::Closed);
        }
        (Twice, Item::Key { about: KeyItem::Piece(_), .. }) => return vec![item.clone(), item],
        (EmptyPieces, Item::Key { about: KeyItem::Piece(piece), .. }) => piece.amount = piece.amount.scaled(0, 1),
        (Doubles, Item::Key { about: KeyItem::CellUpdate(count), .. }) => {
            count.cell.counted = double(count.cell.counted);
            count.increase = count.increase.map(double);
        }
        (Deaf | Mute, Item::Key { about: KeyItem::CellUpdate(_), .. }) | (Mute, Item::Reported { .. }) => {
            return Vec::new();
        }
        (DropsReturns, Item::Key { about: KeyItem::Piece(Piece { left: None, .. }), .. }) => return Vec::new(),
        (Stingy, Item::Key { about: KeyItem::Ask { demand, need, .. }, .. }) => {
            *demand = 0.0;
            *need = Amount::ZERO;
        }
        (CopiesNoEndedPeriods, Item::Key { about: KeyItem::Ended(_), .. })
        | (IgnoresBypass, Item::Bypass(_))
        | (Nameless, Item::Key { about: KeyItem::Name(_), .. }) => return Vec::new(),
        (CountsNoRefunds, Item::Key { about: KeyItem::CellUpdate(count), .. }) => {
            count.cell.counted.refunded = 0;
            count.increase = count.increase.map(|counted| Counted { refunded: 0, ..counted });
        }
        (TrustsGuests, Item::Hearing(hearing)) => hearing.is_guest = false,
        (SeesNoDeath, Item::Status(_, status)) => status.takeover = Some(Default::default()),
        (TakesOverAlone, Item::Status(_, status)) => status.takeover = None,
        _ => {}
    }
    vec![item]
}

/// What arrives instead of a message about records. A pull gets only the buckets whose digests it has.
fn tamper_with_pull(how: Mutation, bytes: &[u8]) -> Vec<u8> {
    let Ok((PULL, cursor, mut digests, label)) = decode::<(u8, (u32, Vec<u8>), Vec<u64>, (u64, u8, bool))>(bytes)
    else {
        return bytes.to_vec();
    };
    match how {
        NeverPulls => digests.clear(),
        PullsNoLimits => _ = digests.pop(),
        _ => {}
    }
    encode(&(PULL, cursor, digests, label))
}

/// The outbox of a node that has met nobody.
struct Nobody;

impl Outbox for Nobody {
    fn send(&mut self, to: &ReplicaId, _: Vec<u8>) {
        panic!("it has met {to}");
    }

    fn answer(&mut self, _: u64, _: Vec<Decision>) {}
}

impl Strategy for Broken {
    type Message = PeerMessage;

    fn new(name: &'static str, scenario: &Scenario) -> Self {
        Self::with(Sound, name, scenario)
    }

    fn arrival(&mut self, world: &mut World<'_, PeerMessage>, request: &Request) {
        self.sound.arrival(world, request);
    }

    fn deliver(&mut self, world: &mut World<'_, PeerMessage>, from: Endpoint, to: Endpoint, message: &PeerMessage) {
        let PeerMessage::Core(run, topic, bytes) = message else { return self.sound.deliver(world, from, to, message) };
        if *topic == Topic::Records {
            return self.sound.deliver(
                world,
                from,
                to,
                &PeerMessage::Core(*run, *topic, tamper_with_pull(self.how, bytes).into()),
            );
        }
        let (header, items) = wire::decode(bytes).expect("the core's own messages are well-formed");
        let items = items.flat_map(|item| tamper(self.how, item.expect("and so are its items")));
        let mut encoded = Vec::new();
        items.for_each(|item| wire::append_item(&item, &mut encoded));
        self.sound.deliver(world, from, to, &PeerMessage::Core(*run, *topic, wire::encode(&header, &encoded).into()));
    }

    fn timer(&mut self, world: &mut World<'_, PeerMessage>, node: Endpoint, token: u64) {
        self.sound.timer(world, node, token);
    }

    fn fault(&mut self, world: &mut World<'_, PeerMessage>, fault: Fault) {
        self.sound.fault(world, fault);
        if let (Fault::Up(node), Unmet) = (fault, self.how) {
            self.sound.node(node).expect("it runs").set_discovering(false, world.clock(node), &mut Nobody);
        }
    }

    fn sample(&mut self, world: &mut World<'_, PeerMessage>) {
        self.sound.sample(world);
        self.paths_in_redis.set(self.sound.paths_in_redis());
    }
}
