//! A receiver in virtual time.

use std::time::Duration;

use serde_json::Value;

use crate::events::failure::{Failure, FailureKind};
use crate::events::protocol::{Event, Id};

/// The timeout of a request.
pub const TIMEOUT: u64 = 15_000;

/// What the receiver does with a request.
#[derive(Clone, Copy, Debug)]
pub enum Behaviour {
    /// Responds after that time.
    Accept(u64),
    /// Handles the event, but its response is lost.
    Hang,
    Fail(FailureKind),
}

impl Behaviour {
    pub const fn pause(seconds: u64) -> Self {
        Self::Fail(FailureKind::RetryAfter(Duration::from_secs(seconds)))
    }
}

pub struct Request {
    pub time: u64,
    pub id: Id,
    pub r#type: String,
    pub data: Value,
    pub is_handled: bool,
}

impl Request {
    pub fn key(&self) -> &str {
        self.data["key"].as_str().unwrap()
    }

    /// The key, with the percentage or else the type.
    pub fn summary(&self) -> String {
        format!("{} {}", self.key(), self.data.get("percent").map_or_else(|| self.r#type.clone(), Value::to_string))
    }
}

pub struct Receiver {
    pub behaviour: Behaviour,
    /// What it does instead for the keys that begin with `odd`.
    pub exception: Option<Behaviour>,
    pub requests: Vec<Request>,
}

impl Receiver {
    pub const fn new() -> Self {
        Self { behaviour: Behaviour::Accept(0), exception: None, requests: Vec::new() }
    }

    /// Returns when the node gets its result.
    pub fn receive(&mut self, event: &Event, time: u64) -> (u64, Result<(), Failure>) {
        let data = serde_json::from_str::<Value>(&event.body).unwrap()["data"].take();
        let is_odd = data["key"].as_str().unwrap().starts_with("odd");
        let behaviour = if is_odd { self.exception.unwrap_or(self.behaviour) } else { self.behaviour };

        let is_handled = !matches!(behaviour, Behaviour::Fail(_));
        self.requests.push(Request { time, id: event.id, r#type: event.r#type.to_string(), data, is_handled });

        let failure = |kind| Err(Failure { cause: format!("{behaviour:?}"), kind });
        match behaviour {
            Behaviour::Accept(takes) => (time + takes, Ok(())),
            Behaviour::Hang => (time + TIMEOUT, failure(FailureKind::Rejected)),
            Behaviour::Fail(kind) => (time, failure(kind)),
        }
    }

    pub fn handled(&self) -> impl Iterator<Item = &Request> {
        self.requests.iter().filter(|request| request.is_handled)
    }

    /// The handled events, in their order.
    pub fn summary(&self) -> Vec<String> {
        self.handled().map(Request::summary).collect()
    }
}
