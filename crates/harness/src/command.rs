//! Runs the binary as a command: arguments in; exit code, output and errors out.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use crate::daemon::{DEADLINE, program};

/// The result of a command.
#[derive(Debug)]
pub struct Outcome {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl Outcome {
    /// Checks that it ended with `code`, and that its errors contain each of `parts`.
    pub fn assert_fails(&self, code: i32, parts: &[&str]) {
        assert_eq!(self.code, code, "{self:?}");
        for part in parts {
            assert!(self.err.contains(part), "{part:?} is not in {}", self.err);
        }
        assert!(!self.err.contains("panicked"), "{}", self.err);
    }

    /// Checks that it succeeded without errors, and returns its output.
    pub fn good(self) -> String {
        assert_eq!((self.code, self.err.as_str()), (0, ""), "{}", self.out);
        self.out
    }
}

/// The binary, without the user's own settings.
pub fn command(args: &[&str]) -> Command {
    let mut command = Command::new(program());
    for (variable, _) in std::env::vars_os().filter(|(v, _)| v.to_string_lossy().starts_with("SPILLGATE_")) {
        command.env_remove(variable);
    }
    // no node of a test may keep its data in the user's home
    command.env_remove("STATE_DIRECTORY").env("XDG_STATE_HOME", "/dev/null");
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// Runs the binary to its end.
pub async fn run(args: &[&str]) -> Outcome {
    finish(command(args)).await
}

impl crate::daemon::Daemon {
    /// Runs a command against this daemon. Single spaces separate its arguments.
    pub async fn command(&self, line: &str) -> Outcome {
        run(&Vec::from_iter(line.split(' ').chain(["--addr", &self.http.to_string()]))).await
    }
}

/// Runs the binary to its end in `directory`.
pub async fn run_in(directory: &Path, args: &[&str]) -> Outcome {
    let mut command = command(args);
    command.current_dir(directory);
    finish(command).await
}

/// Runs a command to its end.
pub async fn finish(command: Command) -> Outcome {
    finish_within(DEADLINE, command).await
}

/// Like [`finish`], for a command that may compute for longer than [`DEADLINE`].
pub async fn finish_within(deadline: Duration, mut command: Command) -> Outcome {
    let ended = timeout(deadline, command.output()).await.expect("it does not end").unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Outcome { code: ended.status.code().expect("no signal"), out: text(ended.stdout), err: text(ended.stderr) }
}
