//! The errors of requests.

use std::time::Duration;

use http::StatusCode;

/// Why a request to the daemon failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The daemon can't be reached, can't decide at present, or responds too late.
    #[error("no answer from spillgate: {0}")]
    Unavailable(String),
    /// The address is not like `http://host:port` or `unix:/path`.
    #[error("the url is {0:?}, it must be like http://host:port or unix:/path; https:// goes with the feature `tls`")]
    Url(String),
    /// The daemon rejected the request, for example because the limit is unknown, or another server has responded. A
    /// retry doesn't help.
    #[error("spillgate answered {status}: {detail}")]
    Refused {
        /// The response's status, which is below 500.
        status: StatusCode,
        /// The response's body, which names the value at fault.
        detail: String,
    },
    /// Usage is missing or not final, so a bill from the list would be wrong.
    #[error(
        "the list of usage {}; set `allow_incomplete` for the rows that the node has",
        gap(*unnamed_keys, *forgotten_tokens)
    )]
    Incomplete {
        /// Keys that are missing from the page, because the node lacks their text.
        unnamed_keys: u64,
        /// The tokens that a full table has forgotten.
        forgotten_tokens: u64,
        /// Whether the usage of ended periods can still change. Try again later.
        pending: bool,
    },
}

fn gap(unnamed_keys: u64, forgotten_tokens: u64) -> String {
    if (unnamed_keys, forgotten_tokens) == (0, 0) {
        return "is not final: a node has not sent its counts, or a lease is still held".to_owned();
    }
    format!("lacks {unnamed_keys} or more keys without text, and {forgotten_tokens} forgotten tokens")
}

/// Why [`Client::request`](crate::Client::request) got no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NoResponse {
    /// The connection could not be opened.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The daemon has not responded for this time. While it hangs, later requests get this error at once.
    #[error("timeout after {0:?}")]
    Timeout(Duration),
    /// The request is invalid, the connection broke, or the server doesn't speak HTTP.
    #[error("{0}")]
    Exchange(String),
}
