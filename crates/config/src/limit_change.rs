//! Reads the limit in a [`LimitChange`].

use serde_json::{Map, Value};
use spillgate_core::internals::records::{LIMIT_BYTES_MAX, LimitChange};
use spillgate_core::limit::Limit;
use spillgate_core::time::Nanos;

use super::limit_json::stored_limit_of_json;

/// Returns the limit that a change sets, or `None` for a deletion.
///
/// # Errors
/// All errors in the limit.
pub fn limit_of_change(change: &LimitChange) -> Result<Option<Limit>, String> {
    let LimitChange { name, limit: Some(text), is_secret, protects_usage, at, .. } = change else { return Ok(None) };
    if text.len() > LIMIT_BYTES_MAX {
        let bytes = text.len();
        return Err(format!("limit {name:?} takes {bytes} bytes as JSON, at most {LIMIT_BYTES_MAX} are allowed here"));
    }
    let mut fields: Map<String, Value> = serde_json::from_str(text).map_err(|error| error.to_string())?;
    if let Some(ban) = &change.growing_ban {
        fields.insert("ban".to_owned(), serde_json::from_str(ban).map_err(|error| error.to_string())?);
    }

    let limit = stored_limit_of_json(name, fields)?.with_secret_keys(*is_secret).with_protected_usage(*protects_usage);
    Ok(Some(limit.with_changed_at(Nanos::from_millis(*at).0)))
}
