//! The kinds of search indexes and their options.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::error::{Result, SearchError, error};
use crate::limits::{EF_CONSTRUCTION, M};
use crate::text::Tokenizer;

/// The operator classes of pgvector, without the name of the type.
const OPERATOR_CLASSES: [(&str, Metric); 3] =
    [("l2_ops", Metric::L2), ("cosine_ops", Metric::Cosine), ("ip_ops", Metric::InnerProduct)];

/// The kind of an index, with all that determines its content besides the rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Method {
    /// A full-text index.
    Inverted(Tokenizer),
    /// A graph of nearest neighbors.
    Hnsw(Hnsw),
}

/// The options of a vector index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Hnsw {
    /// The distance by which it orders vectors.
    pub metric: Metric,
    /// The neighbors of a vector in each layer.
    pub m: usize,
    /// The candidates among which an insertion chooses them.
    pub ef_construction: usize,
}

/// A distance between vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Metric {
    /// The Euclidean distance.
    L2,
    /// One minus the cosine.
    Cosine,
    /// The negated inner product.
    InnerProduct,
}

impl Method {
    /// Reads the clauses of `CREATE INDEX`, whose names are in lower case. Returns `None` if `using` is not a search method.
    ///
    /// # Errors
    /// Fails if the operator class or an option does not suit the method.
    pub fn parse(
        using: &str,
        operator_class: Option<&str>,
        options: &[(String, String)],
    ) -> Result<Option<Self>> {
        let mut method = match (using, operator_class) {
            ("inverted", None) => Self::Inverted(Tokenizer::default()),
            ("inverted", Some(_)) => {
                return Err(error("42704", "an inverted index takes no operator class"));
            }
            ("hnsw", _) => {
                Self::Hnsw(Hnsw { metric: metric(operator_class)?, m: 16, ef_construction: 128 })
            }
            _ => return Ok(None),
        };
        for (name, value) in options {
            match (&mut method, name.as_str()) {
                (Self::Inverted(tokenizer), "tokenizer") => *tokenizer = value.parse()?,
                (Self::Hnsw(it), "m") => it.m = integer(name, value, &M)?,
                (Self::Hnsw(it), "ef_construction") => {
                    it.ef_construction = integer(name, value, &EF_CONSTRUCTION)?;
                }
                _ => {
                    return Err(invalid(format!(
                        "an index of the kind {using} has no option `{name}`"
                    )));
                }
            }
        }
        Ok(Some(method))
    }

    /// Returns the name after `USING`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Inverted(_) => "inverted",
            Self::Hnsw(_) => "hnsw",
        }
    }

    /// Returns the operator class for a column whose type has this name, if the method has one.
    #[must_use]
    pub fn operator_class(self, type_name: &str) -> Option<String> {
        let Self::Hnsw(Hnsw { metric, .. }) = self else { return None };
        OPERATOR_CLASSES.iter().find(|it| it.1 == metric).map(|it| format!("{type_name}_{}", it.0))
    }

    /// Returns the options after `WITH`, with their values between `quote`.
    #[must_use]
    pub fn options(self, quote: &str) -> String {
        match self {
            Self::Inverted(tokenizer) => format!("tokenizer={quote}{tokenizer}{quote}"),
            Self::Hnsw(Hnsw { m, ef_construction, .. }) => {
                format!("m={quote}{m}{quote}, ef_construction={quote}{ef_construction}{quote}")
            }
        }
    }

    /// Returns the part of `CREATE INDEX` from `USING` on, for a column whose type has this name.
    #[must_use]
    pub fn clauses(self, column: &str, type_name: &str) -> String {
        let class = self.operator_class(type_name).map_or_default(|it| format!(" {it}"));
        format!("USING {} ({column}{class}) WITH ({})", self.name(), self.options("'"))
    }
}

fn metric(operator_class: Option<&str>) -> Result<Metric> {
    let class =
        operator_class.and_then(|it| it.strip_prefix("vector_").or(it.strip_prefix("halfvec_")));
    let found = OPERATOR_CLASSES.iter().find(|it| Some(it.0) == class);
    found.map(|it| it.1).ok_or_else(|| {
        error(
            "42704",
            "an hnsw index needs vector_l2_ops, vector_cosine_ops or vector_ip_ops after its column",
        )
    })
}

/// Parses the value of an option or a setting.
///
/// # Errors
/// Fails if it is not an integer within the range.
pub fn integer(name: &str, value: &str, range: &RangeInclusive<usize>) -> Result<usize> {
    value.parse().ok().filter(|it| range.contains(it)).ok_or_else(|| {
        invalid(format!("{name} must be an integer from {} to {}", range.start(), range.end()))
    })
}

fn invalid(message: String) -> SearchError {
    error("22023", message)
}
