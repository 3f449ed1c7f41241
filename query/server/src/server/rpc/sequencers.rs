//! The JSON-RPC methods for ids and counters.

use pyralog_client::{CounterConfig, ErrorCode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::encoding::Digits;
use super::fault::Fault;
use crate::limits::IDS_MAX;
use crate::server::user::User;

/// The parameters of `ids.next`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct IdParams {
    count: Option<u32>,
}

/// `ids.next`: returns unique ids.
pub(super) async fn next_ids(user: &User, params: IdParams) -> Result<Value, Fault> {
    let count = params.count.unwrap_or(1);
    if !(1..=IDS_MAX).contains(&count) {
        return Err(Fault::invalid(format!("count must be from 1 to {IDS_MAX}")));
    }
    let ids = user.client().take_ids(count).await?;
    Ok(json!({ "ids": ids.iter().map(|id| Digits(id.get())).collect::<Vec<_>>() }))
}

/// The parameters of `counter.create`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CreateParams {
    counter: String,
}

/// `counter.create`: creates a counter. An existing one keeps its configuration.
pub(super) async fn create_counter(user: &User, params: CreateParams) -> Result<Value, Fault> {
    match user.client().create_counter(&params.counter, CounterConfig::default()).await {
        Err(error) if error.code() != Some(ErrorCode::CounterExists) => Err(error.into()),
        _ => Ok(json!(true)),
    }
}

/// The parameters of `counter.take`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TakeParams {
    counter: String,
    count: Option<u32>,
}

/// `counter.take`: allocates consecutive numbers.
pub(super) async fn take(user: &User, params: TakeParams) -> Result<Value, Fault> {
    let numbers = user.client().counter_take(&params.counter, params.count.unwrap_or(1)).await?;
    Ok(json!({ "first": Digits(numbers.start) }))
}
