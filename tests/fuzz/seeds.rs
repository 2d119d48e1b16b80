//! Inputs that the binary itself encodes. The mutations of binary formats start from them.

use spillgate_core::decision::LimitRef;
use spillgate_core::internals::algorithm::WindowSpan;
use spillgate_core::internals::amount::Amount;
use spillgate_core::internals::crdt::{Cell, CellUpdate, Counted, Lineage, Progress, RunId, RunIndex};
use spillgate_core::internals::membership::{Listed, Listing, MemberStatus, Run, RunState, Stage, TableId, first_run};
use spillgate_core::internals::stored::{SnapshotPart, UsagePart, schema};
use spillgate_core::internals::wire::{
    self, Copied, CopyHead, Header, Item, KeyItem, Piece, Reading, Refund, Reports, Used, WireRule,
};
use spillgate_core::lease::{Booking, Bookings, End, LeaseId, LeaseState, Want};
use spillgate_core::time::{Nanos, Now};
use spillgate_daemon::storage::Identity;
use spillgate_daemon::storage::usage::UsageLog;

use crate::targets::node;

/// The inputs of each target.
pub fn all() -> [(&'static str, Vec<Vec<u8>>); 4] {
    [("message", messages()), ("part", parts()), ("usage", usage_parts()), ("log", vec![log()])]
}

/// The key "k" of a limit, hashed as in the nodes of the targets.
fn key(limit: &str) -> [u8; 16] {
    node().key_id(LimitRef::Named(limit), "k").to_bytes()
}

fn describe(limit: &str, algorithm: u8) -> WireRule {
    WireRule {
        limit: limit.to_owned(),
        inline: false,
        algorithm,
        tokens: 100,
        period: 60_000_000_000,
        capacity: 100,
        accuracy: 1,
        overshoot_ppm: 50_000,
        calendar: None,
    }
}

const LIMITS: [(&str, u8); 6] =
    [("api", 0), ("leaky", 1), ("fixed", 2), ("sliding", 3), ("elsewhere", 0), ("counter", 4)];
const MINUTE: u64 = 1_700_000_000 / 60;

/// All kinds of content about a key.
fn abouts(algorithm: u8) -> Vec<KeyItem> {
    let running = WindowSpan::ending_in(30_000, Now::at(Nanos::from_secs(1_700_000_000)));
    let (part, tokens) = ([0, 0, MINUTE, MINUTE, running.0][usize::from(algorithm)], Amount::tokens);
    let counted = Counted { granted: 1020, refunded: 7 };
    let cell = Cell { run: RunIndex(1), serial: 1, part, counted, report: 1, ..Cell::default() };
    let count =
        CellUpdate { cell, increase: Some(Counted { granted: 20, refunded: 2 }), missing: tokens(18), reset: 0 };
    let level = Reading { level: tokens(75), part, uses: vec![tokens(20), tokens(5)] };
    vec![
        KeyItem::Ask { demand: 12.5, share: 1 << 30, need: tokens(5) },
        KeyItem::Piece(Piece { share: 1 << 29, amount: tokens(9), stamp: MINUTE, reset: 0, left: Some(tokens(1)) }),
        KeyItem::Nothing { left: -tokens(3) },
        KeyItem::CellUpdate(count),
        KeyItem::CellUpdate(CellUpdate { cell: Cell { run: RunIndex(2), ..cell }, increase: None, ..count }),
        KeyItem::CellUpdate(CellUpdate { reset: 1_700_000_000_500, ..count }),
        KeyItem::Refund(Refund { unplaced: tokens(4), uncounted: 2, hops: 3 }),
        KeyItem::Copy(Copied { level, reset: Some((1_700_000_000_500, 900)), cells: vec![cell] }),
        KeyItem::Name(Box::new(wire::Name { text: "k".into(), named_at: 1, moves: Vec::new() })),
        KeyItem::Ended(wire::CopiedPeriod { part: MINUTE - 1, used: tokens(30), cells: vec![cell] }),
    ]
}

/// Leases that are held, settled, and booked twice, each with the nanoseconds for which it is remembered.
fn leases() -> [(LeaseState, u64); 3] {
    let held = LeaseState {
        id: LeaseId(1),
        key: "k".into(),
        holder: Some("worker".into()),
        run: run("c"),
        division: 1,
        cost: 9,
        is_counted: true,
        refunds_on_expiry: true,
        ttl: 60_000_000_000,
        granted: 1_700_000_000_000_000_000,
        part: MINUTE,
        window_end: u64::MAX,
        renewed: 0,
        end: None,
        bookings: Bookings::default(),
    };
    let settled = LeaseState { id: LeaseId(2), end: Some(End { at: 1, cost: Some(20) }), ..held.clone() };
    let of_runs = [1, 2].map(|run| Booking { run, counted: Counted::grant(11) }).to_vec();
    let bookings = Bookings { of_runs, ..Bookings::default() };
    [(held, 600_100_000_000), (settled.clone(), 1), (LeaseState { bookings, ..settled }, 600_000_000_000)]
}

fn run(node: &str) -> RunId {
    RunId { node: node.into(), number: first_run(7) }
}

/// The progress of a run that has ended.
fn digest() -> Vec<Progress> {
    vec![Progress { run: run("c"), complete: 3, highest: 4, forgotten_in: Some(60), is_folded: false }]
}

/// The status of the peer "b", whose list has the node "a" in that state.
fn status(cluster: u64, stage: Stage, state: RunState) -> Item {
    let listed = |node: &str, state| Listed { node: node.into(), run: Run { number: first_run(7), state }, age: 9 };
    let nodes = vec![listed("a", state), listed("b", RunState::Member), listed("c", RunState::Ended)];
    let (run, table) = (first_run(7), Some(TableId { cluster, members: 2 }));
    let (ended, ancestors) = (digest(), vec![(5, 6).into()]);
    let status = MemberStatus {
        run,
        table,
        stage,
        recount: 1,
        closing_timeout: 1000,
        ended,
        ancestors,
        ..MemberStatus::default()
    };
    Item::Status(Some(Listing { nodes, round: 0 }), Box::new(status))
}

fn message(items: &[Item]) -> Vec<u8> {
    let reports = Reports { run: first_run(7), stable: 0, confirmed: Some((first_run(7), 1)) };
    let (number, wall) = (u64::from(!items.is_empty()), 1_700_000_000_000_000);
    let mut bytes = Vec::new();
    items.iter().for_each(|item| wire::append_item(item, &mut bytes));
    wire::encode(&Header { number, taken: 1, is_probe: false, at: 5, echo: (1, 1), wall, reports }, &bytes)
}

fn messages() -> Vec<Vec<u8>> {
    let cluster = node().origin().expect("it has a table").lineage.cluster;
    let member = |stage| status(cluster, stage, RunState::Member);
    let rules = (0..).zip(LIMITS).map(|(n, (limit, algorithm))| Item::Rule(n, describe(limit, algorithm)));
    let runs =
        [Item::Hello(wire::Revision::CURRENT), Item::Run(RunIndex(1), run("b")), Item::Run(RunIndex(2), run("c"))];
    let names: Vec<Item> = runs.into_iter().chain(rules).collect();
    let keys = (0..).zip(LIMITS).flat_map(|(rule, (limit, algorithm))| {
        abouts(algorithm).into_iter().map(move |about| Item::Key { key: key(limit), rule, about })
    });
    let keys: Vec<Item> = keys.collect();

    let recount = [Stage::Prepared, Stage::Synced, Stage::Closed, Stage::Divided].map(member);
    let rest = [Item::Reported { run: RunIndex(1), after: 0, until: 1 }, Item::AskCopy(1)];
    let lineage = Lineage { cluster: 9, ancestors: vec![(5, 6).into()] };
    let head = CopyHead { attempt: 1, hash_key: [7; 16], lineage, digest: digest() };
    let copy = [status(9, Stage::Divided, RunState::Member), Item::BeginCopy(Box::new(head))];

    // the ends of the ranges, because mutations seldom set eight bytes at once
    let last = |number| Item::Run(RunIndex(1), RunId { number, ..run("b") });
    let mut messages = vec![
        message(&[]),
        message(&[&names[..], &recount, &keys, &rest].concat()),
        message(&[&names[..], &copy, &keys, &[Item::EndCopy]].concat()),
        message(&[member(Stage::Prepared), status(cluster, Stage::Divided, RunState::Silent)]),
        message(&[status(u64::MAX, Stage::Closed, RunState::Ended), last(u64::MAX >> 2), last(u64::MAX)]),
    ];
    messages.extend(keys.into_iter().map(|item| message(&[&names[..], &[member(Stage::Prepared), item]].concat())));

    for (limit, algorithm) in [("fixed", 2), ("sliding", 3), ("jobs", 6)] {
        let want = KeyItem::Want(Want { since: 1, cost: 2, need: Amount::tokens(2) });
        let abouts = leases().map(|(record, kept)| KeyItem::Lease(Box::new(record), kept)).into_iter().chain([want]);
        let items: Vec<Item> = abouts.map(|about| Item::Key { key: key(limit), rule: 9, about }).collect();
        messages.push(message(&[&names[..], &recount, &[Item::Rule(9, describe(limit, algorithm))], &items].concat()));
    }
    messages
}

fn used(algorithm: u8) -> Used {
    if algorithm < 2 { Used::Bucket(12_000_000_000) } else { Used::Window { number: MINUTE, current: 20, previous: 5 } }
}

/// The ends of the ranges, each with its index in [`LIMITS`]. Mutations seldom set eight bytes at once.
const EDGES: [(usize, Used); 6] = [
    (0, Used::Bucket(u64::MAX)),
    (1, Used::Bucket(1)),
    (2, Used::Window { number: u64::MAX, current: 1 << 62, previous: 0 }),
    (3, Used::Window { number: 0, current: 1, previous: 1 << 62 }),
    (4, Used::Bucket(0)),
    (5, Used::Window { number: u64::MAX, current: 1 << 62, previous: 0 }),
];

const SAVED: u64 = 1_699_999_999_000_000_000;

fn id(limit: &str) -> schema::Id {
    u128::from_le_bytes(key(limit)).into()
}

fn stored_runs() -> Vec<schema::Run> {
    [("b", 7), ("a", 7), ("c", 3)].map(|(node, number)| schema::Run { node: node.to_owned(), number }).to_vec()
}

fn stored_cell(run: u32) -> schema::Cell {
    schema::Cell { run, serial: 1, granted: 20, refunded: 1, report: 4, is_restored: false }
}

fn parts() -> Vec<Vec<u8>> {
    let saved = |rule: usize, used| schema::Key {
        id: id(LIMITS[rule].0),
        levels: vec![schema::Level::new(rule as u32, used, Some(schema::Lapse { millionths: 7, after: 9 }))],
        ..schema::Key::default()
    };
    let part = |keys| SnapshotPart {
        wall: SAVED,
        rules: LIMITS.map(|(limit, algorithm)| schema::Rule::new(describe(limit, algorithm), None)).to_vec(),
        keys,
        ..SnapshotPart::default()
    };
    let keys = Vec::from_iter(LIMITS.iter().enumerate().map(|(rule, (_, algorithm))| saved(rule, used(*algorithm))));
    let mut parts = vec![part(vec![]), part(keys.clone()), part(EDGES.map(|(rule, used)| saved(rule, used)).to_vec())];
    parts.extend(keys.iter().map(|key| part(vec![key.clone()])));

    let cells = vec![schema::UnsentCell { cell: stored_cell(1), part: 0, missing: 5 }];
    let unsent = schema::Key { unsent: vec![schema::UnsentCounts { rule: 0, reset: None, cells }], ..keys[0].clone() };
    let lineage = Some(schema::Lineage { cluster: 5, ancestors: Vec::new() });
    let members = vec!["a".to_owned(), "b".to_owned()];
    parts.push(SnapshotPart {
        round: 1,
        ends_round: true,
        runs: stored_runs(),
        lineage,
        members,
        ..part(vec![unsent])
    });

    for (limit, algorithm) in [("fixed", 2), ("jobs", 6)] {
        let leases = leases().map(|(record, kept)| schema::Lease::new(id(limit), 0, &record, kept)).to_vec();
        parts.push(SnapshotPart {
            rules: vec![schema::Rule::new(describe(limit, algorithm), None)],
            leases,
            ..part(vec![])
        });
    }
    parts.iter().map(SnapshotPart::to_bytes).collect()
}

fn usage_parts() -> Vec<Vec<u8>> {
    const MONTH: u64 = 646;
    let calendar = Some((1, "UTC".to_owned(), "1970-01-01T00:00".to_owned()));
    let monthly = WireRule { calendar, period: 31 * 86_400_000_000_000, ..describe("monthly", 5) };
    let rule = schema::Rule::new(monthly, Some(wire::WireSource { history: 2, ..Default::default() }));
    let stay =
        |part| schema::Stay { rule: 0, part, used: 40_000_000, excess: 0, cells: vec![stored_cell(0), stored_cell(2)] };
    let span = schema::Interval { start: SAVED - 9, end: SAVED };

    let plain = schema::Usage { hash: id("monthly"), text: "k".to_owned(), running: stay(MONTH), ..Default::default() };
    let with_all = schema::Usage {
        reset: Some(schema::Reset { mark: SAVED / 1_000_000, carrier: Some(1), report: 2 }),
        keeps_cells: true,
        ended: vec![stay(MONTH - 1)],
        moves: vec![schema::Move { at: 1, from: span, rule: 0, part: MONTH }],
        cancellations: vec![schema::Cancellation { period: span, stays: span, mark: 3, kept_until: SAVED }],
        ..plain.clone()
    };
    let progress = |run| schema::Progress { run, complete: 3, highest: 4, forgotten_in: None, is_folded: false };
    let part = |key| UsagePart {
        wall: SAVED,
        rules: vec![rule.clone()],
        runs: stored_runs(),
        removed: vec![id("api")],
        keys: vec![key],
        leases: leases().map(|(record, kept)| schema::Lease::new(id("monthly"), 0, &record, kept)).to_vec(),
        losses: vec![schema::Loss { limit: "monthly".to_owned(), tokens: 1, ends: span, ..Default::default() }],
        digest: Some(schema::Digest {
            progress: stored_runs().into_iter().map(progress).collect(),
            lacks_cells: false,
        }),
        final_until: SAVED,
    };
    [plain, with_all].map(|key| part(key).to_bytes()).to_vec()
}

fn log() -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let mut log = UsageLog::new(directory.path());
    log.begin_rewrite(&Identity::new("a", None, 1, &[1; 16])).unwrap();
    log.finish_rewrite().unwrap();
    log.append(&[b"one".to_vec(), b"two".to_vec()]).unwrap();
    std::fs::read(directory.path().join("spillgate.usage")).unwrap()
}
