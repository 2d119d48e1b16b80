//! A change of a small limit begins a recount. A member that dies in the middle of it is ended before `forget_after`,
//! because the others have closed their slices.

use std::collections::BTreeSet;

use spillgate_core::internals::events::{EndCause, Event};
use spillgate_core::limit::Algorithm;
use spillgate_core::time::Nanos;

use super::limits;
use crate::network::Stepwise;

fn first_cause(cluster: &Stepwise) -> Option<EndCause> {
    cluster.network.events.iter().find_map(|event| if let Event::Ended(_, cause) = event { Some(*cause) } else { None })
}

#[test]
fn a_member_that_dies_after_a_change_of_limits_is_ended_early_only_beside_closed_slices() {
    let mut outcomes = BTreeSet::new();
    for messages in 0..40 {
        let cluster = &mut Stepwise::formed(3, &limits(Algorithm::FixedWindow, 2));
        cluster.pass(Nanos::from_secs(2));
        for i in 0..3 {
            cluster.call(i, |node, now, _| node.set_limits(limits(Algorithm::FixedWindow, 90), now));
        }

        cluster.poke(0, |node, now, output| node.tick(now, output));
        (0..messages).for_each(|_| _ = cluster.deliver());
        cluster.crash(2);
        let is_closed = cluster.network.up().into_iter().any(|i| cluster.network.node(i).summary().is_closed);
        outcomes.insert(is_closed);

        cluster.pass(Nanos::from_secs(5));
        assert_eq!(first_cause(cluster), is_closed.then_some(EndCause::TooFewShares), "after {messages} messages");
        if !is_closed {
            cluster.pass(Stepwise::FORGET);
            assert_eq!(first_cause(cluster), Some(EndCause::Silence), "after {messages} messages");
        }
        assert_eq!(cluster.drain(&[0, 1], 100), 90, "after {messages} messages");
    }
    assert_eq!(outcomes.len(), 2);
}
