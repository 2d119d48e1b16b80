//! The README, the pages of the manual, and their code blocks.

use std::fs;
use std::path::{Path, PathBuf};

/// The root of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// The files below `folder`, without what tools have installed or built there.
pub fn files(folder: &Path) -> Vec<PathBuf> {
    let is_own = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy();
        !name.starts_with('.') && !["node_modules", "target", "dist", "__pycache__"].contains(&&*name)
    };
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).filter(is_own);
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

pub fn pages() -> Vec<PathBuf> {
    let docs = files(&root().join("docs")).into_iter().filter(|path| path.extension().is_some_and(|kind| kind == "md"));
    docs.chain([root().join("README.md")]).collect()
}

/// The code blocks of a page in this language.
pub fn blocks<'t>(page: &'t str, language: &str) -> Vec<&'t str> {
    let parts: Vec<&str> = page.split("\n```").collect();
    let fenced = parts.iter().skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    fenced.filter(|(head, _)| *head == language).map(|(_, text)| text).collect()
}
