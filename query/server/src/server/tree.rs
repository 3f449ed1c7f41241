//! The supervision tree of the query server, its listeners and its background work.
//!
//! ```text
//! server
//!   maintenance
//!     builds          one child for each index or columnar copy that a statement has requested
//!     views, indexes, copies, databases, feeds, iceberg, logins
//!   routines          one child for each database with background routines
//!   inspector         one child for each request that lists or kills actors
//!   flock             a proxy for each other query server, and a relay for each session with one
//!   postgres
//!     connection
//!       query
//!   http
//!     connection
//!       query
//!     websocket
//!       request, stream, subscription
//!         query
//!     log_reader      reads a log for the GraphQL subscriptions of an account
//!     peer            a connection from another query server
//!       worker, exchange
//! ```
//!
//! The children of `server` and `maintenance` are restarted. The others are temporary, because only their clients can resume them.

use std::sync::Arc;

use pyralog_actors::{
    Actor, Backoff, ChildSpec, Event, Intensity, Mailbox, Strategy, Supervisor, mailbox,
};
use pyralog_client::{Permission, Scope, VIEWS_LOG};
use pyralog_engine::bridge::{self, Build};
use pyralog_engine::failure::Failure;
use pyralog_engine::session::Session;
use pyralog_routines::Background;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::logins::Logins;
use super::{Shared, flock, iceberg};
use crate::limits::{
    ACCEPT_PAUSE, BUILDS_WAITING_MAX, REFRESH_PAUSE, RESTART_DELAY_MAX, RESTART_DELAY_MIN,
    RESTART_PERIOD, RESTARTS_MAX,
};
use crate::output::plain;

/// A kind of derived data that the server keeps up to date.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Derived {
    Views,
    Indexes,
    Copies,
}

/// Starts the tree on the current runtime, and returns its root.
pub(super) fn start(children: impl IntoIterator<Item = ChildSpec>) -> Actor {
    supervisor(children).start("server", |event| match event {
        Event::Failed(actor, exit) => {
            eprintln!("warning: the actor {actor:?} has failed: {}", plain(&exit.to_string()));
        }
        Event::Restarted(actor) => eprintln!("warning: restarted the actor {actor:?}"),
        _ => {}
    })
}

fn supervisor(children: impl IntoIterator<Item = ChildSpec>) -> Supervisor {
    Supervisor::new(Strategy::OneForOne, children)
        .intensity(Intensity { restarts_max: RESTARTS_MAX, period: RESTART_PERIOD })
        .backoff(Backoff { first: RESTART_DELAY_MIN, max: RESTART_DELAY_MAX })
}

/// Returns the supervisor of all background work, which runs at low priority. From now on, it runs the builds of this process.
pub(super) fn maintenance(shared: &Arc<Shared>) -> ChildSpec {
    let (builder, builds) = mailbox(BUILDS_WAITING_MAX);
    // A build that is dropped releases its locks, and a later statement requests it again.
    bridge::supervise_builds(move |build| drop(builder.try_send(build)));
    let refresher = |name, derived| {
        let shared = Arc::clone(shared);
        ChildSpec::thread(name, move || refresh(Arc::clone(&shared), derived))
    };
    let (swept, relayed) = (Arc::clone(&shared.databases), Arc::clone(&shared.databases));
    let (logins, exported) = (Arc::clone(&shared.logins), Arc::clone(shared));
    let children = [
        ChildSpec::task("builds", move || run_builds(builds.clone())),
        refresher("views", Derived::Views),
        refresher("indexes", Derived::Indexes),
        refresher("copies", Derived::Copies),
        ChildSpec::task("databases", move || {
            Arc::clone(&swept).maintain(|name, failure| {
                eprintln!("warning: cannot maintain the database {name}: {failure}");
            })
        }),
        ChildSpec::task("feeds", move || Arc::clone(&relayed).relay_feeds()),
        ChildSpec::thread("iceberg", move || iceberg::maintain(Arc::clone(&exported))),
        ChildSpec::task("logins", move || close_idle_logins(Arc::clone(&logins))),
    ];
    ChildSpec::supervisor("maintenance", supervisor(children)).on(&shared.runtimes.analytical)
}

/// Returns the actor that runs the jobs, transforms and actors of all databases, at low priority.
pub(super) fn routines(shared: &Arc<Shared>) -> ChildSpec {
    let member = Arc::clone(shared);
    let background = Arc::new(Background {
        databases: Arc::clone(&shared.databases),
        account: Arc::clone(&shared.logins) as _,
        allowed_logs: shared.transform_logs.clone(),
        is_assigned: Box::new(move |name| flock::owns(&member, |it| &it.routines, name)),
    });
    ChildSpec::task("routines", move || Arc::clone(&background).run())
        .on(&shared.runtimes.analytical)
}

/// Returns an actor that serves each connection in a child. Its socket stays open while it restarts.
pub(super) fn listener<F>(
    name: &'static str,
    socket: TcpListener,
    connections_max: usize,
    serve: impl Fn(TcpStream) -> F + Send + Sync + 'static,
) -> ChildSpec
where
    F: Future<Output = ()> + Send + 'static,
{
    let parts = Arc::new((socket, serve));
    ChildSpec::task(name, move || {
        let parts = Arc::clone(&parts);
        async move { accept(&parts.0, connections_max, &parts.1).await }
    })
}

/// Serves up to `connections_max` connections concurrently. Further connections wait in the kernel's backlog.
async fn accept<F>(socket: &TcpListener, connections_max: usize, serve: impl Fn(TcpStream) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(connections_max));
    loop {
        let permit = Arc::clone(&permits).acquire_owned().await;
        let Ok((stream, _)) = socket.accept().await else {
            sleep(ACCEPT_PAUSE).await; // Out of descriptors, for example.
            continue;
        };
        // Without this option, a response of several messages waits 40 ms for a delayed acknowledgement. A socket on which the
        // call fails is already closed.
        stream.set_nodelay(true).ok();
        let done = serve(stream);
        Actor::current().spawn("connection", async move {
            done.await;
            drop(permit);
        });
    }
}

async fn run_builds(builds: Mailbox<Build>) {
    while let Some(Build { name, work }) = builds.receive().await {
        Actor::current().spawn(name, work);
    }
}

async fn close_idle_logins(logins: Arc<Logins>) {
    loop {
        sleep(REFRESH_PAUSE).await;
        logins.close_idle();
    }
}

/// Periodically refreshes materialized views or the indexes of logs, or removes the columnar copies of deleted records.
async fn refresh(shared: Arc<Shared>, derived: Derived) {
    let mut has_warned = false;
    loop {
        match own_session(&shared).await {
            Ok(mut session) => {
                let refreshed = match derived {
                    Derived::Views => session.refresh_all().await,
                    Derived::Indexes => session.refresh_indexes().await,
                    Derived::Copies => session.clean_copies().await,
                };
                refreshed.ok(); // The next query on the log or view reports the error.
                has_warned = false;
                if derived == Derived::Copies
                    && let Err(failure) = session.clean_shared_cache(None).await
                {
                    eprintln!("warning: {}", plain(failure.message()));
                }
            }
            Err(failure) if failure.is_refusal() && derived == Derived::Views && !has_warned => {
                let text = failure.message();
                eprintln!("warning: this program's own account cannot look up views: {text}");
                has_warned = true;
            }
            Err(_) => {} // Queries report that the log server is unavailable.
        }
        sleep(REFRESH_PAUSE).await;
    }
}

/// Returns a session of the server's own account, if that may read the catalog.
async fn own_session(shared: &Shared) -> Result<Session, Failure> {
    let (own, rights) = shared.logins.own().await?;
    rights.require(Permission::Read, Scope::Log, VIEWS_LOG)?;
    Session::with_client(own.client.clone(), shared.settings.clone(), &shared.cache)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_panic_closes_only_its_connection() {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let root = start([listener("divider", socket, 2, async |mut stream: TcpStream| {
            while let Ok(divisor) = stream.read_u8().await {
                stream.write_u8(100 / divisor).await.unwrap();
            }
        })]);
        let mut streams = Vec::new();
        for _ in 0..2 {
            streams.push(TcpStream::connect(address).await.unwrap());
        }
        for (index, divisor, expected) in [(0, 1, Some(100)), (1, 0, None), (0, 4, Some(25))] {
            streams[index].write_u8(divisor).await.unwrap();
            assert_eq!(streams[index].read_u8().await.ok(), expected);
        }
        let found: Vec<_> = root.tree().iter().map(|it| (it.actor.name(), it.failures)).collect();
        assert_eq!(found, [("server", 1), ("divider", 1), ("connection", 0)]);
    }

    #[tokio::test]
    async fn a_panic_ends_only_its_build() {
        let ((builder, builds), (started, actors)) = (mailbox(2), mailbox(2));
        let root = start([ChildSpec::task("builds", move || run_builds(builds.clone()))]);
        for name in ["slow", "failing"] {
            let started = started.clone();
            let work = Box::pin(async move {
                started.try_send(Actor::current()).unwrap();
                assert_eq!(name, "slow");
                pending::<()>().await;
            });
            assert!(builder.try_send(Build { name, work }).is_ok());
        }
        actors.receive().await.unwrap();
        assert!(actors.receive().await.unwrap().monitor().await.is_failure());
        let found: Vec<_> = root.tree().iter().map(|it| (it.actor.name(), it.restarts)).collect();
        assert_eq!(found, [("server", 0), ("builds", 0), ("slow", 0)]);
    }
}
