//! The body of an append request: its format and encoding, and its conversion to one record per line.
//!
//! Uncompressed lines are appended while they arrive. Every other body is received completely and then
//! converted. A truncated array or a wrong checksum is therefore detected before any record is appended.

mod documents;
mod encoding;
mod fluent;
#[cfg(test)]
mod tests;

use axum::body::{Body, BodyDataStream, Bytes};
use axum::http::{HeaderMap, StatusCode, header};
use futures_util::StreamExt;
use pyralog_formats::limits::RECORD_BYTES_MAX;
use pyralog_wire::{ErrorCode, ErrorReply};
use tokio::time::{Instant, timeout, timeout_at};

use crate::access::check_simple_request;
use crate::api_error::ApiError;
use crate::capacity::{BodyBuffer, RequestSlot};
use crate::limits::{
    APPEND_LINGER, BODY_BYTES_MAX, BODY_RECEIVE_MAX, CONVERTED_BYTES_MAX, IDLE_MAX,
    REFUSED_BODY_MAX,
};
pub(crate) use encoding::ContentEncoding;

/// The format of a body, as declared by its `Content-Type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyFormat {
    /// One JSON document per line.
    JsonLines,
    /// One JSON array of records, or a sequence of JSON documents.
    Json,
    /// One record per line, with any content.
    Text,
    /// JSON objects or text. libcurl declares a form if its caller, such as syslog-ng, sets no content type.
    Undeclared,
    /// The `MessagePack` events of Fluent Bit.
    FluentEvents,
}

/// A request body that is being received.
pub(crate) struct RequestBody {
    stream: BodyDataStream,
    /// Whether the client sends nothing until the first read triggers `100 Continue`.
    awaits_continue: bool,
    /// The time by which the body must have arrived, unless it is appended while it arrives.
    deadline: Instant,
}

impl BodyFormat {
    /// Returns the declared format. Fails if it is unsupported, or if a web page may have sent the request.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, ApiError> {
        match &*media_type(headers) {
            "application/x-ndjson" | "application/ndjson" | "application/jsonl" => {
                Ok(Self::JsonLines)
            }
            "application/json" => Ok(Self::Json),
            "application/msgpack" => Ok(Self::FluentEvents),
            "text/plain" => check_simple_request(headers).map(|()| Self::Text),
            "application/x-www-form-urlencoded" => {
                check_simple_request(headers).map(|()| Self::Undeclared)
            }
            other => Err(unsupported_media_type(
                other,
                "application/x-ndjson, application/json or text/plain",
            )),
        }
    }

    /// Converts a complete, decompressed body to one record per line.
    pub(crate) fn convert(self, body: Vec<u8>) -> Result<Vec<u8>, ApiError> {
        match self {
            Self::JsonLines | Self::Text => Ok(body),
            Self::Json => documents::json_to_lines(body),
            Self::Undeclared => Ok(documents::objects_to_lines(&body).unwrap_or(body)),
            Self::FluentEvents => fluent::events_to_lines(&body),
        }
    }
}

impl RequestBody {
    pub(crate) fn new(headers: &HeaderMap, body: Body) -> Self {
        let awaits_continue = headers.contains_key(header::EXPECT);
        Self {
            stream: body.into_data_stream(),
            awaits_continue,
            deadline: Instant::now() + BODY_RECEIVE_MAX,
        }
    }

    /// Returns the next chunk, or `None` at the end of the body. Cancelling the future loses no data.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        self.awaits_continue = false;
        let piece = timeout(IDLE_MAX, self.stream.next()).await;
        piece
            .map_err(|_elapsed| ApiError::body_timeout(IDLE_MAX))?
            .transpose()
            .map_err(|error| ApiError::invalid(format!("failed to read the request body: {error}")))
    }

    /// Returns the next chunk like [`Self::next`], but lets another request use `slot` if the client stalls.
    pub(crate) async fn next_or_pause(
        &mut self,
        slot: &mut RequestSlot<'_>,
    ) -> Result<Option<Bytes>, ApiError> {
        if let Ok(piece) = timeout(APPEND_LINGER, self.next()).await {
            return piece;
        }
        slot.try_pause(0);
        let piece = self.next().await;
        slot.resume().await;
        piece
    }

    /// Returns the next chunk like [`Self::next_or_pause`], but fails after the deadline of a buffered body.
    async fn next_before_deadline(
        &mut self,
        slot: &mut RequestSlot<'_>,
    ) -> Result<Option<Bytes>, ApiError> {
        let piece = timeout_at(self.deadline, self.next_or_pause(slot)).await;
        piece.map_err(|_elapsed| ApiError::body_timeout(BODY_RECEIVE_MAX))?
    }

    /// Returns whether the body has one record per line, so that it can be appended while it arrives. Reads as much of
    /// the body into `buffer` as the decision requires.
    pub(crate) async fn is_line_delimited(
        &mut self,
        format: BodyFormat,
        buffer: &mut BodyBuffer,
        slot: &mut RequestSlot<'_>,
    ) -> Result<bool, ApiError> {
        let mut detector = documents::LineModeDetector::default();
        while format == BodyFormat::Json
            && buffer.bytes().len() <= RECORD_BYTES_MAX
            && let Some(piece) = self.next_before_deadline(slot).await?
        {
            buffer.extend(&piece)?;
            if let Some(is_line_delimited) = detector.is_line_delimited(buffer.bytes()) {
                return Ok(is_line_delimited);
            }
        }
        Ok(matches!(format, BodyFormat::JsonLines | BodyFormat::Text))
    }

    /// Reads the rest of the body into `buffer`.
    pub(crate) async fn read_to_end(
        &mut self,
        buffer: &mut BodyBuffer,
        slot: &mut RequestSlot<'_>,
    ) -> Result<(), ApiError> {
        while let Some(piece) = self.next_before_deadline(slot).await? {
            if buffer.bytes().len() + piece.len() > BODY_BYTES_MAX {
                return Err(too_large("the body exceeds", BODY_BYTES_MAX));
            }
            buffer.extend(&piece)?;
        }
        Ok(())
    }

    /// Reads and discards the rest of the body of a rejected request. Otherwise a client that is still sending would
    /// lose the response when the connection closes.
    pub(crate) async fn discard(mut self) {
        if !self.awaits_continue {
            let rest = async { while let Some(Ok(_)) = self.stream.next().await {} };
            // On a timeout, the connection is closed with the body unread.
            timeout(REFUSED_BODY_MAX, rest).await.ok();
        }
    }
}

/// Returns the `Content-Type` in lowercase and without parameters.
pub(crate) fn media_type(headers: &HeaderMap) -> String {
    let value = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    value.unwrap_or_default().split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

pub(crate) fn unsupported_media_type(found: &str, expected: &str) -> ApiError {
    let text = format!("unsupported content type {found:?}: set Content-Type to {expected}");
    ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedMediaType", text)
}

/// Fails if the lines that were converted from a body exceed [`CONVERTED_BYTES_MAX`].
pub(crate) fn check_converted_size(lines: &[u8]) -> Result<(), ApiError> {
    if lines.len() > CONVERTED_BYTES_MAX {
        return Err(too_large("the records of the body exceed", CONVERTED_BYTES_MAX));
    }
    Ok(())
}

fn too_large(problem: &str, bytes_max: usize) -> ApiError {
    let text = format!("{problem} {} MiB: send smaller batches", bytes_max >> 20);
    ErrorReply::new(ErrorCode::BatchTooLarge, text).into()
}
