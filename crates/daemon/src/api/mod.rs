//! The HTTP API and the Redis protocol: reads requests, asks the driver for decisions, and writes responses.

mod decide;
mod envoy;
mod framework_stores;
mod gate;
mod hold;
mod http;
mod limit_kind;
mod limit_names;
mod network_bans;
mod pipeline;
mod problem;
mod render;
mod request;
mod resp;
mod secret_lists;
mod server;
mod unavailable;
mod warnings;

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::control::Control;
use crate::driver::Driver;
use crate::events::Events;
use crate::journal::{Journal, Keeper};
use crate::queries::Queries;
use crate::secret_keys::SecretKeys;

pub use self::http::{Http, Reader, limit_definitions};
pub use self::resp::{Resp, RespCounts};
pub use self::server::access::{Access, AccessError, AccessSettings};
pub use self::server::listen::{
    CONNECTIONS_MAX, Protocol, Remote, bind_tcp, bind_unix, raise_file_limit, serve_tcp, serve_unix,
};
pub use self::server::timeouts::Timeouts;
pub use self::server::tls::{Tls, TlsError, TlsFiles, WithTls};
pub use self::server::token::{TokenError, read_for_network as read_network_tokens, read_text as read_token};
pub(crate) use self::warnings::unsent_names;

/// What all request handlers share.
pub struct Api {
    /// Decides checks.
    pub(crate) driver: Driver,
    /// Does everything else.
    pub(crate) control: Arc<dyn Control>,
    /// Who may do what.
    pub(crate) access: Arc<Access>,
    /// Which keys must not be shown.
    pub(crate) secret_keys: SecretKeys,
    /// What this node remembers for its operator.
    journal: Arc<Journal>,
    /// Adds requests to the journal.
    pub(crate) keeper: Keeper,
    /// Asks the journals of all nodes.
    pub(crate) queries: Arc<Queries>,
    /// What this node tells its webhooks.
    pub(crate) events: Arc<Events>,
    /// Permits to wait for Redis, or for a peer to book a lease. Without a free permit, the node responds at once.
    hold_permits: Arc<Semaphore>,
}

impl Api {
    /// An API that lets `held_max` requests wait for Redis or for a peer. See [`HELD_MAX`].
    pub fn new(
        driver: Driver,
        control: Arc<dyn Control>,
        access: Arc<Access>,
        journal: Arc<Journal>,
        events: Arc<Events>,
        held_max: usize,
    ) -> Arc<Self> {
        let secret_keys = SecretKeys::new(driver.clone(), control.clone());
        let keeper = Keeper::new(driver.clone(), journal.clone(), secret_keys.clone());
        let queries = Arc::new(Queries::new(control.clone(), keeper.clone(), events.clone()));
        let hold_permits = Arc::new(Semaphore::new(held_max));

        Arc::new(Self { driver, control, access, secret_keys, journal, keeper, queries, events, hold_permits })
    }
}

/// How many requests may wait for Redis, or for a peer to book a lease. Requests that wait for tokens have bounds of their own, see
/// [`crate::driver::WAITING_MAX`].
pub const HELD_MAX: usize = 4096;
