//! Makes the response to `GET /v1/cluster`.

use spillgate_core::view::PeerState;

use super::view::millis;
use crate::api::{DeciderView, Health, MemberView, NodeView, Readiness, StoreView};
use crate::responses::{Cluster, Member, Redis};

fn redis(store: StoreView) -> Redis {
    Redis {
        mode: store.when.to_owned(),
        address: store.address,
        state: if store.is_up { "up" } else { "down" }.to_owned(),
        cluster: store.is_cluster,
        shares: store.shares,
        switched_over: store.switched_over,
        switched_back: store.switched_back,
        last_error: store.last_error,
    }
}

fn member(peer: MemberView) -> Member {
    Member {
        node: peer.node,
        incarnation: peer.incarnation,
        address: peer.address,
        is_self: false,
        state: peer.state.as_str().to_owned(),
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

/// This node, and its peers as it sees them.
pub fn cluster(
    identity: NodeView,
    readiness: Readiness,
    decider: DeciderView,
    health: Health,
    others: Vec<MemberView>,
) -> Cluster {
    let this = MemberView::new(identity.node.clone(), identity.incarnation, identity.address, PeerState::Alive);
    let this = Member { is_self: true, ..member(this) };
    Cluster {
        cluster: identity.cluster,
        node: identity.node,
        incarnation: identity.incarnation,
        version: identity.version.to_owned(),
        uptime_ms: identity.uptime.as_millis_ceil(),
        state: readiness.as_str().to_owned(),
        began_alone: health.began_alone,
        mode: decider.mode.to_owned(),
        redis: decider.store.map(redis),
        health: Some(health),
        members: std::iter::once(this).chain(others.into_iter().map(member)).collect(),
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
