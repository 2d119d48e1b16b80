//! Redis at the endpoint of the store: the model, and the faults that the scenario has for it.

use std::collections::VecDeque;

use spillgate_core::time::Nanos;
use spillgate_redis::{Call, Model};

use crate::cluster::WALL_AT_START;
use crate::scenario::{EventKind, RedisFault, Scenario};

/// Identifies a connection. It works until the next fault of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Connection {
    /// The number of faults before it.
    faults: usize,
}

/// All its times are wall-clock times.
#[derive(Debug)]
pub(in super::super) struct Server {
    pub model: Model,
    /// The faults that have yet to happen, the next one first.
    coming: VecDeque<(u64, RedisFault)>,
    faults: usize,
    /// The number of failovers so far. It stands for the address of the primary.
    primary: usize,
    down_until: u64,
}

impl Server {
    pub fn new(scenario: &Scenario) -> Self {
        let faults = scenario.events.iter().filter_map(|event| match event.what {
            EventKind::Redis(fault) => Some((WALL_AT_START + event.at.0, fault)),
            _ => None,
        });
        let coming: VecDeque<_> = faults.collect();
        let undoable_for = coming.iter().map(|(_, fault)| fault.loses).filter(|loses| *loses < Nanos::MAX).max();
        Self { model: Model::new(undoable_for.unwrap_or_default()), coming, faults: 0, primary: 0, down_until: 0 }
    }

    /// The primary that the Sentinels name. `None` while no server responds.
    pub fn primary(&mut self, now: u64) -> Option<usize> {
        while let Some((at, fault)) = self.coming.pop_front_if(|(at, _)| *at <= now) {
            match fault.loses {
                Nanos::MAX => self.model.lose_all(),
                loses => self.model.lose_since(at.saturating_sub(loses.0)),
            }
            self.faults += 1;
            self.primary += usize::from(fault.is_failover);
            self.down_until = self.down_until.max(at + fault.lasts.0);
        }
        (now >= self.down_until).then_some(self.primary)
    }

    /// A connection to the server at the address `primary`, if that one responds.
    pub fn connect(&mut self, primary: usize, now: u64) -> Option<Connection> {
        (self.primary(now) == Some(primary)).then_some(Connection { faults: self.faults })
    }

    pub fn is_open(&mut self, connection: Connection, now: u64) -> bool {
        self.primary(now).is_some() && connection.faults == self.faults
    }

    /// Runs a script, unless the connection has broken.
    pub fn run(&mut self, connection: Connection, call: &Call, now: u64) -> Option<Vec<String>> {
        self.is_open(connection, now).then(|| self.model.run(call, now).expect("no script fails"))
    }
}
