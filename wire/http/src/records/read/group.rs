//! `POST` and `DELETE /logs/{log}/groups/{group}`: reads records as a member of a consumer group whose partitions the
//! server assigns.
//!
//! Each request is both a heartbeat and a read. Its `from` parameter is the `Pyralog-Next` header of the previous
//! response. That value holds the member id, the member's epoch and an offset for each of the member's partitions, so
//! the listener keeps no state. Sending the value commits these offsets. `DELETE` commits the offsets and leaves the
//! group.

use std::sync::Arc;

use axum::extract::{Extension, Path, Request};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use pyralog_formats::batch::Decoder;
use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_wire::ErrorCode;
use pyralog_wire::message::{FetchFrom, GroupHeartbeat, GroupPosition, MemberIntent};
use tokio::time::Duration;

use super::{ReadParameters, ReadStart, Reader, log_replaced_error};
use crate::api_error::ApiError;
use crate::records::{RecordsContext, ask};
use crate::start::Start;

/// Marks a cursor that moves an offset back. Without it, the server treats such a request as a delayed one.
pub(super) const REWIND: &str = ":rewind";

/// A consumer group member's state, as encoded in the `Pyralog-Next` header:
/// `member:NUMBER:EPOCH:LOG:PARTITION-OFFSET,…`, optionally followed by [`REWIND`].
#[derive(Default)]
pub(super) struct Member {
    number: u64,
    epoch: u32,
    log: LogId,
    positions: Vec<GroupPosition>,
    is_rewind: bool,
}

impl Member {
    /// Parses the text after `member:`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let is_rewind = text.ends_with(REWIND);
        let mut parts = text.trim_end_matches(REWIND).splitn(4, ':');
        let number = u64::from_str_radix(parts.next()?, 16).ok()?;
        let (epoch, log) = (parts.next()?.parse().ok()?, LogId::new(parts.next()?.parse().ok()?));
        let positions = parts.next()?.split_terminator(',').map(|position| {
            let (partition, next) = position.split_once('-')?;
            let partition = PartitionId::new(partition.parse().ok()?);
            Some(GroupPosition { partition, next: Offset::new(next.parse().ok()?) })
        });
        Some(Self { number, epoch, log, positions: positions.collect::<Option<_>>()?, is_rewind })
    }

    /// Formats the `from` value for the member's next request. `places` holds the offset up to which the member has
    /// read each of `partitions`.
    pub(super) fn next(&self, partitions: &[u32], places: &[Offset]) -> String {
        let positions = partitions.iter().zip(places);
        let positions: Vec<_> =
            positions.map(|(id, next)| format!("{id}-{}", next.get())).collect();
        let Self { number, epoch, log, .. } = self;
        format!("member:{number:016x}:{epoch}:{}:{}", log.get(), positions.join(","))
    }
}

pub(in crate::records) async fn read(
    Extension(records): Extension<Arc<RecordsContext>>,
    Path((log, group)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let slot = records.admit().await?;
    let question = ReadParameters::of(&request)?;
    let leaves = request.method() == Method::DELETE;
    let log = records.log(&log).await?;
    let new = Member { log: log.id, ..Member::default() };
    let (member, from) = match question.from {
        _ if question.partition.is_some() => {
            return Err(ApiError::invalid(
                "partition: not allowed in a consumer group, because the server assigns the \
                 partitions",
            ));
        }
        ReadStart::Member(member) if member.log != log.id => return Err(log_replaced_error(&log)),
        ReadStart::Member(member) if member.is_rewind => (member, FetchFrom::Earliest),
        ReadStart::Member(member) => (member, FetchFrom::Latest),
        ReadStart::Start(Start::Earliest) if !leaves => (new, FetchFrom::Earliest),
        ReadStart::Start(Start::Latest) if !leaves => (new, FetchFrom::Latest),
        _ => {
            return Err(ApiError::invalid(
                "from: expected the Pyralog-Next header of the member's previous response; to \
                 join the group, POST with earliest or latest",
            ));
        }
    };
    let heartbeat = GroupHeartbeat {
        group,
        name: log.name.clone(),
        log: log.id,
        member: member.number,
        epoch: member.epoch,
        intent: if leaves { MemberIntent::Leave } else { MemberIntent::Read },
        from,
        client: "HTTP".to_owned(),
        positions: member.positions,
    };
    let (assigned, _) = ask!(records.service, GroupHeartbeat, heartbeat).map_err(|error| {
        let is_fenced = error.is(ErrorCode::MemberFenced);
        let refusal = ApiError::from(error);
        if is_fenced {
            refusal.append_message("to rejoin the group, send a POST without `from`")
        } else {
            refusal
        }
    })?;
    if leaves {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let (partitions, next_offsets) =
        assigned.positions.iter().map(|it| (it.partition.get(), it.next)).unzip();
    let (number, epoch) = (assigned.member, assigned.epoch);
    let member = Some(Member { number, epoch, log: log.id, ..Member::default() });
    let (service, decoder) = (&*records.service, Decoder::new());
    let reader = Reader { service, log, only: None, member, partitions, next_offsets, decoder };
    // Stop waiting for records when the next heartbeat is due.
    let wait = question.wait.min(Duration::from_millis(assigned.interval_ms.into()));
    reader.read_response(slot, wait, question.max).await
}
