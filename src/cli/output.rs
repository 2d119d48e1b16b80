//! The output of the commands that ask a node.

use std::io::Write;

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::client::{ClientError, parse};

/// Where a command prints, and how.
pub struct Output<'a> {
    /// The destination.
    pub to: &'a mut dyn Write,
    /// Whether to print the daemon's JSON on one line instead of readable text.
    pub json: bool,
}

impl Output<'_> {
    /// Prints a response as text, or as JSON. The JSON is the daemon's own, also with members that `T` doesn't have.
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
