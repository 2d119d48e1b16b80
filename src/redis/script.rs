//! The scripts that run in Redis, with their arguments and replies.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use redis::{Cmd, RedisError, Value};
use spillgate_core::limit::{Algorithm, Origin};
use spillgate_core::store::{
    Agreement, Compare, Decider, Heartbeat, PARTS, Presences, StoreOp, StoreQuery, StoreReply, StoreUsage,
};
use spillgate_core::time::Nanos;

/// A script, with the hash under which Redis stores it.
pub(super) struct Script {
    text: &'static str,
    hash: String,
    /// Whether Redis has run the script for a request since it was last down.
    pub(super) is_stored: AtomicBool,
}

impl Script {
    fn new(text: &'static str) -> Self {
        Self { text, hash: redis::Script::new(text).get_hash().to_owned(), is_stored: AtomicBool::new(false) }
    }

    /// The command that runs the script by its hash.
    pub(super) fn by_hash(&self, call: &Call, is_cluster: bool) -> Cmd {
        call.command("EVALSHA", &self.hash, is_cluster)
    }

    /// The command that sends the whole script, which Redis then stores.
    pub(super) fn in_full(&self, call: &Call, is_cluster: bool) -> Cmd {
        call.command("EVAL", self.text, is_cluster)
    }
}

/// The keys and arguments of a script.
#[derive(Clone, Debug, Default)]
pub(super) struct Call {
    keys: Vec<String>,
    /// Keys that usually don't exist. While a slot moves, a Redis Cluster refuses a command that declares such a key.
    optional_keys: Vec<String>,
    arguments: Vec<String>,
}

/// Who calls the scripts.
pub(super) struct Caller {
    /// The cluster's name. It separates the keys of clusters that share one Redis.
    pub(super) cluster: String,
    /// The node's process, which names its receipts.
    pub(super) replica: String,
    /// Whether Redis decides only at times, so that its counts may be out of date.
    pub(super) is_fallback: bool,
}

/// The number of arguments for each request, and of words in its reply.
const ARGUMENTS: usize = 39;
const REPLY_WORDS: usize = 7;

/// What a node tells the others through Redis: it decides by itself, or Redis decides for it.
const BY_ITSELF: &str = "self";
const BY_REDIS: &str = "redis";

impl Call {
    fn command(&self, name: &str, script: &str, is_cluster: bool) -> Cmd {
        let optional = if is_cluster { &[] } else { &self.optional_keys[..] };
        let mut command = redis::cmd(name);
        command.arg(script).arg(self.keys.len() + optional.len()).arg(&self.keys).arg(optional).arg(&self.arguments);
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
            include_str!("scripts/notes.lua"),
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

    /// Notes that Redis may have lost the scripts.
    pub(super) fn forget_stored(&self) {
        let Self {
            token_bucket, leaky_bucket, fixed_window, sliding_window, expiring_counter, calendar_window, ..
        } = self;
        let single = [token_bucket, leaky_bucket, fixed_window, sliding_window, expiring_counter, calendar_window];
        for script in single.into_iter().chain([&self.several]) {
            script.is_stored.store(false, Relaxed);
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

/// The keys in Redis of a count and of its notes. All limits of one key share a hash tag, so that they are in one slot of
/// a Redis Cluster.
fn keys(cluster: &str, key: &str, limit: &str) -> [String; 2] {
    let key = escaped(key);
    ["", "notes"].map(|kind| format!("spillgate:{cluster}:{kind}{{{key}}}:{limit}"))
}

/// The name of a query's limit in the keys of Redis.
fn limit_name(query: &StoreQuery) -> String {
    let own = if query.rule.origin() == Origin::Inline { "~" } else { "" };
    format!("{own}{}", query.rule.limit())
}

/// Escapes the characters that would end the hash tag early.
fn escaped(key: &str) -> String {
    key.replace('%', "%25").replace('{', "%7B").replace('}', "%7D")
}

/// The call that carries out `queries`. `texts` has the key of each.
pub(super) fn call<'a>(caller: &Caller, texts: impl IntoIterator<Item = &'a str>, queries: &[StoreQuery]) -> Call {
    let mut call = Call::default();
    for (text, query) in texts.into_iter().zip(queries) {
        let (limit, tag) = (limit_name(query), query.rule.count_tag());
        // a plan with another period than its limit has a count of its own
        let tagged = |key: &str, tag: u64| if tag == 0 { key.to_owned() } else { format!("{key}@{tag:x}") };
        let [main, notes] = keys(&caller.cluster, text, &limit);
        let (notes, others) = (tagged(&notes, tag), query.merged.iter().copied().chain((tag != 0).then_some(0)));
        call.keys.push(tagged(&main, tag));
        call.optional_keys.extend(others.map(|other| tagged(&main, other)).chain([notes.clone()]));
        // the fields that decide.lua names, in the same order
        call.arguments.extend(rule_arguments(query));
        call.arguments.extend(request_arguments(query));
        call.arguments.extend(account_arguments(caller, query));
        let resting = query.resting.iter().map(|period| format!("@{}-{}", period.starts / 1000, period.ends / 1000));
        let merged = query.merged.iter().map(|tag| format!("@{tag:x}"));
        call.arguments.extend([resting.collect(), merged.collect(), main, notes]);
    }
    call
}

/// The number of the node's window, and the tokens used.
fn known(query: &StoreQuery) -> (u64, String) {
    match query.known {
        StoreUsage::Bucket(used) => (0, used.to_string()),
        StoreUsage::Window { number, current } => (number, current.to_string()),
        StoreUsage::Sliding { number, parts } => (number, parts.iter().sum::<u64>().to_string()),
    }
}

fn flag(on: bool) -> String {
    u8::from(on).to_string()
}

fn rule_arguments(query: &StoreQuery) -> [String; 10] {
    let rule = &query.rule;
    let boundary = |ahead: u64| match query.known {
        StoreUsage::Window { number, .. } if rule.anchor().is_some() => rule.part_start(number + ahead) / 1000,
        _ => 0,
    };
    [
        rule.algorithm().as_str().to_owned(),
        rule.rate().tokens().to_string(),
        micros(if rule.rate().is_fixed() { rule.window() } else { rule.rate().period() }.0).to_string(),
        rule.capacity().to_string(),
        rule.spec().max_delay.map_or(-1.0, |most| micros(most.0)).to_string(),
        flag(rule.spec().enforce),
        flag(rule.counts_all()),
        boundary(0).to_string(),
        boundary(1).to_string(),
        boundary(2).to_string(),
    ]
}

fn request_arguments(query: &StoreQuery) -> [String; 6] {
    let op = match query.op {
        StoreOp::Check => "check",
        StoreOp::Try => "try",
        StoreOp::Charge | StoreOp::ChargeRefused(_) | StoreOp::ChargeLease | StoreOp::Read => "charge",
        StoreOp::Refund | StoreOp::RefundLease { .. } => "refund",
        StoreOp::Reset => "reset",
    };
    let (part, granted) = if let StoreOp::RefundLease { part, granted } = query.op { (part, granted) } else { (0, 0) };
    let [cost, reserved, mark, part, granted] =
        [query.cost, query.reserved, query.mark, part, granted].map(|number| number.to_string());
    [op.to_owned(), cost, reserved, mark, part, granted]
}

fn account_arguments(caller: &Caller, query: &StoreQuery) -> [String; 19] {
    let compare = match query.compare {
        Compare::Never => "never",
        Compare::IfMissing => "if_missing",
        Compare::Raise => "raise",
        Compare::Restore => "restore",
        Compare::Replace => "replace",
    };
    let agreement = if query.agreement == Agreement::Now { "now" } else { "later" };
    // in microseconds, because the script would round a larger number
    let cluster = if query.agreement == Agreement::Never { 0 } else { query.episode.cluster / 1000 };
    let parts = match query.known {
        StoreUsage::Sliding { parts, .. } => parts.map(|used| used.to_string()).join(","),
        _ => String::new(),
    };
    let ((window, used), receipt) = (known(query), query.receipt);
    [
        compare.to_owned(),
        agreement.to_owned(),
        cluster.to_string(),
        (query.episode.evicted.0 / 1000).to_string(),
        query.age.map_or(-1.0, |age| micros(age.0)).to_string(),
        (query.answered / 1000).to_string(),
        window.to_string(),
        used,
        parts,
        query.owed.to_string(),
        query.reset.to_string(),
        query.least.to_string(),
        query.most_added.map_or_else(|| "any".to_owned(), |most| most.to_string()),
        flag(caller.is_fallback),
        flag(query.episode.is_catching_up),
        receipt.map_or_else(String::new, |_| caller.replica.clone()),
        // the script would read digits alone as a number, and round it
        receipt.map_or_else(String::new, |receipt| format!("a{}", receipt.id)),
        receipt.map_or(0, |receipt| receipt.server).to_string(),
        receipt.and_then(|receipt| receipt.sum).map_or_else(|| "none".to_owned(), |sum| sum.to_string()),
    ]
}

fn micros(nanos: u64) -> f64 {
    nanos as f64 / 1e3
}

/// The call that tells the other nodes how this node decides, and returns what they said.
pub(super) fn presence_call(cluster: &str, node: &str, heartbeat: Heartbeat) -> Call {
    let word = if heartbeat.decider == Decider::Store { BY_REDIS } else { BY_ITSELF };
    let last = (heartbeat.last.0 / 1000).to_string();
    let arguments = vec![node.to_owned(), word.to_owned(), last, flag(heartbeat.has_evicted)];
    Call { keys: vec![register(cluster)], arguments, ..Call::default() }
}

fn register(cluster: &str) -> String {
    format!("spillgate:{cluster}:nodes")
}

/// A check of cost 0 on a token bucket that nothing else uses. If Redis allows it, Redis allows real checks, too. Its
/// key is in the slot of the register.
pub(super) fn trial_call(cluster: &str) -> Call {
    let mut arguments =
        vec![Algorithm::TokenBucket.as_str().to_owned(), "1".to_owned(), "1000000".to_owned(), "1".to_owned()];
    let [count, notes] = keys(cluster, &register(cluster), "trial");
    arguments.resize(ARGUMENTS - 4, "0".to_owned());
    arguments.extend([String::new(), String::new(), count.clone(), notes.clone()]);
    Call { keys: vec![count], optional_keys: vec![notes], arguments }
}

/// The replies to `queries`, in the same order. Returns `None` if the reply has an unknown format.
pub(super) fn replies(queries: &[StoreQuery], reply: Value) -> Option<Vec<StoreReply>> {
    let words: Vec<String> = redis::from_redis_value(reply).ok()?;
    let (time, rest) = words.split_first().filter(|(_, rest)| rest.len() == queries.len() * REPLY_WORDS)?;
    let number = |text: &str| text.parse::<f64>().ok();
    let whole = |text: &str| number(text).map(|n| n as u64);
    let wall = whole(time)?.checked_mul(1000)?;
    let reply = |(query, words): (&StoreQuery, &[String])| {
        let [granted, taken, mark, receipt, life, window, used] = words else { return None };
        let used = match query.known {
            StoreUsage::Bucket(_) => StoreUsage::Bucket(number(used)?),
            StoreUsage::Window { .. } => StoreUsage::Window { number: whole(window)?, current: whole(used)? },
            StoreUsage::Sliding { .. } => {
                let parts: [u64; PARTS] = used.split(' ').map(whole).collect::<Option<Vec<_>>>()?.try_into().ok()?;
                StoreUsage::Sliding { number: whole(window)?, parts }
            }
        };
        let (taken, receipt) = (number(taken)? as i64, number(receipt)? as i64);
        let (mark, receipt_life) = (whole(mark)?, Nanos(whole(life)?).times(1000));
        Some(StoreReply { granted: granted == "1", taken, used, mark, receipt, receipt_life, wall })
    };
    queries.iter().zip(rest.chunks(REPLY_WORDS)).map(reply).collect()
}

/// Reads the reply to a heartbeat.
pub(super) fn presences(reply: Value) -> Result<Presences, RedisError> {
    let words: Vec<String> = redis::from_redis_value(reply)?;
    let told = |three: &[String]| {
        let micros: u64 = three[2].parse().ok()?;
        let decider = if three[1] == BY_REDIS { Decider::Store } else { Decider::Nodes };
        Some((three[0].clone(), (decider, Nanos(micros.saturating_mul(1000)))))
    };
    let others = words.get(4..).unwrap_or_default().chunks_exact(3).filter_map(told).collect();
    let time = |index: usize| Nanos(words.get(index).and_then(|word| word.parse().ok()).unwrap_or(0)).times(1000);
    let made = words.first().cloned().unwrap_or_default();
    Ok(Presences { made, previous: time(1), at: time(2), evicted: time(3), others })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_trial_has_an_argument_for_each_field_of_the_script() {
        let (_, fields) = include_str!("scripts/decide.lua").split_once("local FIELDS = {").unwrap();
        let fields = fields.split_once('}').unwrap().0.matches(',').count();
        assert_eq!(trial_call("c").arguments.len(), fields, "with fewer, the script would carry out nothing");
    }
}
