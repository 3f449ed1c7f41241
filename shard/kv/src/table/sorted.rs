//! A sorted set. Members are indexed by name, and also kept in blocks ordered by score and name. Computing a rank costs
//! a search and a sum over the blocks.

use std::ops::Range;
use std::rc::Rc;

use super::defragment::Window;
use super::element_map::ElementMap;
use super::journal::ElementJournal;
use super::value::{Collection, ElementCallback, StoredElement, StoredElements, allocated};

/// The maximum number of members in a block. A longer block is split.
const BLOCK_MAX: usize = 256;

type ScoredMember = (f64, Rc<[u8]>);

/// A sorted set. Invariant: `scores` and `blocks` have the same members, no block is empty, and no score is NaN.
#[derive(Clone, Default)]
pub(crate) struct Sorted {
    /// The score of each member. As in [`Fields`](super::Fields), a member never moves to a higher index.
    scores: ElementMap<Rc<[u8]>, f64>,
    blocks: Vec<Vec<ScoredMember>>,
    /// The memory used by the members and their block slots, assuming that blocks are half full.
    bytes: usize,
}

fn cost(member: &[u8]) -> usize {
    allocated(member.len() + 16) + 2 * size_of::<ScoredMember>()
}

impl Sorted {
    pub(crate) fn len(&self) -> usize {
        self.scores.len()
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.scores.get(member).copied()
    }

    /// Returns the member at index `number` of `scores`, with its score. The index is not the member's rank.
    pub(crate) fn nth(&self, number: usize) -> (&[u8], f64) {
        let (member, score) = &self.scores[number];
        (member, *score)
    }

    /// Returns the block, and the index within it, of the first member for which `before` is false.
    fn locate(&self, before: impl Fn(f64, &[u8]) -> bool) -> (usize, usize) {
        let before = |(score, member): &ScoredMember| before(*score, member);
        let block = self.blocks.partition_point(|block| block.last().is_some_and(before));
        let block = block.min(self.blocks.len().saturating_sub(1));
        (block, self.blocks.get(block).map_or(0, |block| block.partition_point(before)))
    }

    /// Returns the number of members for which `before` is true. These members must form a prefix of the sorted order.
    pub(crate) fn count(&self, before: impl Fn(f64, &[u8]) -> bool) -> usize {
        let (block, at) = self.locate(before);
        self.blocks[..block].iter().map(Vec::len).sum::<usize>() + at
    }

    pub(crate) fn rank(&self, member: &[u8]) -> Option<usize> {
        let own = (self.score(member)?, member);
        Some(self.count(|score, member| (score, member) < own))
    }

    /// Returns the members whose ranks are in `ranks`, with their scores.
    pub(crate) fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&[u8], f64)> {
        let (mut parts, mut first) = (Vec::new(), 0);
        for block in &self.blocks {
            if first >= ranks.end {
                break;
            }
            let (start, end) =
                (ranks.start.saturating_sub(first), (ranks.end - first).min(block.len()));
            parts.extend(block.get(start..end));
            first += block.len();
        }
        parts.into_iter().flatten().map(|(score, member)| (&**member, *score))
    }

    pub(crate) fn set(&mut self, log: &mut ElementJournal<'_>, member: &[u8], score: f64) {
        log.set(&[member], Some(&score.to_le_bytes()));
        if let Some(inverses) = log.inverses() {
            let (member, old) = (member.to_vec(), self.score(member));
            inverses.push(move |set: &mut Self, log| match old {
                Some(old) => set.insert(&member, old),
                None => drop(set.remove(log, &member)),
            });
        }
        self.insert(member, score);
    }

    fn insert(&mut self, member: &[u8], score: f64) {
        let shared = if let Some((_, old)) = self.scores.entry_mut(member) {
            let old = std::mem::replace(old, score);
            self.unrank(member, old)
        } else {
            let shared = Rc::<[u8]>::from(member);
            self.scores.push(Rc::clone(&shared), score);
            self.bytes += cost(member);
            shared
        };
        let (index, at) = self.locate(|other, name| (other, name) < (score, member));
        let Some(block) = self.blocks.get_mut(index) else {
            return self.blocks.push(vec![(score, shared)]);
        };
        block.insert(at, (score, shared));
        if block.len() == BLOCK_MAX {
            let second = block.split_off(BLOCK_MAX / 2);
            self.blocks.insert(index + 1, second);
        }
    }

    fn unrank(&mut self, member: &[u8], score: f64) -> Rc<[u8]> {
        let (index, at) = self.locate(|other, name| (other, name) < (score, member));
        let block = &mut self.blocks[index];
        let (_, shared) = block.remove(at);
        if block.is_empty() {
            self.blocks.remove(index);
        } else if block.len() * 4 < block.capacity() {
            block.shrink_to(block.len() * 2);
        }
        shared
    }

    /// Removes a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, log: &mut ElementJournal<'_>, member: &[u8]) -> bool {
        let Some(index) = self.scores.index_of(member) else { return false };
        self.scores.swap(index, self.len() - 1);
        let (name, score) = self.scores.pop().expect("the member was found");
        self.scores.shrink();
        self.unrank(member, score);
        self.bytes -= cost(member);
        log.set(&[member], None);
        if let Some(inverses) = log.inverses() {
            inverses.push(move |set: &mut Self, _| {
                set.insert(&name, score);
                set.scores.swap(set.len() - 1, index);
            });
        }
        true
    }

    pub(super) fn relocate(&mut self, window: &mut Window) {
        self.scores.relocate(window);
        window.relocate(&mut self.blocks);
        for block in &mut self.blocks {
            window.relocate(block);
            for (_, member) in block {
                if window.relocate(member) {
                    let (name, _) = self.scores.entry_mut(member).expect("each member has a score");
                    *name = Rc::clone(member);
                }
            }
        }
    }
}

impl Collection for Sorted {
    fn bytes(&self) -> usize {
        self.bytes + self.scores.bytes()
    }

    fn is_gone(&self) -> bool {
        self.scores.is_empty()
    }

    fn shed(&mut self, each: ElementCallback<'_>) -> bool {
        let Some((member, score)) = self.scores.pop() else { return false };
        // This may remove a different member from `blocks` than was removed from `scores`. That is harmless, because a
        // set that is being freed gets no rank queries.
        self.blocks.last_mut().and_then(Vec::pop);
        self.blocks.pop_if(|block| block.is_empty());
        self.bytes -= cost(&member);
        each(&[&member], &score.to_le_bytes());
        true
    }

    fn load(
        &mut self,
        log: &mut ElementJournal<'_>,
        StoredElement { name, value, .. }: StoredElement<'_>,
        _: &mut StoredElements,
    ) -> Option<()> {
        match value {
            Some(score) => {
                let score = f64::from_le_bytes(score.try_into().ok()?);
                self.insert(name, Some(score).filter(|score| !score.is_nan())?);
            }
            None => drop(self.remove(log, name)),
        }
        Some(())
    }
}
