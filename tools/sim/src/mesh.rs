//! A lossy message transport for simulations without servers. A message is a closure that runs on the receiver's core.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::channel::{Receiver, Sender, bounded, oneshot};
use pyralog_runtime::rng::Rng;
use pyralog_runtime::{spawn, time};

/// A closure to run on a node's core. It receives the node's process state `P`. The closure runs immediately, and the
/// future that it returns is then spawned.
pub(crate) type Job<P> = Box<dyn FnOnce(&Rc<P>) -> Pin<Box<dyn Future<Output = ()>>>>;

/// The maximum time in milliseconds until a sender notices that a message was lost. This models the detection of a
/// broken connection.
const LOSS_DETECTION_MS_MAX: u64 = 100;

/// The lossy transport between nodes. `P` is the state of a node's process.
pub(crate) struct Mesh<P> {
    rng: RefCell<Rng>,
    /// The job queue of each node's running process.
    jobs: Vec<RefCell<Option<Sender<Job<P>>>>>,
    /// On average, one in `loss` messages is lost.
    loss: u64,
    is_calm: Cell<bool>,
}

impl<P: 'static> Mesh<P> {
    /// Creates a mesh of `nodes` nodes that loses one in `loss` messages.
    pub(crate) fn new(nodes: usize, rng: Rng, loss: u64) -> Self {
        let jobs = (0..nodes).map(|_| RefCell::default()).collect();
        Self { rng: RefCell::new(rng), jobs, loss, is_calm: Cell::new(false) }
    }

    /// Returns a random number below `bound`.
    pub(crate) fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    /// Returns whether fault injection has stopped.
    pub(crate) fn is_fault_free(&self) -> bool {
        self.is_calm.get()
    }

    /// Stops losing messages.
    pub(crate) fn stop_faults(&self) {
        self.is_calm.set(true);
    }

    /// Creates the job queue for a newly started process. [`serve`] executes the jobs.
    pub(crate) fn connect(&self, at: usize) -> Receiver<Job<P>> {
        let (sender, receiver) = bounded(1024);
        self.jobs[at].replace(Some(sender));
        receiver
    }

    fn is_lost(&self) -> bool {
        !self.is_fault_free() && self.below(self.loss) == 0
    }

    /// Runs `call` in the process of node `at`. Returns `None` if the call did not run or its outcome is unknown.
    pub(crate) async fn call_node<T, F>(
        &self,
        at: usize,
        call: impl FnOnce(&Rc<P>) -> F + 'static,
    ) -> Option<T>
    where
        T: 'static,
        F: Future<Output = T> + 'static,
    {
        let (sender, receiver) = oneshot();
        let job: Job<P> = Box::new(|process| {
            let answer = call(process);
            Box::pin(async move {
                // An error means that the caller has stopped waiting for the response.
                sender.send(answer.await).ok();
            })
        });
        if !self.is_lost() {
            self.jobs[at].borrow().as_ref()?.try_send(job).ok()?;
            if let Ok(answer) = receiver.await
                && !self.is_lost()
            {
                return Some(answer);
            }
        }
        time::sleep(Duration::from_millis(self.below(LOSS_DETECTION_MS_MAX))).await;
        None
    }
}

/// Executes the jobs that are sent to a process, until the process exits.
pub(crate) async fn serve<P: 'static>(process: Rc<P>, mut jobs: Receiver<Job<P>>) {
    while let Some(job) = jobs.recv().await {
        spawn(job(&process)).detach(); // The task ends with the process.
    }
}
