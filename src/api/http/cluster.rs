//! The response to `GET /v1/cluster`.

use serde::Serialize;
use spillgate_core::view::PeerState;

use super::view::millis;
use crate::api::{DeciderView, Health, MemberView, NodeView, Readiness, StoreView};

/// The nodes of the cluster, and the state of this one.
#[derive(Serialize)]
pub struct ClusterJson {
    cluster: Option<String>,
    node: String,
    incarnation: u64,
    version: &'static str,
    uptime_ms: u64,
    state: &'static str,
    /// As in `health`.
    began_alone: bool,
    /// `local`, `redis`, or `degraded` if Redis should decide but can't be reached.
    mode: &'static str,
    /// The central Redis, if one is configured.
    redis: Option<RedisJson>,
    health: Health,
    /// This node comes first.
    members: Vec<MemberJson>,
}

#[derive(Serialize)]
struct RedisJson {
    mode: &'static str,
    address: String,
    state: &'static str,
    cluster: Option<bool>,
    /// Whether a grant must fit this node's share as well.
    shares: bool,
    switched_over: u64,
    switched_back: u64,
    last_error: Option<String>,
}

impl RedisJson {
    fn of(store: StoreView) -> Self {
        Self {
            mode: store.when,
            address: store.address,
            state: if store.is_up { "up" } else { "down" },
            cluster: store.is_cluster,
            shares: store.shares,
            switched_over: store.switched_over,
            switched_back: store.switched_back,
            last_error: store.last_error,
        }
    }
}

#[derive(Serialize)]
struct MemberJson {
    node: String,
    incarnation: u64,
    address: Option<String>,
    #[serde(rename = "self")]
    is_self: bool,
    state: &'static str,
    /// Whether this node can connect to the address that the peer advertises; `null` until an attempt has ended.
    reachable: Option<bool>,
    /// Why this node can't connect.
    unreached: Option<String>,
    round_trip_ms: Option<f64>,
    news_age_ms: Option<f64>,
    clock_offset_ms: Option<f64>,
    frames_sent: u64,
    frames_received: u64,
    frames_lost: u64,
    /// Limits for which the peer has a different rule than this node.
    differing_limits: Vec<String>,
    /// Whether the peer runs an older version, which skips some kinds of data that this node sends.
    older: bool,
    /// Always false, because all members share their counts. Clients may rely on the member.
    counts_apart: bool,
}

impl MemberJson {
    fn of(peer: MemberView) -> Self {
        Self {
            node: peer.node,
            incarnation: peer.incarnation,
            address: peer.address,
            is_self: false,
            state: peer.state.as_str(),
            reachable: peer.reachable,
            unreached: peer.unreached,
            round_trip_ms: peer.round_trip.map(millis),
            news_age_ms: peer.news_age.map(millis),
            clock_offset_ms: peer.clock_offset.map(|s| s * 1e3),
            frames_sent: peer.frames_sent,
            frames_received: peer.frames_received,
            frames_lost: peer.frames_lost,
            differing_limits: peer.differing_limits,
            older: peer.is_older,
            counts_apart: false,
        }
    }
}

/// This node, and its peers as it sees them.
pub fn cluster(
    identity: NodeView,
    readiness: Readiness,
    decider: DeciderView,
    health: Health,
    others: Vec<MemberView>,
) -> ClusterJson {
    let this = MemberView::new(identity.node.clone(), identity.incarnation, identity.address, PeerState::Alive);
    let this = MemberJson { is_self: true, ..MemberJson::of(this) };
    ClusterJson {
        cluster: identity.cluster,
        node: identity.node,
        incarnation: identity.incarnation,
        version: identity.version,
        uptime_ms: identity.uptime.as_millis_ceil(),
        state: readiness.as_str(),
        began_alone: health.began_alone,
        mode: decider.mode,
        redis: decider.store.map(RedisJson::of),
        health,
        members: std::iter::once(this).chain(others.into_iter().map(MemberJson::of)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use spillgate_core::time::Nanos;

    use super::*;

    #[test]
    fn the_cluster_lists_this_node_first() {
        let identity = NodeView {
            cluster: Some("prod".into()),
            node: "a".into(),
            incarnation: 3,
            address: Some("10.0.0.1:8471".into()),
            version: "0.1.0",
            uptime: Nanos::from_secs(5),
        };
        let b = MemberView {
            node: "b".into(),
            incarnation: 4,
            is_older: false,
            address: None,
            state: PeerState::Silent,
            reachable: Some(false),
            unreached: Some("no answer in 3s".into()),
            round_trip: Some(Nanos(1_500_000)),
            news_age: None,
            clock_offset: Some(-0.002),
            frames_sent: 1,
            frames_received: 2,
            frames_lost: 3,
            differing_limits: vec!["api".into()],
        };
        let decider = DeciderView { mode: "local", store: None };
        let json =
            serde_json::to_value(cluster(identity, Readiness::Ready, decider, Health::default(), vec![b])).unwrap();
        assert_eq!((&json["mode"], &json["redis"]), (&json!("local"), &Value::Null));
        assert_eq!(json["state"], "ready");
        assert_eq!(json["members"][0]["self"], true);
        let expected = json!({
            "node": "b", "incarnation": 4, "address": null, "self": false, "state": "silent",
            "reachable": false, "unreached": "no answer in 3s", "round_trip_ms": 1.5, "news_age_ms": null, "clock_offset_ms": -2.0, "frames_sent": 1, "frames_received": 2, "frames_lost": 3,
            "differing_limits": ["api"], "older": false, "counts_apart": false,
        });
        assert_eq!(json["members"][1], expected);
    }
}
