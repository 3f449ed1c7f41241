//! Runs the jobs, transforms and actors of all databases under supervisors.
//!
//! ```text
//! database                restarts its children without limit
//!   job, transform, actor
//!   flock
//!     members
//!       member            one for each partition of the input
//!   lease                 keeps a tree of `defsupervisor` on one server
//!     supervisor
//! ```
//!
//! Every query server runs all of them. A job commits its scheduled time with its changes, and a [stream] is fenced, so a result
//! never depends on what a server knows about the others.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use pyralog_actors::{Actor, Backoff, ChildSpec, Exit, Intensity, Strategy, Supervisor};
use pyralog_client::{Client, ErrorCode, ErrorReply, PartitionId};
use pyralog_engine::failure::Failure;
use pyralog_engine::session::ServerAccount;
use pyralog_tables::module::{self, Modules, Routine, RoutineKind, StreamLogs, Supervision};
use pyralog_tables::{Connection, Databases, Interface};
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::limits::{BACKGROUND_PAUSE, BACKOFF_MAX, FLOCK_MEMBERS_MAX};
use crate::program::Program;
use crate::stream;

const MICROSECONDS: i64 = 1_000_000;

const BACKOFF: Backoff = Backoff { first: BACKGROUND_PAUSE, max: BACKOFF_MAX };

/// The environment of the background routines of a query server.
pub struct Background {
    /// The databases of the server.
    pub databases: Arc<Databases>,
    /// The account that reads and writes the logs of transforms and actors.
    pub account: Arc<dyn ServerAccount>,
    /// The logs that they may use if accounts exist. A final `*` matches any rest.
    pub allowed_logs: Vec<String>,
    /// Returns whether this server, among those of its flock, should do the work with this name.
    pub is_assigned: Box<Placement>,
}

type Placement = dyn Fn(&str) -> bool + Send + Sync;

/// A routine of a database.
#[derive(Clone)]
struct Assignment {
    background: Arc<Background>,
    database: String,
    modules: Arc<Modules>,
    routine: Routine,
}

/// The supervisor of a database's routines. Dropping it cancels them.
struct Running {
    modules: Arc<Modules>,
    supervisor: Actor,
}

impl Background {
    /// Keeps a supervisor running for each database, until the current actor ends.
    pub async fn run(self: Arc<Self>) {
        let mut all = BTreeMap::<String, Running>::new();
        loop {
            // Statements report why the log server or a database is unavailable.
            if let Ok(names) = self.databases.names().await {
                all.retain(|name, it| names.contains(name) && !it.supervisor.has_ended());
                for name in names {
                    let Ok(modules) = self.connect(&name).modules().await else {
                        continue;
                    };
                    let is_current = |it: &Running| {
                        Arc::ptr_eq(&it.modules, &modules) || it.modules.all == modules.all
                    };
                    if all.get(&name).is_some_and(is_current) {
                        continue;
                    }
                    all.remove(&name);
                    all.extend(self.start(&name, modules).map(|it| (name, it)));
                }
            }
            sleep(BACKGROUND_PAUSE).await;
        }
    }

    fn connect(&self, database: &str) -> Connection {
        Connection::new(Arc::clone(&self.databases), Interface::Server, Some(database.to_owned()))
    }

    /// Starts the routines of a database, if it has any.
    fn start(self: &Arc<Self>, database: &str, modules: Arc<Modules>) -> Option<Running> {
        let roots = modules.routines().filter(|it| it.kind.is_background());
        let roots = roots.filter(|it| modules.supervisors_of(&it.name).next().is_none());
        let child = |routine: &Routine| {
            let assignment = Assignment {
                background: Arc::clone(self),
                database: database.to_owned(),
                modules: Arc::clone(&modules),
                routine: routine.clone(),
            };
            assignment.root()
        };
        let children: Vec<_> = roots.map(child).collect();
        (!children.is_empty()).then(|| Running {
            supervisor: Actor::current().spawn("database", unlimited(children).supervise()),
            modules,
        })
    }

    /// Checks that the operator has allowed these logs. Write access to a database's log suffices to store any routine.
    fn check_logs(&self, logs: &StreamLogs) -> Result<(), Failure> {
        let is_allowed = |log: &&String| {
            let matches = |pattern: &String| match pattern.strip_suffix('*') {
                Some(prefix) => log.starts_with(prefix) && !log.starts_with('_'),
                None => pattern == *log,
            };
            self.allowed_logs.iter().any(matches)
        };
        let Some(log) = logs.outputs().chain([&logs.from]).find(|it| !is_allowed(it)) else {
            return Ok(());
        };
        let text = format!("the log `{log}` is not in --transform-logs");
        Err(ErrorReply::new(ErrorCode::Denied, text).into())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.supervisor.cancel();
    }
}

/// Returns a supervisor that never gives up.
fn unlimited(children: impl IntoIterator<Item = ChildSpec>) -> Supervisor {
    let intensity = Intensity { restarts_max: usize::MAX, period: Duration::ZERO };
    Supervisor::new(Strategy::OneForOne, children).intensity(intensity).backoff(BACKOFF)
}

impl Assignment {
    /// Returns the actor of a routine that no `defsupervisor` lists.
    fn root(self) -> ChildSpec {
        match &self.routine.kind {
            RoutineKind::Supervisor(supervision) => {
                let supervisor = self.supervisor(supervision);
                ChildSpec::task("lease", move || {
                    let (this, supervisor) = (self.clone(), supervisor.clone());
                    async move { this.exit(Box::pin(this.run_tree(supervisor)).await) }
                })
            }
            kind if kind.is_flock() => ChildSpec::task("flock", move || {
                let this = self.clone();
                async move { this.exit(Box::pin(this.run_flock()).await) }
            }),
            _ => self.child(),
        }
    }

    fn child(self) -> ChildSpec {
        let name = match &self.routine.kind {
            RoutineKind::Supervisor(supervision) => {
                return ChildSpec::supervisor("supervisor", self.supervisor(supervision));
            }
            RoutineKind::Job { .. } => "job",
            RoutineKind::Transform(_) => "transform",
            _ => "actor",
        };
        ChildSpec::thread(name, move || self.clone().run(None))
    }

    fn supervisor(&self, supervision: &Supervision) -> Supervisor {
        let strategy = match supervision.strategy {
            module::Strategy::OneForOne => Strategy::OneForOne,
            module::Strategy::OneForAll => Strategy::OneForAll,
            module::Strategy::RestForOne => Strategy::RestForOne,
        };
        let siblings = &self.modules.all[&self.routine.name.module].routines;
        let children = supervision.children.iter().filter_map(|name| {
            let routine = siblings.iter().find(|it| it.name.local == *name)?.clone();
            Some(Self { routine, ..self.clone() }.child())
        });
        let intensity = Intensity {
            restarts_max: supervision.max_restarts.into(),
            period: Duration::from_secs(supervision.max_seconds.into()),
        };
        Supervisor::new(strategy, children).intensity(intensity).backoff(BACKOFF)
    }

    /// Returns the name of the routine's lease, consumer group and transactions.
    fn id(&self, partition: Option<PartitionId>) -> String {
        let member = partition.map_or_default(|it| format!(".{it}"));
        format!("batuta.{}.{}{member}", self.database, self.routine.name.in_sql())
    }

    fn exit<T>(&self, result: Result<T, Failure>) -> Exit {
        let place = format!("{}.{}", self.database, self.routine.name.in_sql());
        result.map(drop).map_err(|it| it.within(&place)).into()
    }

    async fn client(&self) -> Result<Client, Failure> {
        let (client, rights) = Arc::clone(&self.background.account).client().await?;
        if let Some(logs) = self.routine.kind.logs().filter(|_| !rights.account.is_empty()) {
            self.background.check_logs(logs)?;
        }
        Ok(client)
    }

    /// Runs a supervisor on one server. After it has given up, the lease keeps the other servers from trying again.
    async fn run_tree(&self, supervisor: Supervisor) -> Result<Infallible, Failure> {
        let lease = stream::acquire_lease(&self.client().await?, &self.id(None)).await?;
        Actor::current().spawn("supervisor", supervisor.supervise());
        lease.lost().await;
        Err(stream::taken_over())
    }

    /// Supervises a member for each partition. Ends when partitions are added, so that it is restarted with their members.
    async fn run_flock(&self) -> Result<(), Failure> {
        let (client, logs) = (self.client().await?, self.routine.kind.logs());
        let input = &logs.expect("a flock has logs").from;
        let count = client.metadata(input).await?.shards.len();
        if count > FLOCK_MEMBERS_MAX {
            let text = format!("the input of a flock can have {FLOCK_MEMBERS_MAX} partitions");
            return Err(Failure::usage(text));
        }
        let members = (0..).take(count).map(PartitionId::new).map(|partition| {
            let this = self.clone();
            ChildSpec::task("member", move || this.clone().run_member(partition))
        });
        let members = Actor::current().spawn("members", unlimited(members).supervise());
        while !members.has_ended() && client.metadata(input).await?.shards.len() == count {
            sleep(BACKGROUND_PAUSE).await;
        }
        Ok(())
    }

    /// Runs the instance for a partition while it is assigned to this server, and otherwise occupies no thread.
    async fn run_member(self, partition: PartitionId) {
        let (id, background) = (self.id(Some(partition)), Arc::clone(&self.background));
        let until_assigned = async |wanted: bool| {
            while (background.is_assigned)(&id) != wanted {
                sleep(BACKGROUND_PAUSE).await;
            }
        };
        until_assigned(true).await;
        let run = move || self.run(Some(partition));
        let instance = Actor::current().spawn_thread("instance", &Handle::current(), run);
        tokio::select! {
            _ = instance.monitor() => {}
            () = until_assigned(false) => {}
        }
    }

    /// Runs a job, a transform or an actor until it fails.
    async fn run(self, partition: Option<PartitionId>) -> Exit {
        self.exit(Box::pin(self.attempt(partition)).await)
    }

    async fn attempt(&self, partition: Option<PartitionId>) -> Result<Infallible, Failure> {
        let client = self.client().await?;
        match &self.routine.kind {
            RoutineKind::Job { every, offset } => loop {
                let [every, offset] = [every.get(), *offset].map(|it| i64::from(it) * MICROSECONDS);
                let now = client.now().get();
                let due = now - (now - offset).rem_euclid(every);
                let connection = self.background.connect(&self.database);
                connection.run_job(&self.routine.name, due).await?;
                let wait = u64::try_from(due + every - client.now().get()).unwrap_or(0);
                sleep(Duration::from_micros(wait)).await;
            },
            RoutineKind::Transform(logs) | RoutineKind::Actor(logs) => {
                let (program, id) = (Program::of(&self.modules).await?, self.id(partition));
                let code = (&*program, &self.routine);
                Box::pin(stream::run(&client, &id, code, logs, partition)).await
            }
            _ => unreachable!("the other routines run in statements, or supervise"),
        }
    }
}
