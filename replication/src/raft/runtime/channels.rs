//! Adapts the runtime's primitives to openraft's MPSC, oneshot and watch channels.

use std::cell::{Ref, RefCell};
use std::future::Future;
use std::ops::{Deref, DerefMut};
use std::rc::{Rc, Weak};

use openraft_rt::{
    Mpsc, MpscReceiver, MpscSender, MpscWeakSender, Oneshot, OneshotSender, RecvError, SendError,
    TryRecvError, Watch, WatchReceiver, WatchSender,
};
use pyralog_runtime::channel::{
    Closed, Dropped, Event, FairLock, FairLockGuard, OnceReceiver, OnceSender, Receiver, Sender,
    bounded, oneshot,
};

/// Bounded multi-producer, single-consumer queues.
#[derive(Debug)]
pub struct Queue;

/// The sending half of a queue. The queue closes when the last clone is dropped.
#[derive(Debug)]
pub struct QueueSender<T>(Rc<Sender<T>>);

/// A weak sender, which does not keep the queue open.
#[derive(Debug)]
pub struct WeakQueueSender<T>(Weak<Sender<T>>);

/// The receiving half of a queue.
#[derive(Debug)]
pub struct QueueReceiver<T>(Receiver<T>);

impl Mpsc for Queue {
    type Sender<T> = QueueSender<T>;
    type Receiver<T> = QueueReceiver<T>;
    type WeakSender<T> = WeakQueueSender<T>;

    fn channel<T>(buffer: usize) -> (QueueSender<T>, QueueReceiver<T>) {
        let (sender, receiver) = bounded(buffer);
        (QueueSender(Rc::new(sender)), QueueReceiver(receiver))
    }
}

impl<T> Clone for QueueSender<T> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<T> Clone for WeakQueueSender<T> {
    fn clone(&self) -> Self {
        Self(Weak::clone(&self.0))
    }
}

impl<T> MpscSender<Queue, T> for QueueSender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        self.0.send(message).await.map_err(|Closed(message)| SendError(message))
    }

    fn downgrade(&self) -> WeakQueueSender<T> {
        WeakQueueSender(Rc::downgrade(&self.0))
    }
}

impl<T> MpscWeakSender<Queue, T> for WeakQueueSender<T> {
    fn upgrade(&self) -> Option<QueueSender<T>> {
        self.0.upgrade().map(QueueSender)
    }
}

impl<T> MpscReceiver<T> for QueueReceiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> {
        self.0.recv()
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.try_recv().ok_or_else(|| {
            if self.0.is_closed() { TryRecvError::Disconnected } else { TryRecvError::Empty }
        })
    }
}

/// Oneshot channels, which carry a single value.
#[derive(Debug)]
pub struct Once;

/// The sending half of a oneshot channel.
#[derive(Debug)]
pub struct OnceSent<T>(OnceSender<T>);

impl Oneshot for Once {
    type Sender<T> = OnceSent<T>;
    type Receiver<T> = OnceReceiver<T>;
    type ReceiverError = Dropped;

    fn channel<T>() -> (OnceSent<T>, OnceReceiver<T>) {
        let (sender, receiver) = oneshot();
        (OnceSent(sender), receiver)
    }
}

impl<T> OneshotSender<T> for OnceSent<T> {
    fn send(self, value: T) -> Result<(), T> {
        self.0.send(value)
    }
}

/// A mutex whose guard may be held across an `await`.
#[derive(Debug)]
pub struct Mutex<T> {
    lock: FairLock,
    value: RefCell<T>,
}

/// A guard that gives exclusive access to the value of a `Mutex`.
pub struct Guard<'a, T> {
    value: std::cell::RefMut<'a, T>,
    _turn: FairLockGuard,
}

impl<T: 'static> openraft_rt::Mutex<T> for Mutex<T> {
    type Guard<'a> = Guard<'a, T>;

    fn new(value: T) -> Self {
        Self { lock: FairLock::default(), value: RefCell::new(value) }
    }

    async fn lock(&self) -> Guard<'_, T> {
        let turn = self.lock.take().await;
        Guard { value: self.value.borrow_mut(), _turn: turn }
    }
}

impl<T> Deref for Guard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for Guard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

/// Watch channels, whose receivers see only the latest value.
#[derive(Debug)]
pub struct Watched;

#[derive(Debug)]
struct Shared<T> {
    value: RefCell<T>,
    version: std::cell::Cell<u64>,
    changed: Event,
}

/// The sending half of a watch channel. Receivers are notified when the last clone is dropped.
#[derive(Debug)]
pub struct WatchedSender<T> {
    shared: Rc<Shared<T>>,
    alive: Rc<SenderGuard>,
}

/// Notifies the receivers when the last sender is dropped.
#[derive(Debug)]
struct SenderGuard(Event);

impl Drop for SenderGuard {
    fn drop(&mut self) {
        self.0.notify_all();
    }
}

/// The receiving half of a watch channel.
#[derive(Debug)]
pub struct WatchedReceiver<T> {
    shared: Rc<Shared<T>>,
    alive: Weak<SenderGuard>,
    seen: u64,
}

impl Watch for Watched {
    type Sender<T> = WatchedSender<T>;
    type Receiver<T> = WatchedReceiver<T>;
    type Ref<'a, T: 'a> = Ref<'a, T>;

    fn channel<T>(init: T) -> (WatchedSender<T>, WatchedReceiver<T>) {
        let changed = Event::new();
        let alive = Rc::new(SenderGuard(changed.clone()));
        let shared = Shared { value: RefCell::new(init), version: 0.into(), changed };
        let sender = WatchedSender { shared: Rc::new(shared), alive };
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T> Clone for WatchedSender<T> {
    fn clone(&self) -> Self {
        Self { shared: Rc::clone(&self.shared), alive: Rc::clone(&self.alive) }
    }
}

impl<T> Clone for WatchedReceiver<T> {
    fn clone(&self) -> Self {
        Self { shared: Rc::clone(&self.shared), alive: Weak::clone(&self.alive), seen: self.seen }
    }
}

impl<T> WatchSender<Watched, T> for WatchedSender<T> {
    fn send(&self, value: T) -> Result<(), openraft_rt::watch::SendError<T>> {
        if Rc::strong_count(&self.shared) == Rc::strong_count(&self.alive) {
            return Err(openraft_rt::watch::SendError(value)); // There are no receivers left.
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        let is_changed = modify(&mut self.shared.value.borrow_mut());
        if is_changed {
            self.shared.version.set(self.shared.version.get() + 1);
            self.shared.changed.notify_all();
        }
        is_changed
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.shared.value.borrow()
    }

    fn subscribe(&self) -> WatchedReceiver<T> {
        let shared = Rc::clone(&self.shared);
        let seen = shared.version.get();
        WatchedReceiver { shared, alive: Rc::downgrade(&self.alive), seen }
    }
}

impl<T> WatchReceiver<Watched, T> for WatchedReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            let changed = self.shared.changed.listen();
            let version = self.shared.version.get();
            if version != self.seen {
                self.seen = version;
                return Ok(());
            }
            if self.alive.strong_count() == 0 {
                return Err(RecvError(()));
            }
            changed.await;
        }
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.shared.value.borrow()
    }

    fn borrow_and_update(&mut self) -> Ref<'_, T> {
        self.seen = self.shared.version.get();
        self.shared.value.borrow()
    }
}
