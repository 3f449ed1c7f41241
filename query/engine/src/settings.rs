//! The connection settings and resource limits of a session.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pyralog_client::Security;

/// Settings of a session. `pyralog sql` fills them from its own settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The `host:port` addresses of the servers, which are tried in order.
    pub servers: Vec<String>,
    /// The TLS settings and credentials for the servers.
    pub security: Security,
    /// The timeout for connecting and for each request.
    pub timeout: Duration,
    /// The memory limit of a query, in bytes. Sorts, aggregations and joins that need more spill to temporary files.
    pub memory: usize,
    /// The time limit of a query, or `None` for no limit.
    pub time: Option<Duration>,
    /// The maximum number of rows in a result, or `None` for no limit.
    pub rows: Option<u64>,
    /// Whether statements may read files.
    pub files: bool,
    /// The directories and URL prefixes under which files can be referenced, even if `files` is false.
    pub file_roots: Arc<[String]>,
    /// The Iceberg tables that a query server may maintain.
    pub iceberg: IcebergSettings,
    /// The number of parallel streams of a query.
    pub threads: usize,
    /// The cache directory for columnar copies and view states, or `None` to store neither.
    pub cache: Option<PathBuf>,
    /// The URL of the directory or object store through which hosts exchange the files of their caches.
    pub shared_cache: Option<String>,
}

/// The operator's restrictions on Iceberg tables.
#[derive(Clone, Debug, Default)]
pub struct IcebergSettings {
    /// The directories and URL prefixes under which a query server reads and writes Iceberg tables.
    pub roots: Arc<[String]>,
    /// The logs and `DATABASE/TABLE` names that a query server with an account exports. A final `*` matches any rest.
    pub sources: Arc<[String]>,
}
