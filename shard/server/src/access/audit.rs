//! The audit log: who did what from where, as JSON records in a signed log that only the server writes to.
//!
//! A change is answered after its record is in the log, or after [`AUDIT_WAIT`]: a full disk must not keep an admin from making room.
//! Logins and refusals wait for nothing. Anybody can cause them, so equal ones are counted and written once a minute, and a core writes
//! at most [`AUDIT_NOTES_MAX`] different ones in that time. What cannot be written goes into the server's own log.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_log::ids::{PartitionId, Timestamp};
use pyralog_runtime::channel::Event;
use pyralog_runtime::spawn;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::message::{Acks, Append, CreateLog};
use pyralog_wire::name::AUDIT_LOG;
use pyralog_wire::{ErrorCode, ErrorReply, Kind, LogConfig, Request};
use serde_json::{Value, json};

use super::Visitor;
use crate::limits::{
    AUDIT_NOTES_MAX, AUDIT_NOTES_TIME, AUDIT_RETRY, AUDIT_WAIT, AUDIT_WAITING_MAX,
};
use crate::metrics::Counter;
use crate::service::asking::ask;
use crate::shard::{Phase, Shard};

/// The records of a core on their way into the log.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    waiting: RefCell<Vec<(Timestamp, String)>>,
    is_writing: Cell<bool>,
    /// Records that have left `waiting`.
    written: Cell<usize>,
    wrote: Event,
    /// Logins and refusals since `noted_since`, and how often each came again.
    noted: RefCell<BTreeMap<String, u64>>,
    noted_since: Cell<Monotonic>,
    /// Those beyond [`AUDIT_NOTES_MAX`].
    untold: Cell<u64>,
}

/// A change that a client has asked for.
#[derive(Debug)]
pub(crate) struct Change(Value);

impl Change {
    /// What a request changes, if it changes more than records and numbers, and there are accounts or will be.
    pub(super) fn of(shard: &Shard, visitor: &Visitor, request: &Request) -> Option<Box<Self>> {
        let catalog = shard.catalog.borrow();
        let what = match request {
            Request::ChangeAccount(change) => change.to_string(),
            _ if catalog.accounts().are_open() => return None,
            Request::CreateLog(create) => create.name.clone(),
            Request::CreateLogWith(create) => create.name.clone(),
            Request::CreateEncryptedLog(create) => {
                format!("{} with {}", create.name, create.master)
            }
            Request::CreateSpace(create) => create.name.clone(),
            Request::AlterSpace(alter) => format!("{} {:?}", alter.name, alter.config),
            Request::RewrapKey(rewrap) => format!("{} with {}", rewrap.name, rewrap.master),
            Request::AlterLog(alter) => format!("{} {:?}", alter.name, alter.changes),
            Request::AddPartitions(add) => format!("{} to {}", add.name, add.partitions),
            Request::DeleteLog(delete) => delete.name.clone(),
            Request::TruncateLog(it) => {
                format!("{}/{} before {}", catalog.get(it.log)?.name, it.partition, it.before)
            }
            Request::CreateCounter(create) => create.name.clone(),
            Request::RaiseCounter(raise) => format!("{} to {}", raise.name, raise.value),
            Request::SetReplicas(set) => format!("{} to {}", set.name, set.replicas),
            Request::MoveLeader(lead) => format!("{}/{}", lead.name, lead.partition),
            Request::JoinCluster(join) => format!("{} at {}", join.node.name, join.node.address),
            Request::ChangeMember(change) => format!("{:?} {}", change.change, change.node),
            Request::RenewToken(_) => String::new(),
            _ => return None,
        };
        let mut record = event(shard, visitor, "change");
        (record["request"], record["what"]) = (request.kind().name().into(), what.into());
        Some(Box::new(Self(record)))
    }

    /// Writes it down with what came of it. Resolves when that is in the log, or has taken too long.
    pub(crate) async fn record(self, shard: &Rc<Shard>, error: Option<&ErrorReply>) {
        let (audit, Self(mut record)) = (&shard.access.audit, self);
        let has_log = shard.catalog.borrow().by_name(AUDIT_LOG).is_some();
        if !has_log && shard.catalog.borrow().accounts().are_open() {
            return;
        }
        if let Some(error) = error {
            record["error"] = error.message.as_str().into();
            return note(shard, &record, 1);
        }
        write(shard, record.to_string());
        let (mine, deadline) =
            (audit.written.get() + audit.waiting.borrow().len(), time::now() + AUDIT_WAIT);
        while audit.written.get() < mine
            && time::timeout_at(deadline, audit.wrote.listen()).await.is_ok()
        {}
    }
}

pub(super) fn logged_in(shard: &Rc<Shard>, visitor: &Visitor) {
    note(shard, &event(shard, visitor, "login"), 0);
}

pub(super) fn login_failed(shard: &Rc<Shard>, visitor: &Visitor, name: &str) {
    let mut record = event(shard, visitor, "login_failed");
    // A name without an account may be a password in the wrong field.
    record["account"] = shard.catalog.borrow().accounts().get(name).map(|_| name).into();
    note(shard, &record, 1);
}

/// Notes a refusal, if it is one for lack of a permission.
pub(super) fn refused(shard: &Rc<Shard>, visitor: &Visitor, kind: Kind, error: &ErrorReply) {
    if error.is(ErrorCode::Denied) && !shard.catalog.borrow().accounts().are_open() {
        shard.metrics.add(Counter::Denied, 1);
        let mut record = event(shard, visitor, "denied");
        record["request"] = Some(kind.name()).filter(|_| kind != Kind::WhoAmI).into();
        record["error"] = error.message.split(": an admin").next().into();
        note(shard, &record, 1);
    }
}

/// Writes down how often logins and refusals came again, once it is time.
pub(super) fn tick(shard: &Rc<Shard>) {
    let audit = &shard.access.audit;
    if time::now().since(audit.noted_since.get()) < AUDIT_NOTES_TIME {
        return;
    }
    audit.noted_since.set(time::now());
    for (record, again) in audit.noted.take().into_iter().filter(|(_, again)| *again > 0) {
        write(shard, format!("{{\"again\":{again},{}", &record[1..]));
    }
    if let untold @ 1.. = audit.untold.take() {
        let record = json!({ "event": "untold", "again": untold, "node": shard.config.node_name });
        write(shard, record.to_string());
    }
}

fn event(shard: &Shard, visitor: &Visitor, event: &str) -> Value {
    json!({
        "event": event,
        "account": visitor.name(),
        "from": visitor.peer.map(|peer| peer.ip().to_canonical().to_string()),
        "protocol": visitor.protocol,
        "node": shard.config.node_name,
    })
}

/// Writes a record unless an equal one was just written; then it counts for `weight`.
fn note(shard: &Rc<Shard>, record: &Value, weight: u64) {
    let (audit, record) = (&shard.access.audit, record.to_string());
    let mut noted = audit.noted.borrow_mut();
    if let Some(again) = noted.get_mut(&record) {
        *again += weight;
    } else if noted.len() >= AUDIT_NOTES_MAX {
        audit.untold.update(|untold| untold + 1);
    } else {
        noted.insert(record.clone(), 0);
        drop(noted);
        write(shard, record);
    }
}

fn write(shard: &Rc<Shard>, record: String) {
    let audit = &shard.access.audit;
    if !shard.config.role.stores_records() {
        return tracing::info!("audit: {record}");
    }
    if audit.waiting.borrow().len() >= AUDIT_WAITING_MAX {
        return lost(shard, &record);
    }
    audit.waiting.borrow_mut().push((shard.wall(), record));
    if !audit.is_writing.replace(true) {
        spawn(write_all(Rc::clone(shard))).detach(); // ends when nothing waits, or the core stops
    }
}

fn lost(shard: &Shard, record: &str) {
    shard.metrics.add(Counter::AuditRecordsLost, 1);
    tracing::warn!("could not write this to the audit log: {record}");
}

async fn write_all(shard: Rc<Shard>) {
    let audit = &shard.access.audit;
    while !audit.waiting.borrow().is_empty() {
        let (count, batch) = first_batch(&audit.waiting.borrow());
        let appended = Box::pin(append(&shard, batch)).await;
        if let Err(error) = &appended
            && shard.phase() < Phase::Quiet
        {
            tracing::debug!(%error, "the audit log takes no records; will retry");
            time::timeout(AUDIT_RETRY, shard.phase_changed()).await.ok(); // either way, the loop goes on
            continue;
        }
        for (_, record) in audit.waiting.borrow_mut().drain(..count) {
            if appended.is_err() {
                lost(&shard, &record);
            }
        }
        audit.written.update(|written| written + count);
        audit.wrote.notify_all();
    }
    audit.is_writing.set(false);
}

/// A batch of the first of these records, and how many they are.
fn first_batch(records: &[(Timestamp, String)]) -> (usize, Vec<u8>) {
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    let taken = records.iter().take_while(|(create_time, record)| {
        let value = Some(record.as_bytes());
        builder.push(&Record { value, create_time: *create_time, ..Record::default() }).is_ok()
    });
    (taken.count(), builder.finish(None).expect("a record of the audit log fits a batch"))
}

async fn append(shard: &Rc<Shard>, batch: Vec<u8>) -> Result<(), ErrorReply> {
    let find = || shard.catalog.borrow().by_name(AUDIT_LOG).map(|entry| entry.id);
    if find().is_none() {
        // The server knows its configuration. Err: another core was faster, or it is tried again.
        let create = CreateLog { name: AUDIT_LOG.to_owned(), config: LogConfig::default() };
        ask(shard, create.into(), Vec::new()).await.await.ok();
    }
    let log = find().ok_or(ErrorCode::UnknownLog)?;
    let append =
        Append { log, partition: PartitionId::ZERO, durability: None, acks: Acks::default() };
    ask(shard, append.into(), batch).await.await.map(drop)
}
