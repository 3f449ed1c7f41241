//! `pyralog log truncate`: removes the oldest records of a partition.

use pyralog_client::{LogDescription, Offset, PartitionId};
use pyralog_text::exit::Failure;
use serde_json::json;

use super::{confirmed, refuse_internal};
use crate::args::TruncateArgs;
use crate::connect::{connect, explain};
use crate::output::TextStyle;
use crate::session::Session;

/// Removes a partition's records before an offset, and prints the new start offset.
///
/// # Errors
/// Fails if confirmation is required but cannot be requested, if the partition is not specified, or if the server
/// rejects the request.
pub(super) fn run(session: &Session, args: &TruncateArgs) -> Result<(), Failure> {
    let (output, name) = (session.output, &args.name);
    refuse_internal(name)?;
    output.require_confirmable(&format!("truncating {name}"), args.yes)?;
    let connected = connect(session, &args.client)?;
    let log = connected.client.describe_log(name).map_err(|error| explain(&error))?;
    let partition = partition_of(&log, args)?;
    let what =
        format!("the records of {name} before offset {} of partition {partition}", args.before);
    if !args.yes && !confirmed(output, &log.name, &what)? {
        return Err(Failure::failed("not truncated"));
    }
    let (number, before) = (PartitionId::new(partition), Offset::new(args.before));
    let low = connected.client.truncate_before(name, number, before);
    let low = low.map_err(|error| explain(&error))?;
    if output.json() {
        return output.document(&json!({ "name": name, "partition": partition, "low": low.get() }));
    }
    let done = output.paint(TextStyle::Good, "truncated");
    output.line(&format!("{done} {name}: partition {partition} begins at offset {low}"))
}

/// Returns the partition given by `--partition`, or the log's only partition.
fn partition_of(log: &LogDescription, args: &TruncateArgs) -> Result<u32, Failure> {
    match args.partition {
        Some(partition) => Ok(partition),
        None if log.config.partitions == 1 => Ok(0),
        None => {
            let last = log.config.partitions - 1;
            Err(Failure::usage(format!("{} has multiple partitions (0 to {last})", log.name))
                .hint("select one with --partition, because offsets are specific to a partition"))
        }
    }
}
