//! Makes the response to `GET /v1/cluster`.

use spillgate_core::view::PeerState;
use spillgate_responses::{Cluster, Health, Member, NodeState};

use crate::control::{DeciderView, NodeView, Readiness};

/// This node, and its peers as it sees them.
pub fn cluster(
    identity: NodeView,
    readiness: Readiness,
    decider: DeciderView,
    health: Health,
    others: Vec<Member>,
) -> Cluster {
    let this = Member::new(identity.node.clone(), identity.incarnation, identity.address, PeerState::Alive);
    let this = Member { is_self: true, ..this };
    Cluster {
        cluster: identity.cluster,
        node: identity.node,
        incarnation: identity.incarnation,
        version: identity.version.to_owned(),
        uptime_ms: identity.uptime.as_millis_ceil(),
        state: match readiness {
            Readiness::Ready => NodeState::Ready,
            Readiness::Joining => NodeState::Joining,
            Readiness::Draining => NodeState::Draining,
        },
        began_alone: health.began_alone,
        mode: decider.mode.to_owned(),
        redis: decider.store,
        memcached: decider.memcached,
        health,
        members: std::iter::once(this).chain(others).collect(),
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
        let b = Member {
            reachable: Some(false),
            unreached: Some("no answer in 3s".into()),
            round_trip_ms: Some(spillgate_responses::millis(Nanos(1_500_000))),
            clock_offset_ms: Some(-2.0),
            frames_sent: 1,
            frames_received: 2,
            frames_lost: 3,
            differing_limits: vec!["api".into()],
            ..Member::new("b".into(), 4, None, PeerState::Silent)
        };

        let decider = DeciderView::LOCAL;
        let json =
            serde_json::to_value(cluster(identity, Readiness::Ready, decider, Health::default(), vec![b])).unwrap();
        assert_eq!((&json["mode"], &json["redis"]), (&json!("local"), &Value::Null));
        assert_eq!(json["state"], "ready");
        assert_eq!(json["members"][0]["self"], true);
        let expected = json!({
            "node": "b", "incarnation": 4, "address": null, "self": false, "state": "silent",
            "reachable": false, "unreached": "no answer in 3s", "round_trip_ms": 1.5, "news_age_ms": null, "clock_offset_ms": -2.0, "frames_sent": 1, "frames_received": 2, "frames_lost": 3,
            "differing_limits": ["api"], "older": false,
        });
        assert_eq!(json["members"][1], expected);
    }
}
