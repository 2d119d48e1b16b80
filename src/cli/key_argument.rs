//! Reads a key on the command line.

use std::convert::Infallible;

use clap::builder::{NonEmptyStringValueParser, TypedValueParser};
use spillgate_core::limit::KEY_BYTES_MAX;
use spillgate_gateways::shortened_key;
use spillgate_text::note;

/// Shortens a key that is too long as a rule does, so that an operator can name a long bearer token.
pub(super) fn any(text: &str) -> Result<String, Infallible> {
    if text.len() > KEY_BYTES_MAX {
        note(&format!("the key has over {KEY_BYTES_MAX} bytes, so it is shortened as a rule for gateways shortens it"));
    }
    Ok(shortened_key(text.to_owned()))
}

/// Like [`any`], for a key that is part of a request's path.
pub(super) fn not_empty() -> impl TypedValueParser<Value = String> {
    NonEmptyStringValueParser::new().try_map(|text| any(&text))
}
