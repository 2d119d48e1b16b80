use super::*;
use crate::model::time::Nanos;

const SETTINGS: Subject<'_> = subject(Kind::Settings, "api", "k");

fn at(millis: u64) -> Now {
    Now::at(Nanos::from_millis(millis))
}

fn content(plan: &str) -> Vec<u8> {
    encode(&Content { plan: Some(plan.to_owned()), ..Content::default() })
}

/// Sets the plan at that millisecond, and cancels the scheduled change.
fn set(records: &Records, plan: &str, ends: Option<u64>, millis: u64) {
    let settings = records.make(SETTINGS, content(plan), ends, at(millis));
    records.merge(records.schedule(settings, None, at(millis)), at(millis));
}

/// Schedules a plan `from` a millisecond, and leaves the settings alone.
fn schedule(records: &Records, plan: &str, from: u64, millis: u64) {
    let known = records.get(SETTINGS, at(millis)).expect("settings");
    let same = records.narrow(&records.make(SETTINGS, known.content, known.ends, at(millis)), &[]);
    records.merge(records.schedule(same, Some((from, content(plan))), at(millis)), at(millis));
}

fn make_due_change(records: &Records, millis: u64) {
    records.merge(Vec::from_iter(records.with_due_change("api", "k", at(millis))), at(millis));
    records.finish(&records.due(usize::MAX, at(millis)));
}

fn plan(records: &Records, millis: u64) -> Option<String> {
    decode::<Content>(&records.get(SETTINGS, at(millis))?.content).ok()?.plan
}

fn pull(records: &Records, peer: &Records, millis: u64) {
    records.merge(peer.chunks().flatten().collect(), at(millis));
}

/// Two nodes whose key has the plan `pro`, and is to get `free` at 5000.
fn two_nodes() -> [Records; 2] {
    let nodes = [Records::default(), Records::default()];
    set(&nodes[0], "pro", None, 1000);
    schedule(&nodes[0], "free", 5000, 2000);
    pull(&nodes[1], &nodes[0], 2000);
    nodes
}

/// Lets the nodes meet, and returns the plan on which they agree.
fn agreed_plan([one, other]: &[Records; 2], millis: u64) -> Option<String> {
    for _ in 0..2 {
        pull(one, other, millis);
        pull(other, one, millis);
    }
    assert_eq!(one.digest(), other.digest());
    plan(one, millis)
}

#[test]
fn a_due_change_applies_before_it_is_written_and_all_nodes_write_the_same() {
    let [one, other] = two_nodes();
    assert_eq!([4999, 5000].map(|millis| plan(&one, millis).expect("a plan")), ["pro", "free"]);

    make_due_change(&one, 5010);
    make_due_change(&other, 9000);
    assert_eq!((plan(&one, 5010).as_deref(), one.digest()), (Some("free"), other.digest()));
    assert_eq!(one.with_due_change("api", "k", at(9000)), None);
}

#[test]
fn a_new_plan_wins_over_the_change_that_a_cut_off_node_has_made_later() {
    let nodes = two_nodes();
    set(&nodes[0], "gold", None, 3000);
    make_due_change(&nodes[1], 5000);
    assert_eq!(agreed_plan(&nodes, 6000).as_deref(), Some("gold"));
}

#[test]
fn a_postponed_change_is_undone_at_a_node_that_was_cut_off() {
    let nodes = two_nodes();
    schedule(&nodes[0], "free", 9000, 3000);
    make_due_change(&nodes[1], 5000);
    assert_eq!(agreed_plan(&nodes, 6000).as_deref(), Some("pro"));
    assert_eq!(plan(&nodes[1], 9000).as_deref(), Some("free"));
}

#[test]
fn a_new_plan_cancels_the_change_even_if_its_clock_is_behind() {
    let [one, _] = two_nodes();
    set(&one, "gold", None, 1500);
    assert_eq!(plan(&one, 6000).as_deref(), Some("gold"));
}

#[test]
fn a_plan_from_a_node_that_knows_no_scheduled_changes_cancels_one() {
    let [one, _] = two_nodes();
    one.merge(vec![Records::default().make(SETTINGS, content("gold"), None, at(3000))], at(3000));
    assert_eq!((one.scheduled("api", "k", at(3000)), plan(&one, 6000).as_deref()), (None, Some("gold")));

    one.delete_if_cancelled("api", "k", at(6000));
    assert_eq!(one.last_scheduled("api", "k"), None);
}

#[test]
fn a_stored_expiry_keeps_its_time_and_the_change_follows() {
    let records = Records::default();
    set(&records, "pro", Some(3000), 1000);
    schedule(&records, "gold", 5000, 2000);

    let plans = [2999, 3000, 5000].map(|millis| plan(&records, millis));
    assert_eq!(plans, [Some("pro".to_owned()), None, Some("gold".to_owned())]);
}

#[test]
fn the_settings_of_a_peer_whose_clock_is_ahead_wait_for_the_own_clock() {
    let [one, other] = two_nodes();
    make_due_change(&other, 5000);
    pull(&one, &other, 4990);
    assert_eq!(plan(&one, 4990).as_deref(), Some("pro"));
}
