//! The table of JSON-RPC methods.

use serde_json::Value;
use serde_json::value::RawValue;

use super::fault::Fault;
use super::stream::StreamSender;
use super::{
    Connection, Outcome, Request, groups, logs, parameters, queries, receipts, records, sequencers,
    transactions,
};
use crate::limits::{SEND_BYTES_MAX, SQL_BYTES_MAX};
use crate::server::overview;

/// Returns the name of the actor that runs a method's stream, or `None` if the method has a single response.
pub(super) fn stream_actor(Request { method, params, .. }: &Request) -> Option<&'static str> {
    match &**method {
        "query" | "query.execute"
            if parameters(params).is_ok_and(|it: queries::QueryParams| it.is_arrow()) =>
        {
            Some("stream")
        }
        "query.stream" | "query.arrow" => Some("stream"),
        "subscribe.events" | "subscribe.metrics" | "log.subscribe" => Some("subscription"),
        _ => None,
    }
}

/// Returns whether a method ends a transaction or a group member. The client cannot repeat it, so no limit may reject it.
pub(super) fn is_release(method: &str) -> bool {
    matches!(method, "transaction.commit" | "transaction.rollback" | "group.leave")
}

/// Checks that a request's method accepts a message of this size and kind.
pub(super) fn check_message(
    Request { method, binary, .. }: &Request,
    bytes: usize,
) -> Result<(), Fault> {
    let bytes_max = if method == "producer.send" { SEND_BYTES_MAX } else { SQL_BYTES_MAX };
    let problem = match (&**method, binary) {
        _ if bytes > bytes_max => format!("a message can have at most {} MiB", bytes_max >> 20),
        ("producer.send", _) | (_, None) => return Ok(()),
        ("log.subscribe" | "group.poll", Some(it)) if it.of_request.is_empty() => return Ok(()),
        ("log.subscribe" | "group.poll", _) => format!("{method} takes no bytes after its text"),
        _ => format!("{method} must be a text message"),
    };
    Err(Fault::new(-32600, problem))
}

/// Runs a stream. An error is the response to its request.
pub(super) async fn stream(
    connection: &Connection,
    sender: &StreamSender,
    Request { method, params, binary }: Request,
) -> Result<(), Fault> {
    let connection = &connection.again().await?;
    let user = &connection.user;
    match &*method {
        "query" | "query.execute" | "query.stream" => {
            queries::stream_rows(connection, sender, parameters(&params)?).await
        }
        "query.arrow" => queries::stream_arrow(connection, sender, parameters(&params)?).await,
        "log.subscribe" => {
            let params = parameters(&params)?;
            logs::subscribe(user, sender, params, binary.is_some()).await.map_err(Fault::idempotent)
        }
        "subscribe.events" => {
            records::subscribe(user, sender, parameters(&params)?).await.map_err(Fault::idempotent)
        }
        _ => records::subscribe_metrics(user, sender, parameters(&params)?).await,
    }
}

/// Executes a request that has a single response.
pub(super) async fn execute(
    of: &Connection,
    Request { method, params, binary }: Request,
) -> Outcome {
    let (method, params) = (&*method, &*params);
    if method == "ping" {
        // It must respond even while the log server cannot confirm the user's rights.
        return Ok("true".to_owned());
    }
    if is_release(method) {
        // These check the user's rights themselves, after they have released their resource.
        match method {
            "transaction.commit" => transactions::commit(of, parameters(params)?).await?,
            "transaction.rollback" => transactions::rollback(of, parameters(params)?).await,
            _ => groups::leave(of, parameters(params)?).await.map_err(Fault::idempotent)?,
        }
        return Ok("true".to_owned());
    }
    let of = &of.again().await?;
    let result = match method {
        "query.execute" | "query" => return queries::execute(of, parameters(params)?).await,
        "prql.execute" => return queries::execute_prql(of, parameters(params)?).await,
        "graphql.execute" => return queries::execute_graphql(&of.user, params).await,
        "consume" => return records::consume(&of.user, params).await.map_err(Fault::idempotent),
        "group.poll" => return groups::poll(of, parameters(params)?, binary).await,
        "produce" => records::produce(of, params).await,
        "produce.batch" => records::produce_batch(of, params).await,
        "producer.send" => logs::send(&of.user, parameters(params)?, binary).await,
        "log.create" => records::create(&of.user, params).await,
        "counter.take" => sequencers::take(&of.user, parameters(params)?).await,
        _ => Box::pin(execute_idempotent(of, method, params)).await.map_err(Fault::idempotent),
    };
    Ok(result?.to_string())
}

/// Executes a request that is safe to repeat after any outcome.
async fn execute_idempotent(
    of: &Connection,
    method: &str,
    params: &RawValue,
) -> Result<Value, Fault> {
    let user = &of.user;
    match method {
        "status" => Ok(overview::status_json(user).await?),
        "log.list" => Ok(overview::logs_json(user).await?),
        "log.describe" => logs::describe(user, parameters(params)?).await,
        "group.join" => groups::join(of, parameters(params)?).await,
        "group.commit" => groups::commit(of, parameters(params)?).await,
        "group.seek" => groups::seek(of, parameters(params)?).await,
        "transaction.begin" => transactions::begin(of, parameters(params)?).await,
        "ids.next" => sequencers::next_ids(user, parameters(params)?).await,
        "counter.create" => sequencers::create_counter(user, parameters(params)?).await,
        "notarize" => receipts::notarize(user, parameters(params)?).await,
        _ => {
            let text =
                format!("unknown method {method:?}; docs/reference/json-rpc.md lists the methods");
            Err(Fault::new(-32601, text))
        }
    }
}
