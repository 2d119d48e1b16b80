//! The command of `spillgate run` as a process: its start, its signals and its exit code.

use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::ExitStatusExt as _;
use std::task::Poll;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::Command;
use tokio::signal::unix::{self, SignalKind};

/// A running command.
pub(super) struct Child {
    process: tokio::process::Child,
    /// Whether the command shares our process group, so that it can use the terminal. Otherwise it has a group of its
    /// own, and signals reach the processes that it has started, too.
    is_on_terminal: bool,
    /// The signals that we catch.
    caught: Vec<(Signal, unix::Signal)>,
}

impl Child {
    /// Starts a command. If `dies_with_us`, Linux kills it when this process is killed, because nobody renews its lease
    /// then.
    pub fn start(command: &[OsString], dies_with_us: bool) -> io::Result<Self> {
        let catch = |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        let signals = [Signal::TERM, Signal::INT, Signal::QUIT, Signal::USR1, Signal::USR2];
        let mut caught = signals.into_iter().map(catch).collect::<io::Result<Vec<_>>>()?;
        let is_on_terminal = io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal();
        let mut process = Command::new(&command[0]);
        process.args(&command[1..]);
        if !is_on_terminal {
            process.process_group(0);
        }
        if dies_with_us && cfg!(target_os = "linux") {
            // SAFETY: the function makes one system call, and neither allocates nor locks
            unsafe { process.pre_exec(die_with_parent) };
        }
        let process = process.spawn()?;
        // only now, so that the command inherits from `nohup` that this signal is ignored
        caught.extend(catch(Signal::HUP));
        Ok(Self { process, is_on_terminal, caught })
    }

    /// Sends a signal, unless the command has ended.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = self.process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            // it may have just ended
            let _ = if self.is_on_terminal { kill_process(pid, signal) } else { kill_process_group(pid, signal) };
        }
    }

    /// Passes signals on until the command ends. Returns its exit code as a shell would.
    pub async fn wait(&mut self) -> io::Result<u8> {
        loop {
            let next = poll_fn(|context| {
                let mut caught = self.caught.iter_mut();
                let found = caught.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
                found.map_or(Poll::Pending, Poll::Ready)
            });
            let signal = tokio::select! {
                signal = next => signal,
                status = self.process.wait() => {
                    let status = status?;
                    let code = status.code().or_else(|| Some(128 + status.signal()?));
                    return Ok(code.and_then(|code| code.try_into().ok()).unwrap_or(u8::MAX));
                }
            };
            // the terminal has sent these to the command already
            if !(self.is_on_terminal && [Signal::INT, Signal::QUIT].contains(&signal)) {
                self.signal(signal);
            }
        }
    }
}

fn die_with_parent() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    Ok(())
}
