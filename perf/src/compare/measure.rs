//! The measures by which runs are compared.

use std::collections::BTreeSet;
use std::fmt;

use pyralog_formats::quantity::{bytes, ns_human, percent, ratio};
use serde::{Serialize, Serializer};

use crate::display;
use crate::result::{CeilingName, Run, Unit};

/// A metric of a run. Its [`MeasureKind`] determines whether larger or smaller values are better.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Measure {
    /// Records completed per second.
    RecordRate,
    /// Bytes of keys and values completed per second.
    ByteRate,
    /// A quantile of a latency.
    Latency {
        /// The name of the latency.
        name: String,
        /// The quantile that is compared.
        quantile: Quantile,
    },
    /// The server's CPU time per million records, in seconds.
    ServerCpu,
    /// The server's peak resident set size, in bytes.
    ServerMemory,
    /// The ratio of a result to a ceiling measured in the same invocation.
    Share(CeilingName),
}

/// The quantiles that are compared.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Quantile {
    /// The median.
    P50,
    /// The 99th percentile.
    P99,
    /// The 99.9th percentile.
    P999,
    /// The maximum.
    Max,
}

/// The kind of a measure, which determines the better direction and the wording of the verdict.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MeasureKind {
    /// A throughput: larger values are faster.
    Rate,
    /// A latency: smaller values are faster.
    Latency,
    /// Resource usage: smaller values are better, but are not called faster.
    Usage,
}

impl Measure {
    /// Returns all measures that any of these runs has, in order.
    pub(super) fn of(pairs: &[(&Run, &Run)]) -> BTreeSet<Self> {
        let mut all =
            BTreeSet::from([Self::RecordRate, Self::ByteRate, Self::ServerCpu, Self::ServerMemory]);
        for run in pairs.iter().flat_map(|(first, second)| [first, second]) {
            all.extend(run.shares.iter().map(|share| Self::Share(share.ceiling)));
            for name in run.latency.keys() {
                all.extend(
                    [Quantile::P50, Quantile::P99, Quantile::P999, Quantile::Max]
                        .map(|quantile| Self::Latency { name: name.clone(), quantile }),
                );
            }
        }
        all
    }

    /// Returns the measure's value in `run`, or `None` if the run has no positive value for it.
    #[must_use]
    #[expect(
        clippy::cast_precision_loss,
        reason = "counts are below 2^53, which is precise enough for ratios"
    )]
    pub fn value(&self, run: &Run) -> Option<f64> {
        let records = run.totals.records as f64;
        let value = match self {
            Self::RecordRate => records / run.measured_seconds,
            Self::ByteRate => run.totals.bytes as f64 / run.measured_seconds,
            Self::Latency { name, quantile } => {
                let latency = run.latency.get(name)?;
                // With too few samples, no sample lies above the quantile, and the quantile equals the maximum. Report
                // no value in that case.
                let beyond = latency.count as f64 * (1.0 - quantile.share());
                if *quantile != Quantile::Max && beyond < 1.0 {
                    return None;
                }
                latency.at(quantile.share()) as f64
            }
            Self::ServerCpu => run.server.as_ref()?.cpu_seconds / records * 1e6,
            Self::ServerMemory => run.server.as_ref()?.rss_bytes_max as f64,
            Self::Share(name) => run.shares.iter().find(|share| share.ceiling == *name)?.ratio,
        };
        (value.is_finite() && value > 0.0).then_some(value)
    }

    /// Returns the kind of the measure, which determines the better direction.
    #[must_use]
    pub fn kind(&self) -> MeasureKind {
        match self {
            Self::Latency { .. } => MeasureKind::Latency,
            Self::Share(name) if name.unit() == Unit::Nanoseconds => MeasureKind::Latency,
            Self::Share(_) | Self::RecordRate | Self::ByteRate => MeasureKind::Rate,
            Self::ServerCpu | Self::ServerMemory => MeasureKind::Usage,
        }
    }

    /// Formats a value of this measure for display.
    #[must_use]
    pub fn format_value(&self, value: f64) -> String {
        match self {
            Self::RecordRate => display::quantity(value, Unit::PerSecond),
            Self::ByteRate => display::quantity(value, Unit::BytesPerSecond),
            Self::Latency { .. } => ns_human(value),
            Self::ServerCpu => format!("{} s", ratio(value)),
            Self::ServerMemory => bytes(value),
            Self::Share(name) if name.unit() == Unit::Nanoseconds => {
                format!("{} x", ratio(value))
            }
            Self::Share(_) => percent(value),
        }
    }
}

impl fmt::Display for Measure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RecordRate => f.write_str("records"),
            Self::ByteRate => f.write_str("bytes"),
            Self::Latency { name, quantile } => write!(f, "{name} {}", quantile.word()),
            Self::ServerCpu => f.write_str("server CPU per million records"),
            Self::ServerMemory => f.write_str("server memory"),
            Self::Share(name) => write!(f, "of {}", display::ceiling(*name)),
        }
    }
}

impl Serialize for Measure {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Quantile {
    /// Returns the quantile as a fraction from 0 to 1.
    #[must_use]
    pub fn share(self) -> f64 {
        match self {
            Self::P50 => 0.5,
            Self::P99 => 0.99,
            Self::P999 => 0.999,
            Self::Max => 1.0,
        }
    }

    /// Returns the name of the quantile, such as `p99`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::P50 => "p50",
            Self::P99 => "p99",
            Self::P999 => "p99.9",
            Self::Max => "max",
        }
    }
}
