//! Tests that the checkers catch a core that lacks one of its rules. The core can't switch its rules off. So each test
//! changes the messages that reach the core, to make it act as if the rule were missing.

use spillgate_core::counts::Counted;
use spillgate_core::decision::Decision;
use spillgate_core::membership::Stage;
use spillgate_core::node::Outbox;
use spillgate_core::records::{decode, encode};
use spillgate_core::view::ReplicaId;
use spillgate_core::wire::{self, Item, KeyItem};

use super::{Violation, all};
use crate::observe::{Fault, Request};
use crate::run::{Options, run_with};
use crate::scenario::{Endpoint, Scenario};
use crate::strategy::Strategy;
use crate::strategy::spillgate::{PeerMessage, Spillgate, Topic};
use crate::world::World;

/// Nothing is broken, for comparison.
const SOUND: u8 = 0;
/// A node divides before its peers have closed their slices.
const DIVIDES_EARLY: u8 = 1;
/// A node accepts each piece twice.
const TWICE: u8 = 2;
/// A piece arrives without its tokens.
const EMPTY_PIECES: u8 = 3;
/// A node founds a cluster before it has met the others.
const UNMET: u8 = 4;
/// A node takes each count twice.
const DOUBLES: u8 = 5;
/// A node confirms reports, but does not take their counts.
const DEAF: u8 = 6;
/// A node sends no reports.
const MUTE: u8 = 7;
/// A node takes the records that peers send when they change them, but fetches none that it has missed.
const NEVER_PULLS: u8 = 8;
/// A node fetches the records of keys, but no limits.
const PULLS_NO_LIMITS: u8 = 9;

/// The first byte of a request for records.
const PULL: u8 = 2;

/// Spillgate without one of its rules.
struct Broken<const HOW: u8> {
    sound: Spillgate,
}

/// What arrives instead of an item.
fn tamper(how: u8, mut item: Item) -> Vec<Item> {
    let double = |counted: Counted| counted.plus(counted);
    match (how, &mut item) {
        (DIVIDES_EARLY, Item::Status(_, status)) if status.stage >= Stage::Prepared => {
            status.stage = status.stage.max(Stage::Ready);
        }
        (TWICE, Item::Key { about: KeyItem::Piece(_), .. }) => return vec![item.clone(), item],
        (EMPTY_PIECES, Item::Key { about: KeyItem::Piece(piece), .. }) => piece.amount = piece.amount.scaled(0, 1),
        (DOUBLES, Item::Key { about: KeyItem::Count(count), .. }) => {
            (count.slot.counted, count.increase) = (double(count.slot.counted), count.increase.map(double));
        }
        (DEAF | MUTE, Item::Key { about: KeyItem::Count(_), .. }) | (MUTE, Item::Reported { .. }) => return Vec::new(),
        _ => {}
    }
    vec![item]
}

/// What arrives instead of a message about records. A pull gets only the buckets whose digests it has.
fn tamper_with_pull(how: u8, bytes: &[u8]) -> Vec<u8> {
    let Ok((PULL, cursor, mut digests)) = decode::<(u8, (u32, Vec<u8>), Vec<u64>)>(bytes) else {
        return bytes.to_vec();
    };
    match how {
        NEVER_PULLS => digests.clear(),
        PULLS_NO_LIMITS => _ = digests.pop(),
        _ => {}
    }
    encode(&(PULL, cursor, digests))
}

/// The outbox of a node that has met nobody.
struct Nobody;

impl Outbox for Nobody {
    fn send(&mut self, to: &ReplicaId, _: Vec<u8>) {
        panic!("it has met {to}");
    }

    fn answer(&mut self, _: u64, _: Vec<Decision>) {}
}

impl<const HOW: u8> Strategy for Broken<HOW> {
    type Message = PeerMessage;

    fn new(name: &'static str, scenario: &Scenario) -> Self {
        Self { sound: Spillgate::new(name, scenario) }
    }

    fn arrival(&mut self, world: &mut World<'_, PeerMessage>, request: &Request) {
        self.sound.arrival(world, request);
    }

    fn deliver(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        from: Endpoint,
        to: Endpoint,
        (run, topic, bytes): &PeerMessage,
    ) {
        if *topic == Topic::Records {
            return self.sound.deliver(world, from, to, &(*run, *topic, tamper_with_pull(HOW, bytes).into()));
        }
        let (header, items) = wire::decode(bytes).expect("the core's own messages are well-formed");
        let items = items.flat_map(|item| tamper(HOW, item.expect("and so are its items")));
        let mut encoded = Vec::new();
        items.for_each(|item| wire::append_item(&item, &mut encoded));
        self.sound.deliver(world, from, to, &(*run, *topic, wire::encode(&header, &encoded).into()));
    }

    fn timer(&mut self, world: &mut World<'_, PeerMessage>, node: Endpoint, token: u64) {
        self.sound.timer(world, node, token);
    }

    fn fault(&mut self, world: &mut World<'_, PeerMessage>, fault: Fault) {
        self.sound.fault(world, fault);
        if let (Fault::Up(node), UNMET) = (fault, HOW) {
            self.sound.node(node).expect("it runs").set_discovering(false, world.clock(node), &mut Nobody);
        }
    }

    fn sample(&mut self, world: &mut World<'_, PeerMessage>) {
        self.sound.sample(world);
    }
}

fn violations<const HOW: u8>(text: &str, strategy: &'static str) -> Vec<Violation> {
    let scenario = Scenario::parse("mutation", text, &|_| Err("no such file".into())).expect("a scenario");
    let options = Options { checkers: all(&scenario, strategy), observers: Vec::new() };
    run_with::<Broken<HOW>>(strategy, &scenario, 1, options).violations
}

/// Checks that `checker` catches the broken core, and that no checker complains about the sound one.
fn caught<const HOW: u8>(text: &str, strategy: &'static str, checker: &str) {
    let sound = violations::<SOUND>(text, strategy);
    assert_eq!(sound, [], "the sound core is blamed");
    let found = violations::<HOW>(text, strategy);
    let found = found.iter().find(|v| v.checker == checker).unwrap_or_else(|| panic!("not caught: {found:?}"));
    assert_eq!(found.seed, 1);
    assert_eq!(found.replay, format!("spillgate simulate simulations/mutation.toml --strategy {strategy} --seed 1"));
}

/// A node joins. Requests move from node to node, and messages are slow.
const JOIN: &str = "
duration = '4s'
[nodes]
count = 3
[network]
latency = ['20ms', '60ms']
[[limit]]
rate = '1000/s'
[[workload]]
load = 0.9
nodes = 'moving'
move_every = '200ms'
[[event]]
at = '1s'
kind = 'join'
node = 'n4'
";

/// A quota is used mostly at one node. Another node crashes and comes back.
const QUOTA: &str = "
duration = '7s'
settle = '6s'
[nodes]
count = 3
[network]
latency = '1ms'
[[limit]]
algorithm = 'fixed-window'
rate = '1000/d'
[[workload]]
rate = '100/s'
nodes = 'zipf'
[[event]]
at = '6s'
kind = 'crash'
node = 'n2'
for = '200ms'
";

#[test]
fn dividing_before_all_have_closed_is_caught() {
    let slow = "[[event]]\nat = '1s'\nkind = 'network'\nfrom = 'n4'\nto = 'n3'\nlatency = '400ms'\nfor = '2s'\n";
    caught::<DIVIDES_EARLY>(&format!("{JOIN}{slow}"), "strict", "ledger");
}

#[test]
fn pieces_taken_twice_are_caught() {
    caught::<TWICE>(JOIN, "bounded", "ledger");
}

#[test]
fn a_first_share_before_all_were_met_is_caught() {
    caught::<UNMET>(JOIN, "strict", "ledger");
}

#[test]
fn tokens_that_vanish_from_a_piece_are_caught() {
    let (calm, _) = QUOTA.split_once("[[event]]").expect("it has an event");
    caught::<EMPTY_PIECES>(calm, "strict", "nothing-lost");
}

#[test]
fn counts_taken_twice_are_caught() {
    caught::<DOUBLES>(QUOTA, "strict", "nothing-lost");
}

#[test]
fn counts_that_are_confirmed_but_not_taken_are_caught() {
    caught::<DEAF>(QUOTA, "strict", "nothing-lost");
    caught::<DEAF>(&QUOTA.replace("100/s", "400/s"), "strict", "promise");
}

#[test]
fn a_node_that_takes_old_grants_along_is_caught() {
    caught::<MUTE>(QUOTA, "strict", "forgotten");
}

#[test]
fn records_that_are_not_fetched_are_caught() {
    // the node that comes back has missed the last changes
    let changing = QUOTA.replace("settle = '6s'", "settle = '14s'\nchange_every = '50ms'").replace("200ms", "1s");
    caught::<NEVER_PULLS>(&changing, "strict", "same-records");
    caught::<PULLS_NO_LIMITS>(&changing, "strict", "same-records");
}
