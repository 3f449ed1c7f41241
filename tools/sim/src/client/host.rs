//! The `Host` that runs the production client on a `pyralog_runtime` core, simulated or real.
//!
//! A core's state never leaves its thread, but the client's tasks must be `Send` because Tokio moves them between
//! threads. On a core the tasks never move, and a [`SendWrapper`] would panic if they did.

use std::cell::RefCell;
use std::fmt;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use pyralog_client::host::{
    ConnectFuture, Host, Job, Listener, Stream as ByteStream, SubmittedRequest,
};
use pyralog_client::{Security, Timestamp};
use pyralog_runtime::net::{ReadHalf, Stream, StreamOptions, WriteHalf};
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{IoError, Task, rng, spawn};
use send_wrapper::SendWrapper;

use super::journal::Journal;

/// The tasks of a killable client, which can be stopped while its core keeps running.
pub(super) type Tasks = Rc<RefCell<Vec<Task<()>>>>;

/// A client host that runs on a core, and reports every request to the journal.
pub(super) struct CoreHost {
    journal: SendWrapper<Rc<Journal>>,
    security: Security,
    /// The owner of the client's tasks. If it is `None`, the tasks are detached.
    tasks: Option<SendWrapper<Tasks>>,
}

impl CoreHost {
    pub(super) fn shared(
        journal: &Rc<Journal>,
        security: Security,
        tasks: Option<&Tasks>,
    ) -> Arc<dyn Host> {
        let journal = SendWrapper::new(Rc::clone(journal));
        Arc::new(Self {
            journal,
            security,
            tasks: tasks.map(|tasks| SendWrapper::new(Rc::clone(tasks))),
        })
    }
}

// These types are unwind safe because a panic ends its task and fails the simulation run, so no code observes broken
// state.
impl UnwindSafe for CoreHost {}
impl RefUnwindSafe for CoreHost {}

impl fmt::Debug for CoreHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CoreHost")
    }
}

impl Host for CoreHost {
    fn spawn(&self, task: Job) {
        let task = spawn(task);
        match &self.tasks {
            Some(tasks) => tasks.borrow_mut().push(task),
            None => task.detach(),
        }
    }

    fn now(&self) -> Duration {
        time::now().since(Monotonic::ZERO)
    }

    fn wall_clock(&self) -> Timestamp {
        Timestamp::new(time::unix_us())
    }

    fn sleep_until(&self, at: Duration) -> Job {
        let mut sleep = SendWrapper::new(time::sleep_until(Monotonic::ZERO.after(at)));
        Box::pin(poll_fn(move |cx| Pin::new(&mut *sleep).poll(cx)))
    }

    fn entropy(&self) -> u64 {
        rng::entropy_u64()
    }

    fn dial(&self, address: &str) -> ConnectFuture {
        let address = address.parse();
        let mut dialling = SendWrapper::new(Box::pin(async move {
            let address = address.map_err(io::Error::other)?;
            Stream::connect(address, StreamOptions::default()).await.map_err(to_std_io_error)
        }));
        Box::pin(async move {
            let stream = poll_fn(|cx| dialling.as_mut().poll(cx).map(|done| done.map(Socket::new)));
            Ok(Box::new(stream.await?) as Box<dyn ByteStream>)
        })
    }

    fn security(&self) -> Option<&Security> {
        Some(&self.security)
    }

    fn asked(&self, question: SubmittedRequest<'_>) -> Option<Listener> {
        let pending = self.journal.record_request(question);
        let told = SendWrapper::new((Rc::clone(&self.journal), pending));
        Some(Box::new(move |ending| {
            let (journal, pending) = told.take();
            journal.record_request_outcome(&pending, ending);
        }))
    }
}

/// A TCP socket on the core.
struct Socket(SendWrapper<(ReadHalf, WriteHalf)>);

impl Socket {
    fn new(stream: Stream) -> Self {
        Self(SendWrapper::new(stream.split()))
    }
}

impl ByteStream for Socket {
    fn poll_read(&mut self, cx: &mut Context<'_>, space: &mut [u8]) -> Poll<io::Result<usize>> {
        // The socket stores the waker, so the future can be dropped after each poll.
        pin!(self.0.0.read(space)).poll(cx).map_err(to_std_io_error)
    }

    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        pin!(self.0.1.write_some(parts)).poll(cx).map_err(to_std_io_error)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` passes the error by value")]
fn to_std_io_error(error: IoError) -> io::Error {
    io::Error::other(error.to_string())
}
