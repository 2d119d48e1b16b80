//! Requests that another endpoint decides. A node sends them over a stream and waits for the response for a limited
//! time.

use std::collections::BTreeMap;

use spillgate_core::time::Nanos;

use crate::observe::{Reason, Request, Verdict};
use crate::scenario::Endpoint;
use crate::world::{Message, World};

/// How long a node waits for the response: as long as gubernator's batches by default, and no longer than Redis clients
/// usually do.
pub(super) const CALL_TIMEOUT: Nanos = Nanos::from_millis(500);
/// The timer of a leaving node, which waits for the responses to its requests first. No request has this number.
pub(super) const LEAVE: u64 = 0;
/// About how many bytes a request and a response take, with framing but without the key.
const ASK_BYTES: usize = 64;
const RESPONSE_BYTES: usize = 48;

/// A message about a request that another endpoint decides.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    /// The receiver is asked to decide this request.
    Ask(Request),
    /// The request is decided.
    Response(Request, Verdict),
}

/// The requests of all nodes that wait for a response of another endpoint.
#[derive(Debug, Default)]
pub(super) struct Calls(BTreeMap<u64, Request>);

impl Calls {
    /// Asks `whom` to decide a request. Without a response, the request is denied after [`CALL_TIMEOUT`].
    pub fn ask(&mut self, world: &mut World<'_, Call>, whom: Endpoint, request: &Request) {
        let bytes = ASK_BYTES + world.scenario().keys.text(request.key).len();
        world.send(request.node, whom, Message::stream(bytes, Call::Ask(*request)));
        world.timer(request.node, CALL_TIMEOUT, request.id);
        self.0.insert(request.id, *request);
    }

    /// Sends a response back.
    pub fn reply(world: &mut World<'_, Call>, by: Endpoint, request: &Request, verdict: Verdict) {
        world.send(by, request.node, Message::stream(RESPONSE_BYTES, Call::Response(*request, verdict)));
    }

    /// Answers the client, unless the response came too late.
    pub fn answered(&mut self, world: &mut World<'_, Call>, request: &Request, verdict: Verdict) {
        if self.0.remove(&request.id).is_some() {
            world.decide(request, verdict);
        }
    }

    /// Denies a request that got no response in time, or ends the process of a leaving node.
    pub fn timer(&mut self, world: &mut World<'_, Call>, node: Endpoint, token: u64) {
        if token == LEAVE {
            world.end_leaving(node);
        } else if let Some(request) = self.0.remove(&token) {
            world.decide(&request, Verdict::denied(Reason::Unreachable));
        }
    }

    /// Forgets the requests of a node whose process has ended.
    pub fn drop_of(&mut self, node: Endpoint) {
        self.0.retain(|_, request| request.node != node);
    }
}
