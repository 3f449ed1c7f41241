//! The JSON-RPC method that issues receipts.

use pyralog_client::receipts::Document;
use serde::Deserialize;
use serde_json::{Value, json};

use super::encoding::Digits;
use super::fault::Fault;
use crate::server::user::User;

/// The parameters of `notarize`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NotarizeParams {
    log: Option<String>,
    blake3: String,
    length: Digits,
    name: Option<String>,
    note: Option<String>,
}

/// `notarize`: appends a commitment to some content, and returns its receipt.
pub(super) async fn notarize(user: &User, params: NotarizeParams) -> Result<Value, Fault> {
    let NotarizeParams { log, blake3, length, name, note } = params;
    let hash = blake3::Hash::from_hex(blake3);
    let hash = hash.map_err(|_| Fault::invalid("blake3 must be 64 hexadecimal digits"))?;
    let (name, note) = (name.unwrap_or_default(), note.unwrap_or_default());
    let document = Document { hash: hash.into(), length: length.0, name, note };
    let receipt = user.client().notarize(log.as_deref().unwrap_or("notary"), document);
    Ok(json!({ "receipt": Box::pin(receipt).await? }))
}
