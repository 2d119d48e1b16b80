//! The schedule in which each message arrives after its delay, and each node ticks at its own times.

use spillgate_core::decision::Decision;
use spillgate_core::node::{Idle, Node};
use spillgate_core::time::Now;

use super::{Cluster, MS, Message, Output, SECOND, TICK, ask_peers};

/// An event: its time, its node, and for a message its sender and receiver.
type Due = (u64, usize, Option<(usize, usize)>);

impl Cluster {
    /// Calls the node, then sends its messages and records its responses.
    pub fn call<T>(&mut self, i: usize, call: impl FnOnce(&Node, Now, &mut Output) -> T) -> T {
        let result = self.dispatch(i, |node, now, output| {
            let result = call(node, now, output);
            ask_peers(node, now, output);
            result
        });
        if self.machines[i].ticks > self.now + TICK && self.sleep(i).is_none() {
            self.machines[i].ticks = self.now + TICK;
        }
        result
    }

    /// For how long the node may sleep.
    fn sleep(&self, i: usize) -> Option<u64> {
        // the question takes time, and a small cluster never sleeps
        let rest = (self.machines.len() > 5).then(|| self.node(i).may_idle()).flatten();
        if let Some(Idle::Sleep(time)) = rest { Some(time.0) } else { None }
    }

    /// The next event: a tick, a message, or a waiting request that is due.
    fn next(&self) -> Option<Due> {
        let after = |i: usize, at: u64| at.max(self.machines[i].paused).max(self.now);
        let timers = self.up().into_iter().map(|i| {
            let due = self.node(i).next_due().map_or(u64::MAX, |due| due.since_start().0);
            (after(i, self.machines[i].ticks.min(due)), i, None)
        });
        let messages =
            self.first_messages().map(|((from, to), first)| (after(to, first.arrives), to, Some((from, to))));
        messages.chain(timers).min_by_key(|event| event.0)
    }

    /// Lets that much time pass.
    pub fn run(&mut self, nanos: u64) {
        let end = self.now + nanos;
        while let Some((at, i, pair)) = self.next().filter(|event| event.0 <= end) {
            self.now = at;
            if let Some(pair) = pair {
                if let Some(Message { from, bytes, .. }) = self.take_message(pair) {
                    self.call(i, |node, now, output| node.receive(&from, &bytes, now, output)).expect("a message");
                }
            } else if self.machines[i].ticks <= at {
                self.machines[i].ticks = at + TICK;
                self.node(i).set_clock(self.clock(i));
                self.call(i, Node::tick);
                self.bill_provisional(i);
                self.machines[i].ticks = at + self.sleep(i).unwrap_or(TICK);
                self.ticks += 1;
                match self.machines[i].ends_by {
                    Some(latest) if at >= latest || self.node(i).has_left(self.present(i).at) => self.end(i),
                    None if !self.node(i).summary().has_share => self.update_meeting(i),
                    _ => {}
                }
            } else {
                self.call(i, Node::retry_due);
            }
        }
        self.now = end;
    }

    fn bill_provisional(&mut self, i: usize) {
        if self.node(i).provisional().can_bill()
            && let Some(record) = self.call(i, |node, now, output| node.provisional().bill(now, output))
        {
            self.publish(vec![record]);
        }
    }

    /// Lets time pass until the condition holds, which must be within a second.
    pub fn run_until(&mut self, condition: impl Fn(&Self) -> bool) {
        let end = self.now + SECOND;
        while !condition(self) {
            assert!(self.now < end, "the condition does not come true");
            self.run(MS / 10);
        }
    }

    /// Lets time pass until the request with this ticket has its response.
    pub fn answer(&mut self, ticket: u64) -> Vec<Decision> {
        for _ in 0..100_000 {
            if let Some(decisions) = self.take_answer(ticket) {
                return decisions;
            }
            let at = self.next().expect("nodes tick").0;
            self.run(at - self.now);
        }
        panic!("request {ticket} has no response");
    }
}
