use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use spillgate_core::time::{Instant, Nanos};

use super::receiver::signatures;
use super::*;
use crate::journal::tests::at;

fn webhook(url: &str) -> WebhookSection {
    WebhookSection { url: url.parse().unwrap(), name: url.into(), secret_file: "s".into(), types: vec![KEY_BANNED] }
}

fn ledger_of(urls: &[&str]) -> Ledger {
    Ledger::new(&Vec::from_iter(urls.iter().copied().map(webhook)), 1000)
}

fn add(ledger: &mut Ledger, number: u64, bytes: usize) {
    let millis = at(0).wall_millis();
    let event = Event::new(Id::of("", &[number]), KEY_BANNED, &json!("x".repeat(bytes)), millis, millis);
    ledger.add(&Topic::Bans, event, Instant::START.plus(Nanos(number)));
}

fn queued(ledger: &Ledger) -> Vec<u64> {
    ledger.health(at(0)).iter().map(|health| health.queued).collect()
}

#[test]
fn a_signature_is_that_of_standard_webhooks() {
    // computed with the library standardwebhooks
    let secret = STANDARD.decode("c3BpbGxnYXRlIHRlc3Qgc2VjcmV0IDAxMjM0NTY3").unwrap();
    assert_eq!(
        signatures(&[secret], "evt_1", 1_800_000_000, r#"{"a":1}"#),
        "v1,uQuaNzqu4yP7hCtBWkXiiFFq54CJRvlGS66BWs9XrNE="
    );
}

#[test]
fn the_ids_and_the_entries_on_disk_are_fixed() {
    assert_eq!(Id::of("key.banned", &[1, 2]).text(), "evt_94daa3c215e4a448df66ae828ccb2365");

    let hook = hex::encode(&ring::digest::digest(&ring::digest::SHA256, b"http://a/").as_ref()[..16]);
    let event =
        json!({"id": "01".repeat(16), "type": "key.banned", "at": at(0).wall_millis(), "found_until": 0, "body": "{}"});
    let head = json!({"topics": ["bans", {"threshold": ["monthly", 80]}], "webhooks": [hook]});
    let entries = json!([{"mark": ["02".repeat(16), {"kind": "seen", "until": u64::MAX}]}, {"queued": [hook, event]}]);

    let mut ledger = ledger_of(&["http://b/", "http://a/"]);
    ledger.restore(serde_json::from_value(head).unwrap(), serde_json::from_value(entries).unwrap(), at(0));
    assert_eq!((queued(&ledger), ledger.topics().len(), ledger.marks.len()), (vec![0, 1], 2, 1));
}

#[test]
fn a_full_queue_drops_and_counts_and_so_does_age() {
    let mut ledger = ledger_of(&["http://a/"]);
    (0..120).for_each(|number| add(&mut ledger, number, 1 << 20));
    let health = &ledger.health(at(0))[0];
    assert_eq!((health.queued, health.lost), (95, 25));

    ledger.expire(at(2 * 86_400));
    assert_eq!(queued(&ledger), [95]);
    ledger.expire(at(3 * 86_400 + 1));
    assert_eq!((queued(&ledger)[0], ledger.health(at(0))[0].lost), (0, 120));
}

#[test]
fn an_event_that_always_fails_backs_off_behind_the_others() {
    let mut ledger = ledger_of(&["http://a/"]);
    add(&mut ledger, 0, 0);

    let mut tries = Vec::new();
    for second in 0..1200 {
        for event in ledger.claim(0, 8, at(second).at) {
            tries.push(second);
            ledger.note_result(0, &event, Err("no".into()), at(second));
        }
    }
    assert_eq!(tries, [0, 1, 3, 7, 15, 31, 63, 127, 255, 511, 811, 1111]);

    let later = at(1900).at.since_start().0;
    add(&mut ledger, later, 0);
    assert_eq!(ledger.claim(0, 1, at(2000).at)[0].id, Id::of("", &[later]));
}

#[test]
fn a_peer_learns_of_a_claim_and_of_a_delivery_even_before_it_has_the_event() {
    let [mut first, mut second] = [ledger_of(&["http://a/"]), ledger_of(&["http://a/"])];
    let (hook, id) = (first.id_of(0), Id::of("", &[0]));
    let status = |ledger: &mut Ledger| ledger.respond(EventQuery::Claimed(hook, vec![id]), at(1)).statuses[0];
    add(&mut first, 0, 0);
    assert_eq!(status(&mut first), EventStatus::Unknown);

    let event = Arc::clone(&first.claim(0, 1, at(1).at)[0]);
    assert_eq!(status(&mut first), EventStatus::Claimed);
    first.note_result(0, &event, Ok(()), at(1));
    assert_eq!(status(&mut first), EventStatus::Delivered);

    second.respond(EventQuery::Delivered(hook, vec![(id, 0)]), at(1));
    add(&mut second, 0, 0);
    assert_eq!(queued(&second), [0]);
}

#[test]
fn a_corrected_url_gets_the_events_that_wait_and_none_that_were_delivered() {
    let mut ledger = ledger_of(&["http://kept/", "http://typo/"]);
    let (head, mut entries) = ledger.take_all();
    (0..3).for_each(|number| add(&mut ledger, number, 0));
    let event = Arc::clone(&ledger.claim(1, 1, at(1).at)[0]);
    ledger.note_result(1, &event, Ok(()), at(1));
    entries.extend(ledger.take_unsaved().unwrap());

    let mut restarted = ledger_of(&["http://corrected/", "http://kept/"]);
    restarted.restore(head, entries, at(2));
    assert_eq!(queued(&restarted), [2, 3]);
}
