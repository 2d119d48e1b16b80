//! The cluster's shared secret, and the keys derived from it. The text of the secret never leaves this file.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use ring::hkdf;
use ring::rand::{SecureRandom, SystemRandom};
use spillgate_toml::decode;

use crate::error::ClusterError;
use crate::private_file::warn_if_public;

/// The minimum length of a secret. A longer secret may still be bad, but a shorter one certainly is.
const SECRET_BYTES_MIN: usize = 16;
/// Larger files are rejected, because they can't be a secret.
const FILE_BYTES_MAX: usize = 4096;
const PREFIX: &str = "spillgate-";
/// The salt separates these keys from keys that are derived elsewhere from the same text.
const SALT: &[u8] = b"spillgate cluster secret 1";

/// One shared secret, or two during a rotation. The first signs, and both are accepted.
///
/// To rotate without downtime, deploy three times: first old and new, then new and old, then only new.
#[derive(Clone)]
pub struct ClusterSecret {
    signing: SecretKey,
    also_accepted: Option<SecretKey>,
}

/// A secret after extraction (RFC 5869, section 2.2). Its text isn't kept.
#[derive(Clone)]
pub(crate) struct SecretKey(Arc<hkdf::Prk>);

impl ClusterSecret {
    /// Generates the text of a new secret: 32 random bytes in hexadecimal, behind a prefix that leak scanners can
    /// search for.
    ///
    /// # Errors
    /// The system provides no random numbers.
    pub fn generate() -> Result<String, ClusterError> {
        let mut bytes = [0; 32];
        SystemRandom::new().fill(&mut bytes).map_err(|_| ClusterError::SecretInvalid {
            origin: "to be made".into(),
            reason: "needs randomness and the system gave none".into(),
        })?;
        Ok(format!("{PREFIX}{}", hex::encode(bytes)))
    }

    /// Reads a file with one secret, or with two on separate lines. If every user of this machine can read the file, it
    /// is used, but the log contains a warning.
    ///
    /// # Errors
    /// The file is unreadable, empty, too short (under 16 bytes a line), too large, or has more than two lines.
    pub fn from_file(path: &Path) -> Result<Self, ClusterError> {
        let bytes =
            std::fs::read(path).map_err(|source| ClusterError::SecretUnreadable { path: path.into(), source })?;
        let origin = path.display().to_string();
        let text = decode(&bytes).map_err(|_| invalid(&origin, "is not text"))?;
        warn_if_public(path, "the cluster secret");
        Self::from_text(&text, &origin)
    }

    /// Like [`ClusterSecret::from_file`], but takes the text itself. Errors contain `origin` as its source.
    ///
    /// # Errors
    /// The text is empty, too short, too large, or has more than two lines.
    pub fn from_text(text: &str, origin: &str) -> Result<Self, ClusterError> {
        if text.len() > FILE_BYTES_MAX {
            return Err(invalid(origin, format!("has {} bytes, {FILE_BYTES_MAX} are allowed", text.len())));
        }
        let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        if let Some(short) = lines.iter().find(|line| line.len() < SECRET_BYTES_MIN) {
            let reason = format!("has a line of {} bytes, {SECRET_BYTES_MIN} are the least", short.len());
            return Err(invalid(origin, reason));
        }
        match lines[..] {
            [] => Err(invalid(origin, "is empty")),
            [signing] => Ok(Self { signing: SecretKey::new(signing), also_accepted: None }),
            [signing, also] => Ok(Self { signing: SecretKey::new(signing), also_accepted: Some(SecretKey::new(also)) }),
            _ => Err(invalid(origin, format!("has {} lines, at most two are allowed", lines.len()))),
        }
    }

    /// Derives a key for the purpose `label`. All nodes with the same first secret derive the same key.
    ///
    /// During a rotation, nodes that sign with the old secret derive other keys than nodes that sign with the new one.
    #[must_use]
    pub fn derive(&self, label: &str) -> [u8; 32] {
        self.signing.derive(label, "")
    }

    /// Like [`Self::derive`], for each accepted secret. The key of the first secret comes first.
    pub fn derive_accepted(&self, label: &str) -> impl Iterator<Item = [u8; 32]> {
        self.accepted().map(move |key| key.derive(label, ""))
    }

    pub(crate) fn signing(&self) -> &SecretKey {
        &self.signing
    }

    pub(crate) fn accepted(&self) -> impl Iterator<Item = &SecretKey> {
        std::iter::once(&self.signing).chain(&self.also_accepted)
    }
}

impl SecretKey {
    fn new(text: &str) -> Self {
        Self(Arc::new(hkdf::Salt::new(hkdf::HKDF_SHA256, SALT).extract(text.as_bytes())))
    }

    /// Derives a key for one purpose and one context. Labels are constants without NUL, so the pair is unambiguous.
    pub(crate) fn derive(&self, label: &str, context: &str) -> [u8; 32] {
        let info = [label.as_bytes(), b"\0", context.as_bytes()];
        let mut key = [0; 32];
        self.0
            .expand(&info, hkdf::HKDF_SHA256)
            .and_then(|okm| okm.fill(&mut key))
            .expect("32 bytes are the output length of HKDF-SHA256");
        key
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(hidden)")
    }
}

fn invalid(origin: &str, reason: impl Into<String>) -> ClusterError {
    ClusterError::SecretInvalid { origin: origin.into(), reason: reason.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_secrets_are_valid_and_distinct() {
        let (one, two) = (ClusterSecret::generate().unwrap(), ClusterSecret::generate().unwrap());
        assert_ne!(one, two);
        assert!(one.starts_with(PREFIX) && one.len() == PREFIX.len() + 64, "{one}");
        let (one, two) = (ClusterSecret::from_text(&one, "t").unwrap(), ClusterSecret::from_text(&two, "t").unwrap());
        assert_ne!(one.derive("key-hash"), two.derive("key-hash"));
        assert_ne!(one.derive("key-hash"), one.derive("stateless-reset"));
        assert_eq!(one.derive("key-hash"), one.clone().derive("key-hash"));
    }

    #[test]
    fn white_space_around_the_lines_is_no_part_of_the_secret() {
        let bare = ClusterSecret::from_text("0123456789abcdef", "t").unwrap();
        let padded = ClusterSecret::from_text("\n  0123456789abcdef \r\n\n", "t").unwrap();
        assert_eq!(bare.derive("x"), padded.derive("x"));
        assert_eq!(bare.accepted().count(), 1);
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_the_secret() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        std::fs::write(&path, "\u{feff}0123456789abcdef\r\n").unwrap();
        let bare = ClusterSecret::from_text("0123456789abcdef", "t").unwrap();
        assert_eq!(ClusterSecret::from_file(&path).unwrap().derive("x"), bare.derive("x"));
    }

    #[test]
    fn of_two_lines_the_first_signs_and_both_are_accepted() {
        let old = ClusterSecret::from_text("old-old-old-old-old", "t").unwrap();
        let both = ClusterSecret::from_text("new-new-new-new-new\nold-old-old-old-old\n", "t").unwrap();
        assert_ne!(both.derive("x"), old.derive("x"));
        assert!(both.accepted().any(|key| key.derive("x", "") == old.derive("x")));
    }

    #[test]
    fn an_invalid_secret_file_gives_an_error_without_its_content() {
        let directory = tempfile::tempdir().unwrap();
        let missing = ClusterSecret::from_file(&directory.path().join("none")).unwrap_err().to_string();
        assert!(missing.contains("none") && missing.contains("cannot read"), "{missing}");
        for (text, expected) in [
            ("", "is empty"),
            (" \n\t\n", "is empty"),
            ("fifteen-bytes-x", "15 bytes"),
            ("0123456789abcdef\nshort", "5 bytes"),
            ("0123456789abcdef\n0123456789abcdef\n0123456789abcdef", "3 lines"),
            (&"x".repeat(5000), "5000 bytes"),
        ] {
            let path = directory.path().join("secret");
            std::fs::write(&path, text).unwrap();
            let error = ClusterSecret::from_file(&path).unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains("secret"), "{text:?}: {error}");
            assert!(text.trim().is_empty() || !error.contains(text.trim()), "the text leaked: {error}");
        }
        std::fs::write(directory.path().join("bytes"), [0xff; 32]).unwrap();
        let error = ClusterSecret::from_file(&directory.path().join("bytes")).unwrap_err().to_string();
        assert!(error.contains("is not text"), "{error}");
    }

    #[test]
    fn debug_output_hides_the_secret() {
        let secret = ClusterSecret::from_text("0123456789abcdef", "t").unwrap();
        assert_eq!(format!("{secret:?}"), "ClusterSecret(hidden)");
    }
}
