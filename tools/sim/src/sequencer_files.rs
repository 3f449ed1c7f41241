//! External changes to the sequencer files while the server is down: a fault that restores an old file, and an
//! operator who repairs the loss.

use std::path::{Path, PathBuf};

use pyralog_runtime::file::{SparseFile, blocking};
use pyralog_runtime::rng::Rng;

use crate::scenario::below;

/// The directory of the high-water marks of Scarab ids.
const MARKS: &str = "/data/scarab";
/// The directory of the counters.
const COUNTERS: &str = "/data/obelisk";
/// The byte offset in a sidecar file of the stride's base-2 logarithm.
const STRIDE_AT: usize = 14;
/// The byte offset in a sidecar file of the bound: a value that the obelisk is known to have reached.
const BOUND_AT: usize = 40;

/// The contents of an obelisk's directory.
#[derive(Debug)]
struct ObeliskFiles {
    directory: PathBuf,
    stride: u64,
    /// The lower bound that the sidecar attests for the obelisk's value.
    bound: u64,
    files: Vec<(PathBuf, u64)>,
}

impl ObeliskFiles {
    /// Returns the value that the obelisk's files encode.
    fn value(&self) -> u64 {
        let of_file = |(path, len): &(PathBuf, u64)| number(path).saturating_mul(self.stride) + len;
        self.files.iter().map(of_file).max().unwrap_or(0)
    }
}

/// An obelisk whose files can be rolled back to an older state.
#[derive(Debug)]
pub struct ObeliskRollback(ObeliskFiles);

impl ObeliskRollback {
    /// Chooses an obelisk whose rollback the server must detect, if one exists.
    pub fn choose(rng: &mut Rng) -> Option<Self> {
        let found = [MARKS, COUNTERS].map(obelisks).into_iter().flatten();
        // If the bound in an obelisk's sidecar exceeds the value that its files encode, the obelisk is already corrupt.
        let is_sound = |found: &ObeliskFiles| (1..=found.value()).contains(&found.bound);
        let mut noted: Vec<_> = found.filter(is_sound).collect();
        (!noted.is_empty()).then(|| Self(noted.swap_remove(below(rng, noted.len()))))
    }

    /// Returns the obelisk's directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.directory
    }

    /// Deletes the obelisk's generation files. Usually also creates a new generation file whose value is below the
    /// bound in the sidecar.
    pub fn roll_back(&self, rng: &mut Rng) {
        let ObeliskFiles { directory, stride, bound, files } = &self.0;
        for (path, _) in files {
            blocking::remove_file(path).ok(); // On a disk error the file remains, which is acceptable.
        }
        if rng.below(3) > 0 {
            let value = rng.below(*bound);
            let path = directory.join(format!("{:08x}.obelisk", value / stride));
            if let Ok(mut old) = SparseFile::create_new(&path) {
                old.extend(value % stride).ok(); // On error the file stays empty, which is an even older state.
            }
        }
        blocking::sync_dir(directory).ok(); // On error, a power failure may undo the rollback.
    }
}

/// Returns the highest id high-water mark, in milliseconds since the Scarab epoch.
#[must_use]
pub fn highest() -> u64 {
    obelisks(MARKS).iter().map(ObeliskFiles::value).max().unwrap_or(0)
}

/// Removes all id high-water marks. The caller must configure the time at which ids resume.
pub fn remove() {
    for found in obelisks(MARKS) {
        let sidecar = found.directory.join("sidecar");
        for path in found.files.iter().map(|(path, _)| path).chain([&sidecar]) {
            blocking::remove_file(path).ok(); // An error means that the file does not exist.
        }
        blocking::sync_dir(&found.directory).ok(); // On error, a power failure may undo the removal.
    }
}

/// Reads all obelisks in the directory `folder`.
fn obelisks(folder: &str) -> Vec<ObeliskFiles> {
    let entries = blocking::list_dir(Path::new(folder)).unwrap_or_default();
    let directories = entries.into_iter().filter(|entry| entry.is_dir);
    directories.map(|entry| read_obelisk(Path::new(folder).join(entry.name))).collect()
}

fn read_obelisk(directory: PathBuf) -> ObeliskFiles {
    let sidecar = blocking::read_start(&directory.join("sidecar"), 64).unwrap_or_default();
    let bound = sidecar.get(BOUND_AT..BOUND_AT + 8).and_then(|bytes| bytes.try_into().ok());
    let stride = sidecar.get(STRIDE_AT).copied().filter(|power| (32..=43).contains(power));
    let entries = blocking::list_dir(&directory).unwrap_or_default().into_iter();
    let files = entries.filter(|entry| entry.name.ends_with(".obelisk"));
    let files = files.map(|entry| (directory.join(entry.name), entry.len)).collect();
    ObeliskFiles {
        stride: 1 << stride.unwrap_or(43),
        bound: bound.map_or(0, u64::from_le_bytes),
        files,
        directory,
    }
}

/// Parses the hexadecimal number in a file's name. Returns 0 if the name is not a number.
fn number(path: &Path) -> u64 {
    let name = path.file_stem().and_then(|stem| stem.to_str());
    name.and_then(|name| u64::from_str_radix(name, 16).ok()).unwrap_or(0)
}
