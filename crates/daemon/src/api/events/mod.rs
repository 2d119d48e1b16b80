//! The tasks that find [events](crate::events) and send them. They block their thread at times, so it must serve no checks.

mod data;
mod find;
mod send;

use std::time::Duration;

pub use self::find::{UsageSaver, find};
pub use self::send::send;
use super::Api;
use crate::events::{EventQuery, EventReply, Id};
use crate::queries::{Freshness, Query};

/// So many ids fit into a query, each with a time.
const ASKED_AT_ONCE: usize = 256;
const ASK_EVERY: Duration = Duration::from_millis(100);

impl Api {
    /// The replies of the peers that respond.
    async fn ask_about_events(&self, query: EventQuery) -> Vec<EventReply> {
        self.queries.ask_peers(&Query::Events(query), Freshness::Patient).await.0
    }

    /// Tells the peers of the thresholds that an import has reached, so that they need not ask this node.
    pub(super) async fn tell_imported(&self, imported: &[(Id, u64)]) {
        for some in imported.chunks(ASKED_AT_ONCE) {
            self.ask_about_events(EventQuery::Imported(some.to_vec())).await;
        }
    }

    /// Waits until no peer is catching up. Such a peer needs this node to tell the old events from the new ones.
    pub(crate) async fn wait_for_new_peers(&self) {
        let is_idle = self.events.ledger().is_idle();
        let query = || EventQuery::Found(Vec::new());
        while !is_idle && self.ask_about_events(query()).await.iter().any(|reply| reply.is_catching_up) {
            tokio::time::sleep(ASK_EVERY).await;
        }
    }
}
