//! Opens the client of a store, and maps keys to its paths.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use pyralog_objects::StoreConfig;
use pyralog_runtime::file::blocking::make_private;
use url::Url;

/// The mode bit of a directory that all users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// The reason why a store cannot be opened. The message includes a remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The URL cannot be parsed, or its scheme is not supported.
    #[error("{0}")]
    Url(String),
    /// The directory of a `file` URL does not exist or cannot be used.
    #[error(
        "the directory of tier.url, {path}, cannot be used: {problem}; create it, or mount its \
         file system"
    )]
    Directory {
        /// The path of the directory.
        path: PathBuf,
        /// The operating system's error message.
        problem: String,
    },
    /// The client rejected its configuration.
    #[error(
        "the object store {url} cannot be used: {problem}; check tier.url, tier.endpoint and the \
         variables AWS_*, GOOGLE_*, AZURE_*"
    )]
    Client {
        /// The URL.
        url: String,
        /// The underlying error message.
        problem: String,
    },
    /// The store's threads could not be started.
    #[error("cannot start the object store's threads: {0}")]
    Threads(String),
}

/// The client of a store, and the prefix of its keys.
#[derive(Debug)]
pub(crate) struct Location {
    name: String,
    client: Arc<dyn ObjectStore>,
    prefix: String,
    /// The prefix as written in the URL, if it contains percent-encoding. Earlier versions stored objects under this
    /// undecoded prefix.
    legacy_prefix: Option<String>,
    /// The root directory, if the store is a local directory.
    directory: Option<PathBuf>,
}

impl Location {
    pub(crate) fn open(config: &StoreConfig) -> Result<Self, OpenError> {
        let url = config.parsed_url().map_err(OpenError::Url)?;
        let failed = |error: object_store::Error| OpenError::Client {
            url: config.url.clone(),
            problem: error.to_string(),
        };
        let directory = (url.scheme() == "file").then(|| directory_of(&url)).transpose()?;
        let client: Arc<dyn ObjectStore> = match &directory {
            Some(path) => {
                let files = LocalFileSystem::new_with_prefix(path).map_err(failed)?;
                Arc::new(files.with_automatic_cleanup(true))
            }
            None => config.connect().map_err(failed)?,
        };
        if let Some(message) = directory.as_deref().and_then(make_private) {
            tracing::warn!("{message}");
        }
        for text in config.warnings() {
            tracing::warn!(url = config.url, "{text}");
        }
        let written = if directory.is_none() { url.path().trim_matches('/') } else { "" };
        let prefix = Path::from_url_path(written).map_or_else(|_| written.into(), String::from);
        Ok(Self {
            name: config.url.clone(),
            client,
            legacy_prefix: (written != prefix).then(|| written.to_owned()),
            prefix,
            directory,
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn client(&self) -> &dyn ObjectStore {
        &*self.client
    }

    pub(crate) fn directory(&self) -> Option<&PathBuf> {
        self.directory.as_ref()
    }

    /// Returns the store path of `key`.
    pub(crate) fn path(&self, key: &str) -> Result<Path, object_store::Error> {
        below(&self.prefix, key)
    }

    /// Returns the path at which earlier versions stored `key`, if it differs from the current path.
    pub(crate) fn former_path(&self, key: &str) -> Option<Path> {
        below(self.legacy_prefix.as_ref()?, key).ok()
    }

    /// Returns the key of a store path, or `None` if the path is outside the prefix.
    pub(crate) fn key(&self, path: &Path) -> Option<String> {
        let former = self.legacy_prefix.as_deref();
        let prefixes = [Some(self.prefix.as_str()), former].into_iter().flatten();
        let mut keys = prefixes.filter_map(|prefix| path.as_ref().strip_prefix(prefix));
        Some(keys.next()?.trim_start_matches('/').to_owned())
    }
}

fn below(prefix: &str, key: &str) -> Result<Path, object_store::Error> {
    let path = if prefix.is_empty() { key.to_owned() } else { format!("{prefix}/{key}") };
    Path::parse(path.trim_end_matches('/')).map_err(object_store::Error::from)
}

fn directory_of(url: &Url) -> Result<PathBuf, OpenError> {
    let invalid = |()| OpenError::Url("the URL is not a valid file path".to_owned());
    let path = url.to_file_path().map_err(invalid)?;
    match std::fs::metadata(&path) {
        // Making such a directory private would break other programs.
        Ok(found) if found.permissions().mode() & STICKY != 0 || path.parent().is_none() => {
            let problem = "all users share it, so the store needs a subdirectory".to_owned();
            Err(OpenError::Directory { path, problem })
        }
        Ok(found) if found.is_dir() => Ok(path),
        Ok(_) => Err(OpenError::Directory { path, problem: "it is not a directory".to_owned() }),
        Err(error) => Err(OpenError::Directory { path, problem: error.to_string() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_is_not_there_is_not_made() {
        let error = Location::open(&StoreConfig::new("file:///nowhere/at/all")).unwrap_err();
        assert!(error.to_string().contains("mount its file system"), "{error}");
    }

    #[test]
    fn a_directory_that_all_users_can_read_becomes_private_or_is_refused() {
        for (before, after) in [(0o755, 0o700), (0o750, 0o750), (0o1777, 0o1777)] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path();
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(before)).unwrap();
            let url = format!("file://{}", path.display());
            assert_eq!(Location::open(&StoreConfig::new(url)).is_ok(), before & STICKY == 0);
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o1777, after);
        }
    }

    #[test]
    fn keys_lie_below_the_prefix_of_the_url() {
        let location = Location::open(&StoreConfig::new("memory:///a/b/")).unwrap();
        let path = location.path("7/x.seg").unwrap();
        assert_eq!(path.as_ref(), "a/b/7/x.seg");
        assert_eq!(location.key(&path).as_deref(), Some("7/x.seg"));
    }

    #[test]
    fn a_prefix_with_a_space_is_stored_as_such_and_the_former_place_is_known() {
        let location = Location::open(&StoreConfig::new("memory:///my logs/é")).unwrap();
        let path = location.path("7/x.seg").unwrap();
        assert_eq!(path.as_ref(), "my logs/é/7/x.seg");
        let former = location.former_path("7/x.seg").unwrap();
        assert_eq!(former.as_ref(), "my%20logs/%C3%A9/7/x.seg");
        for path in [path, former] {
            assert_eq!(location.key(&path).as_deref(), Some("7/x.seg"));
        }
        let plain = Location::open(&StoreConfig::new("memory:///a/b")).unwrap();
        assert_eq!(plain.former_path("7/x.seg"), None);
    }
}
