//! The other members, in the order of their names.

use std::cell::Cell;
use std::sync::Arc;

use super::Peer;

/// The other members, sorted by name.
///
/// Each call into the node looks up the member of every link many times. So a link caches its member's position in a
/// [`CachedPosition`], and compares no names. Without that cache, 60 nodes on two cores are ready after 15 s instead of 13 s.
#[derive(Debug, Default)]
pub(super) struct Members {
    sorted: Vec<(Arc<str>, Peer)>,
    /// Changes whenever a member is added or removed.
    version: u64,
}

/// A cached position of one name in [`Members`], with the version of the members for which it is valid.
#[derive(Debug, Default)]
pub struct CachedPosition(Cell<(u64, Option<usize>)>);

impl Members {
    fn position(&self, node: &str) -> Result<usize, usize> {
        self.sorted.binary_search_by(|(name, _)| (**name).cmp(node))
    }

    /// The position of `node`. `place` must only ever be used with that name.
    fn position_at(&self, node: &str, place: &CachedPosition) -> Option<usize> {
        if place.0.get().0 != self.version {
            place.0.set((self.version, self.position(node).ok()));
        }
        place.0.get().1
    }

    pub fn get_at(&self, node: &str, place: &CachedPosition) -> Option<&Peer> {
        self.position_at(node, place).map(|index| &self.sorted[index].1)
    }

    pub fn get_mut_at(&mut self, node: &str, place: &CachedPosition) -> Option<&mut Peer> {
        self.position_at(node, place).map(|index| &mut self.sorted[index].1)
    }

    pub fn get(&self, node: &str) -> Option<&Peer> {
        self.get_at(node, &CachedPosition::default())
    }

    pub fn get_mut(&mut self, node: &str) -> Option<&mut Peer> {
        self.get_mut_at(node, &CachedPosition::default())
    }

    /// The member of that name, which `new` makes if there is none.
    pub fn get_or_add(&mut self, node: &Arc<str>, new: impl FnOnce() -> Peer) -> &mut Peer {
        let index = self.position(node).unwrap_or_else(|index| {
            self.sorted.insert(index, (Arc::clone(node), new()));
            self.version += 1;
            index
        });
        &mut self.sorted[index].1
    }

    /// Removes and returns the members for which `has_gone` returns true.
    pub fn remove(&mut self, has_gone: impl Fn(&str, &Peer) -> bool) -> Vec<Peer> {
        self.version += 1;
        self.sorted.extract_if(.., |(node, peer)| has_gone(node, peer)).map(|(_, peer)| peer).collect()
    }

    pub const fn len(&self) -> usize {
        self.sorted.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Peer)> + Clone {
        self.sorted.iter().map(|(node, peer)| (node, peer))
    }

    pub fn values(&self) -> impl Iterator<Item = &Peer> {
        self.sorted.iter().map(|(_, peer)| peer)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.sorted.iter_mut().map(|(_, peer)| peer)
    }
}
