//! The virtual machine: runs bytecode on a stack of registers.
//!
//! The machine never calls itself. Frames are on the heap, and every function that takes a function, such as `map`, is written in
//! Batuta. So recursion in a program cannot overflow the thread's stack, and the machine can stop at any call and continue later,
//! on another thread.
//!
//! Frames overlap. The arguments of a call are the first registers of the callee, and its result replaces the callee:
//!
//! ```text
//! | caller's registers … | callee | argument 0 | argument 1 | callee's other registers … |
//!                                 ^ base
//! ```

mod instructions;

use std::mem;
use std::sync::Arc;

use instructions::Slots;

use crate::builtins::{self, Body, wrong_count};
use crate::bytecode::{Closure, Register, Window};
use crate::error::{Error, Result, error};
use crate::limits::REGISTERS_MAX;
use crate::memory::{Cells, Charge};
use crate::meter::Meter;
use crate::namespace::Global;
use crate::task::Progress;
use crate::value::{List, Value, Vector};

/// The state of one call from the host.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    stack: Vec<Value>,
    frames: Vec<Frame>,
    /// The call that has not been started yet, or that waits for the host.
    pending: Option<Call>,
    charge: Charge,
}

#[derive(Debug)]
struct Frame {
    closure: Arc<Closure>,
    /// The index of the next instruction.
    next: usize,
    base: usize,
}

/// The position of a callee on the stack, and the number of arguments after it.
#[derive(Clone, Copy, Debug)]
struct Call {
    head: usize,
    count: usize,
    is_tail: bool,
}

/// The reason why a frame has stopped executing.
enum Exit {
    Call(Window),
    TailCall(Window),
    Return(Register),
    Pause,
}

impl Machine {
    /// Abandons any unfinished call and prepares a new one.
    pub(crate) fn start(&mut self, function: Value, arguments: impl IntoIterator<Item = Value>) {
        if self.pending.is_some() || !self.frames.is_empty() {
            *self = Self::default();
        }
        let mut count = 0;
        for (index, value) in [function].into_iter().chain(arguments).enumerate() {
            match self.stack.get_mut(index) {
                Some(slot) => *slot = value,
                None => self.stack.push(value),
            }
            count = index;
        }
        self.pending = Some(Call { head: 0, count, is_tail: false });
    }

    /// Runs until the call ends, needs the host, or has used its time slice. After an error, the machine is idle.
    pub(crate) fn run(&mut self, globals: &[Global], meter: &mut Meter) -> Result<Progress> {
        self.advance(globals, meter).map_err(|error| self.unwind(error))
    }

    /// Returns the name and the arguments of the host function that the machine waits for.
    pub(crate) fn request(&self) -> Option<(&str, &[Value])> {
        let Call { head, count, .. } = self.pending?;
        let Value::HostFunction(name) = &self.stack[head] else { return None };
        Some((name, &self.stack[head + 1..=head + count]))
    }

    /// Completes the call of a host function.
    pub(crate) fn respond(&mut self, result: Result<Value>, meter: &mut Meter) -> Result<()> {
        // The host may have taken long, or returned a large value.
        let checked = result.and_then(|value| meter.check().map(|()| value));
        let value = checked.map_err(|error| self.unwind(error))?;
        if let Some(call) = self.pending.take() {
            self.finish(call, value);
        }
        Ok(())
    }

    fn advance(&mut self, globals: &[Global], meter: &mut Meter) -> Result<Progress> {
        if let Some(call) = self.pending.take()
            && !self.call(call, meter)?
        {
            return Ok(Progress::Request);
        }
        while let Some(frame) = self.frames.last_mut() {
            if meter.should_pause {
                meter.should_pause = false;
                return Ok(Progress::Paused);
            }
            let base = frame.base;
            let slots = self.stack[base..].first_chunk_mut().expect("`enter` has made room");
            let (window, is_tail) = match frame.execute(&mut Slots(slots), globals, meter)? {
                Exit::Call(window) => (window, false),
                Exit::TailCall(window) => (window, true),
                Exit::Pause => continue,
                Exit::Return(register) => {
                    let result = mem::take(&mut slots[usize::from(register)]);
                    clear(&mut slots[..frame.closure.function.registers]);
                    self.stack[base - 1].replace(result);
                    self.frames.truncate(self.frames.len() - 1);
                    continue;
                }
            };
            let head = base + usize::from(window.head);
            let call = Call { head, count: window.count.into(), is_tail };
            if let Some(closure) = take_closure(&mut slots[usize::from(window.head)]) {
                self.enter(closure, call, meter)?;
            } else if !self.call(call, meter)? {
                return Ok(Progress::Request);
            }
        }
        Ok(Progress::Done(self.stack.first_mut().map(mem::take).unwrap_or_default()))
    }

    /// Enters a closure, or completes the call of any other value. Returns `false` if the host must complete it.
    #[inline(never)]
    fn call(&mut self, mut call: Call, meter: &mut Meter) -> Result<bool> {
        loop {
            if let Some(closure) = take_closure(&mut self.stack[call.head]) {
                return self.enter(closure, call, meter).map(|()| true);
            }
            meter.charge(1)?;
            let callee = mem::take(&mut self.stack[call.head]);
            let arguments = &mut self.stack[call.head + 1..=call.head + call.count];
            let result = match callee {
                Value::Builtin(builtin)
                    if matches!(builtin.body, Body::Apply) && call.count > 1 =>
                {
                    call.count = self.spread(call, meter)?;
                    continue;
                }
                Value::Builtin(builtin) => builtin.call(arguments, meter)?,
                Value::HostFunction(_) => {
                    (self.stack[call.head], self.pending) = (callee, Some(call));
                    return Ok(false);
                }
                _ => builtins::call_collection(&callee, arguments, meter)?,
            };
            self.finish(call, result);
            return Ok(true);
        }
    }

    fn finish(&mut self, call: Call, result: Value) {
        clear(&mut self.stack[call.head + 1..=call.head + call.count]);
        self.stack[call.head].replace(result);
    }

    #[expect(clippy::inline_always, reason = "the new frame then stays in registers")]
    #[inline(always)]
    fn enter(&mut self, closure: Arc<Closure>, call: Call, meter: &mut Meter) -> Result<()> {
        meter.charge(1)?;
        let (function, base, mut count) = (&*closure.function, call.head + 1, call.count);
        let mut arities = function.arities.iter();
        let arity =
            arities.find(|it| count == it.required || it.is_variadic && count > it.required);
        let arity = *arity.ok_or_else(|| wrong_count(function.name(), count))?;
        if self.stack.len() < base + REGISTERS_MAX || self.frames.len() == self.frames.capacity() {
            self.grow(base + REGISTERS_MAX, meter)?;
        }
        if arity.is_variadic {
            let rest = Cells::take(&mut self.stack[base + arity.required..base + count]);
            let rest = List::from(Vector::from(rest));
            self.stack[base + arity.required] = builtins::nil_if_empty(rest);
            count = arity.required + 1;
        }
        let (is_library, depth) = (function.is_library, self.frames.len());
        let next = arity.entry.into();
        match self.frames.last_mut() {
            // A user's frame stays while the library runs, so that an error can point at the user's source.
            Some(caller) if call.is_tail && (!is_library || caller.closure.function.is_library) => {
                for index in 0..count {
                    self.stack.swap(caller.base + index, base + index);
                }
                let end = (caller.base + caller.closure.function.registers).max(base + count);
                clear(&mut self.stack[caller.base + count..end]);
                *caller = Frame { closure, next, base: caller.base };
            }
            _ if depth >= meter.limits.depth => {
                return Err(error!(Depth, "calls are nested more than {depth} deep"));
            }
            _ => {
                // Knowing this, the compiler writes the frame in place instead of building and copying it.
                assert!(self.frames.len() < self.frames.capacity(), "`grow` has made room");
                self.frames.push(Frame { closure, next, base });
            }
        }
        Ok(())
    }

    /// Rewrites `(apply f a [b c])` on the stack to `(f a b c)`. Returns the new number of arguments.
    fn spread(&mut self, Call { head, count, .. }: Call, meter: &mut Meter) -> Result<usize> {
        let rest = mem::take(&mut self.stack[head + count]).to_vector(meter)?;
        meter.charge(count + rest.len())?;
        self.grow(head + count + rest.len(), meter)?;
        self.stack[head..head + count].rotate_left(1);
        for (slot, value) in self.stack[head + count - 1..].iter_mut().zip(rest.elements()) {
            *slot = value.clone();
        }
        Ok(count - 2 + rest.len())
    }

    /// Makes room for this many values and for one more frame.
    #[cold]
    fn grow(&mut self, len: usize, meter: &mut Meter) -> Result<()> {
        if self.stack.len() < len {
            let len = len + len / 4;
            meter.reserve((len - self.stack.len()) * size_of::<Value>())?;
            self.stack.resize(len, Value::Nil);
        }
        self.frames.reserve(1);
        self.charge.resize(size_of_val(&*self.stack) + self.frames.capacity() * size_of::<Frame>());
        Ok(())
    }

    /// Adds the unfinished calls to an error, and frees their values.
    #[cold]
    fn unwind(&mut self, error: Error) -> Error {
        mem::take(self).frames.iter().rev().fold(error, |error, frame| {
            let function = &frame.closure.function;
            let location = function.locations[frame.next.saturating_sub(1)].as_ref();
            match &function.name {
                Some(name) => error.within(name, location),
                None => error.at(location),
            }
        })
    }
}

#[inline]
fn take_closure(slot: &mut Value) -> Option<Arc<Closure>> {
    match mem::take(slot) {
        Value::Closure(closure) => Some(closure),
        other => {
            slot.replace(other);
            None
        }
    }
}

/// Releases the references in registers that are no longer used.
#[inline]
fn clear(slots: &mut [Value]) {
    for slot in slots.iter_mut().filter(|slot| !slot.is_inline()) {
        *slot = Value::Nil;
    }
}
