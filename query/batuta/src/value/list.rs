//! A persistent list: linked nodes, of which the last can be the suffix of a vector.
//!
//! The suffix makes `seq` and `rest` of a vector take constant time, and lets the sequence functions build their results as vectors.

use std::{mem, slice};

use triomphe::Arc;

use super::{Value, Vector};
use crate::error::Location;
use crate::memory::{Charge, release};

/// A sequence that grows and shrinks at its front.
#[derive(Clone, Default)]
pub struct List(Option<Arc<Node>>);

struct Node {
    /// The number of elements from this node on. It is never 0.
    len: usize,
    content: Content,
    location: Option<Location>,
    _charge: Charge,
}

enum Content {
    Pair(Value, List),
    /// The last `len` elements of a vector.
    Suffix(Vector),
}

impl List {
    /// Returns the number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |node| node.len)
    }

    /// Returns whether there are no elements.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the elements in order.
    #[must_use]
    pub fn elements(&self) -> Elements<'_> {
        Elements { chunk: [].iter(), rest: Rest::List(self), len: self.len() }
    }

    /// Creates the list that the reader has found at `location`.
    pub(crate) fn located(vector: Vector, location: Option<Location>) -> Self {
        Self::new(vector.len(), Content::Suffix(vector), location)
    }

    /// Returns the elements of `vector` from `start` on.
    pub(crate) fn suffix(vector: Vector, start: usize) -> Self {
        Self::new(vector.len().saturating_sub(start), Content::Suffix(vector), None)
    }

    pub(crate) fn cons(self, first: Value) -> Self {
        Self::new(self.len() + 1, Content::Pair(first, self), None)
    }

    pub(crate) fn first(&self) -> Option<&Value> {
        self.elements().next()
    }

    /// Returns the list without its first `count` elements. This takes up to `count.min(len)` steps.
    pub(crate) fn skip(&self, mut count: usize) -> Self {
        let mut list = self;
        while let Some(node) = list.0.as_ref().filter(|_| count > 0) {
            match &node.content {
                Content::Pair(_, rest) => (list, count) = (rest, count - 1),
                Content::Suffix(vector) => {
                    let len = node.len.saturating_sub(count);
                    return Self::new(len, Content::Suffix(vector.clone()), None);
                }
            }
        }
        list.clone()
    }

    /// Returns the vector that has exactly the elements of this list, if the list was made from one.
    pub(crate) fn as_vector(&self) -> Option<&Vector> {
        match &self.0.as_ref()?.content {
            Content::Suffix(vector) if vector.len() == self.len() => Some(vector),
            _ => None,
        }
    }

    pub(crate) fn location(&self) -> Option<&Location> {
        self.0.as_ref()?.location.as_ref()
    }

    fn new(len: usize, content: Content, location: Option<Location>) -> Self {
        Self(
            (len > 0)
                .then(|| Arc::new(Node { len, content, location, _charge: Charge::default() })),
        )
    }
}

impl From<Vector> for List {
    fn from(vector: Vector) -> Self {
        Self::suffix(vector, 0)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Content::Pair(first, rest) = &mut self.content {
            release((mem::take(first), mem::take(rest)));
        }
    }
}

/// An iterator over a list or a vector.
#[derive(Clone)]
pub struct Elements<'a> {
    chunk: slice::Iter<'a, Value>,
    rest: Rest<'a>,
    len: usize,
}

/// The source of the elements after the current chunk.
#[derive(Clone, Copy)]
enum Rest<'a> {
    List(&'a List),
    Vector(&'a Vector),
}

impl<'a> Elements<'a> {
    pub(super) fn of_vector(vector: &'a Vector, start: usize) -> Self {
        Self { chunk: [].iter(), rest: Rest::Vector(vector), len: vector.len() - start }
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = &'a Value;

    #[inline]
    fn next(&mut self) -> Option<&'a Value> {
        while self.len > 0 {
            if let Some(value) = self.chunk.next() {
                self.len -= 1;
                return Some(value);
            }
            match self.rest {
                Rest::Vector(vector) => self.chunk = vector.chunk(vector.len() - self.len).iter(),
                Rest::List(list) => match &list.0.as_ref()?.content {
                    Content::Suffix(vector) => self.rest = Rest::Vector(vector),
                    Content::Pair(first, rest) => {
                        (self.chunk, self.rest) = (slice::from_ref(first).iter(), Rest::List(rest));
                    }
                },
            }
        }
        None
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.len, Some(self.len))
    }
}

impl ExactSizeIterator for Elements<'_> {}
