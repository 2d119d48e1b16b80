//! Detects rules that differ between nodes. Each node publishes digests of its rules through membership.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;

use parking_lot::Mutex;
use ring::digest::{Context, SHA256};
use spillgate_core::view::ReplicaId;
use tokio::sync::Notify;

/// How many rules a node publishes one by one, in about 17 kB. Of further rules, nodes only notice that some rule
/// differs. Everything that membership sends at once must fit into 64 kB.
const EACH_MAX: usize = 1000;
/// This word is reported instead of the names of rules that aren't published one by one.
const OTHERS: &str = "(other)";
/// How many names of rules a log line shows.
const LOGGED_MAX: usize = 10;

/// The upper 40 bits of a rule's digest depend on its name, and the lower 24 on its content. This mask selects the
/// content.
const CONTENT_MASK: u64 = 0xff_ffff;

/// The rules of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Definitions {
    digests: Digests,
    /// `names[i]` is the name of the rule with the digest `digests.each[i]`.
    names: Vec<String>,
}

/// What a node publishes about its rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Digests {
    names: u64,
    all: u64,
    each: Vec<u64>,
}

impl Definitions {
    /// Creates the digests of `rules`. Each rule consists of a unique name and a text that is equal for equal rules.
    pub fn new(rules: impl IntoIterator<Item = (String, String)>) -> Self {
        let digested = |(name, text): (String, String)| {
            ((digest([&name]) & !CONTENT_MASK) | (digest([&text]) & CONTENT_MASK), name)
        };
        let mut rules: Vec<(u64, String)> = rules.into_iter().map(digested).collect();
        rules.sort_unstable();
        let (each, names): (Vec<u64>, Vec<String>) = rules.into_iter().unzip();
        let all = digest(each.iter().map(|rule| rule.to_be_bytes()));
        let digests = Digests { names: digest(&names), all, each };
        Self { digests, names }
    }

    /// Returns the names of the rules that the other node lacks, or has with different settings. A node without any
    /// rules serves no gateway, so it lacks none.
    fn differing_or_missing(&self, other: &Digests) -> Vec<String> {
        if other.each.is_empty() || other.each.len() >= EACH_MAX {
            return self.differing(other);
        }

        let rules = self.digests.each.iter().zip(&self.names);
        rules.filter(|(rule, _)| other.each.binary_search(rule).is_err()).map(|(_, name)| name.clone()).collect()
    }

    /// Returns the names of the rules that both nodes have with different settings.
    fn differing(&self, other: &Digests) -> Vec<String> {
        let own = &self.digests;
        if own.all == other.all {
            return Vec::new();
        }
        let others: HashMap<u64, u64> = other.each.iter().map(|rule| (rule & !CONTENT_MASK, *rule)).collect();
        let differs = |rule: &u64| others.get(&(rule & !CONTENT_MASK)).is_some_and(|other_rule| other_rule != rule);
        let rules = own.each.iter().zip(&self.names).filter(|(rule, _)| differs(rule));
        let differing: Vec<String> = rules.map(|(_, name)| name.clone()).collect();
        match differing.is_empty() && own.names == other.names && own.all != other.all {
            true => vec![OTHERS.to_owned()],
            false => differing,
        }
    }
}

impl Digests {
    fn encode(&self) -> String {
        let Self { names, all, each } = self;
        let mut text = format!("{names:x} {all:x}");
        each.iter().take(EACH_MAX).for_each(|rule| write!(text, " {rule:x}").expect("writing to a String cannot fail"));
        text
    }

    /// Returns `None` if `text` isn't the output of [`encode`](Self::encode).
    fn decode(text: &str) -> Option<Self> {
        let mut numbers = text.split(' ').map(|number| u64::from_str_radix(number, 16).ok());
        let names = numbers.next()??;
        let all = numbers.next()??;
        Some(Self { names, all, each: numbers.collect::<Option<_>>()? })
    }
}

fn digest(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> u64 {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&part.as_ref().len().to_be_bytes());
        context.update(part.as_ref());
    }
    let digest = context.finish();
    digest.as_ref()[..8].iter().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

/// The rules of this node, and what its peers publish about theirs.
#[derive(Default)]
pub(crate) struct Agreement {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    is_of_gateways: bool,
    own: Definitions,
    /// The last text of each peer, not decoded.
    published: BTreeMap<ReplicaId, String>,
    peers: BTreeMap<ReplicaId, Digests>,
    /// The names of the rules that differ, for each peer that has any.
    differing: BTreeMap<ReplicaId, Vec<String>>,
}

impl Agreement {
    /// Compares rules for gateways. The default compares the rules of limits.
    pub(crate) fn of_gateway_rules() -> Self {
        Self { state: Mutex::new(State { is_of_gateways: true, ..State::default() }), changed: Notify::new() }
    }

    pub(crate) fn set(&self, own: Definitions) {
        let mut state = self.state.lock();
        state.own = own;
        state.compare();
        self.changed.notify_one();
    }

    /// Waits for a call of [`set`](Self::set), and returns the text to publish.
    pub(crate) async fn changed(&self) -> String {
        self.changed.notified().await;
        self.state.lock().own.digests.encode()
    }

    /// Takes in what all live peers publish.
    pub(crate) fn set_published<'a>(&self, peers: impl Iterator<Item = (ReplicaId, &'a str)>) {
        let mut state = self.state.lock();
        let published: BTreeMap<ReplicaId, String> = peers.map(|(peer, text)| (peer, text.to_owned())).collect();
        // most membership updates concern something else
        if state.published == published {
            return;
        }
        state.peers =
            published.iter().filter_map(|(peer, text)| Some((peer.clone(), Digests::decode(text)?))).collect();
        state.published = published;
        state.compare();
    }

    /// Returns, for each peer, the names of the rules that both nodes have with different settings.
    pub(crate) fn differing(&self) -> BTreeMap<ReplicaId, Vec<String>> {
        self.state.lock().differing.clone()
    }
}

impl State {
    /// Computes `differing` again, and logs the changes.
    fn compare(&mut self) {
        let compare = if self.is_of_gateways { Definitions::differing_or_missing } else { Definitions::differing };
        let differing = self.peers.iter().map(|(peer, digests)| (peer.clone(), compare(&self.own, digests)));
        let differing: BTreeMap<_, _> = differing.filter(|(_, names)| !names.is_empty()).collect();
        for (peer, names) in &differing {
            if self.differing.get(peer) == Some(names) {
                continue;
            }
            let more = if names.len() > LOGGED_MAX { ", ..." } else { "" };
            let shown = names[..names.len().min(LOGGED_MAX)].join(", ") + more;
            if self.is_of_gateways {
                tracing::warn!(%peer, rules = shown, "this node and a peer have different rules for gateways");
            } else {
                tracing::warn!(%peer, limits = shown, "this node and a peer have different rules for these limits");
            }
        }
        for peer in self.differing.keys().filter(|peer| !differing.contains_key(peer) && self.peers.contains_key(peer))
        {
            tracing::info!(%peer, "this node and a peer have the same rules again");
        }
        self.differing = differing;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(rules: &[(&str, &str)]) -> Definitions {
        Definitions::new(rules.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())))
    }

    fn told(rules: &Definitions) -> Digests {
        Digests::decode(&rules.digests.encode()).unwrap()
    }

    #[test]
    fn rules_that_both_have_are_compared_by_name() {
        let own = rules(&[("api", "1/s"), ("login", "5/m"), ("mine", "1/h")]);
        assert!(own.differing(&told(&own)).is_empty());
        let other = rules(&[("theirs", "1/h"), ("login", "5/m"), ("api", "2/s")]);
        assert_eq!(own.differing(&told(&other)), ["api"]);
        assert_eq!(other.differing(&told(&own)), ["api"]);
        // a rule that only some nodes have is not an error
        assert!(own.differing(&told(&rules(&[("login", "5/m")]))).is_empty());
        assert!(own.differing(&told(&rules(&[]))).is_empty());
    }

    #[test]
    fn one_differing_rule_is_detected_among_very_many() {
        let many = |changed: usize| {
            let rule = |i: usize| (format!("limit-{i}"), if i == changed { "2/s" } else { "1/s" }.to_owned());
            Definitions::new((0..20 * EACH_MAX).map(rule))
        };
        let own = many(usize::MAX);
        assert!(own.digests.encode().len() < 20_000);
        assert!(own.differing(&told(&own)).is_empty());
        for changed in 0..20 {
            let found = own.differing(&told(&many(changed)));
            assert!(found == [format!("limit-{changed}")] || found == [OTHERS], "{found:?}");
        }
    }

    #[test]
    fn malformed_digests_are_ignored() {
        for text in ["", " ", "1", "1 2 x", "1 2 3 ", "1 2 3 11111111111111111", "1 2 3 -4"] {
            assert_eq!(Digests::decode(text), None, "{text:?}");
        }
        assert_eq!(Digests::decode("2 a"), Some(Digests { names: 2, all: 10, each: vec![] }));
    }

    #[test]
    fn differing_rules_are_updated_when_either_node_changes() {
        let agreement = Agreement::default();
        let peer = ReplicaId { node: "b".into(), incarnation: 1 };
        let hear = |text: &str| agreement.set_published([(peer.clone(), text)].into_iter());
        agreement.set(rules(&[("api", "1/s")]));
        hear(&rules(&[("api", "2/s")]).digests.encode());
        assert_eq!(agreement.differing(), BTreeMap::from([(peer.clone(), vec!["api".to_owned()])]));
        agreement.set(rules(&[("api", "2/s")]));
        assert!(agreement.differing().is_empty());
        hear(&rules(&[("api", "3/s")]).digests.encode());
        assert_eq!(agreement.differing().len(), 1);
        agreement.set_published(std::iter::empty());
        assert!(agreement.differing().is_empty(), "it is gone");
    }
}
