//! The life cycle of an actor: its place in the tree, its signals, its links and its monitors.
//!
//! An actor ends in three steps. Its future is dropped, then its children are cancelled and awaited, and then its exit is published.
//! So when a supervisor restarts a child, nothing of the previous incarnation is still running.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::exit::Exit;
use crate::lock::Lock;

static NEXT_ID: AtomicU64 = AtomicU64::new(1);

tokio::task_local! {
    static CURRENT: Actor;
}

/// A handle to one incarnation of an actor. Dropping it does not affect the actor.
#[derive(Clone)]
pub struct Actor(Arc<Cell>);

/// A future that resolves when an actor and all of its descendants have ended.
#[derive(Debug)]
#[must_use = "a monitor has no effect unless it is awaited"]
pub struct Monitor(oneshot::Receiver<Exit>);

/// An incident that the root of a tree reports.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// An actor has ended with a [failure](Exit::is_failure).
    Failed(&'a Actor, &'a Exit),
    /// A supervisor has started this new incarnation of a child.
    Restarted(&'a Actor),
}

/// A snapshot of an actor.
#[derive(Clone, Debug)]
pub struct ActorStatus {
    /// The actor.
    pub actor: Actor,
    /// The text of [`Actor::set_owner`], which children inherit.
    pub owner: Option<Arc<str>>,
    /// Whether the actor has received a signal to end, or is waiting for its children to end.
    pub is_stopping: bool,
    /// The time since this incarnation started.
    pub age: Duration,
    /// The number of times that its supervisor has restarted it.
    pub restarts: u32,
    /// The number of failures among all its past and present descendants.
    pub failures: u64,
    /// The path and the exit of the last of those.
    pub last_failure: Option<Arc<str>>,
}

pub(crate) type Reporter = Box<dyn Fn(Event<'_>) + Send + Sync>;

/// An actor that is in the tree, and whose exit has not been published. Dropping it publishes the exit.
pub(crate) struct Incarnation {
    pub(crate) actor: Actor,
    exit: Exit,
}

struct Cell {
    id: u64,
    name: &'static str,
    above: Above,
    restarts: u32,
    started: Instant,
    state: Lock<State>,
}

enum Above {
    Parent(Actor),
    Root(Reporter),
}

#[derive(Default)]
struct State {
    is_stop_requested: bool,
    /// The exit with which the actor's future is to be dropped, or has been. An actor that has one gets no more children.
    ending: Option<Exit>,
    has_ended: bool,
    /// Wakes the loop that polls the actor's future.
    task: Option<Waker>,
    /// Wakes [`stop_requested`].
    stop_waiter: Option<Waker>,
    /// It is allocated on first use, because most actors of a large tree are leaves.
    relations: Option<Box<Relations>>,
}

#[derive(Default)]
struct Relations {
    children: BTreeMap<u64, Actor>,
    monitors: Vec<oneshot::Sender<Exit>>,
    links: Vec<Actor>,
    owner: Option<Arc<str>>,
    failures: u64,
    last_failure: Option<Arc<str>>,
}

impl Actor {
    /// Returns the actor whose future is being polled.
    ///
    /// # Panics
    /// Panics outside an actor. A task of `tokio::spawn` is not part of the actor that has spawned it.
    #[must_use]
    pub fn current() -> Self {
        CURRENT.with(Self::clone)
    }

    /// Starts a temporary child as a task of the current runtime. It is cancelled when this actor ends.
    #[expect(clippy::return_self_not_must_use, reason = "the child runs without its handle")]
    pub fn spawn(
        &self,
        name: &'static str,
        body: impl Future<Output: Into<Exit>> + Send + 'static,
    ) -> Self {
        self.child(name, 0).run_task(&Handle::current(), body)
    }

    /// Like [`Actor::spawn`], but runs the child on a blocking thread of `runtime`. Its future may block, and need not be `Send`.
    #[expect(clippy::return_self_not_must_use, reason = "the child runs without its handle")]
    pub fn spawn_thread<F: Future<Output: Into<Exit>>>(
        &self,
        name: &'static str,
        runtime: &Handle,
        body: impl FnOnce() -> F + Send + 'static,
    ) -> Self {
        self.child(name, 0).run_thread(runtime, body)
    }

    /// Returns a number that no other incarnation in this process has.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// Returns the name, which siblings may share.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.0.name
    }

    /// Returns the parent, or `None` for the root.
    #[must_use]
    pub fn parent(&self) -> Option<&Self> {
        match &self.0.above {
            Above::Parent(parent) => Some(parent),
            Above::Root(_) => None,
        }
    }

    /// Returns the ancestors, from the parent to the root.
    pub fn ancestors(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(self.parent(), |it| it.parent())
    }

    /// Returns the names from the root to this actor, such as `server/http/connection`.
    #[must_use]
    pub fn path(&self) -> String {
        self.ancestors().fold(self.name().to_owned(), |path, it| format!("{}/{path}", it.name()))
    }

    /// Records on whose behalf this actor and its future children work.
    pub fn set_owner(&self, owner: &str) {
        let owner = Some(owner.into());
        self.0.state.with(|state| state.relations().owner = owner);
    }

    /// Returns this actor and its descendants. Each is followed by its children, the oldest first.
    #[must_use]
    pub fn tree(&self) -> Vec<ActorStatus> {
        let (mut found, mut pending) = (Vec::new(), vec![self.clone()]);
        while let Some(actor) = pending.pop() {
            found.push(actor.0.state.with(|state| {
                pending.extend(state.children().rev());
                ActorStatus {
                    actor: actor.clone(),
                    owner: state.relations.as_ref().and_then(|it| it.owner.clone()),
                    is_stopping: state.is_stop_requested || state.ending.is_some(),
                    age: actor.0.started.elapsed(),
                    restarts: actor.0.restarts,
                    failures: state.relations.as_ref().map_or(0, |it| it.failures),
                    last_failure: state.relations.as_ref().and_then(|it| it.last_failure.clone()),
                }
            }));
        }
        found
    }

    /// Returns whether this actor and all of its descendants have ended.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.0.state.with(|state| state.has_ended)
    }

    /// Returns a future for the exit of this actor, even if it has already ended.
    pub fn monitor(&self) -> Monitor {
        let (sender, receiver) = oneshot::channel();
        self.0.state.with(|state| {
            if let Some(exit) = state.exit() {
                sender.send(exit).ok(); // The receiver exists.
                return;
            }
            // Pruning only before the vector grows keeps the cost of a call constant on average.
            let monitors = &mut state.relations().monitors;
            if monitors.len() == monitors.capacity() {
                monitors.retain(|it| !it.is_closed());
            }
            monitors.push(sender);
        });
        Monitor(receiver)
    }

    /// Links two actors. When one ends with another exit than [`Exit::Normal`], the other ends with the same exit.
    pub fn link(&self, other: &Self) {
        for (from, to) in [(self, other), (other, self)] {
            let exit = from.0.state.with(|state| {
                if !state.has_ended && state.relations().links.iter().all(|it| it.id() != to.id()) {
                    state.relations().links.push(to.clone());
                }
                state.exit()
            });
            if let Some(exit) = exit {
                to.unlink(from, &exit);
                return;
            }
        }
    }

    /// Drops the actor's future at its next `await`, with [`Exit::Shutdown`].
    pub fn cancel(&self) {
        self.abort(Exit::Shutdown);
    }

    /// Drops the actor's future at its next `await`, with [`Exit::Killed`].
    pub fn kill(&self) {
        self.abort(Exit::Killed);
    }

    /// Sends a [stop request](stop_requested), kills the actor after the grace period, and returns its exit. Without a grace period, the
    /// actor is cancelled.
    pub async fn shut_down(&self, grace: Duration) -> Exit {
        if grace.is_zero() {
            self.cancel();
            return self.monitor().await;
        }
        let waiter = self.0.state.with(|state| {
            state.is_stop_requested = true;
            state.stop_waiter.take()
        });
        waiter.into_iter().for_each(Waker::wake);
        if timeout(grace, self.monitor()).await.is_err() {
            self.kill();
        }
        self.monitor().await
    }

    /// Adds a child to the tree. It is cancelled if this actor is ending.
    pub(crate) fn child(&self, name: &'static str, restarts: u32) -> Incarnation {
        let child = Incarnation::new(name, Above::Parent(self.clone()), restarts);
        let (is_ending, owner) = self.0.state.with(|state| {
            state.relations().children.insert(child.actor.id(), child.actor.clone());
            (state.ending.is_some(), state.relations().owner.clone())
        });
        if owner.is_some() {
            child.actor.0.state.with(|state| state.relations().owner = owner);
        }
        if is_ending {
            child.actor.cancel();
        }
        child
    }

    pub(crate) fn report(&self, event: Event<'_>) {
        match &self.0.above {
            Above::Parent(parent) => parent.report(event),
            // The reporter can panic, for example if standard error is closed.
            Above::Root(reporter) => drop(catch_unwind(AssertUnwindSafe(|| reporter(event)))),
        }
    }

    fn abort(&self, exit: Exit) {
        let task = self.0.state.with(|state| {
            state.ending.get_or_insert(exit);
            state.task.take()
        });
        task.into_iter().for_each(Waker::wake);
    }

    fn unlink(&self, ended: &Self, exit: &Exit) {
        self.0.state.with(|state| state.relations().links.retain(|it| it.id() != ended.id()));
        if *exit != Exit::Normal {
            self.abort(exit.clone());
        }
    }

    /// Polls the actor's future, unless the actor has been aborted.
    fn poll(
        &self,
        body: Pin<&mut impl Future<Output: Into<Exit>>>,
        context: &mut Context<'_>,
    ) -> Poll<Exit> {
        let aborted = self.0.state.with(|state| {
            state.task = Some(context.waker().clone());
            state.ending.clone()
        });
        if let Some(exit) = aborted {
            return Poll::Ready(exit);
        }
        let poll = || CURRENT.sync_scope(self.clone(), || body.poll(context).map(Into::into));
        let polled = catch_unwind(AssertUnwindSafe(poll));
        polled.unwrap_or_else(|payload| Poll::Ready(Exit::of_panic(&*payload)))
    }

    /// Cancels all children, and returns them.
    fn cancel_children(&self) -> Vec<Self> {
        let children: Vec<_> = self.0.state.with(|state| {
            state.ending.get_or_insert(Exit::Shutdown);
            state.children().collect()
        });
        children.iter().for_each(Self::cancel);
        children
    }
}

impl fmt::Debug for Actor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} ({})", self.path(), self.id())
    }
}

impl Future for Monitor {
    type Output = Exit;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Exit> {
        Pin::new(&mut self.0)
            .poll(context)
            .map(|exit| exit.expect("every actor publishes its exit"))
    }
}

impl State {
    fn relations(&mut self) -> &mut Relations {
        self.relations.get_or_insert_default()
    }

    fn children(&self) -> impl DoubleEndedIterator<Item = Actor> {
        self.relations.iter().flat_map(|it| it.children.values().cloned())
    }

    fn exit(&self) -> Option<Exit> {
        self.ending.clone().filter(|_| self.has_ended)
    }
}

impl Incarnation {
    pub(crate) fn root(name: &'static str, reporter: Reporter) -> Self {
        Self::new(name, Above::Root(reporter), 0)
    }

    fn new(name: &'static str, above: Above, restarts: u32) -> Self {
        let (id, state) = (NEXT_ID.fetch_add(1, Ordering::Relaxed), Lock::new(State::default()));
        let cell = Cell { id, name, above, restarts, started: Instant::now(), state };
        // This exit remains if the runtime shuts down first.
        Self { actor: Actor(Arc::new(cell)), exit: Exit::Shutdown }
    }

    pub(crate) fn run_task(
        self,
        runtime: &Handle,
        body: impl Future<Output: Into<Exit>> + Send + 'static,
    ) -> Actor {
        let actor = self.actor.clone();
        runtime.spawn(self.run(Box::pin(body)));
        actor
    }

    pub(crate) fn run_thread<F: Future<Output: Into<Exit>>>(
        self,
        runtime: &Handle,
        body: impl FnOnce() -> F + Send + 'static,
    ) -> Actor {
        let actor = self.actor.clone();
        let run = move || {
            let body = Box::pin(async move { body().await });
            Handle::current().block_on(self.run(body));
        };
        // A thread inherits the priority of the thread that starts it, so a worker of the runtime must do that.
        runtime.spawn(async { drop(tokio::task::spawn_blocking(run)) });
        actor
    }

    /// The future is boxed, because an `async fn` stores an argument twice.
    async fn run(mut self, mut body: Pin<Box<impl Future<Output: Into<Exit>>>>) {
        self.exit = poll_fn(|context| self.actor.poll(body.as_mut(), context)).await;
        if let Err(payload) = catch_unwind(AssertUnwindSafe(|| drop(body))) {
            self.exit = Exit::of_panic(&*payload);
        }
        let children = self.actor.cancel_children();
        if !children.is_empty() {
            // The box keeps the task of an idle actor within 256 bytes.
            Box::pin(async {
                for child in children {
                    child.monitor().await;
                }
            })
            .await;
        }
    }
}

impl Drop for Incarnation {
    fn drop(&mut self) {
        let actor = &self.actor;
        // A monitor must find the failure counted, and the actor removed from the tree.
        if self.exit.is_failure() {
            let text: Arc<str> = format!("{}: {}", actor.path(), self.exit).into();
            for ancestor in actor.ancestors() {
                ancestor.0.state.with(|state| {
                    state.relations().failures += 1;
                    state.relations().last_failure = Some(Arc::clone(&text));
                });
            }
            actor.report(Event::Failed(actor, &self.exit));
        }
        actor.cancel_children();
        if let Some(parent) = actor.parent() {
            parent.0.state.with(|state| state.relations().children.remove(&actor.id()));
        }
        let (exit, monitors, links) = actor.0.state.with(|state| {
            let is_stopped = state.is_stop_requested && self.exit == Exit::Normal;
            let exit = if is_stopped { Exit::Shutdown } else { self.exit.clone() };
            (state.ending, state.has_ended) = (Some(exit.clone()), true);
            (state.task, state.stop_waiter) = (None, None);
            let Relations { monitors, links, .. } = state.relations();
            (exit, std::mem::take(monitors), std::mem::take(links))
        });
        for linked in links {
            linked.unlink(actor, &exit);
        }
        for monitor in monitors {
            monitor.send(exit.clone()).ok(); // The monitor may have been dropped.
        }
    }
}

/// Resolves when the current actor has received a stop request. Outside an actor, it never resolves.
pub fn stop_requested() -> impl Future<Output = ()> {
    poll_fn(|context| {
        let check = |state: &mut State| {
            state.stop_waiter = Some(context.waker().clone());
            state.is_stop_requested
        };
        match CURRENT.try_with(|actor| actor.0.state.with(check)) {
            Ok(true) => Poll::Ready(()),
            _ => Poll::Pending,
        }
    })
}
