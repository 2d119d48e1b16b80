//! Tests that an excuse for one key or one fault hides no other overshoot.

use super::broken::{Broken, Mutation};
use super::{scenario, violations};
use crate::checker::all;
use crate::run::{Options, run_prepared};

/// Whether `promise` finds an overshoot if the nodes refill at `rate`, although the limit is 100/s. The load rises
/// after twelve seconds. The scenario also has these lines for the `nodes`, and `more` after those of the limit.
fn is_found(rate: &str, nodes: &str, more: &str) -> bool {
    let text = format!(
        "duration = '14s'\n[nodes]\ncount = 3\n{nodes}\n[[limit]]\nname = 'api'\nrate = '100/s'\nburst = 100\n{more}\n\
         [[workload]]\nlimit = 'api'\nrate = '30/s'\nshape = 'flash'\nsurge_at = '12s'\nsurge_for = '2s'\nsurge_factor = 10"
    );
    let promised = scenario(&text);
    let nodes = Broken::with(Mutation::Sound, "strict", &scenario(&text.replace("100/s", rate)));

    let options = Options { checkers: all(&promised, "strict"), observers: Vec::new() };
    let found = run_prepared(nodes, "strict", &promised, 1, options).violations;
    found.iter().any(|violation| violation.checker == "promise")
}

fn assert_fast_refill_is_found(nodes: &str, more: &str) {
    assert!(!is_found("100/s", nodes, more), "sound nodes are blamed");
    assert!(is_found("140/s", nodes, more));
}

const PARTITION: &str = "[[event]]\nat = '1s'\nkind = 'partition'\nsides = [['n1'], ['n2'], ['n3']]\nfor = '4s'";

#[test]
fn evictions_of_other_keys_excuse_nothing() {
    let flood = "[[limit]]\nname = 'flood'\nrate = '30/d'\n[[workload]]\nlimit = 'flood'\nrate = '50/s'\nkeys = 500";
    assert_fast_refill_is_found("max_keys = 64", flood);
}

#[test]
fn a_split_excuses_nothing_after_the_recovery() {
    assert_fast_refill_is_found("forget_after = '2s'", PARTITION);
}

#[test]
fn a_dead_peer_excuses_nothing_after_its_return() {
    assert_fast_refill_is_found("", &format!("on_partition = 'continue'\n{PARTITION}"));
}

#[test]
fn the_fallback_excuses_nothing_after_the_recovery() {
    assert_fast_refill_is_found("", &format!("[redis]\nmode = 'fallback'\n{PARTITION}"));
}

#[test]
fn a_switch_to_redis_that_loses_the_count_is_found() {
    let text = "duration = '8s'\n[nodes]\ncount = 2\n[redis]\nmode = 'fallback'\n[[limit]]\nrate = '500/d'\n\
                [[workload]]\nrate = '100/s'\n[[event]]\nat = '4s'\nkind = 'crash'\nnode = 'n2'";
    assert_eq!(violations(Mutation::Sound, text, "strict"), []);
    assert!(violations(Mutation::HandsNothingOver, text, "strict").iter().any(|found| found.checker == "promise"));
}
