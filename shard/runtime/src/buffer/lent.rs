//! Lends a core's bytes to other threads without a copy or a lock. The core is notified when the last reference is
//! released.
//!
//! Buffers belong to a core and are reference-counted with `Rc`, so they cannot be sent to another thread. A frozen
//! buffer is immutable, however, so any thread may read its *bytes* while the memory is kept alive. The slices of a
//! loan therefore stay on their core, and only [`Bytes`] that point into them are sent. When a loan's last `Bytes` is
//! dropped, the loan's number is queued for the core. The core wakes and drops the slices. Memory that is still lent
//! when a core shuts down is leaked.

use super::Slice;
use crate::core_context;
use crate::doorbell::Doorbell;
use bytes::Bytes;
use crossbeam_queue::SegQueue;
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

/// Lends this core's buffer slices to any thread. Returns one `Bytes` per slice, in order, each pointing to its slice's
/// memory. `held` is a value to keep alive during the loan, such as a share of a memory budget. After the last `Bytes`
/// is dropped, the core drops `held` and the slices.
///
/// # Panics
/// Panics if called outside a core.
#[must_use = "dropping the bytes ends the loan"]
pub fn lend(slices: Vec<Slice>, held: impl Sized + 'static) -> Vec<Bytes> {
    let world = core_context::current();
    let Loans { next, lent, returned } = &world.loans;
    let number = next.replace(next.get() + 1);
    let loan =
        Arc::new(Loan { number, returned: Arc::clone(returned), bell: Arc::clone(&world.bell) });
    let place = |slice: &Slice| LentSlice {
        start: slice.as_ptr(),
        len: slice.len(),
        _loan: Arc::clone(&loan),
    };
    let bytes = slices.iter().map(|slice| Bytes::from_owner(place(slice))).collect();
    lent.borrow_mut().insert(number, Box::new((slices, held)));
    bytes
}

/// A core's outstanding loans, keyed by number.
#[derive(Default)]
pub(crate) struct Loans {
    next: Cell<u64>,
    /// The slices of each loan, with its `held` value.
    lent: RefCell<BTreeMap<u64, Box<dyn Any>>>,
    /// The numbers of the loans whose `Bytes` have all been dropped.
    returned: Arc<SegQueue<u64>>,
}

impl Loans {
    /// Drops the slices of the loans that other threads have released.
    pub(crate) fn release_returned(&self) {
        while let Some(number) = self.returned.pop() {
            let kept = self.lent.borrow_mut().remove(&number);
            drop(kept); // Drop outside the borrow: a destructor may access the loans.
        }
    }
}

impl Drop for Loans {
    fn drop(&mut self) {
        self.release_returned();
        mem::forget(self.lent.take());
    }
}

/// The guard shared by all `Bytes` of one loan. Dropping it returns the loan.
struct Loan {
    number: u64,
    returned: Arc<SegQueue<u64>>,
    bell: Arc<Doorbell>,
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.returned.push(self.number);
        self.bell.ring();
    }
}

/// A pointer to the bytes of one lent slice.
struct LentSlice {
    start: *const u8,
    len: usize,
    _loan: Arc<Loan>,
}

#[expect(
    unsafe_code,
    reason = "buffers are reference-counted with Rc, but any thread may read their frozen bytes; \
         docs/internals/unsafe.md"
)]
// SAFETY: The pointer refers to a slice that stays alive until this `LentSlice`'s `Loan` is dropped, because `Loans`
// either holds the slice or has leaked it. The bytes are frozen: there is no `&mut` to them and the kernel does not
// write to them, so reads from any number of threads cannot race. The slice stays on its core, and `LentSlice` never
// touches its reference count.
unsafe impl Send for LentSlice {}

#[expect(unsafe_code, reason = "see above")]
// SAFETY: The proof for `Send` applies, and a shared `LentSlice` only allows its bytes to be read.
unsafe impl Sync for LentSlice {}

impl AsRef<[u8]> for LentSlice {
    #[expect(unsafe_code, reason = "see above")]
    fn as_ref(&self) -> &[u8] {
        // SAFETY: The pointer comes from a slice's `&[u8]`, so it is non-null and valid for `len` initialized bytes.
        // The memory stays alive and unchanged as long as `self` exists (see `Send`), and the result borrows `self`.
        unsafe { std::slice::from_raw_parts(self.start, self.len) }
    }
}
