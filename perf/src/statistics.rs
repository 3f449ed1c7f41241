//! Medians, spreads, and statistics for the ratio of paired measurements.
//!
//! Noise on a host is not normally distributed: a busy neighbour can spoil a whole minute. All statistics here are
//! therefore based on ranks. Two programs are compared in pairs of runs that were measured under the same conditions.
//! The comparison uses the logarithms of the ratios. Twice as fast and half as fast are therefore equally far from no
//! change, and swapping the two programs gives the reciprocal of every ratio.
//!
//! | statistic | method |
//! |---|---|
//! | ratio | median of the pairs' ratios |
//! | interval | 95 % percentile interval of the medians of `RESAMPLES` seeded bootstrap samples of the pairs |
//! | p | exact two-sided Wilcoxon signed-rank test of the logarithms (Wilcoxon 1945), with mean ranks for ties |
//!
//! A few pairs give only weak evidence: five pairs that all agree have p = 1/16. [`Paired::paired_conclusion`] requires
//! evidence at least that strong.

#[cfg(test)]
mod tests;

use std::cmp::Ordering;

use serde::Serialize;

/// The minimum number of pairs for a verdict. With only four pairs, all would agree by chance in one case out of eight.
pub const PAIRS_MIN: usize = 5;

/// The maximum number of pairs that are analysed. The time of the exact test grows with the cube of their number.
pub const PAIRS_MAX: usize = 200;

/// The number of bootstrap samples. With 1,999, the 2.5 % and 97.5 % points are whole ranks. The median of a few pairs
/// has few possible values, so more samples would not change the output.
const RESAMPLES: usize = 1_999;

/// The zero-based rank of the interval's lower bound among the [`RESAMPLES`] medians: 2.5 % of 2,000, minus one.
const LOW_RANK: usize = 49;

/// A fixed seed, so that the same pairs always give the same interval.
const SEED: u64 = 0x5079_7261_6c6f_6721;

/// The significance level, used when there are enough pairs to reach it.
const LEVEL: f64 = 0.05;

/// The statistics for the ratio second / first of paired measurements.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Paired {
    /// The number of pairs.
    pub pairs: usize,
    /// The median of second / first.
    pub ratio: f64,
    /// The lower bound of the 95 % confidence interval of `ratio`. Invariant: `low <= ratio <= high`.
    pub low: f64,
    /// The upper bound of the 95 % confidence interval.
    pub high: f64,
    /// The p-value: the probability of ranks at least this extreme if there were no difference.
    pub p: f64,
}

/// The conclusion of a paired comparison.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PairedConclusion {
    /// There are fewer than [`PAIRS_MIN`] pairs.
    TooFew,
    /// The pairs show no significant difference, although one may exist.
    NotSignificant,
    /// The second value is significantly smaller.
    Smaller,
    /// The second value is significantly larger.
    Larger,
}

impl Paired {
    /// Compares pairs of positive numbers, using at most the first [`PAIRS_MAX`]. Returns `None` if there are no pairs,
    /// or if a value is not positive and finite.
    #[must_use]
    pub fn of(pairs: &[(f64, f64)]) -> Option<Self> {
        let pairs = &pairs[..pairs.len().min(PAIRS_MAX)];
        let usable = |value: f64| value.is_finite() && value > 0.0;
        if !pairs.iter().all(|&(first, second)| usable(first) && usable(second)) {
            return None;
        }
        let logs: Vec<f64> = pairs.iter().map(|(first, second)| second.ln() - first.ln()).collect();
        let middle = median(&logs)?;
        let (low, high) = interval(&logs, middle);
        let ratio = middle.exp();
        Some(Self {
            pairs: pairs.len(),
            ratio,
            low: low.exp().min(ratio),
            high: high.exp().max(ratio),
            p: signed_rank(&logs),
        })
    }

    /// Returns the conclusion. A difference is reported only if the interval excludes 1 and the test is significant.
    #[must_use]
    pub fn paired_conclusion(&self) -> PairedConclusion {
        if self.pairs < PAIRS_MIN {
            PairedConclusion::TooFew
        } else if self.p > level(self.pairs) {
            PairedConclusion::NotSignificant
        } else if self.high < 1.0 {
            PairedConclusion::Smaller
        } else if self.low > 1.0 {
            PairedConclusion::Larger
        } else {
            PairedConclusion::NotSignificant
        }
    }
}

/// Returns the significance level for `pairs` pairs, which is normally 0.05. With very few pairs, even unanimous pairs
/// give a p-value above 0.05. That p-value is then used as the level.
#[must_use]
pub fn level(pairs: usize) -> f64 {
    LEVEL.max(2.0 * 0.5_f64.powi(i32::try_from(pairs).unwrap_or(i32::MAX)))
}

/// Returns the median, which is the mean of the two middle values for an even count. Returns `None` if `values` is
/// empty.
#[must_use]
pub fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    middle_of(&mut sorted)
}

/// Returns the first and third quartile, with linear interpolation. Returns `None` if `values` is empty.
#[must_use]
pub fn quartiles(values: &[f64]) -> Option<(f64, f64)> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    let last = sorted.len().checked_sub(1)?;
    // A quartile's position is always a multiple of a quarter of an index.
    let place = |quarters: usize| {
        let (index, rest) = (quarters / 4, [0.0, 0.25, 0.5, 0.75][quarters % 4]);
        let next = sorted[(index + 1).min(last)];
        sorted[index] + (next - sorted[index]) * rest
    };
    Some((place(last), place(3 * last)))
}

/// Returns half the interquartile range relative to the median, which estimates how much values differ by noise alone.
/// Returns `None` if there are fewer than two values or the median is 0.
#[must_use]
pub fn spread(values: &[f64]) -> Option<f64> {
    let (low, high) = quartiles(values).filter(|_| values.len() > 1)?;
    let middle = median(values).filter(|middle| *middle != 0.0)?;
    Some((high - low) / 2.0 / middle.abs())
}

fn middle_of(values: &mut [f64]) -> Option<f64> {
    let half = values.len() / 2;
    if values.is_empty() {
        return None;
    }
    let (_, &mut upper, _) = values.select_nth_unstable_by(half, f64::total_cmp);
    if values.len() % 2 == 1 {
        return Some(upper);
    }
    let lower = values[..half].iter().copied().max_by(f64::total_cmp)?;
    Some(f64::midpoint(lower, upper))
}

/// Returns the bootstrap confidence interval for the median of `logs`. `middle` is that median.
fn interval(logs: &[f64], middle: f64) -> (f64, f64) {
    let mut rng = fastrand::Rng::with_seed(SEED);
    let mut sample = vec![0.0; logs.len()];
    let mut medians: Vec<f64> = (0..RESAMPLES)
        .filter_map(|_| {
            sample.fill_with(|| logs[rng.usize(..logs.len())]);
            middle_of(&mut sample)
        })
        .collect();
    medians.sort_unstable_by(f64::total_cmp);
    let (low, high) = (medians[LOW_RANK], medians[RESAMPLES - 1 - LOW_RANK]);
    // Bootstrap samples omit values, so the interval is not guaranteed to contain the overall median.
    (low.min(middle), high.max(middle))
}

/// Returns the exact two-sided p-value of the signed-rank test. Zeros are dropped, as in Wilcoxon's method.
fn signed_rank(differences: &[f64]) -> f64 {
    let mut sorted: Vec<f64> = differences.iter().copied().filter(|value| *value != 0.0).collect();
    sorted.sort_unstable_by(|a, b| a.abs().total_cmp(&b.abs()));
    // Store twice the one-based rank, so that the mean rank of ties is a whole number.
    let mut ranks = Vec::with_capacity(sorted.len());
    for equals in sorted.chunk_by(|a, b| a.abs().total_cmp(&b.abs()) == Ordering::Equal) {
        let before = ranks.len();
        ranks.extend(std::iter::repeat_n(2 * before + 1 + equals.len(), equals.len()));
    }
    let total: usize = ranks.iter().sum();
    let positive: usize =
        ranks.iter().zip(&sorted).filter(|(_, value)| **value > 0.0).map(|(rank, _)| rank).sum();
    // `chance[sum]` is the probability that the positive ranks add up to `sum`, if each sign is a fair coin toss.
    let mut chance = vec![0.0_f64; total + 1];
    chance[0] = 1.0;
    let mut reached = 0;
    for rank in ranks {
        reached += rank;
        for sum in (0..=reached).rev() {
            let before = if sum >= rank { chance[sum - rank] } else { 0.0 };
            chance[sum] = f64::midpoint(chance[sum], before);
        }
    }
    let extreme = positive.min(total - positive);
    (2.0 * chance[..=extreme].iter().sum::<f64>()).min(1.0)
}
