//! Declares a field, and appends commitments to its values.

use pyralog_client::{Integrity, LogConfig, ProducerConfig, Record};
use pyralog_network_program::cluster::explain;
use pyralog_network_program::{Failure, files, print, random};

use crate::declaration::Declaration;
use crate::field::{DECIMALS_MAX, Field};
use crate::logs::DeclaredLog;
use crate::{Binary, FieldArgs, to_json};

/// The length of a field's path. Every commitment repeats it.
const PATH_BYTES_MAX: usize = 1024;

#[derive(Debug, clap::Args)]
pub struct DeclareArgs {
    #[command(flatten)]
    file: FieldArgs,
    /// The log, which must have been created with --integrity signed; commitments go to LOG.totals
    #[arg(long)]
    log: String,
    /// The field of the JSON records; use dots for nested fields, as in usage.bytes
    #[arg(long, value_name = "PATH")]
    field: String,
    /// Number of decimal places that a value may have; values are never rounded
    #[arg(long, value_name = "N", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u8).range(..=i64::from(DECIMALS_MAX)))]
    decimals: u8,
}

#[derive(Debug, clap::Args)]
pub struct CommitArgs {
    #[command(flatten)]
    field: FieldArgs,
    /// Commit records without a valid value as missing; every proof reports how many it covers
    #[arg(long)]
    allow_missing: bool,
}

pub(crate) async fn declare(arguments: DeclareArgs) -> Result<(), Failure> {
    let DeclareArgs { file, log, field: path, decimals } = arguments;
    if path.len() > PATH_BYTES_MAX || path.split('.').any(str::is_empty) {
        return Err(Failure::usage("--field must be a path such as usage.bytes"));
    }
    let client = file.cluster.connect().await?;
    let found = client.describe_log(&log).await.map_err(explain)?;
    if found.config.integrity != Integrity::Signed {
        return Err(Failure::failed(format!("{log} is not signed"))
            .hint("create the log with --integrity signed"));
    }
    let declaration = Declaration {
        log,
        log_id: found.id.get(),
        field: Field { path, decimals },
        starts: found.partitions.iter().map(|it| it.low.get()).collect(),
        secret: Binary(random::<32>().to_vec()),
    };
    let name = declaration.commitments_log();
    let config = LogConfig { integrity: Integrity::Signed, ..LogConfig::default() };
    let commitments = client.create_or_open_log(&name, config).await.map_err(explain)?;
    if commitments.config.integrity != Integrity::Signed {
        return Err(Failure::failed(format!("{name} exists, and is not signed")));
    }
    files::create_secret(&file.declaration, to_json(&declaration).as_bytes())
}

/// Commitments are deterministic, so this command can be repeated, or run twice at once.
pub(crate) async fn commit(arguments: CommitArgs) -> Result<(), Failure> {
    let source = DeclaredLog::open(&arguments.field, &[]).await?;
    let (declaration, commitments) = (&source.declaration, source.commitments().await?);
    let (log, mut pending) = (&declaration.log, Vec::new());
    for partition in 0..source.partitions {
        let latest = commitments.get(&partition).and_then(|it| it.values().next_back());
        let (mut chain, from) = declaration.resume(partition, latest);
        let end = source.offsets(log, partition).await?.end;
        if end < from {
            return Err(Failure::failed(format!(
                "partition {partition} has lost committed records"
            )));
        }
        if end == from {
            pending.push((None, format!("partition {partition}: already committed up to {end}")));
            continue;
        }
        let signed = source.checkpoint(log, partition, end).await?;
        let (to, mut missing) = (signed.checkpoint().end_offset.get(), 0_u64);
        let push = |offset, record: &[u8]| {
            let value = declaration.field.read(record);
            if let Err(reason) = value
                && !arguments.allow_missing
            {
                let message = format!("partition {partition}, offset {offset}: {reason}");
                return Err(Failure::failed(message)
                    .hint("nothing was committed; --allow-missing accepts such records"));
            }
            missing += u64::from(value.is_err());
            chain.push(value.ok());
            Ok(())
        };
        source.read(log, partition, from..to, push).await?;
        let report = format!("partition {partition}: committed {from} to {to}, {missing} missing");
        pending.push((Some(to_json(&declaration.commitment(&signed, chain.digest()))), report));
    }
    let name = declaration.commitments_log();
    let producer = source.client.producer(&name, ProducerConfig::default()).await;
    let mut producer = producer.map_err(explain)?;
    for (record, report) in pending {
        // An inclusion proof can disclose the neighbours in a batch, so each commitment has a batch of its own.
        if let Some(record) = record {
            let delivery = producer.send(Record::from(&record).to_partition(0.into())).await;
            delivery.map_err(explain)?.await.map_err(explain)?;
        }
        print(report)?;
    }
    producer.close().await.map_err(explain)
}
