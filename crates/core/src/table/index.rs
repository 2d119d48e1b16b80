//! A hash table from a key's hash to the index of its entry, with open addressing.
//!
//! A lookup reads one cache line. hashbrown reads two, because it stores tags and values apart. With a million keys, a
//! cache miss costs as much as the rest of a check, so this table saves a fifth of a check's time (`cargo bench -p
//! spillgate-core`).

/// The smallest length of the table, in words.
const LEAST: usize = 8;

/// Maps hashes to the positions of entries in the shard's vector.
///
/// The table is an array of 32-bit words, with linear probing. The low bits of a word hold a position, and its high
/// bits hold bits of the hash. A word is empty if all bits of the position are ones.
#[derive(Debug)]
pub(super) struct Index {
    words: Vec<u32>,
    len: usize,
}

impl Index {
    pub(super) fn new() -> Self {
        Self { words: vec![u32::MAX; LEAST], len: 0 }
    }

    /// The bits of a word that hold the position.
    const fn mask(&self) -> usize {
        self.words.len() - 1
    }

    /// Builds the word for `position` and `hash`. The word's high bits come from the upper half of the hash, because
    /// the lower half already determines where probing begins.
    const fn word(&self, hash: u64, position: usize) -> u32 {
        (hash >> 32) as u32 & !(self.mask() as u32) | position as u32
    }

    const fn position_of(&self, word: u32) -> Option<usize> {
        let position = word as usize & self.mask();
        if position == self.mask() { None } else { Some(position) }
    }

    /// Finds the position that is stored under `hash` and for which `is_it` returns true.
    #[inline]
    pub(super) fn find(&self, hash: u64, is_it: impl Fn(usize) -> bool) -> Option<usize> {
        self.search(hash, is_it).map(|(_, position)| position)
    }

    #[inline]
    fn search(&self, hash: u64, is_it: impl Fn(usize) -> bool) -> Option<(usize, usize)> {
        let mut at = hash as usize & self.mask();
        loop {
            let position = self.position_of(self.words[at])?;
            if self.words[at] == self.word(hash, position) && is_it(position) {
                return Some((at, position));
            }
            at = (at + 1) & self.mask();
        }
    }

    /// Adds `position`, which must not be in the table. `hash_of` returns the hash for any position in the table.
    pub(super) fn insert(&mut self, hash: u64, position: usize, hash_of: impl Fn(usize) -> u64) {
        // a quarter of the words stays empty, so that probe sequences stay short
        if (self.len + 1) * 4 > self.words.len() * 3 {
            self.resize(self.words.len() * 2, hash_of);
        }
        self.put(hash, position);
        self.len += 1;
    }

    fn put(&mut self, hash: u64, position: usize) {
        let mut at = hash as usize & self.mask();
        while self.position_of(self.words[at]).is_some() {
            at = (at + 1) & self.mask();
        }
        self.words[at] = self.word(hash, position);
    }

    /// Removes `position`, which is stored under `hash`.
    pub(super) fn remove(&mut self, hash: u64, position: usize, hash_of: impl Fn(usize) -> u64) {
        let Some((mut free, _)) = self.search(hash, |p| p == position) else { return };
        self.len -= 1;
        // Backward-shift deletion: later words that had to probe past the removed one move into the gap. Otherwise a
        // lookup would stop at the gap and miss them.
        let mut at = free;
        loop {
            at = (at + 1) & self.mask();
            let Some(next) = self.position_of(self.words[at]) else { break };
            let home = hash_of(next) as usize & self.mask();
            if at.wrapping_sub(home) & self.mask() >= at.wrapping_sub(free) & self.mask() {
                self.words[free] = self.words[at];
                free = at;
            }
        }
        self.words[free] = u32::MAX;
    }

    /// Changes the position that is stored under `hash` from `from` to `to`.
    pub(super) fn moved(&mut self, hash: u64, from: usize, to: usize) {
        if let Some((at, _)) = self.search(hash, |p| p == from) {
            self.words[at] = self.word(hash, to);
        }
    }

    /// Shrinks the table if a smaller one would still have room for twice as many entries.
    pub(super) fn shrink(&mut self, hash_of: impl Fn(usize) -> u64) {
        let enough = (self.len * 4).next_power_of_two().max(LEAST);
        if enough < self.words.len() {
            self.resize(enough, hash_of);
        }
    }

    fn resize(&mut self, words: usize, hash_of: impl Fn(usize) -> u64) {
        let before = std::mem::replace(&mut self.words, vec![u32::MAX; words]);
        let mask = before.len() - 1;
        for position in before.into_iter().map(|word| word as usize & mask).filter(|position| *position != mask) {
            self.put(hash_of(position), position);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Compares the index with a vector of hashes from which elements are removed by `swap_remove`. There are few
        /// different hashes, so that they collide.
        #[test]
        fn the_index_finds_exactly_the_inserted_hashes(steps in proptest::collection::vec((0..4u8, 0..40u64), 1..400)) {
            let spread = |n: u64| n.wrapping_mul(0x2545_f491_4f6c_dd1d) & 0xffff_ffff_0000_001f;
            let (mut index, mut hashes) = (Index::new(), Vec::<u64>::new());
            for (kind, n) in steps {
                let position = hashes.iter().position(|h| *h == spread(n));
                prop_assert_eq!(index.find(spread(n), |p| hashes[p] == spread(n)), position);
                match (kind, position) {
                    (0, Some(position)) => {
                        index.remove(spread(n), position, |p| hashes[p]);
                        let last = hashes.len() - 1;
                        hashes.swap_remove(position);
                        if position < last {
                            index.moved(hashes[position], last, position);
                        }
                    }
                    (1, _) => index.shrink(|p| hashes[p]),
                    (_, None) => {
                        index.insert(spread(n), hashes.len(), |p| hashes[p]);
                        hashes.push(spread(n));
                    }
                    _ => {}
                }
            }

            for (position, hash) in hashes.iter().enumerate() {
                prop_assert_eq!(index.find(*hash, |p| hashes[p] == *hash), Some(position));
            }
        }
    }
}
