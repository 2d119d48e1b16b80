//! Imports of usage while the members change.

use spillgate_core::decision::LimitRef;
use spillgate_core::metering::{Import, UsageError};

use crate::metering::{billed, monthly};
use crate::network::{Cluster, MS, SECOND, limits};

const KEYS: usize = 240;
/// What each of four nodes charges each key, and what the import raises that to.
const CHARGED: u64 = 7;
const IMPORTED: u64 = 600;

/// Imports the key once or twice, each time at a random node that stays. Returns the usage that the key must have then.
fn import(cluster: &mut Cluster, key: &str) -> u64 {
    let (import, mut used) = ([Import { key, plan: None, used: IMPORTED }], 4 * CHARGED);
    for _ in 0..=cluster.random.below(2) {
        let i = cluster.random.below(3) as usize;
        match cluster.call(i, |node, now, _| node.metering().import("api", &import, now, &mut 0)) {
            Ok(()) => used = IMPORTED,
            Err((_, error)) => assert!(matches!(error, UsageError::Unavailable), "{error}"),
        }
        cluster.call(i, |node, now, output| node.flush(now, output));
    }
    used
}

/// After a member has left, each node drops that member's cells at another moment. So an import can reach one node that
/// still has the cells, and another that has dropped them.
#[test]
fn random_imports_while_a_member_leaves_and_returns_give_all_nodes_the_imported_usage() {
    spillgate_seeds::run(0..20, |seed| {
        let cluster = &mut Cluster::formed(4, limits(monthly(10)));
        cluster.random.0 = seed;
        cluster.delay = [(MS, 2 * MS), (4 * MS, 8 * MS)][seed as usize % 2];
        let keys: Vec<String> = (0..KEYS).map(|n| format!("k{n}")).collect();
        for (i, key) in (0..4).flat_map(|i| keys.iter().map(move |key| (i, key))) {
            cluster.call(i, |node, now, _| node.charge(LimitRef::Named("api"), key, CHARGED, now)).unwrap();
        }
        let rest = SECOND + cluster.random.below(SECOND);
        cluster.run(rest);
        let saved = cluster.saved(3);
        cluster.begin_leaving(3);
        let mut expected = Vec::new();
        for (n, key) in keys.iter().enumerate() {
            if n == KEYS * 2 / 3 {
                cluster.run_until(|cluster| cluster.up().len() == 3);
                cluster.start_from(3, &saved);
            }
            expected.push(import(cluster, key));
            cluster.run(cluster.delay.0 / 2);
        }
        cluster.run(2 * SECOND);
        assert!(expected.iter().filter(|used| **used == IMPORTED).count() > KEYS / 2, "{expected:?}");
        assert_eq!(Vec::from_iter(keys.iter().map(|key| billed(cluster, key))), expected);
    });
}
