//! Reads small files with a size limit, and writes files atomically. These functions block.

use std::fs::{File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use pyralog_formats::text::str_without_bom;
use serde::de::DeserializeOwned;
use tempfile::NamedTempFile;

use crate::Failure;

/// The maximum size of a settings file. A thousand peers with ML-KEM keys take less than half of it.
const SETTINGS_BYTES_MAX: u64 = 8 << 20;

/// Returns the contents of a file.
///
/// # Errors
/// Fails if the file cannot be read, or is larger than `bytes_max`.
pub fn read(path: &Path, bytes_max: u64) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let read = open(path).and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes));
    match read {
        Ok(length) if length as u64 <= bytes_max => Ok(bytes),
        Ok(_) => Err(failure(path, format!("the file is larger than {bytes_max} bytes"))),
        Err(error) => Err(failure(path, error)),
    }
}

/// Returns the text of a UTF-8 file, without a byte order mark.
///
/// # Errors
/// Fails like [`read`], or if the file has another encoding.
pub fn read_text(path: &Path, bytes_max: u64) -> Result<String, Failure> {
    let text = String::from_utf8(read(path, bytes_max)?);
    let text = text.map_err(|_| failure(path, "the file is not UTF-8 text"))?;
    Ok(str_without_bom(&text).to_owned())
}

/// Parses a TOML file.
///
/// # Errors
/// Fails like [`read_text`], or with the line that does not fit `T`.
pub fn read_toml<T: DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    let text = read_text(path, SETTINGS_BYTES_MAX)?;
    toml::from_str(&text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        Failure::usage(format!("{}:{line}: {}", path.display(), error.message()))
    })
}

/// Replaces a file that anyone may read. When this returns, the new contents survive a power failure.
///
/// # Errors
/// Fails if the file cannot be written. It then has its old or its new contents.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    write(path, bytes, |file| {
        file.as_file().set_permissions(Permissions::from_mode(0o644))?;
        Ok(file.persist(path)?)
    })
}

/// Creates a file that only its owner may read, durably.
///
/// # Errors
/// Fails if the file exists or cannot be written.
pub fn create_secret(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    write(path, bytes, |file| Ok(file.persist_noclobber(path)?))
}

fn write(
    path: &Path,
    bytes: &[u8],
    rename: impl FnOnce(NamedTempFile) -> io::Result<File>,
) -> Result<(), Failure> {
    let directory = path.parent().filter(|it| !it.is_empty()).unwrap_or(Path::new("."));
    let written = NamedTempFile::new_in(directory).and_then(|mut file| {
        file.write_all(bytes)?;
        file.as_file().sync_all()?;
        rename(file)?;
        open(directory)?.sync_all()
    });
    written.map_err(|error| failure(path, error))
}

#[expect(clippy::disallowed_methods, reason = "this program has no cores that must not block")]
fn open(path: &Path) -> io::Result<File> {
    File::open(path)
}

fn failure(path: &Path, cause: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("{}: {cause}", path.display()))
}
