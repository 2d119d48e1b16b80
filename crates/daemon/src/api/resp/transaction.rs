//! Commands between `MULTI` and `EXEC`. Many clients send every pipeline this way.

use super::reply::Reply;
use super::wire::{Args, COMMAND_BYTES_MAX};

/// The most bytes that can be queued, enough for several thousand checks.
const BYTES_MAX: usize = 256 << 10;

/// Commands that are queued until `EXEC`.
#[derive(Debug, Default)]
pub struct Transaction {
    commands: Vec<u8>,
    count: usize,
    /// Whether a command was rejected.
    broken: bool,
}

impl Transaction {
    /// Queues a command. Its reply becomes a part of the reply to `EXEC`.
    pub fn add(&mut self, args: &Args, bytes: &[u8], reply: &mut Reply<'_>) {
        let before = self.commands.len();
        let mut copy = Reply::new(&mut self.commands, false);
        copy.array(args.len());
        (0..args.len()).for_each(|i| copy.bulk(args.of(bytes, i)));
        // a typed line becomes longer when it is written as an array
        if self.commands.len() > BYTES_MAX || self.commands.len() - before > COMMAND_BYTES_MAX {
            self.commands.truncate(before);
            self.broken = true;
            reply.error(
                "ERR",
                format_args!("too long: a transaction has at most {BYTES_MAX} bytes, a command {COMMAND_BYTES_MAX}"),
            );
            return;
        }
        self.count += 1;
        reply.simple("QUEUED");
    }

    /// Notes that a command was rejected. `EXEC` then runs none of the queued commands.
    pub fn spoil(&mut self) {
        self.broken = true;
    }

    /// Begins the reply to `EXEC`, and returns the commands to run next. Their replies complete it.
    pub fn run(self, reply: &mut Reply<'_>) -> Vec<u8> {
        if self.broken {
            reply.error("EXECABORT", "Transaction discarded because of previous errors.");
            return Vec::new();
        }
        reply.array(self.count);
        self.commands
    }
}
