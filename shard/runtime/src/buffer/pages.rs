//! Page-aligned memory that comes directly from the kernel, in huge pages where they fit.
//!
//! The kernel passes each run of contiguous physical pages to a device as one segment, and splits a transfer that has
//! too many segments. A virtual disk allows 254 segments, which hold less than 1 MiB with 4 KiB pages. With huge pages,
//! a transfer of 8 MiB has four segments and is not split. Unlike heap memory, a mapping also returns to the kernel as
//! soon as it is dropped.

use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};
use std::io;
use std::rc::Rc;

/// The size of a huge page in bytes, on hosts with 4 KiB pages.
pub(crate) const HUGE_PAGE_BYTES: usize = 2 << 20;

/// An anonymous private mapping, which is unmapped when it is dropped.
#[derive(Debug)]
struct Mapping {
    start: *mut u8,
    len: usize,
}

/// A part of a mapping. Invariant: `start..start + len` lies within the mapping and overlaps no other block.
#[derive(Debug)]
pub(crate) struct Block {
    mapping: Rc<Mapping>,
    start: *mut u8,
    len: usize,
}

#[expect(unsafe_code, reason = "std cannot map memory; docs/internals/unsafe.md")]
impl Block {
    /// Maps `len` bytes of zeros, which become resident when they are first written.
    pub(crate) fn map(len: usize) -> io::Result<Self> {
        let (access, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE);
        // SAFETY: The kernel chooses the address, so no existing memory is replaced.
        let start = unsafe { mmap_anonymous(std::ptr::null_mut(), len, access, flags) }?.cast();
        Ok(Self { mapping: Rc::new(Mapping { start, len }), start, len })
    }

    /// Maps `len` bytes like [`Self::map`], but aligned to a huge page and backed by huge pages if the host allows it.
    pub(crate) fn map_huge(len: usize) -> io::Result<Self> {
        let mut padded = Self::map(len + HUGE_PAGE_BYTES)?;
        padded
            .split_to(padded.start.addr().next_multiple_of(HUGE_PAGE_BYTES) - padded.start.addr());
        // SAFETY: The advice changes which pages back our own mapping, and never its contents. An error means that huge
        // pages are unavailable, and the memory works without them.
        unsafe { madvise(padded.mapping.start.cast(), padded.mapping.len, Advice::LinuxHugepage) }
            .ok();
        Ok(padded.split_to(len))
    }

    /// Removes and returns the first `len` bytes.
    pub(crate) fn split_to(&mut self, len: usize) -> Self {
        assert!(len <= self.len, "{len} bytes of a block of {}", self.len);
        let first = Self { mapping: Rc::clone(&self.mapping), start: self.start, len };
        (self.start, self.len) = (self.start.wrapping_add(len), self.len - len);
        first
    }

    /// Returns a number that identifies the mapping, and the number of blocks that keep it alive.
    pub(crate) fn mapping(&self) -> (usize, usize) {
        (self.mapping.start.addr(), Rc::strong_count(&self.mapping))
    }

    /// Returns the address of the first byte, without creating a reference to the bytes.
    pub(crate) fn as_mut_ptr(&mut self) -> *mut u8 {
        self.start
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        // SAFETY: The range lies in a mapping that `self` keeps alive, and the kernel has initialized it. No other
        // block overlaps it, so only `&mut self` can change it.
        unsafe { std::slice::from_raw_parts(self.start, self.len) }
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: The proof for `bytes` applies, and the result borrows `self` exclusively.
        unsafe { std::slice::from_raw_parts_mut(self.start, self.len) }
    }
}

impl Drop for Mapping {
    #[expect(unsafe_code, reason = "std cannot map memory; docs/internals/unsafe.md")]
    fn drop(&mut self) {
        // SAFETY: This is the range that was mapped. Its last block is gone, and so is every reference into it.
        if let Err(error) = unsafe { munmap(self.start.cast(), self.len) } {
            tracing::warn!(%error, "cannot release buffer memory");
        }
    }
}

/// Returns the free pages of all heaps to the kernel. glibc otherwise keeps them for the thread that has used them.
#[expect(unsafe_code, reason = "std cannot trim the heap; docs/internals/unsafe.md")]
pub(crate) fn trim_heap() {
    #[cfg(target_env = "gnu")]
    {
        // SAFETY: This is glibc's signature. The function locks each heap, and changes only memory that is free.
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_a_huge_mapping_are_aligned_disjoint_and_outlive_each_other() {
        let mut second = Block::map_huge(HUGE_PAGE_BYTES).unwrap();
        assert!(second.as_mut_ptr().addr().is_multiple_of(HUGE_PAGE_BYTES));
        let mut first = second.split_to(4096);
        first.bytes_mut().fill(1);
        assert_eq!(second.bytes(), vec![0; HUGE_PAGE_BYTES - 4096]);
        assert_eq!(first.mapping(), (second.mapping().0, 2));
        drop(second);
        assert_eq!((first.bytes(), first.mapping().1), (&[1; 4096][..], 1));
    }
}
