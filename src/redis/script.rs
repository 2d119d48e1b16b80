//! The scripts that run in Redis, with their arguments and replies.

use redis::{Cmd, RedisError, Value};
use spillgate_core::decision::Check;
use spillgate_core::limit::{Algorithm, Origin};
use spillgate_core::store::{StoreQuery, StoreReply, StoreUsage};

/// A script, with the hash under which Redis stores it.
pub(super) struct Script {
    text: &'static str,
    hash: String,
}

impl Script {
    fn new(text: &'static str) -> Self {
        Self { text, hash: redis::Script::new(text).get_hash().to_owned() }
    }

    /// The command that runs the script by its hash.
    pub(super) fn by_hash(&self, call: &Call) -> Cmd {
        call.command("EVALSHA", &self.hash)
    }

    /// The command that sends the whole script, which Redis then stores.
    pub(super) fn in_full(&self, call: &Call) -> Cmd {
        call.command("EVAL", self.text)
    }
}

/// The keys and arguments of a script.
#[derive(Clone, Debug, Default)]
pub(super) struct Call {
    keys: Vec<String>,
    arguments: Vec<String>,
}

/// The number of arguments for each key, and the index of the cost among them.
const ARGUMENTS: usize = 15;
const COST: usize = 5;

impl Call {
    /// The same call with a cost of 0 for every key. It only tells Redis what this node has granted.
    pub(super) fn of_nothing(mut self) -> Self {
        self.arguments.iter_mut().skip(COST).step_by(ARGUMENTS).for_each(|cost| "0".clone_into(cost));
        self
    }

    fn command(&self, name: &str, script: &str) -> Cmd {
        let mut command = redis::cmd(name);
        command.arg(script).arg(self.keys.len()).arg(&self.keys).arg(&self.arguments);
        command
    }
}

pub(super) struct Scripts {
    pub(super) token_bucket: Script,
    leaky_bucket: Script,
    fixed_window: Script,
    sliding_window: Script,
    expiring_counter: Script,
    calendar_window: Script,
    /// All algorithms in one script, for several limits at once.
    several: Script,
    pub(super) presence: Script,
}

macro_rules! script {
    ($($algorithm:literal),+) => {
        Script::new(concat!(
            include_str!("scripts/shared.lua"),
            $(include_str!(concat!("scripts/", $algorithm, ".lua")),)+
            include_str!("scripts/decide.lua")
        ))
    };
}

impl Scripts {
    pub(super) fn new() -> Self {
        Self {
            token_bucket: script!("token_bucket"),
            leaky_bucket: script!("leaky_bucket"),
            fixed_window: script!("fixed_window"),
            sliding_window: script!("sliding_window"),
            expiring_counter: script!("expiring_counter"),
            calendar_window: script!("calendar_window"),
            several: script!(
                "token_bucket",
                "leaky_bucket",
                "fixed_window",
                "sliding_window",
                "expiring_counter",
                "calendar_window"
            ),
            presence: Script::new(include_str!("scripts/presence.lua")),
        }
    }

    /// The script that decides `queries`.
    pub(super) fn of(&self, queries: &[StoreQuery]) -> &Script {
        match queries {
            [query] => match query.rule.algorithm() {
                Algorithm::TokenBucket => &self.token_bucket,
                Algorithm::LeakyBucket => &self.leaky_bucket,
                Algorithm::FixedWindow => &self.fixed_window,
                Algorithm::SlidingWindow => &self.sliding_window,
                Algorithm::ExpiringCounter => &self.expiring_counter,
                Algorithm::CalendarWindow => &self.calendar_window,
                // never asked: the nodes keep leases themselves
                Algorithm::Concurrency => &self.several,
            },
            _ => &self.several,
        }
    }
}

/// The key in Redis. All limits of one key share a hash tag, so that they are in one slot of a Redis Cluster.
pub(super) fn key(cluster: &str, check: &Check<'_>, query: &StoreQuery) -> String {
    let own = if query.rule.origin() == Origin::Inline { "~" } else { "" };
    format!("spillgate:{cluster}:{{{}}}:{own}{}", escaped(check.key), query.rule.limit())
}

/// Escapes the characters that would end the hash tag early.
fn escaped(key: &str) -> String {
    key.replace('%', "%25").replace('{', "%7B").replace('}', "%7D")
}

/// The call that decides `checks`.
pub(super) fn call(cluster: &str, checks: &[Check<'_>], queries: &[StoreQuery]) -> Call {
    let mut call = Call::default();
    for (check, query) in checks.iter().zip(queries) {
        call.keys.push(key(cluster, check, query));
        call.arguments.extend(arguments(check.cost, query));
    }
    call
}

/// The fields that decide.lua names, in the same order.
fn arguments(cost: u64, query: &StoreQuery) -> [String; ARGUMENTS] {
    let rule = &query.rule;
    let delay_max = rule.spec().max_delay.map_or(-1.0, |most| micros(most.0));
    let (used, window) = match query.known {
        StoreUsage::Bucket(used) => (used.to_string(), 0),
        StoreUsage::Window { number, current } => (current.to_string(), number),
    };
    let boundary =
        |ahead: u64| if rule.anchor().is_some() { rule.part_start(window + ahead) / 1000 } else { 0 }.to_string();
    let flag = |on: bool| u8::from(on).to_string();
    [
        rule.algorithm().as_str().to_owned(),
        rule.rate().tokens().to_string(),
        micros(rule.rate().period().0).to_string(),
        rule.capacity().to_string(),
        delay_max.to_string(),
        cost.to_string(),
        query.reserved.to_string(),
        flag(rule.spec().enforce),
        flag(query.first),
        window.to_string(),
        used,
        query.owed.to_string(),
        boundary(0),
        boundary(1),
        boundary(2),
    ]
}

fn micros(nanos: u64) -> f64 {
    nanos as f64 / 1e3
}

/// The call that tells the other nodes how this node decides, and returns what they said.
pub(super) fn presence_call(cluster: &str, node: &str, word: &str) -> Call {
    Call { keys: vec![register(cluster)], arguments: vec![node.to_owned(), word.to_owned()] }
}

fn register(cluster: &str) -> String {
    format!("spillgate:{cluster}:nodes")
}

/// A check of cost 0 on a token bucket that nothing else uses. If Redis allows it, Redis allows real checks, too. Its
/// key is in the slot of the register.
pub(super) fn trial_call(cluster: &str) -> Call {
    let mut arguments =
        vec![Algorithm::TokenBucket.as_str().to_owned(), "1".to_owned(), "1000000".to_owned(), "1".to_owned()];
    arguments.resize(ARGUMENTS, "0".to_owned());
    Call { keys: vec![format!("spillgate:{cluster}:{{{}}}:trial", register(cluster))], arguments }
}

/// The replies to `queries`, in the same order. Returns `None` if the reply has an unknown format.
pub(super) fn words(queries: &[StoreQuery], reply: Value) -> Option<Vec<StoreReply>> {
    let parts: Vec<String> = redis::from_redis_value(reply).ok()?;
    let (time, rest) = parts.split_first()?;
    let wall = (time.parse::<f64>().ok()? * 1e3) as u64;
    if rest.len() != queries.len() * 5 {
        return None;
    }
    let word = |(query, parts): (&StoreQuery, &[String])| {
        let whole = |text: &str| text.parse::<f64>().ok().map(|n| n as u64);
        let used = if query.rule.algorithm().windowed() {
            StoreUsage::Window { number: whole(&parts[2])?, current: whole(&parts[3])? }
        } else {
            StoreUsage::Bucket(parts[1].parse().ok()?)
        };
        Some(StoreReply { granted: parts[0] == "1", used, wall })
    };
    queries.iter().zip(rest.chunks(5)).map(word).collect()
}

/// For each other node, its last message, and by how many microseconds that is older than this node's previous message.
pub(super) fn presences(reply: Value) -> Result<Vec<(String, String, u64)>, RedisError> {
    let parts: Vec<String> = redis::from_redis_value(reply)?;
    let told = |three: &[String]| Some((three[0].clone(), three[1].clone(), three[2].parse().ok()?));
    Ok(parts.chunks_exact(3).filter_map(told).collect())
}
