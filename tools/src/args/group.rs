//! Arguments of `pyralog group`.

use clap::{Args, Subcommand};
use pyralog_http::start::Start;

use super::ClientArgs;

/// Subcommands of `group`.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List consumer groups with their logs and lag
    List(GroupListArgs),
    /// Show a group's committed offset and consumer for each partition
    Describe(GroupNameArgs),
    /// Reset the committed offsets of a group
    Reset(GroupResetArgs),
    /// Delete a group; its next consumer starts without committed offsets
    Delete(GroupNameArgs),
}

/// Arguments of `group list`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog group list
  pyralog group list --json | jq '.[] | select(.lag > 1000)'")]
pub(crate) struct GroupListArgs {
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `group describe` and `group delete`.
#[derive(Args, Debug)]
#[command(after_help = "\
A group exists once a consumer has joined it, with consume LOG --group NAME or as a Kafka client.

Examples:
  pyralog group describe reports
  pyralog group delete reports")]
pub(crate) struct GroupNameArgs {
    /// Name of the group
    pub(crate) name: String,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `group reset`.
#[derive(Args, Debug)]
#[command(after_help = "\
A running consumer of the group exits. Restart it afterwards.

Examples:
  pyralog group reset reports access --to earliest
  pyralog group reset reports access --to 'time:2h ago'
  pyralog group reset reports access --to offset:1200 --partition 3")]
pub(crate) struct GroupResetArgs {
    /// Name of the group
    pub(crate) name: String,
    /// Name of the log that the group reads
    pub(crate) log: String,
    /// Position to resume from, in the syntax of `pyralog consume --from`
    #[arg(long, value_name = "WHERE")]
    pub(crate) to: Start,
    /// Reset only these partitions (repeatable)
    #[arg(long, short = 'p', value_name = "N", value_delimiter = ',')]
    pub(crate) partition: Vec<u32>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}
