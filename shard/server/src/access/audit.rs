//! The audit log: a signed log of JSON records that show who did what from which address. Only the server writes to it.
//!
//! A change is acknowledged once its audit record is in the log, or after [`AUDIT_WAIT`] at the latest, because a full
//! disk must not stop an admin from freeing space. Logins and denials do not wait for their records. Any client can
//! cause logins and denials, so identical events are counted and written once a minute, and a core writes at most
//! [`AUDIT_NOTES_MAX`] distinct events per minute. Records that cannot be written go to the server's diagnostic log.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use pyralog_kafka::audit::{CoordinatorChange, INIT_PRODUCER_ID_KEY};
use pyralog_log::batch::{BuilderConfig, Decoder, Items, Record, RowsBuilder};
use pyralog_log::ids::{PartitionId, Timestamp};
use pyralog_runtime::channel::Event;
use pyralog_runtime::spawn;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::message::{
    Acks, Append, AppendFenced, AppendIf, AskLease, CreateLog, LeaseAction,
};
use pyralog_wire::name::{AUDIT_LOG, POSITIONS_LOG};
use pyralog_wire::positions::PositionKey;
use pyralog_wire::service::GuestAction;
use pyralog_wire::{ErrorCode, ErrorReply, Kind, LogConfig, Request};
use serde_json::{Value, json};

use super::Principal;
use crate::limits::{
    AUDIT_NOTES_MAX, AUDIT_NOTES_TIME, AUDIT_RETRY, AUDIT_TEXT_CHARS_MAX, AUDIT_WAIT,
    AUDIT_WAITING_MAX,
};
use crate::metrics::Counter;
use crate::service::Outcome;
use crate::service::local_requests::submit_request;
use crate::shard::{CoreContext, Phase, Shard};

/// A core's queue of records for the audit log.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    waiting: RefCell<Vec<(Timestamp, String)>>,
    is_writing: Cell<bool>,
    /// The number of audit records that have been removed from the `waiting` queue.
    written: Cell<usize>,
    wrote: Event,
    /// The logins and denials since `events_since`, each with its number of repetitions.
    events: RefCell<BTreeMap<String, u64>>,
    events_since: Cell<Monotonic>,
    /// The number of events that were dropped because `events` had [`AUDIT_NOTES_MAX`] entries.
    dropped: Cell<u64>,
}

/// The audit record of a change that a client has requested.
#[derive(Debug)]
pub(crate) struct AuditedChange {
    record: Value,
    /// The request to the coordinator, whose response reports errors in its payload.
    coordinator: Option<CoordinatorChange>,
}

impl AuditedChange {
    /// Returns the audit record for an administrative request. Returns `None` for a request that changes only a log's
    /// records or counter values. On a server without accounts, also returns `None` for every request other than an
    /// account change.
    pub(crate) fn of(
        core: &CoreContext,
        visitor: &Principal,
        request: &Request,
        payload: &[u8],
    ) -> Option<Box<Self>> {
        let catalog = core.catalog.borrow();
        let what = match request {
            Request::ChangeAccount(change) => change.to_string(),
            _ if catalog.accounts().has_no_users() => return None,
            Request::Append(Append { log, .. })
            | Request::AppendIf(AppendIf { log, .. })
            | Request::AppendFenced(AppendFenced { log, .. }) => {
                catalog.get(*log).filter(|log| log.name == POSITIONS_LOG)?;
                let groups = groups_with_deleted_offsets(payload)?;
                return Some(Box::new(Self::new(core, visitor, "DeleteGroupOffsets", &groups)));
            }
            Request::AskCoordinator(_) => {
                if visitor.protocol == "kafka" && payload.starts_with(&INIT_PRODUCER_ID_KEY) {
                    return None;
                }
                let asked = CoordinatorChange::of(payload)?;
                let mut change = Self::new(core, visitor, asked.request, &asked.what);
                change.coordinator = Some(asked);
                return Some(Box::new(change));
            }
            Request::CreateLog(create) => create.name.clone(),
            Request::CreateLogWith(create) => create.name.clone(),
            Request::CreateEncryptedLog(create) => {
                format!("{} with {}", create.name, create.master)
            }
            Request::CreateSpace(create) => create.name.clone(),
            Request::CreateReplicatedSpace(create) => create.space.name.clone(),
            Request::AlterSpace(alter) => format!("{} {:?}", alter.name, alter.config),
            Request::RewrapKey(rewrap) => format!("{} with {}", rewrap.name, rewrap.master),
            Request::AlterLog(alter) => format!("{} {:?}", alter.name, alter.changes),
            Request::ConfigureLog(it) => {
                let properties =
                    it.properties.iter().map(|it| format!(" {}={}", it.name, it.value));
                let master = it.master.iter().map(|master| format!(" with {master}"));
                it.name.clone() + &master.chain(properties).collect::<Vec<_>>().concat()
            }
            Request::AddPartitions(add) => format!("{} to {}", add.name, add.partitions),
            Request::DeleteLog(delete) => delete.name.clone(),
            Request::TruncateLog(it) => {
                format!("{}/{} before {}", catalog.get(it.log)?.name, it.partition, it.before)
            }
            Request::EraseRecords(it) if !it.ranges.is_empty() => {
                let offsets =
                    it.ranges.iter().map(|it| it.end.get().saturating_sub(it.start.get()));
                let offsets = offsets.fold(0, u64::saturating_add);
                format!("{}/{}: {offsets} offsets", catalog.get(it.log)?.name, it.partition)
            }
            Request::CreateCounter(create) => create.name.clone(),
            Request::RaiseCounter(raise) => format!("{} to {}", raise.name, raise.value),
            Request::AskLease(AskLease { name, action: LeaseAction::Break { fence } }) => {
                format!("break {name} with fence {fence}")
            }
            Request::SetReplicas(set) => format!("{} to {}", set.name, set.replicas),
            Request::MoveLeader(lead) => format!("{}/{}", lead.name, lead.partition),
            Request::MovePartition(it) => format!("{}/{} to {:?}", it.name, it.partition, it.to),
            Request::JoinCluster(join) => format!("{} at {}", join.node.name, join.node.address),
            Request::JoinObelisk(it) => {
                format!("{} at {}", it.join.node.name, it.join.node.address)
            }
            Request::ChangeMember(change) => format!("{:?} {}", change.change, change.node),
            Request::RenewToken(_) => String::new(),
            _ => return None,
        };
        Some(Box::new(Self::new(core, visitor, request.kind().name(), &what)))
    }

    fn new(core: &CoreContext, visitor: &Principal, request: &str, what: &str) -> Self {
        let mut record = event(core, visitor, "change");
        (record["request"], record["what"]) = (shortened(request), shortened(what));
        Self { record, coordinator: None }
    }

    /// Returns the error with which the change has failed, if any.
    pub(crate) fn error_in(&self, outcome: &Outcome) -> Option<String> {
        match outcome {
            Ok(reply) => self
                .coordinator
                .as_ref()?
                .error(reply.payload.pieces().collect::<Vec<_>>().concat()),
            Err(error) => Some(error.message.clone()),
        }
    }

    /// Writes the change and its outcome to the audit log. Resolves when the record is in the log, or after a timeout.
    pub(crate) async fn record(self, shard: &Rc<Shard>, error: Option<String>) {
        let (audit, mut record) = (&shard.access.audit, self.record);
        let has_log = shard.core.catalog.borrow().by_name(AUDIT_LOG).is_some();
        if !has_log && shard.core.catalog.borrow().accounts().has_no_users() {
            return;
        }
        if let Some(error) = error {
            record["error"] = shortened(&error);
            return write_deduplicated(shard, &record, 1);
        }
        write(shard, record.to_string());
        let (mine, deadline) =
            (audit.written.get() + audit.waiting.borrow().len(), time::now() + AUDIT_WAIT);
        while audit.written.get() < mine
            && time::timeout_at(deadline, audit.wrote.listen()).await.is_ok()
        {}
    }
}

/// Returns the consumer groups whose committed offsets these batches delete, or `None` if they delete no offset.
fn groups_with_deleted_offsets(payload: &[u8]) -> Option<String> {
    let (mut decoder, mut groups) = (Decoder::new(), BTreeSet::new());
    for batch in Items::new(payload).batches().flatten() {
        let Ok(rows) = decoder.rows(&batch) else { continue };
        let keys = rows.iter().filter(|it| it.value.is_none()).filter_map(|it| it.key);
        groups.extend(keys.filter_map(PositionKey::decode).map(|key| key.group));
    }
    (!groups.is_empty()).then(|| Vec::from_iter(groups).join(" "))
}

/// Audits an action that a protocol has authorized or executed itself. Resolves like [`AuditedChange::record`].
pub(crate) async fn record_action(shard: &Rc<Shard>, visitor: &Principal, action: GuestAction) {
    let GuestAction { request, what, error } = action;
    match error {
        _ if shard.core.catalog.borrow().accounts().has_no_users() => {}
        Some(error) if error.is(ErrorCode::Denied) => {
            write_denial(shard, visitor, Some(&request), &error);
        }
        error => {
            let change = AuditedChange::new(&shard.core, visitor, &request, &what);
            change.record(shard, error.map(|it| it.message)).await;
        }
    }
}

pub(super) fn logged_in(shard: &Rc<Shard>, visitor: &Principal) {
    let weight = u64::from(!visitor.repeats_login.get());
    write_deduplicated(shard, &event(&shard.core, visitor, "login"), weight);
}

/// Audits a principal's login by client certificate, once. Does nothing as long as the core has no accounts, because
/// the certificate has no effect until then.
pub(crate) fn certificate_login(shard: &Rc<Shard>, visitor: &Principal) {
    if !visitor.has_unaudited_certificate.get()
        || shard.core.catalog.borrow().accounts().has_no_users()
    {
        return;
    }
    match visitor.current_authorization(shard) {
        Ok(_) => logged_in(shard, visitor),
        Err(error) if error.is(ErrorCode::LoginRequired) => {
            shard.core.metrics.add(Counter::LoginsFailed, 1);
            write_deduplicated(shard, &event(&shard.core, visitor, "login_failed"), 1);
        }
        Err(_retriable) => return,
    }
    visitor.has_unaudited_certificate.set(false);
}

pub(super) fn login_failed(shard: &Rc<Shard>, visitor: &Principal, name: &str) {
    let mut record = event(&shard.core, visitor, "login_failed");
    // An unknown account name is not recorded, because it may be a password typed into the wrong field.
    record["account"] = shard.core.catalog.borrow().accounts().get(name).map(|_| name).into();
    write_deduplicated(shard, &record, 1);
}

/// Audits a rejected request if the cause is a missing permission.
pub(super) fn record_denial(
    shard: &Rc<Shard>,
    visitor: &Principal,
    kind: Kind,
    error: &ErrorReply,
) {
    if error.is(ErrorCode::Denied) && !shard.core.catalog.borrow().accounts().has_no_users() {
        write_denial(shard, visitor, (kind != Kind::WhoAmI).then_some(kind.name()), error);
    }
}

fn write_denial(shard: &Rc<Shard>, visitor: &Principal, request: Option<&str>, error: &ErrorReply) {
    shard.core.metrics.add(Counter::Denied, 1);
    let mut record = event(&shard.core, visitor, "denied");
    record["request"] = request.map(shortened).into();
    record["error"] = error.message.split(": an admin").next().map(shortened).into();
    write_deduplicated(shard, &record, 1);
}

fn shortened(text: &str) -> Value {
    format!("{text:.AUDIT_TEXT_CHARS_MAX$}").into()
}

/// Writes the repetition counts of logins and denials when their interval has ended.
pub(super) fn tick(shard: &Rc<Shard>) {
    let audit = &shard.access.audit;
    if time::now().since(audit.events_since.get()) < AUDIT_NOTES_TIME {
        return;
    }
    audit.events_since.set(time::now());
    for (record, again) in audit.events.take().into_iter().filter(|(_, again)| *again > 0) {
        write(shard, format!("{{\"again\":{again},{}", &record[1..]));
    }
    if let untold @ 1.. = audit.dropped.take() {
        let record =
            json!({ "event": "untold", "again": untold, "node": shard.core.config.node_name });
        write(shard, record.to_string());
    }
}

fn event(core: &CoreContext, visitor: &Principal, event: &str) -> Value {
    json!({
        "event": event,
        "account": visitor.name(),
        "from": visitor.peer.map(|peer| peer.ip().to_canonical().to_string()),
        "protocol": visitor.protocol,
        "node": core.config.node_name,
    })
}

/// Writes an audit record. If an identical record was already written in this interval, adds `weight` to that record's
/// repetition count instead.
fn write_deduplicated(shard: &Rc<Shard>, record: &Value, weight: u64) {
    let (audit, record) = (&shard.access.audit, record.to_string());
    let mut noted = audit.events.borrow_mut();
    if let Some(again) = noted.get_mut(&record) {
        *again += weight;
    } else if noted.len() >= AUDIT_NOTES_MAX {
        audit.dropped.update(|untold| untold + 1);
    } else {
        noted.insert(record.clone(), 0);
        drop(noted);
        write(shard, record);
    }
}

fn write(shard: &Rc<Shard>, record: String) {
    let audit = &shard.access.audit;
    if !shard.core.config.role.stores_records() {
        return tracing::info!("audit: {record}");
    }
    if audit.waiting.borrow().len() >= AUDIT_WAITING_MAX {
        return report_lost_record(&shard.core, &record);
    }
    audit.waiting.borrow_mut().push((shard.core.wall(), record));
    if !audit.is_writing.replace(true) {
        spawn(write_all(Rc::clone(shard))).detach(); // Ends when the queue is empty or the core stops.
    }
}

fn report_lost_record(core: &CoreContext, record: &str) {
    core.metrics.add(Counter::AuditRecordsLost, 1);
    tracing::warn!("could not write this record to the audit log: {record}");
}

async fn write_all(shard: Rc<Shard>) {
    let audit = &shard.access.audit;
    while !audit.waiting.borrow().is_empty() {
        let (count, batch) = first_batch(&audit.waiting.borrow());
        let appended = Box::pin(append(&shard, batch)).await;
        if let Err(error) = &appended
            && shard.core.phase() < Phase::Quiesced
        {
            tracing::debug!(%error, "cannot append to the audit log; will retry");
            time::timeout(AUDIT_RETRY, shard.core.lifecycle.changed()).await.ok(); // Retry after the backoff, or when the core's lifecycle phase changes.
            continue;
        }
        for (_, record) in audit.waiting.borrow_mut().drain(..count) {
            if appended.is_err() {
                report_lost_record(&shard.core, &record);
            }
        }
        audit.written.update(|written| written + count);
        audit.wrote.notify_all();
    }
    audit.is_writing.set(false);
}

/// Builds a batch from as many leading records as fit. Returns their number and the batch.
fn first_batch(records: &[(Timestamp, String)]) -> (usize, Vec<u8>) {
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    let taken = records.iter().take_while(|(create_time, record)| {
        let value = Some(record.as_bytes());
        builder.push(&Record { value, create_time: *create_time, ..Record::default() }).is_ok()
    });
    (taken.count(), builder.finish(None).expect("an audit record fits in a batch"))
}

async fn append(shard: &Rc<Shard>, batch: Vec<u8>) -> Result<(), ErrorReply> {
    let find = || shard.core.catalog.borrow().by_name(AUDIT_LOG).map(|entry| entry.id);
    if find().is_none() {
        // The default configuration is a placeholder: the server replaces it with the configuration of the audit log.
        // An error is ignored: either another core created the log first, or the caller retries.
        let create = CreateLog { name: AUDIT_LOG.to_owned(), config: LogConfig::default() };
        submit_request(shard, create.into(), Vec::new()).await.await.ok();
    }
    let log = find().ok_or(ErrorCode::UnknownLog)?;
    let append =
        Append { log, partition: PartitionId::ZERO, durability: None, acks: Acks::default() };
    submit_request(shard, append.into(), batch).await.await.map(drop)
}
