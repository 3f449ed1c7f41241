//! The inputs of `produce`: standard input or files, which are opened one at a time.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use pyralog_text::exit::Failure;

use crate::output::plain;

/// One input of `produce`.
#[derive(Debug)]
pub(super) struct InputSource {
    /// The file's path, or `None` for standard input.
    path: Option<PathBuf>,
    name: String,
    /// The size in bytes, if the input is a regular file.
    bytes: Option<u64>,
}

impl InputSource {
    /// Returns the inputs that `files` specifies. An empty list or `-` means standard input.
    ///
    /// # Errors
    /// Fails before anything is read if a file does not exist or is a directory.
    pub(super) fn all(files: &[PathBuf]) -> Result<Vec<Self>, Failure> {
        let stdin = || Self { path: None, name: "standard input".to_owned(), bytes: None };
        if files.is_empty() {
            return Ok(vec![stdin()]);
        }
        let source = |path: &PathBuf| {
            if path == Path::new("-") {
                return Ok(stdin());
            }
            let name = plain(&path.display().to_string());
            match std::fs::metadata(path) {
                Ok(data) if data.is_dir() => Err(Failure::failed(format!("{name} is a directory"))),
                Ok(data) => {
                    let bytes = data.is_file().then_some(data.len());
                    Ok(Self { path: Some(path.clone()), name, bytes })
                }
                Err(error) => Err(Failure::failed(format!("cannot read {name}: {error}"))),
            }
        };
        files.iter().map(source).collect()
    }

    /// Returns the total size of the inputs in bytes, if all of them are regular files.
    pub(super) fn total_bytes(sources: &[Self]) -> Option<u64> {
        sources.iter().map(|source| source.bytes).sum()
    }

    /// Returns the input's name for messages.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether the input is a regular file, which can be opened more than once.
    pub(super) fn is_file(&self) -> bool {
        self.bytes.is_some()
    }

    /// Opens the input. Opening a named pipe blocks until it has a writer.
    ///
    /// # Errors
    /// Fails if the input cannot be opened for reading.
    pub(super) fn open(&self) -> io::Result<File> {
        match &self.path {
            Some(path) => std::fs::OpenOptions::new().read(true).open(path),
            None => Ok(File::from(io::stdin().as_fd().try_clone_to_owned()?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_file_and_a_dash_are_standard_input() {
        for files in [&[][..], &[PathBuf::from("-")][..]] {
            let sources = InputSource::all(files).unwrap();
            assert_eq!((sources.len(), sources[0].name()), (1, "standard input"));
            assert_eq!(InputSource::total_bytes(&sources), None);
        }
    }

    #[test]
    fn a_missing_file_or_a_directory_is_refused_before_anything_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let missing = InputSource::all(&[dir.path().join("nothing")]).unwrap_err();
        assert!(missing.message().contains("No such file"), "{missing}");
        let directory = InputSource::all(&[dir.path().to_owned()]).unwrap_err();
        assert!(directory.message().ends_with("is a directory"), "{directory}");
    }
}
