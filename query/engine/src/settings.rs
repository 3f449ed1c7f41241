//! What a session may use, and where its server is.

use std::path::PathBuf;
use std::time::Duration;

use pyralog_client::Security;

/// Settings of a session. `pyralog sql` fills them from its own settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Where servers are, `host:port`; tried in this order.
    pub servers: Vec<String>,
    /// How the program logs in there.
    pub security: Security,
    /// How long a server is waited for, and each of its answers.
    pub timeout: Duration,
    /// Bytes of memory of a query. Sorts, groups and joins that need more go on in temporary files.
    pub memory: usize,
    /// Longest time of a query; `None` for no limit.
    pub time: Option<Duration>,
    /// Most rows of an answer; `None` for no limit.
    pub rows: Option<u64>,
    /// Whether statements may read files.
    pub files: bool,
    /// Streams of a query.
    pub threads: usize,
    /// Where to keep what records are like; `None` forgets it with the session.
    pub cache: Option<PathBuf>,
}
