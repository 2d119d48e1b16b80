//! Inputs that the program itself encodes. The mutations of binary formats start from them.

use spillgate_core::decision::LimitRef;
use spillgate_core::gossip::Pace;
use spillgate_core::limit::Limits;
use spillgate_core::members::first_run;
use spillgate_core::node::{Node, NodeConfig};
use spillgate_core::time::Nanos;
use spillgate_core::view::ReplicaId;
use spillgate_core::wire::saved::{Part, SavedKey, encode_part};
use spillgate_core::wire::{self, Counted, Describe, Header, Item, KeyItem, Used};

/// The inputs of each target.
pub fn all() -> [(&'static str, Vec<Vec<u8>>); 2] {
    [("message", messages()), ("part", parts())]
}

/// The key "k" of a limit, hashed as in the nodes of the targets.
fn key(limit: &str) -> [u8; 16] {
    let pace = Pace { interval: Nanos::SECOND, stale_after: Nanos::SECOND, forget_after: Nanos::SECOND };
    let replica = ReplicaId { node: "a".into(), incarnation: 7 };
    let config = NodeConfig { replica, hash_key: [7; 16], max_keys: 1, shards_max: 1, clustered: false, pace };
    Node::new(config, Limits::default()).key_id(LimitRef::Named(limit), "k").to_bytes()
}

fn describe(limit: &str, algorithm: u8) -> Describe {
    Describe {
        limit: limit.to_owned(),
        inline: false,
        algorithm,
        tokens: 100,
        period: 60_000_000_000,
        capacity: 100,
        accuracy: 1,
        overshoot_ppm: 50_000,
    }
}

const LIMITS: [(&str, u8); 5] = [("api", 0), ("leaky", 1), ("fixed", 2), ("sliding", 3), ("elsewhere", 0)];
const MINUTE: u64 = 1_700_000_000 / 60;

/// All kinds of content about a key.
fn abouts(algorithm: u8) -> Vec<KeyItem> {
    let counted = Counted { granted: 1020, refunded: 7, fresh: Some((20, 2)), missing: 18_000_000, stamp: 0 };
    let piece = KeyItem::Piece { share: 1 << 29, amount: 9_000_000, stamp: MINUTE, reset: 0, left: Some(1_000_000) };
    vec![
        KeyItem::Ask { demand: 12.5, share: 1 << 30, need: 5_000_000 },
        piece,
        KeyItem::Nothing { left: -3 },
        KeyItem::Gift(-2_000_000),
        KeyItem::Count(counted),
        KeyItem::Count(Counted { fresh: None, ..counted }),
        KeyItem::Reset(1_700_000_000_500),
        KeyItem::Refund { amount: 4_000_000, is_new: true, hops: 3 },
        KeyItem::Saved(used(algorithm)),
    ]
}

fn messages() -> Vec<Vec<u8>> {
    let (b, a) = (first_run(7), first_run(7));
    let header = Header { run: b, to: a, number: 1, taken: 1, at: 5, echo: (1, 1), wall: 1_700_000_000_000_000 };
    let run = |name: &str, number, ended| (name.to_owned(), number, ended, 9);
    let list = Item::List(vec![run("a", a, false), run("b", b, false)]);
    let said = Item::Said { has_share: true, untouched: vec![1 << 20; 128] };
    let rules = (0..).zip(LIMITS).map(|(n, (limit, algorithm))| Item::Rule(n, describe(limit, algorithm)));
    let keys = (0..).zip(LIMITS).flat_map(|(rule, (limit, algorithm))| {
        abouts(algorithm).into_iter().map(move |about| Item::Key { key: key(limit), rule, about })
    });
    let all: Vec<Item> = [list.clone(), said.clone()].into_iter().chain(rules).chain(keys.clone()).collect();
    let first: Vec<Item> = all[..7].to_vec();
    let encode = |words: &[Item]| {
        let mut bytes = Vec::new();
        words.iter().for_each(|word| wire::append(word, &mut bytes));
        wire::encode(&header, &bytes)
    };
    // the ends of the ranges, because mutations seldom set eight bytes at once
    let last = Item::List(vec![run("a", u64::MAX >> 2, true), run("c", u64::MAX, false), run("b", b, false)]);
    let mut messages = vec![wire::encode(&Header { number: 0, ..header }, &[]), encode(&all), encode(&[last, said])];
    messages.push(encode(&[list, Item::Room(vec![1 << 20; 120])]));
    messages.extend(keys.map(|word| encode(&[first.as_slice(), &[word]].concat())));
    messages
}

fn used(algorithm: u8) -> Used {
    if algorithm < 2 { Used::Bucket(12_000_000_000) } else { Used::Window(MINUTE, 20, 5) }
}

/// The ends of the ranges, each with its index in [`LIMITS`]. Mutations seldom set eight bytes at once.
const EDGES: [(usize, Used); 5] = [
    (0, Used::Bucket(u64::MAX)),
    (1, Used::Bucket(1)),
    (2, Used::Window(u64::MAX, 1 << 62, 0)),
    (3, Used::Window(0, 1, 1 << 62)),
    (4, Used::Bucket(0)),
];

fn replicas() -> Vec<(String, u64)> {
    vec![("b".to_owned(), 7), ("a".to_owned(), 7), ("c".to_owned(), 3)]
}

fn parts() -> Vec<Vec<u8>> {
    let saved = |rule: u16, (limit, algorithm): (&str, u8)| SavedKey {
        key: key(limit),
        rule,
        used: used(algorithm),
        counts: vec![(0, 1020, 7), (1, 50, 1), (2, 9, 1)],
        unheard: 3,
    };
    let part = |keys| Part {
        wall: 1_699_999_999_000_000_000,
        replicas: replicas(),
        rules: LIMITS.map(|(limit, algorithm)| describe(limit, algorithm)).to_vec(),
        keys,
    };
    let keys: Vec<SavedKey> = (0..).zip(LIMITS).map(|(rule, limit)| saved(rule, limit)).collect();
    let mut parts = vec![encode_part(&part(vec![])), encode_part(&part(keys.clone()))];
    parts.push(encode_part(&part(EDGES.map(|(i, used)| SavedKey { used, ..keys[i].clone() }).to_vec())));
    parts.extend(keys.into_iter().map(|key| encode_part(&part(vec![key]))));
    parts
}
