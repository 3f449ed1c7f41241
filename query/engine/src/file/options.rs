//! The options with which a statement reads text files, and the warnings that it gets.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::DECIMAL_DEFAULT_SCALE;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    DataType, ExactNumberInfo, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, VisitorMut,
};

use crate::bridge::SharedCell;
use crate::statement::visit;

/// The warnings that a session has not reported yet.
pub(crate) type Warnings = SharedCell<BTreeSet<String>>;

/// The functions with which statements parse the text of a cell themselves.
const TEXT_FUNCTIONS: [&str; 8] = [
    "replace",
    "regexp_replace",
    "translate",
    "split_part",
    "lower",
    "upper",
    "to_date",
    "to_timestamp",
];

/// The options of one pass over text files.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadOptions {
    pub(super) needs: Needs,
    /// The lower-case names of the columns that the statement uses as text. Their notation is not converted.
    pub(super) text_columns: Arc<BTreeSet<String>>,
    /// The lower-case names of the columns that the statement casts to a decimal or to text, with the places that it needs.
    pub(super) exact_columns: Arc<BTreeMap<String, u64>>,
    pub(super) warnings: Warnings,
}

/// The part of delimited text that a pass needs. Converting cells to JSON costs more than splitting them.
#[derive(Clone, Debug, Default)]
pub(super) enum Needs {
    #[default]
    Everything,
    /// Only the rows that give a column a new type.
    Types,
    /// Only the columns with these names.
    Columns(Arc<BTreeSet<String>>),
}

impl ReadOptions {
    pub(super) fn new(statement: &Statement, warnings: Warnings) -> Self {
        let mut columns = TextColumns::default();
        visit(&mut statement.clone(), &mut columns);
        let (text_columns, exact_columns) = (Arc::new(columns.texts), Arc::new(columns.exact));
        Self { needs: Needs::Everything, text_columns, exact_columns, warnings }
    }
}

#[derive(Default)]
struct TextColumns {
    texts: BTreeSet<String>,
    exact: BTreeMap<String, u64>,
}

/// Returns the decimal places of a number that a cast to this type keeps, if the type is exact.
fn places(data_type: &DataType) -> Option<u64> {
    match data_type {
        DataType::Decimal(digits) | DataType::Numeric(digits) => Some(match digits {
            ExactNumberInfo::PrecisionAndScale(_, scale) => u64::try_from(*scale).unwrap_or(0),
            ExactNumberInfo::Precision(_) => 0,
            ExactNumberInfo::None => DECIMAL_DEFAULT_SCALE.unsigned_abs().into(),
        }),
        DataType::Text | DataType::Varchar(_) => Some(u64::MAX),
        _ => None,
    }
}

fn column_name(mut operand: &Expr) -> Option<String> {
    while let Expr::Trim { expr, .. } | Expr::Nested(expr) = operand {
        operand = expr;
    }
    let name = match operand {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(names) => names.last(),
        _ => None,
    };
    name.map(|name| name.value.to_lowercase())
}

impl VisitorMut for TextColumns {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Cast { expr, data_type, .. } = expr
            && let Some((name, places)) = column_name(expr).zip(places(data_type))
        {
            let known = self.exact.entry(name).or_default();
            *known = places.max(*known);
        }
        let operand = match &*expr {
            Expr::Cast { expr, data_type: DataType::Text | DataType::Varchar(_), .. } => {
                Some(&**expr)
            }
            Expr::Like { expr, .. } | Expr::ILike { expr, .. } => Some(&**expr),
            Expr::Function(call)
                if TEXT_FUNCTIONS.contains(&&*call.name.to_string().to_lowercase()) =>
            {
                match &call.args {
                    FunctionArguments::List(list) => match list.args.first() {
                        Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))) => Some(expr),
                        _ => None,
                    },
                    _ => None,
                }
            }
            _ => None,
        };
        self.texts.extend(operand.and_then(column_name));
        ControlFlow::Continue(())
    }
}
