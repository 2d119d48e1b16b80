//! Tests the measures with small made-up runs.

use super::*;
use crate::observe::Verdict;

fn scenario(text: &str) -> Scenario {
    let text = format!("duration = '1s'\nsettle = '1s'\n[nodes]\ncount = 2\n{text}\n[[workload]]\nrate = '10/s'\n");
    Scenario::parse("test", &text, &|_| Err("no such file".into())).expect("a scenario")
}

fn limited() -> Scenario {
    scenario("[[limit]]\nrate = '10/s'\nburst = 5")
}

/// Makes `count` requests for one token at a node. Each is answered after 2 ms.
fn ask(measure: &mut Measure<'_>, ms: u64, node: usize, count: u64, reason: Reason) {
    for id in 0..count {
        let at = Nanos::from_millis(ms);
        let request = Request { id, first: id, attempt: 1, workload: 0, limit: 0, key: 0, cost: 1, node, at };
        measure.note(&Observation::Offered(&request));
        let verdict = if reason == Reason::Granted { Verdict::ALLOWED } else { Verdict::denied(reason) };
        measure.note(&Observation::Decided(&Decided { at: at.plus(Nanos::from_millis(2)), request, verdict }));
    }
}

fn near(value: f64, expected: f64) -> bool {
    (value - expected).abs() < 1e-6
}

#[test]
fn what_is_admitted_beyond_one_bucket_is_overshoot_and_over_admission() {
    let scenario = limited();
    let mut measure = Measure::new(&scenario);
    ask(&mut measure, 0, 0, 8, Reason::Granted);
    let measures = measure.finish();
    assert!(near(measures.value("overshoot").unwrap(), 3.0), "{measures:?}");
    assert!(near(measures.value("overshoot_percent").unwrap(), 60.0));
    assert_eq!((measures.value("over_admitted"), measures.value("utilisation_percent")), (Some(3.0), Some(160.0)));
    assert_eq!(measures.limits[0].worst_key.as_deref(), Some(scenario.keys.text(0)));
    assert_eq!(
        (measures.limits[0].classes[0].name.as_str(), measures.limits[0].classes[0].keys_over),
        ("below the limit", 1)
    );
    assert!(near(measures.value("wait_max_ms").unwrap(), 2.0));
    assert!(near(measures.limits[0].slices[0].overshoot, 3.0));
}

#[test]
fn a_denial_is_false_only_while_enough_tokens_are_left() {
    let scenario = limited();
    let mut measure = Measure::new(&scenario);
    ask(&mut measure, 0, 0, 4, Reason::Granted);
    ask(&mut measure, 0, 1, 1, Reason::Unconfirmed);
    ask(&mut measure, 0, 1, 1, Reason::Unanswered);
    ask(&mut measure, 0, 0, 1, Reason::Granted);
    ask(&mut measure, 0, 1, 1, Reason::OverLimit);
    let measures = measure.finish();
    assert_eq!(measures.value("false_refusals"), Some(1.0));
    assert_eq!(
        (measures.value("unconfirmed"), measures.value("over_limit"), measures.value("unanswered")),
        (Some(1.0), Some(1.0), Some(1.0))
    );
    let denials: Vec<_> = measures.denials().collect();
    assert_eq!(denials, [("over_limit", 1), ("unconfirmed", 1), ("unanswered", 1)]);
}

#[test]
fn fairness_between_nodes_is_measured_for_the_strategy_and_the_oracle() {
    let scenario = limited();
    let mut measure = Measure::new(&scenario);
    ask(&mut measure, 0, 0, 2, Reason::Granted);
    ask(&mut measure, 0, 1, 2, Reason::OverLimit);
    let measures = measure.finish();
    assert!(near(measures.fairness, 0.5) && near(measures.fairness_oracle, 1.0), "{measures:?}");
    assert!(near(measures.share_error, 0.5), "it had all, and asked for half");
    assert!(near(jain([1.0, 1.0, 1.0].into_iter()), 1.0) && near(jain(std::iter::empty()), 1.0));
}

#[test]
fn overshoot_is_compared_with_the_bounds_sampled_before_and_after_it() {
    let scenario = limited();
    let mut measure = Measure::new(&scenario);
    let state = |measure: &mut Measure<'_>, ms, tokens| {
        for node in 0..2 {
            measure.note(&Observation::Bound {
                at: Nanos::from_millis(ms),
                node,
                limit: 0,
                tokens: tokens - node as f64,
            });
        }
    };
    state(&mut measure, 0, 2.0);
    ask(&mut measure, 10, 0, 8, Reason::Granted);
    state(&mut measure, 100, 1.0);
    let measures = measure.finish();
    assert!(near(measures.value("bound_max").unwrap(), 2.0), "{measures:?}");
    // three tokens beyond the limit, less the refill of 12 ms, and at most two were stated
    assert!(measures.value("bound_exceeded").unwrap() > 0.9, "{measures:?}");
}

#[test]
fn traffic_is_measured_per_node_and_second_of_uptime() {
    let scenario = limited();
    let mut measure = Measure::new(&scenario);
    let fault = |at: u64, fault| Observation::Fault { at: Nanos::from_millis(at), fault };
    measure.note(&fault(0, Fault::Up(0)));
    measure.note(&fault(0, Fault::Up(1)));
    measure.note(&fault(500, Fault::Crashed(1)));
    let end = scenario.end().since(scenario.start()).as_secs_f64();
    for _ in 0..10 {
        let (at, channel) = (Nanos::ZERO, crate::observe::Channel::Datagram);
        let fate = crate::observe::Fate::Carried;
        measure.note(&Observation::Sent { at, from: 0, to: 1, channel, bytes: 100, fate });
    }
    let measures = measure.finish();
    assert!(near(measures.value("bytes_per_node_second").unwrap(), 1000.0 / (end + 0.5)), "{measures:?}");
    assert!(near(measures.value("frames_per_node_second").unwrap(), 10.0 / (end + 0.5)));
    assert_eq!((measures.spans[0].label.as_str(), measures.spans[0].from_ms), ("n2 down", 500.0));
}

#[test]
fn every_named_measure_has_a_value_and_no_other() {
    let measures = Measure::new(&limited()).finish();
    assert!(crate::names::MEASURES.iter().all(|name| measures.value(name).is_some()));
    assert_eq!(measures.value("oversoot"), None);
}
