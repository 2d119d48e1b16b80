//! Finds the cluster through its seeds: resolves their names, and dials them repeatedly.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::connections::addresses::{can_send, is_isolated};
use crate::connections::mesh::Mesh;
use crate::connections::refusal::{DialFailure, Refusal};
use crate::roster::Roster;

/// The time between dials of seeds that aren't connected. Each address also has its own backoff.
const DIAL_INTERVAL: Duration = Duration::from_millis(500);
/// The time between name resolutions while no peer is up, or a seed's address doesn't respond. Otherwise
/// `RESOLVE_TOGETHER` applies, because the seeds then only heal a split that both sides have forgotten.
const RESOLVE_SEARCHING: Duration = Duration::from_secs(2);
const RESOLVE_TOGETHER: Duration = Duration::from_secs(30);
/// For how long name servers may still respond with the addresses of nodes that were replaced.
const CACHED_MAX: Duration = Duration::from_secs(60);
const LOOKUP: Duration = Duration::from_secs(5);
/// The most addresses of one seed. A name may stand for every pod of a service, and some of them are enough.
const ADDRESSES_MAX: usize = 32;

/// A node through which this node finds the cluster, as configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// `host:port`.
    pub name: String,
    /// Why the seed leads to no other node. `None` means that it does, or that this isn't known yet.
    pub unreached: Option<DialFailure>,
    /// Whether the seed has led to a peer since this node started.
    pub was_reached: bool,
}

/// What the seeds say about other nodes. Of several seeds, the greatest value counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SeedReach {
    /// The seeds name no other node.
    None,
    /// All other nodes that the seeds name are connected.
    Connected,
    /// All seeds have responded, but one of them is of another cluster, or refuses this node.
    Refusing,
    /// A seed names a node that hasn't responded, has no address, or is a virtual address that has led to no peer.
    Missing,
}

/// How the addresses of all seeds have responded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeedResponses {
    /// How many addresses lead to a peer, or to this node itself.
    pub responding: usize,
    /// The addresses at which no node responds, and the seeds that have no address.
    pub silent: Vec<String>,
    /// The addresses at which a node refuses this one, each with the reason.
    pub refusing: Vec<String>,
}

/// The last resolution of each seed.
#[derive(Default)]
pub(crate) struct SeedAddresses {
    outcomes: Mutex<HashMap<String, Outcome>>,
    /// When each seed last led to a peer.
    reached: Mutex<HashMap<String, Instant>>,
}

type Outcome = Result<Vec<SocketAddr>, String>;

impl SeedAddresses {
    /// The addresses of all seeds, as last resolved.
    pub(crate) fn addresses(&self) -> BTreeSet<SocketAddr> {
        self.outcomes.lock().values().flatten().flatten().copied().collect()
    }

    /// Returns whether a seed leads to another node. One address that does is enough.
    pub(crate) fn seed(&self, name: &str, mesh: &Mesh) -> Seed {
        let unreached = match self.outcomes.lock().get(name) {
            None => None,
            Some(Err(error)) => Some(DialFailure::Silent(error.clone())),
            Some(Ok(addresses)) => {
                let have_all_failed = addresses.iter().all(|address| mesh.unreached(*address).is_some());
                let failures = of_family(addresses, mesh.hello.address).filter_map(|address| mesh.unreached(address));
                // the name may also stand for this node, so any other reason is preferred
                failures.max_by_key(|failure| *failure != DialFailure::Myself).filter(|_| have_all_failed)
            }
        };

        let reached = self.reached.lock().get(name).copied();
        let is_name = name.parse::<SocketAddr>().is_err();
        let is_recent = is_name && reached.is_some_and(|at| at.elapsed() < CACHED_MAX);
        let is_cached = matches!(unreached, Some(DialFailure::Silent(_))) && is_recent && mesh.peers_up() > 0;
        Seed {
            name: name.to_owned(),
            unreached: if is_cached { None } else { unreached },
            was_reached: reached.is_some(),
        }
    }

    /// Returns what one seed says about other nodes.
    pub(crate) fn others(&self, name: &str, mesh: &Mesh) -> SeedReach {
        let Some(Ok(addresses)) = self.outcomes.lock().get(name).cloned() else { return SeedReach::Missing };
        let each = of_family(&addresses, mesh.hello.address).map(|address| other_at(address, mesh));
        each.max().unwrap_or(SeedReach::Missing)
    }

    /// Returns how the `seeds` have responded. An address counts once, even if several seeds have it.
    pub(crate) fn responses(&self, seeds: &[String], mesh: &Mesh) -> SeedResponses {
        let mut responses = SeedResponses::default();
        let mut addresses = BTreeSet::new();
        for seed in seeds {
            match self.outcomes.lock().get(seed) {
                Some(Ok(found)) => addresses.extend(of_family(found, mesh.hello.address)),
                _ => responses.silent.push(seed.clone()),
            }
        }

        for address in addresses {
            match (other_at(address, mesh), mesh.unreached(address)) {
                (SeedReach::Missing, Some(DialFailure::Virtual)) => responses.responding += 1,
                (SeedReach::Missing, _) => responses.silent.push(address.to_string()),
                (SeedReach::Refusing, Some(DialFailure::Refused(why))) => {
                    responses.refusing.push(format!("{address} ({why})"));
                }
                _ => responses.responding += 1,
            }
        }
        responses
    }
}

/// Returns the addresses of the same family as `own`, or all if there are none. A name with addresses of both families
/// stands for each node twice.
fn of_family(addresses: &[SocketAddr], own: SocketAddr) -> impl Iterator<Item = SocketAddr> {
    let is_alike = move |address: &SocketAddr| address.is_ipv4() == own.is_ipv4();
    let has_alike = addresses.iter().any(is_alike);
    addresses.iter().copied().filter(move |address| !has_alike || is_alike(address))
}

fn other_at(address: SocketAddr, mesh: &Mesh) -> SeedReach {
    let is_connected = |advertised| mesh.registry.session_at(advertised).is_some();
    match mesh.unreached(address) {
        Some(DialFailure::Myself) => SeedReach::None,
        Some(DialFailure::Virtual) if mesh.peers_up() > 0 => SeedReach::Connected,
        _ if is_connected(address) || mesh.dials.advertised_at(address).is_some_and(is_connected) => {
            SeedReach::Connected
        }
        Some(DialFailure::Refused(_)) => SeedReach::Refusing,
        _ => SeedReach::Missing,
    }
}

/// Resolves and dials one seed until the task is aborted. Subtracts one from `untried` when the first dials have ended.
pub(crate) async fn follow(
    seed: String,
    mesh: Arc<Mesh>,
    roster: Arc<Mutex<Roster>>,
    untried: Arc<AtomicUsize>,
    resolved: Arc<SeedAddresses>,
) {
    let mut addresses = Vec::new();
    let mut tried = false;
    let mut resolved_at: Option<Instant> = None;
    let mut logged = None;

    loop {
        let alone = roster.lock().is_alone();
        let is_searching = alone || resolved.others(&seed, &mesh) == SeedReach::Missing;
        let pace = if is_searching { RESOLVE_SEARCHING } else { RESOLVE_TOGETHER };
        if resolved_at.is_none_or(|at| at.elapsed() >= pace) {
            let outcome = resolve(&seed).await.and_then(|all| dialable(&all, mesh.local));
            resolved_at = Some(Instant::now());
            log_change(&seed, &outcome, &mut logged);
            resolved.outcomes.lock().insert(seed.clone(), outcome.clone());
            // if the name server is unavailable for a moment, the old addresses stay in use
            addresses = outcome.unwrap_or(addresses);
        }

        // A seed that starts again may have no seed but itself. It must be dialed before it begins alone.
        for address in &addresses {
            if other_at(*address, &mesh) != SeedReach::Connected {
                mesh.dial(*address, None);
            } else {
                resolved.reached.lock().insert(seed.clone(), Instant::now());
            }
        }

        if !tried {
            mesh.dials.ended(&addresses).await;
            untried.fetch_sub(1, Relaxed);
            tried = true;
        }
        sleep(DIAL_INTERVAL).await;
    }
}

/// The addresses to which a socket at `local` can send. Fails if there are only others.
fn dialable(all: &[SocketAddr], local: SocketAddr) -> Outcome {
    let (dialable, others): (Vec<_>, Vec<_>) = all.iter().partition(|address| can_send(local, **address));
    match others.first() {
        Some(&target) if dialable.is_empty() => Err(Refusal::Listen { local, target }.to_string()),
        _ => Ok(dialable),
    }
}

/// The addresses of all seeds, for choosing a route to them. Those of names come last, and have no loopback address:
/// Debian gives a machine's own name the address 127.0.1.1. A literal address counts even if it is isolated, as
/// the node's own address in a VPN can be.
pub(crate) async fn route_targets(seeds: &[String]) -> Vec<SocketAddr> {
    let literal = seeds.iter().filter_map(|seed| seed.parse().ok());
    let lookups: JoinSet<_> = seeds.iter().cloned().map(|seed| async move { resolve(&seed).await }).collect();

    let resolved = BTreeSet::from_iter(lookups.join_all().await.into_iter().flatten().flatten());
    literal
        .chain(resolved.into_iter().filter(|address| !address.ip().is_loopback() && !is_isolated(*address)))
        .collect()
}

async fn resolve(seed: &str) -> Outcome {
    let found = timeout(LOOKUP, lookup_host(seed)).await.map_err(|_| format!("no answer in {LOOKUP:?}"))?;
    let mut addresses: Vec<_> = found.map_err(|error| error.to_string())?.collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses.truncate(ADDRESSES_MAX);
    if addresses.is_empty() { Err("the name has no address".into()) } else { Ok(addresses) }
}

/// Logs the outcome if it differs from the last one.
fn log_change(seed: &str, outcome: &Outcome, logged: &mut Option<Outcome>) {
    if logged.as_ref() == Some(outcome) {
        return;
    }
    match outcome {
        Ok(addresses) => tracing::info!(seed, ?addresses, "seed resolved"),
        Err(error) => tracing::warn!(seed, error, "seed cannot be resolved or dialed; trying repeatedly"),
    }
    *logged = Some(outcome.clone());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn addresses_and_names_resolve_and_nonsense_is_an_error() {
        assert_eq!(resolve("127.0.0.1:8471").await.unwrap(), vec!["127.0.0.1:8471".parse().unwrap()]);
        assert!(resolve("localhost:8471").await.unwrap().iter().all(|address| address.ip().is_loopback()));
        for nonsense in ["no-port", "", "name.invalid.:8471", "127.0.0.1:99999"] {
            assert!(resolve(nonsense).await.is_err(), "{nonsense}");
        }
    }

    #[test]
    fn seed_addresses_of_the_nodes_own_ip_family_are_preferred() {
        let (four, six): (SocketAddr, SocketAddr) = ("127.0.0.1:1".parse().unwrap(), "[::1]:1".parse().unwrap());
        assert_eq!(of_family(&[four, six], four).collect::<Vec<_>>(), [four]);
        assert_eq!(of_family(&[four, six], six).collect::<Vec<_>>(), [six]);
        assert_eq!(of_family(&[six], four).collect::<Vec<_>>(), [six]);
    }

    #[test]
    fn the_last_logged_dns_result_is_remembered() {
        let (good, bad) = (Ok(vec!["127.0.0.1:1".parse().unwrap()]), Err("no such name".to_owned()));
        let mut logged = None;
        for outcome in [&good, &good, &bad, &bad, &good] {
            log_change("seed:1", outcome, &mut logged);
            assert_eq!(logged.as_ref(), Some(outcome));
        }
    }
}
