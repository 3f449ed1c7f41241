//! A persistent map: a B+ tree in the total order of values.
//!
//! A hash trie has faster lookups in large maps. A sorted tree iterates and prints in the same order everywhere, needs no secret
//! seed against hostile keys, and makes one comparison function serve equality, lookup and sorting. A change copies only the
//! shared nodes on its path. Removal deletes empty nodes and does not merge others, so the height depends on the number of
//! insertions, logarithmically.

use std::cmp::Ordering;
use std::{mem, slice};

use triomphe::Arc;

use super::{Text, Value, order, unshare};
use crate::error::Result;
use crate::memory::Cells;
use crate::meter::Meter;

/// The entries of a node.
const ENTRIES_MAX: usize = 32;

/// The entries from which a leaf stores the abbreviations of its keys. A small record saves that allocation.
const ABBREVIATED_MIN: usize = 12;

/// A map whose entries are sorted by key. Comparing keys takes time, so each access takes a [`Meter`].
#[derive(Clone, Debug, Default)]
pub struct Map(Arc<Node>);

#[derive(Clone, Debug, Default)]
struct Node {
    len: usize,
    is_branch: bool,
    /// Alternating keys and values. In a branch, each value is a map that is not empty, and each key except the first is a
    /// lower bound of that map's keys.
    cells: Cells,
    /// The abbreviation of each key, or nothing in a small leaf. A search of these reads one array instead of many strings.
    abbreviations: Vec<u64>,
    /// In the root of a document that has not changed, its [source](Value::source).
    source: Option<Text>,
}

impl Map {
    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the keys and values in the order of the keys.
    pub fn entries(&self) -> impl Iterator<Item = (&Value, &Value)> {
        let (mut leaf, mut branches) = ([].iter(), Vec::<slice::Iter<'_, _>>::new());
        let mut next = Some(&*self.0);
        std::iter::from_fn(move || {
            loop {
                match next.take() {
                    Some(node) if node.is_branch => branches.push(node.pairs().iter()),
                    Some(node) => leaf = node.pairs().iter(),
                    None => {}
                }
                if let Some([key, value]) = leaf.next() {
                    return Some((key, value));
                }
                match branches.last_mut()?.next() {
                    Some([_, child]) => next = Some(as_node(child)),
                    None => drop(branches.pop()),
                }
            }
        })
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    /// Fails if comparing keys exceeds a limit of `meter`.
    #[inline]
    pub fn get(&self, key: &Value, meter: &mut Meter) -> Result<Option<&Value>> {
        let node = &*self.0;
        if let Value::Keyword(name) = key
            && node.is_small_leaf()
            && name.is_short()
        {
            let is_field =
                |key: &Value| matches!(key, Value::Keyword(it) if name.equals_if_short(it));
            return Ok(node.pairs().iter().find(|[key, _]| is_field(key)).map(|[_, value]| value));
        }
        node.get(key, meter)
    }

    /// Adds an entry or replaces its value. Clones of this map do not change.
    ///
    /// # Errors
    /// Fails without a change if comparing keys exceeds a limit of `meter`.
    pub fn insert(&mut self, key: Value, value: Value, meter: &mut Meter) -> Result<()> {
        let wanted = key.abbreviation();
        if let Some([bound, right]) = self.edit().insert(key, wanted, value, meter)? {
            let cells = vec![Value::Nil, Value::Map(self.clone()), bound, right];
            *self = Self(Arc::new(Node::branch(cells.into())));
        }
        Ok(())
    }

    pub(crate) fn remove(&mut self, key: &Value, meter: &mut Meter) -> Result<()> {
        self.edit().remove(key, meter)
    }

    pub(super) fn source(&self) -> Option<&Text> {
        self.0.source.as_ref()
    }

    pub(super) fn set_source(&mut self, source: Text) {
        self.edit().source = Some(source);
    }

    #[inline]
    fn edit(&mut self) -> &mut Node {
        let root = unshare(&mut self.0);
        root.source = None;
        root
    }

    /// Creates a map from alternating keys and values. The last value of a key wins.
    pub(crate) fn from_cells(mut cells: Cells, meter: &mut Meter) -> Result<Self> {
        let len = cells.len();
        if len < 2 * ABBREVIATED_MIN && sort_distinct(cells.as_chunks_mut().0, meter)? {
            return Ok(Self(Arc::new(Node::leaf(cells))));
        }
        let mut map = Self::default();
        unshare(&mut map.0).cells.edit(|cells| cells.reserve(len.min(2 * ENTRIES_MAX)));
        let mut cells = cells.into_vec().into_iter();
        while let (Some(key), Some(value)) = (cells.next(), cells.next()) {
            meter.charge(1)?;
            map.insert(key, value, meter)?;
        }
        Ok(map)
    }

    /// Returns whether the map is one small leaf, and all its keys are keywords.
    pub(crate) fn is_record(&self) -> bool {
        self.0.is_small_leaf()
            && self.0.pairs().iter().all(|[key, _]| matches!(key, Value::Keyword(_)))
    }

    /// Creates a map with the keys of this [record](Self::is_record), and moves one value for each key out of a slice.
    pub(crate) fn with_values(&self, values: &mut [Value]) -> Self {
        let keyword = |key: &Value| match key {
            Value::Keyword(name) => Value::Keyword(name.clone()),
            _ => unreachable!("the keys of a record are keywords"),
        };
        let pairs = self.0.pairs().iter().zip(values);
        let pairs: Vec<_> =
            pairs.map(|([key, _], value)| [keyword(key), mem::take(value)]).collect();
        Self(Arc::new(Node::leaf(pairs.into_flattened().into())))
    }

    /// Creates the map that represents a set.
    pub(crate) fn from_keys<'a>(
        keys: impl Iterator<Item = &'a Value>,
        meter: &mut Meter,
    ) -> Result<Self> {
        let mut set = Self::default();
        for key in keys {
            meter.charge(1)?;
            set.insert(key.clone(), Value::Nil, meter)?;
        }
        Ok(set)
    }

    /// Returns alternating keys and values.
    pub(crate) fn flatten(&self) -> impl Iterator<Item = &Value> {
        self.entries().flat_map(<[&Value; 2]>::from)
    }
}

impl Node {
    fn branch(cells: Cells) -> Self {
        let len = cells.iter().skip(1).step_by(2).map(|child| as_node(child).len).sum();
        let abbreviations = cells.iter().step_by(2).map(Value::abbreviation).collect();
        Self { len, is_branch: true, cells, abbreviations, source: None }
    }

    fn leaf(cells: Cells) -> Self {
        Self {
            len: cells.len() / 2,
            cells,
            is_branch: false,
            abbreviations: Vec::new(),
            source: None,
        }
    }

    fn pairs(&self) -> &[[Value; 2]] {
        self.cells.as_chunks().0
    }

    fn is_small_leaf(&self) -> bool {
        self.len < ABBREVIATED_MIN && !self.is_branch
    }

    #[inline(never)]
    fn get(&self, key: &Value, meter: &mut Meter) -> Result<Option<&Value>> {
        let (mut node, wanted) = (self, key.abbreviation());
        while node.is_branch {
            node = as_node(&node.pairs()[node.child_index(key, wanted, meter)?][1]);
        }
        Ok(node.search(key, wanted, meter)?.ok().map(|index| &node.pairs()[index][1]))
    }

    /// Returns the index of the key, or the index at which it would be inserted. `wanted` is its abbreviation.
    #[expect(clippy::inline_always, reason = "the call would cost as much as a small search")]
    #[inline(always)]
    fn search(&self, key: &Value, wanted: u64, meter: &mut Meter) -> Result<Result<usize, usize>> {
        let (pairs, first) = (self.pairs(), usize::from(self.is_branch));
        let lower = match self.abbreviations.get(first..).filter(|it| !it.is_empty()) {
            Some(abbreviations) => abbreviations.partition_point(|it| *it < wanted),
            None => pairs[first..].iter().take_while(|[it, _]| it.abbreviation() < wanted).count(),
        };
        let (mut low, mut high) = (first + lower, pairs.len());
        match self.abbreviations.get(low) {
            Some(&it) if it > wanted => return Ok(Err(low)),
            Some(_) if key.has_unique_abbreviation() => return Ok(Ok(low)),
            _ => {}
        }
        // The first candidate is usually the key, or its successor.
        let mut middle = low;
        while low < high {
            match order(&pairs[middle][0], key, meter)? {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(Ok(middle)),
                Ordering::Greater => high = middle,
            }
            middle = low.midpoint(high);
        }
        Ok(Err(low))
    }

    #[expect(clippy::inline_always, reason = "the call would cost as much as a small search")]
    #[inline(always)]
    fn child_index(&self, key: &Value, wanted: u64, meter: &mut Meter) -> Result<usize> {
        Ok(self.search(key, wanted, meter)?.unwrap_or_else(|gap| gap - 1))
    }

    /// Changes a child of a branch, and keeps the length up to date.
    fn edit_child<T>(&mut self, index: usize, change: impl FnOnce(&mut Self) -> T) -> T {
        let Value::Map(child) = &mut self.cells[2 * index + 1] else {
            unreachable!("the values of a branch are maps")
        };
        let child = unshare(&mut child.0);
        self.len -= child.len;
        let result = change(child);
        self.len += child.len;
        result
    }

    /// Returns the lower bound and the map of the upper half if the node had to split.
    fn insert(
        &mut self,
        key: Value,
        wanted: u64,
        value: Value,
        meter: &mut Meter,
    ) -> Result<Option<[Value; 2]>> {
        let (index, [key, value]) = if self.is_branch {
            let index = self.child_index(&key, wanted, meter)?;
            let split = self.edit_child(index, |child| child.insert(key, wanted, value, meter))?;
            let Some(pair) = split else { return Ok(None) };
            self.len += as_node(&pair[1]).len;
            (index + 1, pair)
        } else {
            match self.search(&key, wanted, meter)? {
                Ok(index) => {
                    self.cells[2 * index + 1].replace(value);
                    return Ok(None);
                }
                Err(index) => {
                    self.len += 1;
                    (index, [key, value])
                }
            }
        };
        self.cells.edit(|cells| {
            cells.insert(2 * index, key);
            cells.insert(2 * index + 1, value);
        });
        if !self.abbreviations.is_empty() {
            self.abbreviations.insert(index, self.cells[2 * index].abbreviation());
        } else if self.pairs().len() >= ABBREVIATED_MIN {
            self.abbreviations = self.pairs().iter().map(|[key, _]| key.abbreviation()).collect();
        }
        Ok((self.pairs().len() > ENTRIES_MAX).then(|| self.split()))
    }

    fn split(&mut self) -> [Value; 2] {
        let cells = Cells::from(self.cells.edit(|cells| cells.split_off(ENTRIES_MAX)));
        self.cells.edit(Vec::shrink_to_fit);
        let mut upper = if self.is_branch { Self::branch(cells) } else { Self::leaf(cells) };
        self.len -= upper.len;
        upper.abbreviations = self.abbreviations.split_off(ENTRIES_MAX / 2);
        [upper.cells[0].clone(), Value::Map(Map(Arc::new(upper)))]
    }

    fn remove(&mut self, key: &Value, meter: &mut Meter) -> Result<()> {
        let emptied = if self.is_branch {
            let index = self.child_index(key, key.abbreviation(), meter)?;
            let len =
                self.edit_child(index, |child| child.remove(key, meter).map(|()| child.len))?;
            (len == 0).then_some(index)
        } else {
            let found = self.search(key, key.abbreviation(), meter)?.ok();
            self.len -= usize::from(found.is_some());
            found
        };
        if let Some(index) = emptied {
            self.cells.edit(|cells| drop(cells.drain(2 * index..2 * index + 2)));
            if !self.abbreviations.is_empty() {
                self.abbreviations.remove(index);
            }
            self.is_branch &= self.len > 0;
        }
        Ok(())
    }
}

/// Sorts a few entries in place. Returns `false` at a repeated key, whose entries keep their order.
fn sort_distinct(pairs: &mut [[Value; 2]], meter: &mut Meter) -> Result<bool> {
    for end in 1..pairs.len() {
        for at in (0..end).rev() {
            match order(&pairs[at][0], &pairs[at + 1][0], meter)? {
                Ordering::Less => break,
                Ordering::Equal => return Ok(false),
                Ordering::Greater => pairs.swap(at, at + 1),
            }
        }
    }
    Ok(true)
}

fn as_node(child: &Value) -> &Node {
    let Value::Map(child) = child else { unreachable!("the values of a branch are maps") };
    &child.0
}
