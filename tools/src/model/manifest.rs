//! The list of a model's files with their hashes, and the checks of a folder before it is imported.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use pyralog_tensor::safetensors;
use pyralog_text::exit::Failure;
use serde::{Deserialize, Serialize};

use crate::limits::{MODEL_FILES_MAX, MODEL_INDEX_BYTES_MAX, MODEL_PATH_BYTES_MAX};

/// The files by their relative paths, whose parts are separated by `/`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Manifest(pub(super) BTreeMap<String, Content>);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Content {
    pub(super) bytes: u64,
    pub(super) blake3: String,
}

/// Files on this machine.
pub(super) struct Folder {
    pub(super) root: PathBuf,
    pub(super) manifest: Manifest,
}

/// The file that names the shards of a large model.
#[derive(Deserialize)]
struct ShardIndex {
    weight_map: BTreeMap<String, String>,
}

impl Manifest {
    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("its keys are strings")
    }

    pub(super) fn hash(&self) -> String {
        blake3::hash(&self.encode()).to_string()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.values().map(|it| it.bytes).sum()
    }

    /// Describes the first file in which `found` differs.
    pub(super) fn difference(&self, found: &Self) -> Option<String> {
        let mut paths = self.0.keys().chain(found.0.keys());
        paths.find_map(|path| match (self.0.get(path), found.0.get(path)) {
            (Some(_), None) => Some(format!("{path} is missing")),
            (None, _) => Some(format!("{path} does not belong to it")),
            (own, other) => (own != other).then(|| format!("{path} has changed")),
        })
    }
}

impl Folder {
    /// Hashes a file, or the files below a directory that are not hidden. It follows symbolic links.
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let (mut manifest, mut pending) = (Manifest::default(), Vec::new());
        let root = match path.parent().zip(path.file_name()) {
            Some((parent, _)) if !path.is_dir() => parent,
            _ => path,
        };
        pending.push(path.to_owned());
        for _ in 0..2 * MODEL_FILES_MAX {
            let Some(path) = pending.pop() else { break };
            let failed = |error| file_failure(&path, &error);
            let metadata = fs::metadata(&path).map_err(failed)?;
            if metadata.is_dir() {
                for entry in fs::read_dir(&path).map_err(failed)? {
                    let entry = entry.map_err(failed)?;
                    let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
                    pending.extend((!is_hidden).then(|| entry.path()));
                }
                continue;
            }
            let name = path.strip_prefix(root).ok().and_then(Path::to_str);
            let Some(name) = name.filter(|_| metadata.is_file()) else {
                return Err(file_failure(&path, &"it is not a regular file with a name in UTF-8"));
            };
            check_path(name)?;
            let mut hasher = blake3::Hasher::new();
            hasher.update_reader(open(&path)?).map_err(failed)?;
            let content = Content { bytes: hasher.count(), blake3: hasher.finalize().to_string() };
            manifest.0.insert(name.to_owned(), content);
        }
        if !pending.is_empty() || manifest.0.len() > MODEL_FILES_MAX {
            return Err(file_failure(path, &format!("a model can have {MODEL_FILES_MAX} files")));
        }
        Ok(Self { root: root.to_owned(), manifest })
    }

    /// Fails if there are no files, if a Safetensors file is inconsistent, or if a shard is missing.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.manifest.0.is_empty() {
            return Err(file_failure(&self.root, &"it has no files"));
        }
        for (name, content) in &self.manifest.0 {
            let (path, lowercase) = (self.root.join(name), name.to_lowercase());
            let checked = match lowercase.rsplit_once(".safetensors") {
                Some((_, "")) => check_safetensors(&open(&path)?, content.bytes),
                Some((_, ".index.json")) => self.check_shards(open(&path)?, Path::new(name)),
                _ => Ok(()),
            };
            checked.map_err(|error| file_failure(&path, &error))?;
        }
        Ok(())
    }

    fn check_shards(&self, index: File, name: &Path) -> io::Result<()> {
        let text = io::BufReader::new(index.take(MODEL_INDEX_BYTES_MAX));
        let ShardIndex { weight_map } = serde_json::from_reader(text)?;
        let is_present = |shard: &String| {
            name.with_file_name(shard).to_str().is_some_and(|it| self.manifest.0.contains_key(it))
        };
        match weight_map.values().find(|it| !is_present(it)) {
            Some(shard) => Err(io::Error::other(format!("its shard {shard} is missing"))),
            None => Ok(()),
        }
    }
}

fn check_safetensors(file: &File, bytes: u64) -> io::Result<()> {
    let read = |length| {
        let mut read = Vec::new();
        file.take(length).read_to_end(&mut read).map(|_| read)
    };
    let prefix = read(safetensors::PREFIX_BYTES)?;
    if prefix == b"version " {
        return Err(io::Error::other("it is a Git LFS pointer; run `git lfs pull`"));
    }
    let header = safetensors::header_range(&prefix, bytes).map_err(io::Error::other)?;
    safetensors::entries(&read(header.end - header.start)?, bytes)
        .map(drop)
        .map_err(io::Error::other)
}

/// Fails unless a path stays within its folder, and is not hidden.
pub(super) fn check_path(path: &str) -> Result<(), Failure> {
    let is_plain = |part: &str| !part.is_empty() && !part.starts_with('.');
    if path.len() <= MODEL_PATH_BYTES_MAX && path.split('/').all(is_plain) {
        return Ok(());
    }
    let rule = format!(
        "a path in a model is relative, not hidden, and has at most {MODEL_PATH_BYTES_MAX} bytes"
    );
    Err(file_failure(Path::new(path), &rule))
}

pub(super) fn open(path: &Path) -> Result<File, Failure> {
    File::options().read(true).open(path).map_err(|error| file_failure(path, &error))
}

/// Creates a file below `root`, and its directories.
pub(super) fn create(root: &Path, path: &str) -> Result<File, Failure> {
    check_path(path)?;
    let path = root.join(path);
    let made = fs::create_dir_all(path.parent().unwrap_or(root));
    made.and_then(|()| File::create_new(&path)).map_err(|error| file_failure(&path, &error))
}

pub(super) fn file_failure(path: &Path, cause: &dyn std::fmt::Display) -> Failure {
    Failure::failed(format!("{}: {cause}", path.display()))
}
