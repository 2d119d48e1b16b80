//! What a starting node must have learned of its cluster before it serves each kind of request.
//!
//! Until then, it responds with status 503 and changes nothing. It does not report an error or an empty list either,
//! because the cluster may have the limit or the key.

use axum::http::Method;
use spillgate_core::lease::LeaseId;
use spillgate_core::node::Knowledge;

use super::Api;
use super::problem::{Kind, Problem};

/// A kind of request, at any door.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// It is about this node itself.
    Node,
    /// It reads or changes limits, or the settings or the ban of a key.
    Records,
    /// It reads counts, or imports them.
    Usage,
    /// It asks for tokens. It may wait for the node to join, so it is the core that finds it unavailable.
    Check,
    /// It charges, refunds or resets.
    Change,
    /// It lists leases, names one that the node lacks, or has an idempotency key.
    Lease,
}

impl Operation {
    /// The operation of an HTTP route, as the router names it. A route that is not listed here needs the most.
    pub(super) fn of_route(method: &Method, route: &str) -> Self {
        match route {
            "/" | "/dashboard/{file}" | "/openapi.json" | "/metrics" | "/healthz" | "/readyz" | "/healthcheck" => {
                Self::Node
            }
            "/v1/cluster" | "/v1/doctor" | "/v1/history" | "/v1/drain" | "/v1/reload" | "/rlconfig" => Self::Node,
            "/v1/limits" | "/v1/limits/{name}" | "/v1/limits/{name}/keys" | "/v1/limits/{name}/keys/{*key}" => {
                Self::Records
            }
            "/v1/customers" => Self::Records,
            "/v1/customers/{*key}" | "/v1/config/check" => Self::Usage,
            // these find a limit that requests define by its counts
            "/v1/limits/{name}/off" | "/v1/recordings" => Self::Usage,
            // the records say which keys are secret
            "/v1/denials" | "/v1/changes" | "/v1/inline-limits" | "/v1/rules" => Self::Records,
            // this also resets the count of the key's denials
            "/v1/bans/{limit}" | "/v1/bans/{limit}/{*key}" if method == Method::DELETE => Self::Change,
            "/v1/ban" | "/v1/bans" | "/v1/bans/{limit}" | "/v1/bans/{limit}/{*key}" => Self::Records,
            "/v1/keys/{limit}/{*key}" | "/v1/top" | "/v1/usage/{name}" | "/v1/usage/{name}/{*key}" => Self::Usage,
            "/v1/check" | "/v1/checks" | "/v1/count" | "/json" => Self::Check,
            "/v1/leases" if method == Method::POST => Self::Check,
            // see `admit_lease`
            "/v1/leases/{lease}" | "/v1/leases/{lease}/renew" | "/v1/leases/{lease}/settle" => Self::Change,
            "/v1/charge" | "/v1/refund" | "/v1/reset" => Self::Change,
            _ => Self::Lease,
        }
    }

    const fn needs(self) -> Knowledge {
        match self {
            Self::Node => Knowledge::Nothing,
            Self::Records => Knowledge::Records,
            Self::Usage | Self::Check | Self::Change => Knowledge::Counts,
            Self::Lease => Knowledge::Leases,
        }
    }
}

impl Api {
    /// Admits a change of one lease. A starting node may have granted the lease itself, and needs no others for that.
    pub(super) fn admit_lease(&self, id: LeaseId) -> Result<(), Problem> {
        self.admit(Operation::Lease).or_else(|problem| match self.driver.node().lease(id, self.driver.now()) {
            Some(_) => self.admit(Operation::Change),
            None => Err(problem),
        })
    }

    /// Returns an error unless the node has what `operation` needs.
    pub(super) fn admit(&self, operation: Operation) -> Result<(), Problem> {
        let knowledge = self.driver.node().summary().knowledge;
        if knowledge >= operation.needs() {
            return Ok(());
        }
        let lacks = match knowledge {
            Knowledge::Nothing => "limits, settings and bans",
            Knowledge::Records => "counts",
            Knowledge::Counts | Knowledge::Leases => "leases and idempotency keys",
        };
        let kind =
            if matches!(operation, Operation::Records | Operation::Usage) { Kind::Joining } else { Kind::Unavailable };
        let detail = format!(
            "this node is joining its cluster, and does not have its {lacks} yet; try again, or ask another node"
        );
        Err(Problem::new(kind, detail).untaken())
    }
}

#[cfg(test)]
mod tests;
