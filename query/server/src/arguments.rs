//! Values for the places `$1`, `$2` … of a statement. They go in as values, so that no text becomes part of the SQL.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, Value as SqlValue, VisitMut as _, VisitorMut};
use serde_json::Value;

use pyralog_engine::failure::Failure;

/// Puts arguments into a statement.
///
/// # Errors
/// If their number is wrong, or one is a list or an object.
pub(crate) fn fill(statement: &mut Statement, arguments: &[Value]) -> Result<(), Failure> {
    let mut fill = Fill { arguments, used: BTreeSet::new() };
    let mut inner = statement;
    let flow = loop {
        match inner {
            Statement::Explain(explain) => inner = &mut explain.statement,
            Statement::Statement(statement) => break statement.visit(&mut fill),
            _ => break ControlFlow::Continue(()),
        }
    };
    if let ControlFlow::Break(failure) = flow {
        return Err(failure);
    }
    match (1..=arguments.len()).find(|number| !fill.used.contains(number)) {
        Some(number) => Err(Failure::usage(format!(
            "the statement has no ${number}, but there is an argument for it"
        ))),
        None => Ok(()),
    }
}

struct Fill<'a> {
    arguments: &'a [Value],
    /// Numbers of the arguments that have a place.
    used: BTreeSet<usize>,
}

impl VisitorMut for Fill<'_> {
    type Break = Failure;

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Failure> {
        let Expr::Value(value) = expr else { return ControlFlow::Continue(()) };
        let SqlValue::Placeholder(name) = &value.value else { return ControlFlow::Continue(()) };
        let number = name.strip_prefix('$').and_then(|number| number.parse::<usize>().ok());
        let Some(number) = number.filter(|number| *number > 0) else {
            let text =
                format!("{name} is no place for an argument: they are called $1, $2 and so on");
            return ControlFlow::Break(Failure::usage(text));
        };
        value.value = match self.arguments.get(number - 1) {
            Some(Value::Null) => SqlValue::Null,
            Some(Value::Bool(value)) => SqlValue::Boolean(*value),
            Some(Value::Number(value)) => SqlValue::Number(value.to_string(), false),
            Some(Value::String(value)) => SqlValue::SingleQuotedString(value.clone()),
            Some(Value::Array(_) | Value::Object(_)) => {
                let text = format!("the argument for {name} is a list or an object");
                let failure = Failure::usage(text);
                return ControlFlow::Break(
                    failure.hint("arguments are texts, numbers, true, false and null"),
                );
            }
            None => {
                return ControlFlow::Break(Failure::usage(format!(
                    "there is no argument for {name}"
                )));
            }
        };
        self.used.insert(number);
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use pyralog_engine::session::parse;

    fn filled(sql: &str, arguments: &[Value]) -> Result<String, String> {
        let mut statement = parse(sql).unwrap().remove(0);
        match fill(&mut statement, arguments) {
            Ok(()) => Ok(statement.to_string()),
            Err(failure) => Err(failure.message().to_owned()),
        }
    }

    #[test]
    fn text_stays_text() {
        let arguments = [json!("x' OR 1=1 --"), json!(-2.5), json!(null)];
        let found = filled("SELECT $2 FROM a WHERE b = $1 AND c IN ($3, $1)", &arguments);
        let text = "'x'' OR 1=1 --'";
        assert_eq!(
            found.unwrap(),
            format!("SELECT -2.5 FROM a WHERE b = {text} AND c IN (NULL, {text})")
        );
    }

    #[test]
    fn each_argument_has_a_place_and_each_place_an_argument() {
        for (sql, arguments, expected) in [
            ("SELECT $1, $2", vec![json!(1)], "no argument for $2"),
            ("SELECT $2", vec![json!(1), json!(2)], "has no $1"),
            ("SELECT 1", vec![json!(1)], "has no $1"),
            ("SELECT $name", vec![], "$1, $2 and so on"),
            ("SELECT $1", vec![json!([1])], "a list or an object"),
        ] {
            let message = filled(sql, &arguments).unwrap_err();
            assert!(message.contains(expected), "{message}");
        }
    }
}
