//! Reads and validates a result file before it is rendered or compared.
//!
//! Result files are passed between machines and people, so their content is not trusted. The file size, the counts and
//! the histogram sums are checked against limits, and every number used in a division or a logarithm must be finite. An
//! error identifies the invalid part of the file.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::result::{FORMAT, Latency, ResultFile, Run};

/// The maximum file size in bytes, which allows for hundreds of runs. A ten-minute run needs about 100 kB: a latency
/// has at most a few thousand buckets of 20 bytes, and each second needs 100 bytes.
pub const FILE_BYTES_MAX: u64 = 64 << 20;

/// The maximum number of runs in a file.
pub const RUNS_MAX: usize = 1000;

/// The maximum number of buckets in a latency. A histogram with three significant digits and a range of an hour has
/// 2,048 buckets for each of 32 powers of two.
pub const BUCKETS_MAX: usize = 1 << 16;

/// The maximum number of seconds in a run's series: two days.
pub const SERIES_MAX: usize = 2 * 86_400;

/// The maximum number of steps in a ramp or a search.
pub const STEPS_MAX: usize = 1000;

/// The reason why a result file was rejected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The file could not be read.
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file exceeds the maximum size of a result.
    TooLarge {
        /// The path of the file.
        path: PathBuf,
    },
    /// The file has a different format version.
    Format {
        /// The path of the file.
        path: PathBuf,
        /// The file's format version, or empty if it has none.
        found: String,
    },
    /// The file cannot be parsed as a result.
    Malformed {
        /// The path of the file.
        path: PathBuf,
        /// The parser's error, with its position.
        source: serde_json::Error,
    },
    /// The file was parsed, but its content is inconsistent.
    Inconsistent {
        /// The path of the file.
        path: PathBuf,
        /// A description of the problem.
        problem: String,
    },
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable { path, source } => write!(f, "{}: {source}", path.display()),
            Self::TooLarge { path } => write!(
                f,
                "{}: larger than {} MiB, the limit for a result: is it the right file?",
                path.display(),
                FILE_BYTES_MAX >> 20
            ),
            Self::Format { path, found } if found.is_empty() => write!(
                f,
                "{}: not a result of `pyralog bench`: it has no \"format\"; expected {FORMAT:?}",
                path.display()
            ),
            Self::Format { path, found } => write!(
                f,
                "{}: has format {found:?}, this program reads {FORMAT:?}: measure again with this program, or read the \
                 file with the one that wrote it",
                path.display()
            ),
            Self::Malformed { path, source } => {
                write!(f, "{}: not a result of this program: {source}", path.display())
            }
            Self::Inconsistent { path, problem } => {
                write!(f, "{}: inconsistent result: {problem}", path.display())
            }
        }
    }
}

/// The field that every format version has.
#[derive(Deserialize)]
struct Header {
    #[serde(default)]
    format: String,
}

/// Reads the result that `pyralog bench` wrote to `path`.
///
/// # Errors
/// Fails if the file cannot be read, is too large, has a different format version, or is not a consistent result.
pub fn read(path: &Path) -> Result<ResultFile, ReadError> {
    let unreadable = |source| ReadError::Unreadable { path: path.to_owned(), source };
    let file = std::fs::OpenOptions::new().read(true).open(path).map_err(unreadable)?;
    let mut bytes = Vec::new();
    // Read one byte beyond the limit, so that an oversized pipe or a growing file is detected like a large file.
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(ReadError::TooLarge { path: path.to_owned() });
    }
    parse(path, &bytes)
}

fn parse(path: &Path, bytes: &[u8]) -> Result<ResultFile, ReadError> {
    let malformed = |source| ReadError::Malformed { path: path.to_owned(), source };
    let header: Header = serde_json::from_slice(bytes).map_err(malformed)?;
    if header.format != FORMAT {
        // Truncate the value for the error message. A real format version is short, and a longer text could be
        // anything.
        let found = header.format.chars().take(64).collect();
        return Err(ReadError::Format { path: path.to_owned(), found });
    }
    let file: ResultFile = serde_json::from_slice(bytes).map_err(malformed)?;
    match problem(&file) {
        None => Ok(file),
        Some(problem) => Err(ReadError::Inconsistent { path: path.to_owned(), problem }),
    }
}

/// Returns the first inconsistency in `file`, if there is one.
fn problem(file: &ResultFile) -> Option<String> {
    if file.runs.len() > RUNS_MAX {
        return Some(format!("the file has {} runs, but the limit is {RUNS_MAX}", file.runs.len()));
    }
    let mut seen = BTreeSet::new();
    for ceiling in &file.ceilings {
        if !seen.insert(ceiling.name) {
            return Some(format!("the ceiling {:?} appears twice", ceiling.name));
        }
        if !ceiling.samples.iter().all(|sample| positive(*sample)) {
            return Some(format!(
                "the ceiling {:?} has a sample that is not above 0",
                ceiling.name
            ));
        }
        if let Some(problem) = ceiling.latency.as_ref().and_then(latency_problem) {
            return Some(format!("the ceiling {:?}: {problem}", ceiling.name));
        }
    }
    let mut seen = BTreeSet::new();
    file.runs.iter().find_map(|run| {
        let twice = !seen.insert((&run.scenario, run.repetition));
        let problem = if twice { Some("appears twice".to_owned()) } else { run_problem(run) };
        problem.map(|problem| {
            format!("scenario {:?}, repetition {}: {problem}", run.scenario, run.repetition)
        })
    })
}

fn run_problem(run: &Run) -> Option<String> {
    if !run.measured_seconds.is_finite() || run.measured_seconds < 0.0 {
        return Some(format!("{} measured seconds", run.measured_seconds));
    }
    if run.series.len() > SERIES_MAX {
        return Some(format!(
            "the series has {} seconds, but the limit is {SERIES_MAX}",
            run.series.len()
        ));
    }
    if run.steps.len() > STEPS_MAX {
        return Some(format!(
            "the run has {} steps, but the limit is {STEPS_MAX}",
            run.steps.len()
        ));
    }
    for used in [Some(&run.generator), run.server.as_ref()].into_iter().flatten() {
        if !finite(used.cpu_seconds) || !finite(used.busiest_thread) {
            return Some("negative CPU time".to_owned());
        }
    }
    if !run.steal.is_none_or(|share| (0.0..=1.0).contains(&share)) {
        return Some("steal is outside the range 0 to 1".to_owned());
    }
    if !run.shares.iter().all(|share| positive(share.ratio)) {
        return Some("a share of a ceiling is not above 0".to_owned());
    }
    let steps = run.steps.iter().enumerate().find_map(|(at, step)| {
        if ![step.offered_rate, step.rate, step.bytes_rate].into_iter().all(finite) {
            return Some(format!("step {at} has a rate below 0"));
        }
        latency_problem(&step.latency).map(|problem| format!("step {at}: {problem}"))
    });
    let latencies = run.latency.iter().find_map(|(name, latency)| {
        latency_problem(latency).map(|problem| format!("latency {name:?}: {problem}"))
    });
    steps.or(latencies)
}

fn latency_problem(latency: &Latency) -> Option<String> {
    if latency.buckets.len() > BUCKETS_MAX {
        return Some(format!(
            "the histogram has {} buckets, but the limit is {BUCKETS_MAX}",
            latency.buckets.len()
        ));
    }
    if !latency.buckets.is_sorted_by(|a, b| a.0 < b.0) {
        return Some("its buckets are not in ascending order".to_owned());
    }
    let sum = latency.buckets.iter().try_fold(0_u64, |sum, (_, count)| sum.checked_add(*count));
    if sum != Some(latency.count) {
        return Some(format!("its buckets do not add up to {}", latency.count));
    }
    if latency.min > latency.max || !finite(latency.mean) {
        return Some(format!(
            "invalid summary values: min {}, max {}, mean {}",
            latency.min, latency.max, latency.mean
        ));
    }
    None
}

fn positive(value: f64) -> bool {
    value.is_finite() && value > 0.0
}

fn finite(value: f64) -> bool {
    value.is_finite() && value >= 0.0
}
