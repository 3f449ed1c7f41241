//! Converts OpenTelemetry export requests (OTLP, in Protobuf or JSON) to flat JSON records that SQL reads as columns.
//!
//! Each log record, span or metric data point becomes one line, which also repeats its resource and its
//! instrumentation scope. [`schema`] lists the fields, [`message`] reads them from either encoding, and [`columns`]
//! writes them. Both encodings of a request therefore yield the same records. No tree of the request is built, so
//! memory use does not depend on the number of fields.
//!
//! Structures derived with `prost` would be such a tree. An empty log record takes 2 bytes in a request and about 180 as
//! a structure, so a body of 64 MiB could need more than 5 GiB before any limit is checked. `prost` also rejects a whole
//! request if one string is not UTF-8, and does not read the JSON encoding.

mod columns;
mod message;
mod schema;
#[cfg(test)]
mod tests;

use pyralog_formats::limits::VALUE_BYTES_MAX;
use pyralog_wire::{ErrorCode, ErrorReply};
use serde_json::json;

use crate::api_error::ApiError;
use crate::body::check_converted_size;
use crate::limits::OTLP_WORK_BYTES_MAX;
use columns::Columns;
use message::{DecodeResult, Message, WORK_BYTES};
pub(crate) use message::{Encoded, read_field};

/// The kind of telemetry in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    Logs,
    Traces,
    Metrics,
}

/// The encoding of a request and of its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OtlpEncoding {
    Protobuf,
    Json,
}

/// The records of a request.
#[derive(Debug, Default)]
pub(crate) struct OtlpRecords {
    /// One JSON object per line.
    pub(crate) lines: Vec<u8>,
    /// The number of records that were omitted because they exceed the maximum record size.
    pub(crate) rejected: u64,
}

/// The columns that all records of one instrumentation scope share.
struct SharedColumns<'c> {
    service: &'c Columns,
    scope: &'c Columns,
    resource: &'c Columns,
}

impl Signal {
    pub(crate) const ALL: [Self; 3] = [Self::Logs, Self::Traces, Self::Metrics];

    /// Returns the last segment of the signal's URL path.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Logs => "logs",
            Self::Traces => "traces",
            Self::Metrics => "metrics",
        }
    }

    /// Converts a complete, decompressed export request.
    pub(crate) fn decode(
        self,
        encoding: OtlpEncoding,
        body: &[u8],
    ) -> Result<OtlpRecords, ApiError> {
        let invalid =
            |problem: String| ApiError::invalid(format!("invalid OTLP request: {problem}"));
        let request = match encoding {
            OtlpEncoding::Protobuf => Encoded::Bytes(body),
            OtlpEncoding::Json => {
                str::from_utf8(body).map_err(|error| invalid(error.to_string()))?;
                serde_json::from_slice::<serde::de::IgnoredAny>(body)
                    .map_err(|error| invalid(error.to_string()))?;
                Encoded::Json(body.trim_ascii())
            }
        };
        // The records are usually larger than the request.
        let mut records = OtlpRecords { lines: Vec::with_capacity(2 * body.len()), rejected: 0 };
        WORK_BYTES.set(0);
        let decoded = self.decode_request(request, &mut records);
        if WORK_BYTES.get() > OTLP_WORK_BYTES_MAX {
            let text = "the request has too many messages, nested values or oversized records: send smaller batches";
            return Err(ErrorReply::new(ErrorCode::BatchTooLarge, text).into());
        }
        check_converted_size(&records.lines)?;
        decoded.map(|()| records).map_err(invalid)
    }

    fn decode_request(self, request: Encoded<'_>, records: &mut OtlpRecords) -> DecodeResult {
        let mut own = Columns::default();
        let envelope = match self {
            Self::Logs => &schema::LOGS,
            Self::Traces => &schema::TRACES,
            Self::Metrics => &schema::METRICS,
        };
        Message::parse(request, &envelope.request)?.for_each(schema::RESOURCES, |group| {
            let group = Message::parse(group, &envelope.resource_group)?;
            let (service, resource) = (&Columns::service(&group)?, &Columns::of(&group)?);
            group.for_each(schema::CHILDREN, |group| {
                let group = Message::parse(group, &envelope.scope_group)?;
                let shared = SharedColumns { service, scope: &Columns::of(&group)?, resource };
                group.for_each(schema::CHILDREN, |item| match self {
                    Self::Logs => records
                        .push(&shared, [log_record(item, own.cleared())?, &Columns::default()]),
                    Self::Traces => {
                        records.push(&shared, [span(item, own.cleared())?, &Columns::default()])
                    }
                    Self::Metrics => records.push_data_points(&shared, item),
                })
            })
        })
    }

    /// Encodes the response to an accepted request, which reports a partial success if any records were `rejected`.
    pub(crate) fn success(self, encoding: OtlpEncoding, rejected: u64) -> Vec<u8> {
        let text = format!("a record may have at most {VALUE_BYTES_MAX} bytes as JSON");
        let counter = match self {
            Self::Logs => "rejectedLogRecords",
            Self::Traces => "rejectedSpans",
            Self::Metrics => "rejectedDataPoints",
        };
        match (encoding, rejected) {
            (OtlpEncoding::Protobuf, 0) => Vec::new(),
            (OtlpEncoding::Json, 0) => b"{}".to_vec(),
            (OtlpEncoding::Protobuf, _) => {
                let count = message::varint_field(1, rejected);
                message::bytes_field(1, &[count, message::bytes_field(2, text.as_bytes())].concat())
            }
            (OtlpEncoding::Json, _) => {
                let partial = json!({ counter: rejected.to_string(), "errorMessage": text });
                json!({ "partialSuccess": partial }).to_string().into_bytes()
            }
        }
    }
}

impl OtlpEncoding {
    pub(crate) fn media_type(self) -> &'static str {
        match self {
            Self::Protobuf => "application/x-protobuf",
            Self::Json => "application/json",
        }
    }

    /// Encodes the `google.rpc.Status` message that is the body of an error response.
    pub(crate) fn failure(self, text: &str) -> Vec<u8> {
        match self {
            Self::Protobuf => message::bytes_field(2, text.as_bytes()),
            Self::Json => json!({ "message": text }).to_string().into_bytes(),
        }
    }
}

impl OtlpRecords {
    fn push(&mut self, shared: &SharedColumns<'_>, own: [&Columns; 2]) -> DecodeResult {
        let parts = [shared.service, own[0], own[1], shared.scope, shared.resource];
        if parts.iter().map(|part| part.text().len()).sum::<usize>() >= VALUE_BYTES_MAX {
            self.rejected += 1;
            return message::charge(VALUE_BYTES_MAX);
        }
        self.lines.push(b'{');
        for part in parts {
            self.lines.extend_from_slice(part.text());
        }
        self.lines.pop(); // Remove the comma after the last column.
        self.lines.extend_from_slice(b"}\n");
        // This error only stops the conversion. `Signal::decode` reports the limit.
        check_converted_size(&self.lines).map_err(|_| String::new())
    }

    fn push_data_points(
        &mut self,
        shared: &SharedColumns<'_>,
        metric: Encoded<'_>,
    ) -> DecodeResult {
        let metric = Message::parse(metric, schema::METRIC)?;
        for kind in &schema::METRIC_TYPES {
            let Some(data) = metric.get(kind.number) else { continue };
            let data = Message::parse(data, kind.data)?;
            let mut columns = Columns::of(&metric)?;
            columns.push_literal("type", format_args!("\"{}\"", kind.name));
            columns.push_message(&data)?;
            data.for_each(schema::DATA_POINTS, |point| {
                self.push(shared, [&columns, &Columns::of(&Message::parse(point, kind.point)?)?])
            })?;
        }
        Ok(())
    }
}

fn log_record<'c>(item: Encoded<'_>, columns: &'c mut Columns) -> DecodeResult<&'c Columns> {
    let record = Message::parse(item, schema::LOG_RECORD)?;
    // A log record that was read from a file often has only the time at which it was observed.
    let time = match record.unsigned(schema::LOG_TIME)? {
        0 => record.unsigned(schema::LOG_OBSERVED_TIME)?,
        time => time,
    };
    columns.push_time("time", time);
    columns.push_message(&record)?;
    Ok(columns)
}

fn span<'c>(item: Encoded<'_>, columns: &'c mut Columns) -> DecodeResult<&'c Columns> {
    let span = Message::parse(item, schema::SPAN)?;
    let (start, end) = (span.unsigned(schema::SPAN_START)?, span.unsigned(schema::SPAN_END)?);
    columns.push_message(&span)?;
    if start != 0 && end != 0 {
        columns.push_literal("duration_ns", i128::from(end) - i128::from(start));
    }
    Ok(columns)
}
