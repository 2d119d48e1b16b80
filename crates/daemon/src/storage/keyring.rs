//! Keeps the key of the hash in a snapshot. That key belongs to the cluster, and outlives the secret that it came from.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};

/// The keys that a node derives from its credentials. A single node has none.
#[derive(Clone, Default)]
pub struct Keyring {
    /// One key for each accepted secret. The first seals the key of the hash, and any of them opens it. Without a
    /// secret, that key is kept unsealed.
    pub seals: Vec<[u8; 32]>,
    /// The key of the hash that follows from each accepted secret, or from the authority. A new cluster uses the first.
    pub derived: Vec<[u8; 16]>,
}

/// The key of the hash in a snapshot's head, in hexadecimal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum KeptKey {
    Plain(String),
    /// A random nonce, the encrypted key and its tag.
    Sealed(String),
}

impl Keyring {
    /// Returns `None` if the system provides no random numbers.
    pub(super) fn keep(&self, hash_key: &[u8; 16]) -> Option<KeptKey> {
        let Some(seal) = self.seals.first() else { return Some(KeptKey::Plain(hex::encode(hash_key))) };
        let mut nonce = [0; NONCE_LEN];
        let mut sealed = hash_key.to_vec();
        SystemRandom::new().fill(&mut nonce).ok()?;
        cipher(seal)?.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed).ok()?;
        Some(KeptKey::Sealed(hex::encode(nonce) + &hex::encode(&sealed)))
    }

    /// Returns the key with this fingerprint: the kept one if it can be opened, or else a derived one.
    pub(super) fn find(&self, kept: Option<&KeptKey>, wanted: &str) -> Option<[u8; 16]> {
        let opened = kept.and_then(|kept| self.open(kept));
        opened.into_iter().chain(self.derived.iter().copied()).find(|key| fingerprint(key) == wanted)
    }

    fn open(&self, kept: &KeptKey) -> Option<[u8; 16]> {
        let bytes = match kept {
            KeptKey::Plain(text) => return parse_key(text),
            KeptKey::Sealed(text) => hex::decode(text).ok()?,
        };
        let (nonce, sealed) = bytes.split_first_chunk()?;
        self.seals.iter().find_map(|seal| {
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let mut sealed = sealed.to_vec();
            (&*cipher(seal)?.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?).try_into().ok()
        })
    }
}

fn cipher(seal: &[u8; 32]) -> Option<LessSafeKey> {
    UnboundKey::new(&CHACHA20_POLY1305, seal).ok().map(LessSafeKey::new)
}

/// Identifies a key without revealing it.
pub(super) fn fingerprint(hash_key: &[u8; 16]) -> String {
    hex::encode(&digest(&SHA256, &[b"spillgate snapshot", &hash_key[..]].concat()).as_ref()[..8])
}

pub(super) fn parse_key(text: &str) -> Option<[u8; 16]> {
    hex::decode(text).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: [u8; 16] = [9; 16];

    fn keyring(secrets: &[u8]) -> Keyring {
        Keyring {
            seals: secrets.iter().map(|s| [*s; 32]).collect(),
            derived: secrets.iter().map(|s| [*s; 16]).collect(),
        }
    }

    #[test]
    fn the_first_secret_encrypts_the_hash_key_and_either_secret_decrypts_it() {
        let kept = keyring(&[1, 2]).keep(&KEY).unwrap();
        assert!(!format!("{kept:?}").contains(&hex::encode(KEY)));
        let found = |secrets: &[u8]| keyring(secrets).find(Some(&kept), &fingerprint(&KEY));
        assert_eq!([found(&[1]), found(&[3, 1]), found(&[2]), found(&[])], [Some(KEY), Some(KEY), None, None]);
    }

    #[test]
    fn without_a_secret_the_key_survives_a_change_of_the_authority() {
        let authority = |n| Keyring { seals: Vec::new(), derived: vec![[n; 16]] };
        let kept = authority(1).keep(&KEY);
        assert_eq!(authority(2).find(kept.as_ref(), &fingerprint(&KEY)), Some(KEY));
    }

    #[test]
    fn a_key_that_was_not_kept_is_derived_from_either_secret() {
        let found = |n| keyring(&[1, 2]).find(None, &fingerprint(&[n; 16]));
        assert_eq!([found(1), found(2), found(3)], [Some([1; 16]), Some([2; 16]), None]);
    }

    #[test]
    fn a_damaged_stored_hash_key_is_rejected() {
        for text in ["", "0", "zz", "aé0", &"00".repeat(12), &"00".repeat(16), &"00".repeat(44)] {
            for kept in [KeptKey::Plain(text.to_owned()), KeptKey::Sealed(text.to_owned())] {
                assert_eq!(keyring(&[1]).find(Some(&kept), &fingerprint(&KEY)), None, "{kept:?}");
            }
        }
    }
}
