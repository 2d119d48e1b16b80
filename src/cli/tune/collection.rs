//! Joins the parts of all nodes into one sample.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;
use std::sync::Arc;

use anyhow::Context as _;
use indexmap::{IndexMap, IndexSet};
use spillgate_core::time::Nanos;
use spillgate_recording::{Bounds, KeyName, PartKey, RecordedPart, RecordedRule, Request, Sample, SampledKey};
use spillgate_responses::Recording;

use crate::cli::replay::name_with_handle;

/// What the command holds.
pub(super) const BOUNDS: Bounds = Bounds { keys: 200_000, requests: 2_000_000 };

/// What the nodes have recorded so far.
pub(super) struct Collection {
    /// The rule of each key is an index into `rules`.
    pub sample: Sample<usize>,
    /// The keys whose text is a mask with a handle. Some may have left the sample.
    pub masked: HashSet<KeyName>,
    pub rules: IndexSet<RecordedRule>,
    priorities: IndexSet<Arc<str>>,
    /// Each node, with how long it has recorded.
    pub nodes: IndexMap<String, Nanos>,
    /// The nodes that have not responded to some poll.
    pub missing: BTreeSet<String>,
    pub is_one_node_of_store: bool,
    /// The wall-clock time that the parts cover.
    pub span: Option<Range<Nanos>>,
    /// The time since which requests are lacking, because few keys have sent too many.
    pub full_at: Option<Nanos>,
}

impl Collection {
    pub fn new(bounds: Bounds) -> Self {
        Self {
            sample: Sample::new(bounds, 0),
            masked: HashSet::new(),
            rules: IndexSet::new(),
            priorities: IndexSet::new(),
            nodes: IndexMap::new(),
            missing: BTreeSet::new(),
            is_one_node_of_store: false,
            span: None,
            full_at: None,
        }
    }

    /// Adds the response to a poll.
    pub fn add(&mut self, Recording { parts, coverage, .. }: Recording) -> anyhow::Result<()> {
        self.missing.extend(coverage.missing);
        self.is_one_node_of_store |= coverage.this_node_only;

        for (part, covered) in parts.into_iter().zip(coverage.nodes) {
            let span = Nanos(part.from)..Nanos(part.until);
            let node = self.nodes.entry(covered.node);
            let index = u16::try_from(node.index()).context("too many nodes have responded")?;
            let recorded = node.or_default();
            *recorded = recorded.plus(span.end.since(span.start));

            let known = self.span.clone().unwrap_or(span.clone());
            self.span = Some(known.start.min(span.start)..known.end.max(span.end));

            let is_cut_short = part.is_cut_short;
            self.add_part(part, index).context("a node has sent a damaged recording")?;
            if !self.sample.make_room() || is_cut_short {
                self.full_at = Some(self.full_at.unwrap_or(span.end).min(span.end));
            }
        }
        Ok(())
    }

    /// Returns `None` if an index in the part is out of range.
    fn add_part(&mut self, part: RecordedPart, node: u16) -> Option<()> {
        self.sample.shrink_to(part.halvings);
        let rules: Vec<_> = part.rules.into_iter().map(|rule| self.rules.insert_full(rule).0).collect();

        let mut keys = Vec::with_capacity(part.keys.len());
        for key in part.keys {
            let rule = *rules.get(key.rule)?;
            keys.push(self.add_key(key, rule, part.from));
        }

        for (offset, key, cost, stranded, action, outcome) in part.requests {
            if let Some(key) = *keys.get(key as usize)? {
                let time = RecordedPart::time(part.from, offset);
                self.sample.requests.push(Request { time, cost, key, stranded, node, action, outcome });
            }
        }
        Some(())
    }

    /// Returns the key's index, unless the key is not in the sample. `from` is that of its part.
    fn add_key(&mut self, key: PartKey, rule: usize, from: u64) -> Option<u32> {
        let PartKey { handle, key, is_masked, priority, start, .. } = key;
        let priority = priority.map(|priority| self.priorities.insert_full(priority.into()).0);
        let variant = (rule as u64) << 32 | priority.map_or(0, |index| index as u64 + 1);
        let name = KeyName { handle, variant };

        let index = self.sample.key(name, || {
            if is_masked {
                self.masked.insert(name);
            }
            let text = if is_masked { name_with_handle(&key, handle) } else { key };
            let priority = priority.map(|index| Arc::clone(&self.priorities[index]));
            Some(SampledKey { text: text.into(), rule, priority, start: None })
        })?;

        let known = &mut self.sample.keys[index].start;
        if let Some((first, uses)) = start
            && known.as_ref().is_none_or(|(known, _)| RecordedPart::time(from, first) < *known)
        {
            let uses =
                uses.into_iter().map(|(offset, action, tokens)| (RecordedPart::time(from, offset), action, tokens));
            *known = Some((RecordedPart::time(from, first), uses.collect()));
        }
        Some(index as u32)
    }
}

#[cfg(test)]
mod tests {
    use spillgate_recording::{Action, Outcome};
    use spillgate_responses::{Coverage, CoveredNode};

    use super::*;

    const SMALL: Bounds = Bounds { keys: 100, requests: 1000 };

    /// One request of each of these keys, in the given second.
    fn response(second: u64, halvings: u32, handles: impl Iterator<Item = u64>) -> Recording {
        let key = |handle| PartKey { handle, key: "k".into(), is_masked: true, rule: 0, priority: None, start: None };
        let keys: Vec<_> = handles.map(key).collect();
        let requests = (0..keys.len() as u32).map(|key| (0, key, 1, 0, Action::Check, Outcome::Allowed)).collect();

        let [from, until] = [second, second + 1].map(|second| Nanos::from_secs(second).0);
        let rules = vec![RecordedRule::default()];
        let part = RecordedPart { from, until, is_cut_short: false, halvings, rules, keys, requests };
        let coverage = Coverage { nodes: vec![CoveredNode::default()], ..Coverage::default() };
        Recording { parts: vec![part], coverage, ..Recording::default() }
    }

    #[test]
    fn too_many_keys_or_requests_halve_the_sample() {
        let mut collection = Collection::new(SMALL);
        collection.add(response(0, 0, 0..320)).unwrap();
        assert_eq!((collection.sample.halvings(), collection.sample.keys.len()), (2, 80));

        (1..20).for_each(|second| collection.add(response(second, 0, 0..320)).unwrap());
        let Sample { keys, requests, .. } = &collection.sample;
        assert_eq!((collection.sample.halvings(), keys.len(), requests.len()), (3, 40, 800));
        assert!(requests.iter().all(|request| keys.get_index(request.key as usize).unwrap().0.handle % 8 == 0));
        assert_eq!(collection.full_at, None);
    }

    #[test]
    fn the_smallest_sample_of_any_node_applies_to_all() {
        let mut collection = Collection::new(SMALL);
        collection.add(response(0, 0, 0..64)).unwrap();
        collection.add(response(0, 2, (0..64).step_by(4))).unwrap();
        assert_eq!((collection.sample.keys.len(), collection.sample.requests.len()), (16, 32));
    }

    #[test]
    fn a_few_keys_end_the_recording_when_it_is_full() {
        let mut collection = Collection::new(SMALL);
        (0..210).for_each(|second| collection.add(response(second, 0, 0..5)).unwrap());
        assert_eq!((collection.sample.halvings(), collection.full_at), (0, Some(Nanos::from_secs(200))));
    }

    #[test]
    fn a_part_with_a_wrong_index_is_an_error() {
        let mut damaged = response(0, 0, 0..1);
        damaged.parts[0].requests[0].1 = 7;
        assert!(Collection::new(SMALL).add(damaged).unwrap_err().to_string().contains("damaged"));
    }
}
