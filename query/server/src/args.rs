//! The command line of `pyralog sql`.

#![expect(clippy::doc_markdown, reason = "doc comments here are help texts for a terminal")]

use std::fs::OpenOptions;
use std::io::{self, IsTerminal as _, Read as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use pyralog_auth::tls::{Certificates, TlsConfig};
use pyralog_client::{ClientError, Security, Tls};
use pyralog_engine::iceberg::location_url;
use pyralog_engine::settings::IcebergSettings;
use pyralog_formats::quantity::parse_size;
use pyralog_query::limits::{
    DISTRIBUTE_RECORDS_DEFAULT, FLOCK_SECRET_BYTES, MEMORY_DEFAULT, MEMORY_MIN, NICE_DEFAULT,
    QUERIES_DEFAULT, SERVER_TIMEOUT_DEFAULT,
};
use pyralog_query::output::Format;
use pyralog_query::{Failure, FlockSecret, FlockSettings, ServerSettings, Settings};

const EXAMPLES: &str = "\
Examples:
  pyralog sql \"SELECT status, count(*) FROM access GROUP BY 1\"
  pyralog sql \"SELECT * FROM access WHERE _time > now() - INTERVAL '1 hour' LIMIT 10\"
  pyralog sql --follow \"SELECT path, status FROM access WHERE status >= 500\"
  pyralog sql --format csv --file report.sql > report.csv
  pyralog sql \"SELECT * FROM 'events.parquet'\"
  pyralog sql --serve

Every log is a table with the columns _partition, _offset, _time, _key, _headers and value, and
with a column for each field of its JSON values. See docs/clients/sql.md for the manual.";

/// Query logs and files with SQL
#[derive(Debug, Parser)]
#[command(name = "pyralog-query", bin_name = "pyralog sql", version, max_term_width = 100, after_help = EXAMPLES)]
#[expect(clippy::struct_excessive_bools, reason = "each is a command-line flag")]
pub(crate) struct Args {
    /// Statements, separated by semicolons [default: standard input, or a shell on a terminal]
    pub(crate) sql: Option<String>,
    /// Read the statements from a file
    #[arg(long, short, value_name = "FILE", conflicts_with = "sql")]
    pub(crate) file: Option<PathBuf>,
    /// Parse the statement as PRQL, for example: from access | filter status >= 500 | take 10
    #[arg(long)]
    pub(crate) prql: bool,
    /// Run a GraphQL query or mutation, and print its JSON response
    #[arg(long, conflicts_with_all = ["prql", "follow", "format", "serve"])]
    pub(crate) graphql: bool,
    /// Variables of the GraphQL operation, as a JSON object
    #[arg(long, value_name = "JSON", requires = "graphql")]
    pub(crate) variables: Option<String>,
    /// Name of the GraphQL operation, if the document has several
    #[arg(long, value_name = "NAME", requires = "graphql")]
    pub(crate) operation: Option<String>,
    /// Stream rows as new records arrive; the last statement may only filter and project one log
    #[arg(long)]
    pub(crate) follow: bool,
    /// With --follow, start with the rows of the records that the log already has
    #[arg(long, requires = "follow")]
    pub(crate) existing: bool,
    /// Use the tables of this database
    #[arg(long, value_name = "NAME", conflicts_with = "serve")]
    pub(crate) database: Option<String>,
    /// Create an example database; `pyralog example` passes this option
    #[arg(long, hide = true, value_enum, conflicts_with_all = ["sql", "file", "serve", "database"])]
    pub(crate) example: Option<crate::example::Example>,
    #[command(flatten)]
    pub(crate) http: ServerArgs,
    /// Output format [default: table; json with --json]
    #[arg(long, value_name = "FORMAT", value_enum)]
    format: Option<FormatArg>,
    /// Server address; several addresses are tried in order [default: setting client.servers]
    #[arg(long, short, value_name = "HOST:PORT", value_delimiter = ',')]
    server: Vec<String>,
    /// Timeout for connecting and for each request [default: setting client.timeout]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<String>,
    /// Memory limit of a query, above which it spills to disk [default: setting query.max_memory]
    #[arg(long, value_name = "SIZE")]
    max_memory: Option<String>,
    /// Time limit of a query; 0 = no limit [default: setting query.max_time]
    #[arg(long, value_name = "DURATION")]
    max_time: Option<String>,
    /// Maximum number of rows in a result; 0 = no limit [default: setting query.max_rows]
    #[arg(long, value_name = "ROWS")]
    max_rows: Option<String>,
    /// Number of threads per query; background jobs use few
    #[arg(long, hide = true)]
    threads: Option<usize>,
    /// Print JSON instead of human-readable text
    #[arg(long)]
    pub(crate) json: bool,
    /// When to use colours
    #[arg(long, value_name = "WHEN", value_enum, default_value_t)]
    color: ColorWhen,
    /// Accepted only to report that this option belongs to `pyralog`, which reads the settings.
    #[arg(long, hide = true)]
    config: Option<PathBuf>,
    /// Accepted for the same reason as `config`.
    #[arg(long, hide = true)]
    set: Vec<String>,
}

/// Arguments of the HTTP server.
#[derive(Debug, clap::Args)]
pub(crate) struct ServerArgs {
    /// Serve queries over HTTP, and the web console
    #[arg(long, conflicts_with_all = ["sql", "file", "prql", "follow", "format"])]
    pub(crate) serve: bool,
    /// Listen address for --serve [default: 127.0.0.1:7490, or any free port if it is taken]
    #[arg(long, value_name = "HOST:PORT", requires = "serve")]
    listen: Option<SocketAddr>,
    /// With --serve, also accept PostgreSQL clients on this address, such as 127.0.0.1:5433
    #[arg(long, value_name = "HOST:PORT", requires = "serve")]
    postgres: Option<SocketAddr>,
    /// Authenticate PostgreSQL clients with SCRAM-SHA-256; this program's account needs admin:query
    #[arg(long, requires = "postgres")]
    postgres_scram: bool,
    /// PEM file with the certificate for --serve [default: setting tls.certificate, or that of `tls init`]
    #[arg(long, value_name = "FILE", requires_all = ["serve", "tls_key"])]
    tls_certificate: Option<String>,
    /// PEM file with the certificate's private key [default: setting tls.key]
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    tls_key: Option<String>,
    /// Accept remote clients without TLS, and without a login while no accounts exist
    #[arg(long, requires = "serve")]
    insecure: bool,
    /// Maximum size of a result with --serve; 0 = no limit [default: setting query.max_bytes]
    #[arg(long, value_name = "SIZE", requires = "serve")]
    max_bytes: Option<String>,
    /// Maximum number of concurrent queries with --serve [default: setting query.max_queries]
    #[arg(long, value_name = "QUERIES", requires = "serve")]
    max_queries: Option<String>,
    /// Join the query servers with the same flock name, which share the work of large queries
    #[arg(long, value_name = "NAME", requires = "serve", value_parser = flock_name)]
    flock: Option<String>,
    /// File with the secret of the flock, required with accounts [default: setting query.flock_secret]
    #[arg(long, value_name = "FILE", requires = "flock")]
    flock_secret: Option<String>,
    /// Distribute queries that read this many records of a log [default: setting query.distribute_records]
    #[arg(long, value_name = "RECORDS", requires = "flock")]
    distribute_records: Option<String>,
    /// Logs that Batuta transforms and actors may use if accounts exist; a final * matches any rest
    #[arg(long, value_name = "LOGS", requires = "serve", value_delimiter = ',')]
    transform_logs: Vec<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FormatArg {
    /// A human-readable table
    Table,
    /// A JSON object for each row
    Json,
    /// Comma-separated values
    Csv,
    /// A Parquet file
    Parquet,
    /// An Arrow stream
    Arrow,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum ColorWhen {
    /// On a terminal, unless NO_COLOR is set
    #[default]
    Auto,
    /// Always
    Always,
    /// Never
    Never,
}

impl Args {
    /// Returns the output format.
    pub(crate) fn format(&self) -> Format {
        match self.format {
            None if self.json => Format::Json,
            None | Some(FormatArg::Table) => Format::Table,
            Some(FormatArg::Json) => Format::Json,
            Some(FormatArg::Csv) => Format::Csv,
            Some(FormatArg::Parquet) => Format::Parquet,
            Some(FormatArg::Arrow) => Format::Arrow,
        }
    }

    /// Returns whether messages are coloured.
    pub(crate) fn is_colored(&self) -> bool {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        match self.color {
            ColorWhen::Auto => io::stderr().is_terminal() && !no_color,
            ColorWhen::Always => true,
            ColorWhen::Never => false,
        }
    }

    /// Returns the nice value for queries on the host of a log server.
    pub(crate) fn nice() -> Result<i32, Failure> {
        let nice = setting(None, "query.nice").as_ref().map(number).transpose()?;
        Ok(nice.map_or(NICE_DEFAULT, |it: u64| it.try_into().unwrap_or(i32::MAX)))
    }

    /// Returns the settings. Flags override the environment variables set by `pyralog sql`, which override the
    /// defaults.
    pub(crate) fn settings(&self) -> Result<Settings, Failure> {
        if self.config.is_some() || !self.set.is_empty() {
            let failure = Failure::usage("--config and --set must come before `sql`");
            return Err(failure.hint("pyralog --config FILE sql …"));
        }
        let servers = match self.server.as_slice() {
            [] => match setting(None, "client.servers") {
                Some((_, servers)) => {
                    servers.split(',').map(|server| server.trim().to_owned()).collect()
                }
                None => vec!["127.0.0.1:7400".to_owned()],
            },
            servers => servers.to_vec(),
        };
        let timeout =
            setting(self.timeout.as_ref(), "client.timeout").as_ref().map(duration).transpose()?;
        let memory = setting(self.max_memory.as_ref(), "query.max_memory")
            .as_ref()
            .map(memory)
            .transpose()?;
        let time =
            setting(self.max_time.as_ref(), "query.max_time").as_ref().map(duration).transpose()?;
        let rows =
            setting(self.max_rows.as_ref(), "query.max_rows").as_ref().map(number).transpose()?;
        Ok(Settings {
            servers,
            security: security()?,
            timeout: timeout.unwrap_or(SERVER_TIMEOUT_DEFAULT),
            memory: memory.unwrap_or(MEMORY_DEFAULT),
            time: time.filter(|time| !time.is_zero()),
            rows: rows.filter(|rows| *rows > 0),
            cache: folder("XDG_CACHE_HOME", ".cache"),
            shared_cache: shared_cache()?,
            files: true,
            file_roots: file_roots()?.into(),
            iceberg: iceberg()?,
            threads: self.threads.unwrap_or_else(|| {
                std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
            }),
        })
    }
}

impl ServerArgs {
    /// Returns the settings of the query server, with the same precedence as [`Args::settings`].
    pub(crate) fn settings(&self) -> Result<ServerSettings, Failure> {
        let bytes =
            setting(self.max_bytes.as_ref(), "query.max_bytes").as_ref().map(size).transpose()?;
        let queries = setting(self.max_queries.as_ref(), "query.max_queries")
            .as_ref()
            .map(number)
            .transpose()?;
        Ok(ServerSettings {
            listen: self.listen,
            flock: self.flock.clone().map(|name| self.flock(name)).transpose()?,
            transform_logs: self.transform_logs.clone(),
            postgres: self.postgres,
            postgres_scram: self.postgres_scram,
            insecure: self.insecure,
            certificates: self.certificates()?,
            trust: encrypting(trusted()?),
            names: setting(None, "server.advertised").into_iter().map(|(_, name)| name).collect(),
            queries: queries
                .and_then(|queries| usize::try_from(queries).ok())
                .unwrap_or(QUERIES_DEFAULT)
                .max(1),
            bytes: bytes.filter(|bytes| *bytes > 0).map(|bytes| bytes as u64),
        })
    }

    fn flock(&self, name: String) -> Result<FlockSettings, Failure> {
        let records = setting(self.distribute_records.as_ref(), "query.distribute_records");
        let records_min = records.as_ref().map_or(Ok(DISTRIBUTE_RECORDS_DEFAULT), number)?;
        let file = setting(self.flock_secret.as_ref(), "query.flock_secret");
        let secret =
            file.filter(|it| !it.1.is_empty()).map(|it| flock_secret(&it.1)).transpose()?;
        Ok(FlockSettings { name, secret, records_min })
    }

    /// Returns the configured certificate, or else the one that `pyralog tls init` created in the data directory.
    fn certificates(&self) -> Result<Certificates, Failure> {
        let path = |flag, key| {
            setting(flag, key).filter(|(_, path)| !path.is_empty()).map(|it| PathBuf::from(it.1))
        };
        let config = TlsConfig {
            certificate: path(self.tls_certificate.as_ref(), "tls.certificate"),
            key: path(self.tls_key.as_ref(), "tls.key"),
            client_ca: None,
        };
        match Certificates::watch(&config, path(None, "server.data_dir").as_deref()) {
            // The log server's files may belong to another user, and local connections do not need TLS.
            Err(error) if self.tls_certificate.is_none() => {
                eprintln!("warning: TLS is off: {error}");
                Ok(Certificates::default())
            }
            watched => watched.map_err(|error| Failure::usage(error.to_string())),
        }
    }
}

fn flock_name(name: &str) -> Result<String, &'static str> {
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
    if (1..=64).contains(&name.len()) && name.bytes().all(is_allowed) {
        Ok(name.to_owned())
    } else {
        Err("expected 1 to 64 letters, digits, dots, hyphens or underscores")
    }
}

fn flock_secret(path: &str) -> Result<FlockSecret, Failure> {
    let (mut bytes, (min, max)) = (Vec::new(), FLOCK_SECRET_BYTES.into_inner());
    let file = OpenOptions::new().read(true).open(path);
    file.and_then(|it| it.take(2 * max as u64).read_to_end(&mut bytes))
        .map_err(|error| Failure::usage(format!("cannot read the flock secret {path}: {error}")))?;
    if !FLOCK_SECRET_BYTES.contains(&bytes.trim_ascii().len()) {
        let text = format!("the flock secret {path} must have {min} to {max} bytes");
        return Err(Failure::usage(text).hint("create one with `openssl rand -hex 32`"));
    }
    Ok(FlockSecret(bytes.trim_ascii().to_vec()))
}

fn file_roots() -> Result<Vec<String>, Failure> {
    let roots = list("query.file_roots").into_iter();
    roots.map(|it| pyralog_engine::check_file_root(&it).map(|()| it)).collect()
}

fn iceberg() -> Result<IcebergSettings, Failure> {
    let roots = list("query.iceberg_roots").into_iter().map(|it| location_url(&it));
    let roots = roots.collect::<Result<_, _>>().map_err(|it| it.within("query.iceberg_roots"))?;
    Ok(IcebergSettings { roots, sources: list("query.iceberg_sources").into() })
}

fn shared_cache() -> Result<Option<String>, Failure> {
    let Some(cache) = setting(None, "query.shared_cache").filter(|it| !it.1.is_empty()) else {
        return Ok(None);
    };
    let url = location_url(&cache.1).map_err(|_| {
        // The value is not quoted, because it may contain a password or a signature.
        Failure::usage("query.shared_cache is not a plain absolute path or URL")
            .hint("omit `..`, wildcards, escapes and credentials")
    })?;
    // The cache has the records of all logs, and users read these roots without a permission on any log.
    for key in ["query.file_roots", "query.iceberg_roots"] {
        let is_within = |inner: &str, outer: &str| Path::new(inner).starts_with(outer);
        let overlaps = |root: &String| {
            let root = if root.starts_with('/') { format!("file://{root}") } else { root.clone() };
            is_within(&url, &root) || is_within(&root, &url)
        };
        if list(key).iter().any(overlaps) {
            return Err(Failure::usage(format!("query.shared_cache must not overlap with {key}")));
        }
    }
    Ok(Some(url))
}

fn list(key: &str) -> Vec<String> {
    let list = setting(None, key).unwrap_or_default().1;
    list.split(',').map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

/// Returns the TLS settings and credentials from the environment variables set by `pyralog sql`.
fn security() -> Result<Security, Failure> {
    let tls = match (
        variable("PYRALOG__CLIENT__CERTIFICATE"),
        variable("PYRALOG__CLIENT__KEY"),
        trusted()?,
    ) {
        (Some(certificate), Some(key), Some(tls)) => {
            Some(tls.with_certificate(certificate, key).map_err(|error| unusable(&error))?)
        }
        (None, None, tls) => tls,
        _ => return Err(Failure::usage("set both client.certificate and client.key, or neither")),
    };
    let security = encrypting(tls);
    match (variable("PYRALOG_USER"), variable("PYRALOG_PASSWORD")) {
        (Some(user), Some(password)) => Ok(security.with_password(&user, &password)),
        (Some(_), None) => Err(Failure::usage("PYRALOG_USER is set, but PYRALOG_PASSWORD is not")),
        (None, _) => Ok(security),
    }
}

/// Returns the trusted certificate authorities if TLS is enabled. The result has no client certificate.
fn trusted() -> Result<Option<Tls>, Failure> {
    let is_on = variable("PYRALOG__CLIENT__TLS").is_some_and(|value| value == "true")
        || variable("PYRALOG__CLIENT__CERTIFICATE").is_some();
    let tls = variable("PYRALOG__CLIENT__CA").map(Tls::trusting);
    tls.or_else(|| is_on.then(Tls::trusting_system)).transpose().map_err(|error| unusable(&error))
}

fn encrypting(tls: Option<Tls>) -> Security {
    tls.into_iter().fold(Security::default(), Security::with_tls)
}

fn unusable(error: &ClientError) -> Failure {
    Failure::usage(error.to_string())
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the key and value of a setting, from the flag or else from the environment variable set by `pyralog sql`.
fn setting(flag: Option<&String>, key: &str) -> Option<(String, String)> {
    let variable = format!("PYRALOG__{}", key.to_uppercase().replace('.', "__"));
    let value = flag.cloned().or_else(|| std::env::var(variable).ok())?;
    Some((key.to_owned(), value))
}

/// Returns Pyralog's directory in an XDG base directory: the one in `variable`, or else `usual` in the home directory.
pub(crate) fn folder(variable: &str, usual: &str) -> Option<PathBuf> {
    let named = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let place = named(variable).or_else(|| Some(named("HOME")?.join(usual)))?;
    Some(place.join("pyralog"))
}

fn invalid((key, value): &(String, String), expected: &str) -> Failure {
    Failure::usage(format!("{key}: {value:?} is not a {expected}"))
}

fn duration(setting: &(String, String)) -> Result<Duration, Failure> {
    if setting.1 == "0" {
        return Ok(Duration::ZERO);
    }
    humantime::parse_duration(&setting.1)
        .map_err(|_| invalid(setting, "duration, such as 30s or 5m"))
}

fn number(setting: &(String, String)) -> Result<u64, Failure> {
    setting.1.replace('_', "").parse().map_err(|_| invalid(setting, "number"))
}

fn size(setting: &(String, String)) -> Result<usize, Failure> {
    let bytes = parse_size(setting.1.trim().trim_start_matches('+'))
        .ok()
        .and_then(|bytes| usize::try_from(bytes).ok());
    bytes.ok_or_else(|| invalid(setting, "size, such as 512MiB or 4GiB"))
}

fn memory(setting: &(String, String)) -> Result<usize, Failure> {
    match size(setting)? {
        bytes if bytes >= MEMORY_MIN => Ok(bytes),
        _ => Err(invalid(setting, &format!("size of at least {} MiB", MEMORY_MIN >> 20))),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    fn settings(arguments: &[&str]) -> Result<Settings, Failure> {
        Args::parse_from([&["pyralog-query"], arguments].concat()).settings()
    }

    #[test]
    fn the_argument_definitions_are_valid() {
        Args::command().debug_assert();
    }

    #[test]
    fn limits_are_read_with_their_units() {
        let limits =
            ["--max-memory", "2GiB", "--max-time", "1m", "--max-rows", "1_000", "-s", "a:1,b:2"];
        let found = settings(&limits).unwrap();
        assert_eq!((found.memory, found.rows), (2 << 30, Some(1000)));
        assert_eq!(found.time, Some(Duration::from_mins(1)));
        assert_eq!(found.servers, ["a:1", "b:2"]);
        let unlimited = settings(&["--max-time", "0", "--max-rows", "0"]).unwrap();
        assert_eq!((unlimited.time, unlimited.rows), (None, None));
    }

    #[test]
    fn an_invalid_limit_is_rejected_by_name() {
        for (arguments, key) in [
            (["--max-memory", "1MiB"], "query.max_memory"),
            (["--max-memory", "lots"], "query.max_memory"),
            (["--max-time", "soon"], "query.max_time"),
            (["--max-rows", "-0"], "query.max_rows"),
            (["--timeout", "x"], "client.timeout"),
            (["--config", "x"], "--config"),
        ] {
            let arguments = [format!("{}={}", arguments[0], arguments[1])];
            let failure = settings(&[&arguments[0]]).unwrap_err();
            assert!(failure.message().starts_with(key), "{failure:?}");
        }
    }
}
