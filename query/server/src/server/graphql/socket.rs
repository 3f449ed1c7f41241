//! The protocol `graphql-transport-ws`, as specified at <https://github.com/enisdenjo/graphql-ws/blob/master/PROTOCOL.md>.
//!
//! One actor reads the client's messages and writes those of its children, which are the operations. A subscription has started
//! before the next message is read, so the `pong` for a following `ping` confirms it.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts as _;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade};
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, SplitSink, SplitStream};
use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _};
use pyralog_actors::Actor;
use pyralog_engine::bridge::internal_error;
use pyralog_engine::failure::Failure;
use pyralog_graphql::limits::OPERATIONS_MAX;
use pyralog_graphql::{Error, OperationKind, Parameters, Request, Schema};
use pyralog_http::ApiError;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::feed::{Subscriber, unavailable_field};
use crate::graphql::error;
use crate::limits::{
    GRAPHQL_INIT_TIME_MAX, GRAPHQL_LINGER, GRAPHQL_MESSAGES_MAX, GRAPHQL_TURNS, RIGHTS_PAUSE,
    SILENCE_MAX, SQL_BYTES_MAX, WEBSOCKET_READ_BYTES,
};
use crate::server::user::User;
use crate::server::{HttpError, Shared};

const PROTOCOL: &str = "graphql-transport-ws";

/// The code and the reason with which the server closes a socket.
type Close = (u16, &'static str);

const NORMAL: Close = (1000, "");
const INVALID_MESSAGE: Close = (4400, "Invalid message");
const FORBIDDEN: Close = (4403, "Forbidden");

/// The end of an operation: `complete`, or the JSON list of its errors.
type Outcome = Result<(), String>;

/// Tests whether a schema still has the field of a subscription.
type Availability = Box<dyn Fn(&Schema) -> bool + Send + Sync>;

/// The current schema, and the id of the newest operation that started before it was loaded.
type LoadedSchema = (Result<Arc<Schema>, Failure>, u64);

/// A message of the client.
#[derive(Deserialize)]
struct Incoming {
    #[serde(rename = "type")]
    kind: String,
    id: Option<String>,
    payload: Option<Box<RawValue>>,
}

/// A message for the client.
enum Outgoing {
    /// A result of an operation. It may wait for further ones.
    Next(String),
    Control(Message),
}

/// The sender of the results of one operation.
pub(super) struct Responder {
    /// The id of the operation as a JSON string.
    id: String,
    outgoing: mpsc::Sender<Outgoing>,
    /// Limits the subscriptions of the socket that read old records at once.
    pub(super) catch_ups: Arc<Semaphore>,
}

/// A socket whose client has logged in.
struct Dispatcher {
    user: User,
    database: Option<String>,
    /// Whether the client has asked for a connection that changes nothing, as the console does.
    is_read_only: bool,
    listener: Actor,
    outgoing: mpsc::Sender<Outgoing>,
    queries: Arc<Semaphore>,
    catch_ups: Arc<Semaphore>,
    operations: BTreeMap<String, (Actor, Option<Availability>)>,
    /// The id, the actor's id and the outcome of each operation that has not been reported.
    outcomes: FuturesUnordered<BoxFuture<'static, (String, u64, Outcome)>>,
    /// At most one load of the schema. It can wait for the log server, while the client needs its pongs.
    loads: FuturesUnordered<BoxFuture<'static, LoadedSchema>>,
}

/// Upgrades an HTTP connection. The client logs in later, because a browser cannot set the headers of a WebSocket.
pub(super) async fn connect(
    shared: Arc<Shared>,
    mut head: Parts,
    database: Option<String>,
) -> Result<Response, HttpError> {
    shared.access.check(&head.headers)?;
    let upgrade = WebSocketUpgrade::from_request_parts(&mut head, &()).await;
    let upgrade = upgrade.map_err(|error| ApiError::invalid(error.body_text()))?;
    let permit = Arc::clone(&shared.sockets).try_acquire_owned();
    let permit = permit.map_err(|_| ApiError::busy("there are too many WebSocket connections"))?;
    // The actor of the HTTP connection ends with the upgrade.
    let listener = Actor::current().parent().expect("a connection has a listener").clone();
    let upgrade = upgrade.protocols([PROTOCOL]).max_message_size(SQL_BYTES_MAX);
    let upgrade = upgrade.read_buffer_size(WEBSOCKET_READ_BYTES);
    Ok(upgrade.on_upgrade(async move |socket: WebSocket| {
        listener.clone().spawn("websocket", async move {
            let is_agreed = socket.protocol().is_some();
            let ((sink, mut stream), (outgoing, queued)) =
                (socket.split(), mpsc::channel(GRAPHQL_MESSAGES_MAX));
            let read = async {
                let (code, reason) =
                    match timeout(GRAPHQL_INIT_TIME_MAX, initialization(&mut stream, &outgoing))
                        .await
                    {
                        _ if !is_agreed => (4406, "Subprotocol not acceptable"),
                        Err(_) => (4408, "Connection initialisation timeout"),
                        Ok(Err(close)) => close,
                        Ok(Ok(payload)) => match log_in(&shared, head, &payload).await {
                            Ok(user) => {
                                Dispatcher::new(
                                    user,
                                    database,
                                    &payload,
                                    listener,
                                    outgoing.clone(),
                                )
                                .serve(&mut stream)
                                .await
                            }
                            Err(close) => close,
                        },
                    };
                let close = Message::Close(Some(CloseFrame { code, reason: reason.into() }));
                outgoing.send(Outgoing::Control(close)).await.ok(); // The writer may have ended.
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = Box::pin(read) => {}
                () = write(sink, queued) => {}
            }
            drop(permit);
        });
    }))
}

/// Writes messages until the last one, or until the client stops reading.
///
/// A change wakes the subscriptions of a socket one at a time, so each event would have a system call of its own. The results that
/// follow a flush within [`GRAPHQL_LINGER`] therefore share the next one.
async fn write(mut sink: SplitSink<WebSocket, Message>, mut queued: mpsc::Receiver<Outgoing>) {
    let (mut linger, mut has_unflushed) = (pin!(sleep(Duration::ZERO)), false);
    loop {
        let (message, may_wait) = tokio::select! {
            outgoing = queued.recv() => match outgoing {
                Some(Outgoing::Next(text)) => (Some(Message::Text(text.into())), Instant::now() < linger.deadline()),
                Some(Outgoing::Control(message)) => (Some(message), false),
                None => return,
            },
            () = &mut linger, if has_unflushed => (None, false),
        };
        let is_last = matches!(message, Some(Message::Close(_)));
        has_unflushed = !is_last && (may_wait || message.is_some() && !queued.is_empty());
        let written = async {
            if let Some(message) = message {
                sink.feed(message).await?;
            }
            if has_unflushed { Ok(()) } else { sink.flush().await }
        };
        if !matches!(timeout(SILENCE_MAX, written).await, Ok(Ok(()))) || is_last {
            // This replies to the client's close frame, after which no message can be written.
            timeout(RIGHTS_PAUSE, sink.close()).await.ok();
            return;
        }
        if !has_unflushed {
            linger.as_mut().reset(Instant::now() + GRAPHQL_LINGER);
        }
    }
}

/// Decodes a frame. Returns `None` for one that only shows that the client is alive.
fn decode(frame: Option<Result<Message, axum::Error>>) -> Result<Option<Incoming>, Close> {
    match frame {
        Some(Ok(Message::Text(text))) => {
            serde_json::from_str(&text).map(Some).map_err(|_| INVALID_MESSAGE)
        }
        Some(Ok(Message::Ping(_) | Message::Pong(_))) => Ok(None),
        Some(Ok(Message::Binary(_)) | Err(_)) => Err(INVALID_MESSAGE),
        Some(Ok(Message::Close(_))) | None => Err(NORMAL),
    }
}

/// Waits for `connection_init`, and returns its payload.
async fn initialization(
    stream: &mut SplitStream<WebSocket>,
    outgoing: &mpsc::Sender<Outgoing>,
) -> Result<Value, Close> {
    loop {
        let Some(Incoming { kind, payload, .. }) = decode(stream.next().await)? else { continue };
        match &*kind {
            "connection_init" => {
                return serde_json::from_str(payload.as_ref().map_or("null", |it| it.get()))
                    .map_err(|_| INVALID_MESSAGE);
            }
            "ping" => send(outgoing, r#"{"type":"pong"}"#.to_owned()).await,
            "pong" => {}
            "subscribe" | "complete" => return Err((4401, "Unauthorized")),
            _ => return Err(INVALID_MESSAGE),
        }
    }
}

/// Logs in with the member `authorization` of the payload, or else with the header of that name.
async fn log_in(shared: &Arc<Shared>, mut head: Parts, payload: &Value) -> Result<User, Close> {
    if let Some(value) = payload["authorization"].as_str().or(payload["Authorization"].as_str()) {
        head.headers
            .insert(header::AUTHORIZATION, HeaderValue::from_str(value).map_err(|_| FORBIDDEN)?);
    }
    User::of(shared, &head)
        .await
        .map_err(|it| if it.is_refusal() { FORBIDDEN } else { (1013, "Try again later") })
}

/// Sends a text message, unless the socket has closed.
async fn send(outgoing: &mpsc::Sender<Outgoing>, text: String) {
    outgoing.send(Outgoing::Control(Message::Text(text.into()))).await.ok();
}

impl Responder {
    pub(super) async fn next(&self, response: &str) {
        let text = format!(r#"{{"id":{},"type":"next","payload":{response}}}"#, self.id);
        self.outgoing.send(Outgoing::Next(text)).await.ok(); // The writer may have ended.
    }
}

impl Dispatcher {
    fn new(
        user: User,
        database: Option<String>,
        payload: &Value,
        listener: Actor,
        outgoing: mpsc::Sender<Outgoing>,
    ) -> Self {
        let is_read_only = payload["readOnly"].as_bool() == Some(true);
        let [queries, catch_ups] = [(); 2].map(|()| Arc::new(Semaphore::new(GRAPHQL_TURNS)));
        let (operations, outcomes, loads) = Default::default();
        Self {
            user,
            database,
            is_read_only,
            listener,
            outgoing,
            queries,
            catch_ups,
            operations,
            outcomes,
            loads,
        }
    }

    async fn serve(mut self, stream: &mut SplitStream<WebSocket>) -> Close {
        Actor::current().set_owner(&self.user.rights.account);
        send(&self.outgoing, r#"{"type":"connection_ack"}"#.to_owned()).await;
        let (mut checks, mut heard, mut is_ping_pending) =
            (interval(RIGHTS_PAUSE), Instant::now(), false);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let result = tokio::select! {
                frame = stream.next() => {
                    (heard, is_ping_pending) = (Instant::now(), false);
                    match decode(frame) {
                        Ok(Some(message)) => self.dispatch(message).await,
                        other => other.map(drop),
                    }
                }
                Some((id, actor, outcome)) = self.outcomes.next() => {
                    // The client may have completed the operation, and used its id again.
                    if self.operations.get(&id).is_some_and(|it| it.0.id() == actor) {
                        self.end(&id, outcome).await;
                    }
                    Ok(())
                }
                _ = checks.tick() => {
                    if heard.elapsed() > SILENCE_MAX {
                        if std::mem::replace(&mut is_ping_pending, true) {
                            return (1001, "No response to a ping");
                        }
                        let ping = Outgoing::Control(Message::Ping(Vec::new().into()));
                        self.outgoing.send(ping).await.ok(); // The writer may have ended.
                        heard = Instant::now();
                    }
                    self.begin_check();
                    Ok(())
                }
                Some(loaded) = self.loads.next() => self.check_subscriptions(loaded).await,
            };
            if let Err(close) = result {
                self.operations.values().for_each(|it| it.0.cancel());
                return close;
            }
        }
    }

    async fn dispatch(&mut self, Incoming { kind, id, payload }: Incoming) -> Result<(), Close> {
        match (&*kind, id, payload) {
            ("connection_init", ..) => return Err((4429, "Too many initialisation requests")),
            ("ping", ..) => send(&self.outgoing, r#"{"type":"pong"}"#.to_owned()).await,
            ("pong", ..) => {}
            ("complete", Some(id), _) => {
                self.operations.remove(&id).iter().for_each(|it| it.0.cancel());
            }
            ("subscribe", Some(id), _) if self.operations.contains_key(&id) => {
                return Err((4409, "Subscriber already exists"));
            }
            ("subscribe", Some(id), Some(payload)) => {
                let parameters =
                    serde_json::from_str(payload.get()).map_err(|_| INVALID_MESSAGE)?;
                if let Err(response) = Box::pin(self.start(&id, parameters)).await {
                    self.end(&id, Err(json!(response.errors).to_string())).await;
                }
            }
            _ => return Err(INVALID_MESSAGE),
        }
        Ok(())
    }

    async fn start(
        &mut self,
        id: &str,
        parameters: Parameters,
    ) -> Result<(), pyralog_graphql::Response> {
        if self.operations.len() == OPERATIONS_MAX {
            return Err(Error::new(
                "LimitExceeded",
                format!("a connection can have {OPERATIONS_MAX} operations"),
            )
            .into());
        }
        let (request, user) =
            (Request::parse(parameters)?, self.user.again().await.map_err(|it| error(&it))?);
        if self.is_read_only && request.kind == OperationKind::Mutation {
            let failure = Failure::usage("a read-only connection cannot run a mutation")
                .hint("`pyralog sql --graphql` runs mutations")
                .with_sqlstate("25006");
            return Err(error(&failure).into());
        }
        let (outgoing, catch_ups) = (self.outgoing.clone(), Arc::clone(&self.catch_ups));
        let responder = Responder { id: json!(id).to_string(), outgoing, catch_ups };
        let (name, availability, body) = if request.kind == OperationKind::Subscription {
            let schema =
                load_schema(&user, self.database.as_deref()).await.map_err(|it| error(&it))?;
            let subscription = request.validate(&schema)?.subscription()?;
            let availability: Availability = Box::new(subscription.availability());
            let subscriber =
                Subscriber::start(user, self.database.clone(), subscription, self.listener.clone())
                    .await?;
            let body = async move {
                subscriber.run(&responder).await.map_err(|it| json!([it]).to_string())
            };
            ("subscription", Some(availability), body.boxed())
        } else {
            let (queries, database) = (Arc::clone(&self.queries), self.database.clone());
            let body = async move {
                let _turn = queries.acquire().await;
                let json = async {
                    super::run(&user.again().await?, super::Call { request, database }).await
                };
                let json = Box::pin(json).await.map_err(|it| errors(&it))?;
                if !super::has_data(&json) {
                    return Err(serde_json::from_str::<Value>(&json).unwrap_or_default()["errors"]
                        .to_string());
                }
                responder.next(&json).await;
                Ok(())
            };
            ("request", None, body.boxed())
        };
        let (sender, outcome) = oneshot::channel();
        let actor = Actor::current().spawn(name, async move { drop(sender.send(body.await)) });
        let (key, number) = (id.to_owned(), actor.id());
        let outcome = outcome
            .map(move |it| (key, number, it.unwrap_or_else(|_| Err(errors(&internal_error())))));
        self.outcomes.push(outcome.boxed());
        self.operations.insert(id.to_owned(), (actor, availability));
        Ok(())
    }

    /// Sends the last message of an operation. Its id is free before the client learns that.
    async fn end(&mut self, id: &str, outcome: Outcome) {
        if let Some((actor, _)) = self.operations.remove(id) {
            actor.cancel();
            actor.monitor().await;
        }
        let text = match outcome {
            Ok(()) => json!({ "id": id, "type": "complete" }).to_string(),
            Err(errors) => format!(r#"{{"id":{},"type":"error","payload":{errors}}}"#, json!(id)),
        };
        send(&self.outgoing, text).await;
    }

    fn begin_check(&mut self) {
        let subscriptions = self.operations.values().filter(|it| it.1.is_some());
        let newest = subscriptions.map(|it| it.0.id()).max();
        let Some(newest) = newest.filter(|_| self.loads.is_empty()) else { return };
        let (user, database) = (self.user.clone(), self.database.clone());
        let schema = async move { load_schema(&user.again().await?, database.as_deref()).await };
        let schema = self.user.shared.logins.spawn_check(schema);
        self.loads.push(schema.map(move |it| (it, newest)).boxed());
    }

    /// Ends the subscriptions whose fields have left the schema, as after a `REVOKE`.
    async fn check_subscriptions(&mut self, (schema, newest): LoadedSchema) -> Result<(), Close> {
        let schema = match schema {
            Err(failure) if failure.is_refusal() => return Err(FORBIDDEN),
            Err(failure) if failure.sqlstate() != Some("3D000") => return Ok(()), // The log server may be back soon.
            schema => schema.ok(),
        };
        let is_gone = |test: &Availability| !schema.as_ref().is_some_and(|it| test(it));
        let gone = self
            .operations
            .iter()
            .filter(|(_, it)| it.0.id() <= newest && it.1.as_ref().is_some_and(is_gone));
        for id in gone.map(|it| it.0.clone()).collect::<Vec<_>>() {
            self.end(&id, Err(json!([unavailable_field()]).to_string())).await;
        }
        Ok(())
    }
}

pub(super) async fn load_schema(
    user: &User,
    database: Option<&str>,
) -> Result<Arc<Schema>, Failure> {
    let connection = super::connection(&user.shared, database.map(str::to_owned));
    user.shared.graphql.schemas.load(&connection, user.client(), &user.rights).await
}

fn errors(failure: &Failure) -> String {
    json!([error(failure)]).to_string()
}
