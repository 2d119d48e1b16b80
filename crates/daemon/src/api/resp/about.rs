//! Replies to `COMMAND` and `INFO`, with which clients ask about the server.

use std::fmt::Write as _;

use super::Resp;
use super::reply::Reply;
use crate::control::Readiness;

/// The Redis version that clients see. It tells them which commands and options they may send.
const REDIS_VERSION: &str = "7.0.0";

/// A command as `COMMAND` describes it.
pub(super) struct Described {
    pub name: &'static str,
    /// The number of arguments, including the name. If negative, its absolute value is the minimum.
    arity: i64,
    /// The index of the argument that is a key, or 0 if there is none.
    key: i64,
    summary: &'static str,
}

const fn described(name: &'static str, arity: i64, key: i64, summary: &'static str) -> Described {
    Described { name, arity, key, summary }
}

pub(super) static COMMANDS: [Described; 19] = [
    described("cl.throttle", -5, 1, "Checks a key under the rule in the arguments, as redis-cell does"),
    described("throttle", -5, 1, "Checks a key under the rule in the arguments, as throttlecrab does"),
    described("spillgate.check", -3, 2, "Checks a key under a configured limit"),
    described("spillgate.charge", -4, 2, "Charges a cost that is known only afterwards, in full"),
    described("increx", -2, 1, "Increments a counter that expires, up to a bound"),
    described("multi", 1, 0, "Queues the commands that follow"),
    described("exec", 1, 0, "Runs the queued commands one after another"),
    described("discard", 1, 0, "Discards the queued commands"),
    described("ping", -1, 0, "Returns PONG, or the argument"),
    described("echo", 2, 0, "Returns the argument"),
    described("hello", -1, 0, "Sets the protocol version, and describes the server"),
    described("auth", -2, 0, "Authenticates with an access token"),
    described("client", -2, 0, "Shows or sets properties of the connection"),
    described("command", -1, 0, "Describes the commands"),
    described("info", -1, 0, "Describes the server"),
    described("config", -2, 0, "Tells benchmarks that nothing is stored on disk"),
    described("select", 2, 0, "Accepts only 0, since there is one keyspace"),
    described("reset", 1, 0, "Resets the connection to its first state"),
    described("quit", -1, 0, "Closes the connection"),
];

/// Whether a command with this name, in any case, takes this number of arguments, including the name.
pub fn takes(name: &[u8], arguments: usize) -> bool {
    let known = COMMANDS.iter().find(|c| name.eq_ignore_ascii_case(c.name.as_bytes()));
    known.is_some_and(|c| {
        let wanted = usize::try_from(c.arity.unsigned_abs()).unwrap_or(usize::MAX);
        if c.arity < 0 { arguments >= wanted } else { arguments == wanted }
    })
}

/// Replies to `COMMAND` with the arguments `args`.
pub fn command(args: &[&[u8]], reply: &mut Reply<'_>) {
    let is = |text: &str| args.first().is_some_and(|a| a.eq_ignore_ascii_case(text.as_bytes()));
    let names = args.get(1..).unwrap_or_default();
    let find = |name: &&[u8]| COMMANDS.iter().find(|c| name.eq_ignore_ascii_case(c.name.as_bytes()));

    if args.is_empty() {
        reply.array(COMMANDS.len());
        COMMANDS.iter().for_each(|c| entry(c, reply));
    } else if is("count") {
        reply.unsigned(COMMANDS.len() as u64);
    } else if is("list") {
        reply.array(COMMANDS.len());
        COMMANDS.iter().for_each(|c| reply.bulk(c.name));
    } else if is("info") && !names.is_empty() {
        reply.array(names.len());
        names.iter().for_each(|name| match find(name) {
            Some(command) => entry(command, reply),
            None => reply.null(),
        });
    } else if is("info") {
        reply.array(COMMANDS.len());
        COMMANDS.iter().for_each(|c| entry(c, reply));
    } else if is("docs") {
        let picked: Vec<_> =
            if names.is_empty() { COMMANDS.iter().collect() } else { names.iter().filter_map(find).collect() };
        reply.map(picked.len());
        picked.into_iter().for_each(|c| docs(c, reply));
    } else {
        reply.error("ERR", "unknown subcommand; COMMAND takes COUNT, LIST, INFO and DOCS");
    }
}

/// Writes name, arity, flags, first key, last key, step, categories, tips, key specifications and subcommands.
fn entry(command: &Described, reply: &mut Reply<'_>) {
    reply.array(10);
    reply.bulk(command.name);
    reply.number(command.arity);
    reply.array(1);
    reply.simple("fast");
    reply.number(command.key);
    reply.number(command.key);
    reply.number(command.key.min(1));
    (0..4).for_each(|_| reply.array(0));
}

fn docs(command: &Described, reply: &mut Reply<'_>) {
    reply.bulk(command.name);
    reply.map(3);
    for (name, value) in [("summary", command.summary), ("since", "0.1.0"), ("group", "generic")] {
        reply.bulk(name);
        reply.bulk(value);
    }
}

/// Replies to `INFO` with the fields that clients look for when they connect, and a few for people.
pub fn info(resp: &Resp, reply: &mut Reply<'_>) {
    let identity = resp.api.control.identity();
    // clients wait while a server says that it is loading
    let loading = u8::from(resp.api.control.readiness() == Readiness::Joining);
    let commands: u64 = resp.counts.commands().map(|(_, n)| n).sum();

    let mut text = String::new();
    for (name, value) in [
        ("redis_version", REDIS_VERSION),
        ("redis_mode", "standalone"),
        ("role", "master"),
        ("spillgate_version", identity.version),
        ("node", identity.node.as_str()),
        ("readiness", resp.api.control.readiness().as_str()),
    ] {
        // writing to a string can't fail
        let _ = write!(text, "{name}:{value}\r\n");
    }
    for (name, value) in [
        ("loading", u64::from(loading)),
        ("process_id", u64::from(std::process::id())),
        ("uptime_in_seconds", identity.uptime.0 / 1_000_000_000),
        ("connected_clients", resp.counts.open()),
        ("total_commands_processed", commands),
    ] {
        let _ = write!(text, "{name}:{value}\r\n");
    }

    reply.bulk(text);
}
