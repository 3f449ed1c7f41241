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

use instructions::{Cursor, Slots, execute};

use crate::builtins::{self, BinaryFn, Body, wrong_count};
use crate::bytecode::{Callee, Closure, Op};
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
    /// The unfinished calls, followed by frames that have returned and capture nothing. A repeated call reuses such a frame,
    /// and so does not change the reference count of its closure.
    frames: Vec<Frame>,
    /// The number of unfinished calls.
    depth: usize,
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

impl Machine {
    /// Abandons any unfinished call and prepares a new one.
    pub(crate) fn start(&mut self, function: Value, arguments: impl IntoIterator<Item = Value>) {
        if self.pending.is_some() || self.depth > 0 {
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
        while let ([.., frame], returned) = self.frames.split_at_mut(self.depth) {
            if mem::take(&mut meter.should_pause) {
                return Ok(Progress::Paused);
            }
            let (base, room) = (frame.base, self.stack.len() - frame.base);
            let slots = self.stack[base..].first_chunk_mut().expect("`enter` has made room");
            let mut next = Cursor::new(&frame.closure.function.code, frame.next);
            let last = execute(&frame.closure, &mut next, &mut Slots(slots), globals, meter);
            frame.next = next.index();
            let (window, callee, is_tail) = match last? {
                Op::Return(register) => {
                    let result = mem::take(&mut slots[usize::from(*register)]);
                    clear(&mut slots[..frame.closure.function.registers]);
                    self.stack[base - 1].replace(result);
                    self.depth -= 1;
                    if !frame.closure.captures.is_empty() {
                        self.frames.truncate(self.depth);
                    }
                    continue;
                }
                Op::Call(window, callee) => (window, callee, false),
                Op::TailCall(window, callee) => (window, callee, true),
                // A loop has stopped for a pause.
                _ => continue,
            };
            let head = usize::from(window.head);
            let borrowed = match *callee {
                Callee::Current => Ok(&frame.closure),
                Callee::Local(from) | Callee::Moved(from) => as_closure(&slots[usize::from(from)]),
                Callee::Global(slot) => as_closure(Global::load(globals, slot as usize, meter)?),
            };
            // The first two cases need no copy of the callee.
            match (borrowed, returned) {
                (Ok(closure), [reused, ..])
                    if !is_tail
                        && Arc::ptr_eq(closure, &reused.closure)
                        && room > head + REGISTERS_MAX
                        && let Some(arity) = closure.function.arity(window.count.into())
                        && !arity.is_variadic =>
                {
                    meter.charge(1)?;
                    (reused.next, reused.base) = (arity.entry.into(), base + head + 1);
                    slots[head].replace(Value::Nil);
                    self.depth += 1;
                }
                (Err(other), _)
                    if let Some(result) =
                        call_simple(other, &slots[window.arguments()], meter)? =>
                {
                    clear(&mut slots[window.arguments()]);
                    slots[head].replace(result);
                }
                _ => {
                    let owned = match (*callee, borrowed) {
                        (Callee::Moved(from), _) => mem::take(&mut slots[usize::from(from)]),
                        (_, Ok(closure)) => Value::Closure(Arc::clone(closure)),
                        (_, Err(other)) => other.clone(),
                    };
                    slots[head].replace(owned);
                    let call = Call { head: base + head, count: window.count.into(), is_tail };
                    if !self.call(call, meter)? {
                        return Ok(Progress::Request);
                    }
                }
            }
        }
        Ok(Progress::Done(self.stack.first_mut().map_or_default(mem::take)))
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
        let arity = function.arity(count).ok_or_else(|| wrong_count(function.name(), count))?;
        if self.stack.len() < base + REGISTERS_MAX || self.frames.len() == self.frames.capacity() {
            self.grow(base + REGISTERS_MAX, meter)?;
        }
        if arity.is_variadic {
            let rest = Cells::take(&mut self.stack[base + arity.required..base + count]);
            let rest = List::from(Vector::from(rest));
            self.stack[base + arity.required] = builtins::nil_if_empty(rest);
            count = arity.required + 1;
        }
        let (is_library, depth) = (function.is_library, self.depth);
        let next = arity.entry.into();
        match self.frames[..depth].last_mut() {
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
                let frame = Frame { closure, next, base };
                match self.frames.get_mut(depth) {
                    Some(returned) => *returned = frame,
                    None => self.frames.push(frame),
                }
                self.depth += 1;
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
        let Self { frames, depth, .. } = mem::take(self);
        frames[..depth].iter().rev().fold(error, |error, frame| {
            let function = &frame.closure.function;
            let location = function.locations[frame.next.saturating_sub(1)].as_ref();
            match &function.name {
                Some(name) => error.within(name, location),
                None => error.at(location),
            }
        })
    }
}

/// Calls a keyword, or a built-in function that does not consume its arguments. Returns `None` for other calls.
#[inline]
fn call_simple(callee: &Value, arguments: &[Value], meter: &mut Meter) -> Result<Option<Value>> {
    let (function, a, b): (BinaryFn, _, _) = match (callee, arguments) {
        (Value::Keyword(_), [collection]) => (builtins::get, collection, callee),
        (Value::Builtin(builtin), [a, b]) if let Some(binary) = builtin.binary() => (binary, a, b),
        _ => return Ok(None),
    };
    meter.charge(1)?;
    function(a, b, meter).map(Some)
}

#[inline]
fn as_closure(value: &Value) -> Result<&Arc<Closure>, &Value> {
    if let Value::Closure(closure) = value { Ok(closure) } else { Err(value) }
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
