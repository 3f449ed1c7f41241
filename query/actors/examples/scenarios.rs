//! Runs the scenarios of `query/actors/judge/judge.py`, one for each line of standard input, and prints their events.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::str::SplitWhitespace;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use pyralog_actors::{
    Actor, ActorRef, ChildSpec, Exit, Intensity, Mailbox, Restart, Strategy, Supervisor, mailbox,
};

/// A time that no scenario reaches.
const LONG: Duration = Duration::from_hours(1);

/// The scheduler rounds without an event after which the tree counts as idle. A restart of the deepest tree needs fewer than 100.
const IDLE_ROUNDS: usize = 300;

thread_local! {
    static EVENTS: Cell<usize> = const { Cell::new(0) };
}

struct Worker {
    /// The number of starts that will fail.
    refusals: Arc<AtomicU32>,
    orders: ActorRef<String>,
}

struct Scenario<'a> {
    words: SplitWhitespace<'a>,
    workers: BTreeMap<&'static str, Worker>,
}

impl<'a> Scenario<'a> {
    fn word(&mut self) -> &'a str {
        self.words.next().expect("the scenario is complete")
    }

    fn number(&mut self) -> u32 {
        self.word().parse().expect("the word is a number")
    }

    fn supervisor(&mut self) -> Supervisor {
        let strategy = match self.word() {
            "one_for_one" => Strategy::OneForOne,
            "one_for_all" => Strategy::OneForAll,
            _ => Strategy::RestForOne,
        };
        let intensity = Intensity { restarts_max: self.number() as usize, period: LONG };
        Supervisor::new(strategy, (0..self.number()).map(|_| self.child())).intensity(intensity)
    }

    fn child(&mut self) -> ChildSpec {
        let name: &str = self.word().to_owned().leak();
        let restart = match self.word() {
            "permanent" => Restart::Permanent,
            "transient" => Restart::Transient,
            _ => Restart::Temporary,
        };
        let child = match self.word() {
            "supervisor" => ChildSpec::supervisor(name, self.supervisor()),
            "graceful" => self.worker(name).grace(LONG),
            _ => self.worker(name),
        };
        child.restart(restart)
    }

    fn worker(&mut self, name: &'static str) -> ChildSpec {
        let (refusals, (orders, inbox)) = (Arc::new(AtomicU32::new(self.number())), mailbox(1));
        self.workers.insert(name, Worker { refusals: Arc::clone(&refusals), orders });
        ChildSpec::with_init(name, move |ready| {
            let (refusals, inbox) = (Arc::clone(&refusals), inbox.clone());
            async move {
                if refusals.try_update(Relaxed, Relaxed, |it| it.checked_sub(1)).is_ok() {
                    record("refuse", name);
                    return Exit::Failed("refused".into());
                }
                record("start", name);
                ready.confirm();
                work(name, inbox).await
            }
        })
    }

    fn act(&mut self, root: &Actor) {
        let (name, action, refusals) = (self.word(), self.word(), self.number());
        let worker = &self.workers[name];
        worker.refusals.store(refusals, Relaxed);
        match root.tree().iter().find(|it| it.actor.name() == name) {
            Some(running) if action == "kill" => running.actor.kill(),
            Some(_) => worker.orders.try_send(action.to_owned()).expect("the worker is idle"),
            None => {}
        }
    }
}

async fn work(name: &str, inbox: Mailbox<String>) -> Exit {
    match inbox.receive().await.as_deref() {
        None => {
            record("stop", name);
            Exit::Shutdown
        }
        Some("normal") => Exit::Normal,
        Some("shutdown") => Exit::Shutdown,
        Some("error") => Exit::Failed("error".into()),
        Some(_) => std::panic::resume_unwind(Box::new("crash")),
    }
}

fn record(event: &str, name: &str) {
    EVENTS.set(EVENTS.get() + 1);
    print!("{event}:{name} ");
}

/// Waits until the tree is idle, and prints the number of its actors.
async fn settle(root: &Actor) {
    let mut seen = None;
    while seen.replace(EVENTS.get()) != Some(EVENTS.get()) {
        for _ in 0..IDLE_ROUNDS {
            tokio::task::yield_now().await;
        }
    }
    print!("alive:{} ", root.tree().iter().filter(|it| !it.is_stopping).count());
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::io::Result<()> {
    for line in std::io::stdin().lines() {
        let line = line?;
        let mut scenario = Scenario { words: line.split_whitespace(), workers: BTreeMap::new() };
        let root = scenario.supervisor().start("root", |_| ());
        settle(&root).await;
        for _ in 0..scenario.number() {
            scenario.act(&root);
            settle(&root).await;
        }
        root.shut_down(LONG).await;
        println!();
    }
    Ok(())
}
