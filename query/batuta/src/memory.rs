//! Counts the memory of values, and frees nested values without deep recursion.
//!
//! Every heap object holds a [`Charge`], which adds its size to a counter of the current thread and subtracts it when the object
//! is freed. The memory of a task is the growth of that counter while the task runs. Shared structure therefore counts once, and
//! garbage stops counting at once. A limit on the sum of all allocations would be simpler, but would stop any long loop.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::mem::{self, ManuallyDrop};
use std::ops::{Deref, DerefMut};

use crate::error::Result;
use crate::meter::Meter;
use crate::value::Value;

/// The estimated bytes of an object besides its contents: its fields, its reference counts and the allocator's headers.
const OBJECT_BYTES: usize = 96;

/// The nesting up to which destructors recurse. It takes about 30 KiB of stack without optimization.
const DROP_DEPTH_MAX: usize = 32;

thread_local! {
    /// The bytes that this thread has charged, minus those that it has released. It wraps, because a thread can free the
    /// objects of another.
    static LIVE_BYTES: Cell<usize> = const { Cell::new(0) };
    static DROP_DEPTH: Cell<usize> = const { Cell::new(0) };
    /// Empty except during a drop. It has no destructor, so that it is still accessible while the thread exits.
    static DEFERRED: ManuallyDrop<RefCell<Vec<Box<dyn Any>>>> =
        const { ManuallyDrop::new(RefCell::new(Vec::new())) };
}

/// The entry of one object in the count of live bytes.
#[derive(Debug)]
pub(crate) struct Charge(usize);

impl Charge {
    /// Counts an object whose contents have this size.
    pub(crate) fn new(bytes: usize) -> Self {
        let mut charge = Self(0);
        charge.resize(bytes);
        charge
    }

    pub(crate) fn resize(&mut self, bytes: usize) {
        let before = mem::replace(&mut self.0, OBJECT_BYTES + bytes);
        LIVE_BYTES.set(LIVE_BYTES.get().wrapping_add(self.0).wrapping_sub(before));
    }
}

impl Default for Charge {
    fn default() -> Self {
        Self::new(0)
    }
}

impl Clone for Charge {
    fn clone(&self) -> Self {
        Self::new(self.0 - OBJECT_BYTES)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        LIVE_BYTES.set(LIVE_BYTES.get().wrapping_sub(self.0));
    }
}

/// A growable array of values whose memory is counted, and which is safe to drop at any nesting.
#[derive(Debug, Default)]
pub(crate) struct Cells {
    values: Vec<Value>,
    charge: Charge,
}

impl Cells {
    /// Moves values out of a slice.
    pub(crate) fn take(values: &mut [Value]) -> Self {
        values.iter_mut().map(mem::take).collect::<Vec<_>>().into()
    }

    /// Collects values at one step each, for input whose length the program controls.
    pub(crate) fn gather(values: impl Iterator<Item = Value>, meter: &mut Meter) -> Result<Self> {
        let mut cells = Self::default();
        cells.append(values, meter)?;
        Ok(cells)
    }

    pub(crate) fn append(
        &mut self,
        values: impl Iterator<Item = Value>,
        meter: &mut Meter,
    ) -> Result<()> {
        for value in values {
            meter.charge(1)?;
            self.push(value);
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn push(&mut self, value: Value) {
        self.edit(|values| values.push(value));
    }

    /// Applies a change that can alter the length.
    #[inline]
    pub(crate) fn edit<T>(&mut self, change: impl FnOnce(&mut Vec<Value>) -> T) -> T {
        let capacity = self.values.capacity();
        let result = change(&mut self.values);
        if self.values.capacity() != capacity {
            self.charge.resize(self.values.capacity() * size_of::<Value>());
        }
        result
    }

    pub(crate) fn into_vec(mut self) -> Vec<Value> {
        mem::take(&mut self.values)
    }
}

impl From<Vec<Value>> for Cells {
    fn from(values: Vec<Value>) -> Self {
        Self { charge: Charge::new(values.capacity() * size_of::<Value>()), values }
    }
}

impl Clone for Cells {
    fn clone(&self) -> Self {
        // A node is copied in order to change it, so the copy has room for one more entry.
        let mut values = Vec::with_capacity(self.len() + 2);
        values.extend_from_slice(self);
        values.into()
    }
}

impl Deref for Cells {
    type Target = [Value];

    fn deref(&self) -> &[Value] {
        &self.values
    }
}

impl DerefMut for Cells {
    fn deref_mut(&mut self) -> &mut [Value] {
        &mut self.values
    }
}

impl Drop for Cells {
    fn drop(&mut self) {
        // Scalars and keywords contain no other values, so they need no protection from deep recursion.
        while let Some(value) = self.values.pop() {
            match value {
                Value::Keyword(text) => drop(text),
                _ if value.is_inline() => mem::forget(value),
                _ => return release((value, mem::take(&mut self.values))),
            }
        }
    }
}

/// Returns this thread's count of live bytes. Only the difference between two counts has a meaning.
pub(crate) fn live_bytes() -> usize {
    LIVE_BYTES.get()
}

/// Drops the contents of an object. Contents below [`DROP_DEPTH_MAX`] are queued, and the outermost call drops them.
pub(crate) fn release(contents: impl Any) {
    let depth = DROP_DEPTH.get();
    if depth == DROP_DEPTH_MAX {
        DEFERRED.with(|deferred| deferred.borrow_mut().push(Box::new(contents)));
        return;
    }
    DROP_DEPTH.set(depth + 1);
    drop(contents);
    while depth == 0 && DEFERRED.with(|deferred| !deferred.borrow().is_empty()) {
        drop(DEFERRED.with(|deferred| deferred.take()));
    }
    DROP_DEPTH.set(depth);
}
