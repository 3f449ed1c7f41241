//! A core's handle to the object store. It submits jobs and matches their results by call number.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use pyralog_log::remote::{
    Listing, Operation, RemoteError, RemoteErrorKind, RemoteFuture, RemoteObject, RemoteStore,
    Upload,
};
use pyralog_runtime::channel::{Event, OnceSender, oneshot};
use pyralog_runtime::mesh::Inbox;
use tokio::sync::mpsc;

use crate::job::{self, JobResult, Outcome, ReplyGuard};
use crate::limits::{CALLS_IN_FLIGHT_MAX, PART_BYTES};
use crate::upload::{self, Step};
use crate::{Shared, Store};

type Waiter = OnceSender<Result<Outcome, RemoteError>>;

/// One core's handle to the object store. Clones share the same state, and must be used only on that core.
#[derive(Clone)]
pub struct CoreStore {
    inner: Rc<Inner>,
}

struct Inner {
    store: Store,
    shard: usize,
    /// The waiter of each call, by call number. A slot stays occupied until the result arrives, even if the caller has
    /// stopped waiting.
    waiting: RefCell<[Option<Waiter>; CALLS_IN_FLIGHT_MAX]>,
    out: Cell<usize>,
    result_arrived: Event,
}

impl fmt::Debug for CoreStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "CoreStore({}, {} in flight)", self.name(), self.inner.out.get())
    }
}

impl CoreStore {
    pub(crate) fn new(store: Store, shard: usize) -> Self {
        let waiting = RefCell::new([const { None }; CALLS_IN_FLIGHT_MAX]);
        let (out, result_arrived) = (Cell::new(0), Event::new());
        Self { inner: Rc::new(Inner { store, shard, waiting, out, result_arrived }) }
    }

    /// Delivers results to their waiters until the core stops.
    pub(crate) async fn receive(self, mut inbox: Inbox<JobResult>) {
        let mut answers = Vec::new();
        loop {
            inbox.recv_many(&mut answers).await;
            for (_, JobResult { call, outcome }) in answers.drain(..) {
                let waiter = self.inner.waiting.borrow_mut()[call].take();
                self.inner.out.set(self.inner.out.get() - 1);
                if let Some(waiter) = waiter {
                    waiter.send(outcome).ok(); // Err: the caller stopped waiting
                }
            }
            self.inner.result_arrived.notify_all();
        }
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.inner.store.shared
    }

    /// Waits for a free call slot, submits the job, and waits for its result.
    async fn call(
        &self,
        operation: Operation,
        key: &str,
        start: impl FnOnce(ReplyGuard),
    ) -> Result<Outcome, RemoteError> {
        let inner = &*self.inner;
        while inner.out.get() >= CALLS_IN_FLIGHT_MAX {
            inner.result_arrived.listen().await;
        }
        let (sender, receiver) = oneshot();
        let call = {
            let mut waiting = inner.waiting.borrow_mut();
            let call = waiting
                .iter()
                .position(Option::is_none)
                .expect("a slot is free below the in-flight limit");
            waiting[call] = Some(sender);
            call
        };
        inner.out.set(inner.out.get() + 1);
        let of = Some((operation, key.to_owned()));
        let shared = Arc::clone(self.shared());
        start(ReplyGuard { shared, shard: inner.shard, call, operation: of });
        let ended = || {
            let problem = "the object store has shut down";
            RemoteError::new(operation, key, RemoteErrorKind::Unavailable, problem)
        };
        receiver.await.unwrap_or_else(|_| Err(ended()))
    }

    /// Runs a future on the store's threads and waits for its result.
    async fn run<F>(
        &self,
        operation: Operation,
        key: &str,
        job: impl FnOnce(Arc<Shared>) -> F,
    ) -> Result<Outcome, RemoteError>
    where
        F: Future<Output = Result<Outcome, RemoteError>> + Send + 'static,
    {
        let future = job(Arc::clone(self.shared()));
        let start = |owed: ReplyGuard| {
            self.inner.store.handle.spawn(async move { owed.send_result(future.await) });
        };
        self.call(operation, key, start).await
    }
}

impl RemoteStore for CoreStore {
    fn name(&self) -> &str {
        self.inner.store.name()
    }

    fn put<'a>(&'a self, key: &'a str) -> RemoteFuture<'a, Box<dyn Upload>> {
        Box::pin(async move {
            // A small channel is enough: at most one step is in flight, and the upload ends if a caller stops waiting
            // for a step.
            let (steps, taken) = mpsc::channel(2);
            let running = upload::run(Arc::clone(self.shared()), key.to_owned(), taken);
            self.inner.store.handle.spawn(running);
            let (end, key) = (self.clone(), key.to_owned());
            Ok(Box::new(CoreUpload { end, key, steps, part: Vec::new() }) as Box<dyn Upload>)
        })
    }

    fn get_into<'a>(
        &'a self,
        key: &'a str,
        range: Range<u64>,
        memory: Vec<u8>,
    ) -> RemoteFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let name = key.to_owned();
            let job =
                |shared: Arc<Shared>| async move { job::get(&shared, &name, range, memory).await };
            match self.run(Operation::Get, key, job).await? {
                Outcome::Bytes(bytes) => Ok(bytes),
                other => unreachable!("expected bytes, got {other:?}"),
            }
        })
    }

    fn length<'a>(&'a self, key: &'a str) -> RemoteFuture<'a, Option<u64>> {
        Box::pin(async move {
            let name = key.to_owned();
            let job = |shared: Arc<Shared>| async move { job::length(&shared, &name).await };
            match self.run(Operation::Length, key, job).await? {
                Outcome::Length(length) => Ok(length),
                other => unreachable!("expected a length, got {other:?}"),
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> RemoteFuture<'a, Box<dyn Listing>> {
        Box::pin(async move {
            let (page_requests, taken) = mpsc::channel(2);
            let running = job::list(Arc::clone(self.shared()), prefix.to_owned(), taken);
            self.inner.store.handle.spawn(running);
            let (end, prefix) = (self.clone(), prefix.to_owned());
            Ok(Box::new(CoreListing { end, prefix, page_requests }) as Box<dyn Listing>)
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> RemoteFuture<'a, ()> {
        Box::pin(async move {
            let name = key.to_owned();
            let job = |shared: Arc<Shared>| async move { job::delete(&shared, &name).await };
            self.run(Operation::Delete, key, job).await.map(drop)
        })
    }
}

/// A core's handle to an upload. Dropping it aborts the upload, and the store's threads clean up.
struct CoreUpload {
    end: CoreStore,
    key: String,
    steps: mpsc::Sender<(Step, ReplyGuard)>,
    /// The bytes buffered for the next part.
    part: Vec<u8>,
}

impl CoreUpload {
    async fn step(&self, operation: Operation, step: Step) -> Result<(), RemoteError> {
        let start = |owed: ReplyGuard| {
            // A send error means that the upload ended with a failure that was already reported. `owed` is then
            // dropped, which sends an error result to the caller.
            self.steps.try_send((step, owed)).ok();
        };
        self.end.call(operation, &self.key, start).await.map(drop)
    }
}

impl Upload for CoreUpload {
    fn write(&mut self, bytes: Vec<u8>) -> RemoteFuture<'_, ()> {
        Box::pin(async move {
            let mut rest = bytes.as_slice();
            while !rest.is_empty() {
                if self.part.capacity() == 0 {
                    self.part.reserve_exact(PART_BYTES);
                }
                let (taken, more) = rest.split_at(rest.len().min(PART_BYTES - self.part.len()));
                self.part.extend_from_slice(taken);
                rest = more;
                if self.part.len() == PART_BYTES {
                    let part = std::mem::take(&mut self.part);
                    self.step(Operation::Write, Step::Part(part)).await?;
                }
            }
            Ok(())
        })
    }

    fn finish(mut self: Box<Self>) -> RemoteFuture<'static, ()> {
        Box::pin(async move {
            let last = std::mem::take(&mut self.part);
            self.step(Operation::Finish, Step::Last(last)).await
        })
    }

    fn abort(self: Box<Self>) -> RemoteFuture<'static, ()> {
        Box::pin(async move { self.step(Operation::Abort, Step::Abort).await })
    }
}

struct CoreListing {
    end: CoreStore,
    prefix: String,
    page_requests: mpsc::Sender<ReplyGuard>,
}

impl Listing for CoreListing {
    fn next(&mut self) -> RemoteFuture<'_, Vec<RemoteObject>> {
        Box::pin(async move {
            let start = |owed: ReplyGuard| {
                self.page_requests.try_send(owed).ok(); // If sending fails, dropping `owed` sends an error result to the caller.
            };
            match self.end.call(Operation::List, &self.prefix, start).await? {
                Outcome::Page(page) => Ok(page),
                other => unreachable!("expected a page, got {other:?}"),
            }
        })
    }
}
