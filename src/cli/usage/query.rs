//! Asks for rows of usage, and says what a list of them lacks.

use std::fmt::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::de::DeserializeOwned;
use spillgate_core::limit::{Zone, format_instant};
use spillgate_responses::UsagePage;
use spillgate_text::{escaped, note};

use super::args::Selection;
use crate::cli::client::{Client, ClientError};
use crate::cli::paging::{PageArgs, escape};
use crate::cli::sheet::zone_of;

/// The path of the usage under a limit.
pub(super) fn path(limit: &str) -> String {
    format!("/v1/usage/{}", escape(limit))
}

/// The path of a key's usage.
pub(super) fn key_path(limit: &str, key: &str) -> String {
    format!("{}/{}", path(limit), escape(key))
}

impl Selection {
    /// The path of the list, with a query that is not empty.
    pub(super) async fn path(&self, client: &Client) -> anyhow::Result<String> {
        let by_end = self.ended_after.or(self.ended_before).is_some();
        let period = self.period.as_deref().unwrap_or(if by_end { "all" } else { "current" });
        let mut path = format!("{}?period={}", path(&self.limit), period.to_lowercase());
        if let Some(percent) = self.min_percent {
            write!(path, "&min_percent={percent}")?;
        }
        if by_end {
            let zone = match client.limit(&self.limit).await {
                Ok(limit) => zone_of(None, &limit).map_err(anyhow::Error::msg)?,
                // a limit that has been removed still has its rows
                Err(error) => {
                    note(&format!("times without an offset are read as UTC: {error}"));
                    Zone::default()
                }
            };
            for (name, time) in [("ended_after", self.ended_after), ("ended_before", self.ended_before)] {
                if let Some(time) = time {
                    write!(path, "&{name}={}", escape(&format_instant(time.instant(&zone))))?;
                }
            }
        }
        Ok(path)
    }
}

/// Reads a `page` of the list at `path`. If rows of it have expired, says so, and changes `path` to ask for the others.
pub(super) async fn read_what_is_left<T: DeserializeOwned>(
    client: &Client,
    path: &mut String,
    page: &PageArgs,
) -> Result<T, ClientError> {
    let read = client.read(&format!("{path}&{}", page.query())).await;
    let Some(cause) = read.as_ref().err().and_then(expired_rows) else { return read };

    note(&cause);
    path.push_str("&allow_expired=true");
    client.read(&format!("{path}&{}", page.query())).await
}

/// If the `error` is that rows have expired, what it says without the advice for callers of the API.
pub(super) fn expired_rows(error: &ClientError) -> Option<String> {
    let ClientError::Rejected { kind, detail, .. } = error else { return None };
    let (cause, _) = detail.rsplit_once("; ")?;
    kind.ends_with("rows-expired").then(|| escaped(cause))
}

/// The milliseconds since the Unix epoch.
pub(super) fn now_millis() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

/// Why a list of rows is not all that has to be billed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Gaps {
    unnamed_keys: u64,
    forgotten_tokens: u64,
    pending: bool,
}

impl Gaps {
    /// Adds the gaps of a further page.
    pub(super) fn with(self, page: &UsagePage) -> Self {
        Self {
            unnamed_keys: self.unnamed_keys + page.unnamed_keys,
            forgotten_tokens: self.forgotten_tokens.max(page.forgotten_tokens),
            pending: self.pending || page.pending,
        }
    }

    /// Describes the usage that waiting does not bring back.
    pub(super) fn missing(self) -> Vec<String> {
        let Self { unnamed_keys, forgotten_tokens, .. } = self;
        let unnamed = format!(
            "keys that are missing here because the node lacks their text: {unnamed_keys}; each appears with its next \
             request or setting, and another node may have them"
        );
        let forgotten = format!(
            "tokens that are missing here because a full table has forgotten them, or a node has lost its provisional grants: \
             {forgotten_tokens}; if a table was full, raise max_keys in [node]"
        );
        [(unnamed_keys, unnamed), (forgotten_tokens, forgotten)]
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(_, text)| text)
            .collect()
    }

    /// Describes all gaps.
    pub(super) fn all(self) -> Vec<String> {
        let pending = "the usage of an ended period is not final: a node has not sent its counts, or a lease is still held; \
            `spillgate status` shows the nodes; export again later";
        self.missing().into_iter().chain(self.pending.then(|| pending.to_owned())).collect()
    }
}
