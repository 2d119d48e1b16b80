//! Shows the progress of an import or export on standard error: a bar on a terminal, otherwise a line now and then.

use std::io::{IsTerminal as _, Write as _, stderr};

use indicatif::{ProgressBar, ProgressStyle};

/// If the total is unknown, a line is printed for so many rows. Otherwise one is printed for each tenth.
const ROWS_A_LINE: usize = 100_000;

/// The progress of one pass over the rows.
pub(in crate::cli) struct Progress {
    bar: ProgressBar,
    /// What the rows that are done are called, like `keys checked`.
    what: &'static str,
    total: Option<usize>,
    done: usize,
}

impl Progress {
    pub fn new(what: &'static str, total: Option<usize>) -> Self {
        let (bar, template) = match total {
            Some(total) => (ProgressBar::new(total as u64), "{wide_bar} {pos} of {len} {msg}"),
            None => (ProgressBar::no_length(), "{pos} {msg}"),
        };
        let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        Self { bar: bar.with_style(style).with_message(what), what, total, done: 0 }
    }

    /// The number of rows that are done.
    pub const fn done(&self) -> usize {
        self.done
    }

    /// Records that `rows` more are done. Prints no line if that is all of them.
    pub fn add(&mut self, rows: usize) {
        let step = |done: usize| self.total.map_or(done / ROWS_A_LINE, |total| done * 10 / total.max(1));
        let is_new_step = step(self.done + rows) > step(self.done);
        self.done += rows;
        self.bar.inc(rows as u64);
        if is_new_step && Some(self.done) != self.total && !stderr().is_terminal() {
            let of = self.total.map(|total| format!(" of {total}")).unwrap_or_default();
            // the command goes on if nobody reads its progress
            let _ = writeln!(stderr(), "{}{of} {}", self.done, self.what);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
