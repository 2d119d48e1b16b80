//! Hides keys that are secrets, such as API keys, wherever the node lists or logs keys.

use std::borrow::Cow;

use super::Api;

/// The most characters that are shown of a secret key. It is also never more than a quarter of the key.
const END_CHARS: usize = 4;

impl Api {
    /// Whether a rule marks the keys of `limit` as secret.
    pub(super) fn has_secret_keys(&self, limit: &str) -> bool {
        self.control.gateways().secret_limits.contains(limit)
    }

    /// The text that a list or the log shows for a key of `limit`: the key, or only its end if it is secret.
    pub(super) fn shown_key<'k>(&self, limit: &str, key: &'k str) -> Cow<'k, str> {
        if self.has_secret_keys(limit) { end_of(key).into() } else { key.into() }
    }
}

/// `…` and the last characters of `key`.
fn end_of(key: &str) -> String {
    let length = key.chars().count();
    std::iter::once('…').chain(key.chars().skip(length - END_CHARS.min(length / 4))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_a_quarter_and_four_characters_are_shown() {
        assert_eq!(["abc", "abcdäöüß", "sk_live_0123456789abcdef"].map(end_of), ["…", "…üß", "…cdef"]);
    }
}
