//! Who may do what: the rights of each kind of token, and the right that each request needs.

use std::ops::BitOr;

use axum::http::Method;

use crate::api::problem::{Kind, Problem};

/// The right that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Anybody may send it.
    Nothing,
    /// It takes tokens of a key or gives them back.
    Application,
    /// It reads the state of the node or of the cluster.
    Read,
    /// It reads something that an application works with, so that either right is enough.
    ApplicationOrRead,
    /// It changes the node or the cluster.
    Admin,
    /// It reveals whole secret keys. That needs the administrator's token, also on a node that has no tokens.
    Secrets,
}

/// The right that an HTTP request needs. A route that is not named here needs the right to read if its method is `GET`
/// or `HEAD`, and otherwise that of an administrator.
#[must_use]
pub fn need(method: &Method, path: &str) -> Need {
    let reads = matches!(*method, Method::GET | Method::HEAD);
    let is_below =
        |parent: &str| path.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    match path {
        "/v1/check" | "/v1/checks" | "/v1/count" | "/v1/charge" | "/v1/refund" | "/v1/reset" | "/v1/ban" | "/json" => {
            Need::Application
        }
        _ if is_below("/v1/allow") || is_below("/v1/report") => Need::Application,
        _ if reads && (is_below("/v1/keys") || is_below("/v1/leases")) => Need::ApplicationOrRead,
        _ if reads && path.starts_with("/v1/customers/") => Need::ApplicationOrRead,
        // the usage of one key
        _ if reads && path.strip_prefix("/v1/usage/").is_some_and(|rest| rest.contains('/')) => Need::ApplicationOrRead,
        _ if is_below("/v1/leases") => Need::Application,
        "/v1/recordings" | "/v1/config/check" => Need::Read,
        _ if !reads => Need::Admin,
        "/" | "/healthz" | "/readyz" | "/healthcheck" => Need::Nothing,
        "/openapi.json" => Need::ApplicationOrRead,
        _ if is_below("/dashboard") => Need::Nothing,
        _ => Need::Read,
    }
}

/// What a caller has proved. The default is nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rights(u8);

/// What a caller has shown to get its rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    /// An administrator's token.
    Admin,
    /// An application's token.
    Application,
    /// A client certificate.
    Certificate,
    /// A token that may only read.
    Read,
    /// Nothing that the node knows.
    None,
}

impl Credential {
    /// The name in the log.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Application => "application",
            Self::Certificate => "certificate",
            Self::Read => "read",
            Self::None => "none",
        }
    }
}

impl Rights {
    /// The application's token.
    pub const APPLICATION: Self = Self(1);
    /// A client certificate, which stands for the application's token.
    pub const CERTIFICATE: Self = Self(2);
    /// The token for reading.
    pub const READ: Self = Self(4);
    /// The administrator's token.
    pub const ADMIN: Self = Self(8);
    /// Everything but [`Need::Secrets`], because the node has no tokens.
    pub const UNRESTRICTED: Self = Self(16);
    /// The application's rights without a token, because the node has none for applications and listens on loopback.
    pub const LOCAL: Self = Self(32);

    const fn has(self, any: Self) -> bool {
        self.0 & any.0 != 0
    }

    /// Whether the caller is known at all.
    #[must_use]
    pub const fn is_known(self) -> bool {
        self.0 != 0
    }

    /// Whether these rights are enough.
    #[must_use]
    pub fn allow(self, need: Need) -> bool {
        let all = Self::ADMIN | Self::UNRESTRICTED;
        match need {
            Need::Nothing => true,
            Need::Application => self.has(all | Self::APPLICATION | Self::CERTIFICATE | Self::LOCAL),
            Need::Read => self.has(all | Self::READ),
            Need::ApplicationOrRead => self.is_known(),
            Need::Admin => self.has(all),
            Need::Secrets => self.has(Self::ADMIN),
        }
    }

    /// The strongest credential among these rights.
    #[must_use]
    pub fn credential(self) -> Credential {
        let kinds = [
            (Self::ADMIN, Credential::Admin),
            (Self::APPLICATION, Credential::Application),
            (Self::CERTIFICATE, Credential::Certificate),
            (Self::READ, Credential::Read),
        ];
        kinds.into_iter().find(|(right, _)| self.has(*right)).map_or(Credential::None, |(_, kind)| kind)
    }

    /// Checks that these rights are enough. `has_token` tells whether the caller has sent any token.
    ///
    /// # Errors
    /// Status 401 if the caller is unknown, and 403 if it has too few rights.
    pub fn require(self, need: Need, has_token: bool) -> Result<(), Problem> {
        if self.allow(need) {
            return Ok(());
        }

        let given = match self.credential() {
            Credential::None if self.has(Self::UNRESTRICTED) => "a caller without an access token".to_owned(),
            Credential::None => {
                let fault = if has_token { "is wrong" } else { "is missing" };
                let detail = format!(
                    "the access token {fault}; send `Authorization: Bearer TOKEN` with a line of the token file"
                );
                return Err(Problem::new(Kind::Unauthorized, detail));
            }
            Credential::Certificate => "a client certificate".to_owned(),
            token => format!("the {} access token", token.as_str()),
        };
        let files = match need {
            Need::Read => "read_token_file or admin_token_file",
            Need::Admin | Need::Secrets => "admin_token_file",
            _ => "token_file or admin_token_file",
        };
        let detail =
            format!("{given} may not do this; send an access token of {files}, which is set in the node's [http]");
        Err(Problem::new(Kind::Forbidden, detail))
    }
}

impl BitOr for Rights {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_route_needs_the_strictest_rights() {
        for path in ["/v1/new", "/v1/leasesx", "/v1/keysx/a", "/v1/check/", "/dashboards", "/v1/bans/api/k"] {
            assert_eq!(need(&Method::GET, path), Need::Read, "{path}");
            for method in [Method::POST, Method::PUT, Method::DELETE, Method::PATCH] {
                assert_eq!(need(&method, path), Need::Admin, "{method} {path}");
            }
        }
        for path in ["/healthz", "/dashboard/main.js", "/v1/keys/api/k"] {
            assert_eq!(need(&Method::PUT, path), Need::Admin, "{path}");
        }
    }
}
