//! The command of `spillgate run` and the processes that it starts: their start, their signals and their end.

use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::task::Poll;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpgrp, kill_process, kill_process_group, test_kill_process_group};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use super::descendants::{adopt_orphans, descendants};

/// How often to look for processes whose end sends us no signal.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A running command, with the processes that it has started. It reaps all children of this process.
pub(super) struct Child {
    id: Pid,
    /// The command's exit code as a shell reports it, once the command has ended.
    code: Option<u8>,
    /// Whether the command shares our process group, so that it can use the terminal. Otherwise it has a group of its
    /// own.
    is_on_terminal: bool,
    /// That group, while it has members.
    group: Option<Pid>,
    /// Our descendants from before the command. A shell leaves them to the program that it executes.
    strangers: Vec<Pid>,
    /// The signals that we catch. SIGINT precedes SIGCHLD, so that a Ctrl-C is seen before the end that it causes.
    caught: Vec<(Signal, unix::Signal)>,
}

impl Child {
    /// Starts a command. If `dies_with_us`, Linux kills it when this process is killed, because nobody renews its lease
    /// then.
    pub fn start(command: &[OsString], dies_with_us: bool) -> io::Result<Self> {
        let catch = |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        let signals = [Signal::TERM, Signal::INT, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::CHILD];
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
        // some emulators and sandboxes refuse this, and the command's process group is still watched there
        let _ = adopt_orphans();
        let strangers = descendants(&[]).iter().map(|process| process.id).collect();
        let id = Pid::from_child(&process.spawn()?);
        // only now, so that the command inherits from `nohup` that this signal is ignored
        caught.extend(catch(Signal::HUP));
        Ok(Self { id, code: None, is_on_terminal, group: (!is_on_terminal).then_some(id), strangers, caught })
    }

    /// Sends a signal to all processes, once to each. Errors are ignored, because a process may have just ended.
    pub fn signal(&self, signal: Signal) {
        let processes = descendants(&self.strangers);
        let group = self.group;
        if let Some(group) = group {
            let _ = kill_process_group(group, signal);
        } else if self.code.is_none() && processes.is_empty() {
            let _ = kill_process(self.id, signal);
        }
        for process in processes.iter().filter(|process| group.is_none() || process.group != group) {
            let _ = kill_process(process.id, signal);
        }
        // a stopped process acts on these signals only once it runs again
        if [Signal::TERM, Signal::HUP].contains(&signal) {
            self.signal(Signal::CONT);
        }
    }

    /// Passes a signal on that we have caught.
    fn pass_on(&self, signal: Signal) {
        let is_key = [Signal::INT, Signal::QUIT].contains(&signal);
        if is_key && self.code.is_some() {
            // a shell makes its background processes ignore these signals
            self.signal(Signal::TERM);
        } else if is_key && self.is_on_terminal {
            // the terminal has sent the signal to our group already
            for process in descendants(&self.strangers).iter().filter(|process| process.group != Some(getpgrp())) {
                let _ = kill_process(process.id, signal);
            }
        } else if [Signal::USR1, Signal::USR2].contains(&signal) && self.is_on_terminal && self.code.is_none() {
            let _ = kill_process(self.id, signal);
        } else {
            self.signal(signal);
        }
    }

    /// Passes signals on until the command itself has ended. This is safe to cancel.
    pub async fn wait_for_command(&mut self) -> io::Result<()> {
        loop {
            self.reap()?;
            if self.code.is_some() {
                return Ok(());
            }
            self.next_signal().await;
        }
    }

    /// Passes signals on until all processes have ended. Returns the command's exit code. This is safe to cancel.
    pub async fn wait_for_all(&mut self) -> io::Result<u8> {
        loop {
            let has_children = self.reap()?;
            // every descendant has an ancestor among our children, which stays in /proc until we reap it
            let has_descendants =
                || has_children && (self.strangers.is_empty() || !descendants(&self.strangers).is_empty());
            if let Some(code) = self.code
                && self.group.is_none()
                && !has_descendants()
            {
                return Ok(code);
            }
            self.next_signal().await;
        }
    }

    /// Reaps the children that have ended. Returns whether others remain.
    fn reap(&mut self) -> io::Result<bool> {
        let has_children = loop {
            match rustix::process::wait(WaitOptions::NOHANG) {
                Ok(Some((id, status))) if id == self.id && self.code.is_none() => {
                    let code = status.exit_status().or_else(|| Some(128 + status.terminating_signal()?));
                    self.code = Some(code.and_then(|code| code.try_into().ok()).unwrap_or(u8::MAX));
                }
                Ok(Some((id, _))) => self.strangers.retain(|stranger| *stranger != id),
                Ok(None) => break true,
                Err(Errno::CHILD) => break false,
                Err(error) => return Err(error.into()),
            }
        };
        // the id of an empty group may be given to another one
        self.group = self.group.filter(|group| test_kill_process_group(*group) != Err(Errno::SRCH));
        Ok(has_children)
    }

    /// Waits for a signal, or until it is time to poll. Passes the signal on, unless it reports the end of a child.
    async fn next_signal(&mut self) {
        let next = poll_fn(|context| {
            let mut caught = self.caught.iter_mut();
            let found = caught.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            found.map_or(Poll::Pending, Poll::Ready)
        });
        if let Some(signal) = timeout(POLL_INTERVAL, next).await.ok().filter(|signal| *signal != Signal::CHILD) {
            self.pass_on(signal);
        }
    }
}

fn die_with_parent() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    Ok(())
}
