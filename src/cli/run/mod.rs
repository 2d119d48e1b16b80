//! `spillgate run`: runs a command under a lease.

mod child;
mod descendants;

use std::ffi::OsString;
use std::io::{ErrorKind, IsTerminal as _, Write as _, stderr};
use std::time::Duration;

use clap::{Args, ValueEnum};
use rustix::process::Signal;
use spillgate_client::{Check, Error, Lease, LeaseRequest, Leased, Unavailable};
use spillgate_core::limit::COST_MAX;
use spillgate_core::time::Nanos;
use tokio::time::{Instant, sleep_until, timeout};

use self::child::Child;
use super::client::Client;
use super::{ClientArgs, Exit, duration, key_argument};

/// The exit code after a lost lease: `EX_TEMPFAIL` of sysexits.h.
const LOST: u8 = 75;
/// The longest wait that the daemon accepts in one request.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The least time from one request for the lease to the next.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The time between two rounds of SIGKILL. A process may start another while it is being killed.
const KILL_INTERVAL: Duration = Duration::from_millis(100);
/// How long other processes may outlive the command before a user at a terminal is told.
const NOTICE_AFTER: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  spillgate run jobs acme -- ./render scene.blend    waits for a free slot, then runs the command
  spillgate run jobs backup --no-wait -- ./backup    unless it runs already, on any machine

The lease is held until the command and all processes that it has started have ended.

Exits with the command's code, or 128 plus the signal that ended it. Otherwise: 1 if there was no
lease in time, 2 if the node can't be reached or rejects the request, 75 if the command was stopped
because the lease was lost, 126 if it can't be run, 127 if it is not found.";

/// Arguments of `spillgate run`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES, mut_arg("json", |json| json.hide(true)))]
pub struct RunArgs {
    /// The limit's name.
    pub limit: String,
    /// The key that is counted, for example a customer or the name of a job.
    #[arg(value_parser = key_argument::not_empty())]
    pub key: String,
    /// The command and its arguments.
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
    /// How long to wait for the lease, like 10m [default: without end].
    #[arg(short, long, value_name = "TIME", value_parser = duration)]
    pub wait: Option<Nanos>,
    /// Don't wait for the lease.
    #[arg(short, long, conflicts_with = "wait")]
    pub no_wait: bool,
    /// The exit code if there is no lease in time.
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = 1)]
    pub conflict_exit_code: u8,
    /// Tokens to hold.
    #[arg(long, value_name = "TOKENS", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=COST_MAX))]
    pub cost: u64,
    /// One of the limit's plans.
    #[arg(long, value_name = "NAME")]
    pub plan: Option<String>,
    /// How long the lease lives without a renewal [default and maximum: the limit's lease_ttl].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub ttl: Option<Nanos>,
    /// A label for the lists of holders [default: the host, the process id and the program].
    #[arg(long, value_name = "TEXT")]
    pub holder: Option<String>,
    /// What happens to the command if the lease is lost.
    #[arg(long, value_name = "ACTION", value_enum, default_value_t = OnLost::Stop)]
    pub on_lost: OnLost,
    /// How long a command that is stopped may take before it gets SIGKILL.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10s")]
    pub kill_after: Nanos,
    /// How to reach the node.
    #[command(flatten)]
    pub client: ClientArgs,
}

/// What happens to the command if the lease is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OnLost {
    /// All its processes get SIGTERM.
    Stop,
    /// It goes on, although others may get its tokens.
    Continue,
}

pub(super) fn run(args: &RunArgs) -> anyhow::Result<Exit> {
    args.client.ask(async |client, _| -> anyhow::Result<Exit> {
        let Some(lease) = take(client, args).await? else { return Ok(Exit::Code(args.conflict_exit_code)) };
        let (code, ended) = match Child::start(&args.command, args.on_lost == OnLost::Stop) {
            Ok(child) => (supervise(child, &lease, args).await?, lease.end().await),
            Err(error) => {
                say(&format!("cannot run {:?}: {error}", args.command[0]));
                (if error.kind() == ErrorKind::NotFound { 127 } else { 126 }, lease.release().await)
            }
        };
        if let Err(error @ Error::Unavailable(_)) = ended {
            say(&format!("the lease is counted until it expires: {error}"));
        }
        Ok(Exit::Code(code))
    })
}

/// Writes a line to standard error. The command must be watched even if that fails.
fn say(text: &str) {
    let _ = writeln!(stderr(), "spillgate: {text}");
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

fn check(args: &RunArgs) -> Check {
    args.plan.iter().fold(Check::new(args.limit.as_str(), &args.key).cost(args.cost), Check::plan)
}

fn request(args: &RunArgs, wait: Duration) -> LeaseRequest {
    let check = check(args).wait_ms(millis(wait));
    let holder = args.holder.clone().unwrap_or_else(|| {
        format!("{} {} {}", gethostname::gethostname().display(), std::process::id(), args.command[0].display())
    });
    args.ttl
        .iter()
        .fold(LeaseRequest::from(check).holder(&holder), |request, ttl| request.ttl_ms(millis((*ttl).into())))
}

/// Waits for the lease. Returns `None` if the time is up.
async fn take(client: &Client, args: &RunArgs) -> anyhow::Result<Option<Lease>> {
    let asking = client.inner().clone().unavailable(Unavailable::Error);
    let wait = if args.no_wait { Some(Nanos::ZERO) } else { args.wait };
    // A node that has responded once may restart without ending the wait. A peek is no denial that counts toward a ban.
    let may_retry = wait != Some(Nanos::ZERO);
    if may_retry {
        asking.check(&check(args).cost(0)).await.map_err(|error| client.explain(error))?;
    }

    let mut sent = Instant::now();
    let deadline = wait.map(|wait| sent + wait.into());
    loop {
        let left = deadline.map_or(WAIT_MAX, |deadline| (deadline - sent).min(WAIT_MAX));
        let denied = match asking.lease(request(args, left)).await {
            Ok(Leased::Granted(lease)) => return Ok(Some(lease)),
            Ok(Leased::Denied(decision)) => Ok(decision.reason.unwrap_or_default()),
            Err(error @ Error::Unavailable(_)) if may_retry => Err(error),
            Err(error) => return Err(client.explain(error)),
        };

        sleep_until(sent + RETRY_INTERVAL.min(left)).await;
        sent = Instant::now();
        if deadline.is_some_and(|deadline| deadline <= sent) {
            say(&format!("no lease ({}), so the command was not run", denied.map_err(|error| client.explain(error))?));
            return Ok(None);
        }
    }
}

/// Waits until all processes of the command have ended, and stops them if the lease is lost. Returns the exit code.
async fn supervise(mut child: Child, lease: &Lease, args: &RunArgs) -> std::io::Result<u8> {
    tokio::select! {
        biased;
        code = wait(&mut child) => return code,
        () = lease.lost() => {}
    }
    let lost = "the lease is lost, because it was ended elsewhere or could not be renewed";
    if args.on_lost == OnLost::Continue {
        say(&format!("{lost}; the command goes on"));
        return wait(&mut child).await;
    }
    say(&format!("{lost}; stopping the command"));
    child.signal(Signal::TERM);
    let mut kill_timeout = args.kill_after.into();
    while timeout(kill_timeout, child.wait_for_all()).await.ok().transpose()?.is_none() {
        child.signal(Signal::KILL);
        kill_timeout = KILL_INTERVAL;
    }
    Ok(LOST)
}

/// Waits until all processes of the command have ended. Tells a user at a terminal why that outlasts the command.
async fn wait(child: &mut Child) -> std::io::Result<u8> {
    child.wait_for_command().await?;
    if timeout(NOTICE_AFTER, child.wait_for_all()).await.is_err() && stderr().is_terminal() {
        say("the command has ended, but processes that it has started still hold the lease; Ctrl-C stops them");
    }
    child.wait_for_all().await
}
