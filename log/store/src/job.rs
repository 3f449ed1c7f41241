//! The jobs that a core submits to the store's threads. Each request and each result is one message.

use std::ops::Range;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStoreExt};
use pyralog_log::ids::Timestamp;
use pyralog_log::remote::{Operation, RemoteError, RemoteErrorKind, RemoteObject};
use tokio::sync::mpsc;

use crate::Shared;
use crate::directory;
use crate::errors::error;
use crate::limits::LIST_PAGE;

/// The result of a successful job.
#[derive(Debug)]
pub(crate) enum Outcome {
    Done,
    Bytes(Vec<u8>),
    Length(Option<u64>),
    Page(Vec<RemoteObject>),
}

/// The result of a call, with its call number.
#[derive(Debug)]
pub(crate) struct JobResult {
    pub(crate) call: usize,
    pub(crate) outcome: Result<Outcome, RemoteError>,
}

/// A guard that sends exactly one [`JobResult`] to a core, even if the job panics or is dropped.
#[derive(Debug)]
pub(crate) struct ReplyGuard {
    pub(crate) shared: Arc<Shared>,
    pub(crate) shard: usize,
    pub(crate) call: usize,
    /// The operation and key for the error message if the job is dropped. `None` once the result is sent.
    pub(crate) operation: Option<(Operation, String)>,
}

impl ReplyGuard {
    /// Sends the result to the core.
    pub(crate) fn send_result(mut self, outcome: Result<Outcome, RemoteError>) {
        self.operation = None;
        self.post(outcome);
    }

    fn post(&self, outcome: Result<Outcome, RemoteError>) {
        let done = JobResult { call: self.call, outcome };
        if let Err(refused) = self.shared.sender.post(self.shard, done) {
            // The lane has room for the result of every call that can be in flight.
            assert!(!refused.is_full(), "the result lane is full");
        }
    }
}

impl Drop for ReplyGuard {
    fn drop(&mut self) {
        if let Some((operation, key)) = self.operation.take() {
            let problem = "the object store's threads have stopped";
            self.post(Err(RemoteError::new(
                operation,
                &key,
                RemoteErrorKind::Unavailable,
                problem,
            )));
        }
    }
}

/// Reads a byte range of an object. Only a directory store reuses `memory` as the buffer.
pub(crate) async fn get(
    shared: &Shared,
    key: &str,
    range: Range<u64>,
    memory: Vec<u8>,
) -> Result<Outcome, RemoteError> {
    let failed = |failure: &Error| error(Operation::Get, key, failure);
    let path = shared.location.path(key).map_err(|failure| failed(&failure))?;
    if let Some(directory) = shared.location.directory() {
        let path = directory.join(path.as_ref());
        return directory::read(path, key, range, memory).await.map(Outcome::Bytes);
    }
    drop(memory);
    let (wanted, client) = (range.end - range.start, shared.location.client());
    let mut got = client.get_range(&path, range.clone()).await;
    if matches!(got, Err(Error::NotFound { .. }))
        && let Some(former) = shared.location.former_path(key)
    {
        got = client.get_range(&former, range.clone()).await;
    }
    match got {
        Ok(bytes) if bytes.len() as u64 == wanted => Ok(Outcome::Bytes(bytes.into())),
        Ok(bytes) => Err(short(key, bytes.len() as u64)),
        Err(failure) => {
            // The client has no separate error kind for a range beyond the end of the object, so check the object's
            // length.
            match shared.location.client().head(&path).await {
                Ok(found) if found.size < range.end => Err(short(key, found.size)),
                _ => Err(failed(&failure)),
            }
        }
    }
}

pub(crate) fn short(key: &str, found: u64) -> RemoteError {
    let problem = format!("the object ends after {found} bytes");
    RemoteError::new(Operation::Get, key, RemoteErrorKind::ShortRead, problem)
}

/// Returns the length of an object. The result has no length if the object does not exist.
pub(crate) async fn length(shared: &Shared, key: &str) -> Result<Outcome, RemoteError> {
    let failed = |failure: &Error| error(Operation::Length, key, failure);
    for path in candidate_paths(shared, key).map_err(|failure| failed(&failure))? {
        match shared.location.client().head(&path).await {
            Ok(found) => return Ok(Outcome::Length(Some(found.size))),
            Err(Error::NotFound { .. }) => {}
            Err(failure) => return Err(failed(&failure)),
        }
    }
    Ok(Outcome::Length(None))
}

/// Removes an object.
pub(crate) async fn delete(shared: &Shared, key: &str) -> Result<Outcome, RemoteError> {
    if directory::is_staging_file(key)
        && let Some(directory) = shared.location.directory()
    {
        return directory::remove(directory.join(key), key).await;
    }
    let failed = |failure: &Error| error(Operation::Delete, key, failure);
    for path in candidate_paths(shared, key).map_err(|failure| failed(&failure))? {
        match shared.location.client().delete(&path).await {
            Ok(()) | Err(Error::NotFound { .. }) => {}
            Err(failure) => return Err(failed(&failure)),
        }
    }
    Ok(Outcome::Done)
}

/// Returns the possible paths of `key`: the current path, and the path that earlier versions used.
fn candidate_paths(shared: &Shared, key: &str) -> Result<Vec<Path>, Error> {
    let path = shared.location.path(key)?;
    Ok([Some(path), shared.location.former_path(key)].into_iter().flatten().collect())
}

/// A listing in progress.
enum Pages {
    Stream(BoxStream<'static, Result<ObjectMeta, Error>>),
    /// The complete listing of a directory, including the staging files of interrupted uploads, which the client hides.
    Files(std::vec::IntoIter<RemoteObject>),
}

/// Responds to each request with the next page of objects under `prefix`, until the channel closes.
pub(crate) async fn list(
    shared: Arc<Shared>,
    prefix: String,
    mut questions: mpsc::Receiver<ReplyGuard>,
) {
    let mut pages = None;
    while let Some(owed) = questions.recv().await {
        let opened = match pages.take() {
            Some(pages) => Ok(pages),
            None => open_list(&shared, &prefix).await,
        };
        let page = match opened {
            Ok(mut opened) => {
                let page = next_page(&shared, &prefix, &mut opened).await;
                pages = Some(opened);
                page
            }
            Err(failure) => Err(failure),
        };
        owed.send_result(page.map(Outcome::Page));
    }
}

async fn open_list(shared: &Arc<Shared>, prefix: &str) -> Result<Pages, RemoteError> {
    if let Some(directory) = shared.location.directory() {
        let files = directory::list(directory.clone(), prefix.to_owned()).await?;
        return Ok(Pages::Files(files.into_iter()));
    }
    let places = candidate_paths(shared, prefix)
        .map_err(|failure| error(Operation::List, prefix, &failure))?;
    let lists = places.into_iter().map(|path| shared.location.client().list(Some(&path)));
    let lists: Vec<_> = lists.collect();
    // Fuse the stream, because a caller that reads to the end polls it once more.
    Ok(Pages::Stream(futures_util::stream::iter(lists).flatten().fuse().boxed()))
}

async fn next_page(
    shared: &Shared,
    prefix: &str,
    pages: &mut Pages,
) -> Result<Vec<RemoteObject>, RemoteError> {
    match pages {
        Pages::Files(files) => Ok(files.by_ref().take(LIST_PAGE).collect()),
        Pages::Stream(stream) => {
            let mut page = Vec::new();
            while page.len() < LIST_PAGE
                && let Some(found) = stream.next().await
            {
                let found = found.map_err(|failure| error(Operation::List, prefix, &failure))?;
                if let Some(key) = shared.location.key(&found.location) {
                    let modified = Timestamp::new(found.last_modified.timestamp_micros());
                    page.push(RemoteObject { key, bytes: found.size, modified });
                }
            }
            Ok(page)
        }
    }
}
