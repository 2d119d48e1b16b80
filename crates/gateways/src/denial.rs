//! The response to a denied request.

use std::str::FromStr;

use bytes::Bytes;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, CACHE_CONTROL,
    CONTENT_TYPE, ORIGIN, VARY,
};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};

/// Marks a denial. By its status alone, a gateway could take it for an error of the node.
const MARK: HeaderName = HeaderName::from_static("spillgate-denied");

/// How a rule responds to a request that it denies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// From 400 to 599.
    pub status: StatusCode,
    /// Empty by default.
    pub body: Bytes,
    /// The type of the body.
    pub content_type: HeaderValue,
    /// The origins whose pages may read the response.
    pub cors_origins: Vec<Origin>,
}

impl Default for Denial {
    fn default() -> Self {
        Self {
            status: StatusCode::TOO_MANY_REQUESTS,
            body: Bytes::new(),
            content_type: HeaderValue::from_static("text/plain; charset=utf-8"),
            cors_origins: Vec::new(),
        }
    }
}

impl Denial {
    /// The response to a request with these headers.
    #[must_use]
    pub fn response(&self, request: &HeaderMap) -> Response<Bytes> {
        let mut response = Response::new(self.body.clone());
        *response.status_mut() = self.status;

        let headers = response.headers_mut();
        headers.insert(MARK, HeaderValue::from_static("1"));
        // a CDN would cache a 404 or a 503 for all visitors
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if !self.body.is_empty() {
            headers.insert(CONTENT_TYPE, self.content_type.clone());
        }
        if !self.cors_origins.is_empty() {
            self.add_cors(request.get(ORIGIN), headers);
        }
        response
    }

    fn add_cors(&self, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
        headers.insert(VARY, HeaderValue::from_static("Origin"));

        let Some(origin) = origin else { return };
        if self.cors_origins.iter().any(|allowed| *origin == allowed.0) {
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        } else if self.cors_origins.iter().any(|allowed| allowed.0 == "*") {
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
        } else {
            return;
        }
        headers.insert(
            ACCESS_CONTROL_EXPOSE_HEADERS,
            HeaderValue::from_static("Retry-After, RateLimit, RateLimit-Policy"),
        );
    }
}

/// An origin as browsers write it, or `*` for all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin(pub(super) String);

impl FromStr for Origin {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str =
            "must be \"*\", or one origin in ASCII like \"https://app.example\", without a path or a wildcard";

        let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
        if text == "*" {
            return Ok(Self(text));
        }

        let (scheme, host) = text.split_once("://").ok_or(FORM)?;
        if scheme.is_empty() || text.contains(['*', '@', ',']) || host.parse::<Authority>().is_err() {
            return Err(FORM);
        }

        let default_port = if scheme == "https" { ":443" } else { ":80" };
        Ok(Self(text.trim_end_matches(default_port).to_owned()))
    }
}
