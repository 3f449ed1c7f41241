//! The pulse thread, a plain thread that wakes an executor if none of the executor's tasks has run for 20 ms. If the
//! executor stays idle, the thread wakes it ten times per second.
//!
//! If the preemption timer fires before any task has run, glommio 0.9 concludes that nothing is runnable and sleeps
//! despite runnable tasks (glommio/glommio#53). A timer on the same executor does not help, because the timer's own
//! task may be one of the tasks that are stuck. A wake-up from another thread does help.

use crate::doorbell::Doorbell;
use crate::limits::{PULSE_PERIOD, PULSES_UNTIL_IDLE};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

/// Number of pulse periods since a task of the core last ran.
#[derive(Clone, Copy, Debug, Default)]
struct IdlePeriods(u32);

impl IdlePeriods {
    /// Returns whether to wake the core after this period. `stirred` is whether one of its tasks ran in the period.
    fn is_due(&mut self, stirred: bool) -> bool {
        self.0 = if stirred { 0 } else { self.0.wrapping_add(1) };
        match self.0 {
            0 | 1 => false, // most waiting tasks become runnable soon
            ..PULSES_UNTIL_IDLE => self.0.is_power_of_two(),
            _ => self.0.is_multiple_of(PULSES_UNTIL_IDLE),
        }
    }
}

/// Handle of the pulse thread. Dropping it stops the thread.
#[derive(Debug)]
pub(crate) struct Pulse {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Pulse {
    pub(crate) fn start(name: &str, bells: Vec<Arc<Doorbell>>) -> io::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread =
            std::thread::Builder::new().name(format!("{name}-pulse")).spawn(move || {
                let mut quiet = vec![IdlePeriods::default(); bells.len()];
                while !stopped.load(Ordering::Acquire) {
                    std::thread::park_timeout(PULSE_PERIOD);
                    for (bell, quiet) in bells.iter().zip(&mut quiet) {
                        if quiet.is_due(bell.take_activity()) {
                            bell.pulse();
                        }
                    }
                }
            })?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for Pulse {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            if thread.join().is_err() {
                tracing::error!("the pulse thread panicked");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicUsize;
    use std::task::{Context, Wake, Waker};

    /// Simulates a core's wake-up task that has been woken but never runs. The pulse thread exists to get a core out of
    /// this state.
    struct Woken {
        count: AtomicUsize,
        waiting: std::thread::Thread,
    }

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.count.fetch_add(1, Ordering::SeqCst);
            self.waiting.unpark();
        }
    }

    #[test]
    fn a_core_at_rest_is_woken_less_often_until_a_task_runs() {
        let mut quiet = IdlePeriods::default();
        let mut woken =
            |periods: u32, stirred| (0..periods).filter(|_| quiet.is_due(stirred)).count();
        assert_eq!(woken(50, true), 0, "it runs");
        assert_eq!(woken(1, false), 0, "just now");
        assert_eq!(woken(9, false), 4);
        assert_eq!(woken(100, false), 10, "at rest");
        assert_eq!(woken(1, true), 0, "it runs again");
        assert_eq!(woken(9, false), 3);
    }

    #[test]
    fn pulse_goes_on_waking_a_task_that_was_woken_and_did_not_run() {
        let bell = Arc::new(Doorbell::new());
        let waiting = std::thread::current();
        let woken = Arc::new(Woken { count: AtomicUsize::new(0), waiting });
        let waker = Waker::from(Arc::clone(&woken));
        assert!(!bell.poll(&Context::from_waker(&waker)));
        bell.ring();
        bell.ring();
        assert_eq!(woken.count.load(Ordering::SeqCst), 1, "rings are coalesced");
        let pulse = Pulse::start("test", vec![Arc::clone(&bell)]).unwrap();
        while woken.count.load(Ordering::SeqCst) < 4 {
            std::thread::park();
        }
        bell.retire();
        drop(pulse);
        drop(waker);
        assert_eq!(Arc::strong_count(&woken), 1, "no waker is left behind");
    }
}
