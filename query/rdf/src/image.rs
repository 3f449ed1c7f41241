//! An immutable copy of a store in memory. Each distinct text is stored once, and a quad is five numbers in each of three indexes.
//!
//! The numbers have the order of their texts, so a scan returns quads in the same order as the indexes of a table.

use std::hash::BuildHasher as _;

use hashbrown::{DefaultHashBuilder, HashTable};

use crate::{Error, Pattern, Quad, Result, Store};

/// The fields of a quad in the order of each index.
const ORDERS: [[usize; 5]; 3] = [[0, 1, 2, 3, 4], [1, 2, 3, 0, 4], [2, 3, 0, 1, 4]];

/// Bytes that a text takes in addition to its content: its end, its entry in the hash table, and its start in each index.
const TEXT_BYTES: usize = 28;

type Numbers = [u32; 5];

/// One state of a store, without entailment.
pub struct Image {
    texts: Texts,
    indexes: [Index; 3],
}

/// Distinct texts, numbered in the order of their arrival.
#[derive(Default)]
struct Texts {
    content: String,
    ends: Vec<u32>,
    numbers: HashTable<u32>,
    hasher: DefaultHashBuilder,
}

struct Index {
    order: [usize; 5],
    quads: Vec<Numbers>,
    /// For each number, the position of the first quad that begins with it or a higher one.
    starts: Vec<u32>,
}

impl Image {
    /// Copies a store.
    ///
    /// # Errors
    /// Fails if the store does, and with [`Error::Memory`] if the image would exceed `bytes_max` or 4 GiB.
    pub fn of(store: &dyn Store, bytes_max: usize) -> Result<Self> {
        let (mut unsorted, mut quads) = (Texts::default(), Vec::<Numbers>::new());
        store.scan([None; 5], &mut |quad| {
            let [mut numbers, previous] = [quads.last().copied().unwrap_or([u32::MAX; 5]); 2];
            for (number, (text, previous)) in numbers.iter_mut().zip(quad.into_iter().zip(previous))
            {
                if previous == u32::MAX || unsorted.get(previous) != text {
                    *number = unsorted.add(text)?;
                }
            }
            quads.push(numbers);
            if size(&unsorted, quads.len()) > bytes_max { Err(Error::Memory) } else { Ok(()) }
        })?;
        let mut order: Vec<_> = (0..narrow(unsorted.ends.len())?).collect();
        order.sort_unstable_by_key(|it| unsorted.get(*it));
        let (mut texts, mut ranks) = (Texts::default(), vec![0; order.len()]);
        for number in order {
            ranks[number as usize] = texts.add(unsorted.get(number))?;
        }
        narrow(quads.len())?;
        quads.as_flattened_mut().iter_mut().for_each(|it| *it = ranks[*it as usize]);
        Ok(Self { indexes: ORDERS.map(|order| Index::new(order, &quads, ranks.len())), texts })
    }

    /// Returns the number of quads.
    #[must_use]
    pub fn quads(&self) -> usize {
        self.indexes[0].quads.len()
    }

    /// Returns the size in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size(&self.texts, self.quads())
    }

    /// Returns at least the quads that match a pattern.
    pub fn matches(&self, pattern: Pattern<'_>) -> impl ExactSizeIterator<Item = Quad<'_>> {
        let known = |index: &&Index| index.order.iter().map_while(|it| pattern[*it]).count();
        let index = self.indexes.iter().rev().max_by_key(known).unwrap_or(&self.indexes[0]);
        let mut quads = &index.quads[..];
        for (position, text) in index.order.iter().map_while(|it| pattern[*it]).enumerate() {
            quads = match self.texts.find(text) {
                None => &[],
                Some(number) if position == 0 => {
                    let [start, end] = [0, 1].map(|it| index.starts[number as usize + it] as usize);
                    &quads[start..end]
                }
                Some(number) => {
                    let rest = &quads[quads.partition_point(|it| it[position] < number)..];
                    &rest[..rest.partition_point(|it| it[position] == number)]
                }
            };
        }
        quads.iter().map(|numbers| {
            let mut quad = Quad::default();
            for (field, number) in index.order.into_iter().zip(numbers) {
                quad[field] = self.texts.get(*number);
            }
            quad
        })
    }
}

impl Texts {
    #[inline]
    fn get(&self, number: u32) -> &str {
        text_at(&self.content, &self.ends, number)
    }

    fn find(&self, text: &str) -> Option<u32> {
        self.numbers.find(self.hasher.hash_one(text), |it| self.get(*it) == text).copied()
    }

    fn add(&mut self, text: &str) -> Result<u32> {
        if let Some(known) = self.find(text) {
            return Ok(known);
        }
        let Self { content, ends, numbers, hasher } = self;
        let number = narrow(ends.len())?;
        content.push_str(text);
        ends.push(narrow(content.len())?);
        let hash = |number: &u32| hasher.hash_one(text_at(content, ends, *number));
        numbers.insert_unique(hash(&number), number, hash);
        Ok(number)
    }
}

impl Index {
    fn new(order: [usize; 5], quads: &[Numbers], text_count: usize) -> Self {
        let mut quads: Vec<_> = quads.iter().map(|quad| order.map(|it| quad[it])).collect();
        quads.sort_unstable();
        let mut starts = vec![0; text_count + 1];
        for quad in &quads {
            starts[quad[0] as usize + 1] += 1;
        }
        (1..starts.len()).for_each(|number| starts[number] += starts[number - 1]);
        Self { order, quads, starts }
    }
}

#[inline]
fn text_at<'a>(content: &'a str, ends: &[u32], number: u32) -> &'a str {
    let start = number.checked_sub(1).map_or(0, |before| ends[before as usize]);
    &content[start as usize..ends[number as usize] as usize]
}

fn size(texts: &Texts, quads: usize) -> usize {
    texts.content.len() + texts.ends.len() * TEXT_BYTES + quads * size_of::<[Numbers; 3]>()
}

fn narrow(position: usize) -> Result<u32> {
    position.try_into().map_err(|_| Error::Memory)
}
