//! The threads that run a core's blocking calls. They report their results through the core's doorbell.

use super::executor::reactor;
use crate::channel::{OnceSender, oneshot};
use crate::doorbell::Doorbell;
use crate::limits::BLOCKING_THREADS;
use crossbeam_queue::SegQueue;
use slab::Slab;
use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::sync::Arc;

type AnyValue = Box<dyn Any + Send>;

/// A core's blocking pool. Its queues are bounded by the number of tasks that wait for a call. The threads end when the
/// pool is dropped.
pub(super) struct BlockingPool {
    /// The calls and their results, each with its key in `callers`.
    calls: crossbeam_channel::Sender<(usize, Box<dyn FnOnce() -> AnyValue + Send>)>,
    results: Arc<SegQueue<(usize, AnyValue)>>,
    callers: RefCell<Slab<OnceSender<AnyValue>>>,
}

impl BlockingPool {
    /// Starts the threads, which inherit the CPU affinity of the current thread.
    pub(super) fn start(name: &str, bell: &Arc<Doorbell>) -> io::Result<Self> {
        let (calls, receiver) = crossbeam_channel::unbounded();
        let pool = Self { calls, results: Arc::default(), callers: RefCell::default() };
        for _ in 0..BLOCKING_THREADS {
            let (calls, results, bell) =
                (receiver.clone(), Arc::clone(&pool.results), Arc::clone(bell));
            std::thread::Builder::new().name(format!("{name}-pool")).spawn(move || {
                for (key, call) in calls {
                    results.push((key, call()));
                    bell.ring();
                }
            })?;
        }
        Ok(pool)
    }

    /// Passes the results of the finished calls to their callers.
    pub(super) fn deliver_results(&self) {
        while let Some((key, result)) = self.results.pop() {
            let caller = self.callers.borrow_mut().remove(key);
            caller.send(result).ok(); // An error means that the caller was dropped.
        }
    }
}

/// Runs `call` on the blocking pool. `call` must not panic, or the caller waits forever.
pub(crate) async fn blocking<R: Send + 'static>(call: impl FnOnce() -> R + Send + 'static) -> R {
    let (reactor, (sender, receiver)) = (reactor(), oneshot());
    let key = reactor.blocking.callers.borrow_mut().insert(sender);
    let sent = reactor.blocking.calls.send((key, Box::new(move || Box::new(call()))));
    assert!(sent.is_ok(), "the threads live as long as the pool");
    let result = receiver.await.expect("the pool keeps the sender until it has sent");
    *result.downcast().expect("the call returns this type")
}
