//! All metrics with their names and help texts.
//!
//! The histogram of convergence times lives as long as the process, and the driver counts how long decisions take.
//! Everything else is read from the node for each scrape and rendered by a new recorder, so that removed limits and
//! peers disappear from the output.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use metrics::{
    Histogram, Label, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
    with_local_recorder,
};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use spillgate_cluster::Validity;
use spillgate_core::decision::Reason;
use spillgate_core::internals::records::Counts;
use spillgate_core::lease::LeaseTally;
use spillgate_core::limit::{Origin, TALLY_OTHER_NAME};
use spillgate_core::node::Tally;
use spillgate_core::time::Nanos;
use spillgate_core::view::{PeerState, PeerView};
use spillgate_gateways::{Gateways, RuleCounts};

use crate::diagnosis::Check;
use crate::driver::{Crowd, Durations};
use crate::redis;
use crate::responses::{InlineLimit, MemcachedServer, ServerState};
use crate::storage::snapshot::Written;

const CONVERGENCE: &str = "spillgate_gossip_convergence_seconds";
const CONVERGENCE_BUCKETS: [f64; 13] = [0.001, 0.002_5, 0.005, 0.01, 0.015, 0.02, 0.03, 0.05, 0.1, 0.2, 0.5, 1.0, 5.0];

/// The values that are read from the daemon for each scrape.
#[derive(Debug)]
pub struct Sample<'a> {
    /// How long decisions took.
    pub durations: &'a Durations,
    /// For each limit: its name, its counts, and the most tokens that the cluster may grant beyond it. The last is NaN
    /// if the limit is not configured.
    pub tallies: Vec<(String, Tally, f64)>,
    /// The leases of each limit.
    pub leases: Vec<(String, LeaseTally)>,
    /// The keys for which requests wait.
    pub crowds: Vec<Crowd>,
    /// The rules for gateways.
    pub gateways: &'a Gateways,
    /// What they have done with their requests.
    pub rule_counts: &'a RuleCounts,
    /// The limits that requests define.
    pub inline_limits: Vec<InlineLimit>,
    /// How many limits are switched off.
    pub limits_off: usize,
    /// The checks that were rejected because of their access token.
    pub rejected_checks: u64,
    /// How many of this node's rules differ or are missing at a peer.
    pub rules_differing: usize,
    /// The peers.
    pub peers: Vec<PeerView>,
    /// Keys evicted although some of their tokens were used.
    pub evictions: u64,
    /// Idempotency keys that were forgotten before their time.
    pub forgotten_idempotency_keys: u64,
    /// For each limit, the metered tokens that a full table has dropped.
    pub forgotten: BTreeMap<String, u64>,
    /// The keys that have settings or are banned.
    pub records: Counts,
    /// Bytes of frames sent and received.
    pub bytes: (u64, u64),
    /// How the node decides at the moment.
    pub mode: &'static str,
    /// The central Redis, if one is configured.
    pub redis: Option<redis::View>,
    /// The Memcached servers, if any are configured.
    pub memcached: Vec<MemcachedServer>,
    /// Frames dropped because they could not be decoded or did not come from a peer.
    pub frames_rejected: u64,
    /// The state of `data_dir`; `None` if it is not set.
    pub disk: Option<DiskSample>,
    /// For the Redis protocol: open connections, commands by name, and errors.
    pub resp: (u64, Vec<(&'static str, u64)>, u64),
    /// How many limits a peer has as well but does not enforce together with this node; `None` without a cluster.
    pub limits_differing: Option<usize>,
    /// Whether the node began without a peer although its seeds name others, and has met none since.
    pub began_alone: bool,
    /// The validity of this node's certificate; `None` if it has none that expires.
    pub certificate: Option<Validity>,
    /// The validity of the certificate of `[http.tls]`.
    pub api_certificate: Option<Validity>,
    /// Whether the node denies all checks.
    pub is_draining: bool,
    /// Whether a changed file has an error, so that an earlier one stays in force.
    pub is_configuration_rejected: bool,
    /// How many peers vanished without leaving, and have neither returned nor been replaced.
    pub members_away: usize,
    /// At how many addresses of seeds a node responds that is not of this cluster.
    pub seeds_refusing: usize,
    /// The version that `build_info` shows.
    pub version: &'static str,
}

/// The values about `data_dir`.
#[derive(Clone, Copy, Debug)]
pub struct DiskSample {
    /// The snapshots that were written.
    pub snapshots: Written,
    /// How often a snapshot or metered usage could not be written.
    pub snapshots_failed: u64,
    /// How many files were set aside because their data can't be used.
    pub files_set_aside: usize,
    /// Whether some file can't be written, or the disk hangs.
    pub is_failing: bool,
}

/// The daemon's metrics.
pub struct Metrics {
    handle: PrometheusHandle,
    convergence: Histogram,
}

impl Default for Metrics {
    fn default() -> Self {
        let builder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Full(CONVERGENCE.to_owned()), &CONVERGENCE_BUCKETS)
            .expect("the list of buckets is not empty");
        let lasting = builder.build_recorder();
        let handle = lasting.handle();
        let convergence = with_local_recorder(&lasting, || {
            describe_histogram!(CONVERGENCE, "Time until all peers have confirmed what this node granted");
            histogram!(CONVERGENCE)
        });
        Self { handle, convergence }
    }
}

impl Metrics {
    /// The histogram of convergence times: how many seconds pass from telling the peers of new grants until all have
    /// confirmed them.
    pub const fn convergence(&self) -> &Histogram {
        &self.convergence
    }

    /// Merges new samples into the histograms. Call this every few seconds.
    pub fn upkeep(&self) {
        self.handle.run_upkeep();
    }

    /// Renders all metrics in the text format of Prometheus.
    #[must_use]
    pub fn render(&self, sample: &Sample<'_>) -> String {
        let now = PrometheusBuilder::new().build_recorder();
        with_local_recorder(&now, || {
            limits(sample);
            leases(sample);
            queues(sample);
            rules(sample);
            inline_limits(sample);
            enforcement(sample);
            gossip(sample);
            deciding(sample);
            disk(sample);
            resp(sample);
            certificate(sample);
            troubles(sample);
            process(sample);
        });
        let mut text = now.handle().render();
        text.push_str(&self.handle.render());
        durations(sample.durations, &mut text);
        text
    }
}

/// Renders the number of findings of each check.
pub(crate) fn findings(checks: &[Check]) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    with_local_recorder(&recorder, || {
        describe_gauge!("spillgate_findings", "What spillgate doctor finds at this node, by check");
        for check in checks {
            gauge!("spillgate_findings", "check" => check.name).increment(check.findings.len() as f64);
        }
    });
    recorder.handle().render()
}

/// Writes the histogram of decision times. The driver fills it, and a recorder can't import a finished histogram.
fn durations(durations: &Durations, text: &mut String) {
    const NAME: &str = "spillgate_check_duration_seconds";
    let (within, all) = durations.within();
    let steps = within.iter().map(|(longest, n)| (longest.as_secs_f64().to_string(), *n));
    let _ = writeln!(text, "# HELP {NAME} Time to decide a check, not counting waits and the network");
    let _ = writeln!(text, "# TYPE {NAME} histogram");
    for (longest, n) in steps.chain([("+Inf".to_owned(), all)]) {
        let _ = writeln!(text, "{NAME}_bucket{{le=\"{longest}\"}} {n}");
    }
    let _ = writeln!(text, "{NAME}_sum {}\n{NAME}_count {all}\n", durations.total().as_secs_f64());
}

fn limits(sample: &Sample<'_>) {
    describe_counter!(
        "spillgate_checks_total",
        "Checks by outcome: allowed, would_deny (a dry run), or the denial reason"
    );
    describe_counter!(
        "spillgate_unavailable_total",
        "Checks and leases that the node could not decide, for lack of a share"
    );
    describe_counter!(
        "spillgate_unconfirmed_denials_total",
        "Checks denied only because peers did not respond in time"
    );
    describe_gauge!(
        "spillgate_overshoot_tokens",
        "The most tokens granted beyond the limit for any key, as far as this node knows"
    );
    describe_gauge!(
        "spillgate_overshoot_bound_tokens",
        "The most tokens that the cluster may grant beyond the limit while no peer is silent"
    );
    describe_gauge!("spillgate_keys", "Keys in the table");
    describe_counter!(
        "spillgate_evictions_total",
        "Keys removed to stay below max_keys although some of their tokens were used"
    );

    for (limit, tally, bound) in &sample.tallies {
        let outcome = |outcome: &'static str, n: u64| {
            counter!("spillgate_checks_total", "limit" => limit.clone(), "outcome" => outcome).absolute(n);
        };
        outcome("allowed", tally.allowed);
        outcome("would_deny", tally.would_deny);
        for reason in Reason::ALL {
            outcome(reason.as_str(), tally.denied[reason as usize]);
        }

        let labels = || vec![Label::new("limit", limit.clone())];
        let unconfirmed = tally.denied[Reason::Unconfirmed as usize];
        counter!("spillgate_unconfirmed_denials_total", labels()).absolute(unconfirmed);
        counter!("spillgate_unavailable_total", labels()).absolute(tally.unavailable);
        gauge!("spillgate_overshoot_tokens", labels()).set(tally.overshoot);
        // NaN: limits that callers define have no common bound
        if !bound.is_nan() {
            gauge!("spillgate_overshoot_bound_tokens", labels()).set(*bound);
        }
        gauge!("spillgate_keys", labels()).set(tally.keys as f64);
    }

    counter!("spillgate_evictions_total").absolute(sample.evictions);
    describe_counter!("spillgate_idempotency_keys_forgotten_total", "Idempotency keys forgotten before their time");
    counter!("spillgate_idempotency_keys_forgotten_total").absolute(sample.forgotten_idempotency_keys);
    describe_gauge!("spillgate_usage_forgotten_tokens", "Metered tokens that are missing because the table was full");
    for (limit, tokens) in &sample.forgotten {
        gauge!("spillgate_usage_forgotten_tokens", "limit" => limit.clone()).set(*tokens as f64);
    }

    describe_gauge!("spillgate_key_settings", "Keys that have settings of their own");
    gauge!("spillgate_key_settings").set(sample.records.settings as f64);
    describe_gauge!("spillgate_bans", "Keys that are banned");
    gauge!("spillgate_bans").set(sample.records.bans as f64);
    if let Some(differing) = sample.limits_differing {
        describe_gauge!(
            "spillgate_limits_differing",
            "Limits that this node and a peer have but do not enforce together"
        );
        gauge!("spillgate_limits_differing").set(differing as f64);
    }
}

fn leases(sample: &Sample<'_>) {
    describe_gauge!("spillgate_leases", "Leases that are held in the whole cluster");
    describe_counter!(
        "spillgate_leases_expired_total",
        "Leases that were neither released, settled nor renewed in time; one node counts each"
    );
    for (limit, tally) in &sample.leases {
        gauge!("spillgate_leases", "limit" => limit.clone()).set(tally.held as f64);
        counter!("spillgate_leases_expired_total", "limit" => limit.clone()).absolute(tally.expired);
    }
}

fn queues(sample: &Sample<'_>) {
    describe_gauge!("spillgate_waiting_requests", "Requests with wait_ms that wait for tokens at this node");
    describe_gauge!("spillgate_longest_wait_seconds", "For how long the first of the waiting requests has waited");
    let mut by_limit: BTreeMap<&str, (usize, Nanos)> =
        sample.tallies.iter().map(|(limit, ..)| (limit.as_str(), (0, Nanos::ZERO))).collect();
    for crowd in &sample.crowds {
        let limit = if crowd.origin == Origin::Configured { crowd.limit.as_str() } else { TALLY_OTHER_NAME };
        let (waiting, longest) = by_limit.entry(limit).or_insert((0, Nanos::ZERO));
        *waiting += crowd.waiting;
        *longest = crowd.longest_wait.max(*longest);
    }
    for (limit, (waiting, longest)) in by_limit {
        gauge!("spillgate_waiting_requests", "limit" => limit.to_owned()).set(waiting as f64);
        gauge!("spillgate_longest_wait_seconds", "limit" => limit.to_owned()).set(longest.as_secs_f64());
    }
}

fn rules(sample: &Sample<'_>) {
    describe_counter!(
        "spillgate_listed_requests_total",
        "Requests that a rule has exempted, or has denied by its list"
    );
    describe_counter!("spillgate_rule_requests_total", "Requests for a rule by outcome: decided, exempt or error");
    describe_counter!("spillgate_rule_counted_total", "Requests that an entry of a rule has counted");
    describe_counter!(
        "spillgate_rule_checked_total",
        "Requests that have matched an entry with status, whatever their response"
    );

    for (name, rule) in &sample.gateways.rules {
        let tally = sample.rule_counts.of(name, rule);
        for (outcome, n) in [("exempt", tally.listed.exempt), ("denied", tally.listed.denied)] {
            counter!("spillgate_listed_requests_total", "rule" => name.clone(), "outcome" => outcome).absolute(n);
        }

        let decided = tally.requests - tally.exempt - tally.errors;
        for (outcome, n) in [("decided", decided), ("exempt", tally.exempt), ("error", tally.errors)] {
            counter!("spillgate_rule_requests_total", "rule" => name.clone(), "outcome" => outcome).absolute(n);
        }

        for (index, entry) in rule.limits.iter().enumerate() {
            let labels = [("rule", name.clone()), ("entry", (index + 1).to_string()), ("limit", entry.limit.clone())];
            counter!("spillgate_rule_counted_total", &labels).absolute(tally.counted(rule, index));
            if entry.status.is_some() {
                counter!("spillgate_rule_checked_total", &labels).absolute(tally.matched[index]);
            }
        }
    }
}

fn inline_limits(sample: &Sample<'_>) {
    describe_counter!(
        "spillgate_inline_checks_total",
        "Checks under the limits that requests define, for up to 100 names"
    );
    for limit in &sample.inline_limits {
        for (outcome, n) in [("allowed", limit.allowed), ("denied", limit.denied), ("would_deny", limit.would_deny)] {
            counter!("spillgate_inline_checks_total", "limit" => limit.name.clone(), "outcome" => outcome).absolute(n);
        }
    }
}

fn enforcement(sample: &Sample<'_>) {
    describe_gauge!("spillgate_limits_off", "Limits that are switched off");
    describe_counter!("spillgate_unauthorized_checks_total", "Checks rejected because of their access token");
    describe_gauge!("spillgate_rules_differing", "Rules for gateways that differ or are missing at a peer");
    gauge!("spillgate_limits_off").set(sample.limits_off as f64);
    counter!("spillgate_unauthorized_checks_total").absolute(sample.rejected_checks);
    gauge!("spillgate_rules_differing").set(sample.rules_differing as f64);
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
    sample.memcached.iter().for_each(memcached);
    let Some(redis) = &sample.redis else { return };
    describe_counter!("spillgate_redis_requests_total", "Requests to Redis by outcome");
    describe_counter!("spillgate_redis_switches_total", "Switches to Redis, and back to the nodes");
    describe_gauge!("spillgate_redis_up", "Whether Redis responds");
    for (outcome, n) in redis.outcomes {
        counter!("spillgate_redis_requests_total", "outcome" => outcome.as_str()).absolute(n);
    }
    counter!("spillgate_redis_switches_total", "to" => "redis").absolute(redis.switches.0);
    counter!("spillgate_redis_switches_total", "to" => "local").absolute(redis.switches.1);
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
    describe_gauge!("spillgate_draining", "Whether the node rejects all checks");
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
