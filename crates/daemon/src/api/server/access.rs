//! Decides what a caller may do, from its token and its certificate.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderValue};

use super::listen::Remote;
use super::rights::{Need, Rights};
use super::tls::{Tls, TlsError, TlsFiles};
use super::token::{Digest, TokenError, Tokens, bearer};
use crate::api::problem::Problem;
use crate::telemetry::recent::RecentErrors;

/// The settings that say who may use the API.
#[derive(Clone, Debug, Default)]
pub struct AccessSettings {
    /// The file with the application's tokens.
    pub token_file: Option<PathBuf>,
    /// The file with the administrator's tokens.
    pub admin_token_file: Option<PathBuf>,
    /// The file with the tokens for reading.
    pub read_token_file: Option<PathBuf>,
    /// The files of TLS on the TCP ports.
    pub tls: Option<TlsFiles>,
    /// The names under which browsers may reach a node without tokens, besides addresses and `localhost`.
    pub hosts: Vec<String>,
    /// Whether other machines can reach a port of the API.
    pub is_on_network: bool,
}

/// Why a file of [`AccessSettings`] can't be used.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// A token file.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// A file of TLS.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// Who may use the API. By default, no caller needs a token.
#[derive(Debug, Default)]
pub struct Access {
    /// `None` if the node knows neither tokens nor certificates.
    tokens: Option<Tokens>,
    /// Whether applications need a token or a certificate.
    is_guarded: bool,
    tls: Option<Arc<Tls>>,
    /// How many checks were rejected for their token, and why the recent ones were.
    rejected: AtomicU64,
    rejections: RecentErrors,
    hosts: Vec<String>,
}

impl Access {
    /// Reads the files of `settings`.
    ///
    /// # Errors
    /// [`AccessError`], which names the file that can't be used.
    pub fn read(settings: AccessSettings) -> Result<Self, AccessError> {
        let AccessSettings { token_file, admin_token_file, read_token_file, tls, hosts, is_on_network } = settings;
        let has_certificates = tls.as_ref().is_some_and(|tls| tls.client_ca.is_some());
        let is_guarded = token_file.is_some() || has_certificates || is_on_network;

        let files =
            [(token_file, Rights::APPLICATION), (admin_token_file, Rights::ADMIN), (read_token_file, Rights::READ)];
        let files: Vec<_> = files.into_iter().filter_map(|(path, rights)| Some((path?, rights))).collect();
        let has_tokens = is_guarded || !files.is_empty();

        Ok(Self {
            is_guarded,
            rejected: AtomicU64::new(0),
            rejections: RecentErrors::default(),
            tokens: has_tokens.then(|| Tokens::read(files, is_on_network)).transpose()?,
            tls: tls.map(Tls::read).transpose()?.map(Arc::new),
            hosts,
        })
    }

    /// Reads the files again. Returns whether something has changed.
    ///
    /// # Errors
    /// [`AccessError`] for a file that can't be used. What it had before stays in force.
    pub fn read_again(&self) -> Result<bool, AccessError> {
        let tokens = self.tokens.as_ref().map_or(Ok(false), Tokens::read_again);
        let tls = self.tls.as_deref().map_or(Ok(false), Tls::read_again);
        Ok(tokens? | tls?)
    }

    /// The files that [`Self::read_again`] reads.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.tokens.iter().flat_map(Tokens::paths).chain(self.tls.iter().flat_map(|tls| tls.paths()))
    }

    /// TLS on the TCP ports, if it is on.
    #[must_use]
    pub const fn tls(&self) -> Option<&Arc<Tls>> {
        self.tls.as_ref()
    }

    /// Whether applications need a token or a certificate.
    pub(in crate::api) const fn is_guarded(&self) -> bool {
        self.is_guarded
    }

    /// Whether the node tells its callers apart. Otherwise each of them may change everything.
    #[must_use]
    pub const fn has_tokens(&self) -> bool {
        self.tokens.is_some()
    }

    /// Whether an application's token is also an administrator's.
    #[must_use]
    pub fn has_token_of_both_kinds(&self) -> bool {
        self.tokens.as_ref().is_some_and(|tokens| tokens.is_any_in_both(Rights::APPLICATION, Rights::ADMIN))
    }

    /// See [`AccessSettings::hosts`].
    pub(in crate::api) fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// The form in which a connection keeps the token `text`; `None` if the node doesn't accept it.
    pub(in crate::api) fn recognize(&self, text: &[u8]) -> Option<Digest> {
        let tokens = self.tokens.as_ref()?;
        let token = tokens.digest(text);
        if !tokens.rights(&token).is_known() {
            if self.is_guarded {
                self.note_rejected(Rights::default(), true);
            }
            return None;
        }
        Some(token)
    }

    /// The rights of a caller with this token.
    pub(in crate::api) fn rights(&self, remote: Remote, token: Option<&Digest>) -> Rights {
        let Some(tokens) = &self.tokens else { return Rights::UNRESTRICTED };
        let without_token = match (self.is_guarded, remote.is_certified) {
            (false, _) => Rights::LOCAL,
            (true, true) => Rights::CERTIFICATE,
            (true, false) => Rights::default(),
        };

        without_token | token.map(|token| tokens.rights(token)).unwrap_or_default()
    }

    /// The rights of a caller whose `Authorization` header has this value.
    pub(in crate::api) fn of_header(&self, remote: Remote, value: Option<&[u8]>) -> Rights {
        let token = self.tokens.as_ref().and_then(|tokens| Some(tokens.digest(bearer(value?)?)));
        self.rights(remote, token.as_ref())
    }

    /// The rights of a request with these headers.
    pub(in crate::api) fn of_request(&self, remote: Remote, headers: &HeaderMap) -> Rights {
        self.of_header(remote, headers.get(AUTHORIZATION).map(HeaderValue::as_bytes))
    }

    /// These headers without the lines of `Authorization` that have one of the node's tokens. `None` if no line has one.
    pub(in crate::api) fn without_own_token(&self, headers: &HeaderMap) -> Option<HeaderMap> {
        let tokens = self.tokens.as_ref()?;
        let is_own = |line: &HeaderValue| {
            bearer(line.as_bytes()).is_some_and(|text| tokens.rights(&tokens.digest(text)).is_known())
        };
        headers.get_all(AUTHORIZATION).iter().any(is_own).then(|| {
            let others = headers.iter().filter(|(name, line)| *name != AUTHORIZATION || !is_own(line));
            others.map(|(name, line)| (name.clone(), line.clone())).collect()
        })
    }

    /// Checks that a gateway's request with these headers has the right that it needs.
    pub(in crate::api) fn require(&self, need: Need, remote: Remote, headers: &HeaderMap) -> Result<(), Problem> {
        let rights = self.of_request(remote, headers);
        let has_token = headers.contains_key(AUTHORIZATION);
        rights.require(need, has_token).inspect_err(|_| self.note_rejected(rights, has_token))
    }

    /// Notes that an application or a gateway with these `rights` got no decision.
    pub(in crate::api) fn note_rejected(&self, rights: Rights, has_token: bool) {
        let token = match (rights.is_known(), has_token) {
            (true, _) => "read-only",
            (false, true) => "wrong",
            (false, false) => "missing",
        };

        self.rejected.fetch_add(1, Relaxed);
        if self.rejections.note(token, Instant::now()) {
            tracing::warn!(token, "checks are rejected because of their access token");
        }
    }

    /// How many checks were rejected because of their access token.
    pub fn rejected_checks(&self) -> u64 {
        self.rejected.load(Relaxed)
    }

    /// What was wrong with those tokens in the last five minutes.
    pub fn recent_rejections(&self) -> Vec<String> {
        self.rejections.names(Instant::now())
    }
}
