//! The functions that return the time of the transaction.
//!
//! [Typing](crate::typing) turns each of them into a cast of one `timestamptz`. In a query, that is the function `now` of
//! [`functions`]. In an expression over single rows, whose plan is cached, it is an input.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, TimestampMicrosecondArray};
use datafusion::logical_expr::{ScalarUDF, Volatility};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::Expr;
use pyralog_engine::Function;
use pyralog_engine::statement::arguments;
use pyralog_engine::walk::visit_expressions;

use crate::column_type::ColumnType::{self, Date, Time, Timestamp, TimestampTz};
use crate::dialect::last_name;

const FUNCTIONS: [(&str, ColumnType); 7] = [
    ("now", TimestampTz),
    ("current_timestamp", TimestampTz),
    ("transaction_timestamp", TimestampTz),
    ("localtimestamp", Timestamp),
    ("current_date", Date),
    ("current_time", Time),
    ("localtime", Time),
];

/// Returns the type of the result, if an expression calls one of the functions. An argument is the precision of the seconds.
pub(crate) fn result_type(expr: &Expr) -> Option<ColumnType> {
    let Expr::Function(call) = expr else { return None };
    let name = last_name(&call.name);
    let result = FUNCTIONS.iter().find(|it| it.0 == name)?.1;
    match arguments(call).unwrap_or_default()[..] {
        [] => Some(result),
        [places] => Some(result.rounded(places.to_string().parse().ok()?).unwrap_or(result)),
        _ => None,
    }
}

pub(crate) fn is_read_by(statement: &Statement) -> bool {
    let Statement::Statement(sql) = statement else { return false };
    visit_expressions(sql, |it| {
        result_type(it).map_or(ControlFlow::Continue(()), ControlFlow::Break)
    })
    .is_break()
}

/// Returns the replacements of the engine's functions, which return the time of the statement.
pub(crate) fn functions(time_us: i64, time_zone: &Arc<str>) -> Vec<ScalarUDF> {
    let time: ArrayRef =
        Arc::new(TimestampMicrosecondArray::from(vec![time_us]).with_timezone_utc());
    let functions = FUNCTIONS.map(|(name, result)| {
        let (time, zone) = (Arc::clone(&time), Arc::clone(time_zone));
        let function =
            Function::new(name, result.field("", time_zone), move |_| result.convert(&time, &zone));
        function.with_volatility(Volatility::Stable).into()
    });
    functions.into()
}
