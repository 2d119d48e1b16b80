//! The keys and arguments of the scripts.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde_json::json;
use spillgate_core::internals::store::{Agreement, Compare, Decider, Heartbeat, StoreOp, StoreQuery, StoreUsage};
use spillgate_core::limit::{Algorithm, Origin};
use spillgate_core::time::Nanos;
use spillgate_core::view::ReplicaId;

use crate::fields::Fields;
use crate::script::Script;

/// The most requests in a usual batch. `usual.lua` copies the reply for each.
const USUAL_BATCH_MAX: usize = 32;

/// What a node tells the others through Redis: it decides by itself, or Redis decides for it.
const BY_ITSELF: &str = "self";
pub(crate) const BY_REDIS: &str = "redis";

/// A script with its keys and arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The script.
    pub script: Script,
    /// The keys that every command must declare, one for each request.
    pub keys: Vec<String>,
    /// Keys that usually don't exist. While a slot moves, a Redis Cluster rejects a command that declares such a key.
    pub optional_keys: Vec<String>,
    /// The arguments.
    pub arguments: Vec<String>,
    /// Where the field `common` ends, with which the first argument begins.
    common_end: usize,
}

impl Call {
    const fn new(script: Script) -> Self {
        Self { script, keys: Vec::new(), optional_keys: Vec::new(), arguments: Vec::new(), common_end: 0 }
    }

    /// Adds the requests of `other`, as a batch with a text of its own in the reply. Neither call may be a heartbeat, and one
    /// server must have all their keys.
    pub fn append(&mut self, other: Self) {
        if self.script != other.script {
            self.script = Script::Several;
        }
        self.keys.extend(other.keys);
        self.optional_keys.extend(other.optional_keys);

        for mut request in other.arguments {
            // Redis then reads these fields only once
            if self.common_end > 0 && request.starts_with(&self.arguments[0][..self.common_end]) {
                request.replace_range(..=self.common_end, "{");
            }
            self.arguments.push(request);
        }
    }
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
    /// The call that carries out `queries`, all or none. `texts` has the key of each.
    #[must_use]
    pub fn call<'a>(&self, texts: impl IntoIterator<Item = &'a str>, queries: &[StoreQuery]) -> Call {
        let mut call = Call::new(Script::of(queries));
        let has_repeated_key =
            queries.len() > 1 && BTreeSet::from_iter(queries.iter().map(|query| query.key)).len() < queries.len();

        for (text, query) in texts.into_iter().zip(queries) {
            let mut fields = Fields::new();
            let common_end = fields.object("common", |fields| self.add_common(fields, query));
            if call.arguments.is_empty() {
                call.common_end = common_end;
            }

            add_request(&mut fields, query);
            add_total(&mut fields, query);
            add_report(&mut fields, query);
            add_receipt(&mut fields, query);
            self.add_keys(&mut call, &mut fields, text, query);
            fields.flag("is_unusual", has_repeated_key || queries.len() > USUAL_BATCH_MAX || !is_usual(query));
            fields.flag("has_next", call.keys.len() < queries.len());
            call.arguments.push(fields.finish());
        }
        call
    }

    fn add_keys(&self, call: &mut Call, fields: &mut Fields, text: &str, query: &StoreQuery) {
        // a plan with another period than its limit has a count of its own
        let tagged = |key: String, tag: u64| if tag == 0 { key } else { format!("{key}@{tag:x}") };
        let tag = query.rule.count_tag();
        let [main, notes] = keys(&self.cluster, text, &limit_name(query));
        let notes = tagged(notes, tag);
        fields.text("notes", &notes);

        if tag != 0 || !query.merged.is_empty() {
            fields.text("main", &main);
            let others = query.merged.iter().copied().chain((tag != 0).then_some(0));
            call.optional_keys.extend(others.map(|other| tagged(main.clone(), other)));
        }
        call.optional_keys.push(notes);
        call.keys.push(tagged(main, tag));
    }

    /// Adds the fields that the requests under one limit usually share.
    fn add_common(&self, fields: &mut Fields, query: &StoreQuery) {
        add_rule(fields, query);
        fields.integer("cost", query.cost);
        fields.flag("is_fallback", self.is_fallback);
        if let StoreUsage::Window { number, .. } | StoreUsage::Sliding { number, .. } = query.known {
            fields.integer("window", number);
        }

        let Some(receipt) = query.receipt else { return };

        let owner =
            query.inherited.as_ref().map_or_else(|| self.replica.to_string(), |handover| handover.owner.clone());
        fields.text("node", &owner);
        fields.integer("server", receipt.server);
    }

    /// The call that tells the other nodes how this node decides, and returns what they said.
    #[must_use]
    pub fn heartbeat(&self, heartbeat: Heartbeat) -> Call {
        let word = if heartbeat.decider == Decider::Store { BY_REDIS } else { BY_ITSELF };
        let last = (heartbeat.last.0 / 1000).to_string();
        let has_evicted = u8::from(heartbeat.has_evicted).to_string();
        let arguments = vec![self.replica.node.to_string(), word.to_owned(), last, has_evicted];
        Call { keys: vec![self.register()], arguments, ..Call::new(Script::Presence) }
    }

    /// A check of cost 0 on a token bucket that nothing else uses. If Redis allows it, Redis allows real checks, too. Its
    /// key is in the slot of the register.
    #[must_use]
    pub fn trial(&self) -> Call {
        let [count, notes] = keys(&self.cluster, &self.register(), "trial");
        let request = json!({
            "common": { "algorithm": Algorithm::TokenBucket.as_str(), "tokens": 1, "period": 1_000_000, "capacity": 1 },
            "cost": 0, "used": 0, "notes": notes,
        });
        let arguments = vec![request.to_string()];
        Call { keys: vec![count], optional_keys: vec![notes], arguments, ..Call::new(Script::TokenBucket) }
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
    ["", "notes"].map(|kind| ["spillgate:", cluster, ":", kind, "{", &key, "}:", limit].concat())
}

/// The name of a query's limit in the keys of Redis.
fn limit_name(query: &StoreQuery) -> String {
    let own = if query.rule.origin() == Origin::Inline { "~" } else { "" };
    [own, query.rule.limit()].concat()
}

/// Escapes the characters that would end the hash tag early.
fn escaped(key: &str) -> Cow<'_, str> {
    if !key.contains(['%', '{', '}']) {
        return key.into();
    }
    key.replace('%', "%25").replace('{', "%7B").replace('}', "%7D").into()
}

/// Whether the query only takes tokens, and has nothing to report. Only then does the script try `usual.lua`.
fn is_usual(query: &StoreQuery) -> bool {
    let owes = query.owed != 0 || query.reset > 0 || query.least > 0 || query.inherited.is_some();
    let has_other_counts = !query.merged.is_empty() || !query.resting.is_empty();
    let may_lower = query.op.lowers() || matches!(query.compare, Compare::Restore | Compare::Replace);
    !(owes || has_other_counts || may_lower)
}

fn add_rule(fields: &mut Fields, query: &StoreQuery) {
    let rule = &query.rule;
    fields.text("algorithm", rule.algorithm().as_str());
    fields.integer("tokens", rule.rate().tokens());
    fields.number(
        "period",
        micros(if rule.rate().is_blocked_or_unlimited() { rule.window() } else { rule.rate().period() }),
    );
    fields.integer("capacity", rule.capacity());
    fields.flag("is_inline", rule.origin() == Origin::Inline);
    fields.flag("is_dry_run", !rule.spec().enforce);
    fields.flag("counts_all", rule.counts_all());
    if let Some(most) = rule.spec().max_delay {
        fields.number("delay_max", micros(most));
    }

    if let StoreUsage::Window { number, .. } = query.known
        && rule.anchor().is_some()
    {
        for (name, part) in ["begins", "ends", "next_ends"].into_iter().zip(number..) {
            fields.integer(name, rule.part_start(part) / 1000);
        }
    }
}

fn add_request(fields: &mut Fields, query: &StoreQuery) {
    let op = match query.op {
        StoreOp::Check => "",
        StoreOp::Try => "try",
        StoreOp::Charge | StoreOp::ChargeDenied(_) | StoreOp::ChargeLease | StoreOp::Read => "charge",
        StoreOp::Refund | StoreOp::RefundLease { .. } => "refund",
        StoreOp::Reset => "reset",
    };
    fields.text("op", op);
    fields.nonzero("reserved", query.reserved);
    fields.nonzero("mark", query.mark);

    if let StoreOp::RefundLease { part, granted } = query.op {
        fields.integer("lease_part", part);
        fields.nonzero("lease_granted", granted);
    }
}

fn add_receipt(fields: &mut Fields, query: &StoreQuery) {
    let Some(receipt) = query.receipt else { return };
    fields.text("account", &format!("a{}", receipt.id));
    if let Some(sum) = receipt.sum {
        fields.integer("sum", sum);
    }
}

/// Adds the usage that the node knows of, and what Redis does with it.
fn add_total(fields: &mut Fields, query: &StoreQuery) {
    match query.known {
        StoreUsage::Bucket(used) => fields.number("used", used),
        StoreUsage::Window { current, .. } => fields.integer("used", current),
        StoreUsage::Sliding { parts, .. } => {
            fields.integer("used", parts.iter().sum::<u64>());
            fields.text("parts", &parts.map(|used| used.to_string()).join(","));
        }
    }

    let compare = match query.compare {
        Compare::Never => "never",
        Compare::IfMissing => "",
        Compare::Raise => "raise",
        Compare::Restore => "restore",
        Compare::Replace => "replace",
    };
    fields.text("compare", compare);
    fields.nonzero("answered", query.answered / 1000);
    if let Some(age) = query.age {
        fields.number("age", micros(age));
    }

    // A report keeps the count with its cluster. After a loss of data, the reports may add a grant twice, and a node can't
    // tell a peer that restarts from one that is cut off.
    if query.agreement != Agreement::Never || query.op == StoreOp::Read {
        // in microseconds, because the script would round a larger number
        fields.nonzero("cluster", query.episode.cluster / 1000);
    }
    fields.flag("agrees", query.agreement == Agreement::Now);
    fields.nonzero("evicted", query.episode.evicted.0 / 1000);
}

/// Adds what the node has done without Redis.
fn add_report(fields: &mut Fields, query: &StoreQuery) {
    let handover = query.inherited.as_ref();
    // in a cluster, a reset cancels all grants that were made before their node had heard of it, whenever the outage was
    if query.episode.reset_stage.is_none() {
        fields.nonzero("outage", handover.map_or(query.episode.outage.0, |handover| handover.saved) / 1000);
    }
    fields.flag("is_catching_up", query.episode.is_catching_up);

    fields.nonzero("owed", query.owed);
    fields.nonzero("reset", query.reset);
    fields.nonzero("least", query.least);
    if let Some(most) = query.most_added {
        fields.integer("most_added", most);
    }
    if let Some(handover) = handover {
        fields.integer("handover", handover.owed);
    }

    let resting = query.resting.iter().map(|period| format!("@{}-{}", period.starts / 1000, period.ends / 1000));
    fields.text("resting", &String::from_iter(resting));
    fields.text("merged", &String::from_iter(query.merged.iter().map(|tag| format!("@{tag:x}"))));
}

fn micros(time: Nanos) -> f64 {
    time.0 as f64 / 1e3
}
