//! Carries the messages between the nodes and Redis, as the daemon does. The core decides what is sent, and what
//! follows from a reply.

mod requests;
mod server;

use std::collections::BTreeMap;
use std::sync::Arc;

use spillgate_core::internals::store::{REPORTED_WITHIN, StoreQuery, TICK_EVERY, When};
use spillgate_core::node::{Backlog, Heartbeats, Node};
use spillgate_core::time::{Nanos, Now};
use spillgate_redis::{Call, Caller, presences, replies};

pub(super) use self::requests::Task;
use self::server::Connection;
pub(super) use self::server::Server;
use super::responses::Ruling;
use super::{BEAT, FIRST_TIMEOUT, PeerMessage, REDIS_TICK, Spillgate, time};
use crate::observe::Observation;
use crate::scenario::{Endpoint, Redis};
use crate::world::{Message, World};

/// How long a report waits for its reply at least.
const REPORT_TIMEOUT_MIN: Nanos = Nanos::SECOND;
/// After this time without a reply, the connection counts as broken.
const REPLY_WITHIN: Nanos = Nanos::from_secs(10);
/// The chance that a node asks the Sentinels at a tick. The daemon asks them twice a second.
const ASKS_SENTINELS: f64 = 0.1;

/// A call on its way to Redis, or its reply. The number identifies the call among those of its process.
#[derive(Debug)]
pub(crate) enum RedisMessage {
    /// Without a connection, it is only an attempt to connect, which fails.
    Call(u64, Option<Connection>, Call),
    /// `None` stands for an error.
    Reply(u64, Option<(Connection, Vec<String>)>),
}

/// A process's side of Redis.
#[derive(Debug)]
pub(super) struct Client {
    caller: Caller,
    timeout: Nanos,
    /// The address of the server, see [`Server::primary`].
    primary: usize,
    /// The calls without a reply, by their numbers.
    exchanges: BTreeMap<u64, Exchange>,
    /// The requests that wait for some time, by numbers like those of the calls. One without a ruling gets another
    /// attempt.
    held: BTreeMap<u64, (Task, Option<Ruling>)>,
    next_number: u64,
    backlog: Option<Backlog>,
    heartbeats: Heartbeats,
}

#[derive(Debug)]
struct Exchange {
    /// The key's text and the query. `None` for a heartbeat.
    query: Option<(String, StoreQuery)>,
    /// What waits for the reply. `None` once its time is up.
    task: Option<Task>,
}

impl Client {
    /// Notes that the call of `task` has failed, or that its reply `is_late`.
    fn note_failure(&mut self, node: &Node, task: &Task, is_late: bool, now: Now) {
        if matches!(task, Task::Heartbeat) {
            self.heartbeats.note_lost(store_of(node), is_late, now);
        }
        if !matches!(task, Task::Report) {
            let _ = store_of(node).note_failure();
        }
    }

    /// Sets a timer under a new number, and returns that number.
    fn set_timer(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, after: Nanos) -> u64 {
        self.next_number += 1;
        world.timer(at, after, FIRST_TIMEOUT + self.next_number);
        self.next_number
    }
}

impl Spillgate {
    /// The paths that the calls have taken through their scripts.
    #[cfg(test)]
    pub(crate) fn paths_in_redis(&self) -> spillgate_redis::Paths {
        self.server.as_ref().map(|server| server.model.paths()).unwrap_or_default()
    }

    /// Gives a starting node its Redis.
    pub(super) fn attach_redis(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        at: Endpoint,
        node: &Node,
        redis: Redis,
    ) -> Client {
        let when = if redis.is_fallback {
            When::CutOff { min_peers: redis.min_peers, expected: world.nodes() > 1 }
        } else {
            When::Always { join_timeout: self.join_timeout }
        };

        node.attach_store(when, time(world, at, node));
        world.timer(at, Nanos(1000), BEAT);
        world.timer(at, Nanos(1000), REDIS_TICK);

        let wall = world.clock(world.store()).wall;
        Client {
            caller: Caller {
                cluster: "sim".to_owned(),
                replica: node.replica().clone(),
                is_fallback: redis.is_fallback,
            },
            timeout: redis.timeout,
            primary: self.server.as_mut().and_then(|server| server.primary(wall)).unwrap_or_default(),
            exchanges: BTreeMap::new(),
            held: BTreeMap::new(),
            next_number: 0,
            backlog: None,
            heartbeats: Heartbeats::default(),
        }
    }

    /// Ends the use of Redis at a node that leaves. The node carries out the requests that still wait.
    pub(super) fn detach_redis(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint) {
        let Some(client) = self.processes[at].as_mut().and_then(|process| process.redis.take()) else { return };
        let waiting = client.exchanges.into_values().filter_map(|exchange| Some((exchange.task?, None)));
        for (task, ruling) in waiting.chain(client.held.into_values()) {
            self.finish(world, at, task, ruling);
        }
    }

    /// The node and its client, if it runs and uses Redis, and the node's time.
    fn client(&mut self, world: &World<'_, PeerMessage>, at: Endpoint) -> Option<(&Node, &mut Client, Now)> {
        let process = self.processes[at].as_mut()?;
        Some((&process.node, process.redis.as_mut()?, time(world, at, &process.node)))
    }

    pub(super) fn beat(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint) {
        let Some((node, client, now)) = self.client(world, at) else { return };
        client.heartbeats.begin(store_of(node));
        let heartbeat = store_of(node).heartbeat(now);
        let exchange = Exchange { query: None, task: Some(Task::Heartbeat) };
        self.send_call(world, at, exchange, |caller, _| caller.heartbeat(heartbeat));
    }

    /// Sets the timer for the heartbeat that follows one that has ended.
    fn beat_later(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint) {
        if let Some((node, client, _)) = self.client(world, at) {
            world.timer(at, client.heartbeats.pause(store_of(node)), BEAT);
        }
    }

    /// Follows the time, the peers and the Sentinels, and reports what the node owes.
    pub(super) fn tick_redis(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint) {
        let wall = world.clock(world.store()).wall;
        let named = self.server.as_mut().and_then(|server| server.primary(wall));
        let Some((node, client, now)) = self.client(world, at) else { return };
        if let Some(primary) = named.filter(|named| *named != client.primary && world.random().happens(ASKS_SENTINELS))
        {
            client.primary = primary;
            store_of(node).note_new_connection();
        }
        let _ = store_of(node).tick(now);
        let status = store_of(node).status();
        let decides_alone = node.limiter().store_decides() && !status.shares;
        world.observe(&Observation::Redis {
            at: world.stage().scenario_time(),
            node: at,
            is_up: status.is_up,
            decides_alone,
        });

        if client.backlog.is_none() {
            client.backlog = store_of(node).begin_sync();
        }
        self.report_backlog(world, at);
        world.timer(at, TICK_EVERY, REDIS_TICK);
    }

    /// Reports the next keys of the search under way, once the earlier ones have their replies.
    fn report_backlog(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint) {
        while let Some((node, client, now)) = self.client(world, at)
            && !client.exchanges.values().any(|exchange| matches!(exchange.task, Some(Task::Report)))
            && let Some(backlog) = &mut client.backlog
        {
            let Some(keys) = store_of(node).next_to_sync(backlog, now) else {
                client.backlog = None;
                return;
            };
            let query_of = |(rule, key): &(_, _)| {
                let key = AsRef::<str>::as_ref(key);
                Some((key.to_owned(), store_of(node).sync_query(rule, key, now)?))
            };
            for query in Vec::from_iter(keys.iter().filter_map(query_of)) {
                self.send_query(world, at, query, Task::Report);
            }
        }
    }

    fn send_query(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        at: Endpoint,
        query: (String, StoreQuery),
        task: Task,
    ) {
        let (key, mut query) = query;
        (self.alter_query)(&mut query);
        let exchange = Exchange { query: Some((key, query)), task: Some(task) };
        self.send_call(world, at, exchange, |caller, query| {
            let (key, query) = query.expect("the exchange has a query");
            caller.call([key.as_str()], std::slice::from_ref(query))
        });
    }

    fn send_call(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        at: Endpoint,
        exchange: Exchange,
        make_call: impl FnOnce(&Caller, Option<&(String, StoreQuery)>) -> Call,
    ) {
        let client = self.processes[at].as_mut().and_then(|process| process.redis.as_mut());
        let (Some(client), Some(server)) = (client, &mut self.server) else { return };
        let call = make_call(&client.caller, exchange.query.as_ref());
        let is_report = matches!(exchange.task, Some(Task::Report));
        let timeout = if is_report { client.timeout.max(REPORT_TIMEOUT_MIN) } else { client.timeout };
        let number = client.set_timer(world, at, timeout);
        client.exchanges.insert(number, exchange);
        let connection = server.connect(client.primary, world.clock(world.store()).wall);
        let bytes = length(call.keys.iter().chain(&call.optional_keys).chain(&call.arguments));
        let message = PeerMessage::Redis(Arc::new(RedisMessage::Call(number, connection, call)));
        world.send(at, world.store(), Message::stream(bytes, message));
    }

    pub(super) fn deliver_redis(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        (from, to): (Endpoint, Endpoint),
        message: &RedisMessage,
    ) {
        let wall = world.clock(world.store()).wall;
        let Some(server) = &mut self.server else { return };

        match message {
            RedisMessage::Call(number, connection, call) => {
                let reply = connection.and_then(|connection| Some((connection, server.run(connection, call, wall)?)));
                let bytes = length(reply.iter().flat_map(|(_, words)| words));
                let message = PeerMessage::Redis(Arc::new(RedisMessage::Reply(*number, reply)));
                world.send(to, from, Message::stream(bytes, message));
            }
            RedisMessage::Reply(number, reply) => {
                let reply = reply.as_ref().filter(|(connection, _)| server.is_open(*connection, wall));
                // replies come in order, so the earlier calls were on a connection that has broken
                while let Some((_, client, _)) = self.client(world, to)
                    && let Some(first) = client.exchanges.first_entry().filter(|first| first.key() <= number)
                {
                    let words = if first.key() == number { reply.map(|(_, words)| &words[..]) } else { None };
                    let exchange = first.remove();
                    self.end_exchange(world, to, exchange, words);
                }
            }
        }
    }

    /// Handles the timer of the call or the held request with this number.
    pub(super) fn time_out(&mut self, world: &mut World<'_, PeerMessage>, at: Endpoint, number: u64) {
        let Some((node, client, now)) = self.client(world, at) else { return };
        match client.held.remove(&number) {
            Some((task, None)) => return self.try_again(world, at, task),
            Some((task, ruling)) => return self.finish(world, at, task, ruling),
            None => {}
        }
        let Some(exchange) = client.exchanges.get_mut(&number) else { return };
        if let Some(task) = exchange.task.take() {
            client.note_failure(node, &task, true, now);
            world.timer(at, REPLY_WITHIN, FIRST_TIMEOUT + number);
            self.finish(world, at, task, None);
        } else if let Some(exchange) = client.exchanges.remove(&number) {
            self.end_exchange(world, at, exchange, None);
        }
    }

    /// Takes the `words` of a reply. Without them, the call has failed.
    fn end_exchange(
        &mut self,
        world: &mut World<'_, PeerMessage>,
        at: Endpoint,
        Exchange { query, task }: Exchange,
        words: Option<&[String]>,
    ) {
        let Some((node, client, now)) = self.client(world, at) else { return };

        let store = store_of(node);
        let mut ruling = None;
        match (&query, words, &task) {
            (Some((key, query)), Some(words), task) => {
                let reply = replies(std::slice::from_ref(query), words).expect("the script has written it")[0];
                match task {
                    Some(task) => ruling = requests::apply(node, key, query, &reply, task, now),
                    None => store.note_unapplied(query, &reply, now),
                }
            }
            (None, Some(words), Some(_)) => _ = client.heartbeats.handle_reply(store, presences(words), now),
            (Some((_, query)), None, _) => store.note_unanswered(query),
            (None, ..) => {}
        }

        let Some(task) = task else { return };
        if words.is_none() {
            client.note_failure(node, &task, false, now);
        }
        if matches!(ruling, Some(Ruling::Changed(result)) if result.doubt.is_some()) {
            let number = client.set_timer(world, at, REPORTED_WITHIN);
            client.held.insert(number, (task, ruling));
        } else {
            self.finish(world, at, task, ruling);
        }
    }
}

fn store_of(node: &Node) -> spillgate_core::node::Store<'_> {
    node.store().expect("a node with a client has a store")
}

/// About the bytes that these words take in Redis's protocol.
fn length<'a>(words: impl Iterator<Item = &'a String>) -> usize {
    words.map(|word| word.len() + 6).sum::<usize>() + 16
}
