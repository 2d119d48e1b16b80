//! What the daemon does with records, which this network does not carry.

use spillgate_core::internals::records::Source;
use spillgate_core::metering::Import;

use super::Cluster;

impl Cluster {
    /// Gives all running nodes each other's records, as their pulls would.
    pub fn exchange_records(&self) {
        self.exchange_records_among(&self.up());
    }

    /// The same for the `nodes` on one side of a partition.
    pub fn exchange_records_among(&self, nodes: &[usize]) {
        // a merge of two records can make a third
        for _ in 0..2 {
            for i in nodes {
                nodes.iter().filter(|peer| *peer != i).for_each(|peer| self.pull_records(*i, *peer));
            }
        }
    }

    /// Lets a node add the usage of `keys`, unless it knows that the import with that `name` is done.
    pub fn add_usage(&mut self, i: usize, limit: &str, name: &str, keys: &[Import<'_>]) {
        self.call(i, |node, now, output| {
            let Some(mut addition) = node.metering().prepare_addition(limit, name, keys, now).unwrap() else { return };
            node.merge(Vec::from_iter(addition.begun.take()), Source::Own, now);

            let (_, done) = node.metering().add(&addition, now, output).unwrap();
            node.merge(vec![done], Source::Own, now);
        });
    }
}
