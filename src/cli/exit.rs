//! The binary's exit codes, and which errors lead to them.

use std::process::ExitCode;

use spillgate_daemon::daemon::CouldNotStart;

/// The outcome of a command, which determines the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command succeeded.
    Ok,
    /// The command worked, but the result is negative, for example a denied check.
    Negative,
    /// The arguments or the configuration are wrong, or a request to the daemon failed.
    Usage,
    /// The daemon could not start.
    NotStarted,
    /// `spillgate run` ends with this code, usually that of its command.
    Code(u8),
}

impl Exit {
    /// The process's exit code.
    #[must_use]
    pub const fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Negative => 1,
            Self::Usage => 2,
            Self::NotStarted => 3,
            Self::Code(code) => code,
        }
    }

    /// The outcome for `error`: [`Exit::NotStarted`] if [`CouldNotStart`] is among its contexts, otherwise
    /// [`Exit::Usage`].
    #[must_use]
    pub fn after(error: &anyhow::Error) -> Self {
        if error.downcast_ref::<CouldNotStart>().is_some() { Self::NotStarted } else { Self::Usage }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}
