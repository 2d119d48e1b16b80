//! The output of the commands that ask a node.

use std::io::Write;

use serde::de::DeserializeOwned;
use serde_json::Value;
use spillgate_responses::Warning;
use spillgate_text::note;

use super::client::{ClientError, parse};

/// Where a command prints, and how.
pub struct Output<'a> {
    /// The destination.
    pub to: &'a mut dyn Write,
    /// Whether to print the daemon's JSON on one line instead of readable text.
    pub json: bool,
}

impl Output<'_> {
    /// Prints a response as text, or as JSON. The JSON is the daemon's own, also with fields that `T` doesn't have.
    pub(crate) fn print<T: DeserializeOwned>(
        &mut self,
        response: &Value,
        text: impl FnOnce(&T) -> String,
    ) -> Result<(), ClientError> {
        self.print_text(response, &text(&parse(response)?))
    }

    /// Prints `text`, or else `json`.
    pub(crate) fn print_text(&mut self, json: &Value, text: &str) -> Result<(), ClientError> {
        let text = if self.json { &json.to_string() } else { text };
        writeln!(self.to, "{text}")?;
        Ok(self.to.flush()?)
    }
}

/// Prints a warning on standard error: the command goes on, but may not do what was meant.
pub(super) fn warning(text: &str) {
    note(&format!("warning: {text}"));
}

/// Prints the warnings of a response.
pub(super) fn warn(warnings: &[Warning]) {
    warnings.iter().for_each(|one| warning(&one.detail));
}

/// Warns if the response to a change says that the node has not saved it.
pub(super) fn warn_if_in_memory(persistent: Option<bool>) {
    if persistent == Some(false) {
        note(
            "this is kept in memory only: set data_dir, or repair its disk, to have it survive a restart of all nodes",
        );
    }
}
