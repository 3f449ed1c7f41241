//! Appends the whole body of a shipper's request, after converting it to lines.

use axum::http::StatusCode;
use axum::http::request::Parts;
use pyralog_wire::message::{CreateLogWith, LogRoute};
use pyralog_wire::{ErrorCode, LogOptions};

use super::RecordsContext;
use super::append::{LineContent, Upload};
use super::options::AppendOptions;
use crate::api_error::ApiError;
use crate::body::{ContentEncoding, RequestBody};

/// The log of a request.
pub(super) struct Destination {
    /// The log in the URL.
    pub(super) log: Option<String>,
    /// The log of a URL that has none.
    pub(super) default: String,
    /// Whether the conversion decompresses the body, so that even a small one can take long.
    pub(super) is_compressed: bool,
}

impl Destination {
    /// Appends the lines that `convert` makes of the body, and returns its second result.
    pub(super) async fn store<T: Send + 'static>(
        &self,
        records: &RecordsContext,
        options: AppendOptions,
        (head, body): (&Parts, &mut RequestBody),
        convert: impl FnOnce(Vec<u8>) -> Result<(Vec<u8>, T), ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let mut slot = records.admit().await?;
        let encoding = ContentEncoding::of(&head.headers)?;
        let mut upload =
            Upload::start(records, self.find_log(records), options, LineContent::Text).await?;
        let mut buffer = records.capacity.buffer(Vec::new())?;
        body.read_to_end(&mut buffer, &mut slot).await?;
        upload.append_converted(buffer, (encoding, self.is_compressed), &mut slot, convert).await
    }

    /// Looks up the log. A missing default log is created, because shippers discard their data after a `404`.
    async fn find_log(&self, records: &RecordsContext) -> Result<LogRoute, ApiError> {
        let default = &self.default;
        match records.log(self.log.as_ref().unwrap_or(default)).await {
            Err(error) if self.log.is_none() && error.status() == StatusCode::NOT_FOUND => {
                let create =
                    CreateLogWith { name: default.clone(), options: LogOptions::default() };
                match records.service.call(create.into(), Vec::new()).await {
                    Err(cause) if cause.is(ErrorCode::Denied) => Err(error),
                    Err(cause) if !cause.is(ErrorCode::LogExists) => Err(cause.into()),
                    // Another node may have created the log, and this node may not have applied that change yet.
                    _ => records.log(default).await.map_err(|_| {
                        ApiError::busy(&format!("the log {default} is being created: try again"))
                    }),
                }
            }
            found => found,
        }
    }
}
