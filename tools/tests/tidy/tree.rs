//! Lists and reads the files of the repository.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A text file: its path relative to the repository root, and its contents.
pub(crate) struct File {
    pub(crate) path: String,
    pub(crate) text: String,
}

impl File {
    /// Returns whether the path ends with `ending`. The comparison is case-sensitive, because the repository uses only
    /// one spelling.
    pub(crate) fn is(&self, ending: &str) -> bool {
        self.path.ends_with(ending)
    }
}

/// Directory entries that contain no project sources. `.git` is a directory, except in a worktree, where it is a file
/// that points to the Git directory.
const SKIPPED: [&str; 3] = [".git", "target", ".tmp"];

/// Returns the root directory of the repository.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Returns every text file, sorted by path.
pub(crate) fn files() -> Vec<File> {
    let root = root();
    let mut files = Vec::new();
    visit(&root, &root, &mut files);
    files.sort_by(|a, b| a.path.cmp(&b.path));
    assert!(files.len() > 50, "only {} files were found", files.len());
    files
}

/// Returns every Rust source file.
pub(crate) fn sources() -> Vec<File> {
    files().into_iter().filter(|file| file.is(".rs")).collect()
}

/// Returns the output of `cargo metadata` with these options.
pub(crate) fn cargo_metadata(options: &[&str]) -> serde_json::Value {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--format-version", "1", "--locked"]).args(options);
    let output = cargo.current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn visit(root: &Path, folder: &Path, files: &mut Vec<File>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let entry = entry.unwrap();
        let (path, name) = (entry.path(), entry.file_name().into_string().unwrap());
        let kind = entry.file_type().unwrap();
        if SKIPPED.contains(&name.as_str()) {
            continue;
        }
        if kind.is_dir() {
            visit(root, &path, files);
        } else if kind.is_file() {
            // A file that is not UTF-8 is not a source file.
            let Ok(text) = std::fs::read_to_string(&path) else { continue };
            let path = path.strip_prefix(root).unwrap().display().to_string();
            files.push(File { path, text });
        }
    }
}
