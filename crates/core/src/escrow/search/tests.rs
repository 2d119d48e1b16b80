//! Tests of the order in which a search asks peers.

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
    search.begin(Instant::START);
    for expected in [1, 2, 4, 2] {
        assert_eq!(search.batch(9, trip, 0), expected);
        search.note_asked(expected, false, Nanos::SECOND, Instant::START);
        let last = (0..expected).position(|_| search.handle_response(false, Amount::ZERO, Amount::ZERO));
        assert!(last == Some(expected - 1) && !search.has_succeeded(Amount::ZERO));
    }
    assert_eq!(search.batch(9, trip, 0), 0);
    search.end(Instant::START, trip, PAUSE_MAX, false);
    assert!(search.is_over(Instant::START) && search.may_begin(Instant::after_start(PAUSE_MIN)));
}
