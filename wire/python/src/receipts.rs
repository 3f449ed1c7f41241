//! Verifies receipts without a server.

use pyo3::prelude::*;
use pyralog_client::PublicKey;
use pyralog_client::receipts::{self, Document, VerifiedReceipt};

use crate::error::{unverified, usage};

/// Returns the name, note, partition, offset and checkpoint time that a receipt proves.
#[pyfunction]
pub(crate) fn verify_receipt(
    py: Python<'_>,
    receipt: &str,
    content: &[u8],
    key: &str,
) -> PyResult<(String, String, u32, u64, i64)> {
    let key = PublicKey::parse(key).map_err(|error| usage(py, &error.to_string()))?;
    let document = py.detach(|| Document::read(content))?;
    let VerifiedReceipt { document, partition, offset, time, .. } =
        receipts::verify(receipt, &document, key)
            .map_err(|error| unverified(py, &format!("the receipt is invalid: {error}")))?;
    Ok((document.name, document.note, partition.get(), offset.get(), time.get()))
}
