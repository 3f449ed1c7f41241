//! The options with which a statement reads text files, and the warnings that it gets.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    DataType, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, VisitorMut,
};

use crate::bridge::SharedCell;
use crate::limits::WARNINGS_MAX;
use crate::statement::visit;

/// The warnings that a session has not reported yet.
pub type Warnings = SharedCell<BTreeSet<String>>;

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
    pub(super) warnings: Warnings,
    /// The name and the columns of the delimited file that was opened first.
    pub(super) first_header: SharedCell<Option<(String, BTreeSet<String>)>>,
}

/// The part of delimited text that a pass needs. Converting cells to JSON costs more than splitting them.
#[derive(Clone, Debug, Default)]
pub(super) enum Needs {
    #[default]
    Everything,
    /// The types of all rows.
    TypesOfRows,
    /// Only the rows that give a column a new type.
    Types,
    /// Only the columns with these names.
    Columns(Arc<BTreeSet<String>>),
}

impl ReadOptions {
    pub(super) fn new(statement: &Statement, warnings: Warnings) -> Self {
        let mut columns = TextColumns::default();
        visit(&mut statement.clone(), &mut columns);
        Self {
            needs: Needs::Everything,
            text_columns: Arc::new(columns.0),
            warnings,
            ..Self::default()
        }
    }

    /// Warns if a file and the first one each have a column that the other lacks. Their first rows may then be data.
    pub(super) fn compare_header(&self, file: &str, columns: &BTreeSet<String>) {
        self.first_header.change(|first| {
            let (other, known) = first.get_or_insert_with(|| (file.to_owned(), columns.clone()));
            if !known.is_subset(columns) && !columns.is_subset(known) {
                let [a, b] = [other.as_str().min(file), other.as_str().max(file)];
                self.warn([format!(
                    "{a} and {b} have different headers; columns are matched by name, and a first row without numbers is a header"
                )]);
            }
        });
    }

    /// Adds warnings, up to their limit.
    pub(super) fn warn(&self, texts: impl IntoIterator<Item = String>) {
        self.warnings.change(|all| {
            all.extend(texts.into_iter().take(WARNINGS_MAX.saturating_sub(all.len())));
        });
    }
}

#[derive(Default)]
struct TextColumns(BTreeSet<String>);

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
        self.0.extend(operand.and_then(column_name));
        ControlFlow::Continue(())
    }
}
