//! Runs one upload on the store's threads: sends equal-sized parts, several at a time, and then completes the object.

use std::sync::Arc;

use object_store::{Error, MultipartUpload, ObjectStoreExt, PutPayload};
use pyralog_log::remote::{Operation, RemoteError, RemoteErrorKind};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::Shared;
use crate::directory;
use crate::errors::error;
use crate::job::{Outcome, ReplyGuard};
use crate::limits::PARTS_IN_FLIGHT_MAX;

/// The next step of an upload.
#[derive(Debug)]
pub(crate) enum Step {
    /// Uploads a part that is not the last.
    Part(Vec<u8>),
    /// Uploads the last part, which may have any length, and completes the object.
    Last(Vec<u8>),
    /// Aborts the upload without creating an object.
    Abort,
}

/// An upload in progress. A small object is sent in a single request.
struct ActiveUpload {
    shared: Arc<Shared>,
    key: String,
    parts: Option<Box<dyn MultipartUpload>>,
    /// The total bytes of the parts sent so far.
    sent: u64,
    in_flight: JoinSet<Result<(), Error>>,
}

/// Executes the steps of an upload until one ends it or the channel closes.
pub(crate) async fn run(
    shared: Arc<Shared>,
    key: String,
    mut steps: mpsc::Receiver<(Step, ReplyGuard)>,
) {
    let mut sending = ActiveUpload { shared, key, parts: None, sent: 0, in_flight: JoinSet::new() };
    while let Some((step, owed)) = steps.recv().await {
        let (ends, outcome) = match step {
            Step::Part(bytes) => (false, sending.part(bytes).await),
            Step::Last(bytes) => (true, sending.last(bytes).await),
            Step::Abort => {
                sending.abort_upload().await;
                (true, Ok(()))
            }
        };
        let failed = outcome.is_err();
        owed.send_result(outcome.map(|()| Outcome::Done));
        if failed {
            break;
        }
        if ends {
            return;
        }
    }
    sending.abort_upload().await;
}

impl ActiveUpload {
    fn failed(&self, operation: Operation, failure: &Error) -> RemoteError {
        error(operation, &self.key, failure)
    }

    /// Starts sending a part, and resolves when there is room for another.
    async fn part(&mut self, bytes: Vec<u8>) -> Result<(), RemoteError> {
        if self.parts.is_none() {
            let begun = async {
                let path = self.shared.location.path(&self.key)?;
                self.shared.location.client().put_multipart(&path).await
            };
            let begun = begun.await.map_err(|failure| self.failed(Operation::Put, &failure))?;
            self.parts = Some(begun);
        }
        if let Some(parts) = &mut self.parts {
            self.sent += bytes.len() as u64;
            self.in_flight.spawn(parts.put_part(PutPayload::from(bytes)));
        }
        self.wait_for(PARTS_IN_FLIGHT_MAX - 1).await
    }

    /// Waits until at most `most` parts are in flight.
    async fn wait_for(&mut self, most: usize) -> Result<(), RemoteError> {
        while self.in_flight.len() > most
            && let Some(sent) = self.in_flight.join_next().await
        {
            match sent {
                Ok(Ok(())) => {}
                Ok(Err(failure)) => return Err(self.failed(Operation::Write, &failure)),
                Err(panicked) => {
                    let (kind, problem) = (RemoteErrorKind::Unavailable, panicked.to_string());
                    return Err(RemoteError::new(Operation::Write, &self.key, kind, problem));
                }
            }
        }
        Ok(())
    }

    async fn last(&mut self, bytes: Vec<u8>) -> Result<(), RemoteError> {
        if self.parts.is_none() {
            let put = async {
                let path = self.shared.location.path(&self.key)?;
                self.shared.location.client().put(&path, PutPayload::from(bytes)).await
            };
            put.await.map_err(|failure| self.failed(Operation::Finish, &failure))?;
        } else {
            if !bytes.is_empty() {
                self.part(bytes).await?;
            }
            self.wait_for(0).await?;
            if let Some(parts) = &mut self.parts {
                match parts.complete().await {
                    Ok(_) => {}
                    // If the first attempt timed out but did complete the object, the retry fails with `NotFound`.
                    // Treat that as success if the object exists with the right length.
                    Err(Error::NotFound { .. })
                        if exists_with_length(&self.shared, &self.key, self.sent).await => {}
                    Err(failure) => return Err(self.failed(Operation::Finish, &failure)),
                }
            }
            self.parts = None;
        }
        match self.shared.location.directory() {
            Some(directory) => directory::sync(directory.clone(), self.key.clone()).await,
            None => Ok(()),
        }
    }

    /// Aborts the upload and deletes its parts. Parts that cannot be deleted are left to the store's lifecycle rules.
    async fn abort_upload(&mut self) {
        self.in_flight.shutdown().await;
        if let Some(mut parts) = self.parts.take()
            && let Err(failure) = parts.abort().await
        {
            tracing::warn!(key = self.key, error = %failure, "could not delete the parts of an aborted upload");
        }
    }
}

/// Returns whether the object exists and has `length` bytes.
async fn exists_with_length(shared: &Shared, key: &str, length: u64) -> bool {
    let Ok(path) = shared.location.path(key) else { return false };
    shared.location.client().head(&path).await.is_ok_and(|found| found.size == length)
}
