//! Reads and writes the files of `--baseline`, `--out` and `--table`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use spillgate_sim::report::{self, tables};
use spillgate_sim::run::RunResult;

/// Reads the results in an earlier results.json.
pub(super) fn read(path: &Path) -> anyhow::Result<Vec<RunResult>> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read the baseline {}", path.display()))?;
    serde_json::from_str(&text)
        .with_context(|| format!("{} is no results.json of this version; create it again with --out", path.display()))
}

/// Writes the files of `--out`.
pub(super) fn write(dir: &Path, results: &[RunResult]) -> anyhow::Result<()> {
    let json = report::json(results);
    let csv = report::csv(results);
    let html = report::html(results);
    for (name, text) in [("results.json", json), ("results.csv", csv), ("report.html", html)] {
        let path = dir.join(name);
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// A Markdown page with tables to fill in.
pub(super) struct Page {
    path: PathBuf,
    text: String,
}

impl Page {
    /// Reads the page. Fails if it has no tables, so that the user learns this before any simulation runs.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(!tables::names(&text).is_empty(), "{}: {}", path.display(), tables::TableError::NoMarks);
        Ok(Self { path: path.to_path_buf(), text })
    }

    /// Fills in the tables from `outcomes` and writes the page.
    pub fn fill(&self, outcomes: &[tables::Outcome<'_>]) -> anyhow::Result<()> {
        let text = tables::fill(&self.text, outcomes).with_context(|| self.path.display().to_string())?;
        fs::write(&self.path, text).with_context(|| format!("cannot write {}", self.path.display()))
    }
}
