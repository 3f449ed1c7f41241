//! Tests of mailboxes, signals, links and monitors. `query/actors/judge` tests the strategies of supervisors.

use std::future::pending;
use std::time::Duration;

use pyralog_actors::{
    Actor, AskError, Backoff, ChildSpec, Event, Exit, Intensity, Reply, SendError, Strategy,
    Supervisor, mailbox, stop_requested,
};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// A time that no test reaches.
const LONG: Duration = Duration::from_hours(1);

/// A time limit that a test lets elapse.
const SHORT: Duration = Duration::from_millis(1);

fn root() -> Actor {
    Supervisor::new(Strategy::OneForOne, []).start("root", |_| ())
}

fn paths(root: &Actor) -> Vec<String> {
    root.tree().iter().map(|it| it.actor.path()).collect()
}

fn crash() {
    panic!("boom");
}

#[tokio::test]
async fn a_full_or_closed_mailbox_returns_the_message() {
    let (address, inbox) = mailbox(2);
    assert_eq!([1, 2, 3].map(|it| address.try_send(it)), [Ok(()), Ok(()), Err(SendError::Full(3))]);
    assert_eq!(tokio::join!(address.send(4), inbox.receive()), (Ok(()), Some(1)));
    let closing = async { drop(inbox) };
    assert_eq!(tokio::join!(biased; address.send(5), closing).0, Err(SendError::Closed(5)));
    assert_eq!(address.try_send(6), Err(SendError::Closed(6)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_messages_of_each_sender_keep_their_order() {
    let (root, (address, inbox)) = (root(), mailbox(3));
    for sender in 0..8 {
        let address = address.clone();
        root.spawn("sender", async move {
            for number in 0..2000 {
                address.send((sender, number)).await.unwrap();
            }
        });
    }
    let mut expected = [0; 8];
    for _ in 0..8 * 2000 {
        let (sender, number) = inbox.receive().await.unwrap();
        assert_eq!(number, expected[sender]);
        expected[sender] += 1;
    }
}

#[tokio::test]
async fn a_request_without_a_reply_reports_the_reason() {
    let (address, inbox) = mailbox::<Reply<()>>(2);
    assert_eq!(address.ask(SHORT, |it| it).await, Err(AskError::Timeout));
    let queued = tokio::join!(biased; address.ask(LONG, |it| it), async { drop(inbox) }).0;
    assert_eq!(queued, Err(AskError::NoReply));
    assert_eq!(address.ask(LONG, |it| it).await, Err(AskError::Closed));
}

#[tokio::test]
async fn a_panic_ends_only_the_actor_and_its_descendants() {
    let root = root();
    root.spawn("sibling", pending::<()>());
    let (started, running) = oneshot::channel();
    let failing = root.spawn("failing", async { running.await.map(|()| crash()) });
    let child = failing.spawn_thread("child", &Handle::current(), || async {
        started.send(()).unwrap();
        pending::<()>().await;
    });
    assert_eq!(failing.monitor().await, Exit::Failed("panicked: boom".into()));
    assert_eq!(paths(&failing), ["root/failing"]);
    assert_eq!(paths(&root), ["root", "root/sibling"]);
    assert_eq!(child.monitor().await, Exit::Shutdown);
    let status = root.tree().remove(0);
    assert_eq!(status.failures, 1);
    assert_eq!(status.last_failure.as_deref(), Some("root/failing: panicked: boom"));
    assert_eq!(failing.spawn("late", async { crash() }).monitor().await, Exit::Shutdown);
}

#[tokio::test]
async fn panics_in_a_destructor_and_in_the_reporter_are_contained() {
    struct Bomb;
    impl Drop for Bomb {
        fn drop(&mut self) {
            crash();
        }
    }
    let (root, bomb) = (Supervisor::new(Strategy::OneForOne, []).start("root", |_| crash()), Bomb);
    let actor = root.spawn("actor", async move { drop((pending::<()>().await, bomb)) });
    assert_eq!(actor.shut_down(Duration::ZERO).await, Exit::Failed("panicked: boom".into()));
}

#[tokio::test]
async fn links_propagate_every_exit_except_a_normal_one() {
    let root = root();
    let [a, b, c] = ["a", "b", "c"].map(|name| root.spawn(name, pending::<()>()));
    let finished = root.spawn("finished", async {});
    for (one, other) in [(&a, &b), (&c, &b), (&a, &finished)] {
        one.link(other);
    }
    assert_eq!(finished.monitor().await, Exit::Normal);
    a.kill();
    assert_eq!(c.monitor().await, Exit::Killed);
    let late = root.spawn("late", pending::<()>());
    late.link(&a);
    assert_eq!(late.monitor().await, Exit::Killed);
}

#[tokio::test]
async fn an_actor_that_ignores_a_stop_request_is_killed() {
    let root = root();
    assert_eq!(root.spawn("polite", stop_requested()).shut_down(LONG).await, Exit::Shutdown);
    assert_eq!(root.spawn("deaf", pending::<()>()).shut_down(SHORT).await, Exit::Killed);
}

#[tokio::test]
async fn a_mailbox_that_is_never_empty_delays_no_signal() {
    let (address, inbox) = mailbox(1);
    let busy = root().spawn("busy", async move {
        while address.try_send(()).is_ok() && inbox.receive().await.is_some() {}
    });
    tokio::task::yield_now().await;
    assert_eq!(busy.shut_down(LONG).await, Exit::Shutdown);
}

#[tokio::test]
async fn a_restart_keeps_the_queued_messages_until_the_supervisor_escalates() {
    let ((address, inbox), (log, events)) = (mailbox::<u32>(8), mailbox(8));
    for message in [1, 2, 3] {
        address.try_send(message).unwrap();
    }
    let child = ChildSpec::thread("child", move || {
        let inbox = inbox.clone();
        async move { Err::<(), _>(inbox.receive().await.unwrap()) }
    });
    let supervisor = Supervisor::new(Strategy::OneForOne, [child])
        .intensity(Intensity { restarts_max: 2, period: LONG })
        .backoff(Backoff { first: SHORT, max: SHORT });
    let root = supervisor.start("root", move |event| {
        if let Event::Failed(actor, exit) = event {
            log.try_send(format!("{} {exit}", actor.name())).unwrap();
        }
    });
    assert_eq!(root.monitor().await, Exit::Escalated);
    for expected in ["child 1", "child 2", "child 3", "root too many restarts"] {
        assert_eq!(events.receive().await.unwrap(), expected);
    }
    assert_eq!(address.try_send(4), Err(SendError::Closed(4)));
}

#[test]
fn a_runtime_that_shuts_down_publishes_the_exits() {
    let runtime = || tokio::runtime::Builder::new_current_thread().build().unwrap();
    let actor = runtime().block_on(async { root().spawn("actor", pending::<()>()) });
    assert_eq!(runtime().block_on(actor.monitor()), Exit::Shutdown);
}
