//! `pyralog log scrub`: makes the server reread and verify the closed segments of a log.

use pyralog_client::blocking::Client;
use pyralog_client::{ClientError, LogDescription, PartitionId, ReplicationMode, Scrubbed};
use pyralog_formats::quantity::{bytes_human, counted};
use pyralog_text::exit::{Failure, Status};
use pyralog_wire::name::of_stripes;
use serde_json::{Value, json};

use crate::args::ScrubArgs;
use crate::connect::{connect, explain};
use crate::output::TextStyle;
use crate::progress::interrupt::exit_with_hint_on_interrupt;
use crate::session::Session;

/// Scrubs the partitions in order and prints the corrupt ranges.
///
/// # Errors
/// Fails if corruption is found, or the server rejects the request or is unreachable.
pub(super) fn run(session: &Session, args: &ScrubArgs) -> Result<(), Failure> {
    let (output, name) = (session.output, &args.name);
    let connected = connect(session, &args.client)?;
    let log = connected.client.describe_log(name).map_err(|error| explain(&error))?;
    exit_with_hint_on_interrupt(
        output,
        "the server will finish scrubbing the current partition and store the result: see \
         `pyralog log describe`",
    )?;
    let partitions =
        partitions_of(&connected.client, &log, args.partition).map_err(|it| explain(&it))?;
    let (mut segments, mut bytes, mut ranges) = (0, 0, 0);
    let mut documents = Vec::new();
    for (name, partition) in partitions {
        let scrubbed = connected.client.scrub(&name, PartitionId::new(partition));
        let scrubbed = scrubbed.map_err(|error| explain(&error))?;
        segments += scrubbed.segments;
        bytes += scrubbed.bytes;
        ranges += scrubbed.damaged_ranges;
        if output.json() {
            let mut document = partition_json(partition, &scrubbed);
            if name != args.name {
                document["log"] = name.into();
            }
            documents.push(document);
            continue;
        }
        for range in &scrubbed.damaged {
            let word = output.paint(TextStyle::Bad, "damaged");
            let (first, next, segment) = (range.first, range.next, range.segment);
            let place = format!("offsets {first}..{next} of segment {segment:020}");
            output.line(&format!("{word} {name} partition {partition}: {place}"))?;
        }
        let unnamed = scrubbed.damaged_ranges.saturating_sub(scrubbed.damaged.len() as u64);
        if unnamed > 0 {
            let ranges = counted(unnamed, "more range");
            output.line(&format!("and {ranges} of partition {partition}"))?;
        }
    }
    if output.json() {
        output.document(&json!({ "name": name, "partitions": documents }))?;
    } else {
        let read = bytes_human(bytes);
        let segments = counted(segments, "closed segment");
        output.line(&format!("read {name}: {segments}, {read}"))?;
    }
    if ranges == 0 {
        return Ok(());
    }
    Err(Failure::new(Status::VerificationFailed, counted(ranges, "damaged range")).hint(
        "readers are notified of each damaged range and continue after it; a backup may have \
             the records",
    ))
}

/// Returns the chosen partition of a log, or all of them, followed by their stripes.
fn partitions_of(
    client: &Client,
    log: &LogDescription,
    partition: Option<u32>,
) -> Result<Vec<(String, u32)>, ClientError> {
    let chosen = partition.map_or(0..log.config.partitions, |it| it..it.saturating_add(1));
    let mut partitions: Vec<_> =
        chosen.clone().map(|partition| (log.name.clone(), partition)).collect();
    let properties = client.log_properties(&log.name)?;
    if ReplicationMode::of_log(&properties).has_stripes() {
        match client.describe_log(&of_stripes(log.id)) {
            Ok(stripes) => {
                let each = stripes.config.partitions / log.config.partitions;
                let own = (0..stripes.config.partitions).filter(|it| chosen.contains(&(it / each)));
                partitions.extend(own.map(|stripe| (stripes.name.clone(), stripe)));
            }
            Err(ClientError::UnknownLog { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(partitions)
}

fn partition_json(partition: u32, scrubbed: &Scrubbed) -> Value {
    let damaged = scrubbed.damaged.iter().map(|range| {
        json!({
            "segment": range.segment.get(), "first": range.first.get(), "next": range.next.get(),
        })
    });
    json!({
        "partition": partition,
        "segments": scrubbed.segments,
        "bytes": scrubbed.bytes,
        "damaged_ranges": scrubbed.damaged_ranges,
        "damaged": damaged.collect::<Vec<Value>>(),
    })
}
