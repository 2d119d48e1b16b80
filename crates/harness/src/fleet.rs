//! Nodes with data directories and one fake wall clock, which can be started again with another program.

use std::path::Path;
use std::sync::Arc;

use tempfile::TempDir;

use crate::daemon::{Daemon, Setup, meet};
use crate::data_dir::data_dir;
use crate::nodes::behind;
use crate::relay::Relay;
use crate::world::World;

pub struct Fleet {
    pub daemons: Vec<Daemon>,
    pub world: World,
    /// Keeps a node's address the same, although each of its runs asks for a free port.
    relay: Relay,
}

impl Fleet {
    /// Starts the cluster `released` when the wall clock shows `time`. With only one name, it starts a single node.
    pub async fn start(directory: TempDir, names: &[&str], limits: &str, program: &Path, time: &str) -> Self {
        Self::start_late(directory, names, limits, program, time, None).await
    }

    /// Like [`Self::start`], but the node `late` starts only when those before it are ready.
    pub async fn start_late(
        directory: TempDir,
        names: &[&str],
        limits: &str,
        program: &Path,
        time: &str,
        late: Option<&str>,
    ) -> Self {
        let mut fleet = Self { daemons: Vec::new(), world: World::new(), relay: Relay::new(0) };
        fleet.world.set_time(time);
        let setups = match names {
            [name] => vec![Setup { name: (*name).to_owned(), ..Setup::single(limits) }],
            _ => behind(&mut fleet.relay, &directory, names, limits).await,
        };
        let directory = Arc::new(directory);
        for setup in setups {
            if late == Some(&setup.name) {
                meet(&fleet.daemons).await;
            }
            let node = format!("data_dir = {:?}", data_dir(&directory, &setup.name));
            let setup = fleet.world.of(Setup { node, cluster_name: "released".to_owned(), ..setup });
            fleet.daemons.push(fleet.launch(&directory, setup, program).await);
        }
        meet(&fleet.daemons).await;
        fleet
    }

    async fn launch(&self, directory: &Arc<TempDir>, setup: Setup, program: &Path) -> Daemon {
        let daemon = Daemon::start(directory, Setup { program: program.to_owned(), ..setup }).await;
        if let Some(own) = daemon.cluster {
            self.relay.place(&daemon.name, own);
        }
        daemon
    }

    /// Starts nodes that have ended, and waits until all nodes are ready.
    pub async fn start_again(&mut self, nodes: impl IntoIterator<Item = usize>, program: &Path) {
        for node in nodes {
            let ended = &self.daemons[node];
            self.daemons[node] = self.launch(&ended.directory, ended.setup.clone(), program).await;
        }
        meet(&self.daemons).await;
    }

    /// Stops all nodes before it starts any, so that they have nothing but their files.
    pub async fn restart_all(&mut self, program: &Path) {
        for daemon in &mut self.daemons {
            daemon.stop().await;
        }
        self.start_again(0..self.daemons.len(), program).await;
    }
}
