//! The bearer token: reads it from a file, and compares it with that of a request.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderValue};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use ring::hmac;
use ring::rand::SystemRandom;
use spillgate_toml::decode;

use super::body;
use crate::api::problem::{Kind, Problem};
use crate::private_file::warn_if_public;

/// The longest token, in bytes. It must fit into a header.
const TOKEN_BYTES_MAX: usize = 4096;

/// The token that requests must carry as `Authorization: Bearer ...`.
///
/// Only an HMAC of it with a random key is kept. A comparison takes the same time wherever the first difference is, and
/// the token's text stays out of memory dumps and debug output.
pub struct Token {
    key: hmac::Key,
    tag: hmac::Tag,
}

/// Why a token can't be used.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The file can't be read.
    #[error("cannot read token file {path:?}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// The text can't be sent in a header.
    #[error(
        "{0}: the token must be 1 to {TOKEN_BYTES_MAX} visible ASCII characters on one line; make one with `openssl rand -hex 32`"
    )]
    Text(String),
    /// The system provides no random bytes.
    #[error("the system provides no random bytes to protect the token in memory")]
    Random,
}

impl Token {
    /// Creates a token with this text.
    ///
    /// # Errors
    /// [`TokenError::Text`] if it is empty, too long or not visible ASCII; [`TokenError::Random`] if the system
    /// provides no random bytes.
    pub fn new(text: &str) -> Result<Self, TokenError> {
        if text.is_empty() || text.len() > TOKEN_BYTES_MAX || !text.bytes().all(|b| b.is_ascii_graphic()) {
            return Err(TokenError::Text(format!("a token of {} bytes", text.len())));
        }
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).map_err(|_| TokenError::Random)?;
        let tag = hmac::sign(&key, text.as_bytes());
        Ok(Self { key, tag })
    }

    /// Reads a token from a file, without the white space around it. Logs a warning if every user of this machine may
    /// read the file.
    ///
    /// # Errors
    /// [`TokenError`] if the file can't be read, or has no valid token.
    pub fn read(path: &Path) -> Result<Self, TokenError> {
        warn_if_public(path, "the API token");
        Self::new(&read_text(path)?)
    }

    /// Whether the request carries this token. The case of `Bearer` doesn't matter.
    #[must_use]
    pub fn is_in(&self, headers: &HeaderMap) -> bool {
        self.is_bearer(headers.get(AUTHORIZATION).map(HeaderValue::as_bytes))
    }

    /// Whether an `Authorization` header with this value carries the token.
    #[must_use]
    pub fn is_bearer(&self, value: Option<&[u8]>) -> bool {
        let Some(bytes) = value else { return false };
        let Some((scheme, text)) = bytes.split_at_checked("Bearer ".len()) else { return false };
        scheme.eq_ignore_ascii_case(b"Bearer ") && self.is(text.trim_ascii())
    }

    /// Whether `text` is this token.
    #[must_use]
    pub fn is(&self, text: &[u8]) -> bool {
        hmac::verify(&self.key, text, self.tag.as_ref()).is_ok()
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(hidden)")
    }
}

/// Reads the text of a token file, in the form that a client sends.
///
/// # Errors
/// [`TokenError`] if the file can't be read, or has no valid token.
pub fn read_text(path: &Path) -> Result<String, TokenError> {
    let bytes = fs::read(path).map_err(|source| TokenError::File { path: path.to_owned(), source })?;
    let invalid = || TokenError::Text(format!("token file {path:?}"));
    let text = decode(&bytes).map_err(|_| invalid())?;
    let text = text.trim();
    Token::new(text).map_err(|e| if matches!(e, TokenError::Text(_)) { invalid() } else { e })?;
    Ok(text.to_owned())
}

/// Passes on requests with the token, and answers all others with status 401.
pub async fn guard(State(token): State<Arc<Token>>, request: Request, next: Next) -> Response {
    if token.is_in(request.headers()) {
        return next.run(request).await;
    }
    let (parts, body) = request.into_parts();
    body::discard_body(&parts.headers, body).await;
    refusal(&parts.headers).into_response()
}

/// The error for a request without the right token.
pub fn refusal(headers: &HeaderMap) -> Problem {
    let fault = if headers.contains_key(AUTHORIZATION) { "is wrong" } else { "is missing" };
    let detail =
        format!("the bearer token {fault}; send `Authorization: Bearer TOKEN` with the text of the token file");
    Problem::new(Kind::Unauthorized, detail)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use axum::Router;
    use axum::body::Body;
    use axum::middleware::from_fn_with_state;
    use axum::routing::post;
    use tower::ServiceExt as _;

    use super::*;

    fn headers(value: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(value))])
    }

    #[test]
    fn only_the_very_token_is_accepted() {
        let token = Token::new("s3cret").unwrap();
        assert!(token.is_in(&headers("Bearer s3cret")));
        assert!(token.is_in(&headers("bearer  s3cret")));
        for wrong in ["Bearer s3cre", "Bearer s3crett", "Bearer S3CRET", "Bearer ", "Bearer", "s3cret", "Basic s3cret"]
        {
            assert!(!token.is_in(&headers(wrong)), "{wrong}");
        }
        assert!(!token.is_in(&HeaderMap::new()));
        assert!(!format!("{token:?}").contains("s3cret"));
    }

    #[test]
    fn a_file_is_trimmed_and_a_bad_one_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let utf16: Vec<u8> = "\u{feff}s3cret\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for form in ["s3cret\n".into(), "\u{feff}s3cret\r\n".into(), utf16] {
            fs::write(&path, form).unwrap();
            assert!(Token::read(&path).unwrap().is_in(&headers("Bearer s3cret")));
            assert_eq!(read_text(&path).unwrap(), "s3cret");
        }
        for bad in ["", " \n", "two words", "tök", "\u{feff}\n"].map(Vec::from).into_iter().chain([b"\xff".into()]) {
            fs::write(&path, bad).unwrap();
            let error = Token::read(&path).unwrap_err().to_string();
            assert!(error.contains("token\"") && error.contains("openssl"), "{error}");
        }
        let missing = Token::read(&dir.path().join("absent")).unwrap_err().to_string();
        assert!(missing.contains("absent"), "{missing}");
    }

    /// Otherwise an HTTP/2 client may see a broken stream instead of the reason.
    #[tokio::test]
    async fn a_request_without_the_token_is_refused_after_its_whole_body() {
        let sent = Arc::new(AtomicBool::new(false));
        let last = sent.clone();
        let body = Body::from_stream(futures_util::stream::iter(["{", "}"].into_iter().map(move |part| {
            last.store(part == "}", Relaxed);
            Ok::<_, io::Error>(part)
        })));
        let token = Arc::new(Token::new("s3cret").unwrap());
        let guarded = Router::new().route("/", post(async || "in")).route_layer(from_fn_with_state(token, guard));
        let answer = guarded.oneshot(Request::post("/").body(body).unwrap()).await.unwrap();
        assert_eq!(answer.status(), 401);
        assert!(sent.load(Relaxed));
    }
}
