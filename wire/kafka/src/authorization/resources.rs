//! Authorizes each resource of a request separately, and removes from responses the resources that the account must not
//! see.

use bytes::Bytes;
use pyralog_groups::membership::GroupKind;
use pyralog_wire::rights::Permission::{self, Manage, Read, Write};
use pyralog_wire::rights::{Rights, Scope};

use super::{Allowed, RequestAuthorizer};
use crate::configs::{GROUP, TOPIC};
use crate::error;
use crate::members::{CONSUMER, assignment, subscription};
use crate::messages::admin::{
    AlterConfigsRequest, AlterConfigsResourceResponse, AlterConfigsResponse,
    DescribeConfigsRequest, DescribeConfigsResponse, DescribeConfigsResult,
    IncrementalAlterConfigsRequest,
};
use crate::messages::consumer_groups::{
    ConsumerGroupDescribeResponse, DescribedAssignment, DescribedConsumerGroup,
    GroupDescribeRequest,
};
use crate::messages::groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, ListGroupsRequest, ListGroupsResponse,
    OffsetCommitRequest, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic, OffsetFetchRequest,
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponseTopic,
};
use crate::messages::shares::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlteredSharePartition,
    AlteredShareTopic, DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DeletedShareTopic, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
    DescribedShareGroup, ShareGroupDescribeResponse, ShareGroupOffsets,
};
use crate::messages::transactions::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopicResult, DescribeTransactionsRequest, DescribeTransactionsResponse,
    DescribedTransaction, ListTransactionsRequest, ListTransactionsResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult, WritableTxnMarkerTopicResult, WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
};

type ResponseFilter<A> = Box<dyn FnOnce(&mut A, &Rights)>;

/// The result of removing the denied parts from a request.
pub(super) struct FilteredRequest<A> {
    /// Whether any part of the request is left to execute.
    pub(super) has_allowed_parts: bool,
    /// Adds the errors for the denied parts to the response, and removes the entries that the account must not see.
    pub(super) amend: ResponseFilter<A>,
}

impl<A: 'static> FilteredRequest<A> {
    fn all() -> Self {
        Self { has_allowed_parts: true, amend: Box::new(|_, _| {}) }
    }

    fn nothing(refusal: A) -> Self {
        Self { has_allowed_parts: false, amend: Box::new(|answer, _| *answer = refusal) }
    }

    /// Removes each part of the request for which `refuse` returns an error entry. `answers` selects the list in the
    /// response to which these entries are later added.
    fn of<P, R: 'static>(
        parts: &mut Vec<P>,
        answers: fn(&mut A) -> &mut Vec<R>,
        refuse: impl Fn(&P) -> Option<R>,
    ) -> Self {
        let mut refused = Vec::new();
        parts.retain(|part| refuse(part).map(|answer| refused.push(answer)).is_none());
        let amend: ResponseFilter<A> = Box::new(move |answer, _| answers(answer).extend(refused));
        Self { has_allowed_parts: !parts.is_empty(), amend }
    }

    fn hiding(self, hide: fn(&mut A, &Rights)) -> Self {
        let Self { has_allowed_parts, amend } = self;
        let amend: ResponseFilter<A> = Box::new(move |answer, rights| {
            hide(answer, rights);
            amend(answer, rights);
        });
        Self { has_allowed_parts, amend }
    }
}

/// Creates a closure that selects a list in a response of the given type.
macro_rules! list {
    ($answer:ident.$list:ident) => {
        |answer: &mut $answer| &mut answer.$list
    };
}

/// Builds result entries of the given type for partitions that are all denied with the same code.
macro_rules! partitions {
    ($answer:ident, $indexes:expr, $code:expr) => {{
        let refused = |partition_index| {
            let mut answer = $answer::default();
            (answer.partition_index, answer.error_code) = (partition_index, $code);
            answer
        };
        $indexes.map(refused).collect()
    }};
}

/// Returns the error entry for a topic if the account is not allowed to commit offsets for it. `allowed` is the result
/// of the request-level checks.
fn refuse_commit(
    judge: &RequestAuthorizer<'_>,
    allowed: &Allowed,
    topic: &str,
    indexes: impl Iterator<Item = i32>,
) -> Option<OffsetCommitResponseTopic> {
    let (code, _) = allowed.clone().and_then(|()| judge.require(Read, Scope::Log, topic)).err()?;
    let partitions = partitions!(OffsetCommitResponsePartition, indexes, code);
    Some(OffsetCommitResponseTopic { name: topic.to_owned(), partitions })
}

pub(super) fn commit(
    judge: &RequestAuthorizer<'_>,
    request: &mut OffsetCommitRequest,
) -> FilteredRequest<OffsetCommitResponse> {
    let allowed = judge.require(Read, Scope::Group, &request.group_id);
    FilteredRequest::of(&mut request.topics, list!(OffsetCommitResponse.topics), |topic| {
        let indexes = topic.partitions.iter().map(|it| it.partition_index);
        refuse_commit(judge, &allowed, &topic.name, indexes)
    })
}

pub(super) fn commit_in_transaction(
    judge: &RequestAuthorizer<'_>,
    request: &mut TxnOffsetCommitRequest,
) -> FilteredRequest<TxnOffsetCommitResponse> {
    let allowed = judge.require(Write, Scope::Transaction, &request.transactional_id);
    let allowed = allowed.and_then(|()| judge.require(Read, Scope::Group, &request.group_id));
    FilteredRequest::of(&mut request.topics, list!(TxnOffsetCommitResponse.topics), |topic| {
        let indexes = topic.partitions.iter().map(|it| it.partition_index);
        refuse_commit(judge, &allowed, &topic.name, indexes)
    })
}

/// Authorizes the groups of an `OffsetFetch`. The topics need no check here: they are looked up with the client's
/// rights, so the core authorizes them.
pub(super) fn positions(
    judge: &RequestAuthorizer<'_>,
    request: &mut OffsetFetchRequest,
) -> FilteredRequest<OffsetFetchResponse> {
    if !request.groups.is_empty() {
        return FilteredRequest::of(&mut request.groups, list!(OffsetFetchResponse.groups), |it| {
            let (error_code, _) = judge.require(Read, Scope::Group, &it.group_id).err()?;
            let group_id = it.group_id.clone();
            Some(OffsetFetchResponseGroup { group_id, topics: Vec::new(), error_code })
        });
    }
    let Err((error_code, _)) = judge.require(Read, Scope::Group, &request.group_id) else {
        return FilteredRequest::all();
    };
    // Version 1 has error codes only per partition.
    let topics = request.topics.take().into_iter().flatten().map(|topic| {
        let indexes = topic.partition_indexes.into_iter();
        let partitions = partitions!(OffsetFetchResponsePartition, indexes, error_code);
        OffsetFetchResponseTopic { name: topic.name, partitions }
    });
    let topics = topics.collect();
    FilteredRequest::nothing(OffsetFetchResponse { topics, error_code, ..Default::default() })
}

pub(super) fn delete_positions(
    judge: &RequestAuthorizer<'_>,
    request: &mut OffsetDeleteRequest,
) -> FilteredRequest<OffsetDeleteResponse> {
    if let Err((error_code, _)) = judge.require(Manage, Scope::Group, &request.group_id) {
        return FilteredRequest::nothing(OffsetDeleteResponse { error_code, ..Default::default() });
    }
    FilteredRequest::of(&mut request.topics, list!(OffsetDeleteResponse.topics), |topic| {
        let (code, _) = judge.require(Read, Scope::Log, &topic.name).err()?;
        let indexes = topic.partitions.iter().map(|it| it.partition_index);
        let partitions = partitions!(OffsetDeleteResponsePartition, indexes, code);
        Some(OffsetDeleteResponseTopic { name: topic.name.clone(), partitions })
    })
}

pub(super) fn list_groups(
    _: &RequestAuthorizer<'_>,
    _: &mut ListGroupsRequest,
) -> FilteredRequest<ListGroupsResponse> {
    FilteredRequest::all().hiding(|answer: &mut ListGroupsResponse, rights| {
        answer.groups.retain(|it| rights.show(Scope::Group, &it.group_id));
    })
}

/// Authorizes `DescribeGroups`. If a member reads any topic that is hidden from the account, the response shows none of
/// that member's topics.
pub(super) fn describe_groups(
    judge: &RequestAuthorizer<'_>,
    request: &mut DescribeGroupsRequest,
) -> FilteredRequest<DescribeGroupsResponse> {
    FilteredRequest::of(&mut request.groups, list!(DescribeGroupsResponse.groups), |group| {
        let (error_code, _) = judge.require(Read, Scope::Group, group).err()?;
        Some(DescribedGroup { error_code, group_id: group.clone(), ..Default::default() })
    })
    .hiding(|answer, rights| {
        let groups = answer.groups.iter_mut();
        let readers =
            groups.filter(|it| [CONSUMER, GroupKind::Share.name()].contains(&&*it.protocol_type));
        for member in readers.flat_map(|group| &mut group.members) {
            let subscribed = subscription(&member.member_metadata).unwrap_or_default();
            let assigned = assignment(&member.member_assignment).into_iter().map(|it| it.topic);
            if !assigned.chain(subscribed).all(|topic| rights.show(Scope::Log, &topic)) {
                (member.member_metadata, member.member_assignment) = (Bytes::new(), Bytes::new());
            }
        }
    })
}

fn hide_topics(assignment: &mut DescribedAssignment, rights: &Rights) {
    assignment.topic_partitions.retain(|it| rights.show(Scope::Log, &it.topic_name));
}

pub(super) fn describe_consumer_groups(
    judge: &RequestAuthorizer<'_>,
    request: &mut GroupDescribeRequest,
) -> FilteredRequest<ConsumerGroupDescribeResponse> {
    FilteredRequest::of(
        &mut request.group_ids,
        list!(ConsumerGroupDescribeResponse.groups),
        |group| {
            let (error_code, text) = judge.require(Read, Scope::Group, group).err()?;
            let (group_id, error_message) = (group.clone(), Some(text));
            Some(DescribedConsumerGroup {
                error_code,
                error_message,
                group_id,
                ..Default::default()
            })
        },
    )
    .hiding(|answer, rights| {
        for member in answer.groups.iter_mut().flat_map(|group| &mut group.members) {
            member.subscribed_topic_names.retain(|topic| rights.show(Scope::Log, topic));
            hide_topics(&mut member.assignment, rights);
            hide_topics(&mut member.target_assignment, rights);
        }
    })
}

pub(super) fn describe_share_groups(
    judge: &RequestAuthorizer<'_>,
    request: &mut GroupDescribeRequest,
) -> FilteredRequest<ShareGroupDescribeResponse> {
    FilteredRequest::of(&mut request.group_ids, list!(ShareGroupDescribeResponse.groups), |group| {
        let (error_code, text) = judge.require(Read, Scope::Group, group).err()?;
        let (group_id, error_message) = (group.clone(), Some(text));
        Some(DescribedShareGroup { error_code, error_message, group_id, ..Default::default() })
    })
    .hiding(|answer, rights| {
        for member in answer.groups.iter_mut().flat_map(|group| &mut group.members) {
            member.subscribed_topic_names.retain(|topic| rights.show(Scope::Log, topic));
            hide_topics(&mut member.assignment, rights);
        }
    })
}

pub(super) fn delete_groups(
    judge: &RequestAuthorizer<'_>,
    request: &mut DeleteGroupsRequest,
) -> FilteredRequest<DeleteGroupsResponse> {
    FilteredRequest::of(&mut request.groups_names, list!(DeleteGroupsResponse.results), |group| {
        let (error_code, text) = judge.require(Manage, Scope::Group, group).err()?;
        Some(DeletableGroupResult {
            group_id: group.clone(),
            error_code,
            error_message: Some(text),
        })
    })
}

/// Authorizes the groups of a `DescribeShareGroupOffsets`. Topics are listed with the client's rights, so only visible
/// topics are reported.
pub(super) fn share_offsets(
    judge: &RequestAuthorizer<'_>,
    request: &mut DescribeShareGroupOffsetsRequest,
) -> FilteredRequest<DescribeShareGroupOffsetsResponse> {
    FilteredRequest::of(
        &mut request.groups,
        list!(DescribeShareGroupOffsetsResponse.groups),
        |it| {
            let (error_code, text) = judge.require(Read, Scope::Group, &it.group_id).err()?;
            let (group_id, error_message) = (it.group_id.clone(), Some(text));
            Some(ShareGroupOffsets { group_id, topics: Vec::new(), error_code, error_message })
        },
    )
}

pub(super) fn alter_share_offsets(
    judge: &RequestAuthorizer<'_>,
    request: &mut AlterShareGroupOffsetsRequest,
) -> FilteredRequest<AlterShareGroupOffsetsResponse> {
    type Answer = AlterShareGroupOffsetsResponse;
    if let Err((error_code, text)) = judge.require(Manage, Scope::Group, &request.group_id) {
        return FilteredRequest::nothing(Answer {
            error_code,
            error_message: Some(text),
            ..Default::default()
        });
    }
    FilteredRequest::of(
        &mut request.topics,
        list!(AlterShareGroupOffsetsResponse.responses),
        |topic| {
            let (code, _) = judge.require(Read, Scope::Log, &topic.topic_name).err()?;
            let indexes = topic.partitions.iter().map(|it| it.partition_index);
            let partitions = partitions!(AlteredSharePartition, indexes, code);
            Some(AlteredShareTopic {
                topic_name: topic.topic_name.clone(),
                topic_id: 0,
                partitions,
            })
        },
    )
}

pub(super) fn delete_share_offsets(
    judge: &RequestAuthorizer<'_>,
    request: &mut DeleteShareGroupOffsetsRequest,
) -> FilteredRequest<DeleteShareGroupOffsetsResponse> {
    type Answer = DeleteShareGroupOffsetsResponse;
    if let Err((error_code, text)) = judge.require(Manage, Scope::Group, &request.group_id) {
        return FilteredRequest::nothing(Answer {
            error_code,
            error_message: Some(text),
            ..Default::default()
        });
    }
    FilteredRequest::of(
        &mut request.topics,
        list!(DeleteShareGroupOffsetsResponse.responses),
        |topic| {
            let (error_code, text) = judge.require(Read, Scope::Log, &topic.topic_name).err()?;
            let (topic_name, error_message) = (topic.topic_name.clone(), Some(text));
            Some(DeletedShareTopic { topic_name, topic_id: 0, error_code, error_message })
        },
    )
}

/// Authorizes `AddPartitionsToTxn`. As in Kafka, either all partitions are added or none.
pub(super) fn add_partitions(
    judge: &RequestAuthorizer<'_>,
    request: &mut AddPartitionsToTxnRequest,
) -> FilteredRequest<AddPartitionsToTxnResponse> {
    let allowed = judge.require(Write, Scope::Transaction, &request.transactional_id);
    let writes =
        |topic: &str| allowed.clone().and_then(|()| judge.require(Write, Scope::Log, topic));
    if allowed.is_ok() && request.topics.iter().all(|topic| writes(&topic.name).is_ok()) {
        return FilteredRequest::all();
    }
    let results = request.topics.drain(..).map(|topic| {
        let code = writes(&topic.name).err().map_or(error::OPERATION_NOT_ATTEMPTED, |it| it.0);
        let indexes = topic.partitions.into_iter();
        let results = partitions!(AddPartitionsToTxnPartitionResult, indexes, code);
        AddPartitionsToTxnTopicResult { name: topic.name, results }
    });
    FilteredRequest::nothing(AddPartitionsToTxnResponse {
        throttle_time_ms: 0,
        results: results.collect(),
    })
}

pub(super) fn write_markers(
    judge: &RequestAuthorizer<'_>,
    request: &mut WriteTxnMarkersRequest,
) -> FilteredRequest<WriteTxnMarkersResponse> {
    FilteredRequest::of(&mut request.markers, list!(WriteTxnMarkersResponse.markers), |marker| {
        let (code, _) = judge.require(Manage, Scope::Server, "").err()?;
        let topics = marker.topics.iter().map(|topic| {
            let indexes = topic.partition_indexes.iter().copied();
            let partitions = partitions!(WritableTxnMarkerPartitionResult, indexes, code);
            WritableTxnMarkerTopicResult { name: topic.name.clone(), partitions }
        });
        Some(WritableTxnMarkerResult { producer_id: marker.producer_id, topics: topics.collect() })
    })
}

pub(super) fn list_transactions(
    _: &RequestAuthorizer<'_>,
    _: &mut ListTransactionsRequest,
) -> FilteredRequest<ListTransactionsResponse> {
    FilteredRequest::all().hiding(|answer: &mut ListTransactionsResponse, rights| {
        answer
            .transaction_states
            .retain(|it| rights.show(Scope::Transaction, &it.transactional_id));
    })
}

pub(super) fn describe_transactions(
    judge: &RequestAuthorizer<'_>,
    request: &mut DescribeTransactionsRequest,
) -> FilteredRequest<DescribeTransactionsResponse> {
    FilteredRequest::of(
        &mut request.transactional_ids,
        list!(DescribeTransactionsResponse.transaction_states),
        |id| {
            let (error_code, _) = judge.require_visible(Scope::Transaction, id).err()?;
            Some(DescribedTransaction {
                error_code,
                transactional_id: id.clone(),
                ..Default::default()
            })
        },
    )
    .hiding(|answer, rights| {
        for transaction in &mut answer.transaction_states {
            transaction.topics.retain(|topic| rights.show(Scope::Log, &topic.name));
        }
    })
}

/// Checks that the account may read or change the configs of a resource. Any permission on a topic allows reading its
/// configs.
fn require_config_access(
    judge: &RequestAuthorizer<'_>,
    permission: Permission,
    kind: i8,
    name: &str,
) -> Allowed {
    match kind {
        TOPIC if permission == Read => judge.require_visible(Scope::Log, name),
        TOPIC => judge.require(permission, Scope::Log, name),
        GROUP => judge.require(permission, Scope::Group, name),
        _ => judge.require(permission, Scope::Server, ""),
    }
}

pub(super) fn describe_configs(
    judge: &RequestAuthorizer<'_>,
    request: &mut DescribeConfigsRequest,
) -> FilteredRequest<DescribeConfigsResponse> {
    FilteredRequest::of(&mut request.resources, list!(DescribeConfigsResponse.results), |it| {
        let (error_code, text) =
            require_config_access(judge, Read, it.resource_type, &it.resource_name).err()?;
        Some(DescribeConfigsResult {
            error_code,
            error_message: Some(text),
            resource_type: it.resource_type,
            resource_name: it.resource_name.clone(),
            configs: Vec::new(),
        })
    })
}

fn refuse_change(
    judge: &RequestAuthorizer<'_>,
    resource_type: i8,
    name: &str,
) -> Option<AlterConfigsResourceResponse> {
    let (error_code, text) = require_config_access(judge, Manage, resource_type, name).err()?;
    let (error_message, resource_name) = (Some(text), name.to_owned());
    Some(AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name })
}

pub(super) fn replace_configs(
    judge: &RequestAuthorizer<'_>,
    request: &mut AlterConfigsRequest,
) -> FilteredRequest<AlterConfigsResponse> {
    FilteredRequest::of(&mut request.resources, list!(AlterConfigsResponse.responses), |it| {
        refuse_change(judge, it.resource_type, &it.resource_name)
    })
}

pub(super) fn change_configs(
    judge: &RequestAuthorizer<'_>,
    request: &mut IncrementalAlterConfigsRequest,
) -> FilteredRequest<AlterConfigsResponse> {
    FilteredRequest::of(&mut request.resources, list!(AlterConfigsResponse.responses), |it| {
        refuse_change(judge, it.resource_type, &it.resource_name)
    })
}
