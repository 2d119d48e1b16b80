//! Rejects web pages whose name has been pointed at this machine (DNS rebinding).
//!
//! A browser lets such a page read every response, because it takes the node for the page's own server. The request
//! then has the page's name as its `Host`. Programs send any `Host` too, so the other headers must show a browser.

use std::net::IpAddr;

use axum::http::header::{ACCEPT_ENCODING, ACCEPT_LANGUAGE, HOST, ORIGIN, REFERER};
use axum::http::{HeaderMap, Uri};

use crate::api::problem::{Kind, Problem};

/// Checks a request to a node whose applications need no token. `hosts` are the names that the configuration allows.
///
/// # Errors
/// Status 403 if a browser has sent the request under another name.
pub fn check(uri: &Uri, headers: &HeaderMap, hosts: &[String]) -> Result<(), Problem> {
    if !is_of_browser(headers) {
        return Ok(());
    }
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).or(uri.host()).unwrap_or_default();
    let name = host.split(':').next().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
    // no name server decides where an address or localhost leads
    let is_own = name.starts_with('[')
        || name.parse::<IpAddr>().is_ok()
        || name.is_empty()
        || name == "localhost"
        || name.ends_with(".localhost")
        || hosts.contains(&name);
    if is_own {
        return Ok(());
    }
    let name: String = name.chars().take(256).collect();
    let detail = format!(
        "a node without access tokens serves browsers only at an address or at localhost, not at {name}; \
         if that name is yours, add it to hosts in [http]"
    );
    Err(Problem::new(Kind::Forbidden, detail))
}

/// Whether a browser may have sent these headers for a page under a foreign name.
fn is_of_browser(headers: &HeaderMap) -> bool {
    let has = |name: &str| headers.contains_key(name);
    // A page can neither set nor remove `Sec-Fetch-*`, and browsers send it only over HTTPS or to localhost. So with a
    // proxy's header, that proxy has a certificate for the name.
    if has("sec-fetch-site") {
        return !has("x-forwarded-for") && !has("forwarded");
    }
    // `fetch` of Node and of Deno imitates a browser, but each sends what a browser would send only with the header
    // above
    let offers_brotli = |codings: &str| codings.split(',').any(|coding| coding.trim() == "br");
    if has("sec-fetch-mode")
        || headers.get(ACCEPT_ENCODING).and_then(|all| all.to_str().ok()).is_some_and(offers_brotli)
    {
        return false;
    }
    // A page can hide its origin, and in some browsers change the user agent and the languages. It can't remove
    // `Accept-Language`, which programs don't send.
    headers.contains_key(ACCEPT_LANGUAGE) || headers.contains_key(ORIGIN) || headers.contains_key(REFERER)
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::*;

    fn is_rejected(host: &'static str, names: &[&'static str]) -> bool {
        let others = names.iter().map(|name| (HeaderName::from_static(name), HeaderValue::from_static("")));
        let headers = others.chain([(HOST, HeaderValue::from_static(host))]).collect();
        check(&Uri::from_static("/v1/top"), &headers, &["gate.example".to_owned()]).is_err()
    }

    #[test]
    fn a_browser_is_rejected_only_with_a_foreign_host() {
        for own in ["127.0.0.1:8470", "[::1]:8470", "10.0.0.1", "LOCALHOST.:1", "a.localhost", "Gate.example:8470"] {
            assert!(!is_rejected(own, &["accept-language"]), "{own}");
        }
        for foreign in ["page.example:8470", "localhost.example", "127.0.0.1.example", "a.gate.example"] {
            assert!(is_rejected(foreign, &["accept-language"]), "{foreign}");
        }
    }

    #[test]
    fn programs_and_proxies_with_https_may_send_any_name() {
        let node = ["accept-language", "sec-fetch-mode"];
        let proxy = ["accept-language", "sec-fetch-mode", "sec-fetch-site", "x-forwarded-for"];
        for names in [&[][..], &["user-agent", "accept-encoding"], &node, &proxy] {
            assert!(!is_rejected("page.example", names), "{names:?}");
        }
        for names in [&["origin"][..], &["referer"], &["accept-language", "x-forwarded-for"], &proxy[..3]] {
            assert!(is_rejected("page.example", names), "{names:?}");
        }
    }
}
