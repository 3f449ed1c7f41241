//! An allocator that backs direct I/O buffers with huge pages.
//!
//! The kernel passes each run of contiguous physical pages to a device as one segment, and splits a transfer that has
//! too many segments. A virtual disk allows 254 segments, which hold less than 1 MiB with 4 KiB pages. With huge pages,
//! a transfer of 8 MiB has four segments and is not split. A core's memory is registered with `io_uring` in advance.
//! Registered memory benefits from huge pages only if *all* of it is in huge pages, so it must start at a huge page
//! boundary. glommio takes the memory from the global allocator and registers it immediately. Only the allocator can
//! therefore request huge pages before the registration.
//!
//! See `docs/reference/performance.md` for the measured effect.

use rustix::mm::{Advice, madvise};
use std::alloc::{GlobalAlloc, Layout, System};

use crate::limits::ALIGNMENT_BYTES;

/// The size of a huge page in bytes, on hosts with 4 KiB pages.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// A wrapper around the system allocator. It handles allocations that are aligned for direct I/O and fill at least one
/// huge page: it aligns them to a huge page, and requests huge pages from the kernel. If huge pages are unavailable or
/// disabled, such an allocation uses normal pages.
///
/// Programs that run cores should install this allocator: `#[global_allocator] static MEMORY: IoPages = IoPages;`.
/// Everything works without it, but disk I/O may be slower.
#[derive(Clone, Copy, Debug, Default)]
pub struct IoPages;

/// Returns the layout with huge page alignment, if `layout` is for direct I/O and fills at least one huge page.
fn widened(layout: Layout) -> Option<Layout> {
    let is_large = layout.align() == ALIGNMENT_BYTES && layout.size() >= HUGE_PAGE_BYTES;
    // The result is also `None` if the size is too close to the address space limit to be aligned.
    is_large.then(|| Layout::from_size_align(layout.size(), HUGE_PAGE_BYTES).ok()).flatten()
}

#[expect(
    unsafe_code,
    reason = "glommio registers memory right after allocating it, so only an allocator can intervene; \
         docs/internals/unsafe.md"
)]
// SAFETY: Every call forwards to the system allocator. It passes either the caller's layout or the result of `widened`.
// That result has the same size and a larger alignment, so it also satisfies the request. `widened` is a pure function
// of the layout, so memory is freed with the layout that it was allocated with. No method panics.
unsafe impl GlobalAlloc for IoPages {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(wide) = widened(layout) else {
            // SAFETY: The caller's guarantee about `layout` is exactly what `System.alloc` requires.
            return unsafe { System.alloc(layout) };
        };
        // SAFETY: `wide` has the same size as `layout`, which the caller guarantees to be nonzero.
        let memory = unsafe { System.alloc(wide) };
        if !memory.is_null() {
            // SAFETY: The range is mapped and exclusively ours. The advice changes which pages back it, never its
            // contents. An error means that huge pages are unavailable, and the memory works without them.
            unsafe { madvise(memory.cast(), wide.size(), Advice::LinuxHugepage) }.ok();
        }
        memory
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: `memory` was allocated by `System` with this same layout, because `widened` is a pure function.
        unsafe { System.dealloc(memory, widened(layout).unwrap_or(layout)) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The proof for `alloc` applies. Forwarding to the system allocator is cheaper than zeroing here,
        // because the kernel already zeroes large allocations.
        unsafe { System.alloc_zeroed(widened(layout).unwrap_or(layout)) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: The caller guarantees that `size` is valid for the alignment of `layout`.
        let new = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        if widened(layout).is_none() && widened(new).is_none() {
            // SAFETY: `memory` was allocated by `System` with `layout`, and will be freed by it with `new`.
            return unsafe { System.realloc(memory, layout, size) };
        }
        // SAFETY: `new` is the layout that the caller requested, so the caller guarantees that it is valid.
        let moved = unsafe { self.alloc(new) };
        if !moved.is_null() {
            // SAFETY: Both allocations are valid for the shorter of the two lengths, and they do not overlap, because
            // one is new. The old allocation is not used afterwards.
            unsafe {
                std::ptr::copy_nonoverlapping(memory, moved, layout.size().min(size));
                self.dealloc(memory, layout);
            }
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Allocates `layout` and resizes it to `size` bytes. Returns the original address, and the first and last
    /// preserved bytes.
    #[expect(unsafe_code, reason = "an allocator is called; docs/internals/unsafe.md")]
    fn moved(layout: Layout, size: usize) -> (usize, [u8; 2]) {
        let kept = layout.size().min(size);
        // SAFETY: Both sizes are nonzero. Only bytes below both sizes are accessed, and they are written before they
        // are read. The memory is freed with its final layout.
        unsafe {
            let memory = IoPages.alloc(layout);
            let begins_at = memory as usize;
            memory.write(7);
            memory.add(kept - 1).write(9);
            let memory = IoPages.realloc(memory, layout, size);
            let found = [memory.read(), memory.add(kept - 1).read()];
            IoPages.dealloc(memory, Layout::from_size_align(size, layout.align()).unwrap());
            (begins_at, found)
        }
    }

    #[test]
    fn memory_of_direct_io_begins_at_a_huge_page_and_keeps_its_bytes_when_it_grows_and_shrinks() {
        let sizes = [64 << 10, HUGE_PAGE_BYTES - 1, HUGE_PAGE_BYTES, 5 << 20];
        for align in [1, 64, ALIGNMENT_BYTES] {
            for (from, to) in sizes.iter().flat_map(|from| sizes.map(|to| (*from, to))) {
                let layout = Layout::from_size_align(from, align).unwrap();
                let (begins_at, found) = moved(layout, to);
                assert_eq!(found, [7, 9], "{layout:?} to {to}");
                let is_large = align == ALIGNMENT_BYTES && from >= HUGE_PAGE_BYTES;
                let aligned = if is_large { HUGE_PAGE_BYTES } else { align };
                assert!(begins_at.is_multiple_of(aligned), "{layout:?} at {begins_at:#x}");
            }
        }
    }
}
