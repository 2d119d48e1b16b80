//! Draws users who take a steady part of a bucket's rate, and then use its burst.

use super::Draw;

impl Draw {
    /// One user stays at a node, one moves between the nodes, and one has large costs.
    pub(super) fn uneven_users(&mut self) {
        let requests = self.magnitude(5 * self.nodes, 20 * self.nodes);
        let node = self.node();
        let move_every = self.magnitude(100, 2000);

        self.uneven_user("staying", requests, 1, &format!("nodes = \"n{node}\""));
        self.uneven_user("moving", requests, 1, &format!("nodes = \"moving\"\nmove_every = \"{move_every}ms\""));
        self.uneven_user("costly", requests, 500, "nodes = \"sticky\"");
    }

    /// A user whose limit has a burst of that many `requests`, each for `cost` tokens. `nodes` says where they go.
    fn uneven_user(&mut self, name: &str, requests: u64, cost: u64, nodes: &str) {
        let capacity = requests * cost;
        let window = self.one_of(&[1, 1, 2]);
        self.line(format_args!("\n[[limit]]\nname = \"{name}\"\nrate = \"{capacity}/{window}s\"\nburst = {capacity}"));

        let workload = format!("\n[[workload]]\nlimit = \"{name}\"\nkey = \"user\"\narrivals = \"constant\"\n{nodes}");
        let load = self.random.between(30, 85);
        let burst_at = self.duration() - self.random.between(200, 1500);
        self.line(format_args!("{workload}\nload = 0.{load}\ncost = {cost}\nuntil = \"{burst_at}ms\""));

        // large costs come as one request
        let burst = requests * self.random.between(60, 90) / 100;
        let (count, each) = if cost > 1 { (1, burst * cost) } else { (burst, 1) };
        self.line(format_args!("{workload}\nrate = \"{count}/100ms\"\ncost = {each}"));
        self.line(format_args!("from = \"{burst_at}ms\"\nuntil = \"{}ms\"", burst_at + 100));
    }
}
