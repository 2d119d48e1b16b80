//! Protects the lists that have whole secret keys, and the positions in them.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use spillgate_core::decision::LimitRef;
use spillgate_core::limit::Origin;
use spillgate_gateways::{has_named_credential, without_credential};

use super::Api;
use super::problem::Problem;
use super::server::rights::{Need, Rights};

impl Api {
    /// A `key` that belongs to several `limits`, or only its end if it is secret under any of them.
    pub(super) fn shown_under_all<'l>(&self, mut limits: impl Iterator<Item = &'l str>, key: &str) -> String {
        let masked =
            |limit| Some(self.secret_keys.shown_key(limit, Origin::Configured, key)).filter(|shown| shown != key);
        limits.find_map(masked).unwrap_or_else(|| spillgate_gateways::without_credential(key)).into_owned()
    }

    /// Returns an error if a caller with these `rights` must not see a list with these whole `keys` of `limit`.
    pub(super) fn reject_if_secret<'k>(
        &self,
        limit: &str,
        keys: impl IntoIterator<Item = &'k str>,
        rights: Rights,
    ) -> Result<(), Problem> {
        // a rule says itself what its keys are, and a visitor may choose their text
        let named = || keys.into_iter().find(|key| has_named_credential(key) && self.counted_by_rules(limit).is_none());

        let cause = if self.secret_keys.is_marked_secret(limit) {
            "has secret keys".to_owned()
        } else if self.secret_keys.has_secret_keys(limit, Origin::Configured) {
            "is gone, and its keys may be secret".to_owned()
        } else if let Some(key) = named() {
            format!("has a key with a credential, {:?}", without_credential(key))
        } else {
            return Ok(());
        };

        rights.require(Need::Secrets, true).map_err(|problem| {
            let detail = format!("limit {limit:?} {cause}, so {}", problem.detail);
            Problem::new(problem.kind, detail)
        })
    }

    /// Encrypts a position in a list, which may have a secret key. Every node of the cluster can [`Self::unseal`] it.
    pub(super) fn seal(&self, mut position: Vec<u8>) -> String {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let sealed =
            self.cipher().seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut position);
        sealed.expect("a position is far shorter than the cipher allows");
        hex::encode([&nonce[..], &position].concat())
    }

    /// Returns the position that [`Self::seal`] has encrypted, or `None` for any other text.
    pub(super) fn unseal(&self, text: &str) -> Option<Vec<u8>> {
        let mut bytes = hex::decode(text).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut()?;
        Some(self.cipher().open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed).ok()?.to_vec())
    }

    /// The cipher's key comes from the cluster's keyed hash, of a name that no limit can have.
    fn cipher(&self) -> LessSafeKey {
        let halves = ["1", "2"].map(|half| self.driver.node().key_id(LimitRef::Named("(positions)"), half).to_bytes());
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, halves.as_flattened()).expect("the key has 32 bytes"))
    }
}
