//! Runs queries and transactions over JSON-RPC, with a WebSocket library and Arrow's stream reader.

use std::collections::BTreeMap;
use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use datafusion::arrow::array::{Array, AsArray as _, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Float64Type};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::ipc::reader::StreamReader;
use datafusion::arrow::util::display::array_value_to_string;
use serde_json::{Value, json};
use tungstenite::client::IntoClientRequest as _;
use tungstenite::{Message, WebSocket};

use crate::AdapterError;

/// The bytes of a binary message that precede its part of the Arrow stream.
const STREAM_ID_BYTES: usize = 8;

/// A connection that runs one request at a time.
struct Connection {
    socket: WebSocket<TcpStream>,
    /// The kind of error that a lost connection causes for the current request.
    lost: &'static str,
}

impl Connection {
    fn open(url: &str, authorization: &str) -> Option<Self> {
        let mut request = url.into_client_request().ok()?;
        request.headers_mut().insert("authorization", authorization.parse().ok()?);
        let stream = TcpStream::connect(request.uri().authority()?.as_str()).ok()?;
        Some(Self { socket: tungstenite::client(request, stream).ok()?.0, lost: "unavailable" })
    }

    fn call(&mut self, method: &str, params: &Value) -> Result<Value, AdapterError> {
        self.send(&json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params }))?;
        let mut response = self.receive(|_, _| Ok(()))?;
        check(&response).map(|()| response["result"].take())
    }

    /// Runs a statement, and returns its Arrow stream.
    fn query(&mut self, params: &Value) -> Result<Vec<u8>, AdapterError> {
        let credit =
            json!({ "streamId": self.call("query.arrow", params)?["streamId"], "credit": 1 });
        let mut arrow = Vec::new();
        let end = self.receive(|connection, bytes| {
            arrow.extend_from_slice(&bytes[STREAM_ID_BYTES..]);
            connection.send(&json!({ "jsonrpc": "2.0", "method": "stream.ack", "params": credit }))
        })?;
        check(&end["params"]).map(|()| arrow)
    }

    fn send(&mut self, message: &Value) -> Result<(), AdapterError> {
        self.socket.send(Message::text(message.to_string())).map_err(|it| error(self.lost, &it))
    }

    /// Returns the next text message, and passes the binary messages before it to `on_bytes`.
    fn receive(
        &mut self,
        mut on_bytes: impl FnMut(&mut Self, &[u8]) -> Result<(), AdapterError>,
    ) -> Result<Value, AdapterError> {
        loop {
            match self.socket.read().map_err(|it| error(self.lost, &it))? {
                Message::Text(text) => {
                    return serde_json::from_str(&text).map_err(|it| error(self.lost, &it));
                }
                Message::Binary(bytes) => on_bytes(self, &bytes)?,
                _ => {}
            }
        }
    }
}

/// A client of the query servers. Each statement or transaction has its own connection.
pub(crate) struct QueryClient {
    urls: Vec<String>,
    authorization: String,
    /// The connection and the id of each transaction.
    transactions: BTreeMap<String, (Connection, Value)>,
}

impl QueryClient {
    pub(crate) fn new(urls: Vec<String>, authorization: String) -> Self {
        Self { urls, authorization, transactions: BTreeMap::new() }
    }

    /// Executes an operation of the scenarios. Apart from a few members, its request has the parameters of the method.
    pub(crate) fn execute(&mut self, op: &str, mut params: Value) -> Result<Value, AdapterError> {
        let members = params.as_object_mut().expect("a request is an object");
        let [_, _, name, transaction, count_only] =
            ["op", "client", "name", "transaction", "countOnly"].map(|it| members.remove(it));
        let name = name.or(transaction).map(|name| name.to_string());
        let lost = if params["readOnly"] == true { "unavailable" } else { "unknownOutcome" };
        let arrow = match (op, name) {
            ("graphql", _) => return self.connect(lost)?.call("graphql.execute", &params),
            ("query", None) => self.connect(lost)?.query(&params)?,
            ("query", Some(name)) => {
                let (connection, id) = self.transactions.get_mut(&name).expect("it has begun");
                (connection.lost, params["transactionId"]) = ("conflict", id.clone());
                connection.query(&params)?
            }
            ("begin", Some(name)) => {
                let mut connection = self.connect("unavailable")?;
                let id = connection.call("transaction.begin", &params)?["transactionId"].take();
                self.transactions.insert(name, (connection, id));
                return Ok(Value::Null);
            }
            (_, name) => {
                let ended = name.and_then(|name| self.transactions.remove(&name));
                let (connection, id) = ended.expect("the operation ends a transaction");
                let method =
                    if op == "rollback" { "transaction.rollback" } else { "transaction.commit" };
                return Connection { lost, ..connection }
                    .call(method, &json!({ "transactionId": id }));
            }
        };
        let (columns, batches) = decode(&arrow).map_err(|it| error("failed", &it))?;
        Ok(match count_only {
            Some(_) => json!({ "count": batches.iter().map(RecordBatch::num_rows).sum::<usize>() }),
            None => {
                json!({ "columns": columns, "rows": batches.iter().flat_map(rows).collect::<Value>() })
            }
        })
    }

    fn connect(&self, lost: &'static str) -> Result<Connection, AdapterError> {
        let connection =
            self.urls.iter().find_map(|url| Connection::open(url, &self.authorization));
        let connection =
            connection.ok_or_else(|| error("unavailable", &"no query server responds"))?;
        Ok(Connection { lost, ..connection })
    }
}

fn error(kind: &str, cause: &impl ToString) -> AdapterError {
    AdapterError(json!({ "kind": kind, "message": cause.to_string() }))
}

/// Fails if a response or the end of a stream has an error.
fn check(message: &Value) -> Result<(), AdapterError> {
    let Some(Value::Object(error)) = message.get("error") else { return Ok(()) };
    let mut data = error["data"].clone();
    data["message"] = error["message"].clone();
    Err(AdapterError(data))
}

/// Returns the column names and the batches of an Arrow stream, which is empty if the statement has no result.
fn decode(arrow: &[u8]) -> Result<(Vec<String>, Vec<RecordBatch>), ArrowError> {
    if arrow.is_empty() {
        return Ok((Vec::new(), Vec::new()));
    }
    let reader = StreamReader::try_new(arrow, None)?;
    let columns = reader.schema().fields().iter().map(|field| field.name().clone()).collect();
    Ok((columns, reader.collect::<Result<_, _>>()?))
}

fn rows(batch: &RecordBatch) -> impl Iterator<Item = Value> {
    (0..batch.num_rows()).map(|row| batch.columns().iter().map(|it| cell(it, row)).collect())
}

fn cell(column: &dyn Array, row: usize) -> Value {
    match column.data_type() {
        _ if column.is_null(row) => Value::Null,
        DataType::Boolean => column.as_boolean().value(row).into(),
        DataType::Float64 => column.as_primitive::<Float64Type>().value(row).into(),
        DataType::Binary => STANDARD.encode(column.as_binary::<i32>().value(row)).into(),
        _ => array_value_to_string(column, row).expect("the scenarios select simple types").into(),
    }
}
