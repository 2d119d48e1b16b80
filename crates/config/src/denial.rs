//! Reads how a rule responds to a request that it denies.

use http::{HeaderValue, StatusCode};
use spillgate_gateways::{Denial, Origin};
use spillgate_toml::Problem;

use super::section::Section;

/// HAProxy needs room for the whole response in one buffer of 16 KiB.
const BODY_BYTES_MAX: usize = 8192;
const CONTENT_TYPE_BYTES_MAX: usize = 256;

pub(super) fn read_denial(rule: &Section<'_>, warnings: &mut Vec<Problem>) -> Denial {
    let mut denial = Denial::default();

    if let Some(status) = rule.count("deny_status") {
        let code = u16::try_from(status.value).unwrap_or_default();
        denial.status = StatusCode::from_u16(code).unwrap_or(denial.status);
        if denial.status.is_server_error() {
            let text = format!(
                "Envoy and Traefik can take deny_status {code} for an outage, and then let every request pass: use 429 \
                 or 403"
            );
            warnings.push(Problem::new(status.place, text));
        }
    }

    if let Some(body) = rule.text("deny_body") {
        if body.value.len() > BODY_BYTES_MAX {
            rule.report(
                body.place,
                &format!("deny_body has {} bytes, but may have at most {BODY_BYTES_MAX}", body.value.len()),
            );
        }
        denial.body = body.value.to_owned().into();
    }

    if let Some(kind) = rule.text("deny_content_type") {
        match HeaderValue::from_str(kind.value.trim()) {
            Ok(value) if kind.value.contains('/') && value.len() <= CONTENT_TYPE_BYTES_MAX => {
                denial.content_type = value
            }
            _ => rule.report(kind.place, "deny_content_type must be a media type like \"application/json\""),
        }
    }

    if let Some(origins) =
        rule.list_explained("cors_origins", |item| item.as_str().unwrap_or_default().parse::<Origin>())
    {
        denial.cors_origins = origins.value;
    }
    denial
}
