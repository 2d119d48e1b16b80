//! The output of the commands that ask a node.

use std::io::Write;

use serde_json::Value;

use super::client::ClientError;

/// Where a command prints, and how.
pub struct Output<'a> {
    /// The destination.
    pub to: &'a mut dyn Write,
    /// Whether to print the daemon's JSON on one line instead of readable text.
    pub json: bool,
}

impl Output<'_> {
    pub(crate) fn print(&mut self, value: &Value, text: impl FnOnce(&Value) -> String) -> Result<(), ClientError> {
        let text = if self.json { value.to_string() } else { text(value) };
        writeln!(self.to, "{text}")?;
        Ok(self.to.flush()?)
    }
}
