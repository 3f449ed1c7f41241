//! `witness read` and `witness audit`: the commands that demand a quorum of cosignatures.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write as _};
use std::path::PathBuf;

use pyralog_client::{Client, ClientError, StartFrom};
use pyralog_formats::proof::{SignedCheckpoint, Subject};
use pyralog_network_program::cluster::{ClusterArgs, explain};
use pyralog_network_program::{Failure, Status, files, print};
use pyralog_text::terminal::plain;

use crate::history::prove_extension;
use crate::policy::Policy;
use crate::witnessed::{TRUST_HEADER, Witnessed, unverified};

#[derive(Debug, clap::Args)]
struct ReaderArgs {
    /// File with the keys of the publisher and the witnesses, and the required number of cosignatures
    #[arg(long, value_name = "FILE")]
    policy: PathBuf,
    /// File that saves the verified checkpoints, so that the next run checks only new ones; created if necessary
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The maximum size of a trust file. It allows 1 KiB for each of 250,000 partitions.
const TRUST_BYTES_MAX: u64 = 256 << 20;

/// The arguments of `witness read`.
#[derive(Debug, clap::Args)]
pub struct ReadArgs {
    /// Name of the signed log
    log: String,
    /// Read only this partition
    #[arg(short, long, value_name = "N")]
    partition: Option<u32>,
    /// Start at this offset of each partition [default: the oldest record that the server offers]
    #[arg(long, value_name = "OFFSET")]
    from: Option<u64>,
    #[command(flatten)]
    reader: ReaderArgs,
}

/// The arguments of `witness audit`.
#[derive(Debug, clap::Args)]
pub struct AuditArgs {
    /// Logs to audit [default: all logs with cosigned checkpoints]
    #[arg(value_name = "LOG")]
    logs: Vec<String>,
    /// Also read and verify all cosigned records
    #[arg(long)]
    full: bool,
    /// If the audit succeeds, replace this file with the cosigned checkpoints, for `pyralog consume --verify every --trust`
    #[arg(long, value_name = "FILE")]
    trust: Option<PathBuf>,
    #[command(flatten)]
    reader: ReaderArgs,
}

impl ReaderArgs {
    async fn fetch(&self) -> Result<(Client, Witnessed), Failure> {
        let policy = Policy::load(&self.policy)?;
        let client = self.cluster.connect().await?;
        let witnessed = Witnessed::fetch(&client, &policy, self.state.as_deref()).await?;
        Ok((client, witnessed))
    }
}

pub(crate) async fn read(arguments: ReadArgs) -> Result<(), Failure> {
    let (client, witnessed) = arguments.reader.fetch().await?;
    let log = arguments.log.as_str();
    let mut checkpoints = witnessed.checkpoints(log).map_err(|it| it.with_context(log))?;
    checkpoints.retain(|it| {
        arguments.partition.is_none_or(|number| it.checkpoint().partition.get() == number)
    });
    if checkpoints.is_empty() {
        return Err(unverified("no checkpoint of this partition is cosigned").with_context(log));
    }
    checkpoints.retain(|it| it.checkpoint().end_offset.get() > arguments.from.unwrap_or(0));
    let from =
        arguments.from.map_or(StartFrom::Earliest, |offset| StartFrom::Offset(offset.into()));
    let mut output = BufWriter::new(io::stdout());
    for checkpoint in &checkpoints {
        let read = witnessed.read(&client, (log, checkpoint), from, |record| {
            let written = output.write_all(record.value.unwrap_or_default());
            written.and_then(|()| output.write_all(b"\n")).map_err(|error| Failure::output(&error))
        });
        read.await.map_err(|it| it.with_context(log))?;
    }
    output.flush().map_err(|error| Failure::output(&error))
}

pub(crate) async fn audit(arguments: AuditArgs) -> Result<(), Failure> {
    let (client, witnessed) = arguments.reader.fetch().await?;
    let mut logs: BTreeSet<_> = arguments.logs.iter().map(String::as_str).collect();
    if logs.is_empty() {
        logs.extend(witnessed.logs());
    }
    let mut alarms = 0;
    for log in &logs {
        match audit_log(&client, &witnessed, log, &arguments).await {
            Err(failure) if failure.status() == Status::VerificationFailed => {
                alarms += 1;
                let hint = failure.advice().map_or_default(|hint| format!("; {hint}"));
                print(plain(&format!("{log}: ALARM: {}{hint}", failure.message())))?;
            }
            audited => audited.map_err(|it| it.with_context(log))?,
        }
    }
    if alarms > 0 {
        return Err(unverified(format!("{alarms} of {} logs failed the audit", logs.len())));
    }
    if let Some(path) = &arguments.trust {
        let old = if path.exists() { files::read(path, TRUST_BYTES_MAX)? } else { Vec::new() };
        if !old.is_empty() && !old.starts_with(TRUST_HEADER.as_bytes()) {
            return Err(Failure::usage(format!("{} is not a trust file", path.display())));
        }
        files::replace(path, witnessed.trust_file(logs)?.as_bytes())?;
    }
    Ok(())
}

async fn audit_log(
    client: &Client,
    witnessed: &Witnessed,
    log: &str,
    arguments: &AuditArgs,
) -> Result<(), Failure> {
    for cosigned in witnessed.checkpoints(log)? {
        let (partition, end) = (cosigned.checkpoint().partition, cosigned.checkpoint().end_offset);
        let current = current_checkpoint(client, log, &cosigned).await?;
        if prove_extension(client, log, &cosigned, &current).await?.is_none() {
            return Err(unverified(format!(
                "partition {partition} does not extend its cosigned checkpoint at offset {end}"
            )));
        }
        if arguments.full {
            witnessed.read(client, (log, &cosigned), StartFrom::Earliest, |_| Ok(())).await?;
        }
        let (count, newer) = (witnessed.cosignatures(), current.checkpoint().end_offset.since(end));
        print(format!(
            "{log}: partition {partition} has {count} cosignatures up to offset {end}, and {newer} newer records"
        ))?;
    }
    Ok(())
}

async fn current_checkpoint(
    client: &Client,
    log: &str,
    cosigned: &SignedCheckpoint,
) -> Result<SignedCheckpoint, Failure> {
    let subject = Subject::of(cosigned.checkpoint());
    let current = match client.checkpoint(log, subject.partition).await {
        Ok(state) => state.signed,
        Err(ClientError::UnknownLog { .. } | ClientError::Partition { .. }) => None,
        Err(error) if error.code() == Some(pyralog_client::ErrorCode::NotProvable) => None,
        Err(error) => return Err(explain(error)),
    };
    let current = current.filter(|it| Subject::of(it.checkpoint()) == subject);
    current.ok_or_else(|| unverified("the server no longer has the log that was cosigned"))
}
