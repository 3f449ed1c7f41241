//! References to files or parts of files, which hold their location, size and hash.
//!
//! A reference is ordinary data, which any user can forge. Every access therefore checks the location against the roots, and no
//! content is returned before all of it has been hashed.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::execution::runtime_env::RuntimeEnv;
use object_store::path::Path as ObjectPath;
use pyralog_objects::without_credentials;
use pyralog_tensor::Tensor;
use pyralog_tensor::safetensors::{self, PREFIX_BYTES};
use rustix::fs::{CWD, Mode, OFlags, openat};
use serde::{Deserialize, Serialize};

use super::location::FileLocation;
use crate::bridge::{run_blocking, wait_for};
use crate::failure::{Failure, Status};
use crate::limits::{FILE_CONTENT_BYTES_MAX, REFERENCE_BLOCK_BYTES};
use crate::session::Session;
use crate::stores::is_url;
use crate::tensors::Budget;

/// The value that a row stores.
#[derive(Debug, Serialize, Deserialize)]
pub struct FileReference {
    location: String,
    /// The start of the content, or `None` if it is the whole file.
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    size: u64,
    blake3: String,
}

/// The access of a session to the files under its roots. All methods block.
#[derive(Clone, Debug)]
pub struct ReferencedFiles {
    roots: Arc<[String]>,
    runtime: Arc<RuntimeEnv>,
    budget: Budget,
}

enum OpenFile {
    Local(File),
    Remote(FileLocation),
}

/// Reads a range of a file in blocks, and hashes it.
struct HashingReader<'a> {
    file: OpenFile,
    position: u64,
    end: u64,
    hasher: blake3::Hasher,
    budget: &'a Budget,
}

impl FileReference {
    /// Parses the JSON form.
    ///
    /// # Errors
    /// Fails if the text is not a reference.
    pub fn parse(json: &str) -> Result<Self, Failure> {
        serde_json::from_str(json).map_err(|_| {
            failure("22023", format!("{json:.100} is not a file reference"))
                .hint("create one with file_reference(location)")
        })
    }

    /// Returns the JSON form.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

impl ReferencedFiles {
    /// Returns the access of a session.
    #[must_use]
    pub fn of(session: &Session) -> Self {
        Self {
            roots: session.settings().file_roots.clone(),
            runtime: session.context().runtime_env(),
            budget: Budget::of(session),
        }
    }

    /// Returns the same access with a time limit that starts now, and an empty reservation for the results.
    #[must_use]
    pub fn restarted(&self) -> (Self, MemoryReservation) {
        (Self { budget: self.budget.restarted(), ..self.clone() }, self.budget.reservation())
    }

    /// Hashes a file, or the part that has this offset and length.
    ///
    /// # Errors
    /// Fails if the file is outside the roots, cannot be read, or ends before the part does.
    pub fn reference(
        &self,
        location: &str,
        part: Option<[u64; 2]>,
    ) -> Result<FileReference, Failure> {
        let create = || {
            let (file, file_size) = self.open(location)?;
            let [offset, size] = part.unwrap_or([0, file_size]);
            if offset.saturating_add(size) > file_size {
                return Err(failure(
                    "22023",
                    format!("the part ends after the file, which has {file_size} bytes"),
                ));
            }
            let blake3 = finish(self.reader(file, offset, size))?;
            Ok(FileReference {
                location: location.to_owned(),
                offset: part.map(|_| offset),
                size,
                blake3,
            })
        };
        run_blocking(create).map_err(|it| it.within(location))
    }

    /// Returns the content of a reference, and adds its size to `memory`.
    ///
    /// # Errors
    /// Fails if the file is outside the roots, is missing or has changed, or if the content exceeds a limit.
    pub fn content(
        &self,
        reference: &FileReference,
        memory: &MemoryReservation,
    ) -> Result<Vec<u8>, Failure> {
        self.verified(reference, |reader| read_exactly(reader, reference.size, memory))
    }

    /// Returns a tensor of a Safetensors file, and adds its size to `memory`. The rest of the file is only hashed.
    ///
    /// # Errors
    /// Fails like [`Self::content`], or if the file has no such tensor.
    pub fn tensor(
        &self,
        reference: &FileReference,
        name: &str,
        memory: &MemoryReservation,
    ) -> Result<Tensor<'static>, Failure> {
        self.verified(reference, |reader| {
            let (size, scratch) = (reference.size, self.budget.reservation());
            let header = safetensors::header_range(
                &read_exactly(reader, size.min(PREFIX_BYTES), &scratch)?,
                size,
            )?;
            let entries = safetensors::entries(
                &read_exactly(reader, header.end - header.start, &scratch)?,
                size,
            )?;
            let found = entries.into_iter().find(|it| it.0 == name);
            let (_, entry) = found
                .ok_or_else(|| failure("42704", format!("there is no tensor `{name:.100}`")))?;
            let (element, range) = (entry.readable_element()?, entry.range());
            io::copy(&mut (&mut *reader).take(range.start - header.end), &mut io::sink())?;
            Ok(Tensor::new(
                element,
                entry.shape,
                read_exactly(reader, range.end - range.start, memory)?,
            )?)
        })
    }

    /// Calls `read` with the content, and returns its result only if the whole content has the size and the hash of the reference.
    fn verified<T>(
        &self,
        reference: &FileReference,
        read: impl FnOnce(&mut dyn Read) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let FileReference { location, offset, size, blake3 } = reference;
        let changed = |how| {
            failure(
                "XX001",
                format!("the file has changed since it was referenced: its {how} differs"),
            )
        };
        let verify = || {
            let (file, file_size) = self.open(location)?;
            if offset.map_or(*size != file_size, |it| it.saturating_add(*size) > file_size) {
                return Err(changed("size"));
            }
            let mut reader = self.reader(file, offset.unwrap_or(0), *size);
            let result = read(&mut reader);
            // A change is also the better explanation for a malformed header.
            let is_malformed =
                result.as_ref().is_err_and(|it| matches!(it.sqlstate(), Some("22P04" | "42704")));
            if (result.is_ok() || is_malformed) && finish(reader)? != *blake3 {
                Err(changed("hash"))
            } else {
                result
            }
        };
        run_blocking(verify).map_err(|it| it.within(location))
    }

    fn reader(&self, file: OpenFile, offset: u64, size: u64) -> BufReader<HashingReader<'_>> {
        let reader = HashingReader {
            file,
            position: offset,
            end: offset + size,
            hasher: blake3::Hasher::new(),
            budget: &self.budget,
        };
        BufReader::with_capacity(
            usize::try_from(size).unwrap_or(usize::MAX).clamp(1, REFERENCE_BLOCK_BYTES),
            reader,
        )
    }

    /// Opens a file under a root, and returns its size.
    fn open(&self, location: &str) -> Result<(OpenFile, u64), Failure> {
        let missing = || failure("58P01", "the file does not exist".to_owned());
        if !is_url(location) {
            let file = self.open_local(Path::new(location))?.ok_or_else(missing)?;
            let size = file.metadata()?.len();
            return Ok((OpenFile::Local(file), size));
        }
        // The store comes from the root, so that a location cannot name another host.
        let mut roots =
            self.roots.iter().filter(|it| is_url(it)).map(|it| it.trim_end_matches('/'));
        let found =
            roots.find_map(|root| Some((root, location.strip_prefix(root)?.strip_prefix('/')?)));
        let (root, rest) = found.ok_or_else(outside)?;
        // This decodes the path, and then rejects `.`, `..` and empty segments.
        let rest = ObjectPath::from_url_path(rest).map_err(|_| outside())?;
        let file = FileLocation::named(root, &self.runtime)?.join(rest.as_ref())?;
        let size = wait_for(file.size())?.ok_or_else(missing)?;
        Ok((OpenFile::Remote(file), size))
    }

    fn open_local(&self, path: &Path) -> Result<Option<File>, Failure> {
        let stated = || self.roots.iter().filter(|it| !is_url(it)).map(Path::new);
        let resolved: Vec<_> = stated().filter_map(|it| it.canonicalize().ok()).collect();
        // The first check needs no access to the path, so an error reveals nothing about the files outside.
        let is_inside = |path: &Path| resolved.iter().any(|it| path.starts_with(it));
        if !(is_inside(path) || stated().any(|it| path.starts_with(it)))
            || path.components().any(|it| it == Component::ParentDir)
        {
            return Err(outside());
        }
        let path = match path.canonicalize() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            path => Some(path?).filter(|it| is_inside(it)).ok_or_else(outside)?,
        };
        // Opening a device can have effects, so the type is checked before as well as after.
        let irregular = || failure("42809", "only a regular file can be referenced".to_owned());
        if !path.metadata()?.is_file() {
            return Err(irregular());
        }
        let file = open_without_links(path)?;
        if file.metadata()?.is_file() { Ok(Some(file)) } else { Err(irregular()) }
    }
}

impl Read for HashingReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.budget.check_time().map_err(io::Error::other)?;
        let left = usize::try_from(self.end - self.position).unwrap_or(usize::MAX);
        let len = into.len().min(left).min(REFERENCE_BLOCK_BYTES);
        let (into, end) = (&mut into[..len], self.position + len as u64);
        match &self.file {
            OpenFile::Local(file) => file.read_exact_at(into, self.position)?,
            OpenFile::Remote(file) => {
                (&wait_for(file.read(self.position..end))?[..]).read_exact(into)?;
            }
        }
        self.hasher.update(into);
        self.position = end;
        Ok(len)
    }
}

/// Checks that a root is an absolute path, or the URL of an object store.
///
/// # Errors
/// Fails if it is neither.
pub fn check_file_root(root: &str) -> Result<(), Failure> {
    let shown = without_credentials(root);
    let is_valid = match root.split_once("://") {
        Some((scheme, rest)) => {
            !scheme.eq_ignore_ascii_case("file")
                && rest.contains(|it| it != '/')
                && !rest.contains('#')
                && shown == root
        }
        None => root.starts_with('/'),
    };
    let text = format!(
        "query.file_roots: {shown:?} is neither an absolute path nor a URL such as s3://bucket/prefix"
    );
    if is_valid { Ok(()) } else { Err(Failure::usage(text)) }
}

/// Opens a canonical path one component at a time, so that a link which has replaced one of them since the check is not followed.
fn open_without_links(mut path: PathBuf) -> io::Result<File> {
    let name = path.file_name().unwrap_or_default().to_owned();
    path.pop();
    let flags = OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut directory = openat(CWD, "/", flags | OFlags::PATH, Mode::empty())?;
    for part in path.iter().skip(1) {
        directory =
            openat(&directory, part, flags | OFlags::PATH | OFlags::DIRECTORY, Mode::empty())?;
    }
    Ok(openat(
        &directory,
        &name,
        flags | OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY,
        Mode::empty(),
    )?
    .into())
}

fn read_exactly(
    reader: &mut dyn Read,
    size: u64,
    memory: &MemoryReservation,
) -> Result<Vec<u8>, Failure> {
    let size = usize::try_from(size).unwrap_or(usize::MAX);
    if size.saturating_add(memory.size()) > FILE_CONTENT_BYTES_MAX {
        let text = format!(
            "the referenced content of a batch of rows can have {FILE_CONTENT_BYTES_MAX} bytes"
        );
        return Err(
            failure("54000", text).hint("select fewer rows, or reference parts of the file")
        );
    }
    memory.try_grow(size)?;
    let mut bytes = vec![0; size];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Reads the rest, and returns the hash of everything in hexadecimal.
fn finish(mut reader: BufReader<HashingReader<'_>>) -> io::Result<String> {
    io::copy(&mut reader, &mut io::sink())?;
    Ok(reader.get_ref().hasher.finalize().to_string())
}

fn outside() -> Failure {
    failure("42501", "the location is not under a root for file references".to_owned())
        .hint("use an absolute path or a URL without `..`, under an entry of the setting query.file_roots")
}

fn failure(sqlstate: &str, message: String) -> Failure {
    Failure::new(Status::Failure, message).with_sqlstate(sqlstate)
}
