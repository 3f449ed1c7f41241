//! Reads the statement that defines a search index, on a log or on a table.

use datafusion::sql::sqlparser::ast::{BinaryOperator, CreateIndex, Expr};
use pyralog_search::{Method, SearchError};

use super::settings::plain_text;
use crate::failure::{Failure, Status};

impl From<SearchError> for Failure {
    fn from(error: SearchError) -> Self {
        let is_usage = error.sqlstate.starts_with("42") || error.sqlstate == "22023";
        Self::new(if is_usage { Status::Usage } else { Status::Failure }, error.message)
            .with_sqlstate(error.sqlstate)
    }
}

/// Returns the method and the indexed expression, or `None` if the statement defines another kind of index.
///
/// # Errors
/// Fails if the statement has a clause or an option that the method does not support.
pub fn search_index(create: &CreateIndex) -> Result<Option<(Method, &Expr)>, Failure> {
    let (Some(using), Some(column)) = (&create.using, create.columns.first()) else {
        return Ok(None);
    };
    let option = |option: &Expr| match option {
        Expr::BinaryOp { left, op: BinaryOperator::Eq, right } => {
            (plain_text(left).to_lowercase(), plain_text(right))
        }
        flag => (plain_text(flag).to_lowercase(), String::new()),
    };
    let options: Vec<_> = create.with.iter().map(option).collect();
    let class = column.operator_class.as_ref().and_then(|it| it.0.last()?.as_ident());
    let (using, class) =
        (using.to_string().to_lowercase(), class.map(|it| it.value.to_lowercase()));
    let Some(method) = Method::parse(&using, class.as_deref(), &options)? else { return Ok(None) };
    if create.columns.len() > 1
        || create.unique
        || create.predicate.is_some()
        || !create.include.is_empty()
    {
        let text = format!("an {using} index has one column, and no UNIQUE, INCLUDE or WHERE");
        return Err(Failure::usage(text).with_sqlstate("0A000"));
    }
    Ok(Some((method, &column.column.expr)))
}
