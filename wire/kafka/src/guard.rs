//! What each request takes of an account that may not do everything.
//!
//! A connection asks the core in the name of its client, and the core judges what is about logs. It lets only admins ask the coordinator
//! or read the log of positions. So requests about groups and transactions are judged here, and only a request that has passed may ask
//! for these two in the name of the server. A kind of request that [`judge`] does not list ends the connection.
//!
//! Where Kafka answers for each topic or group of a request, the refused ones are taken out of the request and put into its answer.

mod parts;

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use pyralog_formats::ids::LogId;
use pyralog_wire::ErrorReply;
use pyralog_wire::rights::Permission::{self, Read, Write};
use pyralog_wire::rights::{Rights, Scope};

use crate::api::{self, Head};
use crate::broker::{Broker, Pending, Reply};
use crate::codec::{Field, Malformed};
use crate::error::{self, Refusal};
use crate::members::{CONSUMER, subscription};
use crate::messages::groups::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
};
use crate::messages::modern::{ConsumerGroupHeartbeatRequest, GroupHeartbeatResponse};
use crate::messages::shares::{
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
    ShareGroupHeartbeatRequest,
};
use crate::messages::transactions::{AddOffsetsToTxnRequest, EndTxnRequest, TxnResponse};
use crate::messages::{InitProducerIdRequest, InitProducerIdResponse};

/// What becomes of a request.
pub(crate) enum Verdict {
    /// It is carried out in the name of the client alone.
    ForCore,
    /// This request is carried out and may ask the coordinator. The function makes the client's answer of its answer.
    Allowed(Bytes, Box<dyn FnOnce(Pending) -> Pending>),
    /// Nothing is carried out, and this is the answer.
    Refused(Vec<u8>),
}

type Allowed = Result<(), Refusal>;

/// A request, and the rights of its account.
struct Judge<'a> {
    broker: &'a Broker,
    rights: Rc<Rights>,
    frame: Bytes,
    /// Whether the audit log has heard of a refusal. One is enough for a request, which may name 100,000 things.
    has_refused: Cell<bool>,
}

/// Makes the answer of this type for a refusal, with its message if the field for it is named.
macro_rules! refusal {
    ($answer:ident $(, $message:ident)?) => {
        |refusal: Refusal| $answer {
            error_code: refusal.0,
            $($message: Some(refusal.1),)?
            ..Default::default()
        }
    };
}

/// Judges a request; `frame` is without its length.
#[expect(clippy::too_many_lines, reason = "one table")]
pub(crate) fn judge(
    broker: &Broker,
    rights: Rc<Rights>,
    api: &api::Api,
    frame: Bytes,
) -> Result<Verdict, Malformed> {
    let judge = Judge { broker, rights, frame, has_refused: Cell::new(false) };
    let member = |group: &str| judge.require(Read, Scope::Group, group);
    let producer = |id: &str| judge.require(Write, Scope::Transaction, id);
    match *api {
        // These tell where the brokers are, or are about logs or accounts.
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
        | api::DESCRIBE_ACLS
        | api::CREATE_ACLS
        | api::DELETE_ACLS => Ok(Verdict::ForCore),

        api::JOIN_GROUP => judge.whole(refusal!(JoinGroupResponse), |it: JoinGroupRequest| {
            member(&it.group_id)?;
            let protocols = it.protocols.iter().filter(|_| it.protocol_type == CONSUMER);
            // Err: it names no topics that another member could read from it.
            judge.reads(protocols.flat_map(|it| subscription(&it.metadata).unwrap_or_default()))
        }),
        api::SYNC_GROUP => {
            judge.whole(refusal!(SyncGroupResponse), |it: SyncGroupRequest| member(&it.group_id))
        }
        api::HEARTBEAT => {
            judge.whole(refusal!(HeartbeatResponse), |it: HeartbeatRequest| member(&it.group_id))
        }
        api::LEAVE_GROUP => {
            judge.whole(refusal!(LeaveGroupResponse), |it: LeaveGroupRequest| member(&it.group_id))
        }
        api::CONSUMER_GROUP_HEARTBEAT => judge.heartbeat(|it: ConsumerGroupHeartbeatRequest| {
            (it.group_id, it.subscribed_topic_names)
        }),
        api::SHARE_GROUP_HEARTBEAT => judge
            .heartbeat(|it: ShareGroupHeartbeatRequest| (it.group_id, it.subscribed_topic_names)),
        // The session judges the topics of these two, because it remembers those of earlier requests.
        api::SHARE_FETCH => judge
            .whole(refusal!(ShareFetchResponse, error_message), |it: ShareFetchRequest| {
                member(&it.group_id.unwrap_or_default())
            }),
        api::SHARE_ACKNOWLEDGE => judge.whole(
            refusal!(ShareAcknowledgeResponse, error_message),
            |it: ShareAcknowledgeRequest| member(&it.group_id.unwrap_or_default()),
        ),

        api::OFFSET_COMMIT => judge.in_parts(parts::commit),
        api::OFFSET_FETCH => judge.in_parts(parts::positions),
        api::OFFSET_DELETE => judge.in_parts(parts::delete_positions),
        api::LIST_GROUPS => judge.in_parts(parts::list_groups),
        api::DESCRIBE_GROUPS => judge.in_parts(parts::describe_groups),
        api::CONSUMER_GROUP_DESCRIBE => judge.in_parts(parts::describe_modern_groups),
        api::SHARE_GROUP_DESCRIBE => judge.in_parts(parts::describe_share_groups),
        api::DELETE_GROUPS => judge.in_parts(parts::delete_groups),
        api::DESCRIBE_SHARE_GROUP_OFFSETS => judge.in_parts(parts::share_offsets),
        api::ALTER_SHARE_GROUP_OFFSETS => judge.in_parts(parts::alter_share_offsets),
        api::DELETE_SHARE_GROUP_OFFSETS => judge.in_parts(parts::delete_share_offsets),

        api::INIT_PRODUCER_ID => judge
            .whole(refusal!(InitProducerIdResponse), |it: InitProducerIdRequest| {
                it.transactional_id.as_deref().map_or(Ok(()), producer)
            }),
        api::ADD_OFFSETS_TO_TXN => {
            judge.whole(refusal!(TxnResponse), |it: AddOffsetsToTxnRequest| {
                producer(&it.transactional_id).and_then(|()| member(&it.group_id))
            })
        }
        api::END_TXN => {
            judge.whole(refusal!(TxnResponse), |it: EndTxnRequest| producer(&it.transactional_id))
        }
        api::ADD_PARTITIONS_TO_TXN => judge.in_parts(parts::add_partitions),
        api::TXN_OFFSET_COMMIT => judge.in_parts(parts::commit_in_transaction),
        api::WRITE_TXN_MARKERS => judge.in_parts(parts::write_markers),
        api::LIST_TRANSACTIONS => judge.in_parts(parts::list_transactions),
        api::DESCRIBE_TRANSACTIONS => judge.in_parts(parts::describe_transactions),

        api::DESCRIBE_CONFIGS => judge.in_parts(parts::describe_configs),
        api::ALTER_CONFIGS => judge.in_parts(parts::replace_configs),
        api::INCREMENTAL_ALTER_CONFIGS => judge.in_parts(parts::change_configs),
        _ => Err(Malformed("no permission allows this kind of request")),
    }
}

impl Judge<'_> {
    fn require(&self, permission: Permission, scope: Scope, name: &str) -> Allowed {
        match self.rights.require(permission, scope, name) {
            Err(_) if !self.has_refused.replace(true) => {
                self.broker.require(permission, scope, name)
            }
            allowed => allowed.map_err(|denied| refusal(scope, &denied)),
        }
    }

    /// Whether the account has any permission on it.
    fn sees(&self, scope: Scope, name: &str) -> Allowed {
        if self.rights.show(scope, name) { Ok(()) } else { self.require(Read, scope, name) }
    }

    fn reads(&self, topics: impl IntoIterator<Item = String>) -> Allowed {
        topics.into_iter().try_for_each(|topic| self.require(Read, Scope::Log, &topic))
    }

    /// Judges a request that is carried out as it is, or not at all.
    fn whole<Q: Field, A: Field>(
        &self,
        refuse: impl FnOnce(Refusal) -> A,
        needs: impl FnOnce(Q) -> Allowed,
    ) -> Result<Verdict, Malformed> {
        let (head, mut reader) = Head::read(self.frame.clone())?;
        Ok(match needs(Q::read(&mut reader)?) {
            // Without what the client has put behind the message: the coordinator trusts what it finds there.
            Ok(()) => {
                let len = self.frame.len() - reader.rest().len();
                Verdict::Allowed(self.frame.slice(..len), Box::new(|answer| answer))
            }
            Err(refusal) => Verdict::Refused(head.answer(&refuse(refusal))),
        })
    }

    /// Judges the heartbeat of a member by its group and topics. The coordinator finds topics by regular expression and keeps
    /// subscriptions, so each heartbeat tells it what the account may read now: see [`readable`].
    fn heartbeat<Q: Field>(
        &self,
        named: fn(Q) -> (String, Option<Vec<String>>),
    ) -> Result<Verdict, Malformed> {
        let verdict = self.whole(refusal!(GroupHeartbeatResponse, error_message), |request| {
            let (group, topics) = named(request);
            self.require(Read, Scope::Group, &group)?;
            self.reads(topics.unwrap_or_default())
        })?;
        let Verdict::Allowed(frame, amend) = verdict else { return Ok(verdict) };
        let on_logs = self.rights.grants.iter().filter(|grant| grant.scope == Scope::Log);
        let grants = on_logs.map(ToString::to_string).collect::<Vec<_>>().join(" ");
        Ok(Verdict::Allowed([&frame, grants.as_bytes(), b"\0"].concat().into(), amend))
    }

    /// Judges a request from which `sift` takes out what is refused.
    fn in_parts<Q: Field, A: Field + Default + 'static>(
        &self,
        sift: fn(&Self, &mut Q) -> parts::Sifted<A>,
    ) -> Result<Verdict, Malformed> {
        let (head, mut reader) = Head::read(self.frame.clone())?;
        let mut request = Q::read(&mut reader)?;
        let parts::Sifted { has_rest, amend } = sift(self, &mut request);
        let rights = Rc::clone(&self.rights);
        let amended = move |mut answer: A| {
            amend(&mut answer, &rights);
            head.answer(&answer)
        };
        if !has_rest {
            return Ok(Verdict::Refused(amended(A::default())));
        }
        let finish = async move |pending: Pending| match pending.await {
            Reply::Frame(pieces) => match head.read_answer(pieces.concat()) {
                Ok(answer) => Reply::Frame(vec![amended(answer).into()]),
                Err(_too_long) => Reply::Close,
            },
            other => other,
        };
        let rest = head.request(&request).into();
        Ok(Verdict::Allowed(rest, Box::new(|pending| Box::pin(finish(pending)))))
    }
}

impl Broker {
    /// Whether the client has a permission. The audit log hears of a refusal.
    pub(crate) fn require(&self, permission: Permission, scope: Scope, name: &str) -> Allowed {
        self.core.require(permission, scope, name).map_err(|denied| refusal(scope, &denied))
    }

    /// Whether the client may read the topic with this id. One on which it has no permission is like one that does not exist.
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

/// Takes apart what follows a heartbeat: the member's address, and before it the grants on logs if its account is limited.
pub(crate) fn readable(rest: &str) -> (Option<Rights>, &str) {
    let Some((grants, host)) = rest.split_once('\0') else { return (None, rest) };
    let grants = grants.split(' ').flat_map(str::parse).collect();
    (Some(Rights { grants, ..Rights::default() }), host)
}

fn refusal(scope: Scope, denied: &ErrorReply) -> Refusal {
    let code = match scope {
        Scope::Log => error::TOPIC_AUTHORIZATION_FAILED,
        Scope::Group => error::GROUP_AUTHORIZATION_FAILED,
        Scope::Transaction => error::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        _ => error::CLUSTER_AUTHORIZATION_FAILED,
    };
    // The message repeats the name, which may be as long as a text can be.
    (code, format!("{:.1024}", denied.message))
}
