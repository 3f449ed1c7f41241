//! The encoding of cursors, which is JSON in Base64. A cursor only selects rows, so it needs no signature.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;

use crate::response::{Error, Result};

/// Returns a cursor as a JSON string.
pub(crate) fn encode(json: &[u8]) -> String {
    format!("\"{}\"", URL_SAFE_NO_PAD.encode(json))
}

pub(crate) fn decode<T: DeserializeOwned>(cursor: &str) -> Result<T> {
    let json = URL_SAFE_NO_PAD.decode(cursor).map_err(|_| invalid())?;
    serde_json::from_slice(&json).map_err(|_| invalid())
}

pub(crate) fn invalid() -> Error {
    Error::input("the cursor is invalid, or belongs to another field or order")
}
