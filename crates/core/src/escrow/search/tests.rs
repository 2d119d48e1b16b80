//! Tests of the order in which a search asks peers.

use super::outcome::PAUSE_MIN;
use super::*;
use crate::model::limit::{Algorithm, Origin, RuleSpec};

#[test]
fn a_search_asks_ever_more_peers_and_pauses_after_a_failure() {
    let mut search = Search::default();
    let trip = Nanos::from_millis(1);
    let spec = RuleSpec::new(Algorithm::TokenBucket, "9/s".parse().expect("a rate"));
    let rule = Arc::new(Rule::new("api", Origin::Configured, spec).expect("a rule"));

    let must_begin = [(); 2].map(|()| search.request(Amount::TOKEN, Arc::clone(&rule), Instant::START));
    assert_eq!(must_begin, [true, false]);
    assert!(search.resume(Instant::START));

    let level = Amount::ZERO;
    let situation =
        Situation { level, lacks_share: false, total: None, may_lag: false, partners: 9, reaches_all: true, trip };
    for expected in [1, 2, 4, 2] {
        assert_eq!(search.advance(&situation, Instant::START), Next::Ask);
        assert_eq!(search.batch(9, trip, 0), expected);
        search.note_asked(expected, Asked::Next, Nanos::SECOND, Instant::START);
        let last = (0..expected).position(|_| search.handle_response(false, Amount::ZERO, level));
        assert_eq!(last, Some(expected - 1));
    }
    assert_eq!(search.advance(&situation, Instant::START), Next::Fail);

    search.end(Ending { trip, longest_pause: PAUSE_MAX, is_incomplete: false, is_unanswered: false }, Instant::START);
    assert!(search.is_over(Instant::START) && search.may_begin(Instant::after_start(PAUSE_MIN)));
}
