//! Iceberg tables that follow a log or a table of a database: their definitions, their files, and the commit protocol.
//!
//! The catalog has only the definition. The progress is stored in the table itself, so any process can continue an export.
//!
//! `docs/clients/iceberg.md` is the manual, and `docs/internals/decisions/0048-iceberg.md` gives the reasons for the design.

mod archive;
mod columns;
mod folder;
mod log;
mod retained;
mod rewrite;
mod table;
mod upsert;
mod writer;

use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_client::{Permission, Scope};
use pyralog_iceberg::limits::{LOCATION_BYTES_MAX, TABLES_MAX};
use pyralog_objects::without_credentials;
use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Change};
use crate::failure::Failure;
use crate::session::Session;
pub use columns::source_fields;
pub use log::LogExport;
pub use table::{IcebergTable, is_commit_conflict};
pub use writer::PendingCommit;

/// The catalog entry of an Iceberg table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IcebergDefinition {
    /// The database, if the source is one of its tables.
    pub database: Option<String>,
    /// The name of the log or table.
    pub source: String,
    /// The URL of the table's directory, as [`location_url`] returns it.
    pub location: String,
    /// The time between the updates by a query server.
    pub commit_interval: Duration,
    /// The time for which a snapshot stays readable after it has been replaced.
    pub snapshot_retention: Duration,
    /// Whether rows stay after retention or truncation has removed their records from the log.
    #[serde(default)]
    pub is_archive: bool,
    /// The reason why the last update by a query server failed.
    pub error: Option<String>,
}

impl IcebergDefinition {
    /// Returns the name of the source with that of its database. No log has such a name.
    #[must_use]
    pub fn source_name(&self) -> String {
        self.database.iter().chain([&self.source]).map(String::as_str).collect::<Vec<_>>().join("/")
    }
}

/// Returns the URL of an absolute path, or the URL of an object store without a final slash.
///
/// # Errors
/// Fails for any other text, and for a location that Iceberg readers would resolve differently: they do not decode escapes.
pub fn location_url(location: &str) -> Result<String, Failure> {
    let scheme = if location.starts_with('/') { "file://" } else { "" };
    let url = format!("{scheme}{}", location.trim_end_matches('/'));
    let path = url.strip_prefix("file:///").or_else(|| {
        url.split_once("://").filter(|it| !it.0.eq_ignore_ascii_case("file")).map(|it| it.1)
    });
    let is_valid = |segment: &str| {
        !matches!(segment, "" | "." | "..")
            && !segment.contains(|it: char| it.is_control() || "%?#*[]{}\\".contains(it))
    };
    // A location is stored in the catalog and shown in status tables, so it must have no password.
    let shown = without_credentials(location);
    let is_plain = shown == location && path.is_some_and(|it| it.split('/').all(is_valid));
    if url.len() <= LOCATION_BYTES_MAX && is_plain {
        return Ok(url);
    }
    let hint = format!(
        "use an absolute path or a URL such as s3://bucket/prefix, of at most {LOCATION_BYTES_MAX} bytes and without `..`, wildcards, escapes or credentials"
    );
    let text = format!("{shown:.200} is not a valid location for Iceberg tables");
    Err(Failure::usage(text).with_sqlstate("22023").hint(hint))
}

impl Session {
    /// Returns the first entry of `query.iceberg_roots`, which has the tables without a stated location.
    #[must_use]
    pub fn default_iceberg_root(&self) -> Option<&str> {
        self.settings().iceberg.roots.first().map(String::as_str)
    }

    /// Checks that query servers with the settings of this session maintain a table at this URL.
    ///
    /// # Errors
    /// Fails if the URL is not under a root.
    pub fn check_iceberg_root(&self, url: &str) -> Result<(), Failure> {
        let is_under = |root: &String| url.strip_prefix(root).is_some_and(|it| it.starts_with('/'));
        if self.settings().iceberg.roots.iter().any(is_under) {
            return Ok(());
        }
        let text = format!("{url} is not under an entry of the setting query.iceberg_roots");
        Err(Failure::usage(text).with_sqlstate("42501"))
    }

    /// Returns all Iceberg tables by name, if the session or its query server may read the catalog. The caller must check which of
    /// them the account may see.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn iceberg_definitions(
        &mut self,
    ) -> Result<BTreeMap<String, IcebergDefinition>, Failure> {
        Ok(match self.catalog_client(Permission::Read).await? {
            Some((client, _)) => Catalog::read(&client).await?.iceberg_tables(),
            None => BTreeMap::new(),
        })
    }

    /// Atomically replaces the definition `old` with `new`, where `None` is the absence of a table. Returns whether the catalog has
    /// `new` afterwards. Definitions that differ only in their errors count as equal.
    ///
    /// # Errors
    /// Fails if the account lacks `manage:query`, if there are too many tables, or with a connection, timeout or server error.
    pub async fn replace_iceberg_definition(
        &mut self,
        name: &str,
        old: Option<&IcebergDefinition>,
        new: Option<&IcebergDefinition>,
    ) -> Result<bool, Failure> {
        self.rights().await?.require(Permission::Manage, Scope::Query, "")?;
        let client = self.client().await?;
        let plain = |it: Option<&IcebergDefinition>| {
            it.map(|it| IcebergDefinition { error: None, ..it.clone() })
        };
        let decide = |catalog: &Catalog| {
            let all = catalog.iceberg_tables();
            let has_room = old.is_some() || all.len() < TABLES_MAX;
            let applies = has_room && plain(all.get(name)) == plain(old);
            applies.then(|| Change::Iceberg(name.to_owned(), new.cloned())).into_iter().collect()
        };
        Catalog::change(client, decide).await?;
        let all = Catalog::read(client).await?.iceberg_tables();
        if old.is_none() && !all.contains_key(name) && all.len() >= TABLES_MAX {
            let text = format!("a cluster can have at most {TABLES_MAX} Iceberg tables");
            return Err(Failure::usage(text).with_sqlstate("54000"));
        }
        Ok(plain(all.get(name)) == plain(new))
    }
}
