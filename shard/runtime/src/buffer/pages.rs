//! An allocator that takes memory of direct I/O from huge pages.
//!
//! The kernel hands a device one segment for each run of neighbouring physical pages, and splits a transfer where it has
//! too many: 254 of them on a virtual disk, which is less than 1 MiB in pages of 4 KiB. In huge pages a transfer of 8 MiB has
//! four segments and goes out whole. For `io_uring`, which knows the memory of a core beforehand, *all* of it must be in huge
//! pages for that, so it has to begin at one. glommio takes that memory from the process's allocator and registers it at
//! once, which leaves no other moment to ask for such pages.
//!
//! `docs/reference/performance.md` has what it gives.

use rustix::mm::{Advice, madvise};
use std::alloc::{GlobalAlloc, Layout, System};

use crate::limits::ALIGNMENT_BYTES;

/// Bytes of a huge page, on machines whose pages have 4 KiB.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// The system's allocator, but what is aligned for direct I/O and fills a huge page begins at one, and the kernel is asked
/// for such pages. Where it has none, or was told not to give any, the memory is ordinary.
///
/// It is for programs that run cores: `#[global_allocator] static MEMORY: IoPages = IoPages;`. Without it everything works,
/// and disks may be slower.
#[derive(Clone, Copy, Debug, Default)]
pub struct IoPages;

/// The layout to take instead, if this is memory of direct I/O that fills a huge page.
fn widened(layout: Layout) -> Option<Layout> {
    let is_large = layout.align() == ALIGNMENT_BYTES && layout.size() >= HUGE_PAGE_BYTES;
    // None as well if the size is so near the end of the address space that no such memory can be.
    is_large.then(|| Layout::from_size_align(layout.size(), HUGE_PAGE_BYTES).ok()).flatten()
}

#[expect(
    unsafe_code,
    reason = "glommio registers what it has allocated at once, so only an allocator comes between; docs/internals/unsafe.md"
)]
// SAFETY: every call is one of the system's allocator with the caller's arguments, or, for layouts that `widened` changes,
// with the same size and a larger alignment, which is what was asked for and more. `widened` is a pure function of the
// layout, so memory goes back with the layout it was taken with. No method panics.
unsafe impl GlobalAlloc for IoPages {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(wide) = widened(layout) else {
            // SAFETY: the caller's promise about `layout` is the one that is asked for.
            return unsafe { System.alloc(layout) };
        };
        // SAFETY: as above, for a layout of the same size, which is not zero.
        let memory = unsafe { System.alloc(wide) };
        if !memory.is_null() {
            // SAFETY: the range is mapped and ours alone, and the advice changes what pages back it, never what it holds.
            // Err: there are no huge pages to be had, and the memory is as good without.
            unsafe { madvise(memory.cast(), wide.size(), Advice::LinuxHugepage) }.ok();
        }
        memory
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: `memory` came from `System` with this very layout, see above.
        unsafe { System.dealloc(memory, widened(layout).unwrap_or(layout)) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as for `alloc`. Large pieces come from the kernel as zeros, so the system's way is the cheap one.
        unsafe { System.alloc_zeroed(widened(layout).unwrap_or(layout)) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller promises that `size` fits the alignment of `layout`.
        let new = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        if widened(layout).is_none() && widened(new).is_none() {
            // SAFETY: `memory` came from `System` with `layout`, and goes back to it with `new`.
            return unsafe { System.realloc(memory, layout, size) };
        }
        // SAFETY: `new` is a layout that the caller asks for.
        let moved = unsafe { self.alloc(new) };
        if !moved.is_null() {
            // SAFETY: both are valid for the shorter of the two lengths, and do not overlap: one is new. The old one is not
            // used any more.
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

    /// Where memory of `layout` begins, and the first and last byte that it keeps when it is made `size` bytes long.
    #[expect(unsafe_code, reason = "an allocator is called; docs/internals/unsafe.md")]
    fn moved(layout: Layout, size: usize) -> (usize, [u8; 2]) {
        let kept = layout.size().min(size);
        // SAFETY: no size is zero; only bytes below both sizes are touched, and they were written; the memory goes back with
        // the layout that it has by then.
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
