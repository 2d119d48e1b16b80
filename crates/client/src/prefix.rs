//! Keeps the keys of one application apart from those of others. The caller never sees the prefix.

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::message::{KEY_BYTES_MAX, fitting, hashed};

/// The fields of requests and responses that are lists of items with a key.
const LISTS: [&str; 5] = ["checks", "results", "keys", "usage", "bans"];
/// A longer prefix is replaced by its hash, so that keys and idempotency keys have room.
const BYTES_MAX: usize = 128;
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// The text before each key. It may be empty.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Prefix(Arc<str>);

impl Prefix {
    pub fn new(text: &str) -> Self {
        Self(if text.len() > BYTES_MAX { hashed(text).into() } else { text.into() })
    }

    /// The key as the daemon has it.
    pub fn before(&self, key: &str) -> String {
        let key = fitting(key);
        let fits = self.0.len() + key.len() <= KEY_BYTES_MAX;
        format!("{}{}", self.0, if fits { key } else { hashed(&key) })
    }

    /// The idempotency key as the daemon has it. A hash replaces one that is only too long with the prefix.
    pub fn before_idempotency_key(&self, key: &str) -> String {
        let needs_hash = IDEMPOTENCY_KEY_BYTES_MAX.checked_sub(key.len()).is_some_and(|room| room < self.0.len());
        format!("{}{}", self.0, if needs_hash { hashed(key) } else { key.to_owned() })
    }

    /// The body of a request, with the prefix before each key.
    pub fn encode(&self, content: &impl Serialize) -> serde_json::Result<Vec<u8>> {
        if self.0.is_empty() {
            return serde_json::to_vec(content);
        }

        let mut content = serde_json::to_value(content)?;
        retain_keys(&mut content, &|key| {
            *key = self.before(key);
            true
        });
        serde_json::to_vec(&content)
    }

    /// The body of a response without the prefix, and without the keys of other applications.
    pub fn decode<T: DeserializeOwned>(&self, body: &[u8]) -> serde_json::Result<T> {
        if self.0.is_empty() {
            return serde_json::from_slice(body);
        }

        let mut content = serde_json::from_slice(body)?;
        retain_keys(&mut content, &|key| {
            // a masked key may be anyone's
            let Some(own) = key.strip_prefix(&*self.0) else { return key.starts_with('…') };
            *key = own.to_owned();
            true
        });
        serde_json::from_value(content)
    }
}

/// Lets `change` edit each key. An item of a list is removed if that returns false.
fn retain_keys(content: &mut Value, change: &impl Fn(&mut String) -> bool) -> bool {
    for list in LISTS {
        if let Some(Value::Array(items)) = content.get_mut(list) {
            items.retain_mut(|item| retain_keys(item, change));
        }
    }
    match content.get_mut("key") {
        Some(Value::String(key)) => change(key),
        _ => true,
    }
}
