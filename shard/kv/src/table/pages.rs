//! Stores a large value as several records, called pages.
//!
//! A value is paged if it does not fit into one record, or if it is a large string that a command edits in place. An
//! edit then writes only the pages that it changed. The pages are stored like the elements of a collection, under a
//! random id and with their index as the name. A missing page or page end consists of zeros. The value's own record has
//! the id as its value, and the length in the header `paged`.
//!
//! Every edit also writes the value's own record, because watchers and near caches react only to that record.

use std::collections::BTreeSet;
use std::ops::Range;

use pyralog_wire::resp::ELEMENT;

use super::fields::Fields;
use super::journal::{Headers, Journal, JournalMode, TYPE};
use crate::limits::VALUE_BYTES_MAX;

pub(super) const PAGED: &str = "paged";

/// The size of a page. One page and the value's own record fit into one disk block.
const PAGE_BYTES: usize = 2 << 10;
/// An edited string above this size is paged.
const EDITED_BYTES_MAX: usize = 16 << 10;
/// A string above this size is paged when its expiry changes. The threshold is higher than for an edit, because readers
/// of the log cannot query a paged value, and many applications set an expiry on every value.
const REWRITTEN_BYTES_MAX: usize = 256 << 10;

/// The location and size of a paged value.
#[derive(Clone, Copy)]
pub(super) struct PagedValue {
    pub(super) id: u64,
    pub(super) len: usize,
}

/// The part of a value that differs from the previous value of its record.
#[derive(Clone, Copy)]
pub(super) enum Difference<'d> {
    Everything,
    /// Only these bytes differ, apart from appended zeros.
    Bytes(&'d [Range<usize>]),
}

impl PagedValue {
    /// Joins the pages. Returns `None` if a page lies outside the value.
    pub(super) fn join(self, pages: &Fields) -> Option<Vec<u8>> {
        let mut value = vec![0; self.len];
        for (index, page) in pages.iter() {
            let start = u32::from_be_bytes(index.try_into().ok()?) as usize * PAGE_BYTES;
            value.get_mut(start..start + page.len())?.copy_from_slice(page);
        }
        Some(value)
    }
}

impl Journal {
    /// Writes a record with a value of any size, and deletes the pages that it makes obsolete.
    pub(super) fn write(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        headers: Headers<'_>,
        difference: Difference<'_>,
    ) {
        let old = self.paged.get(key).copied();
        let most = match difference {
            Difference::Bytes(_) if old.is_some() => 0,
            Difference::Bytes([]) => REWRITTEN_BYTES_MAX,
            Difference::Bytes(_) => EDITED_BYTES_MAX,
            Difference::Everything => VALUE_BYTES_MAX,
        };
        let large = value.filter(|it| it.len() > most && self.mode == JournalMode::Everything);
        let new = large.map(|value| self.write_pages(value, old, difference));
        if let Some(PagedValue { id, len }) = new {
            let (id, len) = (format!("{id:016x}"), len.to_string());
            let mut headers = [headers, &[(PAGED, Some(len.as_bytes()))]].concat();
            // Release 0.2 rejects this type. Without the header, it would take the id for the string.
            headers.extend((!key.starts_with(ELEMENT)).then_some((TYPE, Some(&b"string"[..]))));
            self.push_superseding(key, Some(id.as_bytes()), &headers);
        } else if key.starts_with(ELEMENT) {
            self.push(key, value, headers);
        } else {
            self.push_superseding(key, value, headers);
        }
        if let Some(old) = old.filter(|old| new.is_none_or(|new| new.id != old.id)) {
            (0..old.len.div_ceil(PAGE_BYTES)).for_each(|at| self.write_page(old.id, at, None));
        }
        if old.is_some() || new.is_some() {
            self.set_paged(key, new);
        }
    }

    fn write_pages(
        &mut self,
        value: &[u8],
        old: Option<PagedValue>,
        difference: Difference<'_>,
    ) -> PagedValue {
        let page = |at: usize| &value[at * PAGE_BYTES..value.len().min((at + 1) * PAGE_BYTES)];
        let (id, mut changed);
        if let (Some(old), Difference::Bytes(ranges)) = (old, difference) {
            let pages = |it: &Range<usize>| it.start / PAGE_BYTES..it.end.div_ceil(PAGE_BYTES);
            (id, changed) = (old.id, ranges.iter().flat_map(pages).collect::<BTreeSet<_>>());
        } else {
            (id, changed) = (self.random.u64(..), (0..value.len().div_ceil(PAGE_BYTES)).collect());
            changed.retain(|at| ![0; PAGE_BYTES].starts_with(page(*at)));
        }
        for at in changed {
            self.write_page(id, at, Some(page(at)));
        }
        PagedValue { id, len: value.len() }
    }

    fn write_page(&mut self, id: u64, index: usize, page: Option<&[u8]>) {
        let index = u32::try_from(index).expect("a value has few pages");
        let key = [ELEMENT, &id.to_be_bytes(), &index.to_be_bytes()].concat();
        self.push_superseding(&key, page, &[]);
    }

    /// Records whether the value of a record key is paged.
    pub(super) fn set_paged(&mut self, key: &[u8], new: Option<PagedValue>) {
        let old = match new {
            Some(new) => self.paged.insert(key.into(), new),
            None => self.paged.remove(key),
        };
        if let Some(staged) = &mut self.staged {
            staged.paged.entry(key.into()).or_insert(old);
        }
    }
}
