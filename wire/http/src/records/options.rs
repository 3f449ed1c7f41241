//! The query parameters and the idempotency key of an append request.

use axum::http::request::Parts;
use pyralog_formats::ids::Offset;

use super::idempotency::RequestDigest;
use super::{number, parameters, unknown_parameter};
use crate::api_error::ApiError;
use crate::json_line::KeyPath;

/// What a request asks for besides its records.
#[derive(Default)]
pub(super) struct AppendOptions {
    pub(super) key_field: Option<KeyPath>,
    /// The field with the create time of a record.
    pub(super) time_field: Option<KeyPath>,
    pub(super) partition: Option<u32>,
    pub(super) expected_end: Option<Offset>,
    /// Whether an invalid line is reported in the response, instead of ending the request.
    pub(super) skips_invalid: bool,
    pub(super) digest: Option<RequestDigest>,
}

impl AppendOptions {
    pub(super) fn of(request: &Parts) -> Result<Self, ApiError> {
        let mut options = Self { digest: RequestDigest::of(&request.headers)?, ..Self::default() };
        for (name, value) in parameters(&request.uri) {
            // Five parameters are known, so this loop ends after at most six rounds.
            if parameters(&request.uri).filter(|(other, _)| *other == name).count() > 1 {
                return Err(ApiError::invalid(format!("the parameter {name:?} is repeated")));
            }
            let invalid = |problem| ApiError::invalid(format!("{name}={value}: {problem}"));
            match (&*name, &*value) {
                ("key", _) => options.key_field = Some(value.parse().map_err(invalid)?),
                ("time", _) => options.time_field = Some(value.parse().map_err(invalid)?),
                ("partition", _) => options.partition = Some(number(&name, &value)?),
                ("if_end", _) => options.expected_end = Some(Offset::new(number(&name, &value)?)),
                ("invalid", "skip" | "fail") => options.skips_invalid = value == "skip",
                ("invalid", _) => return Err(invalid("expected skip or fail".to_owned())),
                _ => {
                    return Err(unknown_parameter(
                        &name,
                        "key, time, partition, if_end or invalid",
                    ));
                }
            }
        }
        Ok(options)
    }

    /// Returns the options of a protocol that has its own parameters.
    pub(super) fn with_time(field: KeyPath) -> Self {
        Self { time_field: Some(field), ..Self::default() }
    }
}
