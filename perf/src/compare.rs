//! Compares two results pair by pair, and reports the differences and any reasons to distrust them.
//!
//! Repetition k of a scenario in one file is paired with repetition k of the same scenario in the other. If the runs
//! alternated, both runs of a pair saw the same conditions on the host. Each measure of each scenario gets a median
//! ratio, a confidence interval and a verdict ([`crate::statistics`]). A verdict needs at least [`PAIRS_MIN`] pairs.
//! Ceilings are compared too. If the ceilings changed more than the results did, the change is attributed to the host,
//! not to the program.

mod measure;
mod text;
mod warnings;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::Serialize;

use crate::result::{CeilingName, ResultFile, Run};
use crate::statistics::{PAIRS_MIN, Paired, PairedConclusion, median, spread};

pub use measure::{Measure, MeasureKind, Quantile};

/// The comparison of two results.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Comparison {
    /// The version, commit and date of the first result, for display.
    pub first: String,
    /// The version, commit and date of the second result, for display.
    pub second: String,
    /// Reasons to distrust the comparison, one sentence each.
    pub warnings: Vec<String>,
    /// The scenarios that both results have, in the order of the first.
    pub scenarios: Vec<ScenarioComparison>,
    /// The ceilings that both results have, in the order of the first.
    pub ceilings: Vec<CeilingComparison>,
}

/// The comparison of one scenario.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ScenarioComparison {
    /// The name.
    pub name: String,
    /// The measures that both results have, in the order of [`Measure`].
    pub measures: Vec<MeasureComparison>,
}

/// The comparison of one measure in one scenario.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct MeasureComparison {
    /// The measure that is compared.
    pub measure: Measure,
    /// The first result's median over all pairs, in the unit of the measure.
    pub first: f64,
    /// The second result's median.
    pub second: f64,
    /// The statistics of the pairs. Ratios are second / first.
    pub paired: Paired,
    /// The conclusion drawn from the pairs.
    pub verdict: Verdict,
}

/// The conclusion about a measure. "Faster" and "slower" apply to rates and latencies, and "less" and "more" to
/// resource usage.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// The second result is faster.
    Faster,
    /// The second result is slower.
    Slower,
    /// The second result uses less of the resource.
    Less,
    /// The second result uses more of the resource.
    More,
    /// The pairs show no significant difference, although one may exist.
    NoDifferenceShown,
    /// There are fewer than [`PAIRS_MIN`] pairs.
    TooFewRepetitions,
}

/// The comparison of one ceiling. Its samples are not paired, so it has a spread but no confidence interval.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct CeilingComparison {
    /// The kind of ceiling.
    pub name: CeilingName,
    /// The first result's median, in the unit of the ceiling.
    pub first: f64,
    /// The second result's median.
    pub second: f64,
    /// The ratio of the second median to the first.
    pub ratio: f64,
    /// The larger of the two spreads (half the interquartile range, relative to the median). `None` if both have a
    /// single sample.
    pub spread: Option<f64>,
}

impl Verdict {
    /// Returns the verdict as text.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Faster => "faster",
            Self::Slower => "slower",
            Self::Less => "less",
            Self::More => "more",
            Self::NoDifferenceShown => "no difference shown",
            Self::TooFewRepetitions => "too few repetitions",
        }
    }

    /// Returns `Some(true)` if the second result is better, `Some(false)` if it is worse, and `None` if that is
    /// undecided.
    #[must_use]
    pub fn better(self) -> Option<bool> {
        match self {
            Self::Faster | Self::Less => Some(true),
            Self::Slower | Self::More => Some(false),
            Self::NoDifferenceShown | Self::TooFewRepetitions => None,
        }
    }

    fn of(shown: PairedConclusion, kind: MeasureKind) -> Self {
        match (shown, kind) {
            (PairedConclusion::TooFew, _) => Self::TooFewRepetitions,
            (PairedConclusion::NotSignificant, _) => Self::NoDifferenceShown,
            (PairedConclusion::Larger, MeasureKind::Rate)
            | (PairedConclusion::Smaller, MeasureKind::Latency) => Self::Faster,
            (PairedConclusion::Smaller, MeasureKind::Rate)
            | (PairedConclusion::Larger, MeasureKind::Latency) => Self::Slower,
            (PairedConclusion::Smaller, MeasureKind::Usage) => Self::Less,
            (PairedConclusion::Larger, MeasureKind::Usage) => Self::More,
        }
    }
}

/// Compares `second` with `first`.
#[must_use]
pub fn compare(first: &ResultFile, second: &ResultFile) -> Comparison {
    let mut comparison = Comparison {
        first: warnings::origin(first),
        second: warnings::origin(second),
        warnings: warnings::file_warnings(first, second),
        scenarios: Vec::new(),
        ceilings: ceilings(first, second),
    };
    for (name, pairs) in paired_runs(first, second) {
        if pairs.is_empty() {
            continue;
        }
        comparison.warnings.extend(warnings::scenario_warnings(name, &pairs));
        let measures = Measure::of(&pairs)
            .into_iter()
            .filter_map(|measure| compared(measure, &pairs))
            .collect();
        comparison.scenarios.push(ScenarioComparison { name: name.to_owned(), measures });
    }
    let doubts = warnings::outcome_warnings(&comparison);
    comparison.warnings.extend(doubts);
    comparison
}

/// Pairs the valid runs that have the same scenario and repetition, grouped by scenario in the order of the first file.
fn paired_runs<'a>(
    first: &'a ResultFile,
    second: &'a ResultFile,
) -> Vec<(&'a str, Vec<(&'a Run, &'a Run)>)> {
    let valid = |run: &&Run| run.invalid.is_none();
    let others: BTreeMap<_, _> = second
        .runs
        .iter()
        .filter(valid)
        .map(|run| ((run.scenario.as_str(), run.repetition), run))
        .collect();
    let mut scenarios: Vec<(&str, Vec<_>)> = Vec::new();
    for run in first.runs.iter().filter(valid) {
        let name = run.scenario.as_str();
        let Some(other) = others.get(&(name, run.repetition)) else { continue };
        match scenarios.iter_mut().find(|(known, _)| *known == name) {
            Some((_, pairs)) => pairs.push((run, *other)),
            None => scenarios.push((name, vec![(run, *other)])),
        }
    }
    scenarios
}

/// Compares one measure over the pairs in which both runs have a positive value. Returns `None` if there are no such
/// pairs.
fn compared(measure: Measure, runs: &[(&Run, &Run)]) -> Option<MeasureComparison> {
    let pairs: Vec<(f64, f64)> = runs
        .iter()
        .filter_map(|(first, second)| Some((measure.value(first)?, measure.value(second)?)))
        .collect();
    let paired = Paired::of(&pairs)?;
    let (first, second): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
    Some(MeasureComparison {
        first: median(&first)?,
        second: median(&second)?,
        verdict: Verdict::of(paired.paired_conclusion(), measure.kind()),
        measure,
        paired,
    })
}

fn ceilings(first: &ResultFile, second: &ResultFile) -> Vec<CeilingComparison> {
    let mut moved = Vec::new();
    for ceiling in &first.ceilings {
        let Some(other) = second.ceilings.iter().find(|other| other.name == ceiling.name) else {
            continue;
        };
        let medians = (median(&ceiling.samples), median(&other.samples));
        let (Some(before), Some(after)) = medians else { continue };
        let spread = spread(&ceiling.samples).into_iter().chain(spread(&other.samples));
        moved.push(CeilingComparison {
            name: ceiling.name,
            first: before,
            second: after,
            ratio: after / before,
            spread: spread.max_by(f64::total_cmp),
        });
    }
    moved
}

impl Comparison {
    /// Returns the compared measures of all scenarios.
    fn measures(&self) -> impl Iterator<Item = &MeasureComparison> {
        self.scenarios.iter().flat_map(|scenario| &scenario.measures)
    }
}

impl ScenarioComparison {
    /// Returns whether any measure has too few pairs for a verdict.
    #[must_use]
    pub fn lacks_pairs(&self) -> bool {
        self.measures.iter().any(|compared| compared.paired.pairs < PAIRS_MIN)
    }
}
