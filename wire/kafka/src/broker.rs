//! Dispatches the requests of a Kafka connection to their handlers.
//!
//! A topic is the log of the same name. Each node is one broker. If the cores have their own ports, each core is a
//! broker instead. A broker directs clients to the node that leads a partition. The [`Service`](pyralog_wire::service)
//! forwards a request if it is meant for another core, or for a node that clients cannot reach.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_groups::transactions::Connection;
use pyralog_groups::{Host, PartitionKey};
pub(crate) use pyralog_groups::{ResponseFuture, ask};
use pyralog_wire::message::LogRoute;
use pyralog_wire::rights::{Permission, Rights, Scope};
use pyralog_wire::{ErrorReply, LogConfig, Request};

use crate::api::{self, RequestHead};
use crate::authorization::{self, AuthorizationDecision};
use crate::brokers::{BrokerInfo, LeaderLocation, PartitionLeader};
use crate::codec::{Field, Malformed, Reader};
use crate::messages::groups::ListGroupsResponse;
use crate::messages::transactions::ListTransactionsResponse;
use crate::messages::{ApiVersion, ApiVersionsRequest, ApiVersionsResponse, InitProducerIdRequest};
use crate::{
    acls, brokers, configs, error, fetch, groups, listings, login, offsets, produce, reassignments,
    shares, topics, versions,
};

/// The accounts and brokers that the core of a connection knows. The default methods describe a core without accounts.
pub trait Core {
    /// Returns a handle to the same core that has the server's own rights.
    fn as_server(&self) -> Option<Rc<dyn Host>> {
        None
    }

    /// Returns the client's current rights.
    ///
    /// # Errors
    /// Fails if the client must authenticate first.
    fn rights(&self) -> Result<Rc<Rights>, ErrorReply> {
        Ok(Rc::new(Rights::of_everybody()))
    }

    /// Checks that the client has a permission.
    ///
    /// # Errors
    /// Returns an error that names the missing permission. The denial is recorded in the audit log.
    fn require(&self, permission: Permission, scope: Scope, name: &str) -> Result<(), ErrorReply> {
        self.rights()?.require(permission, scope, name)
    }

    /// Returns the name of a log, even if the client may not see the log.
    fn name_of(&self, _log: LogId) -> Option<String> {
        None
    }

    /// Returns the value of a log's property, from this core's replica of the catalog.
    fn property(&self, _log: LogId, _name: &str) -> Option<String> {
        None
    }

    /// Checks whether a change of the catalog would succeed, without executing or authorizing it.
    fn check_change(&self, _change: Request) -> LocalBoxFuture<'_, Result<(), ErrorReply>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns the number of nodes that can store the replicas of a partition.
    fn replicas_max(&self) -> usize {
        1
    }

    /// Returns the brokers of the cluster, ordered by id.
    fn brokers(&self) -> Vec<BrokerInfo> {
        Vec::new()
    }

    /// Returns the id of the cluster node that a broker belongs to.
    fn node_of(&self, _broker: i32) -> Option<u64> {
        None
    }

    /// Returns the broker that stands for a cluster node in the replica list of a partition.
    fn broker_of(&self, _node: u64, _log: LogId, _partition: PartitionId) -> Option<i32> {
        None
    }

    /// Returns the leader and the replicas of each of the first `partitions` partitions of a log.
    fn leaders(&self, _log: LogId, _partitions: u32) -> LocalBoxFuture<'_, Vec<PartitionLeader>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Returns the location of a partition's leader, relative to the broker that the client has connected to.
    fn locate(&self, _log: LogId, _partition: PartitionId) -> LeaderLocation {
        LeaderLocation::ThisBroker
    }

    /// Returns whether this node is in `rack`, and is a follower of a partition.
    fn is_follower_in(&self, _rack: &str, _log: LogId, _partition: PartitionId) -> bool {
        false
    }

    /// Returns the broker of a partition's leader, if this node is in `rack` and another node is the leader.
    fn leader_from(&self, _rack: &str, _log: LogId, _partition: PartitionId) -> Option<i32> {
        None
    }

    /// Returns the broker from which a consumer in `rack` should fetch instead of this one. That broker has a replica
    /// with all records below `high`.
    fn preferred_follower<'a>(
        &'a self,
        _rack: &'a str,
        _log: LogId,
        _partition: PartitionId,
        _high: Offset,
    ) -> LocalBoxFuture<'a, Option<i32>> {
        Box::pin(std::future::ready(None))
    }
}

/// The server and connection settings that a broker needs to serve a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The id of the server's cluster.
    pub cluster: u64,
    /// The id of the broker that the client has connected to.
    pub broker: i32,
    /// The client's address, for display.
    pub client: String,
    /// Whether a topic is created automatically when a client first requests it.
    pub creates_topics: bool,
    /// The default configuration of new logs.
    pub log_defaults: LogConfig,
}

/// The result of handling a request.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// Send this response frame, buffer by buffer.
    Frame(Vec<Bytes>),
    /// Send nothing, because the client expects no response.
    Nothing,
    /// Close the connection without a response, so that the client retries.
    Close,
}

/// A future for the result of a request.
pub type Pending = LocalBoxFuture<'static, Reply>;

/// The request handler of one connection. Clones share the same state.
#[derive(Clone)]
pub struct Broker {
    /// Executes requests with the client's rights.
    pub(crate) host: Rc<dyn Host>,
    pub(crate) core: Rc<dyn Core>,
    /// The core handle for calling the coordinator and reading the offsets log. It starts as a copy of `host`, and is
    /// given the server's rights once the [`authorization`] has authorized the request.
    pub(crate) internal_host: Rc<dyn Host>,
    pub(crate) settings: Rc<Settings>,
    /// The id by which the transaction coordinator identifies this connection.
    pub(crate) connection: Connection,
    pub(crate) login: Rc<Cell<login::SaslState>>,
    pub(crate) sequences: Rc<produce::Sequences>,
    pub(crate) pipelines: Rc<RefCell<produce::Pipelines>>,
    pub(crate) share_session: Rc<RefCell<shares::session::Session>>,
}

impl Broker {
    /// Creates the broker for one connection.
    #[must_use]
    pub fn new(host: Rc<dyn Host>, core: Rc<dyn Core>, settings: Settings) -> Self {
        Self {
            internal_host: Rc::clone(&host),
            connection: Connection::new(&settings.client, host.now_ms()),
            host,
            core,
            login: Rc::default(),
            settings: Rc::new(settings),
            sequences: Rc::default(),
            pipelines: Rc::default(),
            share_session: Rc::default(),
        }
    }

    /// Starts handling a request. `frame` has no length prefix. When the returned future resolves, the core has
    /// accepted all records that the request appends. The records of the next request are therefore ordered after them.
    /// If the request is an authentication step, that step is also complete by then.
    ///
    /// # Errors
    /// Fails if the frame is malformed or unsupported. The caller must then close the connection.
    pub async fn begin(&self, frame: Bytes) -> Result<Pending, Malformed> {
        match self.login.get() {
            login::SaslState::Failed => return Ok(close()),
            login::SaslState::Unframed(_) => {
                return Ok(login::authenticate_unframed(self, frame)
                    .await
                    .map_or_else(close, ready));
            }
            login::SaslState::Idle | login::SaslState::InProgress(_) => {}
        }
        let (head, mut reader) = RequestHead::read(frame.clone())?;
        if !head.is_supported_version() {
            if *head.api != api::API_VERSIONS {
                return Err(Malformed("unsupported API version"));
            }
            let answer = api_versions(error::UNSUPPORTED_VERSION);
            return Ok(ready(head.in_version(0).encode_response(&answer)));
        }
        let answer = match *head.api {
            api::API_VERSIONS => {
                let ApiVersionsRequest { cluster_id, node_id, .. } = Field::read(&mut reader)?;
                // A bootstrap port is not the port of a broker if each core has its own, so only the cluster is compared.
                let is_misrouted =
                    node_id >= 0 && cluster_id.is_some_and(|it| it != self.cluster_id());
                head.encode_response(&if is_misrouted {
                    ApiVersionsResponse {
                        error_code: error::REBOOTSTRAP_REQUIRED,
                        ..Default::default()
                    }
                } else {
                    api_versions(error::NONE)
                })
            }
            api::SASL_HANDSHAKE => head.encode_response(&login::handshake(
                self,
                &Field::read(&mut reader)?,
                head.version,
            )),
            api::SASL_AUTHENTICATE => {
                head.encode_response(&login::authenticate(self, Field::read(&mut reader)?).await)
            }
            _ if versions::is_translated(head) && self.core.rights().is_ok() => {
                return versions::translate(self, head, reader);
            }
            _ => return self.authorize_and_dispatch(head, reader, frame).await,
        };
        Ok(ready(answer))
    }

    /// Authorizes a request, and starts the parts that the client's account is allowed to perform.
    pub(crate) async fn authorize_and_dispatch(
        &self,
        head: RequestHead,
        reader: Reader,
        frame: Bytes,
    ) -> Result<Pending, Malformed> {
        let verdict = match self.core.rights() {
            Ok(rights) if rights.are_unlimited() => AuthorizationDecision::Delegated,
            Ok(rights) => authorization::authorize_request(self, rights, head.api, frame.clone())?,
            Err(refused) => {
                self.log_client_error(&format!(
                    "a request without SASL authentication ({})",
                    refused.message
                ));
                return Ok(close());
            }
        };
        match verdict {
            AuthorizationDecision::Delegated => self.dispatch_request(head, reader, frame).await,
            AuthorizationDecision::Denied(answer) => Ok(ready(answer)),
            AuthorizationDecision::Allowed(frame, amend) => {
                let internal_host = self.core.as_server().unwrap_or_else(|| Rc::clone(&self.host));
                let (head, reader) = RequestHead::read(frame.clone())?;
                Self { internal_host, ..self.clone() }
                    .dispatch_request(head, reader, frame)
                    .await
                    .map(amend)
            }
        }
    }

    async fn dispatch_request(
        &self,
        head: RequestHead,
        reader: Reader,
        frame: Bytes,
    ) -> Result<Pending, Malformed> {
        if head.api.key == 0 {
            return produce::produce(self, head, reader).await;
        }
        self.start_request(head, reader, frame)
    }

    /// Starts any request other than `Produce`. This function is not `async`, so that the server does not compile the handlers again.
    fn start_request(
        &self,
        head: RequestHead,
        reader: Reader,
        frame: Bytes,
    ) -> Result<Pending, Malformed> {
        match head.api.key {
            1 => self.answer(head, reader, |it, request| fetch::fetch(it, request, head.version)),
            2 => self.answer(head, reader, |it, request| offsets::list(it, request, head.version)),
            3 => {
                self.answer(head, reader, |it, request| topics::metadata(it, request, head.version))
            }
            8 | 11..=14 | 24..=26 | 28 | 68 | 76 => Ok(self.coordinate_or_redirect(frame)),
            27 | 47 | 65 | 69 | 91 | 92 => Ok(self.coordinate(frame)),
            9 => {
                let fetch =
                    groups::fetch_offsets(self.clone(), head, Field::read(&mut { reader })?, frame);
                Ok(Box::pin(fetch))
            }
            10 => self.answer(head, reader, groups::find),
            15 => {
                self.answer(head, reader, |it, request| groups::describe(it, request, head.version))
            }
            16 => {
                let list = self.answer(head, reader, groups::list)?;
                Ok(self.if_coordinator(list, head.encode_response(&ListGroupsResponse::default())))
            }
            19 => self.answer(head, reader, topics::create),
            20 => self.answer(head, reader, topics::delete),
            21 => self.answer(head, reader, topics::truncate),
            22 => {
                let request = InitProducerIdRequest::read(&mut { reader })?;
                if request.transactional_id.is_some() {
                    return Ok(self.coordinate_or_redirect(frame));
                }
                Ok(ready(head.encode_response(&produce::init_producer(self))))
            }
            23 => self.answer(head, reader, offsets::epoch_ends),
            29 => self.answer(head, reader, acls::describe),
            30 => self.answer(head, reader, acls::create),
            31 => self.answer(head, reader, acls::delete),
            32 => self.answer(head, reader, configs::describe),
            33 => self.answer(head, reader, configs::replace),
            35 => self.answer(head, reader, brokers::log_dirs),
            37 => self.answer(head, reader, topics::extend),
            42 => self.answer(head, reader, groups::delete),
            43 => self.answer(head, reader, reassignments::elect),
            44 => self.answer(head, reader, configs::change),
            45 => self.answer(head, reader, reassignments::alter),
            46 => self.answer(head, reader, reassignments::list),
            48 => self.answer(head, reader, listings::quotas),
            50 => self.answer(head, reader, listings::credentials),
            60 => self.answer(head, reader, brokers::cluster),
            66 => {
                let none = head.encode_response(&ListTransactionsResponse::default());
                Ok(self.if_coordinator(self.coordinate(frame), none))
            }
            74 => self.answer(head, reader, listings::config_resources),
            75 => self.respond_or_close(head, reader, listings::partitions),
            77 => self.answer(head, reader, shares::admin::describe),
            78 => self.answer(head, reader, shares::session::fetch),
            79 => self.answer(head, reader, shares::session::acknowledge),
            90 => self.answer(head, reader, shares::admin::offsets),
            _ => unreachable!("every supported API key is handled above"),
        }
    }

    fn answer<Q: Field, A: Field, F: Future<Output = A> + 'static>(
        &self,
        head: RequestHead,
        mut reader: Reader,
        carry_out: impl FnOnce(Self, Q) -> F,
    ) -> Result<Pending, Malformed> {
        let answer = carry_out(self.clone(), Q::read(&mut reader)?);
        Ok(Box::pin(async move { Reply::Frame(head.encode_response_buffers(&answer.await)) }))
    }

    /// Works like [`Self::answer`], but closes the connection if the handler returns no response.
    pub(crate) fn respond_or_close<Q: Field, A: Field, F: Future<Output = Option<A>> + 'static>(
        &self,
        head: RequestHead,
        mut reader: Reader,
        handler: impl FnOnce(Self, Q) -> F,
    ) -> Result<Pending, Malformed> {
        let response = handler(self.clone(), Q::read(&mut reader)?);
        let reply = move |it| Reply::Frame(head.encode_response_buffers(&it));
        Ok(Box::pin(async move { response.await.map_or(Reply::Close, reply) }))
    }

    /// Returns the error code for a partition as a client of a `Produce` or `Fetch` version understands it. `topic_id`
    /// is 0 in the versions that name topics.
    pub(crate) fn partition_code(
        &self,
        code: i16,
        topic_id: u128,
        knows_storage_error: bool,
    ) -> i16 {
        let is_deleted =
            || self.log_of_id(topic_id).and_then(|log| self.visible_name(log)).is_none();
        match code {
            error::STORAGE_ERROR if !knows_storage_error => error::NOT_LEADER,
            error::UNKNOWN_TOPIC_OR_PARTITION if topic_id != 0 && is_deleted() => {
                error::UNKNOWN_TOPIC_ID
            }
            code => code,
        }
    }

    pub(crate) async fn ask(&self, request: Request, payload: Vec<u8>) -> ResponseFuture {
        self.host.ask(request, payload).await
    }

    /// Retries `attempt` for up to two seconds while the server is busy, which happens for example just after a log is
    /// created. `code` extracts the Kafka error code from an error.
    pub(crate) async fn retry_while_busy<T, E>(
        &self,
        attempt: impl AsyncFn() -> Result<T, E>,
        code: impl Fn(&E) -> i16,
    ) -> Result<T, E> {
        const BUSY: [i16; 2] = [error::REQUEST_TIMED_OUT, error::COORDINATOR_NOT_AVAILABLE];
        self.host.retry_while_busy(attempt, |error| BUSY.contains(&code(error))).await
    }

    /// Logs a problem with this client for the operator.
    pub(crate) fn log_client_error(&self, problem: &str) {
        self.host.log_client_error(&self.settings.client, problem);
    }

    /// Looks up logs by name, and omits those that do not exist.
    pub(crate) async fn logs(&self, names: Vec<String>) -> Result<Vec<LogRoute>, ErrorReply> {
        self.host.logs(names).await
    }

    /// Returns the log of a topic. Uses the topic id if it is not 0, and the name otherwise.
    pub(crate) async fn log(&self, name: &str, id: u128) -> Result<LogId, i16> {
        self.log_or(name, id, error::of_read).await
    }

    /// Works like [`Self::log`], but `code` selects the error code if the catalog cannot be read.
    pub(crate) async fn log_or(
        &self,
        name: &str,
        id: u128,
        code: fn(&ErrorReply) -> i16,
    ) -> Result<LogId, i16> {
        if id != 0 {
            return self.log_of_id(id).ok_or(error::UNKNOWN_TOPIC_ID);
        }
        match self.logs(vec![name.to_owned()]).await {
            Ok(logs) => logs.first().map(|log| log.id).ok_or(error::UNKNOWN_TOPIC_OR_PARTITION),
            Err(refused) => Err(code(&refused)),
        }
    }

    /// Returns the name of a log, unless the log does not exist or the client may not know that it does.
    pub(crate) fn visible_name(&self, log: LogId) -> Option<String> {
        let rights = self.core.rights().ok()?;
        self.core
            .name_of(log)
            .filter(|name| rights.are_unlimited() || rights.show(Scope::Log, name))
    }

    /// Returns the cluster id in the form that clients see.
    pub(crate) fn cluster_id(&self) -> String {
        format!("{:016x}", self.settings.cluster)
    }

    /// Returns the topic id of a log. It combines the cluster id with the log id, which is unique within the cluster.
    pub(crate) fn topic_id(&self, log: LogId) -> u128 {
        topic_id(self.settings.cluster, log)
    }

    pub(crate) fn log_of_id(&self, id: u128) -> Option<LogId> {
        log_of_id(self.settings.cluster, id)
    }
}

pub(crate) fn topic_id(cluster: u64, log: LogId) -> u128 {
    u128::from(cluster) << 64 | u128::from(log.get())
}

pub(crate) fn log_of_id(cluster: u64, id: u128) -> Option<LogId> {
    u64::try_from(id ^ topic_id(cluster, LogId::new(0))).ok().map(LogId::new)
}

/// Combines the result of a topic lookup with a Kafka partition index.
pub(crate) fn partition_key(log: Result<LogId, i16>, index: i32) -> Result<PartitionKey, i16> {
    Ok((log?, partition(index)?.get()))
}

/// Converts a Kafka partition index to a partition id.
pub(crate) fn partition(index: i32) -> Result<PartitionId, i16> {
    let index = u32::try_from(index).map_err(|_| error::UNKNOWN_TOPIC_OR_PARTITION)?;
    Ok(PartitionId::new(index))
}

pub(crate) fn ready(frame: Vec<u8>) -> Pending {
    Box::pin(std::future::ready(Reply::Frame(vec![frame.into()])))
}

fn close() -> Pending {
    Box::pin(std::future::ready(Reply::Close))
}

fn api_versions(error_code: i16) -> ApiVersionsResponse {
    let api_keys = api::ALL.iter().map(|api| ApiVersion {
        api_key: api.key,
        // Like Kafka 4, list versions of `Produce` that are rejected. librdkafka before 2.11 compresses only then.
        min_version: if *api == api::PRODUCE { 0 } else { *api.versions.start() },
        max_version: *api.versions.end(),
    });
    ApiVersionsResponse { error_code, api_keys: api_keys.collect(), throttle_time_ms: 0 }
}
