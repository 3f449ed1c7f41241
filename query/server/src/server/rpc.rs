//! JSON-RPC 2.0 over a WebSocket, `GET /rpc`: queries and records over one connection, and answers that come in parts.
//!
//! The connection has one task, which reads requests and writes what the tasks of the requests have to say. An answer in parts has a
//! credit: so many parts may be on their way before its reader asks for more. What a connection has begun ends with it.

mod records;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::future::join_all;
use pyralog_http::ApiError;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::select;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::ask::{Question, Wanted, begin};
use super::overview;
use super::user::User;
use crate::limits::{ANSWER_BYTES_MAX, PARTS_DEFAULT, REQUESTS_MAX, SILENCE_MAX, SQL_BYTES_MAX};
use crate::output::Format;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::prql;
use records::Producers;

/// A request, as the specification has it.
#[derive(Debug, Deserialize)]
struct Call {
    jsonrpc: String,
    method: String,
    #[serde(default)]
    params: Box<RawValue>,
    /// Without one, the client wants no answer.
    id: Option<Value>,
}

/// What the requests of a connection share.
#[derive(Clone)]
struct Connection {
    user: User,
    producers: Arc<Producers>,
}

impl Connection {
    /// The same with the rights of now. Each request begins with this.
    async fn again(&self) -> Result<Self, Failure> {
        Ok(Self { user: self.user.again().await?, producers: Arc::clone(&self.producers) })
    }
}

/// An answer in parts.
struct Flow<'a> {
    says: &'a mpsc::Sender<Message>,
    id: &'a Value,
    number: u64,
    credit: &'a Semaphore,
}

impl Flow<'_> {
    /// Carries out the request that it answers.
    async fn run(&self, connection: &Connection, call: &Call) -> Result<(), Fault> {
        let user = &connection.again().await?.user;
        match &*call.method {
            "query.stream" => rows(user, self, &call.params).await,
            "subscribe.events" => records::subscribe(user, self, &call.params).await,
            _ => records::measure(user, self, &call.params).await,
        }
    }

    /// Answers that parts will come, so many before their reader asks for more.
    async fn begin(&self, credit: Option<usize>, result: Value) {
        self.credit.add_permits(credit.unwrap_or(PARTS_DEFAULT).min(Semaphore::MAX_PERMITS));
        let answer = json!({ "jsonrpc": "2.0", "id": self.id, "result": result });
        say(self.says, answer.to_string()).await;
    }

    /// Sends a part once there is credit for it.
    async fn send(&self, method: &str, params: &str) {
        self.credit.acquire().await.expect("it is never closed").forget();
        let text = format!("{{\"jsonrpc\":\"2.0\",\"method\":\"{method}\",\"params\":{params}}}");
        say(self.says, text).await;
    }

    /// Says that no more will come, and why if something went wrong.
    async fn end(&self, fault: Option<Fault>) -> Result<(), Fault> {
        let mut params = json!({ "streamId": self.number });
        if let Some(fault) = fault {
            params["error"] = fault.json();
        }
        let end = json!({ "jsonrpc": "2.0", "method": "stream.end", "params": params });
        say(self.says, end.to_string()).await;
        Ok(())
    }
}

/// Why a request has no result.
struct Fault {
    code: i32,
    message: String,
    data: Value,
}

impl Fault {
    fn new(code: i32, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), data: Value::Null }
    }

    fn json(&self) -> Value {
        let mut error = json!({ "code": self.code, "message": self.message });
        if !self.data.is_null() {
            error["data"] = self.data.clone();
        }
        error
    }

    /// The answer to a request with this id.
    fn answer(&self, id: &Value) -> String {
        json!({ "jsonrpc": "2.0", "id": id, "error": self.json() }).to_string()
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        let is_unavailable = failure.status() == Status::Unavailable;
        let mut data = json!({ "retriable": is_unavailable });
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

/// Takes a connection over for requests.
pub(super) async fn connect(
    user: User,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ApiError> {
    let upgrade = upgrade.map_err(|_| {
        let text = "this is the address of a WebSocket: ws://…/rpc";
        ApiError::new(StatusCode::UPGRADE_REQUIRED, "WebSocketExpected", text)
    })?;
    let place = Arc::clone(&user.shared.sockets).try_acquire_owned();
    let place =
        place.map_err(|_| ApiError::busy("there are as many WebSockets as there may be"))?;
    let upgrade = upgrade.protocols(["jsonrpc"]).max_message_size(SQL_BYTES_MAX);
    Ok(upgrade.on_upgrade(async |socket| {
        Peer::new(user).serve(socket).await;
        drop(place);
    }))
}

/// One connection.
struct Peer {
    connection: Connection,
    says: mpsc::Sender<Message>,
    hears: mpsc::Receiver<Message>,
    tasks: JoinSet<()>,
    /// Answers in parts that are under way, or were.
    flows: BTreeMap<u64, (Arc<Semaphore>, AbortHandle)>,
    flows_begun: u64,
}

impl Peer {
    fn new(user: User) -> Self {
        let (says, hears) = mpsc::channel(1);
        let (tasks, flows) = (JoinSet::new(), BTreeMap::new());
        let connection = Connection { user, producers: Arc::default() };
        Self { connection, says, hears, tasks, flows, flows_begun: 0 }
    }

    async fn serve(mut self, mut socket: WebSocket) {
        let mut is_silent = false;
        loop {
            let message = select! {
                message = socket.recv() => {
                    is_silent = false;
                    match message {
                        Some(Ok(Message::Text(text))) => self.take(&text),
                        Some(Ok(Message::Binary(_))) => {
                            Some(Fault::new(-32600, "requests are text").answer(&Value::Null))
                        }
                        Some(Ok(Message::Ping(_) | Message::Pong(_))) => None,
                        Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                    }.map(|answer| Message::Text(answer.into()))
                }
                message = self.hears.recv() => message,
                () = sleep(SILENCE_MAX) => {
                    if std::mem::replace(&mut is_silent, true) {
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

    /// Begins what a message asks for; the answer if it is known at once.
    fn take(&mut self, text: &str) -> Option<String> {
        while self.tasks.try_join_next().is_some() {}
        if self.tasks.len() >= REQUESTS_MAX {
            let text = "as many requests are under way as there may be: wait for an answer";
            return Some(Fault::new(-32019, text).answer(&Value::Null));
        }
        let calls: Vec<&RawValue> = match serde_json::from_str::<&RawValue>(text) {
            Ok(call) if call.get().starts_with('{') => return self.take_one(call.get()),
            Ok(calls) => serde_json::from_str(calls.get()).unwrap_or_default(),
            Err(error) => return Some(Fault::new(-32700, error.to_string()).answer(&Value::Null)),
        };
        if calls.is_empty() {
            let text = "expected a request, or a list of some";
            return Some(Fault::new(-32600, text).answer(&Value::Null));
        }
        let calls: Vec<_> = calls.into_iter().map(|call| read(call.get())).collect();
        let (connection, says) = (self.connection.clone(), self.says.clone());
        self.tasks.spawn(async move {
            let answers = calls.into_iter().map(async |call| match call {
                Ok(call) => answer(&connection, call).await,
                Err(refused) => Some(refused),
            });
            let answers: Vec<String> = join_all(answers).await.into_iter().flatten().collect();
            if !answers.is_empty() {
                say(&says, format!("[{}]", answers.join(","))).await;
            }
        });
        None
    }

    fn take_one(&mut self, call: &str) -> Option<String> {
        let call = match read(call) {
            Ok(call) => call,
            Err(refused) => return Some(refused),
        };
        match &*call.method {
            "query.stream" | "subscribe.events" | "subscribe.metrics" => self.begin_flow(call),
            "stream.ack" | "stream.cancel" | "unsubscribe.events" => {
                let done = self.steer(&call);
                return call.id.map(|id| match done {
                    Ok(()) => json!({ "jsonrpc": "2.0", "id": id, "result": true }).to_string(),
                    Err(fault) => fault.answer(&id),
                });
            }
            _ => {
                let (connection, says) = (self.connection.clone(), self.says.clone());
                self.tasks.spawn(async move {
                    if let Some(answer) = answer(&connection, call).await {
                        say(&says, answer).await;
                    }
                });
            }
        }
        None
    }

    /// Gives an answer in parts more credit, or ends it.
    fn steer(&mut self, call: &Call) -> Result<(), Fault> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields)]
        struct Steered {
            #[serde(alias = "subscriptionId")]
            stream_id: u64,
            #[serde(default)]
            credit: usize,
        }
        let Steered { stream_id, credit } = parameters(&call.params)?;
        let Some((parts, task)) = self.flows.get(&stream_id) else {
            return Err(Fault::new(-32010, format!("there is no stream {stream_id} any more")));
        };
        if call.method == "stream.ack" {
            let room = Semaphore::MAX_PERMITS - parts.available_permits();
            parts.add_permits(credit.min(room));
        } else {
            task.abort();
            self.flows.remove(&stream_id);
        }
        Ok(())
    }

    /// Begins what is answered in parts.
    fn begin_flow(&mut self, call: Call) {
        self.flows.retain(|_, (_, task)| !task.is_finished());
        self.flows_begun += 1;
        let (number, credit) = (self.flows_begun, Arc::new(Semaphore::new(0)));
        let (connection, says, parts) =
            (self.connection.clone(), self.says.clone(), Arc::clone(&credit));
        let task = self.tasks.spawn(async move {
            let id = call.id.clone().unwrap_or_default();
            let flow = Flow { says: &says, id: &id, number, credit: &parts };
            if let Err(fault) = flow.run(&connection, &call).await {
                say(&says, fault.answer(&id)).await;
            }
        });
        self.flows.insert(number, (credit, task));
    }
}

/// A request, or the answer to what is none.
fn read(text: &str) -> Result<Call, String> {
    let call: Call = serde_json::from_str(text).map_err(|error| {
        let call: Value = serde_json::from_str(text).unwrap_or_default();
        let id = call.get("id").cloned().unwrap_or_default();
        Fault::new(-32600, error.to_string()).answer(&id)
    })?;
    let has_id = |id: &Value| id.is_null() || id.is_string() || id.is_number();
    if call.jsonrpc == "2.0" && call.id.as_ref().is_none_or(has_id) {
        return Ok(call);
    }
    let text = "expected \"jsonrpc\":\"2.0\", and an id that is text or a number";
    Err(Fault::new(-32600, text).answer(&Value::Null))
}

/// What a request says beside its method.
fn parameters<T: DeserializeOwned>(params: &RawValue) -> Result<T, Fault> {
    serde_json::from_str(params.get()).map_err(|error| Fault::new(-32602, error.to_string()))
}

/// Sends a text to the client, unless its connection has ended.
async fn say(says: &mpsc::Sender<Message>, text: String) {
    says.send(Message::Text(text.into())).await.ok();
}

/// Carries a request out; `None` if the client wants no answer.
async fn answer(connection: &Connection, call: Call) -> Option<String> {
    let result = result(connection, &call).await;
    let id = call.id?;
    Some(match result {
        Ok(result) => format!("{{\"jsonrpc\":\"2.0\",\"id\":{id},\"result\":{result}}}"),
        Err(fault) => fault.answer(&id),
    })
}

/// The result of a request, as JSON.
async fn result(
    connection: &Connection,
    Call { method, params, .. }: &Call,
) -> Result<String, Fault> {
    let connection = &connection.again().await?;
    let user = &connection.user;
    match &**method {
        "query.execute" | "query" => whole(user, &question(params)?.0).await,
        "prql.execute" => {
            #[derive(Deserialize)]
            #[serde(deny_unknown_fields)]
            struct Pipeline {
                query: String,
                #[serde(default)]
                args: Vec<Value>,
            }
            let Pipeline { query, args } = parameters(params)?;
            whole(user, &Question::new(prql::compile(&query)?, args)).await
        }
        "produce" => Ok(records::produce(connection, params).await?.to_string()),
        "produce.batch" => Ok(records::produce_batch(connection, params).await?.to_string()),
        "consume" => records::consume(user, params).await,
        "log.create" => Ok(records::create(user, params).await?.to_string()),
        "log.list" => Ok(overview::logs_json(user).await?.to_string()),
        "status" => Ok(overview::status_json(user).await?.to_string()),
        "query.stream" | "stream.ack" | "stream.cancel" | "subscribe.events"
        | "subscribe.metrics" | "unsubscribe.events" => {
            Err(Fault::new(-32600, "a request about a stream stands alone, not in a list"))
        }
        method => {
            let text = format!(
                "there is no method {method:?}; there are query.execute, query.stream, stream.ack, stream.cancel, prql.execute, produce, \
                 produce.batch, consume, subscribe.events, subscribe.metrics, unsubscribe.events, log.create, log.list and status"
            );
            Err(Fault::new(-32601, text))
        }
    }
}

/// A query, and how many parts of its answer may come at first.
fn question(params: &RawValue) -> Result<(Question, Option<usize>), Fault> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Params {
        sql: String,
        #[serde(default)]
        args: Vec<Value>,
        credit: Option<usize>,
    }
    let Params { sql, args, credit } = parameters(params)?;
    Ok((Question::new(sql, args), credit))
}

/// The whole answer to a query.
async fn whole(user: &User, question: &Question) -> Result<String, Fault> {
    let (mut answered, _place) = begin(user, question, Wanted::Answer(Format::Document)).await?;
    let mut text = Vec::new();
    while let Some(part) = answered.recv().await {
        text.extend_from_slice(&part?);
        if text.len() > ANSWER_BYTES_MAX {
            let megabytes = ANSWER_BYTES_MAX >> 20;
            let text =
                format!("the answer has more than {megabytes} MiB: query.stream gives it in parts");
            return Err(Fault::new(-32012, text));
        }
    }
    Ok(String::from_utf8(text).expect("a document is UTF-8"))
}

/// Sends the answer to a query in parts: some rows each, which are objects.
async fn rows(user: &User, flow: &Flow<'_>, params: &RawValue) -> Result<(), Fault> {
    let (question, credit) = question(params)?;
    let (mut answered, _place) = begin(user, &question, Wanted::Answer(Format::Json)).await?;
    flow.begin(credit, json!({ "streamId": flow.number })).await;
    let (mut rest, mut fault) = (Vec::new(), None);
    while let Some(part) = answered.recv().await {
        match part {
            Ok(part) => rest.extend_from_slice(&part),
            Err(failure) => fault = Some(failure.into()),
        }
        let whole = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let rows = String::from_utf8_lossy(&rest[..whole]).trim_end().replace('\n', ",");
        rest.drain(..whole);
        if !rows.is_empty() {
            let params = format!("{{\"streamId\":{},\"rows\":[{rows}]}}", flow.number);
            flow.send("stream.data", &params).await;
        }
    }
    flow.end(fault).await
}
