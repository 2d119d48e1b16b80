//! Tests that each checker catches a fault in the nodes of a real run.

mod broken;
mod excuses;
mod redis;

use std::collections::BTreeSet;

use self::broken::Broken;
use self::broken::Mutation::{self, *};
use super::{Violation, all};
use crate::run::{Options, run_prepared};
use crate::scenario::Scenario;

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

/// A node restarts while it is cut off. It gets a third of the requests, and that is twice the limit.
const HELD: &str = "
duration = '3s'
[nodes]
count = 3
traffic = 'gateway'
[[limit]]
rate = '100/s'
[[workload]]
load = 6
[[workload]]
load = 0.1
keys = 50
[[event]]
at = '500ms'
kind = 'isolate'
node = 'n1'
for = '2s'
[[event]]
at = '600ms'
kind = 'crash'
node = 'n1'
for = '20ms'
";

/// Five nodes share four tokens, so some nodes have none of their own.
const SMALL: &str = "
duration = '1s'
settle = '4s'
[nodes]
count = 5
[[limit]]
rate = '4/s'
[[workload]]
load = 1
";

/// Clients ask for more leases than there are, most of them at one node.
const LEASES: &str = "
duration = '1s'
[[limit]]
concurrency = 9
[[workload]]
load = 3
lasts = '50ms'
nodes = 'zipf'
";

/// One of five nodes dies. Two others restart, so that only two still have a share.
const OUTAGE: &str = "
duration = '9s'
[nodes]
count = 5
[[limit]]
rate = '100/s'
[[workload]]
load = 0.5
[[event]]
at = '500ms'
kind = 'crash'
node = 'n5'
[[event]]
at = '1s'
kind = 'restart'
node = ['n3', 'n4']
for = '100ms'
";

/// One of three nodes dies, and a new machine replaces it. The key needs more than the shares of the others.
const REPLACEMENT: &str = "
duration = '10s'
[nodes]
count = 3
[[limit]]
algorithm = 'fixed-window'
rate = '1000/s'
on_partition = 'continue'
[[workload]]
load = 0.75
[[event]]
at = '500ms'
kind = 'crash'
node = 'n3'
[[event]]
at = '3s'
kind = 'join'
node = 'n4'
";

/// Customers use a metered limit whose periods end during the run. A node joins after some have ended.
const BILLS: &str = "
duration = '8s'
settle = '5s'
[[limit]]
rate = '10/s'
[[workload]]
load = 1
[billing]
actions = ['check', 'charge', 'refund', 'lease', 'name-plan']
[[event]]
at = '4s'
kind = 'join'
node = 'n4'
";

/// A mutation, a run that shows it, and the checker that must catch it.
struct Case {
    mutation: Mutation,
    text: String,
    strategy: &'static str,
    checker: &'static str,
    /// A part of the checker's finding.
    says: &'static str,
}

fn case(mutation: Mutation, text: &str, checker: &'static str, says: &'static str) -> Case {
    Case { mutation, text: text.to_owned(), strategy: "strict", checker, says }
}

fn cases() -> Vec<Case> {
    let slow = "[[event]]\nat = '1s'\nkind = 'network'\nfrom = 'n4'\nto = 'n3'\nlatency = '400ms'\nfor = '2s'\n";
    let (calm, _) = QUOTA.split_once("[[event]]").expect("it has an event");
    let used_up = QUOTA.replace("100/s", "400/s");
    // the node that comes back has missed the last changes
    let changing = QUOTA.replace("settle = '6s'", "settle = '14s'\nchange_every = '50ms'").replace("200ms", "1s");
    let borrowing = SMALL.replace("4/s", "100/s").replace("load = 1", "load = 1\nnodes = 'n1'");
    let crowded = calm.replace("count = 3", "max_keys = 16").replace("nodes = 'zipf'", "keys = 50");

    // the two nodes without a share are cut off together, and another node is paused every three seconds
    let cut = "[[event]]\nat = '2s'\nkind = 'partition'\nsides = [['n3', 'n4']]\n";
    let pauses = [3, 6, 9, 12].map(|at| format!("[[event]]\nat = '{at}s'\nkind = 'pause'\nnode = 'n1'\nfor = '1s'\n"));
    let restless = format!("{OUTAGE}{cut}{}", pauses.concat());
    let (dead, _) = OUTAGE.split_once("[[event]]\nat = '1s'").expect("it has the restart");
    let forgetting = dead.replace("count = 5", "count = 5\nforget_after = '2s'");

    vec![
        case(DividesEarly, &format!("{JOIN}{slow}"), "ledger", "add up to"),
        Case { strategy: "bounded", ..case(Twice, JOIN, "ledger", "add up to") },
        case(Unmet, JOIN, "ledger", ""),
        case(EmptyPieces, calm, "nothing-lost", "the slices hold"),
        case(Doubles, QUOTA, "nothing-lost", "a node's level is"),
        case(Deaf, QUOTA, "nothing-lost", "the levels are"),
        case(Deaf, &used_up, "promise", "exceeded"),
        case(Deaf, &used_up, "live-bound", "the nodes state at most"),
        case(Mute, QUOTA, "forgotten", "died with n2"),
        case(NeverPulls, &changing, "same-records", "differ"),
        case(PullsNoLimits, &changing, "same-records", "differ"),
        case(DropsReturns, &borrowing, "agreement", "has not got back"),
        case(Stingy, SMALL, "not-for-good", "denies a request"),
        case(Stingy, &SMALL.replace("load = 1", "load = 5\nkeys = 50\nburst = 3"), "within-limit", "asked for only"),
        case(SeesNoDeath, REPLACEMENT, "within-limit", "(partition)"),
        case(TakesOverAlone, REPLACEMENT, "ledger", "add up to"),
        case(Hoards, &crowded, "memory", "16 are allowed"),
        case(Twice, LEASES, "holders", "9 may be"),
        case(TrustsGuests, &restless, "available", "without a share in its reach"),
        case(TrustsGuests, OUTAGE, "available", "less than half"),
        case(SaysNo, &JOIN.replace("count = 3", "count = 3\ntraffic = 'running'"), "own-trouble", "n4 has no share"),
        case(AllowsAll, HELD, "provisional", "allows more than the limit"),
        case(DeniesAll, HELD, "provisional", "denies a key that has its tokens"),
        case(Doubles, BILLS, "bills", "no sum of grants"),
        case(Deaf, BILLS, "bills", "in no row"),
        case(CopiesNoEndedPeriods, BILLS, "bills", "n4 lists grant"),
        case(Nameless, BILLS, "bills", "in no row"),
        case(CountsNoRefunds, BILLS, "bills", "although it was refunded"),
        case(NeverForgets, &forgetting, "available", "reaches 80 %"),
    ]
}

fn scenario(text: &str) -> Scenario {
    Scenario::parse("mutation", text, &|_| Err("no such file".into())).expect("a scenario")
}

fn violations(mutation: Mutation, text: &str, strategy: &'static str) -> Vec<Violation> {
    violations_of_seed(mutation, text, strategy, 1)
}

fn violations_of_seed(mutation: Mutation, text: &str, strategy: &'static str, seed: u64) -> Vec<Violation> {
    let scenario = scenario(text);
    let options = Options { checkers: all(&scenario, strategy), observers: Vec::new() };
    run_prepared(Broken::with(mutation, strategy, &scenario), strategy, &scenario, seed, options).violations
}

#[test]
fn each_mutation_is_caught_and_sound_nodes_are_not_blamed() {
    let mut wrong = Vec::new();
    for Case { mutation, text, strategy, checker, says } in cases() {
        let sound = violations(Sound, &text, strategy);
        let found = violations(mutation, &text, strategy);
        wrong.extend(
            sound.iter().map(|violation| format!("sound nodes are blamed in the run for {mutation:?}: {violation}")),
        );
        let replay = format!("spillgate simulate simulations/mutation.toml --strategy {strategy} --seed 1");
        if !found.iter().any(|v| v.checker == checker && v.what.contains(says) && v.seed == 1 && v.replay == replay) {
            wrong.push(format!("{checker} does not say {says:?} of {mutation:?}: {found:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn each_checker_has_a_mutation() {
    let scenarios = [QUOTA, LEASES, BILLS, HELD].map(scenario);
    let checkers = scenarios.iter().flat_map(|scenario| all(scenario, "strict")).map(|checker| checker.name());
    let with_mutation: BTreeSet<_> = cases().iter().map(|case| case.checker).collect();
    assert_eq!(checkers.collect::<BTreeSet<_>>(), with_mutation);
}
