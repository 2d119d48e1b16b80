//! Continues a request whose node has stopped while it waited. That node marks its denials with `"taken":false`.

use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use serde_json::Value;

/// What is left of the `request` after `waited`. `None` unless the `response` has the mark, and some time is left.
pub(crate) fn rest(request: &[u8], response: &Response<Bytes>, waited: Duration) -> Option<Bytes> {
    if response.status() != StatusCode::OK {
        return None;
    }

    let decided: Value = serde_json::from_slice(response.body()).ok()?;
    let results = decided["results"].as_array().map_or(std::slice::from_ref(&decided), Vec::as_slice);
    if !results.iter().any(is_marked) {
        return None;
    }

    let mut request: Value = serde_json::from_slice(request).ok()?;
    let is_whole = request["mode"] == "all";
    // the nodes know the checks of an idempotency key by their positions, so such a batch moves only as a whole
    if request.get("idempotency_key").is_some() && !is_whole && !results.iter().all(is_marked) {
        return None;
    }

    let longest = match request.get_mut("checks").and_then(Value::as_array_mut) {
        Some(checks) => {
            let mut results = results.iter();
            checks.retain(|_| is_whole || results.next().is_some_and(is_marked));
            checks.iter_mut().filter_map(|check| shorten(check, waited)).max()
        }
        None => shorten(&mut request, waited),
    };
    (longest? > 0).then(|| request.to_string().into())
}

/// The `request` with what is left of its waits after `waited`.
pub(crate) fn with_shorter_waits(request: &Bytes, waited: Duration) -> Bytes {
    let Ok(mut content) = serde_json::from_slice::<Value>(request) else { return request.clone() };
    let checks = match content.get_mut("checks").and_then(Value::as_array_mut) {
        Some(checks) => checks.as_mut_slice(),
        None => std::slice::from_mut(&mut content),
    };

    for check in checks {
        shorten(check, waited);
    }
    content.to_string().into()
}

/// The response to the whole request, from the `earlier` one and that to its [`rest`].
pub(crate) fn merged(earlier: &Response<Bytes>, later: Response<Bytes>) -> Response<Bytes> {
    let results = |response: &Response<Bytes>| {
        serde_json::from_slice::<Value>(response.body()).ok()?.get("results")?.as_array().cloned()
    };
    let (Some(mut all), Some(rest)) = (results(earlier), results(&later)) else { return later };
    if all.len() == rest.len() {
        return later;
    }

    for (marked, result) in all.iter_mut().filter(|result| is_marked(result)).zip(rest) {
        *marked = result;
    }
    let allowed = all.iter().all(|result| result["allowed"] == true);
    later.map(|_| serde_json::json!({ "allowed": allowed, "results": all }).to_string().into())
}

fn is_marked(decision: &Value) -> bool {
    decision["taken"] == false
}

/// Takes `waited` off the wait of a check, if it has one. Returns the milliseconds that are left.
fn shorten(check: &mut Value, waited: Duration) -> Option<u64> {
    let wait = check.get_mut("wait_ms")?;
    let left = wait.as_u64()?.saturating_sub(u64::try_from(waited.as_millis()).unwrap_or(u64::MAX));
    *wait = left.into();
    Some(left)
}
