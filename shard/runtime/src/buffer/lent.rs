//! Bytes of a core that other threads read: no copy, no lock, and the core hears when the last of them was let go.
//!
//! Buffers belong to a core and are counted by `Rc`, so they cannot travel. But a frozen buffer never changes again, so its
//! *bytes* may be read from anywhere as long as something keeps the memory. So the slices of a loan stay on their core, and
//! [`Bytes`] that say where they lie travel. The drop of the last of these puts the loan's number into a queue and rings the
//! core's bell; the core then drops the slices. What is still lent when a core ends stays in memory for good.

use super::Slice;
use crate::bell::Bell;
use crate::world;
use bytes::Bytes;
use crossbeam_queue::SegQueue;
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

/// Lends slices of this core to any thread: bytes that lie where the slices do, in their order. `held` stays on the core and is
/// dropped there, like the slices, after the last of the bytes: a share of a budget, for example.
///
/// # Panics
/// Outside a core.
#[must_use = "bytes that are dropped are given back"]
pub fn lend(slices: Vec<Slice>, held: impl Sized + 'static) -> Vec<Bytes> {
    let world = world::current();
    let Loans { next, lent, returned } = &world.loans;
    let number = next.replace(next.get() + 1);
    let loan =
        Arc::new(Loan { number, returned: Arc::clone(returned), bell: Arc::clone(&world.bell) });
    let place =
        |slice: &Slice| Part { start: slice.as_ptr(), len: slice.len(), _loan: Arc::clone(&loan) };
    let bytes = slices.iter().map(|slice| Bytes::from_owner(place(slice))).collect();
    lent.borrow_mut().insert(number, Box::new((slices, held)));
    bytes
}

/// What a core has lent, by number.
#[derive(Default)]
pub(crate) struct Loans {
    next: Cell<u64>,
    /// The slices of each loan, and what is held with them.
    lent: RefCell<BTreeMap<u64, Box<dyn Any>>>,
    /// Loans of which every byte was let go.
    returned: Arc<SegQueue<u64>>,
}

impl Loans {
    /// Drops what other threads have done with.
    pub(crate) fn take_back(&self) {
        while let Some(number) = self.returned.pop() {
            let kept = self.lent.borrow_mut().remove(&number);
            drop(kept); // It may lend or look at loans itself.
        }
    }
}

impl Drop for Loans {
    fn drop(&mut self) {
        self.take_back();
        mem::forget(self.lent.take());
    }
}

/// What all bytes of one loan share.
struct Loan {
    number: u64,
    returned: Arc<SegQueue<u64>>,
    bell: Arc<Bell>,
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.returned.push(self.number);
        self.bell.ring();
    }
}

/// Where the bytes of one slice are.
struct Part {
    start: *const u8,
    len: usize,
    _loan: Arc<Loan>,
}

#[expect(
    unsafe_code,
    reason = "buffers are counted by Rc, their frozen bytes may be read anywhere; docs/internals/unsafe.md"
)]
// SAFETY: the place is of a slice that `Loans` holds, or has leaked, until the `Loan` of this part was dropped. Its bytes are
// frozen: there is no `&mut` to them and no write by the kernel, so reading them from any number of threads races with
// nothing. No reference counter of the slice is touched here: the slice stays on its core.
unsafe impl Send for Part {}

#[expect(unsafe_code, reason = "see above")]
// SAFETY: as for `Send`; a shared `Part` gives its bytes to be read and nothing else.
unsafe impl Sync for Part {}

impl AsRef<[u8]> for Part {
    #[expect(unsafe_code, reason = "see above")]
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the place comes from the `&[u8]` of a slice, so it is valid for `len` initialised bytes and not null; the
        // memory lives and does not change as long as this part does (above), which the result borrows.
        unsafe { std::slice::from_raw_parts(self.start, self.len) }
    }
}
