use proptest::collection::vec;
use proptest::prelude::*;

use super::message::{Label, Message};
use super::*;
use crate::model::time::{Instant, Nanos};

const DAY: u64 = 86_400_000;

fn at(millis: u64) -> Now {
    Now::at(Nanos::from_millis(millis))
}

fn of(kind: Kind, key: &str) -> Subject<'_> {
    Subject { kind, limit: "api", key }
}

/// Merges a valid record, and returns whether it has changed the store.
fn is_update(records: &Records, record: &Record, now: Now) -> bool {
    records.merge_one(&mut record.clone(), now).expect("a valid record") != Effect::None
}

fn set(records: &Records, subject: Subject<'_>, ends: Option<u64>, now: Now) -> Record {
    let record = records.make(subject, subject.key.into(), ends, now);
    records.merge_one(&mut record.clone(), now).expect("a valid record");
    record
}

fn limit(records: &Records, name: &str, text: Option<&str>, now: Now) -> Result<Record, LimitsFull> {
    let change = LimitChange { name: name.into(), limit: text.map(Into::into), ..LimitChange::default() };
    let record = records.prepare_limit(change, now)?.record();
    assert!(is_update(records, &record, now));
    Ok(record)
}

/// Collects the messages that an exchange sends, with their receivers.
fn into(sent: &mut Vec<(Option<u8>, Vec<u8>)>) -> impl FnMut(Option<&u8>, Vec<u8>) -> bool {
    |to, bytes| {
        sent.push((to.copied(), bytes));
        true
    }
}

/// The responses of a running peer.
fn respond(records: &Records, requests: Vec<(Option<u8>, Vec<u8>)>) -> Vec<Vec<u8>> {
    let peer = Exchange::new(1);
    peer.note_started();
    let mut responses = Vec::new();
    for (_, request) in requests {
        peer.receive(records, &0, &request, Instant::START, |_| Merged::default(), into(&mut responses));
    }
    responses.into_iter().map(|(_, response)| response).collect()
}

/// Lets `to` start and pull from `from`, whose responses pass through `carry`. Returns the number of round trips, and of
/// records that `to` has received.
fn pull_through(
    to: &Records,
    from: &Records,
    mut carry: impl FnMut(Vec<Vec<u8>>) -> Vec<Vec<u8>>,
    mut now: Now,
) -> (usize, usize) {
    let joiner = Exchange::new(0);
    let mut requests = Vec::new();
    let mut received = 0;
    joiner.peer_up(to, &1, now.at, into(&mut requests));
    for trips in 1..1000 {
        for response in carry(respond(from, std::mem::take(&mut requests))) {
            let merge = |records: Vec<Record>| {
                received += records.len();
                to.merge(records, now)
            };
            let (merged, pulled) = joiner.receive(to, &1, &response, now.at, merge, into(&mut requests));
            assert_eq!(merged.rejected, None);
            if pulled == Some(PulledFrom::Running) {
                return (trips, received);
            }
        }
        if requests.is_empty() {
            now.at = now.at.plus(PULL_TIMEOUT);
            joiner.tick(to, now.at, into(&mut requests));
        }
    }
    unreachable!("the pull does not finish")
}

fn pull(to: &Records, from: &Records, now: Now) -> (usize, usize) {
    pull_through(to, from, std::convert::identity, now)
}

fn customers(count: usize) -> Records {
    let records = Records::default();
    (0..count).for_each(|n| _ = set(&records, of(Kind::Settings, &format!("customer-{n:020}")), None, at(DAY)));
    records
}

#[test]
fn a_pull_takes_few_round_trips_and_has_only_the_buckets_that_differ() {
    let a = customers(200_000);
    let b = Records::default();
    assert_eq!(pull(&b, &a, at(DAY)), (3, 200_000));
    assert_eq!((b.counts(), pull(&b, &a, at(DAY))), (a.counts(), (1, 0)));
    set(&a, of(Kind::Settings, "new"), None, at(DAY));
    assert!((1..300).contains(&pull(&b, &a, at(DAY)).1) && a.digest() == b.digest());
}

#[test]
fn a_change_wins_over_what_it_replaces_although_the_clock_is_behind() {
    let (records, subject) = (Records::default(), of(Kind::Settings, "k"));
    let first = set(&records, subject, None, at(2 * DAY));
    set(&records, subject, Some(0), at(DAY));
    assert_eq!((is_update(&records, &first, at(DAY)), records.get(subject, at(DAY))), (false, None));
}

#[test]
fn a_lifted_ban_is_remembered_until_it_would_have_ended() {
    let (records, subject) = (Records::default(), of(Kind::Ban, "k"));
    let ban = set(&records, subject, Some(3 * DAY), at(DAY));
    set(&records, subject, Some(0), at(DAY));
    records.expire(at(3 * DAY - 1));
    assert!(!is_update(&records, &ban, at(3 * DAY - 1)));
    records.expire(at(3 * DAY));
    assert_eq!(
        (is_update(&records, &ban, at(3 * DAY)), records.counts(), records.digest()),
        (false, Counts::default(), 0)
    );
}

#[test]
fn settings_end_on_time_and_are_forgotten_later() {
    let records = Records::default();
    (0..500).for_each(|n| _ = set(&records, of(Kind::Settings, &n.to_string()), Some(2 * DAY), at(DAY)));
    assert_eq!((records.expire(at(2 * DAY - 1)).len(), records.counts().settings), (0, 500));
    assert_eq!(records.get(of(Kind::Settings, "7"), at(2 * DAY)), None);
    assert_eq!(records.expire(at(2 * DAY)).len(), 500);
    assert_eq!(records.counts(), Counts { settings: 0, bans: 0, records: 500 });
    assert_eq!((records.expire(at(401 * DAY)).len(), records.counts().records), (0, 500));
    assert_eq!((records.expire(at(402 * DAY)).len(), records.counts().records), (0, 0));
}

#[test]
fn a_ban_counts_after_the_clock_was_set_back() {
    let (records, subject) = (Records::default(), of(Kind::Ban, "k"));
    set(&records, subject, Some(2 * DAY), at(DAY));
    records.expire(at(400 * DAY));
    set(&records, subject, Some(3 * DAY), at(2 * DAY));
    assert_eq!((records.counts().bans, records.expire(at(3 * DAY)).len(), records.counts().bans), (1, 1, 0));
}

#[test]
fn a_list_is_ordered_and_leaves_out_what_does_not_apply() {
    let (records, now) = (Records::default(), at(DAY));
    for n in 0..3000 {
        set(&records, of(Kind::Settings, &format!("{n:04}")), (n % 2 == 1).then_some(0), now);
    }
    set(&records, Subject { kind: Kind::Settings, limit: "api2", key: "0" }, None, now);
    let listed = records.list(of(Kind::Settings, "0998"), |subject| subject.limit == "api", now);
    let keys: Vec<_> = listed.filter_map(|record| Some(record.subject()?.key.to_owned())).collect();
    assert_eq!(keys, (500..1500).map(|n| format!("{:04}", 2 * n)).collect::<Vec<_>>());
}

#[test]
fn a_trial_ends_on_time_while_bans_end_in_every_bucket() {
    let records = Records::default();
    (0..20_000).for_each(|n| _ = set(&records, of(Kind::Ban, &n.to_string()), Some(DAY + 1 + n / 2000), at(DAY)));
    (0..500).for_each(|n| _ = set(&records, of(Kind::Settings, &n.to_string()), Some(DAY + 5), at(DAY)));
    for millis in 1..=10 {
        records.expire(at(DAY + millis));
        let Counts { settings, bans, .. } = records.counts();
        assert_eq!((settings, bans as u64), (if millis < 5 { 500 } else { 0 }, 20_000 - 2000 * millis));
    }
}

#[test]
fn a_backlog_of_expiries_starves_no_bucket() {
    let (records, flood) = (Records::default(), 2 * EXPIRED_PER_CALL as u64);
    (0..3 * flood).for_each(|n| _ = set(&records, of(Kind::Ban, &n.to_string()), Some(DAY + 1 + n / flood), at(DAY)));
    (0..500).for_each(|n| _ = set(&records, of(Kind::Settings, &n.to_string()), Some(DAY + 1), at(DAY)));
    assert!(records.expire(at(DAY + 1)).len() < EXPIRED_PER_CALL + 1000 && records.counts().settings > 0);
    (2..=5).for_each(|millis| _ = records.expire(at(DAY + millis)));
    assert_eq!(records.counts().settings, 0);
}

#[test]
fn settings_apply_again_when_the_clock_is_set_back() {
    let records = Records::default();
    let trial = set(&records, of(Kind::Settings, "k"), Some(2 * DAY), at(DAY));
    for (day, settings) in [(3, 0), (1, 1), (2, 0)] {
        assert_eq!((records.expire(at(day * DAY)), records.counts().settings), (vec![trial.clone()], settings));
    }
}

#[test]
fn records_of_other_kinds_are_passed_on_and_count_neither_as_settings_nor_as_bans() {
    let (a, b, now) = (Records::default(), Records::default(), at(DAY));
    let value = a.make(of(Kind::Ban, "k"), Vec::new(), Some(2 * DAY), now).value;
    for name in [&b"\x09api\0k"[..], b"\x01no key", b"\0api\0\xff"] {
        assert!(is_update(&a, &Record { name: name.into(), value: value.clone() }, now));
    }
    limit(&a, "api", Some("text"), now).expect("room");
    pull(&b, &a, now);
    assert_eq!(b.counts(), Counts { settings: 0, bans: 0, records: 4 });
    b.expire(at(2 * DAY));
    assert_eq!(b.counts(), Counts { settings: 0, bans: 0, records: 1 });
}

#[test]
fn stored_limits_are_capped_and_deletions_do_not_count() {
    let (records, now, large) = (Records::default(), at(DAY), "x".repeat(LIMIT_BYTES_MAX));
    let fitting =
        |text, most| (0..most).take_while(|n| limit(&records, &n.to_string(), Some(text), now).is_ok()).count();
    assert_eq!(fitting(&large, 100), 7);
    assert_eq!(fitting("small", 2 * LIMITS_MAX), LIMITS_MAX);
    limit(&records, "0", None, now).expect("a deletion");
    limit(&records, "new", Some("small"), now).expect("room");
    let of_peer =
        |n: usize| LimitChange { name: format!("p{n}"), limit: Some(large.clone()), ..LimitChange::default() };
    let merged = records.merge((0..100).map(|n| of_peer(n).record()).collect(), now);
    assert!(merged.updates.len() == 32 && merged.rejected.is_some(), "{}", merged.updates.len());
}

#[test]
fn of_limits_with_the_same_version_the_greater_change_wins() {
    let change =
        |node: &str| LimitChange { name: "api".into(), version: DAY, node: node.into(), ..LimitChange::default() };
    let (records, wins) = (Records::default(), LimitChange { is_secret: true, ..change("b") });
    let merged =
        records.merge([change("aa"), wins.clone(), change("b"), change("aa")].map(|c| c.record()).into(), at(DAY));
    assert_eq!((merged.updates.len(), records.limit_changes()), (2, vec![wins]));
    let long = "x".repeat(AUTHOR_BYTES_MAX + 1);
    let wrong =
        [LimitChange { version: u64::MAX, ..change("c") }, LimitChange { at: u64::MAX, ..change("c") }, change(&long)];
    assert!(wrong.iter().all(|change| records.merge_one(&mut change.record(), at(DAY)).is_err()));
}

#[test]
fn changed_limits_follow_the_message_and_have_the_last_bucket() {
    let (records, now) = (Records::default(), at(DAY));
    let (limit, ban) =
        (limit(&records, "api", Some("text"), now).expect("room"), set(&records, of(Kind::Ban, "k"), None, now));
    let changes = Message::changes(&[limit.clone(), ban.clone()]);
    assert_eq!(encode(&changes), encode(&(0_u8, vec![ban.clone()], vec![limit])));
    assert_eq!(decode(&encode(&changes)), Ok(changes));

    let label = Label { pull: 7, lane: 2, is_starting: true };
    let part = Message::part(&records, &Default::default(), &[0; KEY_BUCKETS], label);
    assert_eq!(part, Message::Part(vec![ban], None, label));
    assert_eq!(encode(&Message::Compare(9, label)), [1, 9, 7, 2, 1]);
}

#[test]
fn a_node_sends_its_changes_once_and_compares_with_each_peer_in_turn() {
    let (records, exchange, mut sent) = (Records::default(), Exchange::new(2), Vec::new());
    exchange.note_started();
    [1, 3, 4].iter().for_each(|peer| _ = exchange.peer_up(&records, peer, Instant::START, into(&mut Vec::new())));
    exchange.queue(&[set(&records, of(Kind::Ban, "k"), None, at(DAY))]);
    (0..=8).for_each(|second| exchange.tick(&records, Instant::after_start(Nanos::from_secs(second)), into(&mut sent)));
    assert_eq!(sent.iter().map(|(to, _)| *to).collect::<Vec<_>>(), [None, Some(3), Some(4), Some(1), Some(3)]);
}

proptest! {
    #[test]
    fn a_pull_is_finished_only_with_all_records_although_responses_are_lost_late_or_repeated(fates in vec(0..12u8, 0..80)) {
        let from = customers(100);
        let to = Records::default();
        let mut fates = fates.into_iter();
        let mut late = Vec::new();
        let carry = |responses: Vec<Vec<u8>>| {
            let mut delivered = Vec::new();
            for response in std::mem::take(&mut late).into_iter().chain(responses) {
                match fates.next() {
                    Some(0) => {}
                    Some(1..=3) => late.push(response),
                    Some(4) => delivered.extend([response.clone(), response]),
                    _ => delivered.push(response),
                }
            }
            delivered
        };
        pull_through(&to, &from, carry, at(DAY));
        prop_assert_eq!(to.digest(), from.digest());
    }

    #[test]
    fn nodes_agree_after_they_have_pulled_from_each_other(changes in vec((0..3usize, 0..4u8, 0..3u64, 0..9u64), 0..30)) {
        let nodes: [Records; 3] = Default::default();
        for (node, key, kind, millis) in changes {
            let ends = [None, Some(0), Some(2 * DAY)][kind as usize];
            limit(&nodes[node], &key.to_string(), ends.is_none().then_some(&millis.to_string()), at(DAY + millis)).expect("room");
            set(&nodes[node], of(Kind::Settings, &key.to_string()), ends, at(DAY + millis));
        }
        for (to, from) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
            pull(&nodes[to], &nodes[from], at(DAY));
        }
        let all = |node: &Records| (node.chunks().flatten().collect::<Vec<_>>(), node.counts(), node.digest());
        prop_assert!(all(&nodes[0]) == all(&nodes[1]) && all(&nodes[0]) == all(&nodes[2]));
    }

    #[test]
    fn decoding_arbitrary_bytes_never_panics(kind in 0..4u8, bytes in vec(prop_oneof![0..6u8, any::<u8>()], 0..40)) {
        let records = Records::default();
        let merge = |all| {
            let kept = records.merge(all, at(0)).updates.len();
            prop_assert!(records.counts().records <= kept);
            Ok(())
        };
        match decode(&[&[kind], &bytes[..]].concat()) {
            Ok(Message::Changes(others, limits)) => merge([others, limits].concat())?,
            Ok(Message::Part(all, ..)) => merge(all)?,
            Ok(Message::Pull(cursor, digests, label)) => {
                prop_assert_eq!(Message::part(&records, &cursor, &digests, label), Message::Part(Vec::new(), None, label));
            }
            Ok(Message::Compare(..)) | Err(_) => {}
        }
    }
}

#[test]
fn keys_are_counted_by_plan_while_their_settings_apply() {
    let records = Records::default();
    let set = |key, plan: Option<&str>, ends| {
        let settings =
            crate::model::limit::KeySettings { plan: plan.map(Into::into), burst: Some(1), ..Default::default() };
        records.merge(vec![records.make(of(Kind::Settings, key), settings.encode(), ends, at(DAY))], at(DAY));
    };
    let counted = |all: &[(Option<&str>, usize)]| {
        all.iter().map(|(plan, keys)| (("api".to_owned(), plan.map(Into::into)), *keys)).collect::<KeysByPlan>()
    };
    set("stays", Some("gold"), None);
    set("trial", Some("gold"), Some(2 * DAY));
    for (key, ends) in [("changed", None), ("deleted", Some(0))] {
        set(key, Some("silver"), None);
        set(key, None, ends);
    }
    assert_eq!(records.keys_by_plan(), counted(&[(None, 1), (Some("gold"), 2)]));
    records.expire(at(2 * DAY));
    assert_eq!(records.keys_by_plan(), counted(&[(None, 1), (Some("gold"), 1)]));
    let expired = |key| records.expired_at(of(Kind::Settings, key), at(2 * DAY));
    assert_eq!(["stays", "trial", "deleted"].map(expired), [None, Some(2 * DAY), None]);
}

#[test]
fn the_bans_that_ended_first_are_forgotten_when_too_many_are_remembered() {
    let records = Records::default();
    let keys = 130_000;
    for n in 0..keys {
        let step = BanStep { step: 1, ends: DAY + n, used: 0, full_at: 0 };
        let made = records.remember_ban(Subject::ban_step("api", &n.to_string()), step, 30 * DAY, at(DAY));
        assert_eq!(records.merge(made, at(DAY)).rejected, None);
    }
    while records.is_expiry_due(2 * DAY) {
        records.expire(at(2 * DAY));
    }

    let is_remembered = |n: u64| records.ban_step("api", &n.to_string(), at(2 * DAY)).is_some();
    assert!((100_000..=102_400).contains(&records.counts().records), "{:?}", records.counts());
    assert!((0..100).all(|n| !is_remembered(n)) && (keys - 50_000..keys).all(is_remembered));
    assert_eq!(records.counts().bans, 0);
}

/// A node that took its own marks for data would begin a cluster alone, and a rollout would then erase the real data.
#[test]
fn a_secret_mark_lasts_and_is_no_data() {
    let records = Records::default();
    records.merge(Vec::from_iter(records.new_secret_mark("api", at(1))), at(1));

    assert!(records.has_secret_mark("api") && !records.has_secret_mark("other"));
    assert_eq!(records.secret_marks(at(1000 * DAY)), ["api"]);
    assert_eq!(records.new_secret_mark("api", at(2)), None);
    assert!(!records.has_data());

    set(&records, of(Kind::Ban, "k"), Some(DAY), at(1));
    assert!(records.has_data());
}
