//! Files of text as tables: JSON and CSV as people save them.
//!
//! Both are read as records with a JSON value, so that what is true of a log is true of a file: columns are found by looking, and a
//! record that does not fit widens them.

mod rows;
mod text;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::common::{DataFusionError, Result};
use futures_util::stream::{self, BoxStream};

use crate::bounds::ScanBounds;
use crate::records::{Batch, ScanTask};
use crate::table::RecordSource;
use text::TextFile;

/// Files that are one table.
#[derive(Clone, Debug)]
pub(crate) struct Files {
    name: String,
    paths: Vec<PathBuf>,
}

/// Endings of files that are no text.
const BINARY: [&str; 6] = ["parquet", "parq", "arrow", "feather", "ipc", "arrows"];

/// Endings of files with text.
const TEXT: [&str; 9] = ["csv", "tsv", "tab", "txt", "json", "ndjson", "jsonl", "gz", "zst"];

fn ending(name: &str) -> String {
    let ending = Path::new(name).extension().unwrap_or_default();
    ending.to_string_lossy().to_ascii_lowercase()
}

/// Whether a table of this name is a file. Logs may have names with points too, but no slashes.
pub(crate) fn is_file(name: &str) -> bool {
    let is_text =
        || TEXT.contains(&&*ending(name)) && (name.contains('*') || Path::new(name).exists());
    name.contains('/') || is_binary(name) || is_text()
}

/// Whether the file is read by `DataFusion` itself.
pub(crate) fn is_binary(name: &str) -> bool {
    BINARY.contains(&&*ending(name))
}

impl Files {
    /// The files that a name or a pattern stands for, in the order of their names.
    ///
    /// # Errors
    /// If there is none.
    pub(crate) fn find(name: &str) -> io::Result<Self> {
        let mut paths = vec![PathBuf::from(name)];
        if !paths[0].exists() && name.contains(['*', '?', '[']) {
            let found = glob::glob(name).map_err(|error| io::Error::other(error.msg))?;
            paths = found.collect::<Result<_, _>>().map_err(io::Error::from)?;
            paths.retain(|path| path.is_file());
        }
        match paths.first() {
            Some(path) if path.is_file() => Ok(Self { name: name.to_owned(), paths }),
            Some(path) if path.is_dir() => {
                Err(io::Error::other(format!("{name} is a directory; '{name}/*.json' names files")))
            }
            _ => Err(io::Error::new(io::ErrorKind::NotFound, format!("there is no file {name}"))),
        }
    }
}

#[async_trait]
impl RecordSource for Files {
    fn name(&self) -> &str {
        &self.name
    }

    fn is_log(&self) -> bool {
        false
    }

    async fn tasks(&self, _: &ScanBounds, streams: usize) -> Result<Vec<Arc<dyn ScanTask>>> {
        let share = self.paths.len().div_ceil(streams.max(1)).max(1);
        let task =
            |paths: &[PathBuf]| -> Arc<dyn ScanTask> { Arc::new(Named { paths: paths.to_vec() }) };
        Ok(self.paths.chunks(share).map(task).collect())
    }
}

/// Files that are read one after the other.
#[derive(Debug)]
struct Named {
    paths: Vec<PathBuf>,
}

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, path) in self.paths.iter().enumerate() {
            write!(f, "{}{}", if index == 0 { "" } else { ", " }, path.display())?;
        }
        Ok(())
    }
}

impl ScanTask for Named {
    fn start(&self) -> BoxStream<'static, Result<Batch>> {
        let paths: Vec<PathBuf> = self.paths.iter().rev().cloned().collect();
        let state = (paths, None::<(PathBuf, TextFile)>);
        Box::pin(stream::try_unfold(state, async |(mut paths, mut open)| {
            loop {
                let (path, mut file) = match open.take() {
                    Some(file) => file,
                    None => match paths.pop() {
                        Some(path) => {
                            let file =
                                TextFile::open(&path).map_err(|error| named(&path, &error))?;
                            (path, file)
                        }
                        None => return Ok::<_, DataFusionError>(None),
                    },
                };
                if let Some(lines) = file.next().map_err(|error| named(&path, &error))? {
                    return Ok(Some((Batch::Lines(lines), (paths, Some((path, file))))));
                }
            }
        }))
    }
}

fn named(path: &Path, error: &io::Error) -> DataFusionError {
    DataFusionError::IoError(io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}
