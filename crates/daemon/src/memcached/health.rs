//! What is known to be wrong with a server.

use std::time::{Duration, Instant};

use spillgate_responses::{MemcachedServer, ServerState};

/// An error is shown for so long. No other error about a key is logged meanwhile.
const ERROR_SHOWN: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Health {
    server: String,
    is_up: bool,
    /// Why the last connection has failed, and when. It is kept, so that a connection that breaks again and again shows.
    connection_error: Option<(String, Instant)>,
    key_error: Option<(String, Instant)>,
    /// What the last probe has found.
    flaw: Option<String>,
    name_warning: Option<String>,
}

fn recent(error: Option<&(String, Instant)>) -> Option<&String> {
    error.filter(|(_, at)| at.elapsed() < ERROR_SHOWN).map(|(text, _)| text)
}

impl Health {
    pub fn new(server: &str) -> Self {
        Self { server: server.to_owned(), ..Self::default() }
    }

    /// The server's state, without its statistics.
    pub fn view(&self) -> MemcachedServer {
        let failure = recent(self.key_error.as_ref()).or(self.flaw.as_ref());
        MemcachedServer {
            address: self.server.clone(),
            state: if self.is_up { ServerState::Up } else { ServerState::Down },
            failing: !self.is_up || failure.is_some(),
            last_error: failure.or(recent(self.connection_error.as_ref())).cloned(),
            warning: self.name_warning.clone(),
            ..MemcachedServer::default()
        }
    }

    pub fn note_down(&mut self, error: String) {
        if self.is_up || recent(self.connection_error.as_ref()) != Some(&error) {
            tracing::warn!(server = self.server, error, "Memcached fails: the node decides for its keys");
        }

        self.is_up = false;
        self.connection_error = Some((error, Instant::now()));
        self.key_error = None;
        self.flaw = None;
    }

    pub fn note_up(&mut self, name_warning: Option<String>) {
        tracing::info!(server = self.server, "Memcached answers");
        if let Some(error) = &name_warning {
            tracing::warn!(server = self.server, error, "Memcached may not share the counts");
        }

        self.is_up = true;
        self.name_warning = name_warning;
    }

    pub fn note_probe(&mut self, flaw: Option<String>) {
        if let Some(error) = &flaw
            && self.flaw.is_none()
        {
            tracing::warn!(server = self.server, error, "Memcached does not share all counts");
        }
        self.flaw = flaw;
    }

    /// Each failure renews the time of the error, so that an alert sees no gap.
    pub fn note_key_error(&mut self, error: String) {
        if recent(self.key_error.as_ref()).is_none() {
            tracing::warn!(server = self.server, error, "Memcached fails for a key: the node decides");
        }
        self.key_error = Some((error, Instant::now()));
    }
}
