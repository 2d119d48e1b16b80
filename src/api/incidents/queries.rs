//! Asks the journals of all nodes, and responds when a peer does. Queries and responses are JSON.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spillgate_cluster::Cluster;
use spillgate_core::limit::{Origin, format_instant};
use spillgate_core::view::{PeerState, PeerView, ReplicaId};
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use crate::api::Api;
use crate::diagnosis;
use crate::events::EventQuery;
use crate::journal::{Found, Search, Span, start_millis};
use crate::recording;
use crate::responses::{ChangeRow, Coverage, CoveredNode};

/// How long a peer has to respond.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long polls share a result.
const CACHED_FOR: Duration = Duration::from_secs(1);
const CACHED_MAX: usize = 16;
/// How often a peer is asked for its [`Stock`].
const STOCK_ATTEMPTS: usize = 6;

/// What a node can be asked for.
#[derive(Serialize, Deserialize)]
pub enum Query {
    /// [`Found`].
    Denials(Search),
    /// The same for a span with an end. It is a query of its own, so that a peer can't ignore the end.
    EarlierDenials(Search),
    /// That many rows of each kind.
    Changes(usize),
    /// The same in a span of time.
    ChangesIn(usize, Span),
    Clients,
    /// The recent counts of the key with that handle.
    KeyUse(u64),
    InlineLimits,
    /// See [`diagnosis::findings_for_peers`].
    Findings,
    /// A [`recording::RecordedPart`].
    Recording(recording::Poll),
    /// An [`EventReply`](crate::events::EventReply).
    Events(EventQuery),
    /// A [`Stock`].
    Stock,
    /// The text of a key.
    Key {
        limit: String,
        handle: u64,
    },
}

/// What a node has that a single node's data could harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stock {
    /// It has no data, and no cluster yet.
    Nothing,
    /// Its cluster has just begun, and has no data.
    NewCluster,
    Data,
}

/// How new the peers' responses must be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// Every peer is asked.
    Now,
    /// Every peer is asked, except a silent one that has not responded to its last query. A busy peer is often silent for a
    /// moment.
    Patient,
    /// Every peer is asked that is not silent.
    Live,
    /// For polls: the responses may be a second old, and silent peers are not asked.
    Cached,
}

#[derive(Serialize, Deserialize)]
struct Response<T> {
    /// Since when the node has kept rows, in milliseconds since the Unix epoch.
    since: u64,
    result: T,
}

/// Each peer's id, with its response if there is one.
type Responses = Arc<[(String, Option<Vec<u8>>)]>;

/// What a node remembers of its queries.
#[derive(Default)]
pub struct Polls {
    /// The peers' responses, by the encoded query.
    cached: Mutex<HashMap<Arc<[u8]>, Poll>>,
    /// The peers that have not responded to the last query with [`Freshness::Patient`].
    unresponsive: Mutex<BTreeSet<String>>,
}

struct Poll {
    begun: Instant,
    responses: Arc<OnceCell<Responses>>,
}

impl Polls {
    fn slot(&self, query: &Arc<[u8]>) -> Arc<OnceCell<Responses>> {
        let mut polls = self.cached.lock();
        polls.retain(|_, poll| poll.begun.elapsed() < CACHED_FOR);
        if polls.len() >= CACHED_MAX && !polls.contains_key(query) {
            return Arc::default();
        }

        let new = || Poll { begun: Instant::now(), responses: Arc::default() };
        polls.entry(query.clone()).or_insert_with(new).responses.clone()
    }

    fn skips(&self, peer: &PeerView, freshness: Freshness) -> bool {
        let skips_if_silent = match freshness {
            Freshness::Now => false,
            Freshness::Patient => self.unresponsive.lock().contains(&*peer.replica.node),
            Freshness::Live | Freshness::Cached => true,
        };
        skips_if_silent && peer.state == PeerState::Silent || peer.revision.is_none()
    }
}

impl Api {
    /// Asks this node and its peers. The results are in the order of [`Coverage::nodes`].
    pub(in crate::api) async fn ask_all<T: DeserializeOwned>(
        self: &Arc<Self>,
        query: &Query,
        freshness: Freshness,
    ) -> (Vec<T>, Coverage) {
        let api = Arc::clone(self);
        let encoded = encode(query);
        let own = spawn_blocking(move || api.respond(&encoded));

        let (mut results, mut coverage) = self.ask_peers(query, freshness).await;
        let own = own.await.ok().flatten();
        results.extend(coverage.add(&self.driver.node().replica().node, own.as_deref()));
        (results, coverage)
    }

    /// Like [`Self::ask_all`], without this node.
    pub(in crate::api) async fn ask_peers<T: DeserializeOwned>(
        &self,
        query: &Query,
        freshness: Freshness,
    ) -> (Vec<T>, Coverage) {
        let mut coverage = Coverage { this_node_only: self.has_store_without_cluster(), ..Coverage::default() };
        let Some(cluster) = self.control.cluster() else { return (Vec::new(), coverage) };

        let query: Arc<[u8]> = encode(query).into();
        let slot = if freshness == Freshness::Cached { self.polls.slot(&query) } else { Arc::default() };
        let responses = slot.get_or_init(async || {
            let ask_one = |peer| ask(cluster, self.polls.skips(&peer, freshness), peer, &query);
            join_all(self.driver.peers().into_iter().map(ask_one)).await.into()
        });
        let responses = responses.await.iter();
        let results = responses.filter_map(|(node, response)| coverage.add(node, response.as_deref())).collect();

        if freshness == Freshness::Patient {
            *self.polls.unresponsive.lock() = coverage.missing.iter().cloned().collect();
        }

        let mut missing: BTreeSet<_> = coverage.missing.drain(..).chain(self.control.members_away()).collect();
        missing.retain(|node| coverage.nodes.iter().all(|covered| covered.node != *node));
        coverage.missing.extend(missing);
        (results, coverage)
    }

    /// Returns this node's response to an encoded query, or `None` if this version does not know it. This may take some
    /// milliseconds.
    pub(crate) fn respond(&self, query: &[u8]) -> Option<Vec<u8>> {
        let now = self.driver.now();
        let since = start_millis(now);

        Some(match serde_json::from_slice(query).ok()? {
            Query::Denials(search) | Query::EarlierDenials(search) => {
                encode(&Response { since: self.journal.complete_since(now), result: self.own_denials(&search) })
            }
            Query::Changes(n) => encode(&self.own_changes(n, Span::ALL)),
            Query::ChangesIn(n, span) => encode(&self.own_changes(n, span)),
            Query::Clients => encode(&Response { since, result: self.journal.clients.counts() }),
            Query::KeyUse(handle) => encode(&Response { since, result: self.own_use(handle) }),
            Query::InlineLimits => encode(&Response { since, result: self.journal.inline_limits.list() }),
            Query::Key { limit, handle } => encode(&Response { since, result: self.own_key_by_handle(&limit, handle) }),
            Query::Recording(poll) => {
                let mut part = self.driver.recorder().poll(&poll, now)?;
                self.mask_recorded_keys(&poll.limit, &mut part);
                encode(&Response { since, result: part })
            }
            Query::Events(query) => encode(&Response { since, result: self.events.ledger().respond(query, now) }),
            Query::Stock => encode(&Response { since, result: self.own_stock() }),
            Query::Findings => {
                let limits = self.driver.limits();
                let names: Vec<_> = limits.iter().map(|(name, _)| name).collect();
                encode(&Response { since, result: diagnosis::findings_for_peers(&self.control.health(), &names) })
            }
        })
    }

    /// This node, for a list whose own part needs no query.
    pub(in crate::api) fn covered_node(&self) -> CoveredNode {
        let node = self.driver.node().replica().node.to_string();
        CoveredNode { node, since: format_instant(start_millis(self.driver.now())) }
    }

    /// Masks the keys in the journal that have become secret.
    pub(crate) fn mask_journal(&self) {
        let secret = self.secret_limits();
        self.journal.mask(secret.iter().map(|limit| (limit.clone(), self.shows_addresses(limit))).collect());
    }

    fn own_stock(&self) -> Stock {
        let node = self.driver.node();
        match node.origin() {
            _ if node.has_cluster_data(self.driver.now()) => Stock::Data,
            Some(_) => Stock::NewCluster,
            None => Stock::Nothing,
        }
    }

    fn own_changes(&self, n: usize, span: Span) -> Response<Vec<ChangeRow>> {
        self.record_automatic_bans();
        self.mask_journal();

        let now = self.driver.now();
        Response { since: self.journal.changes_complete_since(now), result: self.journal.find_changes(n, span, now) }
    }

    fn own_denials(&self, search: &Search) -> Found {
        self.mask_journal();

        let is_configured = |name: &str| name.starts_with("(rule:") || self.driver.limits().find(name).is_some();
        let origin =
            if search.limit.as_deref().is_some_and(is_configured) { Origin::Configured } else { Origin::Inline };
        let node = &self.driver.node().replica().node;
        self.journal.find_denials(search, origin, node, |limit, key| self.handle(limit, key), self.driver.now())
    }
}

impl Coverage {
    /// Adds a node as covered or as missing. Returns the result in its response.
    fn add<T: DeserializeOwned>(&mut self, node: &str, response: Option<&[u8]>) -> Option<T> {
        let Some(Response { since, result }) = response.and_then(|bytes| serde_json::from_slice(bytes).ok()) else {
            self.missing.push(node.to_owned());
            return None;
        };

        self.nodes.push(CoveredNode { node: node.to_owned(), since: format_instant(since) });
        Some(result)
    }
}

/// Asks a peer that the core has not met. `None` if it does not respond to several attempts, or does not know the query.
pub async fn stock_of(cluster: &Cluster, peer: &ReplicaId) -> Option<Stock> {
    for _ in 0..STOCK_ATTEMPTS {
        let response = timeout(TIMEOUT, cluster.query(peer, &encode(&Query::Stock))).await.ok().flatten();
        if let Some(Response { result, .. }) = response.and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
            return Some(result);
        }
        tokio::time::sleep(TIMEOUT / 4).await;
    }
    None
}

async fn ask(cluster: &Cluster, is_skipped: bool, peer: PeerView, query: &[u8]) -> (String, Option<Vec<u8>>) {
    let node = peer.replica.node.to_string();
    if is_skipped {
        return (node, None);
    }

    (node, timeout(TIMEOUT, cluster.query(&peer.replica, query)).await.ok().flatten())
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("queries and responses are made of texts, numbers and lists")
}
