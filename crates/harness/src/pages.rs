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

/// The pages of one folder under docs/, in the order of the table of contents.
pub fn chapter(folder: &str) -> Vec<PathBuf> {
    let docs = root().join("docs");
    let summary = fs::read_to_string(docs.join("SUMMARY.md")).unwrap();
    let links = summary.lines().filter_map(|line| line.split_once("](")?.1.strip_suffix(')'));
    links.map(Path::new).filter(|link| link.starts_with(folder)).map(|link| docs.join(link)).collect()
}

/// A fenced code block.
pub struct Block<'t> {
    /// The prose between the previous block and this one.
    pub before: &'t str,
    pub language: &'t str,
    pub text: &'t str,
}

/// All code blocks of a page, except those that are indented.
pub fn all_blocks(page: &str) -> Vec<Block<'_>> {
    let parts: Vec<&str> = page.split("\n```").collect();
    let blocks = parts.iter().step_by(2).zip(parts.iter().skip(1).step_by(2)).filter_map(|(before, fenced)| {
        let (language, text) = fenced.split_once('\n')?;
        Some(Block { before, language, text })
    });
    blocks.collect()
}

/// The code blocks of a page in this language.
pub fn blocks<'t>(page: &'t str, language: &str) -> Vec<&'t str> {
    all_blocks(page).into_iter().filter(|block| block.language == language).map(|block| block.text).collect()
}
