//! The options with which a statement reads text files, and the warnings that it gets.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Select, SelectItem,
    VisitorMut,
};

use super::spelling::Spelling;
use crate::bridge::SharedCell;
use crate::json::Kind;
use crate::limits::WARNINGS_MAX;
use crate::schema::RecordSchema;
use crate::statement::visit;

/// The warnings that a session has not reported yet.
pub type Warnings = SharedCell<BTreeSet<String>>;

/// The functions with which statements parse the text of a number themselves.
const PARSERS: [&str; 4] = ["replace", "regexp_replace", "translate", "split_part"];

/// The other functions that get the original text of a cell.
const TEXT_FUNCTIONS: [&str; 4] = ["lower", "upper", "to_date", "to_timestamp"];

/// The options of one pass over text files.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadOptions {
    pub(super) needs: Needs,
    /// The lower-case names of the columns that the statement uses as text. Their notation is not converted.
    pub(super) text_columns: Arc<BTreeSet<String>>,
    /// Whether the statement has a function that takes text apart, such as `replace`.
    pub(super) parses_text: bool,
    /// The spellings of the columns of delimited text, by name.
    pub(super) spellings: SharedCell<BTreeMap<String, Spelling>>,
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
            parses_text: columns.parses_text,
            text_columns: Arc::new(columns.names()),
            warnings,
            ..Self::default()
        }
    }

    /// Records which columns are mixed. Returns whether this changes how cells are read, and therefore the schema.
    pub(super) fn note_mixed_columns(&self, schema: &RecordSchema) -> bool {
        let mut is_changed = false;
        self.spellings.change(|all| {
            for (name, kind) in schema.fields.types(&|_| true).named {
                if let (Kind::Mixed | Kind::Ambiguous, Some(spelling)) = (kind, all.get_mut(&name))
                {
                    let kept = spelling.keeps_booleans();
                    spelling.is_mixed = true;
                    is_changed |= spelling.keeps_booleans() != kept;
                }
            }
        });
        is_changed
    }

    pub(super) fn spelling(&self, column: &str) -> Spelling {
        self.spellings.read(|all| all.get(column).cloned().unwrap_or_default())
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

/// Finds the columns that a statement uses as text. All names are in lower case.
#[derive(Default)]
struct TextColumns {
    /// The operands of casts, patterns and [`TEXT_FUNCTIONS`].
    direct: BTreeSet<String>,
    /// The columns and aliases that reach one of the [`PARSERS`].
    parsed: Vec<String>,
    /// The columns that each alias may have the values of.
    aliases: BTreeMap<String, Vec<String>>,
    parses_text: bool,
}

impl TextColumns {
    fn names(mut self) -> BTreeSet<String> {
        while let Some(name) = self.parsed.pop() {
            self.parsed.extend(self.aliases.remove(&name).into_iter().flatten());
            self.direct.insert(name);
        }
        self.direct
    }
}

fn column_name(operand: &Expr) -> Option<String> {
    match operand {
        Expr::Trim { expr, .. } | Expr::Nested(expr) => column_name(expr),
        Expr::Identifier(name) => Some(name.value.to_lowercase()),
        Expr::CompoundIdentifier(names) => Some(names.last()?.value.to_lowercase()),
        _ => None,
    }
}

/// Works like [`column_name`], but also looks through the functions that replace placeholders and nulls.
fn source_name(operand: &Expr) -> Option<String> {
    match operand {
        Expr::Trim { expr, .. } | Expr::Nested(expr) => source_name(expr),
        Expr::Function(call) => source_name(first_argument(call, &["nullif", "coalesce"])?),
        other => column_name(other),
    }
}

/// Returns the first argument of a call, if it is a call of one of these functions.
fn first_argument<'c>(call: &'c Function, functions: &[&str]) -> Option<&'c Expr> {
    let FunctionArguments::List(list) = &call.args else { return None };
    let FunctionArg::Unnamed(FunctionArgExpr::Expr(first)) = list.args.first()? else {
        return None;
    };
    functions.contains(&&*call.name.to_string().to_lowercase()).then_some(first)
}

impl VisitorMut for TextColumns {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { expr, alias } = item {
                self.aliases
                    .entry(alias.value.to_lowercase())
                    .or_default()
                    .extend(source_name(expr));
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let operand = match &*expr {
            Expr::Cast { expr, data_type: DataType::Text | DataType::Varchar(_), .. }
            | Expr::Like { expr, .. }
            | Expr::ILike { expr, .. } => Some(&**expr),
            Expr::Function(call) => {
                if let Some(text) = first_argument(call, &PARSERS) {
                    self.parses_text = true;
                    self.parsed.extend(source_name(text));
                }
                first_argument(call, &TEXT_FUNCTIONS)
            }
            _ => None,
        };
        self.direct.extend(operand.and_then(column_name));
        ControlFlow::Continue(())
    }
}
