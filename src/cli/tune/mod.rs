//! `spillgate tune`: records the requests of a limit at all nodes, and gives them to the analysis of `replay`.
//!
//! `collection` joins what the nodes return. `traffic` puts that into the order of time, under the `rules` of the limit or
//! of a trial. `notes` says what the recording lacks.

mod args;
mod collection;
mod notes;
mod rules;
mod save;
mod traffic;

use std::time::Duration;

use hyper::Method;
use serde_json::json;
use spillgate_core::time::Nanos;
use spillgate_recording::Outcome;
use spillgate_responses::Recording;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until};

pub use self::args::TuneArgs;
use self::collection::{BOUNDS, Collection};
use self::rules::Rules;
use super::Exit;
use super::client::{Client, ClientError};
use super::replay::{self, Results, TrialResults};

const POLL_EVERY: Duration = Duration::from_millis(250);
/// A node waits for its peers for less than this.
const POLL_AWAITED_AFTER_SIGNAL: Duration = Duration::from_secs(4);

/// Records, and prints and writes the results.
pub(super) fn run(args: &TuneArgs) -> anyhow::Result<Exit> {
    args.save.as_deref().map(save::require_writable).transpose()?;

    args.client.ask(async |client, output| {
        let mut signals = Signals::new()?;
        let mut session = Session::begin(args, client).await?;
        session.record(&mut signals).await?;
        session.report(output.to)
    })
}

/// The signals that end a recording.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
    has_arrived: bool,
}

impl Signals {
    fn new() -> std::io::Result<Self> {
        let interrupt = signal(SignalKind::interrupt())?;
        Ok(Self { interrupt, terminate: signal(SignalKind::terminate())?, has_arrived: false })
    }

    /// Returns as soon as any has arrived.
    async fn wait(&mut self) {
        if !self.has_arrived {
            tokio::select! {
                _ = self.interrupt.recv() => {}
                _ = self.terminate.recv() => {}
            }
            self.has_arrived = true;
        }
    }
}

/// A recording, as the command sees it.
struct Session<'a> {
    args: &'a TuneArgs,
    client: &'a Client,
    id: u64,
    rules: Rules<'a>,
    collection: Collection,
    /// When the first poll has ended, and when the latest that has succeeded has begun.
    begun: Instant,
    ended: Instant,
    /// Why the latest poll has failed.
    failure: Option<String>,
}

async fn poll(client: &Client, id: u64, limit: &str, halvings: u32, last: bool) -> Result<Recording, ClientError> {
    let body = json!({"id": id, "limit": limit, "halvings": halvings, "last": last});
    client.ask(Method::POST, "/v1/recordings", body.to_string().into(), Duration::ZERO).await
}

impl<'a> Session<'a> {
    async fn begin(args: &'a TuneArgs, client: &'a Client) -> anyhow::Result<Self> {
        let id = rand::random();
        let first = poll(client, id, &args.limit, 0, false).await?;
        let prepared = Rules::new(args, &first);
        let rules = match prepared.and_then(|rules| replay::make_directory(args.out.as_deref()).map(|()| rules)) {
            Ok(rules) => rules,
            Err(error) => {
                // otherwise a few typos would take all the nodes' recordings for some seconds
                _ = poll(client, id, &args.limit, 0, true).await;
                return Err(error);
            }
        };

        let mut collection = Collection::new(BOUNDS);
        collection.add(first)?;
        let begun = Instant::now();
        Ok(Self { args, client, id, rules, collection, begun, ended: begun, failure: None })
    }

    /// Polls until the time is over, the collection is full, or a signal arrives.
    async fn record(&mut self, signals: &mut Signals) -> anyhow::Result<()> {
        let end = self.begun + Duration::from(self.args.time);
        let progress = replay::bar("recording {wide_bar} {elapsed}, {msg}", self.args.time.as_millis_ceil());
        let mut next = self.begun + POLL_EVERY;

        loop {
            tokio::select! {
                biased;
                () = signals.wait() => {}
                () = sleep_until(next.min(end)) => {}
            }
            let polled_at = Instant::now();
            let is_last = signals.has_arrived || polled_at >= end || self.collection.full_at.is_some();
            next = polled_at + POLL_EVERY;

            let polling = poll(self.client, self.id, &self.args.limit, self.collection.sample.halvings(), is_last);
            let given_up = async {
                signals.wait().await;
                sleep(POLL_AWAITED_AFTER_SIGNAL).await;
            };
            tokio::select! {
                polled = polling => self.collect(polled, polled_at)?,
                () = given_up => {
                    self.failure = Some("the node does not respond".to_owned());
                    return Ok(());
                }
            }

            if is_last {
                return Ok(());
            }
            progress.set_position(self.begun.elapsed().as_millis() as u64);
            progress.set_message(format!("{} requests; Ctrl-C reports now", self.collection.sample.requests.len()));
        }
    }

    /// Takes the result of a poll. The node may be back for the next one, so a failed poll ends nothing.
    fn collect(&mut self, polled: Result<Recording, ClientError>, polled_at: Instant) -> anyhow::Result<()> {
        self.failure = polled.as_ref().err().map(ToString::to_string);
        let Ok(response) = polled else { return Ok(()) };

        self.ended = polled_at;
        self.rules.add(&response);
        self.collection.add(response)
    }

    fn report(self, out: &mut dyn std::io::Write) -> anyhow::Result<Exit> {
        let Self { args, mut rules, collection, .. } = self;
        let elapsed = Nanos(u64::try_from((self.ended - self.begun).as_nanos()).unwrap_or(u64::MAX));
        let mut coverage = notes::coverage(&collection, elapsed);
        let mut notes = notes::of_coverage(&coverage);
        notes.extend(self.failure.map(|error| format!("The end of the recording is lacking: {error}")));
        notes.extend(rules.notes());

        rules.adopt_most_common(&collection);
        let analysed = rules.analysed(&collection.rules)?;
        let nodes: Vec<_> = collection.nodes.keys().cloned().collect();
        let traffic = traffic::of(collection, rules.defined_terms()?, &analysed);
        notes.extend(notes::of_traffic(&traffic, args.trial.is_some()));

        let saved = args.save.as_deref().map(|path| save::write(path, &traffic, &nodes, coverage.sample));
        coverage.denied = traffic.requests.iter().filter(|request| request.outcome != Outcome::Allowed).count() as u64;
        coverage.trial = args.trial.map(|trial| TrialResults {
            plan: args.plan.clone(),
            rate: trial.rate.to_string(),
            burst: trial.burst,
        });

        let results = Results { notes, recording: Some(coverage), ..Results::default() };
        let report = replay::analyse(traffic, args.trial.is_some(), results)?;
        report.publish("", args.out.as_deref(), args.client.json, out)?;

        // the report is printed even if the disk is full
        saved.transpose().map(|_| Exit::Ok)
    }
}
