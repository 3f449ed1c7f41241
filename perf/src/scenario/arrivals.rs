//! Scenario values that consist of a keyword and numbers: arrivals, sizes, keys and payload.
//!
//! They share one syntax: `word` or `word:number,number`, with a range written as `from..to`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use pyralog_formats::quantity::{
    count_exact, duration_exact, parse_count, parse_duration, parse_size, size_exact,
};

/// The arrival process of records. Rates are in records per second, summed over all producers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Arrivals {
    /// `closed:4`: each producer keeps that many arrivals in flight, and sends the next when one is acknowledged.
    Closed {
        /// The number of arrivals in flight per producer.
        in_flight: u32,
    },
    /// `constant:100k`: evenly spaced arrivals.
    Constant {
        /// The rate in records per second.
        rate: f64,
    },
    /// `poisson:100k`: independent random arrivals, like those of many users.
    Poisson {
        /// The mean rate in records per second.
        rate: f64,
    },
    /// `bursts:50k,10k,1s`: evenly spaced arrivals, plus one burst of simultaneous arrivals in every period.
    Bursts {
        /// The rate between bursts, in records per second.
        rate: f64,
        /// The number of records in a burst.
        burst: f64,
        /// The time between two bursts.
        period: Duration,
    },
    /// `ramp:10k..200k`: evenly spaced arrivals, at a rate that rises or falls linearly during the measurement.
    Ramp {
        /// The rate at the start, in records per second.
        from: f64,
        /// The rate at the end, in records per second.
        to: f64,
    },
    /// `search:10k,1.5,5ms`: evenly spaced arrivals in steps, each `factor` times as fast as the previous one. The
    /// search ends when the 99th percentile exceeds the limit or the server does not keep up.
    Search {
        /// The rate of the first step, in records per second.
        from: f64,
        /// The factor by which the rate grows in each step.
        factor: f64,
        /// The limit for the 99th percentile of the latency.
        p99: Duration,
    },
}

/// The size distribution of record values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Sizes {
    /// `1KiB`: a fixed size.
    Fixed(u64),
    /// `uniform:100..2000`: a uniform distribution that includes both bounds.
    Uniform {
        /// The smallest size, in bytes.
        min: u64,
        /// The largest size, in bytes.
        max: u64,
    },
    /// `lognormal:300,1.0,64KiB`: a log-normal distribution, given by its median, sigma and maximum.
    LogNormal {
        /// The median size, in bytes.
        median: u64,
        /// The standard deviation of the size's natural logarithm.
        sigma: f64,
        /// The maximum size in bytes, to which larger samples are clamped.
        max: u64,
    },
}

/// The distribution of record keys.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Keys {
    /// None.
    None,
    /// `uniform:1M`: all keys are equally frequent.
    Uniform {
        /// The number of distinct keys.
        count: u64,
    },
    /// `zipf:1M,1.1`: the frequency of the k-th most frequent key is proportional to `k^-s`.
    Zipf {
        /// The number of distinct keys.
        count: u64,
        /// The exponent.
        s: f64,
    },
}

/// The content of record values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Payload {
    /// Random bytes.
    Incompressible,
    /// `compressible:4`: random and repeated bytes, which compress by about the given ratio.
    Compressible {
        /// The ratio of a value's length to its information content.
        ratio: f64,
    },
}

/// Splits a value into its keyword and its arguments.
fn split_keyword(text: &str) -> (&str, Vec<&str>) {
    let (word, rest) = text.trim().split_once(':').unwrap_or((text.trim(), ""));
    let arguments = rest.split(',').map(str::trim).filter(|part| !part.is_empty());
    (word.trim(), arguments.collect())
}

fn range(text: &str) -> Result<(&str, &str), String> {
    text.split_once("..").ok_or_else(|| format!("{text:?} is not a valid range: write from..to"))
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be whole")]
fn whole(text: &str) -> Result<u64, String> {
    let count = parse_count(text)?;
    if count.fract() != 0.0 || count > 9e15 {
        return Err(format!("{text:?} is not a whole number"));
    }
    Ok(count as u64)
}

impl FromStr for Arrivals {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (word, arguments) = split_keyword(text);
        match (word, arguments.as_slice()) {
            ("closed", [in_flight]) => {
                let in_flight = u32::try_from(whole(in_flight)?).unwrap_or(u32::MAX);
                Ok(Self::Closed { in_flight })
            }
            ("constant", [rate]) => Ok(Self::Constant { rate: parse_count(rate)? }),
            ("poisson", [rate]) => Ok(Self::Poisson { rate: parse_count(rate)? }),
            ("bursts", [rate, burst, period]) => Ok(Self::Bursts {
                rate: parse_count(rate)?,
                burst: parse_count(burst)?,
                period: parse_duration(period)?,
            }),
            ("ramp", [rates]) => {
                let (from, to) = range(rates)?;
                Ok(Self::Ramp { from: parse_count(from)?, to: parse_count(to)? })
            }
            ("search", [from, factor, p99]) => Ok(Self::Search {
                from: parse_count(from)?,
                factor: parse_count(factor)?,
                p99: parse_duration(p99)?,
            }),
            _ => Err(format!(
                "{text:?} is not a valid arrival process: write closed:IN_FLIGHT, constant:RATE, \
                 poisson:RATE, bursts:RATE,BURST,PERIOD, ramp:FROM..TO or search:FROM,FACTOR,P99"
            )),
        }
    }
}

impl fmt::Display for Arrivals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let n = count_exact;
        match *self {
            Self::Closed { in_flight } => write!(f, "closed:{in_flight}"),
            Self::Constant { rate } => write!(f, "constant:{}", n(rate)),
            Self::Poisson { rate } => write!(f, "poisson:{}", n(rate)),
            Self::Bursts { rate, burst, period } => {
                write!(f, "bursts:{},{},{}", n(rate), n(burst), duration_exact(period))
            }
            Self::Ramp { from, to } => write!(f, "ramp:{}..{}", n(from), n(to)),
            Self::Search { from, factor, p99 } => {
                write!(f, "search:{},{},{}", n(from), n(factor), duration_exact(p99))
            }
        }
    }
}

impl FromStr for Sizes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (word, arguments) = split_keyword(text);
        match (word, arguments.as_slice()) {
            ("uniform", [sizes]) => {
                let (min, max) = range(sizes)?;
                Ok(Self::Uniform { min: parse_size(min)?, max: parse_size(max)? })
            }
            ("lognormal", [median, sigma, max]) => Ok(Self::LogNormal {
                median: parse_size(median)?,
                sigma: parse_count(sigma)?,
                max: parse_size(max)?,
            }),
            (size, []) => Ok(Self::Fixed(parse_size(size)?)),
            _ => Err(format!(
                "{text:?} is not a valid size: write SIZE, uniform:MIN..MAX or \
                 lognormal:MEDIAN,SIGMA,MAX"
            )),
        }
    }
}

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let b = size_exact;
        match *self {
            Self::Fixed(size) => f.write_str(&b(size)),
            Self::Uniform { min, max } => write!(f, "uniform:{}..{}", b(min), b(max)),
            Self::LogNormal { median, sigma, max } => {
                write!(f, "lognormal:{},{sigma},{}", b(median), b(max))
            }
        }
    }
}

impl Sizes {
    /// Returns the smallest possible size.
    #[must_use]
    pub fn min(self) -> u64 {
        match self {
            Self::Fixed(size) => size,
            Self::Uniform { min, .. } => min,
            Self::LogNormal { .. } => 1,
        }
    }

    /// Returns the largest possible size.
    #[must_use]
    pub fn max(self) -> u64 {
        match self {
            Self::Fixed(size) => size,
            Self::Uniform { max, .. } | Self::LogNormal { max, .. } => max,
        }
    }
}

impl Keys {
    /// Returns the number of distinct keys.
    #[must_use]
    pub fn count(self) -> u64 {
        match self {
            Self::None => 0,
            Self::Uniform { count } | Self::Zipf { count, .. } => count,
        }
    }
}

impl FromStr for Keys {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (word, arguments) = split_keyword(text);
        match (word, arguments.as_slice()) {
            ("none", []) => Ok(Self::None),
            ("uniform", [count]) => Ok(Self::Uniform { count: whole(count)? }),
            ("zipf", [count, s]) => Ok(Self::Zipf { count: whole(count)?, s: parse_count(s)? }),
            _ => Err(format!(
                "{text:?} is not a valid key distribution: write none, uniform:COUNT or \
                 zipf:COUNT,S"
            )),
        }
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::None => f.write_str("none"),
            Self::Uniform { count } => write!(f, "uniform:{count}"),
            Self::Zipf { count, s } => write!(f, "zipf:{count},{s}"),
        }
    }
}

impl FromStr for Payload {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (word, arguments) = split_keyword(text);
        match (word, arguments.as_slice()) {
            ("incompressible", []) => Ok(Self::Incompressible),
            ("compressible", [ratio]) => Ok(Self::Compressible { ratio: parse_count(ratio)? }),
            _ => Err(format!(
                "{text:?} is not a valid payload: write incompressible or compressible:RATIO"
            )),
        }
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Incompressible => f.write_str("incompressible"),
            Self::Compressible { ratio } => write!(f, "compressible:{ratio}"),
        }
    }
}
