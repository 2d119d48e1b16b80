//! Hides keys that are secrets, such as API keys, wherever the node lists or logs keys.

use std::borrow::Cow;
use std::collections::BTreeSet;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use spillgate_core::decision::LimitRef;
use spillgate_core::internals::key::masked;
use spillgate_core::limit::{Limit, Limits, Origin};
use spillgate_gateways::{Gateways, has_credential, has_named_credential, is_of_address, without_credential};
use spillgate_toml::nearest;

use super::Api;
use super::problem::Problem;
use super::server::rights::{Need, Rights};
use crate::recording::RecordedPart;

/// An unknown name of a limit or a rule may be an API key if it is this long.
const SECRET_BYTES_MIN: usize = 16;

impl Api {
    /// Whether the keys of `limit` are secret, because the limit says so, or any configuration has. Settings, bans
    /// and leases outlive a limit that is removed or renamed. Nothing tells then whether its keys were secret, so they
    /// count as such.
    pub(super) fn has_secret_keys(&self, limit: &str, origin: Origin) -> bool {
        let gateways = self.control.gateways();
        gateways.secret_limits.contains(limit)
            || self.driver.limits().find(limit).map_or(origin == Origin::Configured, Limit::has_secret_keys)
            || !gateways.public_limits.contains(limit) && self.driver.node().records().has_secret_mark(limit)
    }

    /// Whether [`Self::shown_key`] hides anything of `key`.
    pub(super) fn is_secret_key(&self, limit: &str, origin: Origin, key: &str) -> bool {
        has_credential(key) || self.is_masked(limit, origin, key)
    }

    /// Whether lists show only the end of `key`.
    pub(super) fn is_masked(&self, limit: &str, origin: Origin, key: &str) -> bool {
        self.has_secret_keys(limit, origin) && !self.is_plain_address(limit, key)
    }

    /// Whether `key` is the address of a client without a credential, under a limit that no `secret = true` marks.
    pub(super) fn is_plain_address(&self, limit: &str, key: &str) -> bool {
        is_of_address(key) && self.shows_addresses(limit)
    }

    /// Whether lists show those keys of `limit` that are addresses, even if its other keys are secret.
    pub(super) fn shows_addresses(&self, limit: &str) -> bool {
        let gateways = self.control.gateways();
        let is_marked_by_rule = gateways.secret_limits.contains(limit) && !gateways.secret_by_default.contains(limit);

        !is_marked_by_rule && self.driver.limits().find(limit).is_some_and(|limit| !limit.has_secret_keys())
    }

    /// Like [`Self::has_secret_keys`], but a name that is not configured has no secrets.
    pub(super) fn is_marked_secret(&self, limit: &str) -> bool {
        self.has_secret_keys(limit, Origin::Inline)
    }

    /// The names of all limits that are marked as secret.
    pub(super) fn secret_limits(&self) -> BTreeSet<String> {
        let limits = self.driver.limits();
        let marked = limits.iter().filter(|(_, limit)| limit.has_secret_keys()).map(|(name, _)| name.to_owned());
        let recorded = self.driver.node().records().secret_marks(self.driver.now());
        let recorded = recorded.into_iter().filter(|name| self.is_marked_secret(name));
        marked.chain(recorded).chain(self.control.gateways().secret_limits.iter().cloned()).collect()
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

        let cause = if self.is_marked_secret(limit) {
            "has secret keys".to_owned()
        } else if self.has_secret_keys(limit, Origin::Configured) {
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

    /// The text that a list or the log shows for a key of `limit`: the key, or only its end if it is secret.
    pub(super) fn shown_key<'k>(&self, limit: &str, origin: Origin, key: &'k str) -> Cow<'k, str> {
        if self.is_masked(limit, origin, key) { masked(key).into() } else { without_credential(key) }
    }

    /// Masks the secret keys in a part of a recording of `limit`.
    pub(super) fn mask_recorded_keys(&self, limit: &str, part: &mut RecordedPart) {
        let has_secret_keys = self.is_marked_secret(limit);
        for recorded in part.keys.iter_mut().filter(|recorded| !recorded.is_masked) {
            if has_secret_keys && !self.is_plain_address(limit, &recorded.key) || has_credential(&recorded.key) {
                recorded.key = self.shown_key(limit, Origin::Inline, &recorded.key).into_owned();
                recorded.is_masked = true;
            }
        }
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

/// The texts to show for `unknown` names that requests have given to a limit or a rule.
///
/// A caller may have sent a key in place of the name. So a node with secret keys shows only the end of a long name,
/// unless that name is similar to one of its limits or rules.
pub fn shown_names(mut unknown: Vec<String>, limits: &Limits, gateways: &Gateways) -> Vec<String> {
    if !gateways.secret_limits.is_empty() || limits.iter().any(|(_, limit)| limit.has_secret_keys()) {
        let known = || limits.iter().map(|(name, _)| name).chain(gateways.rules.keys().map(String::as_str));
        let may_be_secret = |name: &&mut String| name.len() >= SECRET_BYTES_MIN && nearest(name, known()).is_none();
        unknown.iter_mut().filter(may_be_secret).for_each(|name| *name = masked(name));
    }
    unknown
}
