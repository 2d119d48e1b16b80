//! Shows the progress of an import on standard error: a bar on a terminal, otherwise a line for each tenth.

use std::io::{IsTerminal as _, Write as _, stderr};

use indicatif::{ProgressBar, ProgressStyle};

/// The progress of one pass over the keys.
pub(super) struct Progress {
    bar: ProgressBar,
    /// What has happened to the keys that are done, like `checked`.
    verb: &'static str,
    total: usize,
    done: usize,
}

impl Progress {
    pub fn new(verb: &'static str, total: usize) -> Self {
        let style = ProgressStyle::with_template("{wide_bar} {pos} of {len} keys {msg}");
        let bar = ProgressBar::new(total as u64).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        Self { bar: bar.with_message(verb), verb, total, done: 0 }
    }

    /// The number of keys that are done.
    pub const fn done(&self) -> usize {
        self.done
    }

    /// Records that `keys` more are done. Prints no line if that is all of them.
    pub fn add(&mut self, keys: usize) {
        let tenths = |done: usize| done * 10 / self.total.max(1);
        let is_new_tenth = tenths(self.done + keys) > tenths(self.done);
        self.done += keys;
        self.bar.inc(keys as u64);
        if is_new_tenth && self.done < self.total && !stderr().is_terminal() {
            // an import goes on if nobody reads its progress
            let _ = writeln!(stderr(), "{} of {} keys {}", self.done, self.total, self.verb);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
