//! A core's `io_uring`, behind an interface in which every operation owns what the kernel uses.
//!
//! An operation moves its buffer into the ring's table, together with the [`Owner`] of its descriptor. Both leave the
//! table only with the operation's last completion. So neither a dropped future nor a cancellation can free a buffer or
//! close a descriptor that the kernel still uses.

#![expect(unsafe_code, reason = "io_uring takes raw pointers; docs/internals/unsafe.md")]

use super::memory::{FrozenBuffer, Memory};
use crate::buffer::pages::Block;
use crate::limits::{RECEIVE_BUFFER_BYTES, RECEIVE_BUFFERS, RING_DEPTH};
use crate::machine::RingFeatures;
use io_uring::types::{BufRingEntry, Fd, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};
use rustix::event::PollFlags;
use rustix::io::{Errno, ReadWriteFlags};
use slab::Slab;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};
use std::rc::Rc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

/// Linux's `MSG_NOSIGNAL`: sending to a disconnected peer returns an error instead of raising a signal.
pub(super) const MSG_NOSIGNAL: i32 = 0x4000;
/// Linux's `MSG_DONTWAIT`. Without it, a send to a full socket can occupy a kernel thread.
const MSG_DONTWAIT: i32 = 0x40;
/// The duration of [`Operation::Pause`].
static PAUSE: Timespec = Timespec::new().nsec(2_000_000);
/// The id of the only group of provided buffers.
const BUFFER_GROUP: u16 = 0;
/// The user data of a cancellation, whose own completion is ignored. No key is this large.
const CANCELLATION: u64 = u64::MAX;

/// An operation on a descriptor.
pub(super) enum Operation {
    /// Waits for events. It also ends if the peer has shut down its sending direction, whatever the events are.
    Poll(PollFlags),
    /// Waits for 2 ms, and then fails with `ETIME`.
    Pause,
    /// Receives into provided buffers, with one completion per buffer, until it fails or is cancelled.
    Receive,
    /// Sends what the socket accepts without waiting.
    Send(Vec<u8>),
    Read {
        position: u64,
        memory: Memory,
    },
    /// Writes `buffer` without its first `skip` bytes.
    Write {
        position: u64,
        buffer: FrozenBuffer,
        skip: usize,
        flags: ReadWriteFlags,
    },
}

/// The owner of a descriptor, which receives the completions of its operations.
pub(super) trait Owner: AsFd {
    fn complete(self: Rc<Self>, completion: Completion);
}

pub(super) struct Completion {
    pub(super) result: io::Result<usize>,
    pub(super) received: Option<Received>,
    /// The operation, if this is its last completion.
    pub(super) ended: Option<Operation>,
}

/// Identifies an operation until its last completion.
#[derive(Clone, Copy, Debug)]
pub(super) struct OperationKey(usize);

pub(super) struct Ring {
    kernel: RefCell<IoUring>,
    /// The entries that wait for the next [`Self::enter`]. The kernel's own queue has a fixed size.
    queued: RefCell<VecDeque<squeue::Entry>>,
    operations: RefCell<Slab<(Operation, Rc<dyn Owner>)>>,
    buffers: Option<Rc<ProvidedBuffers>>,
}

/// The buffers from which the kernel selects one for each receive.
struct ProvidedBuffers {
    /// The queue that the kernel reads: an array of [`BufRingEntry`].
    entries: RefCell<Block>,
    tail: Cell<u16>,
    /// The buffers that the kernel may write to, by id. No reference to their bytes exists.
    provided: RefCell<Vec<Option<Block>>>,
}

/// Received bytes. Dropping them provides their buffer to the kernel again.
pub(super) struct Received {
    buffers: Rc<ProvidedBuffers>,
    id: u16,
    /// The block is `None` only while this value is being dropped.
    block: Option<Block>,
    unread: Range<usize>,
}

impl Operation {
    /// Returns whether the operation may be cancelled. The kernel could interrupt a write midway.
    pub(super) fn may_be_cancelled(&self) -> bool {
        !matches!(self, Self::Write { .. })
    }
}

impl Ring {
    /// Creates a ring that only the current thread may use.
    pub(super) fn new(features: RingFeatures) -> io::Result<Self> {
        let depth = u32::try_from(RING_DEPTH).expect("the depth is small");
        let mut builder = IoUring::builder();
        builder.setup_cqsize(8 * depth);
        // With these flags of Linux 6.1, the kernel completes operations when we enter it, and interrupts no task.
        let mut deferring = builder.clone();
        deferring.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag();
        let newer = (features == RingFeatures::Detected).then(|| deferring.build(depth));
        let (ring, buffers) = match newer {
            Some(Ok(ring)) => {
                let buffers = ProvidedBuffers::register(&ring).ok(); // Sockets also work without them.
                (ring, buffers)
            }
            _ => (builder.build(depth)?, None),
        };
        let (queued, operations) = Default::default();
        Ok(Self { kernel: RefCell::new(ring), queued, operations, buffers })
    }

    /// Returns whether [`Operation::Receive`] and [`Operation::Send`] are available.
    pub(super) fn serves_sockets(&self) -> bool {
        self.buffers.is_some()
    }

    /// Queues an operation for the next [`Self::enter`].
    pub(super) fn start(&self, operation: Operation, owner: Rc<dyn Owner>) -> OperationKey {
        let fd = Fd(owner.as_fd().as_raw_fd());
        let len = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let mut operations = self.operations.borrow_mut();
        let key = operations.insert((operation, owner));
        let entry = match &mut operations[key].0 {
            Operation::Poll(events) => opcode::PollAdd::new(fd, events.bits().into()).build(),
            Operation::Pause => opcode::Timeout::new(&raw const PAUSE).build(),
            Operation::Receive => opcode::RecvMulti::new(fd, BUFFER_GROUP).build(),
            Operation::Send(bytes) => opcode::Send::new(fd, bytes.as_ptr(), len(bytes))
                .flags(MSG_NOSIGNAL | MSG_DONTWAIT)
                .build(),
            Operation::Read { position, memory } => {
                let (len, start) = (len(memory.bytes()), memory.bytes_mut().as_mut_ptr());
                opcode::Read::new(fd, start, len).offset(*position).build()
            }
            Operation::Write { position, buffer, skip, flags } => {
                let (bytes, flags) = (&buffer.bytes()[*skip..], flags.bits().cast_signed());
                let write = opcode::Write::new(fd, bytes.as_ptr(), len(bytes));
                write.offset(*position).rw_flags(flags).build()
            }
        };
        self.queued.borrow_mut().push_back(entry.user_data(key as u64));
        OperationKey(key)
    }

    /// Requests that an operation end early. It still has a last completion. If its key is reused in the meantime, the
    /// new operation is not affected, because the kernel gets it after the cancellation.
    pub(super) fn cancel(&self, key: OperationKey) {
        let entry = opcode::AsyncCancel::new(key.0 as u64).build();
        self.queued.borrow_mut().push_back(entry.user_data(CANCELLATION));
    }

    /// Returns whether [`Self::enter`] has anything to submit or to complete.
    pub(super) fn has_work(&self) -> bool {
        let mut ring = self.kernel.borrow_mut();
        let (_, submissions, completions) = ring.split();
        !(self.queued.borrow().is_empty() && submissions.is_empty() && completions.is_empty())
            || submissions.taskrun()
            || submissions.cq_overflow()
    }

    /// Submits the queued operations, waits up to `wait` for a completion, and passes all completions to their owners.
    pub(super) fn enter(&self, mut wait: Duration) {
        loop {
            // Only the first call may wait, because its completions can wake tasks.
            let is_complete = self.submit(std::mem::take(&mut wait));
            while let Some(entry) = self.next_completion() {
                self.dispatch(&entry);
            }
            if is_complete {
                return;
            }
        }
    }

    /// Makes one system call. Returns `false`, without waiting, if the queued entries did not all fit.
    fn submit(&self, wait: Duration) -> bool {
        let (mut ring, mut queued) = (self.kernel.borrow_mut(), self.queued.borrow_mut());
        let has_no_iowait = ring.params().is_feature_no_iowait();
        let mut submissions = ring.submission();
        // SAFETY: An entry refers to its operation's descriptor and buffer, which `operations` holds until the last
        // completion. The bytes are on the heap or in a mapping, so they stay in place when the table grows, and
        // nothing accesses those of a read until then.
        while queued.pop_front_if(|entry| unsafe { submissions.push(entry) }.is_ok()).is_some() {}
        let count = u32::try_from(submissions.len()).expect("the queue is small");
        drop(submissions);
        let mut flags = EnterFlags::GETEVENTS | EnterFlags::EXT_ARG;
        flags.set(EnterFlags::NO_IOWAIT, has_no_iowait);
        let (timeout, waits) = (Timespec::from(wait), !wait.is_zero() && queued.is_empty());
        let arguments = SubmitArgs::new().timespec(&timeout);
        // SAFETY: `SubmitArgs` is the argument that `EXT_ARG` announces, and its timeout outlives the call.
        let entered =
            unsafe { ring.submitter().enter(count, waits.into(), flags.bits(), Some(&arguments)) };
        if let Err(error) = entered {
            // Entries that the kernel did not take stay in its queue for the next call.
            let passing = [Errno::TIME, Errno::INTR, Errno::BUSY, Errno::AGAIN, Errno::NOMEM];
            let is_passing = Errno::from_io_error(&error).is_some_and(|it| passing.contains(&it));
            assert!(is_passing, "io_uring_enter failed: {error}");
        }
        queued.is_empty()
    }

    fn next_completion(&self) -> Option<cqueue::Entry> {
        self.kernel.borrow_mut().completion().next()
    }

    fn dispatch(&self, entry: &cqueue::Entry) {
        if entry.user_data() == CANCELLATION {
            return;
        }
        let key = usize::try_from(entry.user_data()).expect("the user data is a key");
        let (ended, owner) = if cqueue::more(entry.flags()) {
            (None, Rc::clone(&self.operations.borrow()[key].1))
        } else {
            let (operation, owner) = self.operations.borrow_mut().remove(key);
            (Some(operation), owner)
        };
        let count = usize::try_from(entry.result());
        let received = cqueue::buffer_select(entry.flags()).zip(self.buffers.as_ref());
        let received = received.map(|(id, buffers)| buffers.take(id, count.unwrap_or(0)));
        let result = count.map_err(|_| io::Error::from_raw_os_error(-entry.result()));
        owner.complete(Completion { result, received, ended });
    }

    /// Submits the queued operations, cancels those that would wait, and returns when all have ended.
    pub(super) fn drain(&self) {
        while !self.operations.borrow().is_empty() {
            for (key, (operation, _)) in self.operations.borrow().iter() {
                if operation.may_be_cancelled() {
                    self.cancel(OperationKey(key));
                }
            }
            self.enter(Duration::ZERO);
            if !self.operations.borrow().is_empty() && !self.has_work() {
                self.enter(Duration::from_millis(10)); // A transfer that has reached the disk cannot be cancelled.
            }
        }
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        // The kernel may finish an operation after its ring was closed, so leak what it can still reach.
        if !self.operations.get_mut().is_empty() {
            std::mem::forget((self.operations.take(), self.buffers.take()));
        }
    }
}

impl ProvidedBuffers {
    fn register(ring: &IoUring) -> io::Result<Rc<Self>> {
        let count = usize::from(RECEIVE_BUFFERS);
        let mut memory = Block::map(count * RECEIVE_BUFFER_BYTES)?;
        let mut entries = Block::map(count * size_of::<BufRingEntry>())?;
        let (submitter, address) = (ring.submitter(), entries.as_mut_ptr().addr() as u64);
        // SAFETY: `entries` is page-aligned and has room for this many entries. The ring keeps it, and the buffers,
        // for as long as an operation can select a buffer.
        unsafe {
            submitter.register_buf_ring_with_flags(address, RECEIVE_BUFFERS, BUFFER_GROUP, 0)
        }?;
        let provided = RefCell::new((0..count).map(|_| None).collect());
        let buffers = Self { entries: RefCell::new(entries), tail: Cell::new(0), provided };
        for id in 0..RECEIVE_BUFFERS {
            buffers.provide(id, memory.split_to(RECEIVE_BUFFER_BYTES));
        }
        Ok(Rc::new(buffers))
    }

    fn provide(&self, id: u16, mut block: Block) {
        let address = block.as_mut_ptr().expose_provenance() as u64;
        let len = u32::try_from(block.bytes().len()).expect("a receive buffer is small");
        self.provided.borrow_mut()[usize::from(id)] = Some(block);
        let tail = self.tail.replace(self.tail.get().wrapping_add(1));
        #[expect(clippy::cast_ptr_alignment, reason = "a mapping is page-aligned")]
        let entries = self.entries.borrow_mut().as_mut_ptr().cast::<BufRingEntry>();
        // SAFETY: The index is within the array. The kernel has consumed this entry, because there are as many entries
        // as buffers and we held this buffer. It reads the array only while this thread is in `enter`.
        let entry = unsafe { &mut *entries.add(usize::from(tail % RECEIVE_BUFFERS)) };
        entry.set_addr(address);
        entry.set_len(len);
        entry.set_bid(id);
        // SAFETY: The tail is an aligned `u16` in the first entry, and `entry` is no longer used.
        let shared = unsafe { AtomicU16::from_ptr(BufRingEntry::tail(entries).cast_mut()) };
        shared.store(self.tail.get(), Ordering::Release);
    }

    /// Takes the buffer into which the kernel has received `len` bytes.
    fn take(self: &Rc<Self>, id: u16, len: usize) -> Received {
        let block = self.provided.borrow_mut()[usize::from(id)].take();
        assert!(block.is_some(), "the kernel selected buffer {id}, which was not provided");
        Received { buffers: Rc::clone(self), id, block, unread: 0..len }
    }
}

impl Received {
    pub(super) fn is_empty(&self) -> bool {
        self.unread.is_empty()
    }

    /// Moves as many bytes as fit into `bytes`, and returns their number.
    pub(super) fn read(&mut self, bytes: &mut [u8]) -> usize {
        let unread = self.block.as_ref().map_or(&[][..], |it| &it.bytes()[self.unread.clone()]);
        let count = unread.len().min(bytes.len());
        bytes[..count].copy_from_slice(&unread[..count]);
        self.unread.start += count;
        count
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        if let Some(block) = self.block.take() {
            self.buffers.provide(self.id, block);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{EventfdFlags, eventfd};
    use std::os::fd::{BorrowedFd, OwnedFd};

    /// An eventfd that is always writable and never readable, with the number of its completions.
    struct Counted(OwnedFd, Cell<usize>);

    impl AsFd for Counted {
        fn as_fd(&self) -> BorrowedFd<'_> {
            self.0.as_fd()
        }
    }

    impl Owner for Counted {
        fn complete(self: Rc<Self>, _: Completion) {
            self.1.update(|count| count + 1);
        }
    }

    #[test]
    fn a_turn_with_more_entries_than_the_queue_holds_does_not_sleep_after_a_completion() {
        let ring = Ring::new(RingFeatures::Detected).unwrap();
        let owner = Rc::new(Counted(eventfd(0, EventfdFlags::CLOEXEC).unwrap(), Cell::new(0)));
        for events in std::iter::repeat_n(PollFlags::OUT, RING_DEPTH).chain([PollFlags::IN]) {
            ring.start(Operation::Poll(events), Rc::<Counted>::clone(&owner));
        }
        ring.enter(Duration::from_hours(1));
        assert_eq!(owner.1.get(), RING_DEPTH);
        ring.drain();
        assert_eq!((owner.1.get(), Rc::strong_count(&owner)), (RING_DEPTH + 1, 1));
    }
}
