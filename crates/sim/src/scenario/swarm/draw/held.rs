//! Draws nodes that restart while they can't reach their peers, and so have no share for a while.

use super::{Draw, FAULTS_FROM, Limit};

impl Draw {
    /// Cuts a node off, and restarts it once or twice meanwhile. The second process finds what the first has left on the disk.
    /// The node also gets a flood under the first `limit` meanwhile.
    pub(super) fn held_node(&mut self, limit: &Limit) {
        let node = self.node();
        let cut_at = self.random.between(FAULTS_FROM, self.until / 2);
        let lasts = self.magnitude(600, self.until - cut_at);
        self.line(format_args!("\n[[event]]\nat = \"{cut_at}ms\"\nkind = \"isolate\""));
        self.line(format_args!("node = \"n{node}\"\nfor = \"{lasts}ms\""));

        let restarts = self.random.between(1, 2);
        for n in 0..restarts {
            let at = cut_at + n * lasts / 2 + self.random.between(0, lasts / 4);
            let kind = self.one_of(&["crash", "restart"]);
            self.line(format_args!("\n[[event]]\nat = \"{at}ms\"\nkind = \"{kind}\""));
            self.line(format_args!("node = \"n{node}\"\nfor = \"20ms\""));
        }

        let cost = (limit.rate / 10).clamp(1, limit.capacity);
        self.line(format_args!("\n[[workload]]\nlimit = \"l0\"\nrate = \"50/s\"\ncost = {cost}\nnodes = \"n{node}\""));
        self.line(format_args!("from = \"{cut_at}ms\"\nuntil = \"{}ms\"", cut_at + lasts));
    }
}
