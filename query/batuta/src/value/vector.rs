//! A persistent vector: a tree with 64 slots per node, in which the digits of an index select the path.
//!
//! A change copies the shared nodes on its path and updates the others in place. The compiler moves a value at its last use, so
//! a vector that a loop builds is not shared and is never copied.

use triomphe::Arc;

use super::{Elements, Text, Value, unshare};
use crate::error::Result;
use crate::memory::Cells;
use crate::meter::Meter;

const BITS: u32 = 6;
const WIDTH: usize = 1 << BITS;

/// An indexed sequence that grows and shrinks at its end.
#[derive(Clone, Debug, Default)]
pub struct Vector(Arc<Node>);

#[derive(Clone, Debug, Default)]
struct Node {
    len: usize,
    /// The number of index bits that lower levels use. It is 0 in a leaf.
    shift: u32,
    /// The elements of a leaf. In a branch, vectors of which all but the last are full.
    cells: Cells,
    /// In the root of a document that has not changed, its [source](Value::source).
    source: Option<Text>,
}

impl Vector {
    /// Collects values at one step each, for input whose length the program controls.
    pub(crate) fn gather(
        mut values: impl Iterator<Item = Value>,
        meter: &mut Meter,
    ) -> Result<Self> {
        let (mut leaves, mut len) = (Cells::default(), 0);
        loop {
            let cells = Cells::from(values.by_ref().take(WIDTH).collect::<Vec<_>>());
            meter.charge(cells.len())?;
            let is_last = cells.len() < WIDTH;
            len += cells.len();
            match Self::from(cells) {
                leaf if len < WIDTH => return Ok(leaf),
                leaf if leaf.is_empty() => {}
                leaf => leaves.push(Value::Vector(leaf)),
            }
            if is_last {
                return Ok(Self::from_level(len, BITS, leaves));
            }
        }
    }

    /// Builds the tree above the cells of all nodes with one shift.
    fn from_level(len: usize, mut shift: u32, mut cells: Cells) -> Self {
        while cells.len() > WIDTH {
            let mut level = cells.into_vec().into_iter();
            let child = |start: usize| {
                let cells = level.by_ref().take(WIDTH).collect::<Vec<_>>().into();
                let len = (len - start).min(WIDTH << shift);
                Value::Vector(Self(Arc::new(Node { len, shift, cells, source: None })))
            };
            cells = (0..len).step_by(WIDTH << shift).map(child).collect::<Vec<_>>().into();
            shift += BITS;
        }
        Self(Arc::new(Node { len, shift, cells, source: None }))
    }

    /// Returns the number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len
    }

    /// Returns whether there are no elements.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the element at `index`, if there is one.
    #[inline]
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&Value> {
        self.chunk(index).first()
    }

    /// Returns the elements in order.
    #[must_use]
    pub fn elements(&self) -> Elements<'_> {
        Elements::of_vector(self, 0)
    }

    /// Appends an element. Clones of this vector do not change.
    #[inline]
    pub fn push(&mut self, value: Value) {
        if self.len().is_multiple_of(WIDTH) {
            self.add_leaf();
        }
        let mut node = self.edit();
        while node.shift > 0 {
            node.len += 1;
            node = node.child_mut(node.cells.len() - 1);
        }
        node.len += 1;
        node.cells.push(value);
    }

    /// Adds the empty nodes on the path to the next element, if all leaves are full.
    #[cold]
    fn add_leaf(&mut self) {
        let Node { len, shift, .. } = *self.0;
        if len == WIDTH << shift {
            let cells = vec![Value::Vector(self.clone())].into();
            *self = Self(Arc::new(Node { len, shift: shift + BITS, cells, source: None }));
        }
        let mut node = self.edit();
        while node.shift > 0 {
            if node.len >> node.shift == node.cells.len() {
                let cells = Vec::with_capacity(WIDTH).into();
                let child = Node { len: 0, shift: node.shift - BITS, cells, source: None };
                node.cells.push(Value::Vector(Self(Arc::new(child))));
            }
            node = node.child_mut(node.cells.len() - 1);
        }
    }

    /// Removes the last element of a vector that is not empty.
    pub(crate) fn pop(&mut self) {
        let mut node = self.edit();
        node.len -= 1;
        // Descend to the node whose last cell holds nothing but the last element.
        while node.len >> node.shift << node.shift != node.len {
            node = node.child_mut(node.cells.len() - 1);
            node.len -= 1;
        }
        node.cells.edit(Vec::pop);
    }

    /// Replaces an existing element.
    #[expect(clippy::inline_always, reason = "it is the body of an instruction")]
    #[inline(always)]
    pub(crate) fn set(&mut self, index: usize, value: Value) {
        let mut node = self.edit();
        while node.shift > 0 {
            node = node.child_mut((index >> node.shift) % WIDTH);
        }
        node.cells[index % WIDTH].replace(value);
    }

    pub(super) fn source(&self) -> Option<&Text> {
        self.0.source.as_ref()
    }

    pub(super) fn set_source(&mut self, source: Text) {
        self.edit().source = Some(source);
    }

    #[expect(clippy::inline_always, reason = "it is a part of an instruction")]
    #[inline(always)]
    fn edit(&mut self) -> &mut Node {
        let root = unshare(&mut self.0);
        if root.source.is_some() {
            root.source = None;
        }
        root
    }

    /// Returns the elements from `index` to the end of its leaf.
    #[inline]
    pub(super) fn chunk(&self, index: usize) -> &[Value] {
        let mut node = &*self.0;
        if index >= node.len {
            return &[];
        }
        while node.shift > 0 {
            let Value::Vector(child) = &node.cells[(index >> node.shift) % WIDTH] else {
                unreachable!("the cells of a branch are vectors")
            };
            node = &child.0;
        }
        &node.cells[index % WIDTH..]
    }
}

impl Node {
    #[inline]
    fn child_mut(&mut self, slot: usize) -> &mut Self {
        let Value::Vector(child) = &mut self.cells[slot] else {
            unreachable!("the cells of a branch are vectors")
        };
        unshare(&mut child.0)
    }
}

impl From<Cells> for Vector {
    fn from(cells: Cells) -> Self {
        Self::from_level(cells.len(), 0, cells)
    }
}

impl From<Vec<Value>> for Vector {
    fn from(values: Vec<Value>) -> Self {
        Cells::from(values).into()
    }
}
