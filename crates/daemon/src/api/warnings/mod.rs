//! Warns an operator of the nodes and the requests that a command does not reach.

mod bans;

use spillgate_core::decision::LimitRef;
use spillgate_core::limit::Origin;
use spillgate_core::view::{PeerState, PeerView};
use spillgate_responses::Warning;

pub use self::bans::unsent_names;
use crate::api::Api;
use crate::queries::Freshness;

impl Api {
    /// Warns if a new record stays at this node.
    pub(in crate::api) fn unshared_warning(&self) -> Option<Warning> {
        self.control.has_store_without_cluster().then(Warning::unshared)
    }

    /// Warns of the nodes at which a switch or the ban of a network has no effect.
    pub(in crate::api) fn node_warnings(&self) -> Vec<Warning> {
        let peers = self.driver.peers();
        let name = |peer: &PeerView| peer.replica.node.to_string();
        let mut warnings = Vec::from_iter(self.unshared_warning());

        let silent = peers.iter().filter(|peer| peer.state == PeerState::Silent).map(name);
        let silent = Vec::from_iter(silent.chain(self.control.members_away())).join(", ");
        if !silent.is_empty() {
            warnings
                .push(Warning::unreached(format!("these nodes are silent, and get this when they return: {silent}")));
        }
        warnings
    }

    /// Warns if requests define a limit with the name of this configured one.
    pub(in crate::api) async fn namesake_warning(&self, limit: &str) -> Option<Warning> {
        self.find_inline(limit, "", Freshness::Cached).await.is_ok().then(|| namesake(limit))
    }

    /// Warns if the requests that a caller may mean with `key` are counted elsewhere, under a configured `limit`.
    pub(in crate::api) fn key_warnings(&self, limit: LimitRef<'_>, key: &str) -> Vec<Warning> {
        if limit.origin() != Origin::Configured {
            return Vec::new();
        }

        let mut warnings =
            Vec::from_iter(self.control.gateways().address_advice(limit.name(), key).map(Warning::other_key));
        warnings.extend(Warning::of_spelling(key));
        warnings.extend(self.driver.node().table().inline_rule_of(limit.name(), key).map(|_| namesake(limit.name())));
        warnings
    }

    /// Like [`Self::key_warnings`], for any limit that [`Self::resolve`] has found.
    pub(in crate::api) fn resolved_key_warnings(&self, limit: LimitRef<'_>, key: &str) -> Vec<Warning> {
        if limit.origin() == Origin::Configured {
            return self.key_warnings(limit, key);
        }
        if self.is_counted(limit.name(), key)
            || self.driver.node().records().get(limit.ban_of(key), self.driver.now()).is_some()
        {
            return Vec::new();
        }

        let detail = "this node has no count of this key, and does not know its rate; frameworks add their own text to a key, so \
                      take it from `spillgate denials` or `spillgate status`";
        vec![Warning::of_spelling(key).unwrap_or_else(|| Warning::other_key(detail.to_owned()))]
    }
}

fn namesake(limit: &str) -> Warning {
    Warning::unreached(format!(
        "applications send their own limit {limit:?}, which is separate and stays as it is; commands reach that one \
         only while no configured limit has its name"
    ))
}
