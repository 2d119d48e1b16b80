//! Checks of the node itself and of its machine.

use spillgate_responses::{
    CertificateHealth, Cluster, Health, Limits, MemcachedServer, MixedPlans, NodeState, Orphans, Redis, ServerState,
};
use spillgate_text::{format_millis, printable};
use spillgate_toml::nearest;

use super::{Check, Facts, Finding, one_line};

/// The size of the receive buffer that the node requests from the system, in bytes.
const PACKET_BUFFER_BYTES: usize = 4 << 20;
/// The fewest files that a node should be allowed to open. Each client connection needs one, and with fewer, clients
/// soon have to wait.
const OPEN_FILES_MIN: u64 = 4096;
/// The most unknown names that one finding lists. A client that swaps the limit and the key sends many.
const NAMES_SHOWN_MAX: usize = 5;

/// All checks of this module.
pub(super) fn checks(facts: &Facts) -> Vec<Check> {
    let cluster = &facts.cluster;
    let mut checks = vec![readiness(cluster)];
    checks.extend(cluster.redis.as_ref().map(redis));
    checks.extend(memcached(cluster, &facts.limits));

    let health = &cluster.health;
    checks.extend([configuration(health), open_files(health), memory(health), snapshots(health)]);
    checks.extend(bills(health));
    checks.push(names(health, &Vec::from_iter(facts.limits.limits.iter().map(|limit| limit.name.as_str()))));
    checks.push(super::gateways::check(health));
    checks.push(redis_clients(&health.unsupported_commands));
    checks.push(customers(health));
    checks.extend(certificate("certificate", health.certificate, "[cluster.tls]", "peers"));
    checks.extend(certificate("API certificate", health.api_certificate, "[http.tls]", "clients"));
    checks.extend(health.packets_dropped.map(|dropped| packets(dropped, health)));
    checks
}

fn readiness(cluster: &Cluster) -> Check {
    let finding = match &cluster.state {
        NodeState::Joining => Some(match &cluster.health.hold {
            Some(hold) => Finding::new(one_line(&hold.cause), one_line(&hold.remedy)),
            None => Finding::new(
                "the node is not ready: it waits for its cluster, or for Redis",
                "Look again after `join_timeout`: 5 s by default, or 60 s if its seeds do not respond. The log says why it waits.",
            ),
        }),
        NodeState::Draining => Some(Finding::new(
            "the node sends its clients away, because it was drained or is being stopped",
            "Send `DELETE /v1/drain` if it should get traffic again.",
        )),
        _ => None,
    };
    Check::new(
        "node",
        format!("{} is ready, version {}", printable(&cluster.node), printable(&cluster.version)),
        finding,
    )
}

fn redis(redis: &Redis) -> Check {
    let address = printable(&redis.address);
    let outage = (redis.state == ServerState::Down).then(|| {
        let reason = redis.last_error.as_ref().map(|error| format!(": {}", one_line(error))).unwrap_or_default();
        Finding::new(
            format!("Redis at {address} does not respond{reason}"),
            "Repair Redis or its [redis] section. Until then the nodes decide by themselves.",
        )
    });
    let rejection = redis.request_error.as_ref().map(|error| {
        Finding::new(
            format!("Redis at {address} rejects requests: {}", one_line(error)),
            "Remove the cause of that error. Until then, each node decides those requests by itself.",
        )
    });
    let delay = redis.waits_longer.then(|| {
        Finding::new(
            format!("Redis at {address} is slow during a flood: checks wait for it longer than [redis] timeout"),
            "Look for the flood with `spillgate denials`, and at the load and the network of Redis. The longer wait ends \
             with the flood.",
        )
    });
    Check::new("redis", format!("{address} responds"), rejection.or(outage).into_iter().chain(delay))
}

fn memcached(cluster: &Cluster, limits: &Limits) -> Option<Check> {
    if cluster.memcached.is_empty() {
        return None;
    }

    let mut findings: Vec<Finding> = cluster.memcached.iter().filter_map(failing_server).collect();
    if cluster.cluster.is_none() {
        let with_nodes = limits.limits.iter().filter(|limit| limit.algorithm == "concurrency" || limit.is_metered());
        findings.extend(with_nodes.map(|limit| unshared_limit(&limit.name)));
    }
    Some(Check::new("memcached", "all servers respond", findings))
}

fn failing_server(server: &MemcachedServer) -> Option<Finding> {
    let (what, cause) = match (server.state == ServerState::Up, server.failing) {
        (false, _) => ("does not respond", &server.last_error),
        (true, true) => ("does not share all counts", &server.last_error),
        (true, false) => ("may not share the counts", &server.warning),
    };
    Some(Finding::new(
        format!("Memcached at {} {what}: {}", printable(&server.address), one_line(cause.as_ref()?)),
        "Repair the server or the [memcached] section. Until then a limit can be exceeded.",
    ))
}

fn unshared_limit(name: &str) -> Finding {
    Finding::new(
        format!(
            "each node grants all of the limit {}: Memcached keeps no metered limit and no concurrency",
            printable(name)
        ),
        "Add [cluster] to the configuration.",
    )
}

pub(super) fn configuration(health: &Health) -> Check {
    let error = health.configuration_error.as_ref().map(|error| {
        Finding::new(
            format!("the configuration has an error, so an earlier one stays in force: {}", one_line(error)),
            "Correct the file. The node reads it again when it changes, and on POST /v1/reload.",
        )
    });
    let lists = health.list_errors.iter().map(|error| {
        Finding::new(
            format!("a file with networks can't be used, so its last good list stays in force: {}", one_line(error)),
            "Correct the file, or download it again. The node reads it when it changes. Until then, the node can't \
             start again.",
        )
    });
    let restart = health.restart_needed.then(|| {
        Finding::new(
            "[node], [http], [resp], [cluster], [memcached] or [redis] has changed since the node was started",
            "Restart the node: only limits and rules are taken over while it runs.",
        )
    });
    Check::new("configuration", "the latest version is in force", error.into_iter().chain(lists).chain(restart))
}

/// The check for limits and rules that requests name in vain.
pub(super) fn names(health: &Health, limits: &[&str]) -> Check {
    let in_rules = missing("limit", &Vec::from_iter(&health.missing_rule_limits));
    let mut findings = Vec::from_iter(in_rules.map(named_by_rule));

    let mut unrelated = Vec::new();
    for name in &health.unknown_limits {
        match nearest(name, limits.iter().copied()) {
            Some(similar) => findings.extend(
                missing("limit", &[name]).map(|subject| named_by_request(format!("{subject}; it has {similar:?}"))),
            ),
            None => unrelated.push(name),
        }
    }
    findings.extend(missing("limit", &unrelated).map(named_by_request));

    findings.extend(missing("rule", &Vec::from_iter(&health.unknown_rules)).map(named_by_gateway));
    Check::new("names", "all limits and rules that requests have named exist", findings)
}

fn named_by_request(subject: String) -> Finding {
    Finding::new(
        format!("requests have named the {subject}"),
        "These requests get an error, and are not counted. Correct the name in the application, or in this node's \
         configuration file. This finding ends five minutes after the last such request.",
    )
}

fn named_by_gateway(subject: String) -> Finding {
    Finding::new(
        format!("a gateway has named the {subject}"),
        "These requests are not counted, and some gateways let them pass. Correct the name in the gateway, or in \
         this node's [[rule]]. This finding ends five minutes after the last such request.",
    )
}

fn named_by_rule(subject: String) -> Finding {
    Finding::new(
        format!("a rule names the {subject}"),
        "The requests that match such an entry fail. Correct the name in this node's [[rule]], or add the limit.",
    )
}

/// Says that the node lacks these `names` of a `kind`, such as "limit". `None` if there are no names.
///
/// The names are quoted, because a space or an empty name may be the error.
fn missing(kind: &str, names: &[&String]) -> Option<String> {
    let list: Vec<String> = names.iter().take(NAMES_SHOWN_MAX).map(|name| format!("\"{}\"", printable(name))).collect();
    let plural = if names.len() > 1 { "s" } else { "" };
    let more = if names.len() > list.len() { " and others" } else { "" };
    (!list.is_empty()).then(|| format!("{kind}{plural} {}{more}, which this node does not have", list.join(", ")))
}

pub(super) fn redis_clients(commands: &[String]) -> Check {
    let finding = (!commands.is_empty()).then(|| {
        let names = commands.iter().map(|name| printable(name)).collect::<Vec<_>>().join(", ");
        Finding::new(
            format!("a client has sent {names} to the Redis port, but spillgate is no general Redis"),
            "Rails and Laravel hide such errors, and then allow every request. Let the application send SPILLGATE.CHECK \
             or use the HTTP API, and point its cache at a real Redis. See \
             docs/reference/redis-protocol.md#it-is-no-general-redis.",
        )
    });
    Check::new("Redis clients", "none has sent a command for a general Redis", finding)
}

fn customers(health: &Health) -> Check {
    let findings = health.orphans.iter().map(orphaned_keys).chain(health.mixed_plans.iter().map(mixed_plans));
    Check::new("plans", "the limits and plans of all keys exist", findings)
}

fn mixed_plans(MixedPlans { limits, keys, examples }: &MixedPlans) -> Finding {
    let list = |names: &[String], separator| Vec::from_iter(names.iter().map(|name| printable(name))).join(separator);
    let have = spillgate_text::keys_have(*keys);

    Finding::new(
        format!(
            "{have} different plans under the limits {}, for example {}",
            list(limits, " and "),
            list(examples, ", ")
        ),
        "`spillgate customer show KEY` shows the plans, and `spillgate customer set KEY --plan NAME` sets one under all \
         limits. That ends a trial or a scheduled change, so set those again.",
    )
}

fn orphaned_keys(orphans: &Orphans) -> Finding {
    let limit = printable(&orphans.limit);
    let remedy = match orphans.plan {
        Some(_) => {
            format!("Add the plan again, or give these keys another one. `spillgate key list {limit}` shows them.")
        }
        None => format!(
            "Add the limit again under this name, and its keys have all of that back. If it is gone for good, remove \
             the settings that `spillgate key list {limit}` shows, with `spillgate key delete`."
        ),
    };
    Finding::new(orphans.to_string(), remedy)
}

/// The check of the certificate in `section`, which `users` verify; `None` if there is none.
fn certificate(
    name: &'static str,
    certificate: Option<CertificateHealth>,
    section: &str,
    users: &str,
) -> Option<Check> {
    let CertificateHealth { expires_in_ms, expires_soon } = certificate?;
    let left = expires_in_ms as f64;
    let remedy = format!("Replace the files of {section}. The node notices the new ones.");

    let finding = match left {
        _ if left <= 0.0 => {
            let past = format_millis(-left);
            Some(Finding::new(
                format!("the node's certificate expired {past} ago: {users} refuse new connections"),
                remedy,
            ))
        }
        _ if expires_soon => {
            let left = format_millis(left);
            Some(Finding::new(format!("the node's certificate expires in {left}: then {users} refuse it"), remedy))
        }
        _ => None,
    };
    Some(Check::new(name, format!("valid for {}", format_millis(left)), finding))
}

fn packets(dropped: u64, health: &Health) -> Check {
    let room = health.packet_buffer_bytes.unwrap_or_default();
    let remedy = if room < PACKET_BUFFER_BYTES {
        format!("Allow a larger one with `sysctl -w net.core.rmem_max={PACKET_BUFFER_BYTES}`, and restart the node.")
    } else {
        "The process gets too little CPU time. Give it more, or move other work away.".to_owned()
    };
    let finding = (dropped > 0).then(|| {
        let cause = format!(
            "the system dropped {dropped} packets of peers: the socket's buffer of {} KiB was full",
            room / 1024
        );
        Finding::new(cause, remedy)
    });
    Check::new("packets", format!("none dropped, the socket's buffer has {} KiB", room / 1024), finding)
}

fn open_files(health: &Health) -> Check {
    let most = health.open_files_max.unwrap_or(u64::MAX);
    let finding = (most < OPEN_FILES_MIN).then(|| {
        Finding::new(
            format!("the node may open only {most} files, and each connection of a client is one: further clients wait"),
            "Raise the hard limit: `LimitNOFILE=` in the systemd unit, `ulimit -Hn` in a shell, `--ulimit nofile=` in Docker.",
        )
    });
    let fine = if most == u64::MAX { "no limit".to_owned() } else { format!("up to {most}") };
    Check::new("open files", fine, finding)
}

fn memory(health: &Health) -> Check {
    let evicted = health.keys_evicted;
    let finding = (evicted > 0).then(|| {
        Finding::new(
            format!("{evicted} keys in use were forgotten since the node started, and began again with all their tokens"),
            "Raise `max_keys` in [node] if there is memory. `spillgate status` shows whether one client invents new keys.",
        )
    });
    let forgotten = health.forgotten_tokens.iter().map(|(limit, tokens)| {
        Finding::new(
            format!("{tokens} tokens are missing from the usage of limit {}, because a table was full or provisional grants were lost", printable(limit)),
            "Raise `max_keys` in [node]. Exports of those periods need `--allow-incomplete`. Another node may have more of the usage.",
        )
    });
    Check::new("keys", "none in use was forgotten", finding.into_iter().chain(forgotten))
}

/// What can make a bill too high or too low. `None` if nothing does, since most nodes bill nobody.
fn bills(health: &Health) -> Option<Check> {
    let mut findings = Vec::new();
    if health.idempotency_keys_rejected {
        findings.push(Finding::new(
            "charges, refunds or leases were rejected, because the node has no room for more idempotency keys",
            "Raise `max_idempotency_keys` in [node] to those that the cluster gets in ten minutes, and restart the nodes.",
        ));
    }
    for route in &health.idempotency_key_ignored_by {
        findings.push(Finding::new(
            format!("requests to {} have an Idempotency-Key, which has no effect there", printable(route)),
            "A retry of such a request counts again. Give a check the field idempotency_key, or leave the header out.",
        ));
    }
    for limit in &health.unprotected_limits {
        findings.push(Finding::new(
            format!("protect_usage of limit {limit:?} has no effect: the application can reset and refund"),
            "Set `admin_token_file`. If the limit was set through the API, set it again with protect_usage, or delete it.",
        ));
    }
    (!findings.is_empty()).then(|| Check::new("bills", "", findings))
}

fn snapshots(health: &Health) -> Check {
    let disk = health.disk_error.as_ref().map(|error| {
        Finding::new(
            format!("{}; if all nodes stop, what this node could not save is lost", one_line(error)),
            "Make room on the disk of `data_dir`, repair it, or give the directory to the node's user. The node then writes \
             all its files, without a restart.",
        )
    });

    let snapshot = health.snapshots_fail.then(|| {
        Finding::new(
            "the last snapshot could not be written: if all nodes stop, the counts since the one before are lost",
            "The node's log says why. Usually the disk is full, or `data_dir` belongs to another user.",
        )
    });

    let set_aside = health.files_set_aside.iter().map(|file| {
        let remedy = if file.starts_with("spillgate.data.") {
            "A single node or another cluster has written it. To merge it into this cluster, start a member once with \
             `--merge-data` and that folder as its `--data-dir`. Otherwise remove the folder from `data_dir`."
        } else {
            "The log of that start says why. To use the data, stop the node, correct the cause, and give the file its \
             earlier name. Otherwise remove the file from `data_dir`."
        };
        Finding::new(format!("the node could not use the data in {}, and runs without it", printable(file)), remedy)
    });
    Check::new("snapshots", "none failed", disk.or(snapshot).into_iter().chain(set_aside))
}
