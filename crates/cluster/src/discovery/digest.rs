//! Reads and writes chitchat's digest, the list of nodes in a message. Chitchat exports only its wire format.

use std::collections::BTreeMap;

use chitchat::{ChitchatId, Deserializable, NodeState, Serializable};

/// The largest digest that is sent. The rest of a message's 64 KiB has room for the header and the cluster's name.
const BYTES_MAX: usize = 65_000;

/// What the sender of a message has of each node.
#[derive(Clone, Default)]
pub(super) struct Digest(BTreeMap<ChitchatId, Entry>);

#[derive(Clone)]
struct Entry {
    heartbeat: u64,
    last_gc_version: u64,
    max_version: u64,
}

impl Entry {
    const BYTES: usize = 3 * size_of::<u64>();
    /// Chitchat finds no news in this entry, and has no update for its sender.
    const COMPLETE: Self = Self { heartbeat: 0, last_gc_version: 0, max_version: u64::MAX };

    fn of(state: &NodeState) -> Self {
        Self {
            heartbeat: state.heartbeat().into(),
            last_gc_version: state.last_gc_version(),
            max_version: state.max_version(),
        }
    }
}

impl Digest {
    /// Lists the first nodes, as many as fit into a message.
    pub(super) fn of(states: &[&NodeState]) -> Self {
        let mut bytes = 0;
        let fitting = states.iter().take_while(|state| {
            bytes += state.chitchat_id().serialized_len() + Entry::BYTES;
            bytes <= BYTES_MAX
        });
        Self(fitting.map(|state| (state.chitchat_id().clone(), Entry::of(state))).collect())
    }

    pub(super) fn contains(&self, id: &ChitchatId) -> bool {
        self.0.contains_key(id)
    }

    /// Adds those of the nodes that aren't listed, as if the sender had all that they have published.
    pub(super) fn with_complete<'a>(mut self, ids: impl Iterator<Item = &'a ChitchatId>) -> Self {
        let room = usize::from(u16::MAX) - self.0.len();
        for id in ids.take(room) {
            self.0.entry(id.clone()).or_insert(Entry::COMPLETE);
        }
        self
    }

    /// Converts from chitchat's type.
    pub(super) fn decode(digest: &impl Serializable) -> anyhow::Result<Self> {
        let bytes = digest.serialize_to_vec();
        let rest = &mut &bytes[..];

        let mut entries = BTreeMap::new();
        for _ in 0..u16::deserialize(rest)? {
            let id = ChitchatId::deserialize(rest)?;
            let heartbeat = u64::deserialize(rest)?;
            let last_gc_version = u64::deserialize(rest)?;
            let max_version = u64::deserialize(rest)?;
            entries.insert(id, Entry { heartbeat, last_gc_version, max_version });
        }
        Ok(Self(entries))
    }

    /// Converts to chitchat's type.
    pub(super) fn encode<D: Deserializable>(&self) -> anyhow::Result<D> {
        let mut bytes = u16::try_from(self.0.len())?.serialize_to_vec();
        for (id, entry) in &self.0 {
            id.serialize(&mut bytes);
            entry.heartbeat.serialize(&mut bytes);
            entry.last_gc_version.serialize(&mut bytes);
            entry.max_version.serialize(&mut bytes);
        }
        D::deserialize(&mut &bytes[..])
    }
}
