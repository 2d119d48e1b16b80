//! The central store of a node, if it has one: Redis or Memcached.

use std::net::SocketAddr;
use std::sync::Arc;

use spillgate_config::{CLUSTER_NAME_DEFAULT, Config, JOIN_TIMEOUT_DEFAULT, RedisMode};
use spillgate_core::internals::store::When;
use spillgate_responses::{Redis, ServerState};
use tokio::sync::watch;

use crate::control::DeciderView;
use crate::driver::Driver;
use crate::memcached::{Memcached, Workers};
use crate::redis::{self, Central};

/// Where a node keeps its counts, besides in its own table.
#[derive(Clone)]
pub(super) enum Store {
    None,
    Redis(Central, RedisMode),
    Memcached(Arc<Memcached>),
}

/// The work that a [`Store`] needs while the node runs.
pub(super) enum StoreTask {
    Redis(Central),
    Memcached(Workers),
}

impl StoreTask {
    pub async fn run(self, driver: Driver, stopped: watch::Receiver<bool>) {
        let connecting = async {
            match self {
                Self::Redis(redis) => redis.run(driver.clone(), stopped).await,
                Self::Memcached(workers) => workers.run(stopped).await,
            }
        };
        tokio::select! {
            () = connecting => {}
            () = driver.run_settlements() => {}
        }
    }
}

impl Store {
    /// Gives the node of `driver` the store that `config` names.
    pub async fn attach(
        config: &Config,
        advertised: Option<SocketAddr>,
        driver: &Driver,
    ) -> anyhow::Result<(Self, Option<StoreTask>)> {
        let cluster = config.cluster.as_ref();
        let name = cluster.map_or(CLUSTER_NAME_DEFAULT, |c| c.name.as_str());
        if let Some(section) = &config.memcached {
            let (memcached, workers) = Memcached::attach(driver, name, section).await?;
            return Ok((Self::Memcached(memcached), Some(StoreTask::Memcached(workers))));
        }
        let Some(section) = &config.redis else { return Ok((Self::None, None)) };
        let own = advertised.map(|a| a.to_string());
        let others = cluster.is_some_and(|c| c.seeds.iter().any(|seed| Some(seed) != own.as_ref()));
        let when = match section.mode {
            RedisMode::Always => {
                When::Always { join_timeout: cluster.map_or(JOIN_TIMEOUT_DEFAULT, |c| c.join_timeout) }
            }
            RedisMode::Fallback => When::CutOff { min_peers: section.min_peers, expected: others },
        };
        let redis = Central::attach(driver, name.to_owned(), section, when)?;
        Ok((Self::Redis(redis.clone(), section.mode), Some(StoreTask::Redis(redis))))
    }

    pub fn redis(&self, driver: &Driver) -> Option<redis::View> {
        if let Self::Redis(redis, _) = self { Some(redis.view(driver)) } else { None }
    }

    pub fn decider(&self, driver: &Driver) -> DeciderView {
        match self {
            Self::None => DeciderView::LOCAL,
            Self::Memcached(memcached) => {
                let servers = memcached.view();
                let mode = if servers.iter().all(|server| !server.failing) { "memcached" } else { "degraded" };
                DeciderView { mode, store: None, memcached: servers }
            }
            Self::Redis(redis, when) => {
                let view = redis.view(driver);
                let store = Redis {
                    mode: when.as_str().to_owned(),
                    address: view.address,
                    state: if view.is_up { ServerState::Up } else { ServerState::Down },
                    cluster: view.is_cluster,
                    shares: view.shares,
                    switched_over: view.switches.to_store,
                    switched_back: view.switches.to_nodes,
                    last_error: view.last_error,
                    request_error: view.request_error,
                    waits_longer: view.waits_longer,
                };
                DeciderView { mode: view.mode.as_str(), store: Some(store), memcached: Vec::new() }
            }
        }
    }
}
