//! The settings of an object store, and the rules for its URL.

use std::fmt;
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::memory::InMemory;
use url::Url;

use crate::{environment, failure, providers, without_credentials};

/// The settings that identify an object store.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StoreConfig {
    /// The store's URL: `file:///path`, `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix` or
    /// `memory:///prefix`.
    pub url: String,
    /// The address of an alternative server that implements the protocol of the URL's scheme, such as
    /// `http://127.0.0.1:9000`.
    pub endpoint: Option<String>,
    /// Environment variables, such as credentials and region, under the names that each provider's tools use. Invalid
    /// UTF-8 in a value is replaced by U+FFFD, and such a value is rejected.
    pub environment: Vec<(String, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scheme {
    File,
    Memory,
    S3,
    Google,
    Azure,
}

impl fmt::Debug for StoreConfig {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Print only the variable names, because the values are secrets.
        let url = without_credentials(&self.url);
        let endpoint = self.endpoint.as_deref().map(without_credentials);
        let names: Vec<&String> = self.environment.iter().map(|(name, _)| name).collect();
        write!(formatter, "StoreConfig({url}, {endpoint:?}, {names:?})")
    }
}

impl StoreConfig {
    /// Creates a configuration with `url` and no other settings.
    #[must_use]
    pub fn new(url: impl Into<String>) -> Self {
        Self { url: url.into(), ..Self::default() }
    }

    /// Creates a configuration with `url` and the providers' variables in the environment of this process.
    #[must_use]
    pub fn from_environment(url: impl Into<String>) -> Self {
        Self { environment: environment::of_process(), ..Self::new(url) }
    }

    /// Returns the parsed URL, without contacting the store.
    ///
    /// # Errors
    /// Returns the problem and its remedy if the URL names no store.
    pub fn parsed_url(&self) -> Result<Url, String> {
        self.parse().map(|(_, url)| url)
    }

    /// Returns warnings about the provider's variables that are set but ignored.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        match self.parse() {
            Ok((Scheme::S3, _)) => environment::ignored_variable_warnings(self, "AWS_"),
            Ok((Scheme::Azure, _)) => environment::ignored_variable_warnings(self, "AZURE_"),
            _ => Vec::new(),
        }
    }

    /// Returns a client for the whole bucket or container of the URL. Sends no request.
    ///
    /// # Errors
    /// Fails if the URL or a variable is invalid, and for a `file` URL, because each program has its own rules for
    /// local files.
    pub fn connect(&self) -> object_store::Result<Arc<dyn ObjectStore>> {
        let (scheme, url) = self.parse().map_err(failure)?;
        let client = match scheme {
            Scheme::File => return Err(failure("a local directory needs no client")),
            Scheme::Memory => return Ok(Arc::new(InMemory::new())),
            Scheme::S3 => providers::s3(self, &url)?,
            Scheme::Google => providers::google(self, &url)?,
            Scheme::Azure => providers::azure(self, &url)?,
        };
        Ok(Arc::new(client))
    }

    fn parse(&self) -> Result<(Scheme, Url), String> {
        let wrong = |problem: &str| {
            format!(
                "{problem}; use file:///path, s3://bucket/prefix, gs://bucket/prefix, az://container/prefix or memory:///"
            )
        };
        let url = Url::parse(&self.url).map_err(|error| wrong(&error.to_string()))?;
        let scheme = match url.scheme() {
            "file" => Scheme::File,
            "memory" => Scheme::Memory,
            "s3" | "s3a" => Scheme::S3,
            "gs" => Scheme::Google,
            "az" | "azure" | "abfs" | "abfss" | "adl" => Scheme::Azure,
            other => return Err(wrong(&format!("`{other}` is not a supported URL scheme"))),
        };
        let has_host = url.host_str().is_some_and(|host| !host.is_empty());
        match (matches!(scheme, Scheme::File | Scheme::Memory), has_host) {
            (true, true) => Err(wrong("the path must start with three slashes")),
            (false, false) => Err(wrong("the bucket name is missing")),
            _ if url.password().is_some() || url.query().is_some() => {
                Err(wrong("passwords and query options do not belong in the URL"))
            }
            _ => Ok((scheme, url)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(url: &str) -> String {
        StoreConfig::new(url).connect().unwrap_err().to_string()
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
    fn a_variable_that_is_not_text_is_named() {
        let environment = vec![("AWS_SECRET_ACCESS_KEY".to_owned(), "\u{FFFD}".to_owned())];
        let config = StoreConfig { environment, ..StoreConfig::new("s3://bucket/x") };
        let refused = config.connect().unwrap_err().to_string();
        assert!(refused.contains("AWS_SECRET_ACCESS_KEY is not UTF-8"), "{refused}");
    }

    #[test]
    fn secrets_are_not_shown() {
        let environment =
            [("AZURE_STORAGE_ACCOUNT", "a"), ("AZURE_STORAGE_SAS_TOKEN", "sv=1&sig=hush")];
        let environment = environment.map(|(name, value)| (name.into(), value.into())).to_vec();
        let config = StoreConfig { environment, ..StoreConfig::new("az://box/x") };
        assert!(!format!("{config:?} {:?}", config.connect().unwrap()).contains("hush"));
    }
}
