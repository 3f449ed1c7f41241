//! Helps the planner infer the types of parameters, which it does only for the operands of operators.
//!
//! Some types follow from the syntax. For others, a copy of the statement gets a comparison, and is planned but never run.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments,
    LimitClause, Query, Select, SetExpr, TableFactor, UnaryOperator, Value, VisitorMut,
};
use pyralog_engine::ExpandRowComparisons;
use pyralog_engine::statement::{arguments, call, case_when, dotted, visit};
use pyralog_engine::walk::visit_expressions;

use super::statement::{cast_uuid_operands, stated_type};
use crate::arguments::placeholder_index;
use crate::output::postgres::oid::{self, array_of, type_named};

/// Functions, the positions of their numeric arguments, and the type of those.
const NUMERIC_ARGUMENTS: [(&[&str], &[usize], u32); 5] = [
    (&["chr", "ntile"], &[0], oid::INT4),
    (
        &["lag", "lead", "left", "lpad", "nth_value", "repeat", "right", "round", "rpad", "trunc"],
        &[1],
        oid::INT4,
    ),
    (&["split_part"], &[2], oid::INT4),
    (&["abs", "exp", "ln", "percentile_cont", "sqrt"], &[0], oid::FLOAT8),
    (&["pow", "power"], &[0, 1], oid::FLOAT8),
];

/// The functions whose arguments all have one type.
const CHOICES: [&str; 6] = ["coalesce", "greatest", "ifnull", "least", "nullif", "nvl"];

/// The parameter types that follow from the syntax of a statement.
#[derive(Default)]
pub(super) struct TypeHints {
    pub(super) types: Vec<u32>,
    /// The parameters of `ANY` and `ALL`. The planner infers the type of their elements.
    arrays: BTreeSet<usize>,
    /// The parameters that may have fractions although the planner finds an integer, as in `n IN (0.5, $1)` or `sum(n) * $1`.
    fractions: BTreeSet<usize>,
    /// The parameters that share a result with other values, as in `coalesce(n, $1)`.
    results: BTreeSet<usize>,
    /// The types of the numbers that parameters are combined with, for the values of an `INSERT`, which are not planned.
    literals: BTreeMap<usize, u32>,
    /// Whether a parameter shares a result with an expression that has another, and may get its type once that has one.
    pub(super) has_dependents: bool,
    /// Whether parameters are compared with those values. Not all types have an equality.
    adds_comparisons: bool,
}

impl TypeHints {
    /// Finds the hints for parameters of these types, and rewrites the statement for the planner.
    pub(super) fn find(statement: &mut Statement, types: Vec<u32>, adds_comparisons: bool) -> Self {
        let mut hints = Self { types, adds_comparisons, ..Self::default() };
        visit(statement, &mut ExpandRowComparisons::ByValue);
        visit(statement, &mut hints);
        hints
    }

    /// Adds the types that the planner has inferred. Returns the parameters that are only compared with mixed values.
    pub(super) fn complete(&mut self, inferred: impl Iterator<Item = u32>) -> Vec<usize> {
        let mut mixed_operands = Vec::new();
        let all = self.types.iter_mut().zip(inferred).enumerate();
        for (index, (known, oid)) in all.filter(|it| *it.1.0 == oid::UNSPECIFIED) {
            *known = match oid {
                oid::UNKNOWN => {
                    mixed_operands.extend((!self.results.contains(&index)).then_some(index));
                    oid::TEXT
                }
                oid::INT2 | oid::INT4 | oid::INT8 if self.fractions.contains(&index) => {
                    oid::NUMERIC
                }
                oid::UNSPECIFIED => self.literals.get(&index).copied().unwrap_or(oid),
                _ => oid,
            };
            if self.arrays.contains(&index) {
                *known = array_of(*known).or(array_of(oid::TEXT)).unwrap_or(oid);
            }
        }
        mixed_operands
    }

    /// Returns the index of a parameter that has no type yet.
    fn untyped(&self, expr: &Expr) -> Option<usize> {
        placeholder_index(expr).filter(|it| self.types.get(*it) == Some(&oid::UNSPECIFIED))
    }

    fn hint(&mut self, expr: &Expr, oid: u32) {
        if let Some(index) = self.untyped(expr) {
            self.types[index] = oid;
        }
    }

    fn hint_arguments(&mut self, function: &str, arguments: &[&mut Expr]) {
        for (_, positions, oid) in NUMERIC_ARGUMENTS.iter().filter(|it| it.0.contains(&function)) {
            positions.iter().filter_map(|it| arguments.get(*it)).for_each(|it| self.hint(it, *oid));
        }
    }

    /// Hints the bounds and the step of `generate_series`, which are integers unless one of them is a time or an interval.
    fn hint_series(&mut self, arguments: &[&mut Expr]) {
        let time_type = |argument: &&mut Expr| {
            let stated = match &**argument {
                Expr::Interval(_) => oid::INTERVAL,
                Expr::TypedString(it) => type_named(&it.data_type.to_string())?,
                Expr::Function(it) if dotted(&it.name).eq_ignore_ascii_case("now") => {
                    oid::TIMESTAMPTZ
                }
                other => stated_type(other, &self.types)?,
            };
            match stated {
                oid::TIMESTAMP => Some(oid::TIMESTAMP),
                oid::TIMESTAMPTZ | oid::DATE | oid::INTERVAL => Some(oid::TIMESTAMPTZ),
                _ => None,
            }
        };
        let time = arguments.iter().find_map(time_type);
        let types = time.map_or([oid::INT8; 3], |it| [it, it, oid::INTERVAL]);
        arguments.iter().zip(types).for_each(|(argument, oid)| self.hint(argument, oid));
    }

    fn hint_operand(&mut self, operand: &Expr, op: &BinaryOperator, other: &Expr) {
        use BinaryOperator::{Divide, Minus, Modulo, Multiply, Plus};
        let Some(index) = self.untyped(operand) else { return };
        match other {
            Expr::Value(it)
                if matches!(it.value, Value::Number(..))
                    && matches!(op, Plus | Minus | Multiply | Divide | Modulo) =>
            {
                let is_integer = is_parameter_or_integer(other);
                self.literals.insert(index, if is_integer { oid::INT8 } else { oid::NUMERIC });
            }
            _ if matches!(op, Multiply | Divide | Modulo) && has_fraction(other) => {
                self.literals.insert(index, oid::NUMERIC);
            }
            Expr::Interval(_) if matches!(op, Multiply | Divide) => self.hint(operand, oid::FLOAT8),
            Expr::Cast { data_type: DataType::Timestamp(..), .. } if *op == Plus => {
                self.hint(operand, oid::INTERVAL);
            }
            Expr::Function(it) if *op == Plus && dotted(&it.name).eq_ignore_ascii_case("now") => {
                self.hint(operand, oid::INTERVAL);
            }
            Expr::Extract { .. } => self.fractions.extend([index]),
            Expr::Function(it) if dotted(&it.name).eq_ignore_ascii_case("sum") => {
                self.fractions.insert(index);
            }
            _ => {}
        }
    }

    /// Like [`Self::compare`], for the values of one result.
    fn share(&mut self, values: Vec<&mut Expr>) {
        let indexes: Vec<_> = values.iter().filter_map(|it| self.untyped(it)).collect();
        self.results.extend(indexes);
        self.compare(values);
    }

    /// Replaces the untyped parameters among values of one type with `CASE WHEN others IN ($1, $2) THEN others END` and nulls.
    fn compare(&mut self, values: Vec<&mut Expr>) {
        let (parameters, others): (Vec<_>, Vec<_>) =
            values.into_iter().partition(|it| self.untyped(it).is_some());
        if parameters.is_empty() || !self.adds_comparisons {
            return;
        }
        // Copies with parameters would be rewritten too, and the statement would grow exponentially.
        let find = |it: &Expr| self.untyped(it).map_or(Continue(()), Break);
        let (others, dependent): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|it| visit_expressions(&**it, find).is_continue());
        if !dependent.is_empty() {
            self.has_dependents = true;
            return;
        }
        let result = match &others.into_iter().map(|it| it.clone()).collect::<Vec<_>>()[..] {
            [] => return,
            [only] => Expr::Nested(Box::new(only.clone())),
            all => call("coalesce", all.to_vec()),
        };
        let mut parameters = parameters.into_iter();
        let Some(first) = parameters.next() else { return };
        let list = parameters.map(|it| std::mem::replace(it, Expr::value(Value::Null)));
        let list = list.chain([first.clone()]).collect();
        let condition = Expr::InList { expr: Box::new(result.clone()), list, negated: false };
        *first = case_when(condition, result, None);
    }
}

impl VisitorMut for TypeHints {
    type Break = ();

    // The planner infers these types only outside subqueries.
    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let Some(LimitClause::LimitOffset { limit, offset, .. }) = &query.limit_clause {
            limit
                .iter()
                .chain(offset.iter().map(|it| &it.value))
                .for_each(|it| self.hint(it, oid::INT8));
        }
        Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        select.selection.iter().for_each(|it| self.hint(it, oid::BOOL));
        Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, args: Some(call), .. } = table
            && name.to_string().eq_ignore_ascii_case("generate_series")
        {
            self.hint_series(&unnamed(&mut call.args));
        }
        Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Derived { subquery, .. } = table
            && let SetExpr::Values(values) = &mut *subquery.body
        {
            for index in 0..values.rows.first().map_or(0, |it| it.len()) {
                self.share(
                    values.rows.iter_mut().filter_map(|it| it.content.get_mut(index)).collect(),
                );
            }
        }
        Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        cast_uuid_operands(expr);
        match expr {
            Expr::Cast { expr, data_type, .. } => {
                self.hint(expr, type_named(&data_type.to_string()).unwrap_or(oid::UNSPECIFIED));
            }
            Expr::AtTimeZone { timestamp, time_zone } => {
                self.hint(timestamp, oid::TIMESTAMPTZ);
                self.hint(time_zone, oid::TEXT);
            }
            Expr::UnaryOp { op: UnaryOperator::Not, expr } => self.hint(expr, oid::BOOL),
            Expr::Floor { expr, .. } | Expr::Ceil { expr, .. } => self.hint(expr, oid::FLOAT8),
            Expr::BinaryOp { left, op, right } => {
                self.hint_operand(left, op, right);
                self.hint_operand(right, op, left);
            }
            // `substring(text FROM $1)` takes a pattern.
            Expr::Substring { substring_from, substring_for, special, .. }
                if *special || substring_for.is_some() =>
            {
                substring_from
                    .iter()
                    .chain(&*substring_for)
                    .for_each(|it| self.hint(it, oid::INT4));
            }
            Expr::AnyOp { left, compare_op, right, .. }
            | Expr::AllOp { left, compare_op, right } => {
                if let Some(index) = self.untyped(right) {
                    self.arrays.insert(index);
                    let (left, op, right) = (left.clone(), compare_op.clone(), right.clone());
                    *expr = Expr::BinaryOp { left, op, right };
                }
            }
            // The parser of catalog queries has replaced `= ANY` with this function.
            Expr::Function(function)
                if function.name.to_string() == "array_contains"
                    && let Some(&[array, value]) = arguments(function).as_deref()
                    && let Some(index) = self.untyped(array) =>
            {
                self.arrays.insert(index);
                let [left, right] = [value, array].map(|it| Box::new(it.clone()));
                *expr = Expr::BinaryOp { left, op: BinaryOperator::Eq, right };
            }
            Expr::InList { list, .. } if !list.iter().all(is_parameter_or_integer) => {
                self.fractions.extend(list.iter().filter_map(placeholder_index));
            }
            _ => {}
        }
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) => {
                let name = dotted(name).to_lowercase();
                let mut arguments = unnamed(&mut list.args);
                self.hint_arguments(&name, &arguments);
                match (&*name, &arguments[..]) {
                    ("lag" | "lead", [_, _, _]) => {
                        arguments.remove(1);
                        self.share(arguments);
                    }
                    ("generate_series", all) => self.hint_series(all),
                    ("round" | "trunc", [value]) => self.hint(value, oid::FLOAT8),
                    ("round" | "trunc", [value, _]) => self.hint(value, oid::NUMERIC),
                    (name, _) if CHOICES.contains(&name) => self.share(arguments),
                    _ => {}
                }
            }
            Expr::Array(array) => self.share(array.elem.iter_mut().collect()),
            Expr::Case { operand, conditions, else_result, .. } => {
                let (tests, results): (Vec<_>, Vec<_>) =
                    conditions.iter_mut().map(|it| (&mut it.condition, &mut it.result)).unzip();
                match operand {
                    Some(value) => self.compare(tests.into_iter().chain([&mut **value]).collect()),
                    None => tests.into_iter().for_each(|it| self.hint(it, oid::BOOL)),
                }
                self.share(results.into_iter().chain(else_result.as_deref_mut()).collect());
            }
            Expr::Between { expr, low, .. } if self.untyped(expr).is_some() => {
                self.compare(vec![expr, low]);
            }
            Expr::InList { expr, list, .. } if self.untyped(expr).is_some() => {
                self.compare(list.iter_mut().take(1).chain([&mut **expr]).collect());
            }
            _ => {}
        }
        Continue(())
    }
}

fn unnamed(arguments: &mut [FunctionArg]) -> Vec<&mut Expr> {
    let values = arguments.iter_mut().filter_map(|it| match it {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
        _ => None,
    });
    values.collect()
}

/// Returns whether arithmetic has a literal with a fraction.
fn has_fraction(expr: &Expr) -> bool {
    let mut operands = vec![expr];
    while let Some(operand) = operands.pop() {
        match operand {
            Expr::Nested(inner) => operands.push(inner),
            Expr::BinaryOp { left, right, .. } => operands.extend([&**left, right]),
            Expr::Value(it) if matches!(&it.value, Value::Number(text, _) if text.contains('.')) => {
                return true;
            }
            _ => {}
        }
    }
    false
}

fn is_parameter_or_integer(expr: &Expr) -> bool {
    placeholder_index(expr).is_some()
        || matches!(expr, Expr::Value(it) if it.to_string().parse::<i64>().is_ok())
}
