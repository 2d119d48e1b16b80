//! Keeps the limits in force: those that callers have set at any node, and otherwise those of the configuration.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use rand::seq::IteratorRandom as _;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use spillgate_core::limit::Limits;
use spillgate_core::view::ReplicaId;
use tokio::sync::{mpsc, watch};

use super::definitions::definitions;
use super::gossip::News;
use super::traffic::Traffic;
use crate::api::ChangeView;
use crate::cluster::{Cluster, MemberState};
use crate::driver::Driver;
use crate::shutdown::wait_for_shutdown;
use crate::storage::changed_limits::{Author, Change, ChangedLimits, File, Refused};

/// How often nodes compare which changes they know. Each change is also sent at once, so this finds those that were
/// lost.
const COMPARE_EVERY: Duration = Duration::from_secs(5);
/// With how many peers, chosen at random, a node compares each time.
const COMPARED_PEERS: usize = 4;
/// A message between nodes. A later version may add fields.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Message {
    changes: Vec<Change>,
    /// Identifies all changes that the sender knows. A receiver that knows others answers with all of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    digest: Option<String>,
}

/// The limits in force.
pub(super) struct LiveLimits {
    driver: Driver,
    cluster: Option<Cluster>,
    file: Option<File>,
    state: Mutex<State>,
    /// Locked while the file is written, so that the newest changes are written last.
    writing: Mutex<()>,
    traffic: Arc<Traffic>,
}

struct State {
    configured: Limits,
    changed: ChangedLimits,
}

impl LiveLimits {
    /// Adds the changes in `file` to the limits of `driver`, which must be those of `configured`.
    pub(super) fn new(
        driver: Driver,
        cluster: Option<Cluster>,
        configured: Limits,
        file: Option<File>,
        traffic: Arc<Traffic>,
    ) -> Self {
        let changed = file.as_ref().map(File::read).unwrap_or_default();
        let state = State { configured, changed };
        let (state, writing) = (Mutex::new(state), Mutex::default());
        let limits = Self { driver, cluster, file, state, writing, traffic };
        limits.enforce(&limits.state.lock());
        let set: Vec<String> = limits.changes().into_keys().collect();
        if !set.is_empty() {
            tracing::info!(
                limits = set.join(", "),
                "callers have set these limits, which replace those of the configuration"
            );
        }
        limits
    }

    /// Replaces the limits of the configuration. Returns the names of limits whose configuration has changed, but which
    /// stay as callers have set them.
    pub(super) fn configure(&self, configured: Limits) -> Vec<String> {
        let mut state = self.state.lock();
        let last = std::mem::replace(&mut state.configured, configured);
        self.enforce(&state);
        let set = state.changed.set_limits().map(|(change, _)| &change.name);
        set.filter(|name| last.find(name) != state.configured.find(name)).cloned().collect()
    }

    /// Sets a limit at this node and all peers. Returns whether the change is on disk.
    pub(super) fn set(&self, name: &str, members: &Map<String, Value>, by: Option<&str>) -> Result<bool, Refused> {
        self.change(by, |changed, author| changed.set(name, members, author))
    }

    /// Deletes a limit that a caller has set, at this node and all peers. Returns false if no caller had set it.
    pub(super) fn delete(&self, name: &str, by: Option<&str>) -> bool {
        self.change(by, |changed, author| changed.delete(name, author).ok_or(())).is_ok()
    }

    fn change<E>(
        &self,
        by: Option<&str>,
        make: impl FnOnce(&mut ChangedLimits, Author<'_>) -> Result<Change, E>,
    ) -> Result<bool, E> {
        let (node, now) = (self.driver.node().replica().node.clone(), self.driver.now().wall_millis());
        let change = {
            let mut state = self.state.lock();
            let change = make(&mut state.changed, Author { node: &node, by: by.unwrap_or(&node), now })?;
            self.enforce(&state);
            change
        };
        Ok(self.spread(change))
    }

    /// For each limit that callers have set, when and by whom it was set.
    pub(super) fn changes(&self) -> BTreeMap<String, ChangeView> {
        let view = |change: &Change| {
            let at = UNIX_EPOCH + Duration::from_millis(change.at);
            (change.name.clone(), ChangeView { at, by: change.by.clone() })
        };
        self.state.lock().changed.set_limits().map(|(change, _)| view(change)).collect()
    }

    fn enforce(&self, state: &State) {
        let limits = state.changed.applied_to(&state.configured);
        if *self.driver.limits() != limits {
            self.driver.set_limits(limits);
        }
        if let Some(cluster) = &self.cluster {
            // limits that callers have set are not compared, because they differ while a change is on its way
            cluster.set_definitions(definitions(&state.changed.unchanged(&state.configured)));
        }
    }

    /// Sends a change to the peers and writes it to disk. Returns whether it is on disk.
    fn spread(&self, change: Change) -> bool {
        let set = change.limit.as_deref().map_or_else(|| "deleted".to_owned(), for_the_log);
        tracing::info!(limit = change.name, set, by = change.by, "a caller has changed a limit");
        self.send(None, &Message { changes: vec![change], digest: None });
        self.write()
    }

    fn send(&self, to: Option<&ReplicaId>, message: &Message) {
        if let Some(cluster) = &self.cluster {
            let bytes = serde_json::to_vec(message).expect("strings and numbers have a JSON form");
            cluster.send_settings(to, bytes);
        }
    }

    /// Writes all changes to disk. Returns whether they are there.
    fn write(&self) -> bool {
        let Some(file) = &self.file else { return false };
        let _writing = self.writing.lock();
        let changes = self.state.lock().changed.all();
        let written = file.write(changes);
        if let Err(error) = &written {
            tracing::error!(%error, "limits that callers have set can't be written to data_dir; they are in force all the same");
        }
        written.is_ok()
    }

    /// Exchanges changes with the peers until stopped.
    pub(super) async fn run(self: Arc<Self>, mut heard: mpsc::Receiver<News>, mut stopped: watch::Receiver<bool>) {
        let mut compare = tokio::time::interval(COMPARE_EVERY);
        let exchanging = async {
            loop {
                tokio::select! {
                    Some(news) = heard.recv() => match news {
                        News::Up(peer) => self.tell_digest(&peer),
                        News::Message(peer, bytes) => {
                            let limits = self.clone();
                            let merging = tokio::task::spawn_blocking(move || limits.merge(&peer, &bytes));
                            if let Err(error) = merging.await {
                                tracing::error!(%error, "taking over a peer's limits failed");
                            }
                        }
                    },
                    _ = compare.tick() => self.some_peers().iter().for_each(|peer| self.tell_digest(peer)),
                }
            }
        };
        tokio::select! {
            () = exchanging => {}
            () = wait_for_shutdown(&mut stopped) => {}
        }
    }

    fn some_peers(&self) -> Vec<ReplicaId> {
        let members = self.cluster.iter().flat_map(Cluster::members);
        let up = members.filter(|member| member.state == MemberState::Alive).map(|member| member.replica);
        up.choose_multiple(&mut rand::rng(), COMPARED_PEERS)
    }

    fn tell_digest(&self, to: &ReplicaId) {
        let digest = Some(self.state.lock().changed.digest());
        self.send(Some(to), &Message { changes: Vec::new(), digest });
    }

    fn merge(&self, peer: &ReplicaId, bytes: &[u8]) {
        let Message { changes, digest } = match serde_json::from_slice(bytes) {
            Ok(message) => message,
            Err(error) => return self.traffic.refuse(peer, &error),
        };
        let mut news = Vec::new();
        let answer = {
            let mut state = self.state.lock();
            for change in changes {
                let name = change.name.clone();
                match state.changed.merge(change) {
                    Ok(true) => news.push(name),
                    Ok(false) => {}
                    Err(error) => self.traffic.refuse(peer, &error),
                }
            }
            if !news.is_empty() {
                self.enforce(&state);
            }
            digest.filter(|digest| *digest != state.changed.digest()).map(|_| state.changed.all())
        };
        if !news.is_empty() {
            tracing::info!(%peer, limits = news.join(", "), "took over limits that callers have changed");
            self.write();
        }
        if let Some(changes) = answer.filter(|changes| !changes.is_empty()) {
            self.send(Some(peer), &Message { changes, digest: None });
        }
    }
}

/// The settings of a limit, with only the number of its overrides. Their keys may be secrets.
fn for_the_log(limit: &str) -> String {
    let mut limit: Value = serde_json::from_str(limit).unwrap_or_default();
    if let Some(overrides) = limit.get_mut("override") {
        *overrides = overrides.as_array().map(Vec::len).into();
    }
    limit.to_string()
}
