//! The keyed hash that names a key in the table and between nodes.

use std::hash::Hasher as _;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use siphasher::sip128::{Hasher128 as _, SipHasher13};

use crate::model::key::KeyHash;
use crate::model::limit::Origin;

/// The size of the stack buffer in which the input of the hash is assembled, in bytes. Most pairs of limit name and key
/// fit into it.
const SHORT: usize = 128;
/// The number of bytes that are hashed before the limit name and the key.
const HEAD: usize = 3;

/// Hashes keys. The secret key of the hash changes only while the node has no table, and so grants nothing.
#[derive(Debug, Default)]
pub(super) struct Hasher([AtomicU64; 2]);

impl Hasher {
    pub fn new(key: [u8; 16]) -> Self {
        let hasher = Self::default();
        hasher.set_key(key);
        hasher
    }

    #[inline(always)]
    fn sip(&self) -> SipHasher13 {
        SipHasher13::new_with_keys(self.0[0].load(Relaxed), self.0[1].load(Relaxed))
    }

    pub fn key(&self) -> [u8; 16] {
        self.sip().key()
    }

    pub fn set_key(&self, key: [u8; 16]) {
        let (low, high) = SipHasher13::new_with_key(&key).keys();
        self.0[0].store(low, Relaxed);
        self.0[1].store(high, Relaxed);
    }

    #[inline(always)]
    pub fn hash(&self, limit: &str, origin: Origin, key: &str) -> KeyHash {
        let name = limit.as_bytes();
        let key = key.as_bytes();
        let mut hasher = self.sip();

        // a tag and the name's length come first, so that no two pairs of limit and key have the same bytes
        let tag = u8::from(origin == Origin::Inline);
        let head = u32::from(tag) | u32::from(u16::try_from(name.len()).unwrap_or(u16::MAX)) << 8;
        let mut room = [0; SHORT];
        let named = HEAD + name.len();
        room[..4].copy_from_slice(&head.to_le_bytes());

        let hash = match room.get_mut(..named + key.len()) {
            // hashing one contiguous buffer takes half as long as hashing its three parts one by one
            Some(text) => {
                text[HEAD..named].copy_from_slice(name);
                text[named..].copy_from_slice(key);
                hasher.hash(text)
            }
            None => {
                for part in [&room[..HEAD], name, key] {
                    hasher.write(part);
                }
                hasher.finish128()
            }
        };
        KeyHash::new(hash.as_u128())
    }
}
