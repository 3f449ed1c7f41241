//! Tests of the reactor: turns, timers and the blocking pool.

use crate::harness::{Count, config, run};
use futures_util::FutureExt;
use pyralog_runtime::{spawn, spawn_blocking, start, time, yield_if_needed, yield_now};
use std::future::{pending, poll_fn};
use std::task::Poll;
use std::time::Duration;

#[test]
fn timers_fire_while_a_task_only_yields() {
    run(|_| async {
        let timer = spawn(time::sleep(Duration::from_micros(100)));
        while !timer.is_finished() {
            yield_if_needed().await;
        }
    });
}

#[test]
fn timers_and_blocking_calls_complete_while_a_task_keeps_waking_itself() {
    run(|_| async {
        let _busy = spawn(poll_fn(|context| {
            context.waker().wake_by_ref();
            Poll::<()>::Pending
        }));
        time::sleep(Duration::from_micros(100)).await;
        assert_eq!(spawn_blocking(|| 5).await, Ok(5));
    });
}

#[test]
fn timers_fire_in_the_order_of_their_deadlines() {
    run(|_| async {
        let start = time::now();
        let until = |ms| spawn(time::sleep_until(start + Duration::from_millis(ms)));
        let (never, second, first) = (until(u64::MAX), until(2), until(1));
        second.await.unwrap();
        assert_eq!((first.now_or_never(), never.now_or_never()), (Some(Ok(())), None));
    });
}

#[test]
fn core_does_not_sleep_before_a_chain_of_cancellations_has_ended() {
    run(|_| async {
        // Each cancelled task cancels the next without being polled, and the last one wakes this task.
        let (sender, receiver) = pyralog_runtime::channel::oneshot::<()>();
        let hold = |held: Box<dyn std::any::Any>| {
            spawn(async move {
                pending::<()>().await;
                drop(held);
            })
        };
        let first = (0..10).fold(hold(Box::new(sender)), |next, _| hold(Box::new(next)));
        yield_now().await;
        drop(first);
        yield_now().await;
        assert!(matches!(receiver.now_or_never(), Some(Err(_))));
    });
}

#[test]
fn one_slow_blocking_call_does_not_hold_up_the_next() {
    run(|_| async {
        let gate = Count::default();
        let (waits, opens) = (gate.clone(), gate.clone());
        // The first call ends only after the second has run, so a pool with one thread would deadlock.
        let slow = spawn(spawn_blocking(move || {
            while waits.get() == 0 {
                std::thread::yield_now();
            }
        }));
        yield_now().await;
        spawn_blocking(move || opens.add(1)).await.unwrap();
        slow.await.unwrap().unwrap();
    });
}

#[test]
fn many_machines_in_a_row_leave_no_descriptors_behind() {
    let open = || std::fs::read_dir("/proc/self/fd").unwrap().count();
    // Other tests in this process also open and close descriptors, so measure the growth over many runs.
    let before = open();
    for _ in 0..60 {
        start(&config(2), |_| async {}).unwrap().join().unwrap();
    }
    let grown = open().saturating_sub(before);
    // glommio leaks one descriptor, the eventfd, for every executor.
    assert!(grown < 120 + 60, "{grown} more descriptors after 120 cores");
}
