//! Adds the source text of a column to the nodes between a scan and the expression that needs it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Column, ExprSchema as _, RecursionUnnestOption, Result, plan_err};
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::functions_aggregate::expr_fn::min;
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{
    Aggregate, ColumnUnnestList, Distinct, DistinctOn, Expr, LogicalPlan, LogicalPlanBuilder,
    Projection, TableScan, Union, Unnest, Window, cast, when,
};

use super::inputs::Inputs;
use super::json::beside_json;
use super::stored::{StoredCells, with_decimal_comma};
use crate::bridge::check_time_limit;
use crate::file::Spelling;
use crate::json::Selector;
use crate::origin::source;
use crate::rules::classes::{output_classes, output_value};
use crate::rules::lineage::{Origin, column_sources, sources};
use crate::rules::sets::is_set_operation;
use crate::rules::{columns, is_work_table, project, unnest, with_inputs};
use crate::table::RecordTable;

/// The prefix of the names of the added columns.
pub(super) const ADDED: &str = "$source";

/// The reason why an expression needs the source text.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    /// A text function gets every cell as it is written.
    Parsing,
    /// A cast or a concatenation gives a column of plain numbers the text of these numbers, as it does for any other source.
    Conversion,
    /// A string is compared with the result of such a conversion.
    Comparison,
    /// An ambiguous value is converted to JSON.
    Json,
}

/// The state for one plan.
pub(super) struct Trace {
    plan: LogicalPlan,
    stored: StoredCells,
    added_columns: usize,
    /// The column whose text each column that was added to a select list has. Without this, a chain of queries takes exponential time.
    selected: HashMap<String, (Column, Purpose)>,
    /// The names of the marked operands that have been replaced.
    pub(super) replaced: BTreeSet<String>,
    pub(super) warnings: Vec<String>,
}

/// The names and the spellings of the columns that a value may come from.
pub(super) type Cells = Vec<(String, Spelling)>;

/// A node with an additional column, and that column.
type Extended = Option<(LogicalPlan, Column)>;

impl Trace {
    pub(super) fn new(plan: &LogicalPlan, stored: &StoredCells) -> Self {
        Self {
            plan: plan.clone(),
            stored: stored.clone(),
            added_columns: added_columns(plan),
            selected: HashMap::new(),
            replaced: BTreeSet::new(),
            warnings: Vec::new(),
        }
    }

    /// Returns the columns of cells whose values an expression of a node may have.
    pub(super) fn cells(&self, value: &Expr, node: &LogicalPlan) -> Result<Cells> {
        Ok(self.with_spellings(&sources(&self.plan, (value, node))?))
    }

    /// Works like [`Self::cells`] for a column of a node.
    pub(super) fn column_cells(&self, node: &LogicalPlan, index: usize) -> Result<Cells> {
        Ok(self.with_spellings(&column_sources(&self.plan, node, index)?))
    }

    fn with_spellings(&self, columns: &[Origin]) -> Cells {
        let spelled = columns.iter().filter_map(|it| {
            let Selector::Field(name) = &it.path[0] else { return None };
            let stored =
                || self.stored.contains(it.name.table(), name).then(Spelling::with_decimal_commas);
            Some((name.clone(), it.spelling(name).or_else(stored)?))
        });
        spelled.collect()
    }

    fn new_name(&mut self) -> String {
        self.added_columns += 1;
        format!("{ADDED}{}", self.added_columns)
    }

    /// Adds the text of one of its columns to a node.
    pub(super) fn extend(
        &mut self,
        node: &LogicalPlan,
        index: usize,
        purpose: Purpose,
    ) -> Result<Extended> {
        check_time_limit()?;
        match node {
            _ if purpose == Purpose::Json && !output_classes(node, index).is_ambiguous() => {
                Ok(None)
            }
            LogicalPlan::TableScan(it) if purpose == Purpose::Json => self.scan_json(it, index),
            LogicalPlan::TableScan(it) if !is_work_table(it) => self.scan(it, index, purpose),
            LogicalPlan::Union(it) => self.union(it, index, purpose),
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let groups = Aggregate::try_new(Arc::clone(input), columns(input), Vec::new())?;
                self.extend(&LogicalPlan::Aggregate(groups), index, purpose)
            }
            LogicalPlan::Join(_)
                if purpose == Purpose::Json
                    && let rows = unnest::rewrite(node.clone())?
                    && !matches!(rows, LogicalPlan::Join(_)) =>
            {
                self.extend(&rows, index, purpose)
            }
            LogicalPlan::Join(it) if !is_set_operation(it) => self.pass(node, index, purpose),
            LogicalPlan::Unnest(it) if !is_unnested(it, index) => self.pass(node, index, purpose),
            LogicalPlan::Unnest(it) if purpose == Purpose::Json => self.unnest(it, index),
            LogicalPlan::Projection(_)
            | LogicalPlan::Aggregate(_)
            | LogicalPlan::Distinct(Distinct::On(_))
            | LogicalPlan::Filter(_)
            | LogicalPlan::Sort(_)
            | LogicalPlan::Limit(_)
            | LogicalPlan::Subquery(_)
            | LogicalPlan::SubqueryAlias(_)
            | LogicalPlan::Window(_) => self.pass(node, index, purpose),
            _ => check_untraced(&self.column_cells(node, index)?, purpose).map(|()| None),
        }
    }

    /// Extends a node whose column is an expression of its inputs.
    fn pass(&mut self, node: &LogicalPlan, index: usize, purpose: Purpose) -> Result<Extended> {
        let column = Column::from(node.schema().qualified_field(index));
        let (wanted, names) = ((column.clone(), purpose), node.schema().field_names());
        if let LogicalPlan::Projection(_) = node
            && let Some(name) = names.iter().find(|it| self.selected.get(*it) == Some(&wanted))
        {
            return with_column(node.clone(), name);
        }
        let key = match node {
            LogicalPlan::Aggregate(it) => {
                grouping_set_to_exprlist(&it.group_expr)?.get(index).copied()
            }
            LogicalPlan::Distinct(Distinct::On(it)) => it.select_expr.get(index),
            _ => None,
        };
        let value = key.cloned().or_else(|| source(&column, node)).unwrap_or_default();
        let mut inputs = Inputs::of(node, self);
        let text = inputs.text(&value, purpose)?.filter(|it| *it != value);
        let Some(text) = text else { return Ok(None) };
        let plans = inputs.plans;
        let (input, name) = (Arc::new(plans[0].clone()), self.new_name());
        let with = |all: &[Expr], text: Expr| [all, &[text.alias(&name)]].concat();
        let extended = match (node, text) {
            (LogicalPlan::Projection(it), text) => {
                self.selected.insert(name.clone(), wanted);
                LogicalPlan::Projection(Projection::try_new(with(&it.expr, text), input)?)
            }
            (LogicalPlan::Distinct(Distinct::On(it)), text) => {
                let (keys, order) = (it.on_expr.clone(), it.sort_expr.clone());
                let first = DistinctOn::try_new(keys, with(&it.select_expr, text), order, input)?;
                LogicalPlan::Distinct(Distinct::On(first))
            }
            (LogicalPlan::Aggregate(it), text) => {
                // A group shows one of the spellings of its key, and a subtotal shows none.
                let calls = with(&it.aggr_expr, if key.is_some() { min(text) } else { text });
                let groups = Aggregate::try_new(input, it.group_expr.clone(), calls)?;
                if !matches!(it.group_expr[..], [Expr::GroupingSet(_)]) {
                    return with_column(LogicalPlan::Aggregate(groups), &name);
                }
                let text = Expr::Column(Column::from_name(&name));
                let text = when(Expr::Column(column).is_not_null(), text).end()?;
                return self.append(LogicalPlan::Aggregate(groups), columns(node), text);
            }
            (_, Expr::Column(passed)) => {
                return with_column(with_inputs(node.clone(), plans)?, &passed.name);
            }
            (LogicalPlan::Window(it), text) => {
                LogicalPlan::Window(Window::try_new(with(&it.window_expr, text), input)?)
            }
            _ => return Ok(None),
        };
        with_column(extended, &name)
    }

    /// Selects some columns of a node, and a text.
    fn append(
        &mut self,
        node: LogicalPlan,
        mut columns: Vec<Expr>,
        text: Expr,
    ) -> Result<Extended> {
        let name = self.new_name();
        columns.push(text.alias(&name));
        with_column(project(node, columns)?, &name)
    }

    fn union(&mut self, union: &Union, index: usize, purpose: Purpose) -> Result<Extended> {
        let (name, mut is_found, mut branches) = (self.new_name(), false, Vec::new());
        let cells = self.column_cells(&LogicalPlan::Union(union.clone()), index)?;
        let mut data_type = DataType::Utf8View;
        for branch in &union.inputs {
            let mut values = columns(branch);
            let extended = self.extend(branch, index, purpose)?;
            is_found |= extended.is_some() || purpose == Purpose::Json;
            let (value, own) = (values[index].clone(), branch.schema().field(index).data_type());
            let (branch, text) = match (extended, purpose) {
                (Some((branch, text)), _) => {
                    if own.is_nested() {
                        data_type = branch.schema().field_from_column(&text)?.data_type().clone();
                    }
                    (branch, Expr::Column(text))
                }
                (None, Purpose::Json) if own.is_nested() => return Ok(None),
                (None, Purpose::Json) => {
                    ((**branch).clone(), beside_json(value, own, &output_value(branch, index)))
                }
                (None, _) => ((**branch).clone(), text_beside(&cells, value, own)),
            };
            let is_appended =
                columns(&branch) == [&values[..], std::slice::from_ref(&text)].concat();
            let branch = match branch {
                // A further projection for each column would make planning take cubic time.
                LogicalPlan::Projection(Projection { mut expr, input, .. }) if is_appended => {
                    let text = expr.pop().unwrap_or_default().unalias();
                    expr.push(text.alias(&name));
                    project(Arc::unwrap_or_clone(input), expr)?
                }
                other => {
                    values.push(text.alias(&name));
                    project(other, values)?
                }
            };
            branches.push(Arc::new(branch));
        }
        if !is_found {
            return Ok(None);
        }
        let added = Schema::new(vec![Field::new(&name, data_type, true)]).try_into()?;
        let schema = Arc::new(union.schema.join(&added)?);
        with_column(LogicalPlan::Union(Union { inputs: branches, schema }), &name)
    }

    /// Unnests the replacement of a list along with that list.
    fn unnest(&mut self, unnest: &Unnest, index: usize) -> Result<Extended> {
        let is_output = |it: &Column| it.name == *unnest.schema.field(index).name();
        let list = unnest.list_type_columns.iter().find(|it| is_output(&it.1.output_column));
        let Some((list, ColumnUnnestList { depth, .. })) = list else { return Ok(None) };
        let Some((input, input_column)) = self.extend(&unnest.input, *list, Purpose::Json)? else {
            return Ok(None);
        };
        let (name, mut lists) = (self.new_name(), unnest.exec_columns.clone());
        lists.push(input_column.clone());
        let output_column = Column::from_name(&name);
        let added = RecursionUnnestOption { input_column, output_column, depth: *depth };
        let options = unnest.options.clone().with_recursions(added);
        with_column(LogicalPlan::Unnest(Unnest::try_new(Arc::new(input), lists, options)?), &name)
    }

    fn scan(&mut self, scan: &TableScan, index: usize, purpose: Purpose) -> Result<Extended> {
        let field = scan.projected_schema.field(index);
        if self.stored.contains(scan.table_name.table(), field.name())
            && purpose != Purpose::Comparison
        {
            let name = field.name();
            self.warnings.push(format!(
                "`{name}` holds the values of its cells, so `1.002,50` has the text `1002,5`; store {name}::TEXT to keep the cells"
            ));
            let rows = LogicalPlan::TableScan(scan.clone());
            let columns = columns(&rows);
            let text = with_decimal_comma(columns[index].clone());
            return self.append(rows, columns, text);
        }
        let Some(table) = record_table(scan) else { return Ok(None) };
        let Some(spelling) = table.spelling(field.name()) else { return Ok(None) };
        let is_plain = !spelling.is_converted && !spelling.is_doubtful;
        let own = field.data_type();
        if is_plain && own.is_string()
            || purpose == Purpose::Comparison && (!is_plain || own.is_integer())
        {
            return Ok(None);
        }
        if is_plain && purpose == Purpose::Conversion {
            self.warnings.extend(spelling.trailing_zero.map(|cell| {
                let name = field.name();
                format!(
                    "`{name}` has {cell:?}, which loses its trailing zeros as the text of a number; a text function such as trim({name}) keeps them"
                )
            }));
            return Ok(None);
        }
        let (table, hidden) = table.with_cell_text(field.name());
        let rows = scan_of(scan, table)?;
        let columns = columns(&LogicalPlan::TableScan(scan.clone()));
        let mut text = Expr::Column(Column::new(Some(scan.table_name.clone()), hidden));
        if spelling.is_beside_json {
            text = coalesce(vec![text, cast(columns[index].clone(), DataType::Utf8View)]);
        }
        self.append(rows, columns, text)
    }

    fn scan_json(&mut self, scan: &TableScan, index: usize) -> Result<Extended> {
        let (column, name) = (scan.projected_schema.field(index).name(), self.new_name());
        let table = record_table(scan).and_then(|it| it.with_json_types(column, &name));
        table.map_or(Ok(None), |table| with_column(scan_of(scan, table)?, &name))
    }
}

/// Returns the highest number of a column that an earlier trace has added to a plan.
fn added_columns(plan: &LogicalPlan) -> usize {
    let mut highest = 0;
    let visited = plan.apply_with_subqueries(|node| {
        let names = node.schema().fields().iter().filter_map(|it| it.name().strip_prefix(ADDED));
        highest = names.filter_map(|it| it.parse().ok()).fold(highest, usize::max);
        Ok(TreeNodeRecursion::Continue)
    });
    debug_assert!(visited.is_ok());
    highest
}

fn is_unnested(unnest: &Unnest, index: usize) -> bool {
    let input = unnest.dependency_indices[index];
    unnest.struct_type_columns.contains(&input)
        || unnest.list_type_columns.iter().any(|it| it.0 == input)
}

fn record_table(scan: &TableScan) -> Option<RecordTable> {
    source_as_provider(&scan.source).ok()?.downcast_ref().cloned()
}

fn scan_of(scan: &TableScan, table: RecordTable) -> Result<LogicalPlan> {
    let table = provider_as_source(Arc::new(table));
    LogicalPlanBuilder::scan(scan.table_name.clone(), table, None)?.build()
}

/// Returns the text of a value that is an alternative to cells. A number gets their decimal mark, so that it can be parsed like them.
pub(super) fn text_beside(cells: &Cells, value: Expr, own: &DataType) -> Expr {
    if own.is_numeric() && cells.iter().any(|it| it.1.has_decimal_commas()) {
        return with_decimal_comma(value);
    }
    cast(value, DataType::Utf8View)
}

/// Fails if a value may be a converted cell, although its text cannot be passed.
pub(super) fn check_untraced(cells: &Cells, purpose: Purpose) -> Result<()> {
    let converted = cells.iter().find(|it| it.1.is_converted);
    match converted.filter(|_| matches!(purpose, Purpose::Parsing | Purpose::Conversion)) {
        None => Ok(()),
        Some((name, _)) => plan_err!(
            "`{name}` is used as text, but only the values of its cells reach that expression\ncast the column to TEXT in the query that reads the file, or cast the value to its own type first"
        ),
    }
}

fn with_column(node: LogicalPlan, name: &str) -> Result<Extended> {
    let column = node.schema().qualified_field_with_unqualified_name(name)?.into();
    Ok(Some((node, column)))
}
