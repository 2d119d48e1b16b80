//! Faults that several tests cause, and how they look at the result.

use crate::network::{Cluster, MS};

impl Cluster {
    /// Cuts the link between two machines in both directions.
    pub fn cut_link(&mut self, a: usize, b: usize) {
        self.cut(a, b);
        self.cut(b, a);
    }

    /// Stops a node in order, and starts it again from its last snapshot.
    pub fn restart(&mut self, i: usize) {
        let saved = self.stop(i);
        self.start_from(i, &saved);
    }

    /// Stops a node in order, and returns its last snapshot.
    pub fn stop(&mut self, i: usize) -> crate::network::Snapshot {
        self.call(i, |node, now, output| node.leave(now, output));
        let saved = self.saved(i);
        self.leave(i);
        saved
    }

    /// The machines whose nodes are ready.
    pub fn ready(&self) -> Vec<usize> {
        self.up().into_iter().filter(|i| self.node(*i).summary().is_ready()).collect()
    }

    /// Takes tokens of a key at these nodes until none grants more, and returns how many.
    pub fn exhaust(&mut self, nodes: &[usize], key: &str) -> u64 {
        let mut granted = 0;
        for cost in [100, 10, 1] {
            for i in nodes {
                while granted < 10_000 && self.request(*i, key, cost, 20 * MS).allowed {
                    granted += cost;
                }
            }
        }
        granted
    }
}
