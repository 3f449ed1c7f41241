//! `pyralog log alter`.

use pyralog_client::blocking::Client;
use pyralog_client::{ClientError, LogChanges, LogDescription, LogProperty};
use pyralog_formats::quantity::counted;
use pyralog_text::exit::Failure;

use super::{check_replicas, describe_available, print_change, refuse_internal, set_replicas};
use crate::args::{AlterArgs, Switch};
use crate::connect::{connect, explain};
use crate::output::Output;
use crate::session::Session;

/// Changes a log's settings or its number of partitions.
///
/// # Errors
/// Fails if no change is specified, or the server rejects the request or is unreachable.
pub(super) fn run(session: &Session, args: &AlterArgs) -> Result<(), Failure> {
    refuse_internal(&args.name)?;
    let changes = args.life.apply_to_changes(LogChanges {
        durability: args.durability.map(Into::into),
        segment_bytes: args.segment_size,
        memory_bytes_max: args.max_bytes,
        ttl_ms: args.ttl,
        key_index: args.key_index.map(|switch| switch == Switch::On),
        ..LogChanges::default()
    });
    let has_changes = changes != LogChanges::default();
    let has_others = args.partitions.or(args.replicas.replicas).is_some()
        || args.replicas.mode().is_some()
        || args.encrypt.is_some()
        || args.public.is_some()
        || args.compression.is_some()
        || args.time_field.is_some()
        || args.large_records.is_some();
    if !has_changes && !has_others {
        return Err(Failure::usage(format!("no change was specified for {}", args.name))
            .hint("`pyralog log alter --help` shows what can be changed"));
    }
    let connected = connect(session, &args.client)?;
    let (client, output) = (&connected.client, session.output);
    let mut log = describe_available(client, &args.name).map_err(|error| explain(&error))?;
    // Each change is a separate request, so all changes are validated before the first is sent.
    let wanted = if has_changes { log.config.changed(&changes) } else { Ok(log.config) };
    let wanted = wanted.map_err(|it| explain(&ClientError::Server(it.into())))?;
    check_replicas(client, &args.replicas, &wanted)?;
    let is_growing = args.partitions.is_some_and(|partitions| partitions > log.config.partitions);
    if is_growing && has_changes && (wanted.compaction.is_on || wanted.key_index) {
        let text = "a log with compaction or a key index cannot get more partitions";
        return Err(Failure::usage(text).hint("create another log and copy the records"));
    }
    let mut made = Vec::new();
    let report = |made: &[String], error: Failure| {
        if !made.is_empty() {
            output.note(&format!(
                "{} now has {}; the remaining changes were rejected:",
                args.name,
                made.join(" and ")
            ));
        }
        error
    };
    if let Some(partitions) = args.partitions {
        log = add_partitions(output, client, &log, partitions)?;
        made.push(counted(log.config.partitions.into(), "partition"));
    }
    if has_changes {
        log = client.alter_log(&args.name, changes).map_err(|it| report(&made, explain(&it)))?;
        made.push("the new settings".to_owned());
    }
    if let Some(master) = &args.encrypt {
        log = client.rewrap_key(&args.name, master).map_err(|it| report(&made, explain(&it)))?;
        made.push("the new master key".to_owned());
    }
    if let Some(switch) = args.large_records {
        let allowed = client.allow_large_records(&args.name, switch == Switch::On);
        allowed.map_err(|it| report(&made, explain(&it)))?;
        made.push("the new record size limit".to_owned());
    }
    let time_field =
        args.time_field.as_ref().map(|it| Some(it.to_string()).filter(|it| it != "off"));
    for (name, value, what) in [
        (
            LogProperty::COMPRESSION,
            args.compression.map(|it| it.property().map(str::to_owned)),
            "compression",
        ),
        (LogProperty::TIME_FIELD, time_field, "time field"),
        (
            LogProperty::PUBLIC,
            args.public.map(|it| (it > 0).then(|| it.to_string())),
            "public rate",
        ),
    ] {
        let Some(value) = value else { continue };
        let stored = client.set_log_property(&args.name, name, value.as_deref());
        stored.map_err(|it| report(&made, explain(&it)))?;
        made.push(format!("the new {what}"));
    }
    set_replicas(client, &args.name, &args.replicas).map_err(|it| report(&made, it))?;
    print_change(output, "changed", &log, args.replicas.quorums())
}

fn add_partitions(
    output: Output,
    client: &Client,
    before: &LogDescription,
    partitions: u32,
) -> Result<LogDescription, Failure> {
    let log = client.add_partitions(&before.name, partitions).map_err(|error| explain(&error))?;
    let is_used = before.partitions.iter().any(|partition| partition.end.get() > 0);
    if is_used && log.config.partitions > before.config.partitions {
        output.caution(
            "note:",
            "many keys now map to a different partition, so a reader may see the new records \
             of a key before that key's older records. Running producers and consumers use the \
             new partitions within 10 seconds.",
        );
    }
    Ok(log)
}
