//! Keeps counts in Memcached, one value for each.
//!
//! The node reads a value, lets the core decide, and writes the value back with compare-and-swap. Each `server` has one
//! connection, and serves all waiting requests in one `round`. While a server fails, the node decides for its keys,
//! and tells it nothing afterwards.
//!
//! The crate `memcache` is no help here: its client for tokio has no TLS.

mod batch;
mod claims;
mod connection;
mod health;
mod job;
mod probe;
mod round;
mod server;
mod tls;

use std::sync::Arc;

use futures_util::future::join_all;
use ring::digest::{SHA256, digest};
use spillgate_config::MemcachedSection;
use spillgate_core::decision::{Check, CheckError, Decision};
use spillgate_core::internals::requests::SharedRequest;
use spillgate_core::internals::store::{StoreOp, StoreResult};
use spillgate_core::limit::Origin;
use spillgate_core::node::Attempt;
use spillgate_responses::MemcachedServer;
use tokio::sync::watch;

use self::job::Reply;
use self::server::{Server, Worker};
use crate::driver::{CentralStore, Driver, StoreDecisions, StoreFuture};
use crate::shutdown::wait_for_shutdown;

/// The servers of `[memcached]`.
pub struct Memcached {
    /// Clusters with different names share no counts.
    cluster: String,
    servers: Vec<Arc<Server>>,
}

/// The connections to the servers. They must [run](Self::run) while the node gets requests.
pub struct Workers(Vec<Worker>);

impl Workers {
    /// Serves requests, and reconnects, until stopped.
    pub async fn run(self, mut stopped: watch::Receiver<bool>) {
        let _tasks: tokio::task::JoinSet<()> = self.0.into_iter().map(Worker::run).collect();
        wait_for_shutdown(&mut stopped).await;
    }
}

/// The first half of SHA-256. It needs no secret, and clients still can't find keys that collide.
fn hash(text: &str) -> u128 {
    u128::from_be_bytes(*digest(&SHA256, text.as_bytes()).as_ref().first_chunk().expect("the digest has 32 bytes"))
}

/// A server's score for a key, in rendezvous hashing. This is the finalizer of splitmix64.
const fn score(server: u128, key: u128) -> u64 {
    let mut mixed = (server ^ key) as u64;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

impl Memcached {
    /// Gives the node of `driver` these servers. Tries once to connect, so that the first requests already go there.
    ///
    /// # Errors
    /// A file of `section` can't be used. The error names the file.
    pub async fn attach(
        driver: &Driver,
        cluster: &str,
        section: &MemcachedSection,
    ) -> anyhow::Result<(Arc<Self>, Workers)> {
        if let Some(files) = &section.tls {
            tls::check(files)?;
        }
        let workers =
            join_all(section.servers.iter().map(|address| Worker::connect(address, cluster, section, driver))).await;
        let memcached =
            Arc::new(Self { cluster: cluster.to_owned(), servers: workers.iter().map(Worker::server).collect() });
        driver.set_simple_store(memcached.clone());
        Ok((memcached, Workers(workers)))
    }

    /// The state of each server.
    #[must_use]
    pub fn view(&self) -> Vec<MemcachedServer> {
        self.servers.iter().map(|server| server.view()).collect()
    }

    /// The hash under which a count is stored, and its server. Both are the same at all nodes, in any order of servers.
    fn locate(&self, request: &SharedRequest) -> (u128, &Server) {
        let SharedRequest { rule, key, .. } = request;
        let is_inline = rule.origin() == Origin::Inline;
        // only the key can contain a space
        let name = hash(&format!("{} {} {is_inline} {} {key}", self.cluster, rule.limit(), rule.count_tag()));
        let server = self.servers.iter().max_by_key(|server| score(server.hash, name));
        (name, server.expect("the configuration has a server"))
    }

    /// Sends requests for one count, which are carried out all or none. A trial changes nothing. The result is `None`
    /// if the server fails.
    fn send(&self, requests: Vec<SharedRequest>, is_trial: bool) -> impl Future<Output = Option<Reply>> + use<> {
        let (name, server) = self.locate(&requests[0]);
        server.send(name, requests, is_trial)
    }

    async fn each(&self, driver: &Driver, checks: &[Check<'_>], attempts: &[Attempt]) -> Vec<Option<Decision>> {
        let limiter = driver.node().limiter();
        // the node reports an invalid check
        let request = |check| limiter.shared_request(check, StoreOp::Check, driver.now()).ok().flatten();
        let sent: Vec<_> = checks.iter().map(|check| Some(self.send(vec![request(check)?], false))).collect();

        let mut replies = Vec::with_capacity(sent.len());
        for reply in sent {
            replies.push(match reply {
                Some(reply) => reply.await,
                None => None,
            });
        }

        let conclude = |(reply, attempt): (Option<Reply>, &Attempt)| {
            let (request, StoreResult { decision, .. }) = reply?.keep().pop()?;
            limiter.note_shared(&request, &decision, *attempt, driver.now());
            Some(decision)
        };
        replies.into_iter().zip(attempts).map(conclude).collect()
    }

    async fn change(&self, driver: &Driver, check: &Check<'_>, op: StoreOp) -> Result<Option<StoreResult>, CheckError> {
        let node = driver.node();
        let Some(request) = node.limiter().shared_request(check, op, driver.now())? else { return Ok(None) };
        let reply = self.send(vec![request], false).await;
        let Some((request, result)) = reply.and_then(|reply| reply.keep().pop()) else { return Ok(None) };
        match op {
            StoreOp::Charge | StoreOp::ChargeDenied(_) => {
                node.limiter().note_shared(&request, &result.decision, Attempt::First, driver.now());
            }
            StoreOp::Reset => _ = node.reset(check.limit, check.key, driver.now())?,
            _ => {}
        }
        Ok(Some(result))
    }
}

impl CentralStore for Memcached {
    fn decide<'a>(
        &'a self,
        driver: &'a Driver,
        checks: &'a [Check<'a>],
        attempts: &'a [Attempt],
        all: bool,
    ) -> StoreFuture<'a, StoreDecisions> {
        Box::pin(async move {
            let decisions =
                if all { self.all(driver, checks, attempts).await? } else { self.each(driver, checks, attempts).await };
            driver.wake_after_decision();
            Ok(decisions)
        })
    }

    fn carry_out<'a>(
        &'a self,
        driver: &'a Driver,
        check: &'a Check<'a>,
        op: StoreOp,
    ) -> StoreFuture<'a, Result<Option<StoreResult>, CheckError>> {
        Box::pin(self.change(driver, check, op))
    }

    fn keeps(&self, driver: &Driver, check: &Check<'_>) -> bool {
        let limits = driver.limits();
        let is_metered = |name| limits.find(name).is_some_and(|limit| limit.rule().is_metered());
        check.limit.origin() == Origin::Inline || !is_metered(check.limit.name())
    }
}
