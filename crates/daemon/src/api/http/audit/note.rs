//! What a handler tells the audit.

use axum::response::Response;
use spillgate_core::decision::LimitRef;
use spillgate_core::limit::Origin;

/// What only the handler knows about a change. It is in the extensions of the response.
#[derive(Clone, Default)]
pub struct Note {
    /// The limit and the key, if the path does not name them.
    pub(super) subject: Option<Subject>,
    /// How many keys an import has changed.
    pub(super) imported: Option<usize>,
    /// What the key had used before a refund or a reset, and afterwards.
    pub usage: Option<[u64; 2]>,
    /// Whether the caller is an application, whatever rights it has.
    pub is_routine: bool,
}

/// The limit and the key that a request changes.
#[derive(Clone)]
pub(super) struct Subject {
    pub origin: Origin,
    pub limit: Option<String>,
    pub key: Option<String>,
}

impl Note {
    /// The note of `response`, which is empty at first.
    pub fn of(response: &mut Response) -> &mut Self {
        response.extensions_mut().get_or_insert_default()
    }

    /// Notes in `response` which key the request is about.
    pub fn subject(limit: LimitRef<'_>, key: &str, mut response: Response) -> Response {
        let subject =
            Subject { origin: limit.origin(), limit: Some(limit.name().to_owned()), key: Some(key.to_owned()) };
        Self::of(&mut response).subject = Some(subject);
        response
    }

    /// Notes in `response` how many keys an import has changed.
    pub fn imported(keys: usize, mut response: Response) -> Response {
        Self::of(&mut response).imported = Some(keys);
        response
    }
}
