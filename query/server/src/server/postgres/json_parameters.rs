//! Casts the parameters that have a JSON type. They are bound as text, which `to_json` or a comparison would take for a string.

use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    ArrayElemTypeDef, BinaryOperator, DataType, Expr, Statement as Sql, VisitorMut,
};
use pyralog_engine::builds_json;
use pyralog_engine::statement::visit;
use pyralog_engine::walk::visit_expressions;

use super::statement::cast;
use crate::arguments::placeholder_index;
use crate::output::postgres::oid::{self, array_of};

/// Adds the casts to a statement whose parameters have these types.
pub(super) fn cast_json_parameters(statement: &mut Statement, types: &[u32]) {
    let Statement::Statement(sql) = &*statement else { return };
    if !types.iter().any(|it| is_json(*it) || is_json_array(*it)) {
        return;
    }
    let has = |test: fn(&Expr) -> bool| {
        let find =
            |it: &Expr| if test(it) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
        visit_expressions(sql, find).is_break()
    };
    // A parameter that shares a result with a struct or a list is also inferred as `json`, but it may be any text.
    let json = has(
        |it| matches!(it, Expr::Function(it) if builds_json(&it.name.to_string().to_lowercase())),
    );
    // A change needs no cast to store a parameter, and is quicker without one.
    let jsonb = json
        || !matches!(**sql, Sql::Insert(_) | Sql::Update(_))
        || has(|it| matches!(it, Expr::BinaryOp { op: BinaryOperator::Arrow, .. }));
    visit(statement, &mut Casts { types, json, jsonb });
}

fn is_json(own: u32) -> bool {
    matches!(own, oid::JSON | oid::JSONB)
}

fn is_json_array(own: u32) -> bool {
    [oid::JSON, oid::JSONB].map(array_of).contains(&Some(own))
}

struct Casts<'a> {
    types: &'a [u32],
    /// Whether every `json` parameter is cast, and not only those that are compared.
    json: bool,
    /// The same for `jsonb`.
    jsonb: bool,
}

impl Casts<'_> {
    fn type_of(&self, expr: &Expr) -> Option<u32> {
        self.types.get(placeholder_index(expr)?).copied()
    }
}

impl VisitorMut for Casts<'_> {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        let compared: Vec<&mut Expr> = match expr {
            Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right }
            | Expr::IsDistinctFrom(left, right)
            | Expr::IsNotDistinctFrom(left, right) => vec![left, right],
            Expr::Between { expr, low, high, .. } => vec![expr, low, high],
            Expr::InList { expr, list, .. } => list.iter_mut().chain([&mut **expr]).collect(),
            _ => Vec::new(),
        };
        for operand in compared.into_iter().filter(|it| self.type_of(it).is_some_and(is_json)) {
            cast(operand, DataType::JSONB);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            // Such an array is expanded into its elements, which get the type of the other operand.
            Expr::AnyOp { left, right, .. } | Expr::AllOp { left, right, .. } => {
                let array = if let Expr::Cast { expr, .. } = &**right { expr } else { &*right };
                if self.type_of(array).is_some_and(is_json_array) {
                    *right = array.clone();
                    cast(left, DataType::JSONB);
                }
            }
            Expr::Cast {
                expr: inner, data_type: to @ (DataType::JSON | DataType::JSONB), ..
            } if matches!(&**inner, Expr::Cast { data_type, .. } if data_type == to) => {
                *expr = (**inner).clone();
            }
            _ => {}
        }
        let Some(own) = self.type_of(expr) else { return ControlFlow::Continue(()) };
        let kinds =
            [(self.json, oid::JSON, DataType::JSON), (self.jsonb, oid::JSONB, DataType::JSONB)];
        for (_, scalar, to) in kinds.into_iter().filter(|it| it.0) {
            if own == scalar {
                cast(expr, to);
            } else if Some(own) == array_of(scalar) {
                cast(expr, DataType::Array(ArrayElemTypeDef::SquareBracket(to.into(), None)));
            }
        }
        ControlFlow::Continue(())
    }
}
