//! Supervisors, which start their children in order, restart them, and stop them in reverse order.
//!
//! This module executes the steps that [`decisions`] returns.

mod decisions;

use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use crate::actor::{Actor, Event, Incarnation, Monitor, stop_requested};
use crate::exit::Exit;
pub use decisions::{Backoff, Intensity, Restart, Strategy};
use decisions::{Decisions, Policy, Step};

/// The definition of a supervisor.
#[derive(Clone)]
pub struct Supervisor {
    policy: Policy,
    children: Arc<[ChildSpec]>,
}

/// The definition of a supervised child. By default, the child is permanent, has no grace period, and runs on its supervisor's
/// runtime.
pub struct ChildSpec {
    name: &'static str,
    restart: Restart,
    grace: Duration,
    runtime: Option<Handle>,
    launch: Box<Launch>,
}

type Launch = dyn Fn(Incarnation, &Handle, Ready) -> Actor + Send + Sync;

/// The token with which a child reports that it has initialized. A child that drops it instead has failed to start, and must end.
#[derive(Debug)]
pub struct Ready(oneshot::Sender<()>);

impl Ready {
    /// Lets the supervisor start its next child.
    pub fn confirm(self) {
        self.0.send(()).ok(); // The supervisor may have been killed.
    }
}

impl ChildSpec {
    /// Defines a child that runs as a task. `body` is called for each incarnation.
    pub fn task<F>(name: &'static str, body: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output: Into<Exit>> + Send + 'static,
    {
        Self::with_init(name, move |ready| {
            let body = body();
            ready.confirm();
            body
        })
    }

    /// Like [`ChildSpec::task`], but the supervisor waits until the child is [`Ready`].
    pub fn with_init<F>(
        name: &'static str,
        body: impl Fn(Ready) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output: Into<Exit>> + Send + 'static,
    {
        let body = Arc::new(body);
        Self::new(name, move |child, runtime, ready| {
            // The child calls `body`, so that a panic in it does not end the supervisor.
            let body = Arc::clone(&body);
            child.run_task(runtime, async move { body(ready).await })
        })
    }

    /// Defines a child that runs on a blocking thread. Its future may block, and need not be `Send`.
    pub fn thread<F>(name: &'static str, body: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output: Into<Exit>>,
    {
        let body = Arc::new(body);
        Self::new(name, move |child, runtime, ready| {
            let body = Arc::clone(&body);
            ready.confirm();
            child.run_thread(runtime, move || body())
        })
    }

    /// Defines a child that is a supervisor. It has unlimited time to stop its own children.
    #[must_use]
    pub fn supervisor(name: &'static str, supervisor: Supervisor) -> Self {
        Self::with_init(name, move |ready| supervisor.clone().run(ready)).grace(Duration::MAX)
    }

    /// Sets the exits after which the child is restarted.
    #[must_use]
    pub fn restart(self, restart: Restart) -> Self {
        Self { restart, ..self }
    }

    /// Sets the time that the child has to [stop](Actor::shut_down).
    #[must_use]
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Sets the runtime on which the child runs.
    #[must_use]
    pub fn on(self, runtime: &Handle) -> Self {
        Self { runtime: Some(runtime.clone()), ..self }
    }

    fn new(
        name: &'static str,
        launch: impl Fn(Incarnation, &Handle, Ready) -> Actor + Send + Sync + 'static,
    ) -> Self {
        let (restart, launch) = (Restart::Permanent, Box::new(launch));
        Self { name, restart, grace: Duration::ZERO, runtime: None, launch }
    }

    /// Starts an incarnation, and waits until it is ready. Returns `None` if it has ended instead.
    async fn start(&self, restarts: u32) -> Option<Actor> {
        let (ready, confirmed) = oneshot::channel();
        let runtime = self.runtime.clone().unwrap_or_else(Handle::current);
        let incarnation = Actor::current().child(self.name, restarts);
        let child = (self.launch)(incarnation, &runtime, Ready(ready));
        if confirmed.await.is_err() {
            child.monitor().await;
            return None;
        }
        if restarts > 0 {
            child.report(Event::Restarted(&child));
        }
        Some(child)
    }
}

impl Supervisor {
    /// Defines a supervisor with the defaults of Erlang/OTP: one restart in five seconds, without a backoff.
    pub fn new(strategy: Strategy, children: impl IntoIterator<Item = ChildSpec>) -> Self {
        let intensity = Intensity { restarts_max: 1, period: Duration::from_secs(5) };
        let backoff = Backoff { first: Duration::ZERO, max: Duration::ZERO };
        Self {
            policy: Policy { strategy, intensity, backoff },
            children: children.into_iter().collect(),
        }
    }

    /// Sets the rate of restarts above which the supervisor stops its children, and ends with [`Exit::Escalated`].
    #[must_use]
    pub fn intensity(mut self, intensity: Intensity) -> Self {
        self.policy.intensity = intensity;
        self
    }

    /// Sets the delays before restarts.
    #[must_use]
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.policy.backoff = backoff;
        self
    }

    /// Starts the supervisor on the current runtime, as the root of a tree. `reporter` receives the events of the whole tree.
    pub fn start(
        self,
        name: &'static str,
        reporter: impl Fn(Event<'_>) + Send + Sync + 'static,
    ) -> Actor {
        Incarnation::root(name, Box::new(reporter)).run_task(&Handle::current(), self.supervise())
    }

    /// Runs the supervisor as the body of an actor, such as a [temporary child](Actor::spawn).
    pub async fn supervise(self) -> Exit {
        self.run(Ready(oneshot::channel().0)).await
    }

    async fn run(self, ready: Ready) -> Exit {
        let (epoch, mut ready) = (Instant::now(), Some(ready));
        let mut decisions = Decisions::new(self.policy, self.children.iter().map(|it| it.restart));
        let mut running: Vec<_> = self.children.iter().map(|_| None).collect();
        loop {
            match decisions.next(epoch.elapsed()) {
                Step::Start { child, restarts } => {
                    match self.children[child].start(restarts).await {
                        Some(actor) => running[child] = Some((actor.monitor(), actor)),
                        None => decisions.start_failed(child, epoch.elapsed()),
                    }
                }
                Step::Stop { child } => {
                    let (_, actor) =
                        running[child].take().expect("only a running child is stopped");
                    actor.shut_down(self.children[child].grace).await;
                }
                Step::Wait { until } => {
                    ready.take().into_iter().for_each(Ready::confirm);
                    let due = async {
                        match until.and_then(|it| epoch.checked_add(it)) {
                            Some(deadline) => sleep_until(deadline).await,
                            None => pending().await,
                        }
                    };
                    tokio::select! {
                        biased;
                        () = stop_requested() => decisions.end(Exit::Shutdown),
                        (child, exit) = next_exit(&mut running) => {
                            decisions.exited(child, &exit, epoch.elapsed());
                        }
                        () = due => {}
                    }
                }
                Step::End(exit) => return exit,
            }
        }
    }
}

/// Waits until a child ends, and removes it. Returns its position and its exit.
async fn next_exit(running: &mut [Option<(Monitor, Actor)>]) -> (usize, Exit) {
    poll_fn(|context| {
        for (position, slot) in running.iter_mut().enumerate() {
            if let Some((monitor, _)) = slot
                && let Poll::Ready(exit) = Pin::new(monitor).poll(context)
            {
                *slot = None;
                return Poll::Ready((position, exit));
            }
        }
        Poll::Pending
    })
    .await
}
