//! A Redis list. Each element has a numeric label, and the labels increase along the list with gaps between them. An
//! insertion or removal at any position therefore writes only one record.

use std::collections::VecDeque;
use std::ops::Range;

use super::defragment::Window;
use super::journal::ElementJournal;
use super::value::{Collection, ElementCallback, StoredElement, StoredElements, allocated};

/// The gap between the labels of adjacent elements. It allows 16 insertions at one position, and 2^47 insertions at
/// each end, before a relabeling is needed.
const GAP: u64 = 1 << 16;
const FIRST_LABEL: u64 = 1 << 63;
/// The number of labels that must be free above the last element. It is larger than the amount by which one relabeling
/// can raise a label.
const LABEL_HEADROOM: u64 = 1 << 48;
/// The maximum number of elements that the replay of one record moves. Records for other positions are applied together
/// at the end, so that loading does not take quadratic time.
const MOVED_MAX: usize = 1024;

#[derive(Clone, Default)]
pub(crate) struct List {
    elements: VecDeque<(u64, Box<[u8]>)>,
    /// The memory allocated for the element values.
    bytes: usize,
}

impl List {
    pub(crate) fn len(&self) -> usize {
        self.elements.len()
    }

    pub(crate) fn range(
        &self,
        range: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        self.elements.range(range).map(|(_, value)| &**value)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        self.range(0..self.len())
    }

    pub(super) fn relocate(&mut self, window: &mut Window) {
        window.relocate(&mut self.elements);
        for (_, value) in &mut self.elements {
            window.relocate(value);
        }
    }

    /// Inserts an element before index `at`, or at the end if `at` is the length.
    pub(crate) fn insert(&mut self, log: &mut ElementJournal<'_>, at: usize, value: &[u8]) {
        let label = self.free_label(at).unwrap_or_else(|| {
            self.relabel_for_insert(log, at);
            self.free_label(at).expect("relabeling has freed a label")
        });
        log.set(&[&label.to_be_bytes()], Some(value));
        self.bytes += allocated(value.len());
        self.elements.insert(at, (label, value.into()));
        if let Some(inverses) = log.inverses() {
            inverses.push(move |list: &mut Self, log| drop(list.remove(log, at)));
        }
    }

    fn free_label(&self, at: usize) -> Option<u64> {
        let label = |at| self.elements.get(at).map(|(label, _)| *label);
        match (at.checked_sub(1).and_then(label), label(at)) {
            (None, None) => Some(FIRST_LABEL),
            (None, Some(next)) => next.checked_sub(GAP),
            (Some(before), None) => before.checked_add(GAP),
            (Some(before), Some(next)) => Some(before.midpoint(next)).filter(|it| *it > before),
        }
    }

    /// Makes room for a label at index `at`, by raising the labels of as many following elements as necessary. If the
    /// list has reached either end of the label range, relabels the whole list instead, starting from the middle of the
    /// range.
    fn relabel_for_insert(&mut self, log: &mut ElementJournal<'_>, at: usize) {
        let before = at.checked_sub(1).map(|before| self.elements[before].0);
        let has_room =
            self.elements.back().is_some_and(|(last, _)| *last < u64::MAX - LABEL_HEADROOM);
        let (from, labels): (_, Vec<_>) = match before.filter(|_| has_room) {
            Some(before) => {
                let wanted = (0..).map(|number| before + GAP / 2 + number * (GAP >> 8));
                let pushed =
                    self.elements.range(at..).zip(wanted).take_while(|((old, _), new)| old < new);
                (at, pushed.map(|(_, new)| new).collect())
            }
            None => (0, (0..self.len() as u64).map(|number| FIRST_LABEL + number * GAP).collect()),
        };
        // First relabel the elements whose label decreases, from first to last. Then relabel those whose label
        // increases, from last to first. In this order no element overtakes another, so the list is valid after each
        // record, wherever a crash truncates the log.
        let (down, up): (Vec<_>, Vec<_>) =
            (from..).zip(labels).partition(|(at, new)| *new < self.elements[*at].0);
        for (at, new) in down.into_iter().chain(up.into_iter().rev()) {
            let (label, value) = &mut self.elements[at];
            if *label != new {
                let old = std::mem::replace(label, new);
                log.rename(&old.to_be_bytes(), &new.to_be_bytes(), value);
                if let Some(inverses) = log.inverses() {
                    inverses.push(move |list: &mut Self, _| list.elements[at].0 = old);
                }
            }
        }
    }

    pub(crate) fn set(&mut self, log: &mut ElementJournal<'_>, at: usize, value: &[u8]) {
        let (label, old) = &mut self.elements[at];
        self.bytes = self.bytes + allocated(value.len()) - allocated(old.len());
        let old = std::mem::replace(old, value.into());
        log.set(&[&label.to_be_bytes()], Some(value));
        if let Some(inverses) = log.inverses() {
            inverses.push(move |list: &mut Self, log| list.set(log, at, &old));
        }
    }

    pub(crate) fn remove(&mut self, log: &mut ElementJournal<'_>, at: usize) -> Box<[u8]> {
        let (label, value) = self.elements.remove(at).expect("the index is in range");
        if self.len() * 8 + 16 < self.elements.capacity() {
            self.elements.shrink_to(self.len() * 2);
        }
        self.bytes -= allocated(value.len());
        log.set(&[&label.to_be_bytes()], None);
        if let Some(inverses) = log.inverses() {
            let value = value.clone();
            inverses.push(move |list: &mut Self, _| {
                list.bytes += allocated(value.len());
                list.elements.insert(at, (label, value));
            });
        }
        value
    }

    /// Removes the elements at the indexes `numbers` in one pass. The indexes must be in ascending order.
    pub(crate) fn remove_all(&mut self, log: &mut ElementJournal<'_>, numbers: &[usize]) {
        if let [only] = numbers {
            return drop(self.remove(log, *only));
        }
        if let Some(inverses) = log.inverses().filter(|_| !numbers.is_empty()) {
            let removed: Vec<_> = numbers.iter().map(|at| self.elements[*at].clone()).collect();
            let bytes = self.bytes;
            inverses.push(move |list: &mut Self, _| {
                list.bytes = bytes;
                list.elements.extend(removed);
                // Merges the two sorted runs.
                list.elements.make_contiguous().sort_by_key(|(label, _)| *label);
            });
        }
        let (mut numbers, mut number) = (numbers.iter().peekable(), 0);
        self.elements.retain(|(label, value)| {
            let goes = numbers.next_if_eq(&&number).is_some();
            number += 1;
            if goes {
                self.bytes -= allocated(value.len());
                log.set(&[&label.to_be_bytes()], None);
            }
            !goes
        });
    }
}

impl Collection for List {
    fn bytes(&self) -> usize {
        self.bytes + self.elements.capacity() * 24
    }

    fn is_gone(&self) -> bool {
        self.elements.is_empty()
    }

    fn shed(&mut self, each: ElementCallback<'_>) -> bool {
        let Some((label, value)) = self.elements.pop_back() else { return false };
        self.bytes -= allocated(value.len());
        each(&[&label.to_be_bytes()], &value);
        true
    }

    fn load(
        &mut self,
        log: &mut ElementJournal<'_>,
        StoredElement { name, value, .. }: StoredElement<'_>,
        deferred: &mut StoredElements,
    ) -> Option<()> {
        let label = u64::from_be_bytes(name.try_into().ok()?);
        let found = self.elements.binary_search_by_key(&label, |(label, _)| *label);
        let is_near_end = |at: usize| at.min(self.len() - at) <= MOVED_MAX;
        deferred.remove(name);
        match (found, value) {
            (Ok(at), Some(value)) => self.set(log, at, value),
            (Ok(at), None) if is_near_end(at) => drop(self.remove(log, at)),
            (Err(at), Some(value)) if is_near_end(at) => {
                self.bytes += allocated(value.len());
                self.elements.insert(at, (label, value.into()));
            }
            // A deferred label is either in the list, and must be removed, or is not in it, and must be inserted.
            (Ok(_), None) | (Err(_), Some(_)) => {
                deferred.insert(name.to_vec(), value.unwrap_or_default().to_vec());
            }
            (Err(_), None) => {}
        }
        Some(())
    }

    fn load_deferred(&mut self, mut deferred: StoredElements) -> Option<()> {
        self.elements.retain(|(label, _)| deferred.remove(&label.to_be_bytes()[..]).is_none());
        for (label, value) in deferred {
            self.elements.push_back((u64::from_be_bytes(label.try_into().ok()?), value.into()));
        }
        // Merges the two sorted runs.
        self.elements.make_contiguous().sort_by_key(|(label, _)| *label);
        self.bytes = self.iter().map(|value| allocated(value.len())).sum();
        Some(())
    }
}
