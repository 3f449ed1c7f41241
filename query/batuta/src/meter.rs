//! Enforces the limits of the sandbox.
//!
//! Every loop whose length a program controls charges steps to a [`Meter`], in the virtual machine, the built-in functions, the
//! reader and the compiler alike. Every [`STEPS_PER_CHECK`] steps, the meter checks all limits and the cancellation flag. Every
//! recursion in Rust passes through [`Metered::nested`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::error::{Result, error};
use crate::limits::{
    BYTES_PER_STEP, DEPTH_DEFAULT, MEMORY_BYTES_DEFAULT, NESTING_MAX, STEPS_DEFAULT,
    STEPS_PER_CHECK, STEPS_PER_SLICE, TIME_DEFAULT,
};
use crate::memory::live_bytes;

/// The stack that one level of recursion may use. The most is needed to compile a regular expression without optimization.
const STACK_RESERVE_BYTES: usize = 256 << 10;

/// The size of the segments by which the stack grows.
const STACK_SEGMENT_BYTES: usize = 2 << 20;

/// The resources that one evaluation or one call may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The number of steps. A step is a call, an iteration of a loop, or an element that a built-in function processes.
    pub steps: u64,
    /// The bytes of the values and frames that the program has created and still uses.
    pub memory_bytes: usize,
    /// The number of unfinished calls. Tail calls do not count.
    pub depth: usize,
    /// The running time. It excludes the time for which a task is paused or waits to be resumed.
    pub time: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            steps: STEPS_DEFAULT,
            memory_bytes: MEMORY_BYTES_DEFAULT,
            depth: DEPTH_DEFAULT,
            time: TIME_DEFAULT,
        }
    }
}

/// A flag with which another thread stops a program. Clones share the flag.
#[derive(Clone, Debug, Default)]
pub struct Cancellation(pub(crate) Arc<AtomicBool>);

impl Cancellation {
    /// Makes the running program, and every later one, fail at its next check of the limits.
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns whether the flag is set. A host function that waits should check it.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Lets programs run again.
    pub fn reset(&self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Counts the resources of a running program. Operations on values take a meter, because their cost depends on the values.
#[derive(Debug)]
pub struct Meter {
    pub(crate) limits: Limits,
    pub(crate) cancellation: Cancellation,
    /// Whether the program has used up its time slice.
    pub(crate) should_pause: bool,
    steps: u64,
    unchecked_steps: usize,
    nesting: usize,
    /// The thread's count of live bytes at which this program would use no memory.
    memory_floor: usize,
    /// The memory and the time that the program had used when it was last suspended.
    used: (usize, Duration),
    resumed: Instant,
}

impl Meter {
    /// Creates a meter for work on the current thread, and starts its clock.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            cancellation: Cancellation::default(),
            should_pause: false,
            steps: 0,
            unchecked_steps: 0,
            nesting: 0,
            memory_floor: live_bytes(),
            used: (0, Duration::ZERO),
            resumed: now(),
        }
    }

    /// Counts work that is about to be done.
    ///
    /// # Errors
    /// Fails if the program has exceeded a limit or is cancelled.
    #[inline]
    pub fn charge(&mut self, steps: usize) -> Result<()> {
        // Unlike a saturating addition, this bound costs nothing for a constant.
        self.unchecked_steps += steps.min(usize::MAX - STEPS_PER_CHECK);
        if self.unchecked_steps < STEPS_PER_CHECK { Ok(()) } else { self.check() }
    }

    /// Checks that the program may allocate this many more bytes. Call it before an allocation whose size the program controls.
    ///
    /// # Errors
    /// Fails if the allocation would exceed the memory limit.
    pub fn reserve(&mut self, bytes: usize) -> Result<()> {
        let limit = self.limits.memory_bytes;
        if self.memory_bytes().saturating_add(bytes) > limit {
            return Err(error!(Memory, "the program needs more than {limit} bytes of memory"));
        }
        Ok(())
    }

    /// Counts a pass over text.
    #[inline]
    pub(crate) fn scan(&mut self, text: &str) -> Result<()> {
        self.charge(1 + text.len() / BYTES_PER_STEP)
    }

    /// Appends to a string that is not yet a value, and therefore not yet counted.
    #[inline]
    pub(crate) fn write(&mut self, out: &mut String, text: &str) -> Result<()> {
        self.scan(text)?;
        if out.capacity() - out.len() < text.len() {
            self.reserve((out.len() + text.len()).max(2 * out.capacity()))?;
        }
        out.push_str(text);
        Ok(())
    }

    #[cold]
    pub(crate) fn check(&mut self) -> Result<()> {
        let slice = self.steps / STEPS_PER_SLICE;
        self.steps = self.steps.saturating_add(std::mem::take(&mut self.unchecked_steps) as u64);
        self.should_pause |= self.steps / STEPS_PER_SLICE != slice;
        let Limits { steps, time, .. } = self.limits;
        if self.cancellation.is_cancelled() {
            Err(error!(Cancelled, "the program was cancelled"))
        } else if self.steps > steps {
            Err(error!(Steps, "the program needs more than {steps} steps"))
        } else if self.elapsed() >= time {
            Err(error!(Time, "the program runs for more than {time:?}"))
        } else {
            self.reserve(0)
        }
    }

    /// Forgets all use of resources. The next call must be [`Self::resume`].
    pub(crate) fn reset(&mut self) {
        (self.steps, self.unchecked_steps, self.should_pause) = (0, 0, false);
        self.used = (0, Duration::ZERO);
    }

    /// Stops counting time and memory, so that the thread can do other work.
    pub(crate) fn suspend(&mut self) {
        self.used = (self.memory_bytes(), self.elapsed());
    }

    /// Continues to count time and memory, on any thread.
    pub(crate) fn resume(&mut self) {
        self.memory_floor = live_bytes().wrapping_sub(self.used.0);
        self.resumed = now();
    }

    fn memory_bytes(&self) -> usize {
        // The difference is negative if the program has freed arguments that the host created.
        live_bytes().wrapping_sub(self.memory_floor).cast_signed().max(0).cast_unsigned()
    }

    fn elapsed(&self) -> Duration {
        self.used.1 + now().duration_since(self.resumed)
    }
}

/// The state of a recursive algorithm.
pub(crate) trait Metered: Sized {
    fn meter(&mut self) -> &mut Meter;

    /// Runs one level of a recursion: charges a step, limits the nesting, and grows the stack if it is nearly full.
    fn nested<T>(&mut self, level: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let meter = self.meter();
        meter.charge(1)?;
        if meter.nesting == NESTING_MAX {
            return Err(error!(Depth, "forms or values are nested more than {NESTING_MAX} deep"));
        }
        meter.nesting += 1;
        let result = stacker::maybe_grow(STACK_RESERVE_BYTES, STACK_SEGMENT_BYTES, || level(self));
        self.meter().nesting -= 1;
        result
    }
}

impl Metered for Meter {
    fn meter(&mut self) -> &mut Meter {
        self
    }
}

#[expect(clippy::disallowed_methods, reason = "a time limit must interrupt a running program")]
fn now() -> Instant {
    Instant::now()
}
