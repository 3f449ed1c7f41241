//! `pyralog audit`: recomputes every Merkle root from the records, saves its progress, and raises an alarm if the
//! result contradicts what the server signed.

mod server;
mod state;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use pyralog_client::PartitionId;
use pyralog_client::blocking::Client;
use pyralog_formats::quantity::counted;
use pyralog_log::ids::Offset;
use pyralog_log::proof::auditor::{Alarm, Auditor, Coverage, Kind};
use pyralog_log::proof::{PublicKey, Subject, Trust};
use pyralog_runtime::file::FileLock;
use pyralog_text::exit::{Failure, Status};
use pyralog_wire::Integrity;
use serde_json::{Value, json};

use crate::args::AuditArgs;
use crate::connect::{connect, explain};
use crate::output::{Output, TextStyle, plain};
use crate::progress::interrupt::exit_with_hint_on_interrupt;
use crate::session::Session;
use crate::stopwatch::pause;
use server::ServerPartitionSource;
use state::{AuditedPartition, PartitionAuditState};

/// Interval between audit rounds with `--follow`. The server creates a signed checkpoint once per second.
const AUDIT_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `audit`.
///
/// # Errors
/// Fails with exit code 4 if an alarm was raised. Without `--follow`, also fails if the server does not respond.
pub(crate) fn run(session: &Session, args: &AuditArgs) -> Result<(), Failure> {
    let keys: Result<Vec<_>, _> = args.key.iter().map(|key| PublicKey::parse(key)).collect();
    let keys = keys.map_err(|error| Failure::usage(format!("--key: {error}")))?;
    let connected = connect(session, &args.client)?;
    let lock = state::lock(&args.state)?;
    let mut audit = Audit {
        output: session.output,
        client: connected.client,
        keys,
        known: state::list_audited_partitions(&args.state)?,
        parts: Vec::new(),
        lost: BTreeSet::new(),
        alarms: 0,
        _lock: lock,
    };
    let state = args.state.display();
    let next =
        format!("the audit's progress is saved in {state}: the next audit resumes from there");
    exit_with_hint_on_interrupt(session.output, next)?;
    let mut full = args.full;
    loop {
        let outcome = audit.round(args, full);
        full &= outcome.is_err();
        match outcome {
            Ok(()) if !args.follow => return audit.finish(),
            Ok(()) => {}
            Err(failure) if args.follow => {
                audit
                    .output
                    .note(&format!("the audit round failed and will be retried: {failure}"));
            }
            // An unrelated failure must not hide the alarms that were raised.
            Err(failure) if audit.alarms > 0 => {
                audit.output.note(&format!("the audit is incomplete: {failure}"));
                return audit.finish();
            }
            Err(failure) => return Err(failure),
        }
        pause(AUDIT_INTERVAL);
    }
}

/// The audit state of one partition.
struct PartitionAudit {
    log: String,
    subject: Subject,
    auditor: Auditor,
    state: PartitionAuditState,
    /// Alarms that were already reported.
    reported: Vec<Alarm>,
}

/// An audit of one or more logs.
struct Audit {
    output: Output,
    client: Client,
    keys: Vec<PublicKey>,
    /// Previously audited partitions that are not in `parts`.
    known: Vec<AuditedPartition>,
    parts: Vec<PartitionAudit>,
    /// Partitions in `known` that were already reported as missing from the server.
    lost: BTreeSet<Subject>,
    /// Number of alarms reported.
    alarms: usize,
    _lock: FileLock,
}

impl Audit {
    /// Lists the partitions to audit and loads their saved state. Raises an alarm if a previously audited partition is
    /// missing. The server chooses the log ids, so without this alarm it could present a rolled-back log under a new
    /// id.
    fn find(&mut self, args: &AuditArgs) -> Result<(), Failure> {
        let logs = self.client.list_logs("").map_err(|error| explain(&error))?;
        let is_wanted = |name: &String| args.log.is_empty() || args.log.contains(name);
        for name in &args.log {
            let is_known = self.known.iter().any(|known| known.log == *name)
                || self.parts.iter().any(|part| part.log == *name);
            let found = logs.iter().find(|log| log.name == *name);
            if !is_known {
                check_auditable(name, found.map(|log| log.config.integrity))?;
            }
        }
        let cluster = self.client.server().cluster;
        let mut subjects = BTreeSet::new();
        let signed = logs.iter().filter(|log| log.config.integrity == Integrity::Signed);
        for log in signed.filter(|log| is_wanted(&log.name)) {
            for number in 0..log.config.partitions {
                let subject = Subject { cluster, log: log.id, partition: PartitionId::new(number) };
                subjects.insert(subject);
                if !self.parts.iter().any(|part| part.subject == subject) {
                    let part = self.open(args, subject, &log.name)?;
                    self.parts.push(part);
                }
            }
        }
        let gone = self.parts.extract_if(.., |part| !subjects.contains(&part.subject));
        self.known.extend(gone.filter_map(|part| {
            let end = part.auditor.last()?.checkpoint().end_offset;
            let file = part.state.file().to_owned();
            Some(AuditedPartition { subject: part.subject, log: part.log, end, file })
        }));
        let lost =
            |known: &&AuditedPartition| is_wanted(&known.log) && !subjects.contains(&known.subject);
        for known in self.known.iter().filter(lost) {
            if self.lost.insert(known.subject) {
                self.alarms += 1;
                let partition = known.subject.partition;
                report_alarms(self.output, &known.log, partition, &missing_log_alarm(known), None)?;
            }
        }
        Ok(())
    }

    /// Loads the saved audit state of a partition.
    fn open(
        &self,
        args: &AuditArgs,
        subject: Subject,
        log: &str,
    ) -> Result<PartitionAudit, Failure> {
        let (state, known) = PartitionAuditState::open(&args.state, subject, log)?;
        let mut trust = Trust::new(subject, self.keys.clone());
        let mut entries = Vec::new();
        if let Some((last, remembered)) = known {
            trust.resume(last).map_err(|error| Failure::failed(error.to_string()))?;
            entries = remembered;
        }
        let auditor = Auditor::new(trust, entries);
        if !auditor.is_sound() {
            return Err(state::corrupt_state_error(state.file()));
        }
        Ok(PartitionAudit { log: log.to_owned(), subject, auditor, state, reported: Vec::new() })
    }

    /// Audits every partition up to its newest checkpoint. If `full` is set, also rereads previously audited records. A
    /// failure in one partition does not suppress any alarm. It stops the round only if the server is unavailable.
    fn round(&mut self, args: &AuditArgs, full: bool) -> Result<(), Failure> {
        self.find(args)?;
        let mut outcome = Ok(());
        for part in &mut self.parts {
            let audited = part.audit(&self.client, full);
            self.alarms += part.report_alarms(self.output)?;
            let Err(failure) = audited else { continue };
            let is_over = failure.status() == Status::Unavailable;
            match &outcome {
                Ok(()) => outcome = Err(failure),
                Err(_) => self.output.note(&failure.to_string()),
            }
            if is_over {
                break;
            }
        }
        outcome
    }

    /// Prints the final report, and fails if an alarm was raised.
    fn finish(self) -> Result<(), Failure> {
        let mut sum = Coverage::default();
        for part in &self.parts {
            let read = part.auditor.coverage;
            sum.batches += read.batches;
            sum.records += read.records;
            sum.bytes += read.bytes;
        }
        let alarms = self.alarms;
        let said = counted(alarms as u64, "alarm");
        if self.output.json() {
            self.output.document(&json!({
                "partitions": self.parts.iter().map(audited_range_json).collect::<Vec<Value>>(),
                "batches_read": sum.batches,
                "records_read": sum.records,
                "bytes_read": sum.bytes,
                "alarms": alarms,
            }))?;
        } else {
            let word = if alarms == 0 {
                self.output.paint(TextStyle::Good, "sound")
            } else {
                self.output.paint(TextStyle::Bad, "ALARM")
            };
            self.output.line(&format!(
                "{word}  {}, {} read, {said}",
                counted(self.parts.len() as u64, "partition"),
                counted(sum.records, "record"),
            ))?;
        }
        if alarms == 0 {
            return Ok(());
        }
        Err(Failure::new(Status::VerificationFailed, said).hint(
            "docs/concepts/proofs.md explains each alarm; keep the state directory as evidence",
        ))
    }
}

impl PartitionAudit {
    /// Runs one audit round for this partition and saves the result.
    fn audit(&mut self, client: &Client, full: bool) -> Result<(), Failure> {
        self.auditor.alarms.clear();
        let mut served = ServerPartitionSource::new(client, &self.log, self.subject.partition)?;
        let mut audited = self.auditor.round(&mut served);
        if full && audited.is_ok() {
            audited = self.auditor.reread(&mut served);
        }
        if let Some(last) = self.auditor.last() {
            self.state.save(last, self.auditor.entries())?;
        }
        audited?;
        // A stalled Merkle tree does not cover new records, so the audit fails even if the older records are valid.
        match served.fault {
            None => Ok(()),
            Some(fault) => Err(Failure::failed(format!(
                "the Merkle tree of `{}` partition {} has stalled: {}",
                self.log,
                self.subject.partition,
                plain(&fault)
            ))),
        }
    }

    /// Prints the new alarms with their evidence, and returns their count.
    fn report_alarms(&mut self, output: Output) -> Result<usize, Failure> {
        let alarms = self.auditor.alarms.iter();
        let new: Vec<Alarm> =
            alarms.filter(|alarm| !self.reported.contains(alarm)).cloned().collect();
        for alarm in &new {
            // The alarm is reported even if its evidence cannot be saved.
            let evidence = self.state.save_evidence(alarm).unwrap_or_else(|failure| {
                output.note(&format!("cannot save the evidence: {failure}"));
                None
            });
            report_alarms(output, &self.log, self.subject.partition, alarm, evidence)?;
        }
        let count = new.len();
        self.reported.extend(new);
        Ok(count)
    }
}

/// Checks that a requested log exists and is signed. Used for logs that have not been audited before.
fn check_auditable(name: &str, found: Option<Integrity>) -> Result<(), Failure> {
    match found {
        Some(Integrity::Signed) => Ok(()),
        None => Err(Failure::failed(format!("there is no log `{name}`"))),
        Some(_) => Err(Failure::failed(format!(
            "the log `{name}` is not signed, so it cannot be audited"
        ))
        .hint(
            "integrity is chosen when a log is created: `pyralog log create NAME --integrity signed`",
        )),
    }
}

/// Builds the alarm for a previously audited partition whose log no longer exists.
fn missing_log_alarm(known: &AuditedPartition) -> Alarm {
    let Subject { cluster, log, .. } = known.subject;
    let what = format!(
        "these offsets were audited in log {log} of cluster {cluster}, but the server has no such \
         signed log; if the log was deleted on purpose, remove {}",
        known.file.display()
    );
    Alarm::new(Kind::RolledBack, Offset::ZERO..known.end, what)
}

/// Returns the audited range of a partition as JSON.
fn audited_range_json(part: &PartitionAudit) -> Value {
    let last = part.auditor.last().map(|last| *last.checkpoint());
    json!({
        "log": part.log,
        "partition": part.subject.partition.get(),
        "batches": last.map_or(0, |last| last.tree_size),
        "end_offset": last.map_or(0, |last| last.end_offset.get()),
        "public_key": part.auditor.last().map(|last| last.key().to_string()),
    })
}

/// Prints an alarm for a partition, and the path of its evidence file.
fn report_alarms(
    output: Output,
    log: &str,
    partition: PartitionId,
    alarm: &Alarm,
    evidence: Option<PathBuf>,
) -> Result<(), Failure> {
    if output.json() {
        return output.line(
            &json!({
                "alarm": alarm.kind.word(),
                "log": log,
                "partition": partition.get(),
                "first_offset": alarm.offsets.start.get(),
                "end_offset": alarm.offsets.end.get(),
                "what": alarm.what,
                "evidence": evidence.map(|path| path.display().to_string()),
            })
            .to_string(),
        );
    }
    output.line(&output.paint(TextStyle::Bad, &alarm.line(log, partition.get())))?;
    match evidence {
        Some(path) => output.line(&format!("  evidence for third parties: {}", path.display())),
        None => Ok(()),
    }
}
