//! A list. Its elements have rising labels with room in between, so that adding or removing one anywhere is one record.

use std::collections::VecDeque;
use std::ops::Range;

use super::journal::Elements;
use super::value::{Collection, Each, Stored, allocated};

/// Between the labels of neighbours: 16 elements fit at one place, and 2^47 at each end.
const GAP: u64 = 1 << 16;
const FIRST_LABEL: u64 = 1 << 63;

#[derive(Clone, Default)]
pub(crate) struct List {
    elements: VecDeque<(u64, Box<[u8]>)>,
    /// Of their values.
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

    /// Adds an element in front of the one with this number, or at the end.
    pub(crate) fn insert(&mut self, log: &mut Elements<'_>, at: usize, value: &[u8]) {
        let label = self.free_label(at).unwrap_or_else(|| {
            self.label_anew(log);
            self.free_label(at).expect("all have room again")
        });
        log.set(&[&label.to_be_bytes()], Some(value));
        self.bytes += allocated(value.len());
        self.elements.insert(at, (label, value.into()));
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

    fn label_anew(&mut self, log: &mut Elements<'_>) {
        for (label, _) in &self.elements {
            log.set(&[&label.to_be_bytes()], None);
        }
        for (number, (label, value)) in (0..).zip(&mut self.elements) {
            *label = FIRST_LABEL + number * GAP;
            log.set(&[&label.to_be_bytes()], Some(value));
        }
    }

    pub(crate) fn set(&mut self, log: &mut Elements<'_>, at: usize, value: &[u8]) {
        let (label, old) = &mut self.elements[at];
        self.bytes = self.bytes + allocated(value.len()) - allocated(old.len());
        *old = value.into();
        log.set(&[&label.to_be_bytes()], Some(value));
    }

    pub(crate) fn remove(&mut self, log: &mut Elements<'_>, at: usize) -> Box<[u8]> {
        let (label, value) = self.elements.remove(at).expect("there are so many");
        if self.len() * 8 + 16 < self.elements.capacity() {
            self.elements.shrink_to(self.len() * 2);
        }
        self.bytes -= allocated(value.len());
        log.set(&[&label.to_be_bytes()], None);
        value
    }

    /// Removes those with these numbers, which rise, in one pass.
    pub(crate) fn remove_all(&mut self, log: &mut Elements<'_>, numbers: &[usize]) {
        if let [only] = numbers {
            return drop(self.remove(log, *only));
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

    fn shed(&mut self, each: Each<'_>) -> bool {
        let Some((label, value)) = self.elements.pop_back() else { return false };
        self.bytes -= allocated(value.len());
        each(&[&label.to_be_bytes()], &value);
        true
    }

    fn restore(elements: Stored) -> Option<Self> {
        let mut list = Self::default();
        for (label, value) in elements {
            list.bytes += allocated(value.len());
            list.elements.push_back((u64::from_be_bytes(label.try_into().ok()?), value.into()));
        }
        Some(list)
    }
}
