//! Stores keys in densely packed cells, which are grouped into size classes.
//!
//! When a cell is removed, the last cell of its size class moves into the gap. As a result, memory does not fragment,
//! and a random index is enough to select a random key.
//!
//! ```text
//! 0 version u56 | 7 expiry in ms, u48, or 0 | 13 last use u24 | 16 uses u8 | 17 lengths of key and value, u12 each | 20 key | value
//! ```

use std::collections::BTreeMap;
use std::ops::Range;

use super::defragment::{Window, batch_bytes};
use crate::limits::KEYS_MAX;

/// The maximum size of a page. Pages are small, so that they fit into the gaps that evicted strings leave in the heap.
const PAGE_BYTES: usize = 2 << 10;
const HEAD_BYTES: usize = 20;
/// The maximum combined size of the key and the value in a cell.
pub(super) const CONTENT_BYTES_MAX: usize = 1024 - HEAD_BYTES;
/// A special key length that marks a cell as referring to an object. The cell's value is then the object's number, and
/// the object holds the key.
const IS_OBJECT: usize = 0xFFF;
/// The largest expiry field of a cell, which is in the year 10889. It means that [`Cells::far_expiries`] has the time.
const EXPIRY_MAX: u64 = (1 << 48) - 1;
/// The memory use of an entry in [`Cells::far_expiries`], whose nodes are at least half full.
const FAR_EXPIRY_BYTES: usize = 32;
/// The overhead of the allocator and the page list for one page.
const PAGE_OVERHEAD_BYTES: usize = 48;
/// The precision of [`SizeClass::inverse`]. It is exact for 26-bit cell numbers and up to 256 cells per page.
const INVERSE_BITS: u32 = 34;
const NUMBER_BITS: u32 = KEYS_MAX.count_ones();

/// The address of a cell. It is valid until a cell of the same size class is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CellAddress(u32);

/// The header of a cell, which holds the metadata of its key.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CellHeader {
    pub(super) version: u64,
    pub(super) expiry: u64,
    pub(super) last_use: u32,
    pub(super) uses: u8,
}

/// The content of a cell: an inline key and string, or the number of an object.
#[derive(Clone, Copy, Debug)]
pub(super) enum Content<'c> {
    Text { key: &'c [u8], value: &'c [u8] },
    Object(usize),
}

/// The cells of one size class.
#[derive(Debug)]
struct SizeClass {
    size: usize,
    per_page: usize,
    /// 2^34 divided by `per_page`, rounded up. Multiplying by this value replaces a division by `per_page`, which would
    /// take longer than the rest of a lookup.
    inverse: usize,
    len: usize,
    pages: Vec<Box<[u8]>>,
}

#[derive(Debug)]
pub(super) struct Cells {
    classes: Vec<SizeClass>,
    /// Unused pages. They are freed together, so that they leave one large gap in the heap.
    retired: Vec<Box<[u8]>>,
    /// The expiry times that do not fit into their cells, by cell address.
    far_expiries: BTreeMap<u32, u64>,
    len: usize,
    bytes: usize,
}

impl CellAddress {
    pub(super) fn new(class: usize, number: usize) -> Self {
        Self(
            u32::try_from(class << NUMBER_BITS | number)
                .expect("there are fewer than 64 size classes"),
        )
    }

    /// Returns the size class, and the index of the cell within that class.
    pub(super) fn parts(self) -> (usize, usize) {
        (self.0 as usize >> NUMBER_BITS, self.0 as usize & KEYS_MAX)
    }
}

impl Content<'_> {
    /// Returns the size class. Sizes increase in steps of 8 bytes up to 256 bytes, and in steps of 32 bytes above that.
    fn class(self) -> usize {
        match HEAD_BYTES + self.len() {
            len @ ..=256 => len.div_ceil(8) - 3,
            len => len.div_ceil(32) + 21,
        }
    }

    fn len(self) -> usize {
        match self {
            Self::Text { key, value } => key.len() + value.len(),
            Self::Object(_) => 4,
        }
    }
}

impl SizeClass {
    /// Returns the page that contains a cell, and the cell's byte range in that page.
    fn locate(&self, number: usize) -> (usize, Range<usize>) {
        let page = (number * self.inverse) >> INVERSE_BITS;
        let start = (number - page * self.per_page) * self.size;
        (page, start..start + self.size)
    }

    /// Returns the memory that is charged for one cell. The first cell of a size class is also charged for a whole
    /// page, to cover the class's partly filled page.
    fn cost(&self) -> usize {
        self.page_cost().div_ceil(self.per_page) + if self.len == 1 { self.page_cost() } else { 0 }
    }

    fn page_cost(&self) -> usize {
        self.per_page * self.size + PAGE_OVERHEAD_BYTES
    }
}

impl Default for Cells {
    fn default() -> Self {
        let sizes = (24..=256).step_by(8).chain((288..=1024).step_by(32));
        let class = |size| {
            let per_page = PAGE_BYTES / size;
            let inverse = (1_usize << INVERSE_BITS).div_ceil(per_page);
            SizeClass { size, per_page, inverse, len: 0, pages: Vec::new() }
        };
        let (retired, far_expiries) = Default::default();
        Self { classes: sizes.map(class).collect(), retired, far_expiries, len: 0, bytes: 0 }
    }
}

impl Cells {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns an upper bound on the memory that the cells use.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.far_expiries.len() * FAR_EXPIRY_BYTES
    }

    /// Returns the cell at index `number` across all size classes. `number` must be less than the number of cells.
    pub(super) fn nth(&self, mut number: usize) -> CellAddress {
        for (index, class) in self.classes.iter().enumerate() {
            if number < class.len {
                return CellAddress::new(index, number);
            }
            number -= class.len;
        }
        unreachable!("the index is less than the number of cells")
    }

    pub(super) fn size(&self, place: CellAddress) -> usize {
        self.classes[place.parts().0].size
    }

    fn cell(&self, place: CellAddress) -> &[u8] {
        let (class, number) = place.parts();
        let (page, bytes) = self.classes[class].locate(number);
        &self.classes[class].pages[page][bytes]
    }

    fn cell_mut(&mut self, place: CellAddress) -> &mut [u8] {
        let (class, number) = place.parts();
        let (page, bytes) = self.classes[class].locate(number);
        &mut self.classes[class].pages[page][bytes]
    }

    /// Prefetches the start of a cell into the CPU cache.
    pub(super) fn prefetch_cell(&self, place: CellAddress) {
        let cell = self.cell(place);
        std::hint::black_box([0, 64, 128].map(|at| cell[at.min(cell.len() - 1)]));
    }

    pub(super) fn head(&self, place: CellAddress) -> CellHeader {
        let cell = self.cell(place);
        let word = |at: usize| {
            u64::from_le_bytes(
                *cell[at..].first_chunk().expect("the field is within the cell header"),
            )
        };
        CellHeader {
            version: word(0) & u64::MAX >> 8,
            expiry: match word(7) & EXPIRY_MAX {
                EXPIRY_MAX => self.far_expiries[&place.0],
                expiry => expiry,
            },
            last_use: u32::from_le_bytes([cell[13], cell[14], cell[15], 0]),
            uses: cell[16],
        }
    }

    pub(super) fn set_head(&mut self, place: CellAddress, head: CellHeader) {
        if head.expiry >= EXPIRY_MAX {
            self.far_expiries.insert(place.0, head.expiry);
        } else if !self.far_expiries.is_empty() {
            self.far_expiries.remove(&place.0);
        }
        let cell = self.cell_mut(place);
        cell[..7].copy_from_slice(&head.version.to_le_bytes()[..7]);
        cell[7..13].copy_from_slice(&head.expiry.min(EXPIRY_MAX).to_le_bytes()[..6]);
        cell[13..16].copy_from_slice(&head.last_use.to_le_bytes()[..3]);
        cell[16] = head.uses;
    }

    pub(super) fn content(&self, place: CellAddress) -> Content<'_> {
        let cell = self.cell(place);
        let lengths = u32::from_le_bytes([cell[17], cell[18], cell[19], 0]) as usize;
        let (key_len, value_len, rest) = (lengths >> 12, lengths & 0xFFF, &cell[HEAD_BYTES..]);
        if key_len == IS_OBJECT {
            return Content::Object(
                u32::from_le_bytes([rest[0], rest[1], rest[2], rest[3]]) as usize
            );
        }
        Content::Text { key: &rest[..key_len], value: &rest[key_len..][..value_len] }
    }

    /// Replaces the content of a cell. Returns `false` if the new content needs a different size class.
    pub(super) fn overwrite(&mut self, place: CellAddress, content: Content<'_>) -> bool {
        if content.class() != place.parts().0 {
            return false;
        }
        let (head, rest) = self.cell_mut(place).split_at_mut(HEAD_BYTES);
        let lengths = match content {
            Content::Text { key, value } => {
                rest[..key.len()].copy_from_slice(key);
                rest[key.len()..][..value.len()].copy_from_slice(value);
                key.len() << 12 | value.len()
            }
            Content::Object(number) => {
                rest[..4].copy_from_slice(&number.to_le_bytes()[..4]);
                IS_OBJECT << 12
            }
        };
        head[17..].copy_from_slice(&lengths.to_le_bytes()[..3]);
        true
    }

    /// Adds a cell. The caller must then set its header.
    pub(super) fn add(&mut self, content: Content<'_>) -> CellAddress {
        let class = &mut self.classes[content.class()];
        if class.len == class.pages.len() * class.per_page {
            class.pages.push(vec![0; class.per_page * class.size].into());
        }
        let place = CellAddress::new(content.class(), class.len);
        class.len += 1;
        self.len += 1;
        self.bytes += class.cost();
        self.overwrite(place, content);
        place
    }

    /// Removes a cell. If this moves another cell into the gap, returns the moved cell's previous address.
    pub(super) fn remove(&mut self, place: CellAddress) -> Option<CellAddress> {
        let index = place.parts().0;
        let last = CellAddress::new(index, self.classes[index].len - 1);
        self.far_expiries.remove(&place.0);
        if let Some(expiry) = self.far_expiries.remove(&last.0) {
            self.far_expiries.insert(place.0, expiry);
        }
        if last != place {
            let (mut copy, size) = ([0; HEAD_BYTES + CONTENT_BYTES_MAX], self.size(place));
            copy[..size].copy_from_slice(self.cell(last));
            self.cell_mut(place).copy_from_slice(&copy[..size]);
        }
        let class = &mut self.classes[index];
        self.bytes -= class.cost();
        self.len -= 1;
        class.len -= 1;
        if class.len.is_multiple_of(class.per_page) {
            self.retired.extend(class.pages.pop());
            if self.retired.len() * PAGE_BYTES > batch_bytes(self.bytes) {
                self.retired.clear();
            }
        }
        (last != place).then_some(last)
    }

    pub(super) fn free_retired(&mut self) {
        self.retired.clear();
    }

    pub(super) fn page_count(&self) -> usize {
        self.classes.iter().map(|class| class.pages.len()).sum()
    }

    /// Relocates the page with this number across all size classes, if there is one.
    pub(super) fn relocate_page(&mut self, mut number: usize, window: &mut Window) {
        for class in &mut self.classes {
            if let Some(page) = class.pages.get_mut(number) {
                window.relocate(page);
                return;
            }
            number -= class.pages.len();
        }
    }

    /// Frees up to `most` pages of a discarded set of cells. Returns `false` if no pages were left.
    pub(super) fn free_pages(&mut self, most: usize) -> bool {
        let Some(class) = self.classes.iter_mut().find(|class| !class.pages.is_empty()) else {
            return false;
        };
        let freed = class.pages.len().min(most);
        class.pages.truncate(class.pages.len() - freed);
        self.bytes = self.bytes.saturating_sub(freed * class.page_cost());
        true
    }
}
