//! Bearer tokens: reads them from their files, and finds the rights of the token in a request.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::RwLock;
use ring::hmac;
use ring::rand::SystemRandom;
use spillgate_cluster::private_file::warn_if_public;
use spillgate_toml::decode;

use super::rights::Rights;

/// The longest token, in bytes. It must fit into a header.
const TOKEN_BYTES_MAX: usize = 4096;
/// The shortest token of a node that other machines can reach, in bytes. Nothing slows down a caller that guesses.
const NETWORK_TOKEN_BYTES_MIN: usize = 16;

/// The tokens that a node accepts.
///
/// Only an HMAC of each with a random key is kept. The time of a comparison then tells nothing about a token, and the
/// tokens stay out of debug output.
pub struct Tokens {
    key: hmac::Key,
    files: Vec<TokenFile>,
    is_on_network: bool,
}

struct TokenFile {
    path: PathBuf,
    rights: Rights,
    tokens: RwLock<Vec<Digest>>,
}

/// The HMAC of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest([u8; 32]);

/// Why a token can't be used.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The file can't be read.
    #[error("cannot read access token file {path:?}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// The file has no token, or a line that can't be sent in a header.
    #[error(
        "access token file {0:?}: it needs one access token per line, of 1 to {TOKEN_BYTES_MAX} visible ASCII \
         characters; make one with `openssl rand -hex 32`"
    )]
    Text(PathBuf),
    /// A token could be guessed over the network.
    #[error(
        "access token file {0:?}: an access token has fewer than {NETWORK_TOKEN_BYTES_MIN} bytes, so other machines \
         could guess it; make one with `spillgate secret`"
    )]
    Short(PathBuf),
    /// The system provides no random bytes.
    #[error("the system provides no random bytes to protect the access tokens in memory")]
    Random,
}

impl Tokens {
    /// Reads the files, whose tokens each have these rights. Logs a warning for a file that every user of this machine
    /// may read.
    ///
    /// # Errors
    /// [`TokenError`] if a file can't be read, or has no valid token.
    pub fn read(files: impl IntoIterator<Item = (PathBuf, Rights)>, is_on_network: bool) -> Result<Self, TokenError> {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).map_err(|_| TokenError::Random)?;
        let files = files.into_iter().map(|(path, rights)| TokenFile { path, rights, tokens: RwLock::default() });
        let tokens = Self { key, files: files.collect(), is_on_network };
        tokens.paths().for_each(|path| warn_if_public(path, "an access token"));
        tokens.read_again()?;
        Ok(tokens)
    }

    /// The files.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(|file| file.path.as_path())
    }

    /// Reads the files again. Returns whether their tokens have changed.
    ///
    /// # Errors
    /// The error of the first file that can't be used. Its old tokens stay; the other files are read all the same.
    pub fn read_again(&self) -> Result<bool, TokenError> {
        let results: Vec<Result<bool, TokenError>> = self.files.iter().map(|file| self.read_file_again(file)).collect();
        results.into_iter().try_fold(false, |any, changed| Ok(changed? || any))
    }

    /// Returns whether the tokens in `file` have changed.
    fn read_file_again(&self, file: &TokenFile) -> Result<bool, TokenError> {
        let lines = if self.is_on_network { read_for_network(&file.path) } else { read_lines(&file.path) }?;
        let new: Vec<Digest> = lines.iter().map(|line| self.digest(line.as_bytes())).collect();
        Ok(std::mem::replace(&mut *file.tokens.write(), new.clone()) != new)
    }

    /// The form in which the token `text` is compared.
    #[must_use]
    pub fn digest(&self, text: &[u8]) -> Digest {
        Digest(hmac::sign(&self.key, text).as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    /// Whether the two files with exactly these rights have a token in common.
    pub(super) fn is_any_in_both(&self, one: Rights, other: Rights) -> bool {
        let of = |rights| self.files.iter().find(|file| file.rights == rights).map(|file| file.tokens.read().clone());
        of(one).zip(of(other)).is_some_and(|(one, other)| one.iter().any(|token| other.contains(token)))
    }

    /// The rights of a token: those of all files that have it.
    #[must_use]
    pub fn rights(&self, token: &Digest) -> Rights {
        let found = self.files.iter().filter(|file| file.tokens.read().contains(token));
        found.fold(Rights::default(), |rights, file| rights | file.rights)
    }
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.paths()).finish()
    }
}

/// The token in the value of an `Authorization` header. The case of `Bearer` doesn't matter.
#[must_use]
pub fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, text) = value.split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| text.trim_ascii())
}

/// Reads the token that a client sends: the first one in the file.
///
/// # Errors
/// [`TokenError`] if the file can't be read, or has no valid token.
pub fn read_text(path: &Path) -> Result<String, TokenError> {
    Ok(read_lines(path)?.swap_remove(0))
}

/// Reads the tokens in a file of a node that other machines can reach.
///
/// # Errors
/// [`TokenError`] if the file can't be read, has no valid token, or has one that is too short.
pub fn read_for_network(path: &Path) -> Result<Vec<String>, TokenError> {
    let lines = read_lines(path)?;
    let is_short = lines.iter().any(|line| line.len() < NETWORK_TOKEN_BYTES_MIN);
    if is_short { Err(TokenError::Short(path.to_owned())) } else { Ok(lines) }
}

/// Reads the tokens in a file, at least one. Empty lines and the white space around a token are left out.
fn read_lines(path: &Path) -> Result<Vec<String>, TokenError> {
    let bytes = fs::read(path).map_err(|source| TokenError::File { path: path.to_owned(), source })?;
    let invalid = || TokenError::Text(path.to_owned());
    let text = decode(&bytes).map_err(|_| invalid())?;
    let lines: Vec<String> = text.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect();
    let fits = |line: &String| line.len() <= TOKEN_BYTES_MAX && line.bytes().all(|b| b.is_ascii_graphic());
    if lines.is_empty() || !lines.iter().all(fits) { Err(invalid()) } else { Ok(lines) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(path: &Path) -> Result<Tokens, TokenError> {
        Tokens::read([(path.to_owned(), Rights::READ)], false)
    }

    fn accepts(tokens: &Tokens, header: &str) -> bool {
        bearer(header.as_bytes()).is_some_and(|text| tokens.rights(&tokens.digest(text)).is_known())
    }

    #[test]
    fn only_exact_matches_of_access_tokens_are_accepted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "s3cret\r\n\r\n  other \r\n").unwrap();
        let tokens = read(file.path()).unwrap();
        for right in ["Bearer s3cret", "bearer  s3cret", "Bearer other"] {
            assert!(accepts(&tokens, right), "{right}");
        }
        for wrong in ["Bearer s3cre", "Bearer s3crett", "Bearer S3CRET", "Bearer ", "Bearer", "s3cret", "Basic s3cret"]
        {
            assert!(!accepts(&tokens, wrong), "{wrong}");
        }
        assert!(!format!("{tokens:?}").contains("s3cret"));
    }

    #[test]
    fn a_file_is_trimmed_and_a_bad_one_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let utf16: Vec<u8> = "\u{feff}s3cret\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for form in ["s3cret\n".into(), "\u{feff}s3cret\r\n".into(), "\ns3cret\nold".into(), utf16] {
            fs::write(&path, form).unwrap();
            assert!(accepts(&read(&path).unwrap(), "Bearer s3cret"));
            assert_eq!(read_text(&path).unwrap(), "s3cret");
        }
        let texts = ["", " \n", "two words", "good\ntwo words", "tök", "\u{feff}\n"];
        for bad in texts.map(Vec::from).into_iter().chain([b"\xff".into()]) {
            fs::write(&path, bad).unwrap();
            let error = read(&path).unwrap_err().to_string();
            assert!(error.contains("token\"") && error.contains("openssl"), "{error}");
        }
        let missing = read(&dir.path().join("absent")).unwrap_err().to_string();
        assert!(missing.contains("absent"), "{missing}");
    }
}
