//! The errors of the configuration.

use std::io;
use std::path::PathBuf;

use spillgate_toml::Problems;

/// Why a configuration can't be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file can't be read.
    #[error(
        "{}: cannot read the configuration file: {error}; name one that exists, or none for the defaults",
        path.display()
    )]
    Unreadable {
        /// The path of the file, as it was given.
        path: PathBuf,
        /// The error of the system.
        error: io::Error,
    },
    /// The file contains errors.
    #[error(transparent)]
    Invalid(#[from] Problems),
}
