//! Rewrites the JSON syntax that the engine lacks or reads differently.

use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    ArrayElemTypeDef, BinaryOperator as Op, DataType, DuplicateTreatment, Expr, Function,
    FunctionArguments, Ident, Query, Select, SelectItem, SetExpr, Value, Values, VisitorMut,
};
use pyralog_engine::statement::{arguments_mut, call, visit};
use pyralog_engine::walk::walk_mut;
use pyralog_engine::{builds_json, row_elements};

use super::functions;
use crate::dialect::{binary, last_name, literal, take};

/// An operator that marks its left operand as a name that may stand for a whole row. Only the planner knows, unless
/// the right operand is true.
pub(crate) const ROW: &str = "$row";
/// An operator that marks its left operand as an expression that is `json` if one of its results is.
pub(super) const KEEP_TYPE: &str = "$keep_type";

/// Returns whether a statement has a cast, an operator or a function that needs [`super::extend`].
pub(crate) fn uses_json(statement: &mut Statement) -> bool {
    struct Search(bool);
    impl VisitorMut for Search {
        type Break = ();

        fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            self.0 |= match expr {
                Expr::Cast { data_type, .. } => {
                    matches!(
                        element_type(data_type).unwrap_or(data_type),
                        DataType::JSON | DataType::JSONB
                    )
                }
                Expr::Function(function) => {
                    let name = last_name(&function.name);
                    functions::exists(&name)
                        || matches!(&*name, "json_agg" | "jsonb_agg" | "file_reference")
                }
                Expr::BinaryOp { op: Op::Custom(name), .. } => name == KEEP_TYPE,
                Expr::BinaryOp { op, .. } => matches!(
                    op,
                    Op::HashArrow
                        | Op::HashLongArrow
                        | Op::HashMinus
                        | Op::Question
                        | Op::QuestionAnd
                        | Op::QuestionPipe
                ),
                _ => false,
            };
            ControlFlow::Continue(())
        }
    }
    let mut search = Search(false);
    visit(statement, &mut search);
    search.0
}

pub(crate) fn adapt(statement: &mut Statement) {
    let mut adapter = Adapter::default();
    visit(statement, &mut adapter);
    if adapter.converts_rows {
        visit(statement, &mut NameFields);
    }
}

/// Returns an expression in the form that [`adapt`] gives it.
pub(crate) fn adapted(expr: &Expr) -> Expr {
    let mut expr = expr.clone();
    let flow = walk_mut(&mut expr, &mut Adapter::default());
    debug_assert!(flow.is_continue());
    expr
}

#[derive(Default)]
struct Adapter {
    /// Whether a function that [`builds_json`] has been visited.
    converts_rows: bool,
}

impl VisitorMut for Adapter {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        crate::array_literal::adapt(expr);
        if is_chained(expr) {
            regroup(expr);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        // The column would be named after the calls that replace this one.
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr @ Expr::Function(_)) = item
                && let name = expr.to_string()
                && name.to_lowercase().starts_with("json_agg(")
            {
                *item = SelectItem::ExprWithAlias {
                    expr: take(expr),
                    alias: Ident::with_quote('"', name),
                };
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::Values(values) = &mut *query.body {
            align_values(values);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        self.converts_rows |=
            matches!(expr, Expr::Function(it) if builds_json(&last_name(&it.name)));
        match expr {
            Expr::Cast {
                expr: operand,
                data_type: data_type @ (DataType::JSON | DataType::JSONB),
                ..
            } => {
                *expr = call(
                    if *data_type == DataType::JSON { "$json" } else { "$jsonb" },
                    vec![take(operand)],
                );
            }
            Expr::Cast { expr: operand, data_type, .. }
                if let Some(to @ (DataType::JSON | DataType::JSONB)) = element_type(data_type) =>
            {
                let name = if *to == DataType::JSON { "$json_array" } else { "$jsonb_array" };
                *expr = call(name, vec![take(operand)]);
            }
            Expr::Case { .. } => mark(expr, KEEP_TYPE),
            Expr::Function(function) => match &*last_name(&function.name) {
                "coalesce" | "ifnull" | "nvl" | "nullif" | "lag" | "lead" | "first_value"
                | "last_value" | "nth_value" => {
                    mark(expr, KEEP_TYPE);
                }
                "json_agg" => *expr = aggregate(function),
                "jsonb_agg" => *expr = call("$jsonb", vec![aggregate(function)]),
                name if functions::exists(name) => {
                    if builds_json(name) {
                        arguments_mut(function).for_each(mark_row);
                    }
                    function.name = Ident::new(name).into();
                }
                _ => {}
            },
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

fn element_type(array: &DataType) -> Option<&DataType> {
    let DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) = array else { return None };
    Some(element)
}

/// Casts the literals and parameters in a column of `json`, because the planner requires the same tag in each row.
fn align_values(values: &mut Values) {
    let is_json = |it: &Expr| matches!(it, Expr::Function(it) if functions::returns_json(&last_name(&it.name)));
    for index in 0..values.rows.first().map_or(0, |row| row.len()) {
        if values.rows.iter().any(|row| row.get(index).is_some_and(is_json)) {
            let column = values.rows.iter_mut().filter_map(|row| row.get_mut(index));
            for value in column.filter(|it| matches!(it, Expr::Value(_))) {
                *value = call("$json", vec![take(value)]);
            }
        }
    }
}

/// Names the fields of the rows that can reach a JSON function through a subquery, a choice or an array.
struct NameFields;

impl VisitorMut for NameFields {
    type Break = ();

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item {
                name_fields(expr);
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::Array(array) => array.elem.iter_mut().for_each(name_fields),
            Expr::Function(function) => arguments_mut(function).for_each(name_fields),
            Expr::Case { conditions, else_result, .. } => {
                let results = conditions.iter_mut().map(|it| &mut it.result);
                results.chain(else_result.as_deref_mut()).for_each(name_fields);
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

fn name_fields(expr: &mut Expr) {
    match expr {
        Expr::Nested(inner) => name_fields(inner),
        _ => replace_row(expr, "named_struct", name_fields),
    }
}

/// Replaces a row with a call whose arguments are the name and the value of each field.
fn replace_row(expr: &mut Expr, function: &str, convert: fn(&mut Expr)) {
    let Some(values) = row_elements(expr).filter(|it| !it.is_empty()) else { return };
    let name = |number| Expr::value(Value::SingleQuotedString(format!("f{number}")));
    let members = values.into_iter().zip(1..).flat_map(|(mut value, number)| {
        convert(&mut value);
        [name(number), value]
    });
    *expr = call(function, members.collect());
}

fn mark(expr: &mut Expr, operator: &str) {
    *expr = binary(take(expr), Op::Custom(operator.to_owned()), Expr::value(Value::Null));
}

fn mark_row(expr: &mut Expr) {
    if matches!(expr, Expr::Identifier(_)) {
        mark(expr, ROW);
    } else if let Expr::Nested(inner) = expr {
        mark_row(inner);
    } else {
        replace_row(expr, "$json_row", mark_row);
    }
}

/// Expresses `json_agg` with `array_agg`, which supports `ORDER BY`, `FILTER` and windows.
fn aggregate(function: &mut Function) -> Expr {
    for argument in arguments_mut(function) {
        mark_row(argument);
        *argument = call("to_json", vec![take(argument)]);
    }
    let mut mode = "all";
    if let FunctionArguments::List(list) = &mut function.args
        && list.duplicate_treatment.take() == Some(DuplicateTreatment::Distinct)
    {
        mode = if list.clauses.is_empty() { "sorted" } else { "distinct" };
    }
    function.name = Ident::new("array_agg").into();
    call(
        "$json_agg",
        vec![
            Expr::Function(function.clone()),
            Expr::value(Value::SingleQuotedString(mode.to_owned())),
        ],
    )
}

/// Returns whether an expression is part of a chain that the engine's parser may have grouped differently from `PostgreSQL`.
/// `'a' || doc ->> 'b'` keeps the engine's grouping, because it is an error in that of `PostgreSQL`.
fn is_chained(expr: &Expr) -> bool {
    fn starts_with_literal(expr: &Expr) -> bool {
        match expr {
            Expr::BinaryOp { left, .. } => starts_with_literal(left),
            other => literal(other).is_some(),
        }
    }
    match expr {
        Expr::BinaryOp { op: Op::LongArrow | Op::HashLongArrow, .. } => starts_with_literal(expr),
        Expr::BinaryOp { op, .. } => matches!(
            op,
            Op::Plus | Op::Minus | Op::StringConcat | Op::Arrow | Op::HashArrow | Op::HashMinus
        ),
        _ => false,
    }
}

/// Groups a chain as `PostgreSQL` does: `+` and `-` first, and then the other operators from left to right.
fn regroup(expr: &mut Expr) {
    fn flatten(expr: Expr, before: Op, terms: &mut Vec<(Op, Expr)>) {
        let is_chained = is_chained(&expr);
        match (expr, terms.last_mut()) {
            (Expr::BinaryOp { left, op, right }, _) if is_chained => {
                flatten(*left, before, terms);
                flatten(*right, op, terms);
            }
            (operand, Some((_, sum))) if matches!(before, Op::Plus | Op::Minus) => {
                *sum = binary(take(sum), before, operand);
            }
            (operand, _) => terms.push((before, operand)),
        }
    }
    let mut terms = Vec::new();
    flatten(take(expr), Op::StringConcat, &mut terms);
    let (_, first) = terms.remove(0);
    *expr = terms.into_iter().fold(first, |left, (op, right)| binary(left, op, right));
}
