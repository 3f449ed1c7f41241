//! `pyralog log get`: prints the newest record with a given key.

use pyralog_client::{ClientError, ErrorCode, PartitionId};
use pyralog_text::exit::{Failure, Status};

use crate::args::{GetArgs, OutputFormat};
use crate::connect::{connect, explain};
use crate::consume::format_record;
use crate::session::Session;

/// Prints the record's value, or the whole record as JSON.
///
/// # Errors
/// Fails if the log has no key index. Fails with exit code 5 if the key is missing or deleted.
pub(super) fn run(session: &Session, args: &GetArgs) -> Result<(), Failure> {
    let connected = connect(session, &args.client)?;
    let GetArgs { log, key, partition, newness, .. } = args;
    let client = newness.apply_to(&connected.client)?;
    let found = client.keys(log).and_then(|mut keys| match *partition {
        None => keys.latest(key.as_bytes()),
        Some(partition) => keys.latest_in(PartitionId::new(partition), key.as_bytes()),
    });
    let Some(latest) = found.map_err(|error| unreadable(&error, log))? else {
        return Err(Failure::new(
            Status::NoSuchKey,
            format!("no record of {log} has the key {key}"),
        ));
    };
    let (place, record) = (latest.partition().get(), latest.record());
    let output = session.output;
    let json = output.json();
    if json || record.value.is_some() {
        let format = if json { OutputFormat::Json } else { OutputFormat::Raw };
        output.bytes(&format_record(format, place, &record))?;
    }
    if record.value.is_some() {
        return Ok(());
    }
    let offset = record.offset;
    Err(Failure::new(
        Status::NoSuchKey,
        format!("the key {key} is deleted: its newest record ({place}/{offset}) has no value"),
    ))
}

fn unreadable(error: &ClientError, log: &str) -> Failure {
    let failure = explain(error);
    if error.code() == Some(ErrorCode::KeysNotIndexed) {
        return failure
            .hint(format!("`pyralog log alter {log} --key-index on` enables the key index"));
    }
    failure
}
