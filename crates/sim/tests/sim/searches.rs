//! Tests which peers a node asks for tokens, if some are near and others are far.

use spillgate_core::time::Nanos;
use spillgate_sim::run::run;
use spillgate_sim::scenario::{RecordedRequest, Scenario};

/// Each node holds 100 tokens. The first has one peer at a round trip of 10 ms, and two at 100 ms.
const TWO_REGIONS: &str = "
duration = '1s'
warmup = '8s'
strategies = ['strict']
[nodes]
count = 4
[network]
latency = '50ms'
[[network.link]]
from = 'n1'
to = 'n2'
latency = '5ms'
[[limit]]
rate = '400/h'
[[workload]]
trace = 'request'
";

/// For how many milliseconds a request for `cost` tokens waits at the first node until it is granted.
fn wait_ms(cost: u64) -> f64 {
    let request = RecordedRequest { at: Nanos::ZERO, key: "k".to_owned(), cost, node: Some("n1".to_owned()) };
    let scenario = Scenario::parse("regions", TWO_REGIONS, &|_| Ok(vec![request.clone()])).expect("a scenario");

    let measures = run(&scenario, scenario.strategies[0], 1).measures;
    assert_eq!(measures.admitted.count, 1);
    measures.waits.max_ms.round()
}

#[test]
fn far_peers_are_asked_at_once_if_the_near_ones_cannot_have_enough() {
    assert_eq!([150, 300].map(wait_ms), [10.0, 100.0]);
}

/// The peers have lent their shares to the third request, and it still waits for them at a sample.
#[test]
fn shares_that_are_lent_to_a_waiting_request_are_no_violation() {
    let text = "duration = '13s'\nwarmup = '8s'\nstrategies = ['bounded']\n[nodes]\ncount = 5\n[network]\nlatency = '40ms'\n\
                [[limit]]\nrate = '60000/m'\n[[workload]]\ntrace = 'requests'";
    let request = |(ms, cost)| RecordedRequest {
        at: Nanos::from_millis(ms),
        key: "k".to_owned(),
        cost,
        node: Some("n1".to_owned()),
    };
    let requests = [(1000, 200), (3720, 200), (7830, 15_000), (12_000, 1)].map(request);
    let scenario = Scenario::parse("waiting", text, &|_| Ok(requests.to_vec())).expect("a scenario");

    assert_eq!(run(&scenario, scenario.strategies[0], 1).violations, []);
}
