//! Failures with the SQLSTATE codes that `PostgreSQL` uses for them.

use pyralog_engine::bridge::SharedCell;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::LazyLock;

use datafusion::arrow::error::ArrowError;
use datafusion::common::DataFusionError;
use pyralog_engine::failure::{Failure, Status};

use crate::catalog::Table;

pub(crate) type Result<T> = std::result::Result<T, Failure>;

const SERIALIZATION_FAILURE: &str = "40001";

/// Returns a failure whose exit status follows from the class of its code.
pub(crate) fn fail(code: &str, message: impl Into<String>) -> Failure {
    let status = match &code[..2] {
        "0A" | "25" | "2B" | "3B" | "3D" | "42" => Status::Usage,
        "08" => Status::Unavailable,
        "40" => Status::ConditionFailed,
        _ => Status::Failure,
    };
    Failure::new(status, message).with_sqlstate(code)
}

pub(crate) fn unsupported(feature: impl Display) -> Failure {
    fail("0A000", format!("{feature} is not supported"))
}

pub(crate) fn too_large(message: impl Into<String>) -> Failure {
    fail("54000", message)
}

pub(crate) fn conflict() -> Failure {
    fail(SERIALIZATION_FAILURE, "could not serialize access due to a concurrent transaction")
        .hint("run the transaction again")
}

pub(crate) fn is_conflict(failure: &Failure) -> bool {
    failure.sqlstate() == Some(SERIALIZATION_FAILURE)
}

/// Converts an error of the local files.
pub(crate) fn storage(error: impl Display) -> Failure {
    fail("58030", format!("cannot use the local files of the database: {error}"))
        .hint("they are rebuilt from the log: make room in the cache directory if it is full, and try again")
}

pub(crate) fn arrow(error: ArrowError) -> Failure {
    DataFusionError::from(error).into()
}

/// Converts the failure of a function's body.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn for_function(failure: Failure) -> pyralog_values::Error {
    // The codes of failures are constants of this program, so few are ever kept.
    static CODES: LazyLock<SharedCell<BTreeSet<&'static str>>> = LazyLock::new(SharedCell::default);
    let (wanted, mut code) =
        (failure.sqlstate().unwrap_or(if failure.is_refusal() { "42501" } else { "58000" }), "");
    CODES.change(|all| {
        code = all.get(wanted).copied().unwrap_or_else(|| wanted.to_owned().leak());
        all.insert(code);
    });
    pyralog_values::Error {
        hint: failure.advice().map(Into::into),
        ..pyralog_values::Error::new(code, failure.message())
    }
}

/// The fields by which `PostgreSQL` drivers identify a violated constraint.
pub(crate) trait Violation {
    /// An empty `constraint` stands for `NOT NULL`, which has no name.
    fn violating(self, table: &Table, constraint: &str, detail: String) -> Self;
}

impl Violation for Failure {
    fn violating(self, table: &Table, constraint: &str, detail: String) -> Self {
        let failure =
            self.with_field(b'D', detail).with_field(b's', "public").with_field(b't', &table.name);
        if constraint.is_empty() { failure } else { failure.with_field(b'n', constraint) }
    }
}

/// Reports an uncertain auxiliary commit as an ordinary failure, because the user's own transaction is not in doubt.
pub(crate) fn not_committed(failure: Failure) -> Failure {
    if failure.sqlstate() == Some("08007") { failure.with_sqlstate("08006") } else { failure }
}
