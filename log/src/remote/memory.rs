//! An in-memory object store for tests and simulations. It outlives the nodes that use it, and can inject failures,
//! delays and incorrect results into any call.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::time;

use super::{
    Listing, Operation, RemoteError, RemoteErrorKind, RemoteFuture, RemoteObject, RemoteStore,
    Upload,
};
use crate::ids::Timestamp;

/// The number of objects per page of a listing. It is small so that tests reach a second page.
const PAGE: usize = 3;

/// The behaviour that is injected into a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallBehaviour {
    /// The call succeeds normally.
    Done,
    /// The call is executed after this delay.
    Delayed(Duration),
    /// The call is executed immediately, but its response takes this long.
    SlowResponse(Duration),
    /// The call is not executed, and the connection breaks after this delay with [`RemoteErrorKind::Unavailable`].
    ConnectionReset(Duration),
    /// The call fails without any effect.
    Fails(RemoteErrorKind),
    /// The call is executed, but its response is lost: the caller gets [`RemoteErrorKind::Unavailable`].
    ResponseLost,
    /// The call is not executed and never returns.
    HangsBefore,
    /// The call is executed but never returns.
    HangsAfter,
    /// The call misbehaves: a read has one byte changed, a write loses its last byte, a length is one byte too short, a
    /// deletion has no effect, and a listing page is reordered.
    WrongResult,
}

/// A callback that chooses the behaviour of a call from its sequence number, operation and key.
pub type Faults = Rc<dyn Fn(u64, Operation, &str) -> CallBehaviour>;

/// A callback that returns the store's current time.
pub type StoreClock = Rc<dyn Fn() -> Timestamp>;

/// The statistics of an in-memory object store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryStats {
    /// The number of calls of all kinds.
    pub calls: u64,
    /// The number of reads.
    pub gets: u64,
    /// The number of bytes read.
    pub read_bytes: u64,
    /// The number of completed uploads.
    pub finished: u64,
    /// The number of deleted objects.
    pub deleted: u64,
}

#[derive(Clone)]
struct Object {
    bytes: Rc<Vec<u8>>,
    modified: Timestamp,
}

#[derive(Default)]
struct Shared {
    objects: RefCell<BTreeMap<String, Object>>,
    faults: RefCell<Option<Faults>>,
    clock: RefCell<Option<StoreClock>>,
    stats: Cell<MemoryStats>,
}

/// An in-memory object store. Clones refer to the same store, which does not belong to any node.
#[derive(Clone, Default)]
pub struct MemoryStore {
    shared: Rc<Shared>,
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "MemoryStore({} objects)", self.shared.objects.borrow().len())
    }
}

impl MemoryStore {
    /// Creates an empty store without injected faults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the callback that injects faults into all later calls.
    pub fn set_faults(&self, faults: impl Fn(u64, Operation, &str) -> CallBehaviour + 'static) {
        *self.shared.faults.borrow_mut() = Some(Rc::new(faults));
    }

    /// Stops injecting faults.
    pub fn clear_injected_faults(&self) {
        *self.shared.faults.borrow_mut() = None;
    }

    /// Makes the store use `clock` instead of the writer's clock.
    pub fn set_clock(&self, clock: impl Fn() -> Timestamp + 'static) {
        *self.shared.clock.borrow_mut() = Some(Rc::new(clock));
    }

    /// Returns the current time of the clock that timestamps objects.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        let clock = self.shared.clock.borrow().clone();
        clock.map_or_else(|| Timestamp::new(time::unix_us()), |clock| clock())
    }

    /// Returns the store's statistics.
    #[must_use]
    pub fn stats(&self) -> MemoryStats {
        self.shared.stats.get()
    }

    /// Returns all keys in sorted order.
    #[must_use]
    pub fn keys(&self) -> Vec<String> {
        self.shared.objects.borrow().keys().cloned().collect()
    }

    /// Returns the current content of an object.
    #[must_use]
    pub fn object(&self, key: &str) -> Option<Vec<u8>> {
        self.shared.objects.borrow().get(key).map(|object| object.bytes.to_vec())
    }

    /// Returns the time when an object was written, according to the store's clock.
    #[must_use]
    pub fn modified(&self, key: &str) -> Option<Timestamp> {
        self.shared.objects.borrow().get(key).map(|object| object.modified)
    }

    /// Inserts an object directly with the modification time `modified`, as an external writer would.
    pub fn insert_object(&self, key: &str, bytes: Vec<u8>, modified: Timestamp) {
        let object = Object { bytes: Rc::new(bytes), modified };
        self.shared.objects.borrow_mut().insert(key.to_owned(), object);
    }

    /// Modifies an object in place, to simulate corruption in the store.
    pub fn corrupt_object(&self, key: &str, change: impl FnOnce(&mut Vec<u8>)) {
        if let Some(object) = self.shared.objects.borrow_mut().get_mut(key) {
            let mut bytes = object.bytes.to_vec();
            change(&mut bytes);
            object.bytes = Rc::new(bytes);
        }
    }

    fn count(&self, change: impl FnOnce(&mut MemoryStats)) {
        let mut stats = self.shared.stats.get();
        change(&mut stats);
        self.shared.stats.set(stats);
    }

    /// Executes a call with its injected behaviour. The callback `done` receives true if the call must misbehave.
    async fn call<T>(
        &self,
        operation: Operation,
        key: &str,
        done: impl FnOnce(bool) -> Result<T, RemoteError>,
    ) -> Result<T, RemoteError> {
        let number = self.shared.stats.get().calls;
        self.count(|stats| stats.calls += 1);
        let faults = self.shared.faults.borrow().clone();
        let away = |problem: &str| {
            Err(RemoteError::new(operation, key, RemoteErrorKind::Unavailable, problem))
        };
        match faults.map_or(CallBehaviour::Done, |faults| faults(number, operation, key)) {
            CallBehaviour::Done => done(false),
            CallBehaviour::WrongResult => done(true),
            CallBehaviour::Delayed(after) => {
                time::sleep(after).await;
                done(false)
            }
            CallBehaviour::SlowResponse(after) => {
                let answer = done(false);
                time::sleep(after).await;
                answer
            }
            CallBehaviour::ConnectionReset(after) => {
                time::sleep(after).await;
                away("the connection broke")
            }
            CallBehaviour::Fails(kind) => {
                Err(RemoteError::new(operation, key, kind, "injected failure"))
            }
            CallBehaviour::ResponseLost => done(false).and_then(|_| away("the response was lost")),
            CallBehaviour::HangsBefore => std::future::pending().await,
            CallBehaviour::HangsAfter => {
                drop(done(false));
                std::future::pending().await
            }
        }
    }
}

impl RemoteStore for MemoryStore {
    fn name(&self) -> &'static str {
        "in-memory test store"
    }

    fn put<'a>(&'a self, key: &'a str) -> RemoteFuture<'a, Box<dyn Upload>> {
        Box::pin(self.call(Operation::Put, key, move |_| {
            let (store, key) = (self.clone(), key.to_owned());
            Ok(Box::new(MemoryUpload { store, key, bytes: Vec::new() }) as Box<dyn Upload>)
        }))
    }

    fn get_into<'a>(
        &'a self,
        key: &'a str,
        range: Range<u64>,
        mut memory: Vec<u8>,
    ) -> RemoteFuture<'a, Vec<u8>> {
        Box::pin(self.call(Operation::Get, key, move |lies| {
            let fail = |kind, problem| Err(RemoteError::new(Operation::Get, key, kind, problem));
            let object = self.shared.objects.borrow().get(key).cloned();
            let Some(object) = object else {
                return fail(RemoteErrorKind::Missing, "there is no such object");
            };
            let whole = |at: u64| usize::try_from(at).unwrap_or(usize::MAX);
            let Some(bytes) = object.bytes.get(whole(range.start)..whole(range.end)) else {
                return fail(
                    RemoteErrorKind::ShortRead,
                    "the object is shorter than the requested range",
                );
            };
            memory.clear();
            memory.extend_from_slice(bytes);
            if lies && !memory.is_empty() {
                let at = memory.len() / 2;
                memory[at] ^= 0x10;
            }
            self.count(|stats| {
                stats.gets += 1;
                stats.read_bytes += memory.len() as u64;
            });
            Ok(memory)
        }))
    }

    fn length<'a>(&'a self, key: &'a str) -> RemoteFuture<'a, Option<u64>> {
        Box::pin(self.call(Operation::Length, key, move |lies| {
            let objects = self.shared.objects.borrow();
            Ok(objects.get(key).map(|object| object.bytes.len() as u64 - u64::from(lies)))
        }))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> RemoteFuture<'a, Box<dyn Listing>> {
        Box::pin(self.call(Operation::List, prefix, move |_| {
            let (store, prefix) = (self.clone(), prefix.to_owned());
            Ok(Box::new(MemoryListing { store, prefix, after: String::new() }) as Box<dyn Listing>)
        }))
    }

    fn delete<'a>(&'a self, key: &'a str) -> RemoteFuture<'a, ()> {
        Box::pin(self.call(Operation::Delete, key, move |lies| {
            if !lies && self.shared.objects.borrow_mut().remove(key).is_some() {
                self.count(|stats| stats.deleted += 1);
            }
            Ok(())
        }))
    }
}

struct MemoryUpload {
    store: MemoryStore,
    key: String,
    bytes: Vec<u8>,
}

impl Upload for MemoryUpload {
    fn write(&mut self, bytes: Vec<u8>) -> RemoteFuture<'_, ()> {
        let Self { store, key, bytes: all } = self;
        Box::pin(store.call(Operation::Write, key, move |lies| {
            let kept = bytes.len() - usize::from(lies && !bytes.is_empty());
            all.extend_from_slice(&bytes[..kept]);
            Ok(())
        }))
    }

    fn finish(self: Box<Self>) -> RemoteFuture<'static, ()> {
        let Self { store, key, bytes } = *self;
        Box::pin(async move {
            let done = |lies: bool| {
                let mut bytes = bytes;
                bytes.truncate(bytes.len() - usize::from(lies && !bytes.is_empty()));
                store.insert_object(&key, bytes, store.now());
                store.count(|stats| stats.finished += 1);
                Ok(())
            };
            store.call(Operation::Finish, &key, done).await
        })
    }

    fn abort(self: Box<Self>) -> RemoteFuture<'static, ()> {
        let Self { store, key, .. } = *self;
        Box::pin(async move { store.call(Operation::Abort, &key, |_| Ok(())).await })
    }
}

struct MemoryListing {
    store: MemoryStore,
    prefix: String,
    /// The last key of the previous page.
    after: String,
}

impl Listing for MemoryListing {
    fn next(&mut self) -> RemoteFuture<'_, Vec<RemoteObject>> {
        let Self { store, prefix, after } = self;
        let (objects, below_prefix) = (Rc::clone(&store.shared), prefix.as_str());
        Box::pin(store.call(Operation::List, below_prefix, move |lies| {
            let objects = objects.objects.borrow();
            let below = objects.iter().filter(|(key, _)| key.starts_with(below_prefix));
            let next = below.filter(|(key, _)| **key > *after).take(PAGE);
            let mut page: Vec<RemoteObject> = next
                .map(|(key, object)| RemoteObject {
                    key: key.clone(),
                    bytes: object.bytes.len() as u64,
                    modified: object.modified,
                })
                .collect();
            if let Some(last) = page.last() {
                after.clone_from(&last.key);
            }
            if lies {
                page.reverse();
            }
            Ok(page)
        }))
    }
}
