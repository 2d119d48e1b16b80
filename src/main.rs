//! The `spillgate` binary: parses the arguments, runs the command and returns its exit code.

#[cfg(target_os = "linux")]
mod allocator;

use std::io::Write as _;
use std::process::ExitCode;

use clap::Parser as _;
use spillgate::cli::{self, Cli, Exit};

fn main() -> ExitCode {
    // first, because a wrong flag ends the process too
    spillgate_daemon::daemon::empty_socket_store();

    match cli::run(Cli::parse()) {
        Ok(exit) => exit.into(),
        Err(error) => {
            let is_unread = |e: &std::io::Error| e.kind() == std::io::ErrorKind::BrokenPipe;
            // a closed pipe is no error: `head` closes it in `spillgate status | head -1`
            if !error.chain().filter_map(|cause| cause.downcast_ref()).any(is_unread) {
                // if standard error can't be written either, the exit code still reports the failure
                let _ = std::io::stderr().write_all(cli::explain(&error).as_bytes());
            }
            Exit::after(&error).into()
        }
    }
}
