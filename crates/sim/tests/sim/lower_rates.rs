//! In Redis too, the usage from before a lower rate lapses when the old bucket would have been full.

use spillgate_core::internals::store::Load;
use spillgate_core::internals::store::StoreOp::{Charge, Check, Read};
use spillgate_core::limit::{Algorithm, RuleSpec};
use spillgate_core::time::Nanos;

use crate::redis_nodes::{NODES, Nodes};

#[test]
fn neither_a_write_nor_the_total_of_a_node_prolongs_old_usage() {
    let [large, small] = ["6000/m", "60/m"].map(|rate| RuleSpec::new(Algorithm::TokenBucket, rate.parse().unwrap()));
    for late_ms in [100, 5000] {
        let nodes = &mut Nodes::with_rule(&large);
        nodes.request(0, Check, 3000);
        nodes.set_rule(&small);
        nodes.pass(Nanos::from_secs(10));
        assert_eq!(nodes.request(1, Charge, 5), 2005);

        nodes.request(2, Check, 1);
        let denial = (0..9).find_map(|_| nodes.send_or_deny(2, 1, Load::Full)).unwrap();
        assert_eq!(denial.retry_after.as_secs_ceil(), 20);
        nodes.deliver_all(2);

        nodes.pass(Nanos::from_millis(25_000 + late_ms));
        (0..NODES).for_each(|node| assert_eq!(nodes.request(node, Read, 0), 0, "node {node}"));
    }
}
