//! The metrics about the node itself: its peers, stores, disk and process.

use std::time::{SystemTime, UNIX_EPOCH};

use metrics::{Label, counter, describe_counter, describe_gauge, gauge};
use spillgate_core::view::PeerState;
use spillgate_responses::{MemcachedServer, ServerState, WebhookHealth};

use super::sample::Written;

use super::Sample;

pub(super) fn record(sample: &Sample<'_>) {
    gossip(sample);
    deciding(sample);
    disk(sample);
    events(sample);
    resp(sample);
    certificate(sample);
    troubles(sample);
    process(sample);
}

fn events(sample: &Sample<'_>) {
    describe_counter!("spillgate_usage_thresholds_total", "Keys that have reached a percentage of notify_at");
    for (limit, percent, keys) in &sample.thresholds {
        let labels = [("limit", limit.clone()), ("percent", percent.to_string())];
        counter!("spillgate_usage_thresholds_total", &labels).absolute(*keys);
    }

    describe_gauge!("spillgate_webhook_queued_events", "Events that wait for the webhook");
    describe_gauge!("spillgate_webhook_oldest_event_seconds", "For how long the oldest event has waited");
    describe_counter!("spillgate_webhook_requests_total", "Requests to the webhook by outcome");
    describe_counter!("spillgate_webhook_lost_events_total", "Events that were dropped without being delivered");
    for WebhookHealth { webhook, queued, oldest_ms, delivered, failed, lost, .. } in &sample.webhooks {
        let labels = [("webhook", webhook.clone())];
        gauge!("spillgate_webhook_queued_events", &labels).set(*queued as f64);
        gauge!("spillgate_webhook_oldest_event_seconds", &labels).set(*oldest_ms as f64 / 1e3);
        counter!("spillgate_webhook_lost_events_total", &labels).absolute(*lost);

        for (outcome, requests) in [("delivered", delivered), ("failed", failed)] {
            counter!("spillgate_webhook_requests_total", "webhook" => webhook.clone(), "outcome" => outcome)
                .absolute(*requests);
        }
    }
}

fn gossip(sample: &Sample<'_>) {
    describe_gauge!("spillgate_began_alone", "1 if the node began alone although its seeds name others, and still is");
    gauge!("spillgate_began_alone").set(u8::from(sample.began_alone));

    describe_counter!("spillgate_gossip_frames_total", "Frames by peer and direction");
    describe_counter!("spillgate_gossip_bytes_total", "Bytes of frames by direction");
    describe_counter!(
        "spillgate_gossip_lost_frames_total",
        "Frames sent again because the peer had not confirmed them"
    );
    describe_counter!(
        "spillgate_gossip_refused_frames_total",
        "Frames dropped because they can't be decoded or do not come from a peer"
    );
    describe_gauge!("spillgate_gossip_news_age_seconds", "Time since the peer's last frame");
    describe_gauge!("spillgate_gossip_round_trip_seconds", "The shortest recent round trip to the peer");
    describe_gauge!("spillgate_clock_offset_seconds", "The peer's wall clock minus this node's, estimated");
    describe_gauge!("spillgate_members", "Peers by state, without this node");

    for peer in &sample.peers {
        let name = peer.replica.node.to_string();
        let frames = |direction: &'static str, n: u64| {
            counter!("spillgate_gossip_frames_total", "peer" => name.clone(), "direction" => direction).absolute(n);
        };
        frames("sent", peer.frames_sent);
        frames("received", peer.frames_received);

        let labels = || vec![Label::new("peer", name.clone())];
        counter!("spillgate_gossip_lost_frames_total", labels()).absolute(peer.frames_lost);
        if let Some(age) = peer.update_age {
            gauge!("spillgate_gossip_news_age_seconds", labels()).set(age.as_secs_f64());
        }
        if let Some(round_trip) = peer.round_trip {
            gauge!("spillgate_gossip_round_trip_seconds", labels()).set(round_trip.as_secs_f64());
        }
        if let Some(offset) = peer.clock_offset {
            gauge!("spillgate_clock_offset_seconds", labels()).set(offset);
        }
    }

    counter!("spillgate_gossip_bytes_total", "direction" => "sent").absolute(sample.bytes.0);
    counter!("spillgate_gossip_bytes_total", "direction" => "received").absolute(sample.bytes.1);
    counter!("spillgate_gossip_refused_frames_total").absolute(sample.frames_rejected);
    for state in PeerState::ALL {
        let count = sample.peers.iter().filter(|p| p.state == state).count();
        gauge!("spillgate_members", "state" => state.as_str()).set(count as f64);
    }
}

fn deciding(sample: &Sample<'_>) {
    describe_gauge!("spillgate_mode", "1 for the current mode: local, redis, memcached or degraded");
    for mode in ["local", "redis", "memcached", "degraded"] {
        gauge!("spillgate_mode", "mode" => mode).set(f64::from(u8::from(mode == sample.mode)));
    }

    describe_counter!("spillgate_provisional_checks_total", "Checks that were decided without a share, by outcome");
    for (outcome, n) in [("allowed", sample.provisional.allowed), ("denied", sample.provisional.denied)] {
        counter!("spillgate_provisional_checks_total", "outcome" => outcome).absolute(n);
    }

    sample.memcached.iter().for_each(memcached);
    let Some(redis) = &sample.redis else { return };
    describe_counter!("spillgate_redis_requests_total", "Requests to Redis by outcome");
    describe_counter!("spillgate_redis_switches_total", "Switches to Redis, and back to the nodes");
    describe_gauge!("spillgate_redis_up", "Whether Redis responds");
    for (outcome, n) in redis.outcomes {
        counter!("spillgate_redis_requests_total", "outcome" => outcome.as_str()).absolute(n);
    }
    counter!("spillgate_redis_switches_total", "to" => "redis").absolute(redis.switches.to_store);
    counter!("spillgate_redis_switches_total", "to" => "local").absolute(redis.switches.to_nodes);
    gauge!("spillgate_redis_up").set(f64::from(u8::from(redis.is_up)));
}

fn memcached(server: &MemcachedServer) {
    describe_gauge!("spillgate_memcached_up", "Whether a Memcached server responds");
    describe_counter!("spillgate_memcached_requests_total", "Requests for the keys of a Memcached server, by outcome");
    describe_counter!(
        "spillgate_memcached_lost_races_total",
        "Writes that were repeated, because another node came first"
    );
    let address = || server.address.clone();
    gauge!("spillgate_memcached_up", "server" => address()).set(f64::from(server.state == ServerState::Up));
    for (outcome, n) in [("answered", server.answered), ("failed", server.failed)] {
        counter!("spillgate_memcached_requests_total", "server" => address(), "outcome" => outcome).absolute(n);
    }
    counter!("spillgate_memcached_lost_races_total", "server" => address()).absolute(server.lost_races);
}

fn disk(sample: &Sample<'_>) {
    let Some(disk) = sample.disk else { return };
    let Written { written, bytes } = disk.snapshots;
    describe_counter!("spillgate_snapshots_total", "Snapshots of the table by outcome: written, failed");
    describe_gauge!("spillgate_snapshot_bytes", "Size of the last snapshot written");
    for (outcome, n) in [("written", written), ("failed", disk.snapshots_failed)] {
        counter!("spillgate_snapshots_total", "outcome" => outcome).absolute(n);
    }
    gauge!("spillgate_snapshot_bytes").set(bytes as f64);
    describe_gauge!("spillgate_files_set_aside", "Files in data_dir whose data the node could not use");
    gauge!("spillgate_files_set_aside").set(disk.files_set_aside as f64);
    describe_gauge!(
        "spillgate_disk_failing",
        "1 while a file in data_dir can't be written, or the disk does not respond"
    );
    gauge!("spillgate_disk_failing").set(f64::from(disk.is_failing));
}

fn resp(sample: &Sample<'_>) {
    describe_gauge!("spillgate_resp_connections", "Open connections of the Redis protocol");
    describe_counter!("spillgate_resp_commands_total", "Commands of the Redis protocol");
    describe_counter!("spillgate_resp_errors_total", "Commands of the Redis protocol that got an error reply");
    let (connections, commands, errors) = &sample.resp;
    gauge!("spillgate_resp_connections").set(*connections as f64);
    for (command, n) in commands {
        counter!("spillgate_resp_commands_total", "command" => *command).absolute(*n);
    }
    counter!("spillgate_resp_errors_total").absolute(*errors);
}

fn certificate(sample: &Sample<'_>) {
    let unix = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    if let Some(validity) = sample.api_certificate {
        describe_gauge!(
            "spillgate_api_certificate_renewal_due_timestamp_seconds",
            "When the certificate of the API should have been renewed, as Unix time"
        );
        gauge!("spillgate_api_certificate_renewal_due_timestamp_seconds").set(unix(validity.renewal_due()));
    }
    let Some(validity) = sample.certificate else { return };
    describe_gauge!(
        "spillgate_certificate_expiry_timestamp_seconds",
        "When this node's certificate expires, as Unix time"
    );
    describe_gauge!(
        "spillgate_certificate_renewal_due_timestamp_seconds",
        "When this node's certificate should have been renewed, as Unix time"
    );
    gauge!("spillgate_certificate_expiry_timestamp_seconds").set(unix(validity.end));
    gauge!("spillgate_certificate_renewal_due_timestamp_seconds").set(unix(validity.renewal_due()));
}

fn troubles(sample: &Sample<'_>) {
    describe_gauge!("spillgate_draining", "Whether the node is drained or is being stopped");
    describe_gauge!("spillgate_configuration_refused", "Whether a changed file has an error, and is not in force");
    describe_gauge!("spillgate_members_away", "Peers that vanished in the last day, and are neither back nor replaced");
    describe_gauge!("spillgate_seeds_refusing", "Addresses of seeds at which a node of another cluster responds");
    gauge!("spillgate_draining").set(f64::from(sample.is_draining));
    gauge!("spillgate_configuration_refused").set(f64::from(sample.is_configuration_rejected));
    gauge!("spillgate_members_away").set(sample.members_away as f64);
    gauge!("spillgate_seeds_refusing").set(sample.seeds_refusing as f64);
}

fn process(sample: &Sample<'_>) {
    describe_gauge!("spillgate_build_info", "Always 1; the version is the label");
    gauge!("spillgate_build_info", "version" => sample.version).set(1.0);

    #[cfg(target_os = "linux")]
    {
        let collector = metrics_process::Collector::default();
        collector.describe();
        collector.collect();
    }
}
