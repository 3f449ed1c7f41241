//! JSON-RPC 2.0 over a WebSocket, `GET /rpc`: queries, records and streams on one connection.
//!
//! One actor reads the requests, and writes the messages that its children send to its mailbox. A stream has a credit, which is the
//! number of messages that may be sent before the client acknowledges them. Closing the connection cancels all children.

mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;

use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use pyralog_actors::{Actor, ActorRef, Exit, Mailbox, mailbox};
use pyralog_http::ApiError;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::select;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};

use super::overview;
use super::query::{Output, Query};
use super::session::ConnectionSession;
use super::user::User;
use crate::limits::{
    ANSWER_BYTES_MAX, PARTS_DEFAULT, REQUESTS_MAX, SILENCE_MAX, SQL_BYTES_MAX, STREAMS_MAX,
    WEBSOCKET_BYTES_MAX, WEBSOCKET_READ_BYTES,
};
use crate::output::Format;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::prql;
use records::Producers;

/// The result of a request as JSON text, or its error.
type Outcome = Result<String, Fault>;

/// A valid request object.
struct Request {
    method: String,
    params: Box<RawValue>,
}

/// The state that the requests of a connection share.
#[derive(Clone)]
struct Connection {
    user: User,
    producers: Arc<Producers>,
    session: ConnectionSession,
}

impl Connection {
    /// Returns the connection with the user's current rights. Each request starts with this check.
    async fn again(&self) -> Result<Self, Failure> {
        Ok(Self { user: self.user.again().await?, ..self.clone() })
    }
}

/// The sending side of a query stream or a subscription.
struct StreamSender {
    outgoing: ActorRef<Message>,
    /// Passes the outcome of the request that has opened the stream to the task that responds to it.
    outcome: mpsc::Sender<Outcome>,
    /// Closes once the response has been sent. No message of the stream may precede it.
    responded: watch::Receiver<()>,
    number: u64,
    credit: Arc<Semaphore>,
}

impl StreamSender {
    async fn run(self, connection: Connection, Request { method, params }: Request) {
        let result = async {
            let connection = &connection.again().await?;
            match &*method {
                "query.stream" => stream_rows(connection, &self, &params).await,
                "subscribe.events" => {
                    records::subscribe(&connection.user, &self, parameters(&params)?).await
                }
                _ => {
                    records::subscribe_metrics(&connection.user, &self, parameters(&params)?).await
                }
            }
        };
        if let Err(fault) = result.await {
            self.outcome.send(Err(fault)).await.ok(); // It fails only if the connection has closed.
        }
    }

    /// Responds to the request, and grants the initial credit.
    async fn begin(&self, credit: Option<usize>, result: Value) {
        add_credit(&self.credit, credit.unwrap_or(PARTS_DEFAULT));
        self.outcome.send(Ok(result.to_string())).await.ok(); // It fails only if the connection has closed.
        self.responded.clone().changed().await.ok(); // The error is the signal.
    }

    /// Sends a notification once there is credit for it.
    async fn send(&self, method: &str, params: &str) {
        self.credit.acquire().await.expect("it is never closed").forget();
        let text = format!("{{\"jsonrpc\":\"2.0\",\"method\":\"{method}\",\"params\":{params}}}");
        send(&self.outgoing, text).await;
    }

    /// Sends `stream.end`, with the error if the stream has failed.
    async fn end(&self, fault: Option<Fault>) -> Result<(), Fault> {
        self.end_with(fault, BTreeSet::new()).await
    }

    async fn end_with(
        &self,
        fault: Option<Fault>,
        warnings: BTreeSet<String>,
    ) -> Result<(), Fault> {
        send(&self.outgoing, stream_end(self.number, fault, &warnings)).await;
        Ok(())
    }
}

/// Returns the notification `stream.end`.
fn stream_end(number: u64, fault: Option<Fault>, warnings: &BTreeSet<String>) -> String {
    let mut params = json!({ "streamId": number });
    if let Some(fault) = fault {
        params["error"] = fault.json();
    }
    if !warnings.is_empty() {
        params["warnings"] = json!(warnings);
    }
    json!({ "jsonrpc": "2.0", "method": "stream.end", "params": params }).to_string()
}

/// A JSON-RPC error object.
struct Fault {
    code: i32,
    message: String,
    data: Value,
}

impl Fault {
    fn new(code: i32, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), data: Value::Null }
    }

    /// Returns the error of a request whose actor has failed.
    fn of_exit(exit: &Exit) -> Self {
        match exit {
            Exit::Killed => Self::new(-32000, "the request was killed"),
            _ => Self::new(-32603, "the request failed with an internal error"),
        }
    }

    fn json(&self) -> Value {
        let mut error = json!({ "code": self.code, "message": self.message });
        if !self.data.is_null() {
            error["data"] = self.data.clone();
        }
        error
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        let is_unavailable = failure.status() == Status::Unavailable;
        let mut data = json!({ "retriable": is_unavailable });
        if let Some(code) = failure.sqlstate() {
            data["sqlstate"] = code.into();
        }
        if let Some(hint) = failure.advice() {
            data["hint"] = hint.into();
        }
        if let Some(place) = failure.place() {
            data["place"] = place.json();
        }
        let code = match failure.status() {
            _ if failure.needs_login() => -32001,
            _ if failure.is_refusal() => -32002,
            Status::Unavailable => -32019,
            _ => -32000,
        };
        Self { code, message: failure.message().to_owned(), data }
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
                        Some(Ok(Message::Text(text))) => self.dispatch(&text),
                        Some(Ok(Message::Binary(_))) => Some(rejection(-32600, "a request must be a text message")),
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
    fn dispatch(&mut self, text: &str) -> Option<String> {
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
        let (responded, stream_gate) = watch::channel(());
        let (mut responses, mut pending, mut pending_ids) = (Vec::new(), Vec::new(), Vec::new());
        for object in objects {
            let (id, request) = parse_request(object);
            let started = request.and_then(|request| {
                if text.len() > SQL_BYTES_MAX {
                    let text = format!("a message can have at most {} MiB", SQL_BYTES_MAX >> 20);
                    return Err(Fault::new(-32600, text));
                }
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
            let finished = stream::iter(pending).buffered(REQUESTS_MAX).filter_map(ready);
            responses.extend(finished.collect::<Vec<_>>().await);
            if let Some(text) = join(responses) {
                send(&outgoing, text).await;
            }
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
            _ if has_id && self.requests.len() >= REQUESTS_MAX => {
                let text = format!("{REQUESTS_MAX} requests are in progress: wait for a response");
                Err(Fault::new(-32019, text))
            }
            "query.stream" | "subscribe.events" | "subscribe.metrics" => {
                if self.streams.len() >= STREAMS_MAX {
                    let text =
                        format!("a connection can have {STREAMS_MAX} streams and subscriptions");
                    return Err(Fault::new(-32019, text));
                }
                Ok(Some(self.open_stream(request, responded)))
            }
            // The inner box delays the allocation of the large future until a request of a batch runs.
            _ => Ok(Some(async move { Box::pin(execute(&connection, request)).await }.boxed())),
        }
    }

    /// Starts the actor of a stream, and returns the future outcome of its request.
    fn open_stream(
        &mut self,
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
        let name = if request.method == "query.stream" { "stream" } else { "subscription" };
        let actor = Actor::current().spawn(name, sender.run(self.connection.clone(), request));
        let exit = actor.monitor();
        self.streams.insert(number, (credit, actor));
        self.stream_exits.push(Box::pin(async move {
            let exit = exit.await;
            if exit.is_failure() {
                responded.changed().await.ok(); // The error is the signal.
                let end = stream_end(number, Some(Fault::of_exit(&exit)), &BTreeSet::new());
                send(&outgoing, end).await;
            }
            number
        }));
        let cancelled = || Err(Fault::new(-32000, "the stream was cancelled"));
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

/// Adds credit to a stream. The cap leaves room for a grant that another task makes at the same time.
fn add_credit(available: &Semaphore, credit: usize) {
    let room = (Semaphore::MAX_PERMITS / 2).saturating_sub(available.available_permits());
    available.add_permits(credit.min(room));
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
            return (id, Ok(Request { method, params }));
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

/// Executes a request that has a single response.
async fn execute(connection: &Connection, Request { method, params }: Request) -> Outcome {
    let (connection, params) = (&connection.again().await?, &*params);
    let user = &connection.user;
    match &*method {
        "query.execute" | "query" => {
            let QueryParams { sql, args, .. } = parameters(params)?;
            whole_result(connection, sql, &args).await
        }
        "prql.execute" => {
            #[derive(Deserialize)]
            #[serde(deny_unknown_fields)]
            struct Pipeline {
                query: String,
                #[serde(default)]
                args: Vec<Box<RawValue>>,
            }
            let Pipeline { query, args } = parameters(params)?;
            whole_result(connection, prql::compile(&query)?, &args).await
        }
        "produce" => Ok(records::produce(connection, params).await?.to_string()),
        "produce.batch" => Ok(records::produce_batch(connection, params).await?.to_string()),
        "consume" => records::consume(user, params).await,
        "log.create" => Ok(records::create(user, params).await?.to_string()),
        "log.list" => Ok(overview::logs_json(user).await?.to_string()),
        "status" => Ok(overview::status_json(user).await?.to_string()),
        method => {
            let text = format!(
                "unknown method {method:?}; the methods are query.execute, query.stream, stream.ack, stream.cancel, prql.execute, \
                 produce, produce.batch, consume, subscribe.events, subscribe.metrics, unsubscribe.events, log.create, log.list and status"
            );
            Err(Fault::new(-32601, text))
        }
    }
}

/// The parameters of `query.execute` and `query.stream`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QueryParams {
    sql: String,
    #[serde(default)]
    args: Vec<Box<RawValue>>,
    credit: Option<usize>,
}

/// Runs a query and returns its result as one document.
async fn whole_result(connection: &Connection, sql: String, args: &[Box<RawValue>]) -> Outcome {
    let query = Query::with_json(sql, args, Some(&connection.session)).await?;
    let session = query.session.clone();
    let mut running = query.start(&connection.user, Output::Result(Format::Document)).await?;
    let mut text = Vec::new();
    while let Some(part) = running.next().await {
        text.extend_from_slice(&part?);
        if text.len() > ANSWER_BYTES_MAX {
            let megabytes = ANSWER_BYTES_MAX >> 20;
            let text = format!("the result is larger than {megabytes} MiB: use query.stream");
            return Err(Fault::new(-32012, text));
        }
    }
    let mut document = String::from_utf8(text).expect("a document is UTF-8");
    let warnings = session.take_warnings();
    if let Some(end) = document.rfind('}').filter(|_| !warnings.is_empty()) {
        document.insert_str(end, &format!(",\"warnings\":{}", json!(warnings)));
    }
    Ok(document)
}

/// Runs a query and sends its rows as objects in `stream.data` notifications.
async fn stream_rows(
    connection: &Connection,
    stream: &StreamSender,
    params: &RawValue,
) -> Result<(), Fault> {
    let QueryParams { sql, args, credit } = parameters(params)?;
    let query = Query::with_json(sql, &args, Some(&connection.session)).await?;
    let session = query.session.clone();
    let mut running = query.start(&connection.user, Output::Result(Format::Json)).await?;
    stream.begin(credit, json!({ "streamId": stream.number })).await;
    let (mut rest, mut fault) = (Vec::new(), None);
    while let Some(part) = running.next().await {
        match part {
            Ok(part) => rest.extend_from_slice(&part),
            Err(failure) => fault = Some(failure.into()),
        }
        let whole = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let rows = String::from_utf8_lossy(&rest[..whole]).trim_end().replace('\n', ",");
        rest.drain(..whole);
        if !rows.is_empty() {
            let params = format!("{{\"streamId\":{},\"rows\":[{rows}]}}", stream.number);
            stream.send("stream.data", &params).await;
        }
    }
    drop(running);
    stream.end_with(fault, session.take_warnings()).await
}
