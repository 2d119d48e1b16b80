//! Finds the files with rules.

use std::io;
use std::path::{Path, PathBuf};

use crate::Pattern;

/// The files that `path` names, sorted by name. `*` in its last component matches anything, and may match no file.
///
/// # Errors
/// The directory can't be read.
pub fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if !name.contains('*') {
        return Ok(vec![path.to_owned()]);
    }
    let pattern = Pattern::new(&name);
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        let file = directory.join(&name);
        let shown = name.to_string_lossy();
        // Kubernetes keeps the files that it mounts in hidden directories such as ..data
        if !shown.starts_with('.') && pattern.matches(&shown) && !file.is_dir() {
            files.push(file);
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_existing_files() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["b.yaml", "a.yaml", "a.yml", ".hidden.yaml"] {
            std::fs::write(directory.path().join(name), "").unwrap();
        }
        std::fs::create_dir(directory.path().join("old.yaml")).unwrap();
        let found = |name: &str| {
            let files = files(&directory.path().join(name)).unwrap();
            files.iter().map(|f| f.file_name().unwrap().to_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(found("*.yaml"), ["a.yaml", "b.yaml"]);
        assert_eq!(found("a.*"), ["a.yaml", "a.yml"]);
        assert_eq!(found("none.yaml"), ["none.yaml"]);
        assert!(found("*.json").is_empty() && found("nowhere/*.yaml").is_empty());
    }
}
