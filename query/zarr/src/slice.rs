//! Divides a slice of an array into the parts that its chunks hold. A chunk that a step skips has no part.

use pyralog_tensor::{AxisSlice, Result, Tensor};

use crate::layout::Layout;

/// A slice of an array, whose result is within the limits of a tensor.
#[derive(Debug)]
pub struct Slice<'a> {
    layout: &'a Layout,
    /// The shape of the result, without the indexed axes and with the new ones.
    shape: Vec<usize>,
    /// The selection from each axis of the array.
    axes: Vec<AxisSlice>,
}

/// The elements of a slice that one chunk holds.
#[derive(Clone, Debug)]
pub struct Part(Vec<Run>);

/// The consecutive positions of a slice, along one axis, that are in the same chunk.
#[derive(Clone, Copy, Debug)]
struct Run {
    chunk: usize,
    in_chunk: usize,
    in_slice: usize,
    count: usize,
}

impl Part {
    /// Returns the position of the chunk in the grid.
    pub(crate) fn chunk(&self) -> impl Iterator<Item = usize> {
        self.0.iter().map(|it| it.chunk)
    }
}

impl<'a> Slice<'a> {
    pub(crate) fn new(layout: &'a Layout, pattern: &str, integers: &[i64]) -> Result<Self> {
        let (shape, axes) = AxisSlice::select(&layout.shape, pattern, integers)?;
        Ok(Self { layout, shape, axes })
    }

    /// Returns the size of the result's elements.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.shape.iter().product::<usize>() * self.layout.element.width()
    }

    /// Returns the elements that the result has if all chunks are missing.
    #[must_use]
    pub fn filled(&self) -> Vec<u8> {
        self.layout.fill.repeat(self.shape.iter().product())
    }

    /// Returns a part for each chunk that has elements of the slice, in the row-major order of the result.
    pub fn parts(&self) -> impl Iterator<Item = Part> {
        let first = (self.bytes() > 0)
            .then(|| Part((0..self.axes.len()).map(|axis| self.run(axis, 0)).collect()));
        std::iter::successors(first, |Part(runs)| {
            let mut runs = runs.clone();
            for (axis, run) in runs.iter_mut().enumerate().rev() {
                let next = (run.in_slice + run.count) % self.axes[axis].length;
                *run = self.run(axis, next);
                if next > 0 {
                    return Some(Part(runs));
                }
            }
            None
        })
    }

    /// Copies a part from its decoded chunk to the elements of the result.
    pub fn copy(&self, part: &Part, chunk: &[u8], elements: &mut [u8]) {
        self.visit(&part.0, [0, 0], &mut |[in_chunk, in_slice], len| {
            elements[in_slice..][..len].copy_from_slice(&chunk[in_chunk..][..len]);
        });
    }

    /// Returns the result with these elements.
    ///
    /// # Errors
    /// Fails if their size is not [`Self::bytes`].
    pub fn tensor(&self, elements: Vec<u8>) -> Result<Tensor<'static>> {
        Tensor::new(self.layout.element, self.shape.clone(), elements)
    }

    /// Reverses [`Self::copy`]. The rest of the chunk is 0.
    pub(crate) fn chunk_of(&self, part: &Part, elements: &[u8]) -> Vec<u8> {
        let mut chunk = vec![0; self.layout.pipeline.decoded_bytes];
        self.visit(&part.0, [0, 0], &mut |[in_chunk, in_slice], len| {
            chunk[in_chunk..][..len].copy_from_slice(&elements[in_slice..][..len]);
        });
        chunk
    }

    fn run(&self, axis: usize, in_slice: usize) -> Run {
        let (AxisSlice { start, step, length }, size) = (self.axes[axis], self.layout.chunk[axis]);
        let position = start.wrapping_add_signed(step * in_slice.cast_signed());
        let (chunk, in_chunk) = (position / size, position % size);
        let room = if step > 0 { size - 1 - in_chunk } else { in_chunk };
        Run {
            chunk,
            in_chunk,
            in_slice,
            count: (room / step.unsigned_abs() + 1).min(length - in_slice),
        }
    }

    /// Calls `action` with the two byte offsets and the size of each contiguous piece. `runs` are those of the remaining axes.
    fn visit(
        &self,
        runs: &[Run],
        [in_chunk, in_slice]: [usize; 2],
        action: &mut impl FnMut([usize; 2], usize),
    ) {
        let (axis, width) = (self.axes.len() - runs.len(), self.layout.element.width());
        let [run, rest @ ..] = runs else {
            return action([in_chunk * width, in_slice * width], width);
        };
        let (AxisSlice { step, length, .. }, stride) = (self.axes[axis], self.layout.strides[axis]);
        let in_slice = in_slice * length + run.in_slice;
        if rest.is_empty() && (step, stride) == (1, 1) {
            return action(
                [(in_chunk + run.in_chunk) * width, in_slice * width],
                run.count * width,
            );
        }
        for at in 0..run.count {
            let position = run.in_chunk.wrapping_add_signed(step * at.cast_signed());
            self.visit(rest, [in_chunk + position * stride, in_slice + at], action);
        }
    }
}
