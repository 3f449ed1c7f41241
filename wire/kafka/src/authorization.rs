//! Authorizes the Kafka requests of accounts with limited rights.
//!
//! A connection calls the core on behalf of its client, and the core authorizes operations on logs. However, the core
//! lets only admins call the coordinator or read the offsets log. This module therefore authorizes group and
//! transaction requests itself. An authorized request then calls the coordinator and reads the offsets log with the
//! server's rights. If [`authorize_request`] does not list a request's type, the connection is closed.
//!
//! If a response has a separate result for each topic or group, the denied topics or groups are removed from the
//! request, and an error for each of them is added to the response.

mod resources;

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use pyralog_formats::ids::LogId;
use pyralog_wire::ErrorReply;
use pyralog_wire::rights::Permission::{self, Read, Write};
use pyralog_wire::rights::{Rights, Scope};

use crate::api::{self, RequestHead};
use crate::broker::{Broker, Pending, Reply};
use crate::codec::{Field, Malformed};
use crate::error::{self, KafkaError};
use crate::members::{CONSUMER, subscription};
use crate::messages::consumer_groups::{ConsumerGroupHeartbeatRequest, GroupHeartbeatResponse};
use crate::messages::groups::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
};
use crate::messages::shares::{
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
    ShareGroupHeartbeatRequest,
};
use crate::messages::transactions::{AddOffsetsToTxnRequest, EndTxnRequest, TxnResponse};
use crate::messages::{InitProducerIdRequest, InitProducerIdResponse};

/// The result of authorizing a request.
pub(crate) enum AuthorizationDecision {
    /// The request runs with only the client's rights, and the core authorizes it.
    Delegated,
    /// Execute the given frame, which may call the coordinator. The function converts the resulting response into the
    /// response for the client.
    Allowed(Bytes, Box<dyn FnOnce(Pending) -> Pending>),
    /// The request is denied, and this frame is the response.
    Denied(Vec<u8>),
}

type Allowed = Result<(), KafkaError>;

/// The authorizer for one request, with the rights of the client's account.
struct RequestAuthorizer<'a> {
    broker: &'a Broker,
    rights: Rc<Rights>,
    frame: Bytes,
    /// Whether a denial has been written to the audit log. One entry per request is enough, because a request may name
    /// 100,000 resources.
    has_audited_denial: Cell<bool>,
}

/// Creates a closure that builds an error response of the given type. The optional second argument names the field that
/// receives the error message.
macro_rules! refusal {
    ($answer:ident $(, $message:ident)?) => {
        |refusal: KafkaError| $answer {
            error_code: refusal.0,
            $($message: Some(refusal.1),)?
            ..Default::default()
        }
    };
}

/// Authorizes a request. `frame` has no length prefix.
pub(crate) fn authorize_request(
    broker: &Broker,
    rights: Rc<Rights>,
    api: &api::Api,
    frame: Bytes,
) -> Result<AuthorizationDecision, Malformed> {
    let judge = RequestAuthorizer { broker, rights, frame, has_audited_denial: Cell::new(false) };
    let member = |group: &str| judge.require(Read, Scope::Group, group);
    let producer = |id: &str| judge.require(Write, Scope::Transaction, id);
    match *api {
        // These requests need no check here. They either return only broker addresses, or operate on logs or
        // accounts, which the core authorizes.
        api::DESCRIBE_CLUSTER
        | api::FIND_COORDINATOR
        | api::METADATA
        | api::PRODUCE
        | api::FETCH
        | api::LIST_OFFSETS
        | api::OFFSET_FOR_LEADER_EPOCH
        | api::CREATE_TOPICS
        | api::DELETE_TOPICS
        | api::DELETE_RECORDS
        | api::CREATE_PARTITIONS
        | api::DESCRIBE_LOG_DIRS
        | api::DESCRIBE_TOPIC_PARTITIONS
        | api::ELECT_LEADERS
        | api::ALTER_PARTITION_REASSIGNMENTS
        | api::LIST_PARTITION_REASSIGNMENTS
        | api::LIST_CONFIG_RESOURCES
        | api::DESCRIBE_CLIENT_QUOTAS
        | api::DESCRIBE_USER_SCRAM_CREDENTIALS
        | api::DESCRIBE_ACLS
        | api::CREATE_ACLS
        | api::DELETE_ACLS => Ok(AuthorizationDecision::Delegated),

        api::JOIN_GROUP => {
            judge.authorize_whole(refusal!(JoinGroupResponse), |it: JoinGroupRequest| {
                member(&it.group_id)?;
                let protocols = it.protocols.iter().filter(|_| it.protocol_type == CONSUMER);
                // If the metadata cannot be parsed, there are no topics to authorize, because no other member could
                // extract a topic from it either.
                judge.reads(protocols.flat_map(|it| subscription(&it.metadata).unwrap_or_default()))
            })
        }
        api::SYNC_GROUP => judge
            .authorize_whole(refusal!(SyncGroupResponse), |it: SyncGroupRequest| {
                member(&it.group_id)
            }),
        api::HEARTBEAT => judge
            .authorize_whole(refusal!(HeartbeatResponse), |it: HeartbeatRequest| {
                member(&it.group_id)
            }),
        api::LEAVE_GROUP => judge
            .authorize_whole(refusal!(LeaveGroupResponse), |it: LeaveGroupRequest| {
                member(&it.group_id)
            }),
        api::CONSUMER_GROUP_HEARTBEAT => judge.heartbeat(|it: ConsumerGroupHeartbeatRequest| {
            (it.group_id, it.subscribed_topic_names)
        }),
        api::SHARE_GROUP_HEARTBEAT => judge
            .heartbeat(|it: ShareGroupHeartbeatRequest| (it.group_id, it.subscribed_topic_names)),
        // For these two requests, the topics are authorized by the share session and not here, because the session also
        // includes topics from earlier requests.
        api::SHARE_FETCH => judge.authorize_whole(
            refusal!(ShareFetchResponse, error_message),
            |it: ShareFetchRequest| member(&it.group_id.unwrap_or_default()),
        ),
        api::SHARE_ACKNOWLEDGE => judge.authorize_whole(
            refusal!(ShareAcknowledgeResponse, error_message),
            |it: ShareAcknowledgeRequest| member(&it.group_id.unwrap_or_default()),
        ),

        api::OFFSET_COMMIT => judge.authorize_parts(resources::commit),
        api::OFFSET_FETCH => judge.authorize_parts(resources::positions),
        api::OFFSET_DELETE => judge.authorize_parts(resources::delete_positions),
        api::LIST_GROUPS => judge.authorize_parts(resources::list_groups),
        api::DESCRIBE_GROUPS => judge.authorize_parts(resources::describe_groups),
        api::CONSUMER_GROUP_DESCRIBE => judge.authorize_parts(resources::describe_consumer_groups),
        api::SHARE_GROUP_DESCRIBE => judge.authorize_parts(resources::describe_share_groups),
        api::DELETE_GROUPS => judge.authorize_parts(resources::delete_groups),
        api::DESCRIBE_SHARE_GROUP_OFFSETS => judge.authorize_parts(resources::share_offsets),
        api::ALTER_SHARE_GROUP_OFFSETS => judge.authorize_parts(resources::alter_share_offsets),
        api::DELETE_SHARE_GROUP_OFFSETS => judge.authorize_parts(resources::delete_share_offsets),

        api::INIT_PRODUCER_ID => judge
            .authorize_whole(refusal!(InitProducerIdResponse), |it: InitProducerIdRequest| {
                it.transactional_id.as_deref().map_or(Ok(()), producer)
            }),
        api::ADD_OFFSETS_TO_TXN => {
            judge.authorize_whole(refusal!(TxnResponse), |it: AddOffsetsToTxnRequest| {
                producer(&it.transactional_id).and_then(|()| member(&it.group_id))
            })
        }
        api::END_TXN => judge.authorize_whole(refusal!(TxnResponse), |it: EndTxnRequest| {
            producer(&it.transactional_id)
        }),
        api::ADD_PARTITIONS_TO_TXN => judge.authorize_parts(resources::add_partitions),
        api::TXN_OFFSET_COMMIT => judge.authorize_parts(resources::commit_in_transaction),
        api::WRITE_TXN_MARKERS => judge.authorize_parts(resources::write_markers),
        api::LIST_TRANSACTIONS => judge.authorize_parts(resources::list_transactions),
        api::DESCRIBE_TRANSACTIONS => judge.authorize_parts(resources::describe_transactions),

        api::DESCRIBE_CONFIGS => judge.authorize_parts(resources::describe_configs),
        api::ALTER_CONFIGS => judge.authorize_parts(resources::replace_configs),
        api::INCREMENTAL_ALTER_CONFIGS => judge.authorize_parts(resources::change_configs),
        _ => Err(Malformed("no permission allows this request type")),
    }
}

impl RequestAuthorizer<'_> {
    fn require(&self, permission: Permission, scope: Scope, name: &str) -> Allowed {
        match self.rights.require(permission, scope, name) {
            Err(_) if !self.has_audited_denial.replace(true) => {
                self.broker.require(permission, scope, name)
            }
            allowed => allowed.map_err(|denied| refusal(scope, &denied)),
        }
    }

    /// Checks that the account has at least one permission on the resource.
    fn require_visible(&self, scope: Scope, name: &str) -> Allowed {
        if self.rights.show(scope, name) { Ok(()) } else { self.require(Read, scope, name) }
    }

    fn reads(&self, topics: impl IntoIterator<Item = String>) -> Allowed {
        topics.into_iter().try_for_each(|topic| self.require(Read, Scope::Log, &topic))
    }

    /// Authorizes a request that is either allowed or denied as a whole.
    fn authorize_whole<Q: Field, A: Field>(
        &self,
        refuse: impl FnOnce(KafkaError) -> A,
        needs: impl FnOnce(Q) -> Allowed,
    ) -> Result<AuthorizationDecision, Malformed> {
        let (head, mut reader) = RequestHead::read(self.frame.clone())?;
        Ok(match needs(Q::read(&mut reader)?) {
            // Strip any bytes that the client put after the message. The coordinator trusts the data that follows a
            // message, so the client must not be able to supply it.
            Ok(()) => {
                let len = self.frame.len() - reader.rest().len();
                AuthorizationDecision::Allowed(self.frame.slice(..len), Box::new(|answer| answer))
            }
            Err(refusal) => AuthorizationDecision::Denied(head.encode_response(&refuse(refusal))),
        })
    }

    /// Authorizes a member's heartbeat by its group and topics. The coordinator must check topics too, because it
    /// resolves regular expressions and remembers earlier subscriptions. For that check, the account's current grants
    /// on logs are appended to each heartbeat. See [`parse_heartbeat_trailer`].
    fn heartbeat<Q: Field>(
        &self,
        named: fn(Q) -> (String, Option<Vec<String>>),
    ) -> Result<AuthorizationDecision, Malformed> {
        let verdict =
            self.authorize_whole(refusal!(GroupHeartbeatResponse, error_message), |request| {
                let (group, topics) = named(request);
                self.require(Read, Scope::Group, &group)?;
                self.reads(topics.unwrap_or_default())
            })?;
        let AuthorizationDecision::Allowed(frame, amend) = verdict else { return Ok(verdict) };
        let on_logs = self.rights.grants.iter().filter(|grant| grant.scope == Scope::Log);
        let grants = on_logs.map(ToString::to_string).collect::<Vec<_>>().join(" ");
        Ok(AuthorizationDecision::Allowed(
            [&frame, grants.as_bytes(), b"\0"].concat().into(),
            amend,
        ))
    }

    /// Authorizes each part of a request separately. `sift` removes the denied parts.
    fn authorize_parts<Q: Field, A: Field + Default + 'static>(
        &self,
        sift: fn(&Self, &mut Q) -> resources::FilteredRequest<A>,
    ) -> Result<AuthorizationDecision, Malformed> {
        let (head, mut reader) = RequestHead::read(self.frame.clone())?;
        let mut request = Q::read(&mut reader)?;
        let resources::FilteredRequest { has_allowed_parts, amend } = sift(self, &mut request);
        let rights = Rc::clone(&self.rights);
        let amended = move |mut answer: A| {
            amend(&mut answer, &rights);
            head.encode_response(&answer)
        };
        if !has_allowed_parts {
            return Ok(AuthorizationDecision::Denied(amended(A::default())));
        }
        let finish = async move |pending: Pending| match pending.await {
            Reply::Frame(pieces) => match head.decode_response(pieces.concat()) {
                Ok(answer) => Reply::Frame(vec![amended(answer).into()]),
                Err(_too_long) => Reply::Close,
            },
            other => other,
        };
        let rest = head.request(&request).into();
        Ok(AuthorizationDecision::Allowed(rest, Box::new(|pending| Box::pin(finish(pending)))))
    }
}

impl Broker {
    /// Checks that the client has a permission. A denial is recorded in the audit log.
    pub(crate) fn require(&self, permission: Permission, scope: Scope, name: &str) -> Allowed {
        self.core.require(permission, scope, name).map_err(|denied| refusal(scope, &denied))
    }

    /// Checks that the client may read the topic with this id, and returns its log. A topic on which the client has no
    /// permission at all is reported as unknown.
    pub(crate) fn may_read(&self, topic_id: u128) -> Result<LogId, i16> {
        let log = self.log_of_id(topic_id).ok_or(error::UNKNOWN_TOPIC_ID)?;
        let rights = self.core.rights().map_err(|refused| error::of(&refused))?;
        if !rights.are_unlimited() {
            let name = self.core.name_of(log).filter(|name| rights.show(Scope::Log, name));
            let name = name.ok_or(error::UNKNOWN_TOPIC_ID)?;
            self.require(Read, Scope::Log, &name).map_err(|(code, _)| code)?;
        }
        Ok(log)
    }
}

/// Parses the data that follows a heartbeat. The data ends with the member's address. If the account's rights are
/// limited, the account's grants on logs precede the address.
pub(crate) fn parse_heartbeat_trailer(rest: &str) -> (Option<Rights>, &str) {
    let Some((grants, host)) = rest.split_once('\0') else { return (None, rest) };
    let grants = grants.split(' ').flat_map(str::parse).collect();
    (Some(Rights { grants, ..Rights::default() }), host)
}

fn refusal(scope: Scope, denied: &ErrorReply) -> KafkaError {
    let code = match scope {
        Scope::Log => error::TOPIC_AUTHORIZATION_FAILED,
        Scope::Group => error::GROUP_AUTHORIZATION_FAILED,
        Scope::Transaction => error::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        _ => error::CLUSTER_AUTHORIZATION_FAILED,
    };
    // Truncate the message, because it contains the resource name, and the name alone may already have the maximum
    // length of a Kafka string.
    (code, format!("{:.1024}", denied.message))
}
