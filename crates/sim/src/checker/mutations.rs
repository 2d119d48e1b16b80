//! Tests that the checkers catch a core that lacks one of its rules. The core can't switch its rules off. So each test
//! changes the messages that reach the core, to make it act as if the rule were missing.

use std::collections::BTreeMap;

use spillgate_core::catalog::describe;
use spillgate_core::decision::{Decision, LimitRef};
use spillgate_core::limit::Rule;
use spillgate_core::members::{List, first_run};
use spillgate_core::node::{Node, Outbox, Slice};
use spillgate_core::share::{Share, WHOLE, part_of};
use spillgate_core::time::Nanos;
use spillgate_core::untouched::kind;
use spillgate_core::view::ReplicaId;
use spillgate_core::wire::{self, Counted, Header, Item, KeyItem};

use super::{Violation, all};
use crate::observe::{Fault, Request};
use crate::run::{Options, run_with};
use crate::scenario::{Endpoint, Scenario};
use crate::strategy::Strategy;
use crate::strategy::spillgate::{PeerMessage, Spillgate};
use crate::world::World;

/// Nothing is broken, for comparison.
const SOUND: u8 = 0;
/// A joining node takes its share before the third node has confirmed the new list.
const GROWS_EARLY: u8 = 1;
/// A node confirms the new list, but does not shrink its share yet.
const SHRINKS_LATE: u8 = 2;
/// A node accepts pieces that were cut under another list.
const ANY_LIST: u8 = 3;
/// A node accepts each piece twice.
const TWICE: u8 = 4;
/// A node accepts a gift although its share has grown without it.
const LATE_GIFTS: u8 = 5;
/// A node takes its first share before it has met all others.
const UNMET: u8 = 6;
/// A node adds the counters that it receives to those that it knows.
const ADDS: u8 = 7;

/// A number for the scenario's rule that no link uses for it.
const RULE: u16 = 999;

/// The node that joins, and the node that is paused.
const JOINER: Endpoint = 3;
const SILENT: Endpoint = 2;

/// Spillgate without one of its rules.
struct Broken<const HOW: u8> {
    sound: Spillgate,
    /// The shares that nodes keep although they should give them up.
    kept: BTreeMap<Endpoint, Share>,
    /// How many messages were invented.
    invented: u64,
}

impl<const HOW: u8> Broken<HOW> {
    fn node(&self, at: Endpoint) -> &Node {
        self.sound.node(at).expect("it runs")
    }

    /// Pretends that the third node confirms the list of the joining node.
    fn invent(&mut self, world: &mut World<'_, PeerMessage>) {
        let (list, to) = self.node(JOINER).members();
        let mut items = Vec::new();
        wire::append(&Item::List(told(&list)), &mut items);
        wire::append(&Item::Said { has_share: true, untouched: Vec::new() }, &mut items);
        self.invented += 1;
        let header = Header { run: first_run(1), to, number: self.invented, ..Header::default() };
        self.sound.deliver(world, SILENT, JOINER, &(1, wire::encode(&header, &items).into()));
    }

    /// What the node holds of the scenario's key.
    fn slice(&self, world: &World<'_, PeerMessage>, at: Endpoint) -> Slice {
        let (limit, key) = (world.scenario().limits[0].name(), world.scenario().keys.text(0));
        self.node(at).slice(LimitRef::Named(limit), key, world.clock(at)).expect("the limit is there")
    }

    /// Changes the items of a message to `to` so that the node acts without the rule.
    fn tamper(&mut self, world: &World<'_, PeerMessage>, to: Endpoint, items: Vec<Item>) -> Vec<Item> {
        let (list, _) = self.node(to).members();
        let says_own = || [Item::List(told(&list)), Item::Said { has_share: true, untouched: Vec::new() }];
        let gives = items.iter().any(|item| matches!(item, Item::Key { about: KeyItem::Piece { .. }, .. }));
        let limits = self.node(to).limits();
        let rule = limits.find(world.scenario().limits[0].name()).expect("the limit is there").rule();
        let about = |about| {
            let key = self.node(to).key_id(LimitRef::Named(rule.limit()), world.scenario().keys.text(0)).to_bytes();
            [Item::Rule(RULE, describe(rule)), Item::Key { key, rule: RULE, about }]
        };
        match HOW {
            ANY_LIST if gives => says_own().into_iter().take(1).chain(items).collect(),
            SHRINKS_LATE => {
                // a piece counts only once its sender has the same list
                let confirms = items.iter().any(|item| matches!(item, Item::Said { .. }));
                let share = self.kept.get(&to).copied().filter(|_| confirms).unwrap_or(0);
                let amount = part_of(rule.whole(), share);
                let kept = about(KeyItem::Piece { share, amount, stamp: 0, reset: 0, left: Some(0) });
                items.into_iter().chain(kept.into_iter().filter(|_| share > 0)).collect()
            }
            TWICE => {
                let pieces = items.iter().filter(|item| matches!(item, Item::Key { about: KeyItem::Piece { .. }, .. }));
                let pieces: Vec<Item> = pieces.cloned().collect();
                items.into_iter().chain(pieces).collect()
            }
            LATE_GIFTS => {
                // a node that leaves counts until the others have its share
                let has_grown = usize::from(self.node(to).standing().members) < world.nodes();
                let refund = about(KeyItem::Refund { amount: given(rule, &items), is_new: true, hops: 0 });
                items.into_iter().chain(refund.into_iter().filter(|_| has_grown)).collect()
            }
            ADDS => items.into_iter().map(one_more).collect(),
            _ => items,
        }
    }
}

/// A list of members as messages carry it.
fn told(list: &List) -> Vec<(String, u64, bool, u64)> {
    list.entries(Nanos::ZERO).map(|(name, run, _)| (name.to_string(), run.number, run.ended, 0)).collect()
}

/// The tokens that arrive together with a list.
fn given(rule: &Rule, items: &[Item]) -> i64 {
    let given = items.iter().map(|item| match item {
        Item::Said { untouched, .. } => part_of(rule.whole(), untouched.get(kind(rule)).copied().unwrap_or(0)),
        Item::Key { about: KeyItem::Gift(tokens), .. } => *tokens,
        _ => 0,
    });
    given.sum::<i64>().max(0)
}

fn one_more(item: Item) -> Item {
    match item {
        Item::Key { key, rule, about: KeyItem::Count(counted) } => {
            let counted = Counted { granted: counted.granted + 1, ..counted };
            Item::Key { key, rule, about: KeyItem::Count(counted) }
        }
        item => item,
    }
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
        Self { sound: Spillgate::new(name, scenario), kept: BTreeMap::new(), invented: 0 }
    }

    fn arrival(&mut self, world: &mut World<'_, PeerMessage>, request: &Request) {
        self.sound.arrival(world, request);
    }

    fn deliver(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        from: Endpoint,
        to: Endpoint,
        (run, bytes): &PeerMessage,
    ) {
        let (header, items) = wire::decode(bytes).expect("the core's own messages are well-formed");
        let items: Vec<Item> = items.map(|item| item.expect("and so are its items")).collect();
        if items.is_empty() {
            return self.sound.deliver(world, from, to, &(*run, bytes.clone()));
        }
        if (HOW, from, to) == (GROWS_EARLY, 0, JOINER) {
            self.invent(world);
        }
        let (before, members) = (self.slice(world, to).share, self.node(to).members().0);
        let mut encoded = Vec::new();
        self.tamper(world, to, items).iter().for_each(|item| wire::append(item, &mut encoded));
        self.sound.deliver(world, from, to, &(*run, wire::encode(&header, &encoded).into()));
        let after = self.slice(world, to).share;
        if self.kept.get(&to).is_some_and(|kept| after >= before + kept) {
            self.kept.remove(&to);
        } else if after < before && self.node(to).members().0.members().count() > members.members().count() {
            self.kept.insert(to, before - after);
        }
    }

    fn timer(&mut self, world: &mut World<'_, PeerMessage>, node: Endpoint, token: u64) {
        self.sound.timer(world, node, token);
    }

    fn fault(&mut self, world: &mut World<'_, PeerMessage>, fault: Fault) {
        if let (Fault::PeerUp { node, peer: JOINER, .. }, SHRINKS_LATE) = (fault, HOW) {
            let share = self.slice(world, node).share;
            self.kept.entry(node).or_insert(share.saturating_sub(WHOLE / 4));
        }
        self.sound.fault(world, fault);
        if let (Fault::Up(node), UNMET) = (fault, HOW) {
            self.node(node).set_meeting(false, world.clock(node), &mut Nobody);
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

/// A node joins while another is paused.
const STILL: &str = "
duration = '4s'
[nodes]
count = 3
join_timeout = '500ms'
[[limit]]
rate = '1000/s'
[[workload]]
load = 0.9
[[event]]
at = '900ms'
kind = 'pause'
node = 'n3'
for = '2s'
[[event]]
at = '1s'
kind = 'join'
node = 'n4'
";

#[test]
fn growing_before_all_have_said_the_list_is_caught() {
    caught::<GROWS_EARLY>(STILL, "strict", "ledger");
}

#[test]
fn shrinking_late_is_caught() {
    caught::<SHRINKS_LATE>(JOIN, "strict", "ledger");
}

#[test]
fn pieces_that_count_under_another_list_are_caught() {
    let slow = JOIN.replace("['20ms', '60ms']", "['60ms', '120ms']");
    caught::<ANY_LIST>(&slow, "strict", "ledger");
}

#[test]
fn pieces_taken_twice_are_caught() {
    caught::<TWICE>(JOIN, "bounded", "ledger");
}

#[test]
fn a_first_share_before_all_were_met_is_caught() {
    caught::<UNMET>(JOIN, "strict", "ledger");
}

/// One node leaves with a third of the tokens, and is paused before it can hand them over. The gift arrives when all
/// slices have filled up and been emptied again.
const LEAVE: &str = "
duration = '4s'
[nodes]
count = 3
[network]
latency = '10ms'
[[event]]
at = '1005ms'
kind = 'pause'
node = 'n1'
for = '1500ms'
[[limit]]
rate = '100/s'
[[workload]]
rate = '1/s'
shape = 'flash'
surge_at = '2400ms'
surge_for = '1s'
surge_factor = 2000
[[event]]
at = '1s'
kind = 'leave'
node = 'n1'
";

#[test]
fn gifts_that_come_late_and_count_are_caught() {
    caught::<LATE_GIFTS>(LEAVE, "strict", "promise");
}

const PLAIN: &str = "
duration = '3s'
[[limit]]
rate = '1000/s'
[[workload]]
load = 1.5
";

#[test]
fn a_merge_that_adds_is_caught() {
    caught::<ADDS>(PLAIN, "bounded", "counters-grow");
}
