//! `pyralog log alter`.

use pyralog_client::blocking::Client;
use pyralog_client::{LogChanges, LogDescription};

use super::{is_unknown_to_server, log_json, refuse_internal, set_replicas, summary};
use crate::args::{AlterArgs, Switch};
use crate::connect::{connect, explain};
use crate::exit::Failure;
use crate::output::{Output, Tone};
use crate::quantity::counted;
use crate::session::Session;

/// Changes settings of a log, and its number of partitions.
///
/// # Errors
/// If no change is given, or the server refuses or cannot be reached.
pub(super) fn run(session: &Session, args: &AlterArgs) -> Result<(), Failure> {
    refuse_internal(&args.name)?;
    let changes = args.life.changing(LogChanges {
        durability: args.durability.map(Into::into),
        segment_bytes: args.segment_size,
        memory_bytes_max: args.max_bytes,
        ttl_ms: args.ttl,
        key_index: args.key_index.map(|switch| switch == Switch::On),
        ..LogChanges::default()
    });
    let has_changes = changes != LogChanges::default();
    let has_others = args.partitions.or(args.replicas.replicas).is_some() || args.encrypt.is_some();
    if !has_changes && !has_others {
        return Err(Failure::usage(format!("no change of {} is given", args.name))
            .hint("`pyralog log alter --help` shows what can be changed"));
    }
    let connected = connect(session, &args.client)?;
    let (client, output) = (&connected.client, session.output);
    let mut log = match args.partitions {
        Some(partitions) => Some(add_partitions(output, client, &args.name, partitions)?),
        None => None,
    };
    if has_changes {
        let altered = client.alter_log(&args.name, changes).map_err(|error| {
            if let Some(log) = &log {
                let partitions = counted(log.config.partitions.into(), "partition");
                output.note(&format!("{} has {partitions} now; the rest was refused:", log.name));
            }
            explain(&error)
        });
        log = Some(altered?);
    }
    if let Some(master) = &args.encrypt {
        log = Some(client.rewrap_key(&args.name, master).map_err(|error| explain(&error))?);
    }
    set_replicas(client, &args.name, &args.replicas)?;
    let log = match log {
        Some(log) => log,
        None => client.describe_log(&args.name).map_err(|error| explain(&error))?,
    };
    if output.json() {
        return output.document(&log_json(&log, None));
    }
    let done = output.paint(Tone::Good, "changed");
    output.line(&format!("{done} {} ({})", log.name, summary(&log)))
}

fn add_partitions(
    output: Output,
    client: &Client,
    name: &str,
    partitions: u32,
) -> Result<LogDescription, Failure> {
    let before = client.describe_log(name).map_err(|error| explain(&error))?;
    let log = client.add_partitions(name, partitions).map_err(|error| {
        if is_unknown_to_server(&error) {
            return Failure::failed("the server is too old to add partitions")
                .hint("upgrade it, or create another log with more partitions");
        }
        explain(&error)
    })?;
    let is_used = before.partitions.iter().any(|partition| partition.end.get() > 0);
    if is_used && log.config.partitions > before.config.partitions {
        output.note(&format!(
            "{} many keys belong to another partition now, so a reader may see new records of a key before its \
             older ones. Running producers and consumers use the new partitions within 10 seconds.",
            output.paint_note(Tone::Caution, "note:")
        ));
    }
    Ok(log)
}
