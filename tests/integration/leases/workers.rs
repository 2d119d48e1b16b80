//! Fifty workers share three tokens on five nodes, while workers vanish and nodes are killed.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;
use spillgate::cli::client::Client;
use spillgate_harness::daemon::{Daemon, meet, start_cluster, until};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{path, take};

const LIMIT: &str = "[[limit]]\nname = 'jobs'\nconcurrency = 3\naccuracy = 'strict'\nlease_ttl = '2s'\n";
const TTL: Duration = Duration::from_secs(2);
const NODES: usize = 5;

/// The time for which a worker has held a lease, by its own clock.
#[derive(Clone, Copy, Debug)]
struct Job {
    node: usize,
    asked: Instant,
    from: Instant,
    to: Instant,
    /// Whether another node has renewed the lease, and so has heard of it.
    is_known: bool,
}

#[derive(Default)]
struct Shop {
    /// A node that is down has no client.
    clients: Mutex<[Option<Arc<Client>>; NODES]>,
    jobs: Mutex<Vec<Job>>,
    /// Whether the next worker is to vanish with its lease.
    kills_worker: AtomicBool,
    is_closed: AtomicBool,
}

impl Shop {
    fn client(&self, node: usize) -> Option<Arc<Client>> {
        self.clients.lock().unwrap()[node % NODES].clone()
    }

    fn set(&self, node: usize, daemon: Option<&Daemon>) {
        self.clients.lock().unwrap()[node] = daemon.map(|daemon| Arc::new(daemon.client()));
    }

    async fn work(&self, node: usize) -> Option<()> {
        let (asked, body) = (Instant::now(), json!({"limit": "jobs", "key": "k", "wait_ms": 1000}));
        let lease = self.client(node)?.post("/v1/leases", &body, TTL).await.ok()?;
        let from = Instant::now();
        lease.get("lease")?;
        let renew = async { self.client(node + 1)?.post(&path(&lease, "/renew"), &json!({}), TTL).await.ok() };
        let (renewed, ()) = tokio::join!(renew, sleep(Duration::from_millis(20)));
        // a worker that vanishes may go on working for as long as its lease lasts
        let vanishes = self.kills_worker.swap(false, Relaxed);
        let to = if vanishes { asked + TTL } else { Instant::now().min(asked + TTL) };
        self.jobs.lock().unwrap().push(Job { node, asked, from, to, is_known: renewed.is_some() });
        for client in (node..node + 2).filter(|_| !vanishes).filter_map(|node| self.client(node)) {
            let _ = client.delete(&path(&lease, "")).await;
        }
        Some(())
    }

    /// Waits until a worker of this node has done another job.
    async fn served(&self, node: usize) {
        let done = || self.jobs.lock().unwrap().iter().filter(|job| job.node == node).count();
        let before = done();
        until("the node's workers are served", async || done() > before).await;
    }
}

#[tokio::test]
async fn no_more_than_the_concurrency_is_held_while_workers_and_nodes_are_killed() {
    let (mut daemons, shop) = (start_cluster(NODES, LIMIT).await, Arc::new(Shop::default()));
    let seeds: Vec<String> = daemons.iter().map(|daemon| daemon.cluster.unwrap().to_string()).collect();
    daemons.iter().enumerate().for_each(|(node, daemon)| shop.set(node, Some(daemon)));

    let mut workers = JoinSet::new();
    for (worker, shop) in std::iter::repeat_n(Arc::clone(&shop), 50).enumerate() {
        workers.spawn(async move {
            while !shop.is_closed.load(Relaxed) {
                if shop.work(worker % NODES).await.is_none() {
                    sleep(Duration::from_millis(20)).await;
                }
            }
        });
    }

    let mut kills = Vec::new();
    for node in 0..NODES {
        shop.kills_worker.store(node % 2 == 0, Relaxed);
        shop.served(node).await;
        shop.set(node, None);
        let mut daemon = daemons.remove(node);
        let before = Instant::now();
        daemon.kill().await;
        kills.push((node, before, Instant::now()));
        (daemon.setup.seeds, daemon.setup.cluster) = (seeds.clone(), "join_timeout = '60s'".to_owned());
        daemons.insert(node, daemon.restart().await);
        meet(&daemons).await;
        shop.set(node, Some(&daemons[node]));
        shop.served(node).await;
    }

    shop.is_closed.store(true, Relaxed);
    workers.join_all().await;
    for daemon in &daemons {
        let listed = daemon.get("/v1/leases").await;
        assert!(listed["leases"].as_array().unwrap().iter().all(|lease| lease["expires_in_ms"].as_u64() <= Some(2000)));
    }
    let all = take(&daemons[0], json!({"limit": "jobs", "key": "k", "cost": 3, "wait_ms": 25_000})).await;
    assert_eq!(all["allowed"], true, "{all}");

    let mut jobs = std::mem::take(&mut *shop.jobs.lock().unwrap());
    let is_killed = |job: &Job| {
        kills.iter().any(|(node, from, to)| *node == job.node && job.asked < *to && *from < job.asked + TTL)
    };
    jobs.retain(|job| job.is_known || !is_killed(job));
    let at_once = |job: &Job| jobs.iter().filter(|other| other.from <= job.from && job.from < other.to).count();
    let most = jobs.iter().map(at_once).max().unwrap();
    eprintln!("{} jobs, at most {most} at once", jobs.len());
    assert!(jobs.len() >= NODES && most <= 3, "{most} at once in {} jobs", jobs.len());
}
