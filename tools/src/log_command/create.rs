//! `pyralog log create`.

use pyralog_client::{ClientError, ErrorCode, LogChanges, LogOptions, LogProperty, LogStorage};
use pyralog_text::exit::Failure;

use super::{
    check_replicas, describe_available, log_json, print_change, refuse_internal, set_replicas,
    summary,
};
use crate::args::{CreateArgs, LogCompression};
use crate::connect::{connect, explain};
use crate::session::Session;

/// Creates a log. If neither a flag nor a client setting specifies an option, the server's settings supply it.
///
/// # Errors
/// Fails if the log already exists and `--if-not-exists` is not given, or if the server rejects the request or is
/// unreachable.
pub(super) fn run(session: &Session, args: &CreateArgs) -> Result<(), Failure> {
    refuse_internal(&args.name)?;
    let connected = connect(session, &args.client)?;
    let (client, output) = (&connected.client, session.output);
    let options = options(session, args)?;
    check_replicas(client, &args.replicas, &options.over(connected.settings.log_defaults))?;
    let mode = args.replicas.mode();
    let created = match (&args.encrypt, mode) {
        (Some(_), Some(mode)) if mode.has_stripes() => {
            return Err(Failure::usage(format!(
                "--replication {} cannot be combined with --encrypt",
                mode.name()
            )));
        }
        (Some(master), _) => client.create_encrypted_log(&args.name, options, master),
        (None, Some(mode)) => client.create_log_in_mode(&args.name, options, mode),
        (None, None) => client.create_log_with(&args.name, options),
    };
    if created.is_ok() {
        set_replicas(client, &args.name, &args.replicas).inspect_err(|_| {
            output.note(&format!("{} was created, but its replicas were not set:", args.name));
        })?;
    }
    if created.is_ok() && args.large_records {
        client.allow_large_records(&args.name, true).map_err(|error| {
            output.note(&format!("{} was created, but does not accept large records:", args.name));
            explain(&error)
        })?;
    }
    let time_field = args.time_field.as_ref().map(ToString::to_string);
    for (name, value) in [
        (LogProperty::COMPRESSION, args.compression.and_then(LogCompression::property)),
        (LogProperty::TIME_FIELD, time_field.as_deref()),
    ] {
        if created.is_ok() && value.is_some() {
            client.set_log_property(&args.name, name, value).map_err(|error| {
                output.note(&format!("{} was created, but {name} was not set:", args.name));
                explain(&error)
            })?;
        }
    }
    match created {
        Ok(log) => print_change(output, "created", &log, args.replicas.quorums()),
        Err(error) if exists(&error) && args.if_not_exists => {
            let log = describe_available(client, &args.name).map_err(|error| explain(&error))?;
            let key = || client.wrapped_key(&log.name, log.id).map_err(|error| explain(&error));
            if args.encrypt.is_some() && key()?.is_none() {
                return Err(Failure::failed(format!(
                    "{} exists already, and is not encrypted",
                    log.name
                )));
            }
            if output.json() {
                return output.document(&log_json(&log, None));
            }
            output.line(&format!("{} exists already ({})", log.name, summary(&log)))
        }
        Err(error) if exists(&error) => Err(explain(&error).hint(format!(
            "use --if-not-exists to accept an existing log; `pyralog log describe {}` shows it",
            args.name
        ))),
        Err(error) => Err(explain(&error)),
    }
}

fn exists(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::LogExists)
}

/// Builds the log options from the flags and from the `logs.*` settings that are set on this client. For an in-memory
/// log, only `logs.partitions` applies.
fn options(session: &Session, args: &CreateArgs) -> Result<LogOptions, Failure> {
    let defaults = session.settings()?.log_defaults;
    let layers = session.layers();
    let given = |key| layers.is_set(key);
    let in_files = |key| !args.memory && given(key);
    let changeable = args.life.apply_to_changes(LogChanges {
        durability: args
            .durability
            .map(Into::into)
            .or(in_files("logs.durability").then_some(defaults.durability)),
        segment_bytes: args
            .segment_size
            .or(in_files("logs.segment_bytes").then_some(defaults.segment_bytes)),
        memory_bytes_max: args.max_bytes,
        ttl_ms: args.ttl,
        key_index: args.key_index.then_some(true),
        ..LogChanges::default()
    });
    let mut options = LogOptions {
        partitions: args.partitions.or(given("logs.partitions").then_some(defaults.partitions)),
        storage: args.memory.then_some(LogStorage::Memory),
        integrity: Some(args.integrity.into()),
        changeable,
    };
    if !options.keeps_history() {
        let LogChanges { retention_ms, retention_bytes, .. } = &mut options.changeable;
        *retention_ms =
            retention_ms.or(in_files("logs.retention").then_some(defaults.retention.age_ms));
        *retention_bytes = retention_bytes
            .or(in_files("logs.retention_bytes").then_some(defaults.retention.bytes));
    }
    Ok(options)
}
