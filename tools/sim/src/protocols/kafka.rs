//! A minimal Kafka client: connections, metadata, coordinators and retries.

pub(super) mod consumer;
pub(super) mod group;
mod membership;
pub(super) mod producer;
pub(super) mod transactions;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::error::{ParseResponseErrorCode, ResponseError};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    ApiKey, FindCoordinatorRequest, MetadataRequest, RequestHeader, ResponseHeader,
    SaslAuthenticateRequest, SaslHandshakeRequest, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use pyralog_runtime::net::Stream;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::note;
use pyralog_runtime::time;

use super::{BACKOFF, Clients, KAFKA_PORT, PASSWORD, ROOT, Workload, connect, draw_timeout};

/// A partition of a topic.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct TopicPartition {
    pub(super) topic: String,
    pub(super) index: i32,
}

/// The broker that a request must be sent to, identified by its role.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Route {
    AnyBroker,
    Leader(TopicPartition),
    GroupCoordinator(&'static str),
    TransactionCoordinator(&'static str),
}

/// A connection to one broker. It is unusable after any method has returned `None`.
pub(super) struct Connection {
    stream: Stream,
    timeout: Duration,
}

/// A client with one connection for each route.
struct KafkaClient {
    clients: Rc<Clients>,
    rng: Rng,
    user: &'static str,
    timeout: Duration,
    /// Whether the client sometimes ignores metadata, to imitate a client whose metadata is stale.
    ignores_metadata: bool,
    connections: BTreeMap<Route, Connection>,
}

impl TopicPartition {
    fn name(&self) -> TopicName {
        TopicName(text(&self.topic))
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.topic, self.index)
    }
}

impl Connection {
    pub(super) async fn open(address: SocketAddr, timeout: Duration) -> Option<Self> {
        Some(Self { stream: connect(address).await?, timeout })
    }

    /// Logs in with SASL PLAIN. Returns whether the broker has accepted the password.
    pub(super) async fn log_in(&mut self, user: &str) -> Option<bool> {
        let handshake = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
        self.call(&handshake).await?.error_code.ok()?;
        let message = Bytes::from(format!("\0{user}\0{PASSWORD}"));
        match self
            .call(&SaslAuthenticateRequest::default().with_auth_bytes(message))
            .await?
            .error_code
            .err()
        {
            None => Some(true),
            Some(ResponseError::SaslAuthenticationFailed) => Some(false),
            Some(_) => None,
        }
    }

    async fn call<R: Request>(&mut self, request: &R) -> Option<R::Response> {
        self.send(request).await?;
        self.receive::<R>().await
    }

    async fn send<R: Request>(&mut self, request: &R) -> Option<()> {
        let version = version::<R>();
        let header =
            RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
        let mut frame = BytesMut::zeroed(4);
        header.encode(&mut frame, R::header_version(version)).expect("a valid header");
        request.encode(&mut frame, version).expect("a request that fits its version");
        let len = u32::try_from(frame.len() - 4).expect("a small request");
        frame[..4].copy_from_slice(&len.to_be_bytes());
        time::timeout(self.timeout, self.stream.write_all(&frame)).await.ok()?.ok()
    }

    async fn receive<R: Request>(&mut self) -> Option<R::Response> {
        let reading = async {
            let mut len = [0; 4];
            self.stream.read_exact(&mut len).await.ok()?;
            let mut frame = vec![0; u32::from_be_bytes(len) as usize];
            self.stream.read_exact(&mut frame).await.ok()?;
            Some(Bytes::from(frame))
        };
        let (mut frame, version) =
            (time::timeout(self.timeout, reading).await.ok()??, version::<R>());
        ResponseHeader::decode(&mut frame, R::Response::header_version(version))
            .expect("the server sends a valid header");
        Some(R::Response::decode(&mut frame, version).expect("the server sends a valid response"))
    }
}

impl KafkaClient {
    fn new(clients: &Rc<Clients>, mut rng: Rng) -> Self {
        Self {
            clients: Rc::clone(clients),
            user: ROOT,
            timeout: draw_timeout(&mut rng),
            ignores_metadata: rng.below(2) == 0,
            rng,
            connections: BTreeMap::new(),
        }
    }

    /// Sends a request until its response has no retriable error. `code` extracts the error code from a response.
    async fn retry<R: Request>(
        &mut self,
        route: &Route,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ResponseError> {
        loop {
            if let Some(result) = self.attempt(route, request, &code).await {
                return result;
            }
        }
    }

    /// Sends a request once. Returns `None` after a backoff if no response arrives or the error is retriable.
    async fn attempt<R: Request>(
        &mut self,
        route: &Route,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Option<Result<R::Response, ResponseError>> {
        if let Some(mut connection) = self.take_connection(route).await {
            let response = connection.call(request).await;
            let error = response.as_ref().map(|response| code(response).err());
            note(format!("{:?} to {route:?}: {error:?}", api::<R>()));
            match (response, error.flatten()) {
                (None, _) => {}
                (_, Some(error)) if is_retriable(error) => {}
                (Some(response), error) => {
                    self.connections.insert(route.clone(), connection);
                    return Some(error.map_or(Ok(response), Err));
                }
            }
        }
        time::sleep(BACKOFF).await;
        None
    }

    /// Takes the connection for a route out of the cache, or opens a new connection. If the caller does not put the
    /// connection back, the next call looks up the broker again.
    async fn take_connection(&mut self, route: &Route) -> Option<Connection> {
        if let Some(connection) = self.connections.remove(route) {
            return Some(connection);
        }
        let bootstrap = SocketAddr::new(self.clients.any_node(&mut self.rng), KAFKA_PORT);
        let mut connection = self.open(bootstrap).await?;
        let (host, port) = match route {
            _ if self.ignores_metadata && self.rng.below(2) == 0 => return Some(connection),
            Route::AnyBroker => return Some(connection),
            Route::Leader(partition) => find_leader(&mut connection, partition).await?,
            Route::GroupCoordinator(key) => find_coordinator(&mut connection, key, 0).await?,
            Route::TransactionCoordinator(key) => find_coordinator(&mut connection, key, 1).await?,
        };
        let address = format!("{host}:{port}").parse().expect("metadata names a valid address");
        if address == bootstrap { Some(connection) } else { self.open(address).await }
    }

    async fn open(&self, address: SocketAddr) -> Option<Connection> {
        let mut connection = Connection::open(address, self.timeout).await?;
        if self.clients.runs(Workload::Accounts) && !connection.log_in(self.user).await? {
            self.fail("a login", ResponseError::SaslAuthenticationFailed);
            return None;
        }
        Some(connection)
    }

    /// Records a violation for an error that is fatal to a real client and that no injected fault justifies.
    fn fail(&self, request: &str, error: ResponseError) {
        let what = format!("{request} fails with {error:?}, which is fatal to a client");
        self.clients.history.borrow_mut().wrong_response("kafka_errors", what);
    }
}

async fn find_leader(connection: &mut Connection, of: &TopicPartition) -> Option<(StrBytes, i32)> {
    let topic = MetadataRequestTopic::default().with_name(Some(of.name()));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![topic]))
        .with_allow_auto_topic_creation(false);
    let metadata = connection.call(&request).await?;
    let mut partitions = metadata.topics.first()?.partitions.iter();
    let leader = partitions.find(|partition| partition.partition_index == of.index)?.leader_id;
    let broker = metadata.brokers.into_iter().find(|broker| broker.node_id == leader)?;
    Some((broker.host, broker.port))
}

async fn find_coordinator(
    connection: &mut Connection,
    key: &str,
    key_type: i8,
) -> Option<(StrBytes, i32)> {
    let request = FindCoordinatorRequest::default().with_key(text(key)).with_key_type(key_type);
    let found = connection.call(&request).await?;
    found.error_code.ok().map(|()| (found.host, found.port))
}

/// Returns whether clients retry a request after this error, according to Kafka's own table.
fn is_retriable(error: ResponseError) -> bool {
    error.is_retriable() || error == ResponseError::ConcurrentTransactions
}

fn api<R: Request>() -> ApiKey {
    ApiKey::try_from(R::KEY).expect("a known request")
}

/// Returns the API version to send: the latest one that identifies topics by name and has one key per request.
fn version<R: Request>() -> i16 {
    match api::<R>() {
        ApiKey::SaslHandshake | ApiKey::ConsumerGroupHeartbeat => 1,
        ApiKey::SaslAuthenticate => 2,
        ApiKey::FindCoordinator
        | ApiKey::AddPartitionsToTxn
        | ApiKey::AddOffsetsToTxn
        | ApiKey::TxnOffsetCommit
        | ApiKey::EndTxn => 3,
        ApiKey::InitProducerId | ApiKey::Heartbeat => 4,
        ApiKey::SyncGroup => 5,
        ApiKey::JoinGroup | ApiKey::OffsetFetch => 7,
        ApiKey::Produce | ApiKey::OffsetCommit => 9,
        ApiKey::Fetch | ApiKey::Metadata => 12,
        other => unreachable!("no workload sends {other:?}"),
    }
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}
