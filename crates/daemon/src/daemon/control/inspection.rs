//! Reports the node's metrics, health and peers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime};

use spillgate_cluster::{Cluster, MemberState};
use spillgate_core::internals::wire::Revision;
use spillgate_core::limit::OnPartition;
use spillgate_core::node::Tally;
use spillgate_core::view::{PeerState, ReplicaId};
use spillgate_gateways::Gateways;
use spillgate_responses as responses;
use spillgate_responses::{Health, Member};

use super::DaemonControl;
use crate::control::{Configuration as _, DeciderView, Inspection, Lifecycle as _, NodeView, Readiness};
use crate::daemon::disk::Disk;
use crate::daemon::health;
use crate::daemon::live_config::Unused;
use crate::driver::Counts;
use crate::secret_keys::shown_names;
use crate::telemetry::history::History;
use crate::telemetry::metrics::Sample;

const VERSION: &str = env!("CARGO_PKG_VERSION");

impl DaemonControl {
    fn entries_without_reports(&self, gateways: &Gateways) -> Vec<responses::RuleEntry> {
        let recent = self.missing_reports.names(Instant::now());
        let entries = recent.iter().filter_map(|name| name.split_once(' '));
        // a reload may have removed the status
        let has_status = |(rule, limit): &(&str, &str)| {
            let mut entries = gateways.rules.get(*rule).into_iter().flat_map(|rule| &rule.limits);
            entries.any(|entry| entry.limit == *limit && entry.status.is_some())
        };
        entries
            .filter(has_status)
            .map(|(rule, limit)| responses::RuleEntry { rule: rule.to_owned(), limit: limit.to_owned() })
            .collect()
    }

    fn hidden_usage(&self) -> Option<responses::HiddenUsage> {
        let hidden = self.driver.node().hidden_usage();
        (hidden.keys > 0).then_some(responses::HiddenUsage { keys: hidden.keys, tokens: hidden.tokens })
    }

    fn forgotten_tokens(&self) -> BTreeMap<String, u64> {
        self.driver.node().table().forgotten(self.driver.now()).into_iter().map(|of| (of.limit, of.tokens)).collect()
    }

    /// Whether a file has an error, so that an earlier version stays in force and the node would not start.
    fn has_rejected_file(&self) -> bool {
        self.config.unused().error.is_some()
            || self.access_error.lock().is_some()
            || !self.lists.errors(&self.gateways()).is_empty()
    }

    fn disk(&self) -> Option<&Disk> {
        self.records.disk.as_deref()
    }
}

impl Inspection for DaemonControl {
    fn metrics(&self, counts: &Counts) -> String {
        let mut tallies = self.driver.node().tallies();
        for (name, tally, _) in &mut tallies {
            *tally = Tally { keys: tally.keys, ..counts.get(name).copied().unwrap_or_default() };
        }

        let webhooks = self.events.ledger().health(self.driver.now());
        let thresholds = self.events.ledger().thresholds_reached();

        self.metrics.render(&Sample {
            durations: self.driver.durations(),
            webhooks,
            thresholds,
            tallies,
            provisional: self.driver.node().provisional().tally(),
            leases: self.driver.node().lease_tallies(self.driver.now()),
            crowds: self.driver.crowds(),
            gateways: &self.gateways(),
            rule_counts: &self.journal.rules,
            peers: self.driver.peers(),
            inline_limits: self.journal.inline_limits.list(),
            limits_off: self.driver.node().table().switched_off().len(),
            rejected_checks: self.access.rejected_checks(),
            rules_differing: self.differing_rules().len(),
            evictions: self.driver.node().table().evictions(),
            forgotten: self.forgotten_tokens(),
            records: self.driver.node().records().counts(),
            bytes: (self.traffic.sent.load(Relaxed), self.traffic.received.load(Relaxed)),
            frames_rejected: self.traffic.rejected.load(Relaxed),
            mode: self.decider().mode,
            redis: self.store.redis(&self.driver),
            memcached: self.decider().memcached,
            disk: self.disk().map(Disk::sample),
            resp: (self.resp.open(), self.resp.commands().collect(), self.resp.errors()),
            limits_differing: self.cluster.as_ref().map(|c| {
                let differing = c.differing_limits();
                differing.values().flatten().collect::<BTreeSet<_>>().len()
            }),
            began_alone: self.began_alone.load(Relaxed),
            certificate: self.certificate_validity(),
            api_certificate: self.access.tls().and_then(|tls| tls.validity()),
            is_draining: self.readiness() == Readiness::Draining,
            is_configuration_rejected: self.has_rejected_file(),
            members_away: self.absences.lock().away().len(),
            seeds_refusing: self.cluster.as_ref().map_or(0, |c| c.seeds_refusing().len()),
            version: VERSION,
        })
    }

    fn identity(&self) -> NodeView {
        let replica = self.driver.node().replica();
        NodeView {
            cluster: self.cluster_name.clone(),
            node: replica.node.to_string(),
            incarnation: replica.incarnation,
            address: self.cluster.as_ref().map(|c| c.advertised_addr().to_string()),
            version: VERSION,
            uptime: self.driver.now().at.since_start(),
        }
    }

    fn decider(&self) -> DeciderView {
        self.store.decider(&self.driver)
    }

    fn members(&self) -> Vec<Member> {
        let members = self.cluster.as_ref().map(Cluster::members).unwrap_or_default();
        let mut differing = self.cluster.as_ref().map(Cluster::differing_limits).unwrap_or_default();
        let address = |peer: &ReplicaId| members.iter().find(|m| m.replica == *peer).map(|m| m.address);
        let mut views: Vec<Member> = self
            .driver
            .peers()
            .into_iter()
            .map(|p| Member {
                differing_limits: differing.remove(&p.replica).unwrap_or_default(),
                older: p.revision.is_some_and(|revision| revision < Revision::CURRENT),
                round_trip_ms: p.round_trip.map(responses::millis),
                news_age_ms: p.update_age.map(responses::millis),
                clock_offset_ms: p.clock_offset.map(|seconds| seconds * 1e3),
                frames_sent: p.frames_sent,
                frames_received: p.frames_received,
                frames_lost: p.frames_lost,
                ..member(&p.replica, address(&p.replica), p.state)
            })
            .collect();

        // these nodes run, but are not connected yet, or stay out because of a broken link
        let broken = self.driver.node().broken_links(self.driver.now().at);
        let stays_out = |node: &str| broken.iter().any(|link| link.is_out && *link.node == *node);
        for known in members.into_iter().filter(|m| m.state == MemberState::Connecting || stays_out(&m.replica.node)) {
            if !views.iter().any(|v| *v.node == *known.replica.node) {
                views.push(member(&known.replica, Some(known.address), PeerState::Joining));
            }
        }

        if let Some(cluster) = &self.cluster {
            health::add_reach(cluster, &mut views);
            health::add_outdated(cluster, &mut views);
        }
        views.sort_by(|a, b| a.node.cmp(&b.node));
        views
    }

    fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    fn members_away(&self) -> Vec<String> {
        self.absences.lock().away()
    }

    fn members_within(&self, time: Duration) -> Vec<String> {
        self.absences.lock().members_within(time, Instant::now())
    }

    fn health(&self) -> Health {
        let Unused { error, restart_needed } = self.config.unused();
        let (members_away, changed_at) = {
            let absences = self.absences.lock();
            (absences.away(), absences.changed_at())
        };
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let validity = self.access.tls().and_then(|tls| tls.validity());

        // a name that was added meanwhile is no error any more
        let limits = self.driver.limits();
        let gateways = self.gateways();
        let mut unknown_limits = self.unknown_limits.names(Instant::now());
        let mut unknown_rules = self.unknown_rules.names(Instant::now());
        unknown_limits.retain(|name| limits.find(name).is_none());
        unknown_rules.retain(|name| !gateways.rules.contains_key(name));

        let mut missing_rule_limits: Vec<_> =
            gateways.missing_limits(&limits).map(|(_, name)| name.to_owned()).collect();
        missing_rule_limits.sort_unstable();
        missing_rule_limits.dedup();
        let unprotected = limits.iter().filter(|(name, limit)| {
            if limit.protects_usage() {
                !self.access.has_tokens()
            } else {
                self.records.limits.is_protected_in_file(name)
            }
        });

        let webhooks = self.events.ledger().health(self.driver.now());

        Health {
            webhooks,
            missing_rule_limits,
            unprotected_limits: unprotected.map(|(name, _)| name.to_owned()).collect(),
            idempotency_keys_rejected: !self.rejected_idempotency_keys.names(Instant::now()).is_empty(),
            idempotency_key_ignored_by: self.ignored_idempotency_keys.names(Instant::now()),
            began_alone: self.began_alone.load(Relaxed),
            hold: self.hold.lock().clone(),
            api_certificate: validity.map(|validity| health::certificate(validity, SystemTime::now())),
            members_away,
            broken_links: self.driver.node().broken_links(self.driver.now().at).into_iter().map(Into::into).collect(),
            members_changed_ms: changed_at.map(|at| millis(at.elapsed())),
            keys_evicted: self.driver.node().table().evictions(),
            forgotten_tokens: self.forgotten_tokens(),
            files_set_aside: self.disk().map(Disk::files_set_aside).unwrap_or_default(),
            snapshots_fail: self.disk().is_some_and(Disk::are_counts_unsaved),
            disk_error: self.disk().and_then(|disk| disk.directory.trouble()),
            configuration_error: error.or_else(|| self.access_error.lock().clone()),
            list_errors: self.lists.errors(&gateways),
            restart_needed,
            rules_without_address: self.unknown_addresses.names(Instant::now()),
            shared_addresses: self.proxies.findings(),
            rule_typos: self.typos.findings(&gateways, &self.journal.rules),
            entries_without_reports: self.entries_without_reports(&gateways),
            rules_with_own_token: self.own_tokens.names(Instant::now()),
            application_is_administrator: self.access.has_token_of_both_kinds(),
            continues_by_default: matches!(self.driver.on_partition(), None | Some(OnPartition::Continue)),
            hidden_usage: self.hidden_usage(),
            rules_denying_with_5xx: gateways.rules_denying_with_5xx(),
            unsupported_commands: self.resp.data_commands(),
            unknown_limits: shown_names(unknown_limits, &limits, &gateways),
            unknown_rules: shown_names(unknown_rules, &limits, &gateways),
            orphans: self.records.limits.orphans.all(),
            mixed_plans: self.records.limits.mixed_plans.all(&self.driver),
            enforcement: self.enforcement(),
            ..health::of(self.cluster.as_ref())
        }
    }

    fn history(&self) -> Arc<History> {
        self.history.clone()
    }
}

/// A member whose connection is unknown.
fn member(replica: &ReplicaId, address: Option<SocketAddr>, state: PeerState) -> Member {
    Member::new(replica.node.to_string(), replica.incarnation, address.map(|a| a.to_string()), state)
}
