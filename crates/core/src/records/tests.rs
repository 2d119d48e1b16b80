use proptest::collection::vec;
use proptest::prelude::*;

use super::exchange::Message;
use super::*;
use crate::time::Nanos;

const DAY: u64 = 86_400_000;

fn at(millis: u64) -> Now {
    Now::at(Nanos::from_millis(millis))
}

fn of(kind: Kind, key: &str) -> Subject<'_> {
    Subject { kind, limit: "api", key }
}

fn set(records: &Records, subject: Subject<'_>, ends: Option<u64>, now: Now) -> Record {
    let record = records.make(subject, subject.key.into(), ends, now);
    records.merge(&record, now).expect("a valid record");
    record
}

/// Lets `to` pull from `from`, and returns the number of parts and of records that were sent.
fn pull(to: &Records, from: &Records, now: Now) -> (usize, usize) {
    let (mut response, mut sent) = (from.compare(to.digest()), (0, 0));
    while let Message::Part(records, next) = decode(&encode(&response)).expect("a message") {
        records.iter().for_each(|record| _ = to.merge(record, now).expect("a valid record"));
        sent.1 += records.len();
        let Some(Message::Pull(cursor, digests)) = next.map(|next| to.pull(next)) else { break };
        (response, sent.0) = (from.part(&cursor, &digests), sent.0 + 1);
    }
    sent
}

fn expire_all(records: &Records, now: Now) -> usize {
    (0..=BUCKETS / EXPIRED_PER_CALL).map(|_| records.expire(now).len()).sum()
}

#[test]
fn a_pull_comes_in_parts_and_has_only_the_buckets_that_differ() {
    let (a, b, now) = (Records::default(), Records::default(), at(DAY));
    (0..20_000).for_each(|n| _ = set(&a, of(Kind::Settings, &format!("customer-{n:020}")), None, now));
    assert!(matches!(pull(&b, &a, now), (2..10, 20_000)));
    assert_eq!((b.counts(), pull(&b, &a, now)), (a.counts(), (0, 0)));
    set(&a, of(Kind::Settings, "new"), None, now);
    assert!((1..50).contains(&pull(&b, &a, now).1) && a.digest() == b.digest());
}

#[test]
fn a_change_wins_over_what_it_replaces_although_the_clock_is_behind() {
    let (records, subject) = (Records::default(), of(Kind::Settings, "k"));
    let first = set(&records, subject, None, at(2 * DAY));
    set(&records, subject, Some(0), at(DAY));
    assert_eq!((records.merge(&first, at(DAY)), records.get(subject, at(DAY))), (Ok(false), None));
}

#[test]
fn a_lifted_ban_is_remembered_until_it_would_have_ended() {
    let (records, subject) = (Records::default(), of(Kind::Ban, "k"));
    let ban = set(&records, subject, Some(3 * DAY), at(DAY));
    set(&records, subject, Some(0), at(DAY));
    expire_all(&records, at(3 * DAY - 1));
    assert_eq!(records.merge(&ban, at(3 * DAY - 1)), Ok(false));
    expire_all(&records, at(3 * DAY));
    assert_eq!(
        (records.merge(&ban, at(3 * DAY)), records.counts(), records.digest()),
        (Ok(false), Counts::default(), 0)
    );
}

#[test]
fn settings_end_on_time_and_are_forgotten_later() {
    let records = Records::default();
    (0..500).for_each(|n| _ = set(&records, of(Kind::Settings, &n.to_string()), Some(2 * DAY), at(DAY)));
    assert_eq!((expire_all(&records, at(2 * DAY - 1)), records.counts().settings), (0, 500));
    assert_eq!(records.get(of(Kind::Settings, "7"), at(2 * DAY)), None);
    assert_eq!(expire_all(&records, at(2 * DAY)), 500);
    assert_eq!(records.counts(), Counts { settings: 0, bans: 0, records: 500 });
    assert_eq!((expire_all(&records, at(32 * DAY)), records.counts().records), (0, 0));
}

#[test]
fn a_ban_counts_after_the_clock_was_set_back() {
    let (records, subject) = (Records::default(), of(Kind::Ban, "k"));
    set(&records, subject, Some(2 * DAY), at(DAY));
    expire_all(&records, at(400 * DAY));
    set(&records, subject, Some(3 * DAY), at(2 * DAY));
    assert_eq!((records.counts().bans, expire_all(&records, at(3 * DAY)), records.counts().bans), (1, 1, 0));
}

#[test]
fn a_list_is_ordered_and_leaves_out_what_does_not_apply() {
    let (records, now) = (Records::default(), at(DAY));
    for n in 0..3000 {
        set(&records, of(Kind::Settings, &format!("{n:04}")), (n % 2 == 1).then_some(0), now);
    }
    set(&records, Subject { kind: Kind::Settings, limit: "api2", key: "0" }, None, now);
    let listed = records.list(of(Kind::Settings, "0998"), |subject| subject.limit == "api", 2000, now);
    let keys: Vec<_> = listed.iter().filter_map(|record| Some(record.subject()?.key.to_owned())).collect();
    assert_eq!(keys, (500..1500).map(|n| format!("{:04}", 2 * n)).collect::<Vec<_>>());
}

proptest! {
    #[test]
    fn nodes_agree_after_they_have_pulled_from_each_other(changes in vec((0..3usize, 0..4u8, 0..3u64, 0..9u64), 0..30)) {
        let nodes: [Records; 3] = Default::default();
        for (node, key, kind, millis) in changes {
            let ends = [None, Some(0), Some(2 * DAY)][kind as usize];
            set(&nodes[node], of(Kind::Settings, &key.to_string()), ends, at(DAY + millis));
        }
        for (to, from) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
            pull(&nodes[to], &nodes[from], at(DAY));
        }
        let all = |node: &Records| (node.chunks().flatten().collect::<Vec<_>>(), node.counts(), node.digest());
        prop_assert!(all(&nodes[0]) == all(&nodes[1]) && all(&nodes[0]) == all(&nodes[2]));
    }

    #[test]
    fn any_bytes_are_a_message_or_an_error(kind in 0..4u8, bytes in vec(prop_oneof![0..6u8, any::<u8>()], 0..40)) {
        let records = Records::default();
        match decode(&[&[kind], &bytes[..]].concat()) {
            Ok(Message::Changes(all) | Message::Part(all, _)) => {
                let kept = all.iter().filter(|record| records.merge(record, at(0)) == Ok(true)).count();
                prop_assert!(records.counts().records <= kept);
            }
            Ok(Message::Pull(cursor, digests)) => {
                prop_assert_eq!(records.part(&cursor, &digests), Message::Part(Vec::new(), None));
            }
            Ok(Message::Compare(_)) | Err(_) => {}
        }
    }
}
