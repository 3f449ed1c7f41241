//! The resources that all record requests share: execution slots, waiting slots, buffer memory and decoder threads.
//!
//! A request that executes can allocate several MiB, so few requests execute at once. A request that waits for new
//! records, its client or a decoder needs no such memory. It trades its execution slot for a waiting slot, so that
//! long polls and stalled uploads do not block other clients.

use std::sync::Arc;

use axum::http::StatusCode;
use pyralog_wire::ErrorCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::admission::connection_limit;
use crate::api_error::ApiError;
use crate::limits::{
    ADMISSION_WAIT_MAX, BUFFERED_BYTES_MAX, BUSY_MAX, DECODERS_MAX, RECORD_CALLS_MAX,
    WAIT_FETCHES_MAX,
};

/// The shared resources of one listener.
pub(crate) struct RequestCapacity {
    executing: Semaphore,
    /// One permit per waiting fetch.
    waiting: Semaphore,
    /// The fewest `waiting` permits that a request takes, so that waiting requests occupy at most half of the
    /// connections.
    waiting_permits_min: usize,
    buffered_bytes: Arc<Semaphore>,
    decoders: Arc<Semaphore>,
}

/// A request's right to execute, which is released on drop.
pub(crate) struct RequestSlot<'c> {
    capacity: &'c RequestCapacity,
    /// `None` while the request is paused.
    executing: Option<SemaphorePermit<'c>>,
    waiting: Option<SemaphorePermit<'c>>,
}

/// Bytes that count against [`BUFFERED_BYTES_MAX`] until they are dropped.
pub(crate) struct BodyBuffer {
    bytes: Vec<u8>,
    reserved: OwnedSemaphorePermit,
}

impl RequestCapacity {
    pub(crate) fn new() -> Self {
        Self {
            executing: Semaphore::new(RECORD_CALLS_MAX),
            waiting: Semaphore::new(WAIT_FETCHES_MAX),
            waiting_permits_min: WAIT_FETCHES_MAX.div_ceil(connection_limit() / 2),
            buffered_bytes: Arc::new(Semaphore::new(BUFFERED_BYTES_MAX)),
            decoders: Arc::new(Semaphore::new(DECODERS_MAX)),
        }
    }

    /// Waits up to [`ADMISSION_WAIT_MAX`] for an execution slot.
    pub(crate) async fn admit(&self) -> Result<RequestSlot<'_>, ApiError> {
        let mut slot = RequestSlot { capacity: self, executing: None, waiting: None };
        timeout(ADMISSION_WAIT_MAX, slot.resume())
            .await
            .map_err(|_elapsed| ApiError::busy("too many concurrent record requests: try again"))?;
        Ok(slot)
    }

    /// Counts `bytes` against the memory budget. Fails with `503` if the budget is exhausted.
    pub(crate) fn buffer(&self, bytes: Vec<u8>) -> Result<BodyBuffer, ApiError> {
        Ok(BodyBuffer { reserved: reserve(&self.buffered_bytes, bytes.len())?, bytes })
    }

    /// Replaces a body with the result of `convert`, which runs on another thread so that it delays no other request.
    /// Fails with `503` if no thread is free within [`BUSY_MAX`].
    pub(crate) async fn convert<T: Send + 'static>(
        &self,
        body: BodyBuffer,
        convert: impl FnOnce(Vec<u8>) -> Result<(Vec<u8>, T), ApiError> + Send + 'static,
    ) -> Result<(BodyBuffer, T), ApiError> {
        let decoder = timeout(BUSY_MAX, Arc::clone(&self.decoders).acquire_owned())
            .await
            .map_err(|_elapsed| ApiError::busy("too many bodies are being decoded: try again"))?;
        let budget = Arc::clone(&self.buffered_bytes);
        // The thread owns the permits, because it keeps running if the client disconnects.
        let converted = spawn_blocking(move || {
            let BodyBuffer { bytes, reserved } = body;
            let (bytes, summary) = convert(bytes)?;
            drop((decoder, reserved));
            Ok((BodyBuffer { reserved: reserve(&budget, bytes.len())?, bytes }, summary))
        });
        converted.await.map_err(|panic| {
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            ApiError::new(status, ErrorCode::Internal.name(), panic.to_string())
        })?
    }
}

impl RequestSlot<'_> {
    /// Releases the execution slot while the request waits on `fetches` partitions, its client or a decoder. Returns
    /// `false` and keeps the execution slot if too many requests are already waiting.
    pub(crate) fn try_pause(&mut self, fetches: usize) -> bool {
        let permits = fetches.max(self.capacity.waiting_permits_min);
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        self.waiting = self.capacity.waiting.try_acquire_many(permits).ok();
        if self.waiting.is_some() {
            self.executing = None;
        }
        self.waiting.is_some()
    }

    /// Waits for an execution slot, unless the request has one.
    pub(crate) async fn resume(&mut self) {
        if self.executing.is_none() {
            let permit = self.capacity.executing.acquire().await;
            self.executing = Some(permit.expect("the semaphore is never closed"));
            self.waiting = None;
        }
    }
}

impl BodyBuffer {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Appends `piece`. Fails with `503` if the memory budget is exhausted.
    pub(crate) fn extend(&mut self, piece: &[u8]) -> Result<(), ApiError> {
        let more = reserve(self.reserved.semaphore(), piece.len())?;
        self.reserved.merge(more);
        self.bytes.extend_from_slice(piece);
        Ok(())
    }
}

fn reserve(budget: &Arc<Semaphore>, bytes: usize) -> Result<OwnedSemaphorePermit, ApiError> {
    Arc::clone(budget)
        .try_acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX))
        .map_err(|_| ApiError::busy("too many large request bodies are in memory: try again"))
}
