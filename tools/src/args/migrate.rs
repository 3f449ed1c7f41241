//! Arguments of `pyralog migrate`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use pyralog_wire::message::Mechanism;

use super::ClientArgs;

/// Subcommands of `migrate`, one per source system.
#[derive(Debug, Subcommand)]
pub(crate) enum MigrateCommand {
    /// Copy topics and consumer groups from a running Kafka cluster, preserving offsets
    Kafka(MigrateKafkaArgs),
    /// Copy the keys of all databases from a running Redis or Valkey server, or from its dump file
    Redis(MigrateRedisArgs),
}

/// The TLS settings and the login for the source of a migration.
#[derive(Args, Debug)]
#[command(next_help_heading = "Connection to the source")]
pub(crate) struct SourceArgs {
    /// Use TLS, and trust the certificate authorities of the operating system
    #[arg(long = "from-tls", id = "from_tls")]
    pub(crate) tls: bool,
    /// Use TLS, and trust the certificate authorities in this PEM file
    #[arg(long = "from-ca", id = "from_ca", value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Use TLS, and present this client certificate
    #[arg(
        long = "from-certificate",
        id = "from_certificate",
        value_name = "FILE",
        requires = "from_key"
    )]
    pub(crate) certificate: Option<PathBuf>,
    /// The private key of the client certificate
    #[arg(long = "from-key", id = "from_key", value_name = "FILE", requires = "from_certificate")]
    pub(crate) key: Option<PathBuf>,
    /// Log in as this user, with the password in the environment variable PYRALOG_FROM_PASSWORD
    #[arg(long = "from-user", id = "from_user", value_name = "NAME")]
    #[expect(clippy::doc_markdown, reason = "the comment is help text")]
    pub(crate) user: Option<String>,
}

fn mechanism(text: &str) -> Result<Mechanism, &'static str> {
    let found = Mechanism::ALL.into_iter().find(|it| it.name().eq_ignore_ascii_case(text));
    found.ok_or("expected PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512")
}

/// Arguments of `migrate kafka`.
#[derive(Args, Debug)]
#[command(after_help = "\
The command changes nothing in Kafka. You can run it repeatedly: each run resumes where the previous
one stopped. After the producers have stopped, run it once more, then point all clients at Pyralog.

Examples:
  pyralog migrate kafka --from kafka:9092
  pyralog migrate kafka --from kafka:9092 --topics orders,payments --follow
  PYRALOG_FROM_PASSWORD=... pyralog migrate kafka --from kafka:9093 --from-tls --from-user ann --from-mechanism PLAIN")]
pub(crate) struct MigrateKafkaArgs {
    /// A broker of the source Kafka cluster; multiple brokers are tried in order
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    pub(crate) from: Vec<String>,
    /// Copy only these topics [default: all]
    #[arg(long, value_name = "TOPIC", value_delimiter = ',')]
    pub(crate) topics: Vec<String>,
    /// Keep copying new records until Ctrl-C, then copy the consumer groups
    #[arg(long, short = 'f')]
    pub(crate) follow: bool,
    /// Skip and count the records that are too large for Pyralog or have a header that is not UTF-8
    #[arg(long)]
    pub(crate) skip_unfit: bool,
    /// SASL mechanism for --from-user: PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512
    #[arg(long, value_name = "NAME", value_parser = mechanism, default_value = "SCRAM-SHA-512", requires = "from_user")]
    pub(crate) from_mechanism: Mechanism,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// Options for connecting to Kafka.
    #[command(flatten)]
    pub(crate) source: SourceArgs,
}

/// Arguments of `migrate redis`.
#[derive(Args, Debug)]
#[command(after_help = "\
The command changes nothing in Redis. Each database is copied into the key-value space with the same
database number, which is created if necessary. Keys with the same name are replaced, and other keys
are kept. Stop the applications first, because later changes in Redis are not copied.

Examples:
  pyralog migrate redis --from redis:6379
  PYRALOG_FROM_PASSWORD=... pyralog migrate redis --from redis:6380 --from-tls
  pyralog migrate redis --file /var/lib/redis/dump.rdb")]
pub(crate) struct MigrateRedisArgs {
    /// The running server
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "file")]
    pub(crate) from: Option<String>,
    /// An RDB file, such as dump.rdb
    #[arg(long, value_name = "FILE", conflicts_with = "from")]
    pub(crate) file: Option<PathBuf>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
    /// Options for connecting to Redis.
    #[command(flatten)]
    pub(crate) source: SourceArgs,
}
