//! Builds object store clients from a URL and its related settings.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use url::Url;

use crate::environment::{self, known, names_plain_server};
use crate::limits::{CONNECT_WAIT, REQUEST_WAIT, RETRIES, UPLOAD_WAIT};

/// The settings that identify an object store.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StoreConfig {
    /// The store's URL: `file:///path`, `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix` or
    /// `memory:///prefix`.
    pub url: String,
    /// The address of an alternative server that implements the protocol of the URL's scheme, such as
    /// `http://127.0.0.1:9000`.
    pub endpoint: Option<String>,
    /// The environment variables that [`StoreConfig::takes_variable`] accepts, such as credentials and region, under
    /// the names that each provider's tools use. Invalid UTF-8 in a value is replaced by U+FFFD, and such a value is
    /// rejected.
    pub environment: Vec<(String, String)>,
}

impl fmt::Debug for StoreConfig {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Print only the variable names, because the values are secrets.
        let Self { url, endpoint, environment } = self;
        let names: Vec<&String> = environment.iter().map(|(name, _)| name).collect();
        write!(formatter, "StoreConfig({url}, {endpoint:?}, {names:?})")
    }
}

impl StoreConfig {
    /// Creates a configuration with `url` and no other settings.
    #[must_use]
    pub fn new(url: impl Into<String>) -> Self {
        Self { url: url.into(), ..Self::default() }
    }

    /// Returns whether an environment variable belongs in [`StoreConfig::environment`].
    #[must_use]
    pub fn takes_variable(name: &str) -> bool {
        // On Azure hosts, `IDENTITY_ENDPOINT` holds the address of the managed identity service.
        let prefixes = ["AWS_", "GOOGLE_", "AZURE_"];
        prefixes.iter().any(|prefix| name.starts_with(prefix)) || name == "IDENTITY_ENDPOINT"
    }

    /// Checks that the URL is a valid store URL, without contacting the store.
    ///
    /// # Errors
    /// Returns `OpenError::Url` if the URL is invalid.
    pub fn check(&self) -> Result<(), OpenError> {
        parse(&self.url).map(drop)
    }
}

/// The reason why a store cannot be opened. The message includes a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpenError {
    /// The URL cannot be parsed, or its scheme is not supported.
    Url {
        /// The URL as configured.
        url: String,
        /// A description of the problem.
        problem: String,
    },
    /// The directory of a `file` URL does not exist or cannot be used.
    Directory {
        /// The path of the directory.
        path: PathBuf,
        /// The operating system's error message.
        problem: String,
    },
    /// The client rejected its configuration.
    Client {
        /// The URL.
        url: String,
        /// The underlying error message.
        problem: String,
    },
    /// The store's threads could not be started.
    Threads(String),
}

impl fmt::Display for OpenError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url { problem, .. } => write!(
                formatter,
                "{problem}; use file:///path, s3://bucket/prefix, gs://bucket/prefix, az://container/prefix or memory:///"
            ),
            Self::Directory { path, problem } => write!(
                formatter,
                "the directory of tier.url, {}, cannot be used: {problem}; create it, or mount its file system",
                path.display()
            ),
            Self::Client { url, problem } => write!(
                formatter,
                "the object store {url} cannot be used: {problem}; check tier.url, tier.endpoint \
                 and the variables AWS_*, GOOGLE_*, AZURE_*"
            ),
            Self::Threads(problem) => {
                write!(formatter, "cannot start the object store's threads: {problem}")
            }
        }
    }
}

impl std::error::Error for OpenError {}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scheme {
    File,
    Memory,
    S3,
    Google,
    Azure,
}

/// The kind of requests that a client serves. Uploads may take minutes, while reads need a shorter timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestClass {
    Short,
    Uploads,
}

/// The clients of a store, and the prefix of its keys.
#[derive(Debug)]
pub(crate) struct Location {
    name: String,
    client: Arc<dyn ObjectStore>,
    uploads: Arc<dyn ObjectStore>,
    prefix: String,
    /// The prefix as written in the URL, if it contains percent-encoding. Earlier versions stored objects under this
    /// undecoded prefix.
    legacy_prefix: Option<String>,
    /// The root directory, if the store is a local directory.
    directory: Option<PathBuf>,
}

impl Location {
    pub(crate) fn open(config: &StoreConfig) -> Result<Self, OpenError> {
        let (scheme, url) = parse(&config.url)?;
        let refused = |problem: String| OpenError::Client { url: config.url.clone(), problem };
        let failed = |error: object_store::Error| refused(error.to_string());
        if let Some(name) = environment::unreadable(config) {
            return Err(refused(format!("the variable {name} is not UTF-8")));
        }
        let directory = match scheme {
            Scheme::File => Some(directory_of(&url)?),
            _ => None,
        };
        let client = |calls: RequestClass| -> Result<Arc<dyn ObjectStore>, OpenError> {
            Ok(match (scheme, &directory) {
                (Scheme::File, Some(path)) => {
                    let files = LocalFileSystem::new_with_prefix(path).map_err(failed)?;
                    Arc::new(files.with_automatic_cleanup(true))
                }
                (Scheme::File | Scheme::Memory, _) => Arc::new(InMemory::new()),
                (Scheme::S3, _) => Arc::new(s3(config, calls).build().map_err(failed)?),
                (Scheme::Google, _) => Arc::new(google(config, calls).build().map_err(failed)?),
                (Scheme::Azure, _) => Arc::new(azure(config, calls).build().map_err(failed)?),
            })
        };
        let is_open = |path: &&std::path::PathBuf| {
            path.metadata().is_ok_and(|it| std::os::unix::fs::MetadataExt::mode(&it) & 0o007 != 0)
        };
        if let Some(path) = directory.as_ref().filter(is_open) {
            let path = path.display();
            tracing::warn!(
                "all users of this machine can read the records in {path}: run `chmod 700` on it"
            );
        }
        let (short, is_remote) = (client(RequestClass::Short)?, scheme.variables().is_some());
        let uploads = if is_remote { client(RequestClass::Uploads)? } else { Arc::clone(&short) };
        let unread =
            scheme.variables().map(|prefix| environment::ignored_variable_warnings(config, prefix));
        for text in unread.into_iter().flatten() {
            tracing::warn!(url = config.url, "{text}");
        }
        let written = if directory.is_none() { url.path().trim_matches('/') } else { "" };
        let prefix = Path::from_url_path(written).map_or_else(|_| written.into(), String::from);
        Ok(Self {
            name: config.url.clone(),
            client: short,
            uploads,
            legacy_prefix: (written != prefix).then(|| written.to_owned()),
            prefix,
            directory,
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the client for all requests except uploads.
    pub(crate) fn client(&self) -> &dyn ObjectStore {
        &*self.client
    }

    /// Returns the client for uploads.
    pub(crate) fn uploads(&self) -> &dyn ObjectStore {
        &*self.uploads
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

impl Scheme {
    /// Returns the prefix of the provider's environment variables.
    const fn variables(self) -> Option<&'static str> {
        match self {
            Self::File | Self::Memory => None,
            Self::S3 => Some("AWS_"),
            Self::Google => Some("GOOGLE_"),
            Self::Azure => Some("AZURE_"),
        }
    }
}

fn below(prefix: &str, key: &str) -> Result<Path, object_store::Error> {
    let path = if prefix.is_empty() { key.to_owned() } else { format!("{prefix}/{key}") };
    Path::parse(path.trim_end_matches('/')).map_err(object_store::Error::from)
}

fn parse(text: &str) -> Result<(Scheme, Url), OpenError> {
    let wrong = |problem: String| OpenError::Url { url: text.to_owned(), problem };
    let url = Url::parse(text).map_err(|error| wrong(error.to_string()))?;
    let scheme = match url.scheme() {
        "file" => Scheme::File,
        "memory" => Scheme::Memory,
        "s3" | "s3a" => Scheme::S3,
        "gs" => Scheme::Google,
        "az" | "azure" | "abfs" | "abfss" => Scheme::Azure,
        other => return Err(wrong(format!("`{other}` is not a supported URL scheme"))),
    };
    let bucketless = matches!(scheme, Scheme::File | Scheme::Memory);
    let host = url.host_str().unwrap_or_default();
    if bucketless != host.is_empty() {
        let problem = if bucketless {
            "the path must start with three slashes"
        } else {
            "the bucket name is missing"
        };
        return Err(wrong(problem.to_owned()));
    }
    if url.password().is_some() || url.query().is_some() {
        return Err(wrong("passwords and query options do not belong in the URL".to_owned()));
    }
    Ok((scheme, url))
}

fn directory_of(url: &Url) -> Result<PathBuf, OpenError> {
    let path = url.to_file_path().map_err(|()| OpenError::Url {
        url: url.to_string(),
        problem: "the URL is not a valid file path".to_owned(),
    })?;
    match std::fs::metadata(&path) {
        Ok(found) if found.is_dir() => Ok(path),
        Ok(_) => Err(OpenError::Directory { path, problem: "it is not a directory".to_owned() }),
        Err(error) => Err(OpenError::Directory { path, problem: error.to_string() }),
    }
}

impl RequestClass {
    /// Returns the timeout for one attempt of a request.
    const fn wait(self) -> Duration {
        match self {
            Self::Short => REQUEST_WAIT,
            Self::Uploads => UPLOAD_WAIT,
        }
    }

    /// Returns the retry deadline, measured from the start of the first attempt. No retry starts after it. It allows
    /// one retry if the first attempt times out.
    const fn retry(self) -> Duration {
        self.wait().saturating_add(CONNECT_WAIT)
    }
}

fn retry(calls: RequestClass) -> RetryConfig {
    let retry_timeout = calls.retry();
    RetryConfig { max_retries: RETRIES, retry_timeout, ..RetryConfig::default() }
}

fn options(config: &StoreConfig, calls: RequestClass) -> ClientOptions {
    let is_plain = |url: &String| url.starts_with("http://");
    let plain = config.endpoint.as_ref().map_or_else(|| names_plain_server(config), is_plain);
    ClientOptions::new()
        .with_connect_timeout(CONNECT_WAIT)
        .with_timeout(calls.wait())
        .with_allow_http(plain)
}

fn s3(config: &StoreConfig, calls: RequestClass) -> AmazonS3Builder {
    let mut builder = AmazonS3Builder::new().with_client_options(options(config, calls));
    for (key, value) in known(config) {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = &config.endpoint {
        // Set `S3Endpoint` too, because the client prefers it regardless of the order of the settings. Otherwise
        // `AWS_ENDPOINT_URL_S3` would override `tier.endpoint`.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    builder.with_url(&config.url).with_retry(retry(calls))
}

fn google(config: &StoreConfig, calls: RequestClass) -> GoogleCloudStorageBuilder {
    let options = options(config, calls);
    let mut builder = GoogleCloudStorageBuilder::new().with_client_options(options);
    for (key, value) in known(config) {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    builder.with_url(&config.url).with_retry(retry(calls))
}

fn azure(config: &StoreConfig, calls: RequestClass) -> MicrosoftAzureBuilder {
    let mut builder = MicrosoftAzureBuilder::new().with_client_options(options(config, calls));
    for (key, value) in known(config) {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }
    builder.with_url(&config.url).with_retry(retry(calls))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(url: &str) -> String {
        StoreConfig::new(url).check().unwrap_err().to_string()
    }

    #[test]
    fn a_url_that_names_no_store_is_refused_with_what_to_write() {
        for url in ["", "store", "ftp://host/x", "s3:///prefix", "file://host/x", "memory://x/"] {
            assert!(refused(url).contains("s3://bucket/prefix"), "{url}: {}", refused(url));
        }
        assert!(refused("s3://key:secret@bucket/x").contains("do not belong"));
        assert!(refused("s3://bucket/x?region=a").contains("do not belong"));
    }

    #[test]
    fn a_directory_that_is_not_there_is_not_made() {
        let error = Location::open(&StoreConfig::new("file:///nowhere/at/all")).unwrap_err();
        assert!(error.to_string().contains("mount its file system"), "{error}");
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

    #[test]
    fn the_endpoint_of_the_settings_wins_over_those_of_the_environment() {
        let names = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
        let environment = names.map(|name| (name.to_owned(), "https://else.example".to_owned()));
        let endpoint = Some("http://127.0.0.1:9000".to_owned());
        let config = StoreConfig {
            environment: environment.to_vec(),
            endpoint: endpoint.clone(),
            ..StoreConfig::new("s3://bucket/x")
        };
        // If `S3Endpoint` is set, the client prefers it to any other endpoint setting.
        let key = AmazonS3ConfigKey::S3Endpoint;
        assert_eq!(s3(&config, RequestClass::Short).get_config_value(&key), endpoint);
        let config = StoreConfig { endpoint: None, ..config };
        let found = s3(&config, RequestClass::Short).get_config_value(&key);
        assert_eq!(found.as_deref(), Some("https://else.example"));
    }

    #[test]
    fn a_variable_that_is_not_text_is_named() {
        let environment = vec![("AWS_SECRET_ACCESS_KEY".to_owned(), "\u{FFFD}".to_owned())];
        let config = StoreConfig { environment, ..StoreConfig::new("s3://bucket/x") };
        let refused = Location::open(&config).unwrap_err().to_string();
        assert!(refused.contains("AWS_SECRET_ACCESS_KEY is not UTF-8"), "{refused}");
    }

    #[test]
    fn secrets_are_not_shown() {
        let environment = vec![("AWS_SECRET_ACCESS_KEY".to_owned(), "hush".to_owned())];
        let config = StoreConfig { environment, ..StoreConfig::new("s3://bucket/x") };
        let location = Location::open(&config);
        assert!(!format!("{config:?}").contains("hush"));
        assert!(!format!("{:?}", location.map(|location| location.name)).contains("hush"));
    }
}
