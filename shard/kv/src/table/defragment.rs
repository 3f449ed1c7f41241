//! Reduces heap fragmentation while eviction replaces long strings with values of another size.
//!
//! Eviction frees strings all over the heap, and other values fill such a gap only in part. After each such eviction, a
//! surviving string of similar size is therefore copied, and the allocator places the copy in the new gap. Survivors are
//! taken in the order of their object numbers, which approximates their order in the heap, so their old allocations merge
//! into larger gaps. Collections are not moved, and the gaps do not become large enough for much larger values.

use super::store::{NewValue, Object, Store};
use super::value::Value;

/// The size of the largest value that is moved. The gap of a larger value is large enough for most others.
const MOVED_BYTES_MAX: usize = 128 << 10;
/// The number of objects that one search for a survivor examines.
const SEARCHED_MAX: usize = 32;

#[derive(Default)]
pub(super) struct Defragmenter {
    /// The object number at which the search for a survivor continues.
    cursor: usize,
    /// The old allocations of moved values. They are freed together, or the allocator would reuse them for the next copy.
    #[expect(clippy::vec_box, reason = "each box is one of these allocations")]
    retired: Vec<Box<Object>>,
    retired_bytes: usize,
}

/// Returns how much freed memory is collected before it is returned to the allocator, in a table of `bytes`.
pub(super) fn batch_bytes(bytes: usize) -> usize {
    (bytes / 64).min(2 << 20)
}

fn is_similar(first: usize, second: usize) -> bool {
    first.abs_diff(second) < first.max(second) / 4
}

impl Defragmenter {
    /// Fills the gap of an object of `freed` bytes, which was evicted to make room for `wanted` bytes.
    pub(super) fn fill_gap(&mut self, store: &mut Store, freed: usize, wanted: usize) {
        if freed > MOVED_BYTES_MAX || is_similar(freed, wanted) {
            return;
        }
        let survivor = (0..SEARCHED_MAX).find_map(|_| {
            self.cursor = (self.cursor + 1) % store.objects.len();
            let Object { key, value: Value::Text(text), .. } =
                store.objects[self.cursor].as_deref()?
            else {
                return None;
            };
            is_similar(text.len(), freed).then(|| (key.clone(), text.to_vec()))
        });
        let Some((key, text)) = survivor else { return };
        let place = store.find(&key).expect("every object has a cell");
        let old = store.put(Some(place), &key, NewValue::Owned(text), store.cells.head(place));
        self.retired_bytes += freed;
        self.retired.extend(old);
        if self.retired_bytes > batch_bytes(store.bytes()) {
            self.retired.clear();
            self.retired_bytes = 0;
        }
    }
}
