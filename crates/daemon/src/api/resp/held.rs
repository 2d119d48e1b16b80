//! The commands whose replies are held: checks that wait for Redis, a peer or tokens, changes of counts, and the checks
//! behind any of these.

use std::mem;
use std::sync::Arc;

use spillgate_core::decision::Decision;
use tokio::sync::watch;

use super::Resp;
use super::check::{self, Form};
use super::counts::BatchCounts;
use super::reply::Reply;
use crate::api::Api;
use crate::api::decide::FirstResult;
use crate::api::gate::Operation;
use crate::api::hold::Hold;
use crate::api::pipeline::{KeyUse, Pipeline, Size};
use crate::api::problem::Problem;
use crate::api::request::CheckRequest;
use crate::api::unavailable::unavailable;
use crate::driver::Held;

/// The most replies that one connection holds at once.
const REPLIES_MAX: usize = 1000;

/// A command whose reply is held.
#[derive(Debug)]
pub enum Command {
    Check(Waiting),
    /// A check that first gives this many tokens back.
    Refund(u64, Waiting),
    /// `SPILLGATE.CHARGE` with its limit, key and cost, and its options.
    Charge {
        args: [Vec<u8>; 3],
        options: Vec<Vec<u8>>,
        resp3: bool,
    },
}

/// A check whose reply is held.
#[derive(Debug)]
pub struct Waiting {
    /// What the command asks for.
    pub wanted: CheckRequest<'static>,
    /// The command.
    pub form: Form,
    /// `None` if the check has not begun.
    pub first: Option<FirstResult>,
    /// Whether the reply is written in RESP3.
    pub resp3: bool,
}

/// How long checks may still wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// As long as they have asked for.
    Open,
    /// As long as their limits require, because the client has closed its side.
    Ended,
    /// No longer, because the connection has broken.
    Broken,
}

/// The replies of one connection from the first held one on.
pub struct HeldReplies {
    resp: Arc<Resp>,
    pub pipeline: Pipeline<'static>,
    /// The replies that follow those of `pipeline`.
    pub later: Vec<u8>,
    /// The checks that go to Redis together, each with the place of its reply in `later`.
    group: Vec<(Waiting, usize)>,
    /// The length of these commands, and their keys.
    group_bytes: usize,
    group_uses: Vec<KeyUse>,
    /// Whether they follow commands in `pipeline` for their keys. Such checks would hold up the others of their group.
    group_follows: bool,
    phase: watch::Sender<Phase>,
}

impl HeldReplies {
    pub fn new(resp: Arc<Resp>) -> Self {
        Self {
            resp,
            pipeline: Pipeline::default(),
            later: Vec::new(),
            group: Vec::new(),
            group_bytes: 0,
            group_uses: Vec::new(),
            group_follows: false,
            phase: watch::Sender::new(Phase::Open),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.pipeline.is_empty() && self.group.is_empty()
    }

    /// Whether the next command must wait until replies have been taken.
    pub fn is_full(&self) -> bool {
        let more = Size { requests: self.group.len(), bytes: self.group_bytes + self.later.len() };
        self.pipeline.is_full(&self.resp.api, REPLIES_MAX, more)
    }

    pub fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    pub fn enter(&self, phase: Phase) {
        self.phase.send_modify(|now| *now = phase.max(*now));
    }

    /// Adds a command of that many `bytes`. Appends the replies that are ready to `output`.
    pub fn add(&mut self, command: Command, bytes: usize, output: &mut Vec<u8>) {
        let size = Size { requests: 1, bytes };
        match command {
            Command::Check(waiting) => {
                let key_use = KeyUse::of_check(&self.resp.api, &waiting.wanted);
                let follows = self.pipeline.has_key(key_use);
                if mem::replace(&mut self.group_follows, follows) != follows {
                    self.begin_group();
                }
                self.group_uses.push(key_use);
                self.group.push((waiting, self.later.len()));
                self.group_bytes += bytes;
                if !self.resp.api.driver.decides_alone() {
                    return;
                }
            }
            Command::Refund(tokens, waiting) => {
                self.begin_group();
                let uses = vec![KeyUse::alone(waiting.wanted.limit.as_ref().name(), &*waiting.wanted.key)];
                self.pipeline.push(uses, size, refund(Arc::clone(&self.resp), tokens, waiting, self.phase.subscribe()));
            }
            Command::Charge { args, options, resp3 } => {
                self.begin_group();
                let uses = vec![KeyUse::alone(&args[0], &args[1])];
                self.pipeline.push(uses, size, charge(Arc::clone(&self.resp), args, options, resp3));
            }
        }
        self.take(output);
    }

    /// Begins all commands that were added. Appends the replies that are ready to `output`.
    pub fn take(&mut self, output: &mut Vec<u8>) {
        self.begin_group();
        self.pipeline.take(output);
    }

    /// Moves `group` and `later` into the pipeline.
    fn begin_group(&mut self) {
        if !self.group.is_empty() {
            let group = mem::take(&mut self.group);
            let others = mem::take(&mut self.later);
            let uses = mem::take(&mut self.group_uses);
            let size = Size { requests: group.len(), bytes: mem::take(&mut self.group_bytes) + others.len() };
            self.pipeline.push(uses, size, checks(Arc::clone(&self.resp), group, others, self.phase.subscribe()));
        } else if !self.later.is_empty() {
            self.pipeline.push_responses(mem::take(&mut self.later));
        }
    }
}

/// Decides a group of checks. Returns the `others` replies with those of the checks in their places.
async fn checks(
    resp: Arc<Resp>,
    mut group: Vec<(Waiting, usize)>,
    others: Vec<u8>,
    phase: watch::Receiver<Phase>,
) -> Vec<u8> {
    let decided = decide(&resp.api, &mut group, phase).await;
    let mut output = Vec::new();
    let mut done = 0;
    for ((waiting, at), decided) in group.iter().zip(decided) {
        output.extend_from_slice(&others[done..*at]);
        done = *at;
        let start = output.len();
        check::write_reply(
            &resp.api,
            waiting.form,
            &waiting.wanted,
            &decided,
            &mut Reply::new(&mut output, waiting.resp3),
        );
        count_error(&resp, &output[start..]);
    }
    output.extend_from_slice(&others[done..]);
    output
}

async fn decide(
    api: &Api,
    group: &mut [(Waiting, usize)],
    phase: watch::Receiver<Phase>,
) -> Vec<Result<Decision, Problem>> {
    let mut decided = Vec::new();
    let mut open = Vec::new();
    let mut held = Vec::new();
    for (index, (Waiting { wanted, first, .. }, _)) in group.iter_mut().enumerate() {
        decided.push(match first.take().map_or_else(|| api.begin_check(wanted, Hold::default()), Ok) {
            Ok(FirstResult::Decided(decision)) => Some(Ok(decision)),
            Ok(FirstResult::Open(permit, decision)) => {
                open.push((index, permit));
                held.push(Held { check: wanted.check(), wait: wanted.wait, outcome: decision.map(Ok) });
                None
            }
            Err(problem) => Some(Err(problem)),
        });
    }

    if !held.is_empty() {
        tokio::select! {
            biased;
            () = api.finish_each(&mut held, reached(phase.clone(), Phase::Ended)) => {}
            () = reached(phase.clone(), Phase::Broken) => {}
        }
    }

    for ((index, _permit), held) in open.into_iter().zip(held) {
        decided[index] = held.outcome.map(|outcome| outcome.map_err(|e| api.problem(&e)));
    }
    // a check has no decision if its connection has broken
    decided.into_iter().map(|decided| decided.unwrap_or_else(|| Err(unavailable()))).collect()
}

async fn reached(mut phase: watch::Receiver<Phase>, wanted: Phase) {
    // the error means that the connection is gone
    let _ = phase.wait_for(|phase| *phase >= wanted).await;
}

async fn refund(resp: Arc<Resp>, tokens: u64, waiting: Waiting, phase: watch::Receiver<Phase>) -> Vec<u8> {
    let Err(problem) = give_back(&resp.api, &waiting.wanted, tokens).await else {
        return checks(resp, vec![(waiting, 0)], Vec::new(), phase).await;
    };
    let mut output = Vec::new();
    check::error(&problem, &mut Reply::new(&mut output, waiting.resp3));
    count_error(&resp, &output);
    output
}

async fn give_back(api: &Api, wanted: &CheckRequest<'_>, tokens: u64) -> Result<(), Problem> {
    api.admit(Operation::Change)?;
    api.driver.refund(wanted.limit.as_ref(), &wanted.key, tokens).await.map(drop).map_err(|error| api.problem(&error))
}

async fn charge(resp: Arc<Resp>, args: [Vec<u8>; 3], options: Vec<Vec<u8>>, resp3: bool) -> Vec<u8> {
    let args = args.each_ref().map(Vec::as_slice);
    let options = options.iter().map(Vec::as_slice).collect::<Vec<_>>();
    let mut output = Vec::new();
    check::charge(&resp.api, args, &options, &mut Reply::new(&mut output, resp3)).await;
    count_error(&resp, &output);
    output
}

fn count_error(resp: &Resp, reply: &[u8]) {
    if reply.starts_with(b"-") {
        resp.counts.add(&mut BatchCounts { errors: 1, ..BatchCounts::default() });
    }
}
