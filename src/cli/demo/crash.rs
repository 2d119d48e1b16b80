//! Kills a node under load, and starts it again. Meanwhile its requests go to another node, as behind a load balancer.

use super::load::{Load, Target};
use super::nodes::{Nodes, node_name};

/// The index of the node that is killed.
const VICTIM: usize = 1;
/// The index of the node that gets the victim's requests. It is also the seed from which the victim joins again.
const SURVIVOR: usize = 0;

/// The schedule of a crash, in seconds since the start of the load.
pub(super) struct Crash {
    kill_after: u64,
    restart_after: u64,
    is_joining: bool,
}

impl Crash {
    /// A crash in the middle third of a run of that many `seconds`.
    pub(super) const fn during(seconds: u64) -> Self {
        Self { kill_after: seconds / 3, restart_after: 2 * seconds / 3, is_joining: false }
    }

    /// Takes the step that is due after this `second`, and describes it for the table.
    pub(super) async fn after(
        &mut self,
        second: u64,
        nodes: &mut Nodes,
        load: &Load,
    ) -> anyhow::Result<Option<String>> {
        let victim = node_name(VICTIM);

        if second == self.kill_after {
            load.redirect(VICTIM, Target { node: SURVIVOR, address: nodes.addresses()[SURVIVOR] });
            nodes.kill(VICTIM).await?;
            let survivor = node_name(SURVIVOR);
            return Ok(Some(format!("{victim} is killed, and {survivor} gets its requests")));
        }

        if second == self.restart_after {
            nodes.restart(VICTIM).await?;
            self.is_joining = true;
            return Ok(Some(format!("{victim} is started again")));
        }

        if self.is_joining && nodes.is_ready(VICTIM).await {
            load.redirect(VICTIM, Target { node: VICTIM, address: nodes.addresses()[VICTIM] });
            self.is_joining = false;
            return Ok(Some(format!("{victim} is ready, and gets its requests back")));
        }

        Ok(None)
    }
}
