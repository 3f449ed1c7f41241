//! Arguments of `pyralog migrate`.

use clap::{Args, Subcommand};

use super::ClientArgs;

/// Subcommands of `migrate`, one per source system.
#[derive(Debug, Subcommand)]
pub(crate) enum MigrateCommand {
    /// Copy topics and consumer groups from a running Kafka cluster, preserving offsets
    Kafka(MigrateKafkaArgs),
}

/// Arguments of `migrate kafka`.
#[derive(Args, Debug)]
#[command(after_help = "\
The command changes nothing in Kafka. You can run it repeatedly: each run resumes where the previous
one stopped. After the producers have stopped, run it once more, then point all clients at Pyralog.

Examples:
  pyralog migrate kafka --from kafka:9092
  pyralog migrate kafka --from kafka:9092 --topics orders,payments --follow")]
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
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}
