//! Structured logging to standard error.

use std::io::IsTerminal as _;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// The environment variable that selects what is logged, in the syntax of `RUST_LOG`.
pub const FILTER_VARIABLE: &str = "SPILLGATE_LOG";
/// The environment variable for the format: `json` writes one JSON object per line, any other value writes text.
pub const FORMAT_VARIABLE: &str = "SPILLGATE_LOG_FORMAT";

/// The default filter. It hides chitchat's info lines about every member, because the daemon logs these itself.
const FILTER_DEFAULT: &str = "info,chitchat=error,quinn=error,quinn_proto=error,quinn_udp=error";

/// The most lines that wait while nobody reads standard error. Further ones are dropped.
const LINES_QUEUED_MAX: usize = 8192;

/// How long the end of the process waits for the last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes the last lines when it is dropped.
#[derive(Debug)]
pub struct Log(Option<WorkerGuard>);

impl Drop for Log {
    fn drop(&mut self) {
        // with a full queue, the guard prints a message, which blocks if nobody reads standard output either
        let guard = self.0.take();
        let (running, ended) = mpsc::channel::<()>();
        let _ = thread::Builder::new().spawn(move || drop((guard, running)));
        let _ = ended.recv_timeout(FLUSH_TIMEOUT);
    }
}

/// Starts logging for the process; a second call does nothing.
pub fn start() -> Log {
    let (writer, guard) =
        NonBlockingBuilder::default().buffered_lines_limit(LINES_QUEUED_MAX).finish(std::io::stderr());

    let asked = std::env::var(FILTER_VARIABLE).unwrap_or_default();
    let filter = parse(&asked);
    let bad = filter.is_none() && !asked.trim().is_empty();
    let logs = tracing_subscriber::fmt()
        .with_env_filter(filter.unwrap_or_else(|| EnvFilter::new(FILTER_DEFAULT)))
        .with_writer(writer)
        .with_target(false)
        // tracing-subscriber prints its own errors with `eprintln!`, which panics if standard error can't be written,
        // for example because the disk is full or the pipe is closed
        .log_internal_errors(false);

    // in a file, colour codes between a field and its value would hide it from grep; on a terminal, NO_COLOR turns
    // colours off
    let logs = if std::io::stderr().is_terminal() { logs } else { logs.with_ansi(false) };
    let json = std::env::var(FORMAT_VARIABLE).is_ok_and(|format| format == "json");
    // fails only if logging has been started already, which only tests do
    let _ = if json { logs.json().try_init() } else { logs.try_init() };

    if bad {
        let levels = "error, warn, info, debug, trace, or several such as info,quinn=debug";
        tracing::warn!(
            "{FILTER_VARIABLE} {asked:?} is not a valid filter, so the default applies; it must be {levels}"
        );
    }
    Log(Some(guard))
}

/// Parses a filter, or returns `None` if it is invalid. A single word that is no level is invalid, too: `EnvFilter`
/// would take it for the name of a module and log nothing else.
fn parse(asked: &str) -> Option<EnvFilter> {
    let is_known = |part: &str| part.contains(['=', '[']) || part.trim().parse::<LevelFilter>().is_ok();
    // `EnvFilter` accepts an empty text, but then logs nothing
    let known = !asked.trim().is_empty() && asked.split(',').all(is_known);
    if known { EnvFilter::try_new(asked).ok() } else { None }
}
