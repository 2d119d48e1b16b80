//! The keys and arguments of the scripts.

use spillgate_core::limit::{Algorithm, Origin};
use spillgate_core::store::{Agreement, Compare, Decider, Heartbeat, StoreOp, StoreQuery, StoreUsage};

use spillgate_core::view::ReplicaId;

use crate::script::Script;

/// The number of arguments for each request.
const ARGUMENTS: usize = 42;

/// What a node tells the others through Redis: it decides by itself, or Redis decides for it.
const BY_ITSELF: &str = "self";
pub(crate) const BY_REDIS: &str = "redis";

/// A script with its keys and arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The script.
    pub script: Script,
    /// The keys that every command must declare.
    pub keys: Vec<String>,
    /// Keys that usually don't exist. While a slot moves, a Redis Cluster rejects a command that declares such a key.
    pub optional_keys: Vec<String>,
    /// The arguments.
    pub arguments: Vec<String>,
}

/// Who calls the scripts.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The cluster's name. It separates the keys of clusters that share one Redis.
    pub cluster: String,
    /// The node's process, which names its receipts.
    pub replica: ReplicaId,
    /// Whether Redis decides only at times, so that its counts may be out of date.
    pub is_fallback: bool,
}

impl Caller {
    /// The call that carries out `queries`. `texts` has the key of each.
    #[must_use]
    pub fn call<'a>(&self, texts: impl IntoIterator<Item = &'a str>, queries: &[StoreQuery]) -> Call {
        let mut call =
            Call { script: Script::of(queries), keys: Vec::new(), optional_keys: Vec::new(), arguments: Vec::new() };
        for (text, query) in texts.into_iter().zip(queries) {
            let limit = limit_name(query);
            let tag = query.rule.count_tag();
            // a plan with another period than its limit has a count of its own
            let tagged = |key: &str, tag: u64| if tag == 0 { key.to_owned() } else { format!("{key}@{tag:x}") };
            let [main, notes] = keys(&self.cluster, text, &limit);
            let notes = tagged(&notes, tag);
            let others = query.merged.iter().copied().chain((tag != 0).then_some(0));
            call.keys.push(tagged(&main, tag));
            call.optional_keys.extend(others.map(|other| tagged(&main, other)).chain([notes.clone()]));
            // the fields that decide.lua names, in the same order
            call.arguments.extend(rule_arguments(query));
            call.arguments.extend(request_arguments(query));
            call.arguments.extend(account_arguments(self, query));
            let resting =
                query.resting.iter().map(|period| format!("@{}-{}", period.starts / 1000, period.ends / 1000));
            let merged = query.merged.iter().map(|tag| format!("@{tag:x}"));
            call.arguments.extend([resting.collect(), merged.collect(), main, notes]);
        }
        call
    }

    /// The call that tells the other nodes how this node decides, and returns what they said.
    #[must_use]
    pub fn heartbeat(&self, heartbeat: Heartbeat) -> Call {
        let word = if heartbeat.decider == Decider::Store { BY_REDIS } else { BY_ITSELF };
        let last = (heartbeat.last.0 / 1000).to_string();
        let arguments = vec![self.replica.node.to_string(), word.to_owned(), last, flag(heartbeat.has_evicted)];
        Call { script: Script::Presence, keys: vec![self.register()], optional_keys: Vec::new(), arguments }
    }

    /// A check of cost 0 on a token bucket that nothing else uses. If Redis allows it, Redis allows real checks, too. Its
    /// key is in the slot of the register.
    #[must_use]
    pub fn trial(&self) -> Call {
        let mut arguments =
            vec![Algorithm::TokenBucket.as_str().to_owned(), "1".to_owned(), "1000000".to_owned(), "1".to_owned()];
        let [count, notes] = keys(&self.cluster, &self.register(), "trial");
        arguments.resize(ARGUMENTS - 4, "0".to_owned());
        arguments.extend([String::new(), String::new(), count.clone(), notes.clone()]);
        Call { script: Script::TokenBucket, keys: vec![count], optional_keys: vec![notes], arguments }
    }

    /// The key of the register of nodes.
    fn register(&self) -> String {
        format!("spillgate:{}:nodes", self.cluster)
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
        StoreOp::Charge | StoreOp::ChargeDenied(_) | StoreOp::ChargeLease | StoreOp::Read => "charge",
        StoreOp::Refund | StoreOp::RefundLease { .. } => "refund",
        StoreOp::Reset => "reset",
    };
    let (part, granted) = if let StoreOp::RefundLease { part, granted } = query.op { (part, granted) } else { (0, 0) };
    let [cost, reserved, mark, part, granted] =
        [query.cost, query.reserved, query.mark, part, granted].map(|number| number.to_string());
    [op.to_owned(), cost, reserved, mark, part, granted]
}

fn account_arguments(caller: &Caller, query: &StoreQuery) -> [String; 22] {
    let compare = match query.compare {
        Compare::Never => "never",
        Compare::IfMissing => "if_missing",
        Compare::Raise => "raise",
        Compare::Restore => "restore",
        Compare::Replace => "replace",
    };
    let agreement = if query.agreement == Agreement::Now { "now" } else { "later" };

    // A report keeps the count with its cluster. After a loss of data, the reports may add a grant twice, and a node can't
    // tell a peer that restarts from one that is cut off.
    let is_apart = query.agreement == Agreement::Never && query.op != StoreOp::Read;
    // in microseconds, because the script would round a larger number
    let cluster = if is_apart { 0 } else { query.episode.cluster / 1000 };

    let parts = match query.known {
        StoreUsage::Sliding { parts, .. } => parts.map(|used| used.to_string()).join(","),
        _ => String::new(),
    };
    let (window, used) = known(query);
    let receipt = query.receipt;
    let debt = query.inherited.as_ref();
    let outage = debt.map_or(query.episode.outage.0, |debt| debt.saved);
    let owner = if receipt.is_some() {
        debt.map_or_else(|| caller.replica.to_string(), |debt| debt.owner.clone())
    } else {
        String::new()
    };

    [
        compare.to_owned(),
        agreement.to_owned(),
        cluster.to_string(),
        (query.episode.evicted.0 / 1000).to_string(),
        (outage / 1000).to_string(),
        flag(query.episode.reset_stage.is_some()),
        query.age.map_or(-1.0, |age| micros(age.0)).to_string(),
        (query.answered / 1000).to_string(),
        window.to_string(),
        used,
        parts,
        query.owed.to_string(),
        debt.map_or_else(|| "none".to_owned(), |debt| debt.owed.to_string()),
        query.reset.to_string(),
        query.least.to_string(),
        query.most_added.map_or_else(|| "any".to_owned(), |most| most.to_string()),
        flag(caller.is_fallback),
        flag(query.episode.is_catching_up),
        owner,
        // the script would read digits alone as a number, and round it
        receipt.map_or_else(String::new, |receipt| format!("a{}", receipt.id)),
        receipt.map_or(0, |receipt| receipt.server).to_string(),
        receipt.and_then(|receipt| receipt.sum).map_or_else(|| "none".to_owned(), |sum| sum.to_string()),
    ]
}

fn micros(nanos: u64) -> f64 {
    nanos as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_trial_has_an_argument_for_each_field_of_the_script() {
        let (_, fields) = include_str!("../scripts/decide.lua").split_once("local FIELDS = {").unwrap();
        let fields = fields.split_once('}').unwrap().0.matches(',').count();
        let replica = ReplicaId { node: "a".into(), incarnation: 1 };
        let trial = Caller { cluster: "c".to_owned(), replica, is_fallback: false }.trial();
        assert_eq!(trial.arguments.len(), fields, "with fewer, the script would carry out nothing");
    }
}
