//! Answers what the API asks of the daemon besides checks: state, metrics, and changes of the configuration and the
//! limits.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use serde_json::{Map, Value};
use spillgate_cluster::{Cluster, MemberState, Validity};
use spillgate_gateways::{Forwarded, GatewayRule, Gateways, Listed, ListedCounts};

use super::LoadConfig;
use super::absences::{Absences, Sighting};
use super::disk::Disk;
use super::file_reader::FileReader;
use super::health;
use super::live_config::{LiveConfig, Unused};
use super::proxy_watch::ProxyWatch;
use super::records::LiveRecords;
use super::store::Store;
use super::traffic::Traffic;
use crate::api::{
    Access, ChangeView, Control, DeciderView, Health, Member, NodeView, Readiness, RespCounts, shown_names,
};
use crate::config::{Config, CredentialFiles};
use crate::config::{NEEDS_CLUSTER, limit_of_json};
use crate::driver::Driver;
use crate::journal::Journal;
use crate::responses;
use crate::telemetry::history::History;
use crate::telemetry::metrics::{Metrics, Sample};
use crate::telemetry::recent::RecentMistakes;
use spillgate_core::time::Nanos;
use spillgate_core::view::{PeerState, ReplicaId};
use spillgate_core::wire::Revision;

const VERSION: &str = env!("CARGO_PKG_VERSION");

const JOINING: u8 = 0;
const READY: u8 = 1;
const DRAINING: u8 = 2;

/// The daemon's state, and the parts of the daemon that the API needs.
pub(super) struct DaemonControl {
    pub(super) traffic: Arc<Traffic>,
    pub(super) resp: Arc<RespCounts>,
    /// Whether the node began without a peer although its seeds name others, and has met none since.
    pub(super) began_alone: AtomicBool,
    /// Whether the node was told to stop, and only gives its clients time to go elsewhere.
    pub(super) is_leaving: AtomicBool,
    pub(super) access: Arc<Access>,
    /// Why the token files or the API's certificate can't be used, while the earlier ones stay in force.
    access_error: Mutex<Option<String>>,
    absences: Mutex<Absences>,
    /// How long a peer must be silent to count as lost.
    lost_after: Nanos,
    /// Whether a caller has drained the node. A node that is being stopped has `DRAINING` in `readiness`.
    is_drained: AtomicBool,
    history: Arc<History>,
    driver: Driver,
    metrics: Arc<Metrics>,
    cluster: Option<Cluster>,
    cluster_name: Option<String>,
    store: Store,
    readiness: AtomicU8,
    certificate_files: Vec<PathBuf>,
    files: FileReader,
    config: LiveConfig,
    /// The rules that have needed a client's address, and did not get it.
    unknown_addresses: RecentMistakes,
    proxies: ProxyWatch,
    /// The routes that have got an `Idempotency-Key`, and ignore it.
    ignored_idempotency_keys: RecentMistakes,
    /// The limits and rules that requests have named, and that the node did not have.
    unknown_limits: RecentMistakes,
    unknown_rules: RecentMistakes,
    pub(super) listed: ListedCounts,
    pub(super) journal: Arc<Journal>,
    pub(super) records: Arc<LiveRecords>,
}

/// The parts of the daemon that [`DaemonControl`] uses.
pub(super) struct Parts {
    pub(super) driver: Driver,
    pub(super) metrics: Arc<Metrics>,
    pub(super) cluster: Option<Cluster>,
    pub(super) store: Store,
    pub(super) records: Arc<LiveRecords>,
    pub(super) access: Arc<Access>,
}

impl DaemonControl {
    fn forgotten_tokens(&self) -> BTreeMap<String, u64> {
        self.driver.node().table().forgotten(self.driver.now()).into_iter().map(|of| (of.limit, of.tokens)).collect()
    }

    fn disk(&self) -> Option<&Disk> {
        self.records.disk.as_deref()
    }

    pub(super) fn new(parts: Parts, config: &Config, file: Option<PathBuf>, load: LoadConfig) -> Self {
        let Parts { driver, metrics, cluster, store, records, access } = parts;
        let certificate_files = match config.cluster.as_ref().map(|c| &c.credentials) {
            Some(CredentialFiles::Tls { ca, cert, key }) => vec![ca.clone(), cert.clone(), key.clone()],
            _ => Vec::new(),
        };
        Self {
            traffic: records.traffic.clone(),
            resp: Arc::default(),
            began_alone: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            access,
            access_error: Mutex::default(),
            absences: Mutex::default(),
            lost_after: Nanos(config.cluster.as_ref().map_or(0, |c| c.forget_after.0 / 4)),
            is_drained: AtomicBool::new(false),
            proxies: ProxyWatch::new(),
            unknown_addresses: RecentMistakes::default(),
            ignored_idempotency_keys: RecentMistakes::default(),
            unknown_limits: RecentMistakes::default(),
            unknown_rules: RecentMistakes::default(),
            listed: ListedCounts::default(),
            journal: Arc::default(),
            history: Arc::default(),
            driver,
            metrics,
            cluster,
            cluster_name: config.cluster.as_ref().map(|c| c.name.clone()),
            store,
            readiness: AtomicU8::new(JOINING),
            certificate_files,
            files: FileReader::default(),
            config: LiveConfig::new(config.clone(), file, load, records.limits.clone()),
            records,
        }
    }

    /// Every file that is read again when it changes. A `*` in a name stands for any text.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let access = self.access.paths().map(PathBuf::from);
        self.config.files().into_iter().chain(self.certificate_files.iter().cloned()).chain(access).collect()
    }

    /// Reads the token files and the API's certificate again. Returns what came of it, or `None` if they have not changed.
    pub(super) fn renew_access(&self) -> Option<String> {
        self.access.paths().next()?;
        let access = self.access.clone();
        let renewed = self.files.read(move || access.read_again().map_err(|e| e.to_string()));
        *self.access_error.lock() = renewed.as_ref().err().cloned();
        match renewed {
            Ok(false) => None,
            Ok(true) => {
                tracing::info!("the API has new access tokens or a new certificate");
                Some("the API has new access tokens or a new certificate".to_owned())
            }
            Err(error) => {
                tracing::error!(error, "a changed file of [http] can't be used, what it had before stays");
                Some(format!("a changed file of [http] can't be used, what it had before stays: {error}"))
            }
        }
    }

    /// Notes which peers have come, gone or vanished. Call this about every second.
    pub(super) fn look_at_members(&self) {
        let present = self.driver.peers().into_iter().map(|peer| Sighting {
            is_lost: peer.state == PeerState::Silent && peer.news_age.is_some_and(|age| age >= self.lost_after),
            node: peer.replica.node.to_string(),
            incarnation: peer.replica.incarnation,
        });
        self.absences.lock().look(present, Instant::now());
    }

    /// The time in which peers accept this node's certificate, or `None` if that never ends or there is no cluster.
    pub(super) fn certificate_validity(&self) -> Option<Validity> {
        self.cluster.as_ref()?.certificate_validity()
    }

    /// Reads the certificate's files again. Returns what came of it, or `None` if they have not changed.
    pub(super) fn renew_certificate(&self) -> Option<String> {
        self.certificate_validity()?;
        let cluster = self.cluster.clone()?;
        match self.files.read(move || cluster.renew_certificate().map_err(|e| e.to_string())) {
            Ok(false) => None,
            Ok(true) => {
                let until = self.certificate_validity().map(|v| httpdate::fmt_http_date(v.end)).unwrap_or_default();
                tracing::info!(until, "the certificate was renewed");
                Some(format!("the certificate was renewed, and is valid until {until}"))
            }
            Err(error) => {
                tracing::error!(error, "the renewed certificate can't be used, the old one stays");
                Some(format!("the renewed certificate can't be used, the old one stays: {error}"))
            }
        }
    }

    /// Notes that the node has joined, or has waited long enough. A node that is draining stays so.
    pub(super) fn become_ready(&self) {
        let _ = self.readiness.compare_exchange(JOINING, READY, Relaxed, Relaxed);
    }

    /// Sets whether peers refuse this node. While they do, it counts as joining.
    pub(super) fn set_refused(&self, refused: bool) {
        let (from, to) = if refused { (READY, JOINING) } else { (JOINING, READY) };
        let _ = self.readiness.compare_exchange(from, to, Relaxed, Relaxed);
    }

    /// Whether the node can get tokens now, from its cluster or from a central store.
    fn can_grant(&self) -> bool {
        self.driver.node().summary().is_ready() || !self.driver.decides_alone()
    }

    pub(super) fn begin_draining(&self) {
        self.readiness.store(DRAINING, Relaxed);
    }
}

impl Control for DaemonControl {
    fn readiness(&self) -> Readiness {
        match self.readiness.load(Relaxed) {
            _ if self.is_drained.load(Relaxed) => Readiness::Draining,
            JOINING => Readiness::Joining,
            READY if !self.can_grant() || self.driver.store_status().is_awaited => Readiness::Joining,
            READY => Readiness::Ready,
            _ => Readiness::Draining,
        }
    }

    fn is_leaving(&self) -> bool {
        self.is_leaving.load(Relaxed)
    }

    fn reload(&self) -> Result<String, String> {
        // even if the configuration has a mistake, because a certificate or a token can't wait
        let renewed = self.renew_certificate().into_iter().chain(self.renew_access());
        let renewed: String = renewed.map(|text| format!("; {text}")).collect();
        let reloaded = self.config.reload(&self.files, |row| {
            self.journal.changes.add(row, self.driver.now());
            self.journal.clients.forget_outcomes();
        });
        match reloaded {
            Ok(changes) => Ok(changes + &renewed),
            Err(error) => Err(error + &renewed),
        }
    }

    fn drain(&self) {
        tracing::info!("draining: checks are refused from now on");
        self.is_drained.store(true, Relaxed);
    }

    fn end_drain(&self) {
        if self.is_drained.swap(false, Relaxed) {
            tracing::info!("the drain has ended");
        }
    }

    fn metrics(&self) -> String {
        self.metrics.render(&Sample {
            durations: self.driver.durations(),
            tallies: self.driver.node().tallies(),
            leases: self.driver.node().lease_tallies(self.driver.now()),
            crowds: self.driver.crowds(),
            listed: self.listed.of(&self.gateways()),
            peers: self.driver.peers(),
            inline_limits: self.journal.inline_limits.list(),
            limits_off: self.driver.node().table().switched_off().len(),
            rejected_checks: self.access.rejected_checks(),
            rules_differing: self.differing_rules().len(),
            forgotten_idempotency_keys: self.driver.node().forgotten_idempotency_keys(),
            evictions: self.driver.node().table().evictions(),
            forgotten: self.forgotten_tokens(),
            records: self.driver.node().records().counts(),
            bytes: (self.traffic.sent.load(Relaxed), self.traffic.received.load(Relaxed)),
            frames_refused: self.traffic.refused.load(Relaxed),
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
            is_configuration_refused: self.config.unused().error.is_some() || self.access_error.lock().is_some(),
            members_away: self.absences.lock().away().len(),
            seeds_refusing: self.cluster.as_ref().map_or(0, |c| c.seeds_refusing().len()),
            version: VERSION,
        })
    }

    fn decider(&self) -> DeciderView {
        self.store.decider(&self.driver)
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

    fn health(&self) -> Health {
        let Unused { error, restart_needed } = self.config.unused();
        let (members_away, changed_at) = {
            let absences = self.absences.lock();
            (absences.away(), absences.changed_at())
        };
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let validity = self.access.tls().and_then(|tls| tls.validity());
        // a name that was added meanwhile is no mistake any more
        let (limits, gateways) = (self.driver.limits(), self.gateways());
        let [mut unknown_limits, mut unknown_rules] =
            [&self.unknown_limits, &self.unknown_rules].map(|unknown| unknown.names(Instant::now()));
        unknown_limits.retain(|name| limits.find(name).is_none());
        unknown_rules.retain(|name| !gateways.rules.contains_key(name));
        let mut missing_rule_limits: Vec<_> =
            gateways.missing_limits(&limits).map(|(_, name)| name.to_owned()).collect();
        missing_rule_limits.sort_unstable();
        missing_rule_limits.dedup();
        let unprotected = limits.iter().filter(|(name, limit)| {
            if limit.protects_usage() {
                !self.access.has_administrators()
            } else {
                self.records.limits.is_protected_in_file(name)
            }
        });
        Health {
            missing_rule_limits,
            unprotected_limits: unprotected.map(|(name, _)| name.to_owned()).collect(),
            idempotency_keys_forgotten: self.driver.node().forgotten_idempotency_keys(),
            idempotency_key_ignored_by: self.ignored_idempotency_keys.names(Instant::now()),
            began_alone: self.began_alone.load(Relaxed),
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
            restart_needed,
            rules_without_address: Some(self.unknown_addresses.names(Instant::now())),
            shared_addresses: self.proxies.findings(),
            rules_denying_with_5xx: gateways.rules_denying_with_5xx(),
            unsupported_commands: Some(self.resp.data_commands()),
            unknown_limits: Some(shown_names(unknown_limits, &limits, &gateways)),
            unknown_rules: Some(shown_names(unknown_rules, &limits, &gateways)),
            orphans: Some(self.records.limits.orphans.all()),
            enforcement: self.enforcement(),
            ..health::of(self.cluster.as_ref())
        }
    }

    fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    fn members_away(&self) -> Vec<String> {
        self.absences.lock().away()
    }

    fn follow_switches(&self) {
        self.records.limits.follow_switches();
    }

    fn history(&self) -> Arc<History> {
        self.history.clone()
    }

    fn gateways(&self) -> Arc<Gateways> {
        self.config.gateways()
    }

    fn note_ignored_idempotency_key(&self, route: &str) {
        self.ignored_idempotency_keys.note(route, Instant::now());
    }

    fn note_unknown_address(&self, rule: &str) -> bool {
        self.unknown_addresses.note(rule, Instant::now())
    }

    fn observe_client(&self, name: &str, rule: &GatewayRule, client: &Forwarded<'_>) {
        self.proxies.observe(name, rule, client);
    }

    fn note_unknown_limit(&self, name: &str) {
        self.unknown_limits.note(name, Instant::now());
    }

    fn note_unknown_rule(&self, name: &str) {
        self.unknown_rules.note(name, Instant::now());
    }

    fn count_listed(&self, rule: &str, listed: Listed) {
        self.listed.add(rule, listed);
    }

    fn changes(&self) -> BTreeMap<String, ChangeView> {
        self.records.limits.changes()
    }

    fn set_limit(&self, name: &str, limit: &Map<String, Value>, by: Option<&str>) -> Result<bool, String> {
        let is_concurrency = || limit_of_json(name, limit).is_ok_and(|limit| limit.rule().is_concurrency());
        if matches!(self.store, Store::Redis(..)) && self.cluster.is_none() && is_concurrency() {
            return Err(format!("limit {name:?}: {NEEDS_CLUSTER}"));
        }
        Ok(self.records.change_limit(name, Some(limit), by)? == Some(true))
    }

    fn delete_limit(&self, name: &str, by: Option<&str>) -> Result<bool, String> {
        Ok(self.records.change_limit(name, None, by)?.is_some())
    }

    fn save_records(&self) -> bool {
        self.records.save()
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
                news_age_ms: p.news_age.map(responses::millis),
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
}

/// A member whose connection is unknown.
fn member(replica: &ReplicaId, address: Option<SocketAddr>, state: PeerState) -> Member {
    Member::new(replica.node.to_string(), replica.incarnation, address.map(|a| a.to_string()), state)
}
