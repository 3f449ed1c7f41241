//! Makes a string such as `'12,00'` or `'3.10'` match the cells that are written like it.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, StringViewArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, Operator, cast, lit, when};

use super::inputs::Inputs;
use super::trace::{Purpose, Trace};
use crate::file::Spelling;
use crate::function::conversion;
use crate::mixed::TextClass;
use crate::rules::classes::Scope;
use crate::rules::{compared_operands, project_rows, rewrite_expressions};

/// Gives a comparison the text of a cell instead of that of its number, wherever that text matches a constant string.
pub(super) fn match_cells(mut expr: Expr, inputs: &mut Inputs<'_>) -> Result<Expr> {
    let is_pattern = matches!(expr, Expr::Like(_));
    let compared = match &mut expr {
        Expr::Like(it) => vec![&mut *it.expr, &mut it.pattern],
        other => operands(other),
    };
    let (mut values, strings): (Vec<_>, Vec<_>) =
        compared.into_iter().partition(|it| it.any_column_refs());
    let [value] = &mut values[..] else { return Ok(expr) };
    let is_string = |it: &Expr| it.get_type(&inputs.schema()).is_ok_and(|it| it.is_string());
    let strings = strings.into_iter().filter(|it| may_be_spelled(it) && is_string(it));
    let strings: Vec<_> = strings.map(|it| it.clone()).collect();
    if !strings.is_empty()
        && is_string(value)
        && let Some(text) = inputs.text(value, Purpose::Comparison)?
    {
        let is_match = match &strings[..] {
            [pattern] if is_pattern => text.clone().like(pattern.clone()),
            _ => text.clone().in_list(strings, false),
        };
        let text = cast(text, value.get_type(&inputs.schema())?);
        **value = when(is_match, text).otherwise(value.clone())?;
    }
    Ok(expr)
}

/// Returns whether a string, or a pattern, may have a number that is not written as a double is.
fn may_be_spelled(string: &Expr) -> bool {
    match string {
        Expr::Cast(it) => may_be_spelled(&it.expr),
        Expr::Literal(value, _) => value.try_as_str().flatten().is_some_and(|text| {
            let number = text.trim_matches('%');
            number.parse::<f64>().is_ok_and(|it| format!("{it:?}") != number)
                && (number == text || number.contains('.') && number.ends_with('0'))
        }),
        other => matches!(other, Expr::Placeholder(_)),
    }
}

/// Reads the strings that are compared with formatted numbers, or that are their defaults, in the notation of these numbers.
pub(super) fn read_strings(plan: LogicalPlan, trace: &Trace) -> Result<LogicalPlan> {
    let read = plan.transform_up_with_subqueries(|node| {
        let context = (trace, &node.clone());
        let mut node = rewrite_expressions(node, |mut expr| {
            if let Expr::InSubquery(it) = &mut expr {
                let mut rows = Expr::ScalarSubquery(it.subquery.clone());
                if let Some(spelling) = read_operands(vec![&mut it.expr, &mut rows], context)?
                    && !matches!(rows, Expr::ScalarSubquery(_))
                {
                    let column = it.subquery.subquery.schema().qualified_field(0).into();
                    project_rows(&mut it.subquery, read(Expr::Column(column), spelling))?;
                }
            }
            if let Expr::ScalarFunction(it) = &mut expr
                && matches!(it.name(), "coalesce" | "greatest" | "least" | "nvl")
                && let [first, rest @ ..] = &mut it.args[..]
            {
                let literals = rest.iter_mut().filter(|it| it.as_literal().is_some());
                read_operands(literals.chain([first]).collect(), context)?;
            }
            if read_operands(operands(&mut expr), context)?.is_some() {
                read_bounds(&mut expr);
            }
            Ok(expr)
        })?;
        if let LogicalPlan::Join(join) = &mut node {
            for (left, right) in &mut join.on {
                read_operands(vec![left, right], context)?;
            }
        }
        Ok(Transformed::yes(node))
    });
    Ok(read?.data)
}

/// Makes the literals of `<`, `>` or `BETWEEN` numbers if they all are, because a mixed column is compared with text as text.
fn read_bounds(comparison: &mut Expr) {
    use Operator::{Gt, GtEq, Lt, LtEq};
    if matches!(comparison, Expr::Between(_))
        || matches!(comparison, Expr::BinaryExpr(it) if matches!(it.op, Gt | GtEq | Lt | LtEq))
    {
        let number = |it: &Expr| it.as_literal()?.try_as_str()??.parse::<f64>().ok();
        let mut bounds = compared_operands(comparison);
        bounds.retain(|it| it.as_literal().is_some());
        if let Some(numbers) = bounds.iter().map(|it| number(it)).collect::<Option<Vec<_>>>() {
            bounds.into_iter().zip(numbers).for_each(|(bound, number)| *bound = lit(number));
        }
    }
}

/// Returns the values that an expression compares with each other.
fn operands(expr: &mut Expr) -> Vec<&mut Expr> {
    let is_nullif = matches!(expr, Expr::ScalarFunction(it) if it.name() == "nullif");
    match expr {
        Expr::Case(it) => {
            let Some(value) = &mut it.expr else { return Vec::new() };
            it.when_then_expr.iter_mut().map(|it| &mut *it.0).chain([&mut **value]).collect()
        }
        Expr::ScalarFunction(it) => it.args.iter_mut().filter(|_| is_nullif).collect(),
        other => compared_operands(other),
    }
}

/// Reads the plain text among operands, if one of them has converted cells. Returns their spelling.
fn read_operands(
    operands: Vec<&mut Expr>,
    (trace, node): (&Trace, &LogicalPlan),
) -> Result<Option<Spelling>> {
    let mut found = Vec::new();
    for operand in &operands {
        found.extend(trace.cells(operand, node)?);
    }
    let Some((_, spelling)) = found.into_iter().find(|it| it.1.is_converted) else {
        return Ok(None);
    };
    let scope = Scope::new(node.inputs());
    for operand in operands {
        if operand.get_type(&scope.schema).is_ok_and(|it| it.is_string())
            && scope.classes(operand).own() == TextClass::Plain
        {
            *operand = read(std::mem::take(operand), spelling.clone());
        }
    }
    Ok(Some(spelling))
}

fn read(text: Expr, spelling: Spelling) -> Expr {
    if let Some(literal) = text.as_literal() {
        return literal.try_as_str().flatten().and_then(|it| spelling.number(it)).map_or(text, lit);
    }
    let name = format!("number_in_{}", spelling.notation_name());
    let convert = conversion(&name, [DataType::Utf8View, DataType::Utf8View], move |texts| {
        let read = |it: &str| spelling.number(it).unwrap_or_else(|| it.to_owned());
        Ok(Arc::new(
            texts.as_string_view().iter().map(|it| it.map(read)).collect::<StringViewArray>(),
        ))
    });
    convert.call(vec![cast(text, DataType::Utf8View)])
}
