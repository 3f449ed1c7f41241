//! JSON-RPC 2.0 over a WebSocket, `GET /rpc`: queries, records and streams on one connection.
//!
//! One actor reads the requests, and writes the messages that its children send to its mailbox. A stream has a credit, which is the
//! number of messages that may be sent before the client acknowledges them. Closing the connection cancels all children.

mod binary;
mod encoding;
mod fault;
mod groups;
mod handles;
mod logs;
mod methods;
mod queries;
mod receipts;
mod records;
mod sequencers;
mod statement;
mod stream;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;

use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, iter};
use futures_util::{FutureExt as _, StreamExt as _};
use pyralog_actors::{Actor, ActorRef, Mailbox, mailbox};
use pyralog_http::ApiError;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tokio::select;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};

use super::session::ConnectionSession;
use super::user::User;
use crate::limits::{
    REQUESTS_MAX, SILENCE_MAX, STREAMS_MAX, WEBSOCKET_BYTES_MAX, WEBSOCKET_READ_BYTES,
};
use binary::Attachments;
use fault::{Fault, FaultKind};
use groups::Member;
use handles::Handles;
use pyralog_engine::failure::Failure;
use records::Producers;
use stream::{StreamSender, add_credit, stream_end};

/// The result of a request as JSON text, or its error.
type Outcome = Result<String, Fault>;

/// A valid request object.
struct Request {
    method: String,
    params: Box<RawValue>,
    /// The attachments, if the request is a binary message.
    binary: Option<Attachments>,
}

/// The state that the requests of a connection share.
#[derive(Clone)]
struct Connection {
    user: User,
    producers: Arc<Producers>,
    session: ConnectionSession,
    members: Arc<Handles<Member>>,
    transactions: Arc<Handles<ConnectionSession>>,
}

impl Connection {
    /// Returns the connection with the user's current rights. Each request starts with this check.
    async fn again(&self) -> Result<Self, Failure> {
        Ok(Self { user: self.user.again().await?, ..self.clone() })
    }
}

/// Upgrades an HTTP connection to a WebSocket and serves it.
pub(super) async fn connect(
    user: User,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ApiError> {
    let upgrade = upgrade.map_err(|_| {
        let text = "this is the address of a WebSocket: ws://…/rpc";
        ApiError::new(StatusCode::UPGRADE_REQUIRED, "WebSocketExpected", text)
    })?;
    let permit = Arc::clone(&user.shared.sockets).try_acquire_owned();
    let permit = permit.map_err(|_| ApiError::busy("there are too many WebSocket connections"))?;
    let upgrade = upgrade.protocols(["jsonrpc"]).max_message_size(WEBSOCKET_BYTES_MAX);
    let upgrade = upgrade.read_buffer_size(WEBSOCKET_READ_BYTES);
    // The actor of the HTTP connection ends with the upgrade.
    let listener = Actor::current().parent().expect("a connection has a listener").clone();
    Ok(upgrade.on_upgrade(async move |socket| {
        listener.spawn("websocket", async move {
            Actor::current().set_owner(&user.rights.account);
            let (outgoing, queued) = mailbox(1);
            let dispatcher = Dispatcher {
                connection: Connection {
                    user,
                    producers: Arc::default(),
                    session: ConnectionSession::default(),
                    members: Arc::default(),
                    transactions: Arc::default(),
                },
                outgoing,
                requests: FuturesUnordered::new(),
                stream_exits: FuturesUnordered::new(),
                streams: BTreeMap::new(),
                streams_opened: 0,
            };
            dispatcher.serve(socket, queued).await;
            drop(permit);
        });
    }))
}

/// Reads the messages of one connection and monitors the actors that execute them.
struct Dispatcher {
    connection: Connection,
    outgoing: ActorRef<Message>,
    /// One monitor for each request or batch that is in progress. It responds if the actor fails.
    requests: FuturesUnordered<BoxFuture<'static, ()>>,
    /// One monitor for each stream, which returns the stream id. It ends the stream if the actor fails.
    stream_exits: FuturesUnordered<BoxFuture<'static, u64>>,
    /// The credit and the actor of each stream, by stream id.
    streams: BTreeMap<u64, (Arc<Semaphore>, Actor)>,
    streams_opened: u64,
}

impl Dispatcher {
    async fn serve(mut self, mut socket: WebSocket, queued: Mailbox<Message>) {
        let mut is_ping_pending = false;
        loop {
            // A notification cannot be rejected, because it has no response. Too many of them cause backpressure instead.
            let may_read = self.requests.len() < 2 * REQUESTS_MAX;
            let message = select! {
                message = socket.recv(), if may_read => {
                    is_ping_pending = false;
                    match message {
                        Some(Ok(Message::Text(text))) => self.dispatch(&text, None),
                        Some(Ok(Message::Binary(bytes))) => match binary::split(&bytes) {
                            Some((text, attachment)) => self.dispatch(text, Some(attachment)),
                            None => Some(rejection(-32600, "a binary request must have 8 zero bytes, a length and a text")),
                        },
                        Some(Ok(Message::Ping(_) | Message::Pong(_))) => None,
                        Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                    }.map(|response| Message::Text(response.into()))
                }
                message = queued.receive() => message,
                Some(()) = self.requests.next() => None,
                Some(number) = self.stream_exits.next() => self.streams.remove(&number).and(None),
                () = sleep(SILENCE_MAX), if may_read => {
                    if std::mem::replace(&mut is_ping_pending, true) {
                        return;
                    }
                    Some(Message::Ping(Vec::new().into()))
                }
            };
            if let Some(message) = message
                && !matches!(timeout(SILENCE_MAX, socket.send(message)).await, Ok(Ok(())))
            {
                return;
            }
        }
    }

    /// Starts the request or batch in a message. Returns the response if it is available immediately.
    fn dispatch(&mut self, text: &str, attachment: Option<Bytes>) -> Option<String> {
        while let Some(Some(())) = self.requests.next().now_or_never() {}
        while let Some(Some(number)) = self.stream_exits.next().now_or_never() {
            self.streams.remove(&number);
        }
        let message: &RawValue = match serde_json::from_str(text) {
            Ok(message) => message,
            Err(error) => return Some(rejection(-32700, &error.to_string())),
        };
        let batch: Option<Vec<&RawValue>> = serde_json::from_str(message.get()).ok();
        let (is_batch, objects) = (batch.is_some(), batch.unwrap_or_else(|| vec![message]));
        if objects.is_empty() {
            return Some(rejection(-32600, "a batch must contain at least one request"));
        }
        if is_batch && attachment.is_some() {
            return Some(rejection(-32600, "a batch must be a text message"));
        }
        let message_bytes = text.len() + attachment.as_ref().map_or(0, Bytes::len);
        let (of_response, mut attached) = mpsc::channel(1);
        let mut binary = attachment.map(|of_request| Attachments { of_request, of_response });
        let (responded, stream_gate) = watch::channel(());
        let (mut responses, mut pending, mut pending_ids) = (Vec::new(), Vec::new(), Vec::new());
        for object in objects {
            let (id, request) = parse_request(object);
            let started = request.and_then(|request| {
                let request = Request { binary: binary.take(), ..request };
                methods::check_message(&request, message_bytes)?;
                self.start(request, id.is_some(), &stream_gate)
            });
            match started {
                Ok(Some(outcome)) => {
                    pending_ids.extend(id.clone());
                    pending.push(outcome.map(|outcome| id.map(|id| response(&id, outcome))));
                }
                done => {
                    responses.extend(id.map(|id| response(&id, done.map(|_| "true".to_owned()))));
                }
            }
        }
        let join = move |mut responses: Vec<String>| match responses.len() {
            1.. if is_batch => Some(format!("[{}]", responses.join(","))),
            _ => responses.pop(),
        };
        if pending.is_empty() {
            return join(responses);
        }
        let (outgoing, mut known) = (self.outgoing.clone(), responses.clone());
        let actor = Actor::current().spawn("request", async move {
            let finished = iter(pending).buffered(REQUESTS_MAX).filter_map(ready);
            responses.extend(finished.collect::<Vec<_>>().await);
            let Some(text) = join(responses) else { return };
            let message = match attached.try_recv() {
                Ok(attachment) => Message::binary(binary::join(&text, &attachment)),
                Err(_) => Message::text(text),
            };
            outgoing.send(message).await.ok(); // It fails only if the connection has closed.
        });
        let outgoing = self.outgoing.clone();
        self.requests.push(Box::pin(async move {
            let exit = actor.monitor().await;
            known.extend(
                pending_ids
                    .iter()
                    .filter(|_| exit.is_failure())
                    .map(|id| response(id, Err(Fault::of_exit(&exit)))),
            );
            if let Some(text) = join(known).filter(|_| exit.is_failure()) {
                send(&outgoing, text).await;
            }
            drop(responded);
        }));
        None
    }

    /// Starts a request and returns its future outcome, or `None` if the request has already succeeded.
    fn start(
        &mut self,
        request: Request,
        has_id: bool,
        responded: &watch::Receiver<()>,
    ) -> Result<Option<BoxFuture<'static, Outcome>>, Fault> {
        let connection = self.connection.clone();
        match &*request.method {
            // These work at every limit, because they are the way to release a stream.
            "stream.ack" | "stream.cancel" | "unsubscribe.events" => {
                self.control(&request).map(|()| None)
            }
            method
                if has_id
                    && self.requests.len() >= REQUESTS_MAX
                    && !methods::is_release(method) =>
            {
                let text = format!("{REQUESTS_MAX} requests are in progress: wait for a response");
                Err(Fault::new(-32019, text))
            }
            _ if let Some(name) = methods::stream_actor(&request) => {
                if self.streams.len() >= STREAMS_MAX {
                    let text =
                        format!("a connection can have {STREAMS_MAX} streams and subscriptions");
                    return Err(Fault::new(-32019, text));
                }
                Ok(Some(self.open_stream(name, request, responded)))
            }
            // The inner box delays the allocation of the large future until a request of a batch runs.
            _ => Ok(Some(
                async move { Box::pin(methods::execute(&connection, request)).await }.boxed(),
            )),
        }
    }

    /// Starts the actor of a stream, and returns the future outcome of its request.
    fn open_stream(
        &mut self,
        name: &'static str,
        request: Request,
        responded: &watch::Receiver<()>,
    ) -> BoxFuture<'static, Outcome> {
        self.streams_opened += 1;
        let (number, credit) = (self.streams_opened, Arc::new(Semaphore::new(0)));
        let (outcome, mut receiver) = mpsc::channel(1);
        let (outgoing, mut responded) = (self.outgoing.clone(), responded.clone());
        let sender = StreamSender {
            outgoing: outgoing.clone(),
            outcome,
            responded: responded.clone(),
            number,
            credit: Arc::clone(&credit),
        };
        let connection = self.connection.clone();
        let actor = Actor::current().spawn(name, async move {
            if let Err(fault) = Box::pin(methods::stream(&connection, &sender, request)).await {
                sender.outcome.send(Err(fault)).await.ok(); // It fails only if the connection has closed.
            }
        });
        let exit = actor.monitor();
        self.streams.insert(number, (credit, actor));
        self.stream_exits.push(Box::pin(async move {
            let exit = exit.await;
            if exit.is_failure() {
                responded.changed().await.ok(); // The error is the signal.
                let kind =
                    if name == "stream" { FaultKind::UnknownOutcome } else { FaultKind::Failed };
                let end = stream_end(
                    number,
                    Some(Fault::of_exit(&exit).with_kind(kind)),
                    &BTreeSet::new(),
                );
                send(&outgoing, end).await;
            }
            number
        }));
        let cancelled = || {
            Err(Fault::new(-32000, "the stream was cancelled").with_kind(FaultKind::UnknownOutcome))
        };
        async move { receiver.recv().await.unwrap_or_else(cancelled) }.boxed()
    }

    /// Gives a stream more credit, or cancels it.
    fn control(&mut self, request: &Request) -> Result<(), Fault> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields)]
        struct Params {
            #[serde(alias = "subscriptionId")]
            stream_id: u64,
            #[serde(default)]
            credit: usize,
        }
        let Params { stream_id, credit } = parameters(&request.params)?;
        let Some((available, actor)) = self.streams.get(&stream_id) else {
            return Err(Fault::new(-32010, format!("stream {stream_id} does not exist")));
        };
        if request.method == "stream.ack" {
            add_credit(available, credit);
        } else {
            actor.cancel();
            self.streams.remove(&stream_id);
        }
        Ok(())
    }
}

/// Validates a request object. Also returns the id of the response as JSON text, or `None` for a notification.
///
/// A request whose id is null is not a notification, and an invalid request always gets a response.
fn parse_request(object: &RawValue) -> (Option<String>, Result<Request, Fault>) {
    let members: BTreeMap<String, &RawValue> =
        serde_json::from_str(object.get()).unwrap_or_default();
    let string = |name| serde_json::from_str::<String>(members.get(name)?.get()).ok();
    let id = members.get("id").map(|id| id.get().to_owned());
    let is_valid_id = |id: &String| !id.starts_with(['{', '[', 't', 'f']);
    let params = members.get("params").filter(|params| params.get() != "null");
    let problem = match string("method") {
        _ if string("jsonrpc").as_deref() != Some("2.0") => {
            "a request must be an object with \"jsonrpc\":\"2.0\""
        }
        _ if !id.as_ref().is_none_or(is_valid_id) => "the id must be a string, a number or null",
        _ if params.is_some_and(|it| !it.get().starts_with(['{', '['])) => {
            "params must be an object or an array"
        }
        None => "the method must be a string",
        Some(method) => {
            let params = params.map_or("{}", |params| params.get()).to_owned();
            let params = RawValue::from_string(params).expect("the text is valid JSON");
            return (id, Ok(Request { method, params, binary: None }));
        }
    };
    (id.filter(is_valid_id).or(Some("null".to_owned())), Err(Fault::new(-32600, problem)))
}

fn parameters<T: DeserializeOwned>(params: &RawValue) -> Result<T, Fault> {
    serde_json::from_str(params.get()).map_err(|error| Fault::new(-32602, error.to_string()))
}

fn response(id: &str, outcome: Outcome) -> String {
    let (member, value) = match outcome {
        Ok(result) => ("result", result),
        Err(fault) => ("error", fault.json().to_string()),
    };
    format!("{{\"jsonrpc\":\"2.0\",\"id\":{id},\"{member}\":{value}}}")
}

/// Returns the response to a message in which no request could be identified.
fn rejection(code: i32, message: &str) -> String {
    response("null", Err(Fault::new(code, message)))
}

/// Sends a text message, unless the connection has closed.
async fn send(outgoing: &ActorRef<Message>, text: String) {
    outgoing.send(Message::Text(text.into())).await.ok();
}
