//! Compares two types that may be recursive.
//!
//! A pair of types is assumed to be compatible while its children are compared. If the pair turns out to be
//! incompatible, everything that relied on the assumption is compared again, until a fixed point is reached. The result
//! is therefore exact, even for unions, where only one alternative has to match.

use std::collections::{HashMap, HashSet};

use crate::limits::{SCHEMA_NESTING_MAX, SCHEMA_STEPS_MAX};

/// The results for the type pairs of one schema comparison.
#[derive(Debug, Default)]
pub(crate) struct ComparedPairs {
    assumed: HashSet<(usize, usize)>,
    /// The incompatible pairs, each with the reason.
    incompatible: HashMap<(usize, usize), String>,
    steps: usize,
}

impl ComparedPairs {
    /// Runs `compare` repeatedly, until it fails or finds no new incompatible pair.
    pub(crate) fn run_to_fixed_point(
        mut compare: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut pairs = Self::default();
        loop {
            let refused = pairs.incompatible.len();
            pairs.assumed.clear();
            compare(&mut pairs)?;
            if pairs.incompatible.len() == refused {
                return Ok(());
            }
        }
    }

    /// Counts a step. Fails if the step limit or the depth limit is exceeded.
    pub(crate) fn step(&mut self, depth: usize) -> Result<(), String> {
        self.steps += 1;
        if self.is_exhausted() || depth > SCHEMA_NESTING_MAX {
            return Err("the schemas are too complex to be compared".to_owned());
        }
        Ok(())
    }

    /// Returns whether the step limit is exceeded.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.steps > SCHEMA_STEPS_MAX
    }

    /// Returns the known or assumed result for a pair. On `None`, the caller must compare the pair and then [record the
    /// result](Self::record_result).
    pub(crate) fn cached_result(&mut self, pair: (usize, usize)) -> Option<Result<(), String>> {
        match self.incompatible.get(&pair) {
            Some(why) => Some(Err(why.clone())),
            None => (!self.assumed.insert(pair)).then_some(Ok(())),
        }
    }

    pub(crate) fn record_result(&mut self, pair: (usize, usize), outcome: &Result<(), String>) {
        if let Err(why) = outcome {
            self.incompatible.insert(pair, why.clone());
        }
    }
}
