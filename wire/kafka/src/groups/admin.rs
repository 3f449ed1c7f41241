//! Administrative requests about groups. Groups with members are reported by the coordinator, and empty groups are
//! found in the offsets log.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_formats::ids::Timestamp;
use pyralog_groups::membership::GroupKind;
use pyralog_groups::offsets::OffsetBatch;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::api::{self, Api, RequestHead};
use crate::broker::Broker;
use crate::codec::Field;
use crate::messages::groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, ListGroupsRequest, ListGroupsResponse, ListedGroup,
};
use crate::{acls, error};

/// The state of a group without members.
const EMPTY: &str = "Empty";
/// The state of an unknown group.
const DEAD: &str = "Dead";

impl Broker {
    /// Sends a request to the coordinator and decodes the response. `rest` is extra data to append after the message.
    pub(crate) async fn call_coordinator<A: Field>(
        &self,
        api: &'static Api,
        request: &impl Field,
        rest: &[u8],
    ) -> Result<A, ErrorReply> {
        let (head, mut frame) = RequestHead::encode_internal_request(api, request);
        frame.extend(rest);
        let answer = head.decode_response(self.ask_coordinator(frame).await?);
        answer.map_err(|bad| ErrorReply::new(ErrorCode::Internal, bad.to_string()))
    }

    /// Returns the groups that have committed offsets and that `wanted` selects, each with its type. A group counts as
    /// a share group if any of its entries in the offsets log holds the state of a queue.
    async fn kinds(
        &self,
        wanted: impl Fn(&str) -> bool,
    ) -> Result<BTreeMap<String, GroupKind>, ErrorReply> {
        let mut kinds = BTreeMap::new();
        for (key, committed) in
            self.internal_host.group_entries(self.host.offsets_log().await?, wanted).await?
        {
            let kind = kinds.entry(key.group).or_default();
            if committed.is_some_and(|committed| committed.queue.is_some()) {
                *kind = GroupKind::Share;
            }
        }
        Ok(kinds)
    }

    async fn listed_groups(&self) -> Result<Vec<ListedGroup>, ErrorReply> {
        let request = ListGroupsRequest::default();
        let present: ListGroupsResponse =
            self.call_coordinator(&api::LIST_GROUPS, &request, &[]).await?;
        let mut groups = present.groups;
        let names: BTreeSet<_> = groups.iter().map(|group| group.group_id.clone()).collect();
        let empty = self.kinds(|group| !names.contains(group)).await?;
        groups.extend(empty.into_iter().map(|(group_id, kind)| ListedGroup {
            group_id,
            protocol_type: kind.name().to_owned(),
            group_state: EMPTY.to_owned(),
            group_type: if kind == GroupKind::Share { kind.name() } else { "classic" }.to_owned(),
        }));
        Ok(groups)
    }

    async fn described_groups(
        &self,
        request: &DescribeGroupsRequest,
    ) -> Result<Vec<DescribedGroup>, ErrorReply> {
        let answer = self.call_coordinator(&api::DESCRIBE_GROUPS, request, &[]).await?;
        let DescribeGroupsResponse { mut groups, .. } = answer;
        let is_dead = |name: &str| {
            groups.iter().any(|group| group.group_state == DEAD && group.group_id == name)
        };
        let has_dead = groups.iter().any(|group| group.group_state == DEAD);
        let empty = if has_dead { self.kinds(is_dead).await? } else { BTreeMap::new() };
        for group in &mut groups {
            if let Some(kind) = empty.get(&group.group_id) {
                EMPTY.clone_into(&mut group.group_state);
                kind.name().clone_into(&mut group.protocol_type);
            }
        }
        Ok(groups)
    }

    /// Deletes a group and its committed offsets, unless it has members. Returns a Kafka error code.
    async fn delete_group(&self, name: &str) -> Result<i16, ErrorReply> {
        let found = self
            .internal_host
            .group_entries(self.host.offsets_log().await?, |group| group == name)
            .await?;
        let mut batch = OffsetBatch::new(Timestamp::ZERO);
        let full =
            |_| ErrorReply::new(ErrorCode::Internal, "the group has too many committed offsets");
        found.keys().try_for_each(|key| batch.push(key, None)).map_err(full)?;
        let records = batch.finish().unwrap_or_default();
        let request = DeleteGroupsRequest { groups_names: vec![name.to_owned()] };
        let answer = self.call_coordinator(&api::DELETE_GROUPS, &request, &records).await?;
        let DeleteGroupsResponse { results, .. } = answer;
        Ok(results.first().map_or(error::UNKNOWN, |result| result.error_code))
    }
}

/// Handles `ListGroups`, which lists the groups that have members or committed offsets.
pub(crate) async fn list(broker: Broker, request: ListGroupsRequest) -> ListGroupsResponse {
    let mut groups = match broker.listed_groups().await {
        Ok(groups) => groups,
        Err(refused) => {
            tracing::debug!(%refused, "cannot list groups");
            let error_code = error::COORDINATOR_NOT_AVAILABLE;
            return ListGroupsResponse { error_code, ..Default::default() };
        }
    };
    let has = |wanted: &[String], name: &str| {
        wanted.is_empty() || wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name))
    };
    groups.retain(|group| {
        has(&request.states_filter, &group.group_state)
            && has(&request.types_filter, &group.group_type)
    });
    ListGroupsResponse { groups, ..Default::default() }
}

/// Handles `DescribeGroups`, which returns the members of groups.
pub(crate) async fn describe(
    broker: Broker,
    mut request: DescribeGroupsRequest,
    version: i16,
) -> DescribeGroupsResponse {
    request.groups.sort();
    request.groups.dedup();
    let rights = broker.core.rights().ok().filter(|_| request.include_authorized_operations);
    let mut groups = broker.described_groups(&request).await.unwrap_or_else(|refused| {
        tracing::debug!(%refused, "cannot describe groups");
        let error_code = error::COORDINATOR_NOT_AVAILABLE;
        let failed = |group_id| DescribedGroup { error_code, group_id, ..Default::default() };
        request.groups.into_iter().map(failed).collect()
    });
    for group in &mut groups {
        if version >= 6 && group.group_state == DEAD {
            group.error_code = error::GROUP_ID_NOT_FOUND;
            group.error_message = Some(format!("there is no group {:.1024}", group.group_id));
        }
        if let Some(rights) = rights.as_ref().filter(|_| group.error_code == error::NONE) {
            group.authorized_operations = acls::operations_on_group(rights, &group.group_id);
        }
    }
    DescribeGroupsResponse { groups, ..Default::default() }
}

/// Handles `DeleteGroups`, which deletes groups that have no members.
pub(crate) async fn delete(broker: Broker, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut answer = DeleteGroupsResponse::default();
    for group_id in request.groups_names {
        let deleted = broker.delete_group(&group_id).await;
        let error_code = deleted.unwrap_or_else(|refused| {
            tracing::debug!(%refused, "cannot delete a group");
            error::COORDINATOR_NOT_AVAILABLE
        });
        answer.results.push(DeletableGroupResult { group_id, error_code, error_message: None });
    }
    answer
}
