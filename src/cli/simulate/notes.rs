//! What was not simulated, or not checked. It is printed at once, and kept for the HTML report.

use spillgate_text::note;

use crate::cli::output::warning;

#[derive(Default)]
pub(super) struct Notes {
    pub texts: Vec<String>,
}

impl Notes {
    pub fn note(&mut self, text: &str) {
        note(text);
        self.texts.push(format!("Note: {text}"));
    }

    pub fn warning(&mut self, text: &str) {
        warning(text);
        self.texts.push(format!("Warning: {text}"));
    }
}
