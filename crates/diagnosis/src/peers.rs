//! Checks of the node's cluster: peers that can't be reached, and what keeps the nodes from enforcing limits together.

use spillgate_core::limit::OnPartition;
use spillgate_responses::{Health, LinkHealth, Member, SeedHealth, SeedState};
use spillgate_text::{format_millis, printable, printable_or_dash};
use std::collections::BTreeMap;
use std::net::SocketAddr;

use spillgate_core::view::PeerState;

use super::{Check, Facts, Finding, one_line};

/// How long a peer must be silent to be reported, in milliseconds. Before that, it may just be busy.
const SILENT_MS: f64 = 1000.0;
/// The largest difference between two clocks that is not reported, in milliseconds. The cluster corrects one
/// wrong clock, but not most of them.
const CLOCKS_MS: f64 = 1000.0;
/// A path that drops QUIC's first packets looks just like a closed port.
const CHECK_MTU: &str = "If that is in order, check the MTU of the path: QUIC needs UDP packets of 1200 bytes, and `ping -M do -s 1200` tests that.";
/// How long after a change of the members a seed's name may still stand for old addresses, in milliseconds: name servers
/// cache a response for a while, and so does the node.
const SETTLING_MS: f64 = 120_000.0;

const MAKE_ALIKE: &str = "Give both the same cluster name, the same secret or authority, and the same version of \
    spillgate. Until then each grants the whole limit, if it is ready.";

/// All checks of this module; none for a single node.
pub(super) fn checks(facts: &Facts) -> Vec<Check> {
    if facts.cluster.cluster.is_none() {
        return Vec::new();
    }
    let health = &facts.cluster.health;
    vec![reach(facts, health), seeds(facts, health), addresses(facts, health), clocks(facts), agreement(facts)]
}

/// The time since this node started, or since a member last came or went, in milliseconds.
pub(super) fn steady_ms(facts: &Facts) -> f64 {
    let changed_ms = facts.cluster.health.members_changed_ms;
    facts.cluster.uptime_ms.min(changed_ms.unwrap_or(u64::MAX)) as f64
}

fn reach(facts: &Facts, health: &Health) -> Check {
    let fine =
        format!("{} respond, the slowest in {}", facts.cluster.peers().count(), format_millis(facts.longest_trip_ms()));
    let links = health.broken_links.iter().map(broken_link);
    let unreachable = facts.cluster.peers().filter_map(|peer| unreachable_peer(peer, facts, health));
    let vanished = health.members_away.iter().map(String::as_str).map(vanished_peer);
    Check::new("peers", fine, links.chain(unreachable).chain(vanished))
}

fn unreachable_peer(peer: &Member, facts: &Facts, health: &Health) -> Option<Finding> {
    let node = printable(&peer.node);
    let address = printable_or_dash(peer.address.as_deref());
    let reason = peer.unreached.as_ref().map(|why| format!(" ({})", one_line(why))).unwrap_or_default();
    let port = address.rsplit_once(':').map_or("-", |(_, port)| port);

    if peer.older && peer.unreached.is_some() {
        return Some(Finding::new(
            format!("{node} at {address} runs an older version, and has no connection to this node{reason}"),
            "Stop that node, or upgrade the cluster one release at a time, as the changelog describes.",
        ));
    }

    let is_cut_off = |link: &LinkHealth| link.node == facts.cluster.node && link.peer == peer.node;
    let is_long_silent = peer.is(PeerState::Silent) && peer.news_age_ms > Some(SILENT_MS);
    if is_long_silent && !health.broken_links.iter().any(is_cut_off) {
        let cause = format!("{node} at {address} has been silent for {}{reason}", format_millis(peer.news_age_ms));
        let remedy =
            format!("Start it, or let UDP port {port} through between the nodes. {}", silent_share(facts, health));
        return Some(Finding::new(cause, remedy));
    }

    if !peer.is(PeerState::Silent) && peer.reachable == Some(false) {
        let cause = format!("{node} can't be reached at {address}, the address that it advertises{reason}");
        let remedy = format!(
            "Set `advertise` in its [cluster] section to an address that this node can reach, and let UDP port {port} \
             through between the nodes. {CHECK_MTU}"
        );
        return Some(Finding::new(cause, remedy));
    }
    None
}

/// Says what becomes of a silent peer's share.
fn silent_share(facts: &Facts, health: &Health) -> &'static str {
    let limits = &facts.limits.limits;
    let continuing = limits.iter().filter(|limit| limit.on_partition == OnPartition::Continue.as_str()).count();

    if continuing == 0 && !health.continues_by_default {
        "Its share of every limit is unused until it is back or forgotten."
    } else if continuing == limits.len() {
        "Meanwhile the other nodes grant its share of the limits with `on_partition = \"continue\"`."
    } else {
        "Meanwhile the other nodes grant its share of the limits with `on_partition = \"continue\"`. Its share of the \
         others is unused until it is back or forgotten."
    }
}

fn vanished_peer(node: &str) -> Finding {
    Finding::new(
        format!("{} vanished without leaving, and has not come back", printable(node)),
        "Start it, or repair the network: if it runs and reaches no member, it grants the whole limit beside this \
         cluster. If it reaches some, it stays out, and `doctor` at these members names the broken link. If it is gone \
         for good, this ends when a new node joins, or after a day.",
    )
}

fn broken_link(link: &LinkHealth) -> Finding {
    let node = printable(&link.node);
    let peer = printable(&link.peer);
    let effect = if link.stays_out {
        format!("Until then, {node} stays out of the cluster and is not ready. The other nodes have the whole limit.")
    } else {
        "After `forget_after`, one of them stays out of the cluster until the link works.".to_owned()
    };
    Finding::new(
        format!("the link between {node} and {peer} is broken: both run, and other nodes hear both"),
        format!("Let the cluster's UDP port through between the two, in both directions. {effect}"),
    )
}

fn seeds(facts: &Facts, health: &Health) -> Check {
    let seeds = &health.seeds;
    let is_alone = facts.cluster.peers().next().is_none();
    let is_settling = !is_alone && steady_ms(facts) < SETTLING_MS;

    let mut findings = Vec::from_iter(health.duplicate_ids.iter().map(|(address, node)| duplicate_id(address, node)));
    let unexplained = seeds
        .iter()
        .filter(|seed| !health.duplicate_ids.contains_key(&seed.seed) && !is_of_dead_peer(seed, facts, health));
    findings.extend(unexplained.filter_map(|seed| failing_seed(seed, is_settling)));
    if seeds.iter().all(|seed| seed.state != SeedState::Refused) {
        findings.extend(health.seeds_refusing.iter().map(|address| {
            Finding::new(format!("this node and the one at {} refuse each other", printable(address)), MAKE_ALIKE)
        }));
    }

    // even with peers, other nodes may have found only each other
    let has_working_seed = seeds.iter().any(|seed| seed.state == SeedState::Ok);
    let virtual_seeds =
        seeds.iter().filter(|seed| !has_working_seed && seed.state == SeedState::Myself && seed.reason.is_some());
    findings.extend(virtual_seeds.map(virtual_seed));

    if facts.cluster.began_alone {
        findings.push(Finding::new(
            "this node began alone, because no seed responded: it grants the whole limit, without the counts of others",
            "Start the other nodes, or repair the way to them. The counts are joined when the nodes meet.",
        ));
    } else if is_alone
        && health.hold.is_none()
        && seeds.iter().all(|seed| seed.state == SeedState::Myself && seed.reason.is_none())
    {
        findings.push(Finding::new(
            "this node knows no other node and has no seed but itself, so it grants the whole limit by itself",
            "Name another node in `seeds` of its [cluster] section, or this node in theirs.",
        ));
    }

    let fine = if seeds.is_empty() { "none are configured, and other nodes are known" } else { "none has failed" };
    Check::new("seeds", fine, findings)
}

/// Whether a seed is silent because of a peer that the check `peers` reports. The path to such a seed has worked.
///
/// Addresses can't always tell that: a seed may be a name, and a vanished peer has no address.
fn is_of_dead_peer(seed: &SeedHealth, facts: &Facts, health: &Health) -> bool {
    let mut silent = facts.cluster.peers().filter(|peer| peer.is(PeerState::Silent));
    let has_silent_peer = silent.any(|peer| seed.was_reached || peer.address.as_ref() == Some(&seed.seed));
    seed.state == SeedState::Silent && (has_silent_peer || seed.was_reached && !health.members_away.is_empty())
}

fn virtual_seed(seed: &SeedHealth) -> Finding {
    Finding::new(
        format!("the seed {} is a virtual address, and has led only to this node", printable(&seed.seed)),
        "A seed must name the nodes' own addresses: `tasks.SERVICE` in Docker Swarm, or a headless Service in \
         Kubernetes. If it is this node's address behind NAT, set it as `advertise` in [cluster].",
    )
}

fn duplicate_id(address: &str, node: &str) -> Finding {
    Finding::new(
        format!(
            "the process at {} was refused, because another one has its node id {}",
            printable(address),
            printable(node)
        ),
        "Give each node its own `id` in [node], and start that process again. If it is gone for good, this ends after an hour.",
    )
}

fn failing_seed(seed: &SeedHealth, is_settling: bool) -> Option<Finding> {
    let name = printable(&seed.seed);
    let reason = one_line(seed.reason.as_deref().unwrap_or_default());
    match &seed.state {
        SeedState::Silent if is_settling && name.parse::<SocketAddr>().is_err() => None,
        SeedState::Silent => Some(Finding::new(
            format!("no node responds at the seed {name} ({reason})"),
            format!(
                "Start the node there, let its UDP port through, or correct `seeds` in [cluster]. If it exits at once, \
                 its log says why: for example, another process has its `data_dir` or its id. {CHECK_MTU}"
            ),
        )),
        SeedState::Refused => Some(Finding::new(
            format!("this node and the one at the seed {name} refuse each other: {reason}"),
            MAKE_ALIKE,
        )),
        _ => None,
    }
}

fn addresses(facts: &Facts, health: &Health) -> Check {
    let parsed = |address: Option<&str>| address?.parse::<SocketAddr>().ok();
    let own = facts.cluster.members.first().and_then(|this| this.address.as_deref());
    let all: Vec<(&String, SocketAddr)> = facts
        .cluster
        .members
        .iter()
        .filter_map(|member| Some((&member.node, parsed(member.address.as_deref())?)))
        .collect();

    let mut findings = Vec::new();
    let seeds = health.seeds.iter().filter_map(|seed| parsed(Some(&seed.seed)));
    let others = facts.cluster.peers().filter_map(|peer| parsed(peer.address.as_deref())).chain(seeds);
    let is_local = |address: SocketAddr| address.ip().to_canonical().is_loopback();
    if let Some(own) = parsed(own).filter(|own| is_local(*own))
        && let Some(other) = others.into_iter().find(|other| !is_local(*other))
    {
        findings.push(Finding::new(
            format!("this node advertises {own}, which nodes on other machines like {other} can't reach"),
            "Set `advertise` in [cluster] to this machine's address on the network.",
        ));
    }

    for (i, (node, address)) in all.iter().enumerate() {
        if let Some((other, _)) = all[..i].iter().find(|(_, other)| other == address) {
            findings.push(Finding::new(
                format!("{} and {} both advertise {address}", printable(other), printable(node)),
                "Set `advertise` in the [cluster] section of each to its own address.",
            ));
        }
    }

    Check::new("addresses", format!("this node advertises {}", printable_or_dash(own)), findings)
}

fn clocks(facts: &Facts) -> Check {
    let offsets: Vec<(&String, f64)> =
        facts.cluster.peers().filter_map(|peer| Some((&peer.node, peer.clock_offset_ms?))).collect();
    let apart: Vec<&(&String, f64)> = offsets.iter().filter(|(_, offset)| offset.abs() > CLOCKS_MS).collect();

    // if most peers differ from this node, this node's clock is wrong
    let remedy = if apart.len() > 1 && 2 * apart.len() > offsets.len() {
        "Repair the time synchronisation (chrony, NTP) of this node"
    } else {
        "Repair the time synchronisation (chrony, NTP) of whichever node is wrong"
    };

    let widest = offsets.iter().map(|(_, offset)| offset.abs()).fold(0.0, f64::max);
    let findings = apart.iter().map(|(node, offset)| skewed_clock(node, *offset, remedy));
    Check::new("clocks", format!("at most {} apart", format_millis(widest)), findings)
}

fn skewed_clock(node: &str, offset: f64, remedy: &str) -> Finding {
    let side = if offset > 0.0 { "ahead of" } else { "behind" };
    let cause = format!("the clock of {} is {} {side} this node's", printable(node), format_millis(offset.abs()));
    Finding::new(cause, format!("{remedy}. Until then, windows go by the time that most nodes have."))
}

/// One finding names all peers that differ in the same limits, because they probably have one cause.
fn agreement(facts: &Facts) -> Check {
    let mut by_limits: BTreeMap<&[String], Vec<String>> = BTreeMap::new();
    for peer in facts.cluster.peers().filter(|peer| !peer.differing_limits.is_empty()) {
        by_limits.entry(&peer.differing_limits).or_default().push(printable(&peer.node));
    }

    let findings = by_limits.into_iter().map(|(limits, nodes)| differing_limits(facts, limits, &nodes));
    Check::new("limits", "no peer has other settings for a limit of this node", findings)
}

fn differing_limits(facts: &Facts, limits: &[String], nodes: &[String]) -> Finding {
    let limits = limits.iter().map(|name| printable(name)).collect::<Vec<_>>().join(", ");
    let subject = match nodes {
        [node] => format!("{node} has"),
        _ if nodes.len() == facts.cluster.peers().count() => "this node is the exception: all peers have".to_owned(),
        _ => format!("{} have", nodes.join(", ")),
    };
    Finding::new(
        format!("{subject} other settings for {limits}: the cluster may grant up to the larger limit"),
        "Compare `spillgate limit list --json` at these nodes, and give them the same limits and the same `--on-partition`.",
    )
}
