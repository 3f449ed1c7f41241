//! The JSON-RPC methods for consumer groups. The connection holds a native group member for each member of the client.

use std::num::NonZeroUsize;
use std::time::Duration;

use pyralog_client::{
    ClientError, ConsumerConfig, ErrorCode, GroupConsumer, Permission, Scope, StartFrom,
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::binary::Attachments;
use super::encoding::{Digits, encode_block, encode_records};
use super::fault::{Fault, FaultKind};
use super::{Connection, Outcome};
use crate::limits::{POLL_WAIT_DEFAULT, SILENCE_MAX};

/// A member of a consumer group. Dropping it leaves the group without a commit.
pub(super) struct Member {
    log: String,
    consumer: GroupConsumer,
}

/// A member that one request is using.
struct BorrowedMember<'a> {
    connection: &'a Connection,
    id: &'a str,
    slot: OwnedMutexGuard<Option<Member>>,
    member: Member,
}

impl<'a> BorrowedMember<'a> {
    /// Takes a member. A request cannot wait for its turn: a commit would then cover records that the client has not seen yet.
    async fn take(connection: &'a Connection, id: &'a str) -> Result<Self, Fault> {
        let handle = connection.members.get(id).await.ok_or_else(missing)?;
        let busy = |_| Fault::invalid("the member has another request in progress");
        let mut slot = handle.try_lock_owned().map_err(busy)?;
        if let Some(Member { log, .. }) = &*slot {
            let rights = &connection.user.rights;
            rights.require(Permission::Read, Scope::Log, log).map_err(ClientError::Server)?;
        }
        let Some(member) = slot.take() else {
            connection.members.remove(id).await;
            return Err(missing());
        };
        Ok(Self { connection, id, slot, member })
    }

    /// Puts the member back, unless the group has removed it.
    async fn finish<T>(mut self, result: Result<T, ClientError>) -> Result<T, Fault> {
        if result.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::MemberFenced)) {
            self.connection.members.remove(self.id).await;
        } else {
            *self.slot = Some(self.member);
        }
        result.map_err(|error| Fault::from(error).idempotent())
    }
}

fn missing() -> Fault {
    Fault::new(-32000, "this connection has no such group member: join the group again")
        .with_kind(FaultKind::Fenced)
}

/// The parameters of `group.join`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct JoinParams {
    group: String,
    log: String,
    from: Option<GroupStart>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum GroupStart {
    Earliest,
    Latest,
}

/// `group.join`: adds a member to a group.
pub(super) async fn join(of: &Connection, params: JoinParams) -> Result<Value, Fault> {
    let JoinParams { group, log, from } = params;
    of.user.rights.require(Permission::Read, Scope::Log, &log).map_err(ClientError::Server)?;
    let from = match from {
        Some(GroupStart::Earliest) | None => StartFrom::Earliest,
        Some(GroupStart::Latest) => StartFrom::Latest,
    };
    let config = ConsumerConfig { from, ..ConsumerConfig::default() };
    let consumer = of.user.client().group_consumer(&group, &log, config).await?;
    Ok(json!({ "memberId": of.members.insert(Member { log, consumer }, "group members").await? }))
}

/// The parameters of `group.poll`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct PollParams {
    member_id: String,
    wait_ms: Option<u64>,
    max_records: Option<NonZeroUsize>,
}

/// `group.poll`: marks the earlier records as processed, and returns the next ones.
pub(super) async fn poll(
    of: &Connection,
    params: PollParams,
    attachments: Option<Attachments>,
) -> Outcome {
    let wait = params.wait_ms.map_or(POLL_WAIT_DEFAULT, Duration::from_millis).min(SILENCE_MAX);
    let count = params.max_records.map_or(usize::MAX, NonZeroUsize::get);
    let mut borrowed = BorrowedMember::take(of, &params.member_id).await?;
    let consumer = &mut borrowed.member.consumer;
    let records = match timeout(wait, Box::pin(consumer.next())).await {
        Err(_) => "[]".to_owned(),
        Ok(Err(error)) => return borrowed.finish(Err(error)).await,
        Ok(Ok(batch)) => {
            let rest = &mut batch.records().peekable();
            let (records, next) = if let Some(attachments) = &attachments {
                let (block, next) = encode_block(&batch, rest, count);
                attachments.respond(block);
                ("[]".to_owned(), next)
            } else {
                encode_records(&batch, rest, count)
            };
            if next < batch.offsets().end {
                // The next commit must not cover the rest of the batch. If this fails, the member is dropped.
                let rewound = consumer.seek(batch.partition(), StartFrom::Offset(next)).await;
                rewound.map_err(|error| Fault::from(error).idempotent())?;
            }
            records
        }
    };
    let assignment = consumer.positions().into_iter().map(
        |(partition, next)| json!({ "partition": partition.get(), "next": Digits(next.get()) }),
    );
    let assignment: Value = assignment.collect();
    borrowed.finish(Ok(format!(r#"{{"records":{records},"assignment":{assignment}}}"#))).await
}

/// The parameters of `group.commit`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct CommitParams {
    member_id: String,
}

/// `group.commit`: commits the offsets after all records that the member has received.
pub(super) async fn commit(of: &Connection, params: CommitParams) -> Result<Value, Fault> {
    let mut borrowed = BorrowedMember::take(of, &params.member_id).await?;
    let result = borrowed.member.consumer.commit().await;
    borrowed.finish(result.map(|()| json!(true))).await
}

/// The parameters of `group.seek`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct SeekParams {
    member_id: String,
    partition: u32,
    offset: Digits,
}

/// `group.seek`: moves an assigned partition to another offset.
pub(super) async fn seek(of: &Connection, params: SeekParams) -> Result<Value, Fault> {
    let mut borrowed = BorrowedMember::take(of, &params.member_id).await?;
    let to = StartFrom::Offset(params.offset.0.into());
    let result = borrowed.member.consumer.seek(params.partition, to).await;
    borrowed.finish(result.map(|()| json!(true))).await
}

/// The parameters of `group.leave`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct LeaveParams {
    member_id: String,
    #[serde(default)]
    commit: bool,
}

/// `group.leave`: removes a member from its group. The log server authorizes the commit.
pub(super) async fn leave(of: &Connection, params: LeaveParams) -> Result<(), Fault> {
    let handle = of.members.remove(&params.member_id).await;
    if !params.commit {
        return Ok(());
    }
    let busy = |_| Fault::invalid("the member has left without a commit, because it was in use");
    let member = handle.ok_or_else(missing)?.try_lock_owned().map_err(busy)?.take();
    Ok(member.ok_or_else(missing)?.consumer.leave().await?)
}
