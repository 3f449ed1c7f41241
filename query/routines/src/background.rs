//! Runs the jobs, transforms and actors of all databases, each as a child of the current actor.
//!
//! Every query server runs all of them. A job commits its scheduled time with its changes, and a [stream] is
//! fenced, so the servers need not know each other.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use pyralog_actors::Actor;
use pyralog_client::{ErrorCode, ErrorReply};
use pyralog_engine::failure::Failure;
use pyralog_engine::session::ServerAccount;
use pyralog_tables::module::{Modules, Routine, RoutineKind, StreamLogs};
use pyralog_tables::{Connection, Databases, Interface};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::limits::{BACKGROUND_PAUSE, BACKOFF_MAX};
use crate::program::Program;
use crate::stream;

const MICROSECONDS: i64 = 1_000_000;

/// The environment of the background routines of a query server.
pub struct Background {
    /// The databases of the server.
    pub databases: Arc<Databases>,
    /// The account that reads and writes the logs of transforms and actors.
    pub account: Arc<dyn ServerAccount>,
    /// The logs that they may use if accounts exist. A final `*` matches any rest.
    pub allowed_logs: Vec<String>,
    /// Reports the failure of a routine.
    pub warn: fn(&str),
}

/// A routine of a database.
struct Assignment {
    background: Arc<Background>,
    database: String,
    modules: Arc<Modules>,
    routine: Routine,
}

/// The actors of a database's routines, in the order of [`Modules::routines`].
#[derive(Default)]
struct Running {
    modules: Arc<Modules>,
    actors: Vec<Actor>,
}

impl Background {
    /// Keeps an actor running for each background routine, until the current actor ends.
    pub async fn run(self: Arc<Self>) {
        let mut all = BTreeMap::<String, Running>::new();
        loop {
            // Statements report why the log server or a database is unavailable.
            if let Ok(names) = self.databases.names().await {
                all.retain(|name, _| names.contains(name));
                for name in names {
                    let Ok(modules) = Box::pin(self.connect(&name).modules()).await else {
                        continue;
                    };
                    self.reconcile(all.entry(name.clone()).or_default(), &name, modules);
                }
            }
            sleep(BACKGROUND_PAUSE).await;
        }
    }

    fn connect(&self, database: &str) -> Connection {
        Connection::new(Arc::clone(&self.databases), Interface::Server, Some(database.to_owned()))
    }

    /// Replaces all actors of a database if a module has changed, and otherwise those that have ended.
    fn reconcile(self: &Arc<Self>, running: &mut Running, database: &str, modules: Arc<Modules>) {
        if !Arc::ptr_eq(&running.modules, &modules) && running.modules.all != modules.all {
            running.actors.drain(..).for_each(|actor| actor.cancel());
        }
        running.modules = modules;
        let parent = Actor::current();
        let alive: Vec<_> = parent.tree().iter().map(|it| it.actor.id()).collect();
        let routines = running.modules.routines().filter(|it| it.kind.is_background());
        for (index, routine) in routines.enumerate() {
            if running.actors.get(index).is_some_and(|it| alive.contains(&it.id())) {
                continue;
            }
            let assignment = Assignment {
                background: Arc::clone(self),
                database: database.to_owned(),
                modules: Arc::clone(&running.modules),
                routine: routine.clone(),
            };
            let name = match routine.kind {
                RoutineKind::Job { .. } => "job",
                RoutineKind::Transform(_) => "transform",
                _ => "actor",
            };
            let actor = parent.spawn_thread(name, &Handle::current(), move || assignment.run());
            match running.actors.get_mut(index) {
                Some(ended) => *ended = actor,
                None => running.actors.push(actor),
            }
        }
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
        self.actors.iter().for_each(Actor::cancel);
    }
}

impl Assignment {
    /// Runs the routine, and starts it again after each failure.
    async fn run(self) {
        let (mut reported, mut backoff) = (String::new(), BACKGROUND_PAUSE);
        loop {
            let began = Instant::now();
            let Err(failure) = Box::pin(self.attempt()).await;
            let (database, name) = (&self.database, self.routine.name.in_sql());
            let text =
                format!("the routine {name} of the database {database} has failed: {failure}");
            if text != reported {
                (self.background.warn)(&text);
                reported = text;
            }
            if began.elapsed() > BACKOFF_MAX {
                backoff = BACKGROUND_PAUSE;
            }
            sleep(backoff).await;
            backoff = (2 * backoff).min(BACKOFF_MAX);
        }
    }

    async fn attempt(&self) -> Result<Infallible, Failure> {
        let (client, rights) = Arc::clone(&self.background.account).client().await?;
        match &self.routine.kind {
            RoutineKind::Job { every, offset } => loop {
                let [every, offset] = [every.get(), *offset].map(|it| i64::from(it) * MICROSECONDS);
                let now = client.now().get();
                let due = now - (now - offset).rem_euclid(every);
                let connection = self.background.connect(&self.database);
                Box::pin(connection.run_job(&self.routine.name, due)).await?;
                let wait = u64::try_from(due + every - client.now().get()).unwrap_or(0);
                sleep(Duration::from_micros(wait)).await;
            },
            RoutineKind::Transform(logs) | RoutineKind::Actor(logs) => {
                if !rights.account.is_empty() {
                    self.background.check_logs(logs)?;
                }
                let program = Program::of(&self.modules).await?;
                let id = format!("batuta.{}.{}", self.database, self.routine.name.in_sql());
                Box::pin(stream::run(&client, &id, (&program, &self.routine), logs)).await
            }
            _ => unreachable!("the other routines run in statements"),
        }
    }
}
