//! The demonstration. It starts daemons as child processes, sends them more requests than their common limit allows,
//! and shows how many were allowed.

pub(super) mod args;
mod crash;
pub mod load;
pub mod measure;
mod nodes;
mod table;

use std::io::Write as _;
use std::time::Duration;

use anyhow::Context as _;
use spillgate_core::limit::OnPartition;
use spillgate_core::rate::Rate;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep_until};

use crash::Crash;
use load::Load;
use measure::Measure;
use nodes::Nodes;
use table::{COLUMNS_MAX, Mark};

/// The settings of a demonstration.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number of daemons.
    pub nodes: usize,
    /// The rate of the limit that the daemons share.
    pub rate: Rate,
    /// The limit's burst in tokens.
    pub burst: u64,
    /// The limit's accuracy, as in the configuration.
    pub accuracy: &'static str,
    /// What a node does while a peer is silent, if the limit names that.
    pub on_partition: Option<OnPartition>,
    /// The request rate as a multiple of the limit.
    pub load: f64,
    /// How long to send requests.
    pub run_for: Duration,
    /// Kill a daemon under load, and start it again.
    pub crash: bool,
    /// Leave the daemons running until interrupted.
    pub stay: bool,
}

/// The largest burst, in tokens, that the load uses up within a second even if the limit's rate is slow.
const EMPTIED_MAX: u64 = 100;

impl Plan {
    /// Requests per second: `load` times the limit's rate. If the rate is slow and `load` is above 1, it is `load`
    /// times the burst, but at most `load` times `EMPTIED_MAX`. Otherwise, the requests would hardly reach the limit.
    #[must_use]
    pub fn offered_per_second(&self) -> f64 {
        let rate = self.rate.per_second();
        let at_once = self.burst.min(EMPTIED_MAX) as f64;
        self.load * if self.load > 1.0 { rate.max(at_once) } else { rate }
    }
}

/// Starts the daemons, shows how they behave under load, and stops them, also after a signal.
///
/// # Errors
/// A daemon could not start or exited by itself. The error contains the last line of its log.
pub async fn run(plan: &Plan) -> anyhow::Result<()> {
    let mut end = Interrupt::listen()?;
    let (mut nodes, mut ended) = tokio::select! {
        nodes = Nodes::start(plan) => nodes?,
        () = end.wait() => return Ok(()),
    };
    let shown = tokio::select! {
        shown = show(plan, &mut nodes) => shown.map(|()| plan.stay),
        error = ended.wait() => Err(error),
        () = end.wait() => Ok(false),
    };
    if let Ok(true) = shown {
        print_invitation(&nodes)?;
        tokio::select! {
            error = ended.wait() => return Err(error),
            () = end.wait() => {}
        }
    }
    nodes.stop().await;
    shown.map(drop)
}

/// The signals that end the demonstration: Ctrl-C, `kill`, or a closed terminal. Without a handler, the last two would
/// end only this process and leave the daemons running.
struct Interrupt([Signal; 3]);

impl Interrupt {
    fn listen() -> anyhow::Result<Self> {
        let heard = || {
            let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
            let [interrupt, terminate, hangup] = kinds.map(signal);
            Ok::<_, std::io::Error>(Self([interrupt?, terminate?, hangup?]))
        };
        heard().context("cannot listen for signals")
    }

    async fn wait(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

async fn show(plan: &Plan, nodes: &mut Nodes) -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "{}\n\n{}\n{}", table::introduction(plan), table::legend(plan), table::header(plan))?;

    let start = Instant::now();
    let mut measure = Measure::new(plan.rate, plan.burst, plan.nodes);
    let mut load = Load::start(plan, &nodes.addresses());
    let seconds = plan.run_for.as_secs().max(1);
    let mut before = Mark::of(&measure, Duration::ZERO);
    let mut crash = plan.crash.then(|| Crash::during(seconds));
    for second in 1..=seconds {
        let until = start + plan.run_for.mul_f64(second as f64 / seconds as f64);
        load.collect(until, &mut measure).await?;
        let mut event = None;
        if let Some(crash) = &mut crash
            && second < seconds
        {
            event = crash.after(second, nodes, &load).await?;
            // the last responses of a killed node belong above the mark
            load.collect(Instant::now(), &mut measure).await?;
        }

        let after = Mark::of(&measure, start.elapsed());
        writeln!(out, "{}", table::row(plan, second, &before, &after))?;
        if let Some(event) = event {
            writeln!(out, "  -- {event}")?;
        }
        out.flush()?;
        before = after;
        sleep_until(until).await;
    }

    load.finish(&mut measure).await?;
    if measure.unsent() > 0 {
        writeln!(
            out,
            "\n{} requests could not be sent in time: the load is too high for this machine",
            measure.unsent()
        )?;
    }

    writeln!(out, "\n{}", table::conclusion(plan, measure.verdict()))?;
    out.flush().context("cannot print")
}

fn print_invitation(nodes: &Nodes) -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    let addresses: Vec<String> = nodes.addresses().iter().map(ToString::to_string).collect();
    let first = &addresses[0];
    writeln!(out, "\nThe daemons run until you press Ctrl-C. Try:\n")?;
    for address in addresses.iter().take(COLUMNS_MAX) {
        writeln!(
            out,
            "  curl -s -H 'content-type: application/json' -d '{{\"limit\":\"demo\",\"key\":\"me\",\"cost\":1}}' http://{address}/v1/check"
        )?;
    }
    writeln!(out, "  curl -s http://{first}/v1/keys/demo/me")?;
    writeln!(out, "  curl -s http://{first}/v1/cluster")?;
    writeln!(out, "  spillgate status --addr http://{first}")?;
    out.flush().context("cannot print")
}
