//! Traces a value back through a plan to the parts of logs and text files that it may consist of.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::catalog::TableProvider;
use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, Result, TableReference};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{Distinct, Expr, ExprSchemable as _, LogicalPlan, TableScan};

use super::classes::PASS_THROUGH;
use super::{IMPLICIT, input_schema, is_work_table};
use crate::file::Spelling;
use crate::json::{IrregularPart, Selector};
use crate::materialized::ViewResult;
use crate::origin::{call, source};
use crate::table::RecordTable;

/// A part of the records of a table.
#[derive(Clone)]
pub(super) struct Origin {
    pub(super) name: TableReference,
    provider: Arc<dyn TableProvider>,
    /// The column, and the way to the part within it.
    pub(super) path: Vec<Selector>,
    /// Whether the value has passed through a materialized view, whose types are already fixed.
    pub(super) is_in_view: bool,
}

impl Origin {
    pub(super) fn table(&self) -> &RecordTable {
        self.provider.downcast_ref().expect("only these tables are origins of parts")
    }

    /// Returns the irregular parts within this part, including itself.
    pub(super) fn irregular_parts(&self) -> impl Iterator<Item = &IrregularPart> {
        self.table().irregular_parts().iter().filter(|it| it.path.starts_with(&self.path))
    }

    /// Returns whether this part is a struct or a list that also stands for other values.
    pub(super) fn is_varying(&self) -> bool {
        self.table().varying_parts().any(|it| *it == self.path)
    }

    /// Returns the spelling of a column, if it has cells of delimited text.
    pub(super) fn spelling(&self, column: &str) -> Option<Spelling> {
        self.provider.downcast_ref::<RecordTable>()?.spelling(column)
    }

    /// Returns another part of the same table.
    pub(super) fn at(&self, path: &[Selector]) -> Self {
        Self { path: path.to_vec(), ..self.clone() }
    }
}

/// Returns whether a plan reads a table that has irregular parts.
pub(crate) fn reads_irregular_parts(plan: &LogicalPlan) -> Result<bool> {
    let found = plan.apply_with_subqueries(|node| {
        let LogicalPlan::TableScan(scan) = node else { return Ok(TreeNodeRecursion::Continue) };
        let Ok(provider) = source_as_provider(&scan.source) else {
            return Ok(TreeNodeRecursion::Continue);
        };
        let is_found = match provider.downcast_ref::<ViewResult>() {
            Some(view) => reads_irregular_parts(view.query())?,
            None => provider
                .downcast_ref::<RecordTable>()
                .is_some_and(|it| !it.irregular_parts().is_empty()),
        };
        Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    Ok(found? == TreeNodeRecursion::Stop)
}

/// Returns the origins of the part at `path` of a value. The value is an expression of `node`, which belongs to `plan`.
pub(super) fn origins(
    plan: &LogicalPlan,
    (value, node): (&Expr, &LogicalPlan),
    path: &[Selector],
) -> Result<Vec<Origin>> {
    let mut trace = Trace::new(plan, false);
    trace.value(value, node, path)?;
    Ok(trace.found)
}

/// Works like [`origins`] for a whole column of a query.
pub(super) fn column_origins(query: &LogicalPlan, index: usize) -> Result<Vec<Origin>> {
    let mut trace = Trace::new(query, false);
    trace.column(query, index, &[])?;
    Ok(trace.found)
}

/// Returns the columns of tables whose values an expression of any type may return or contain.
pub(super) fn sources(
    plan: &LogicalPlan,
    (value, node): (&Expr, &LogicalPlan),
) -> Result<Vec<Origin>> {
    let mut trace = Trace::new(plan, true);
    trace.value(value, node, &[])?;
    Ok(trace.found)
}

/// Works like [`sources`] for a column of a node.
pub(super) fn column_sources(
    plan: &LogicalPlan,
    node: &LogicalPlan,
    index: usize,
) -> Result<Vec<Origin>> {
    let mut trace = Trace::new(plan, true);
    trace.column(node, index, &[])?;
    Ok(trace.found)
}

/// Returns the operands whose values an expression may return or contain.
fn passed_operands<'e>(expr: &'e Expr, node: &LogicalPlan) -> Vec<&'e Expr> {
    match (expr, call(expr)) {
        (Expr::Alias(it), _) => vec![&it.expr],
        (Expr::Cast(it), _) if it.field.name() == IMPLICIT => vec![&it.expr],
        (Expr::GroupingSet(it), _) => it.distinct_expr(),
        (Expr::Case(it), _) => {
            it.when_then_expr.iter().map(|it| &*it.1).chain(it.else_expr.as_deref()).collect()
        }
        (_, ("", _)) => Vec::new(),
        (_, (name, arguments))
            if PASS_THROUGH
                .split(' ')
                .chain(["array_element", "get_field"])
                .any(|it| it == name)
                || expr.get_type(&input_schema(node)).is_ok_and(|it| it.is_nested()) =>
        {
            arguments.iter().collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the operands of an expression that are structs, lists or maps, with their types.
pub(super) fn nested_operands<'e>(
    expr: &'e Expr,
    schema: &DFSchema,
) -> Result<Vec<(&'e Expr, DataType)>> {
    let mut operands = Vec::new();
    expr.apply_children(|it| {
        operands.extend(it.get_type(schema).ok().filter(DataType::is_nested).map(|own| (it, own)));
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(operands)
}

struct Trace<'p> {
    plan: &'p LogicalPlan,
    /// The columns that have been traced, by the address of their node. Without this, a chain of queries takes exponential time.
    visited: BTreeSet<(usize, usize, Vec<Selector>)>,
    found: Vec<Origin>,
    /// Whether values of all types are traced, instead of only structs and lists.
    has_scalars: bool,
}

impl<'p> Trace<'p> {
    fn new(plan: &'p LogicalPlan, has_scalars: bool) -> Self {
        Self { plan, visited: BTreeSet::new(), found: Vec::new(), has_scalars }
    }

    fn value(&mut self, value: &Expr, node: &LogicalPlan, path: &[Selector]) -> Result<()> {
        match value {
            Expr::Column(column) => {
                node.inputs().into_iter().try_for_each(|input| self.named(input, column, path))
            }
            Expr::OuterReferenceColumn(_, column) => self.each_node(|trace, outer| {
                outer.inputs().into_iter().try_for_each(|input| trace.named(input, column, path))
            }),
            Expr::ScalarSubquery(it) => self.column(&it.subquery, 0, path),
            _ if self.has_scalars => passed_operands(value, node)
                .into_iter()
                .try_for_each(|it| self.value(it, node, path)),
            _ => {
                let schema = input_schema(node);
                let Ok(own) = value.get_type(&schema) else { return Ok(()) };
                for (operand, from) in nested_operands(value, &schema)? {
                    self.value(operand, node, &path_in_operand(value, (&own, &from), path))?;
                }
                Ok(())
            }
        }
    }

    fn named(&mut self, node: &LogicalPlan, column: &Column, path: &[Selector]) -> Result<()> {
        node.schema().maybe_index_of_column(column).map_or(Ok(()), |it| self.column(node, it, path))
    }

    fn column(&mut self, node: &LogicalPlan, index: usize, path: &[Selector]) -> Result<()> {
        let (column, own) = (node.schema().qualified_field(index), node.schema().field(index));
        if !(self.has_scalars || own.data_type().is_nested())
            || !self.visited.insert((std::ptr::from_ref(node).addr(), index, path.to_vec()))
        {
            return Ok(());
        }
        match node {
            LogicalPlan::TableScan(scan) => self.scan(scan, index, path),
            LogicalPlan::Union(_) | LogicalPlan::RecursiveQuery(_) => {
                node.inputs().into_iter().try_for_each(|input| self.column(input, index, path))
            }
            LogicalPlan::Subquery(it) => self.column(&it.subquery, index, path),
            LogicalPlan::Distinct(Distinct::On(it)) => {
                self.value(&it.select_expr[index], node, path)
            }
            LogicalPlan::Unnest(it) => {
                let index = it.dependency_indices[index];
                if it.struct_type_columns.contains(&index) {
                    let name = own.name().rsplit('.').next().unwrap_or_default();
                    let path = [&[Selector::Field(name.to_owned())], path].concat();
                    return self.column(&it.input, index, &path);
                }
                let from = it.input.schema().field(index).data_type();
                self.column(&it.input, index, &at_depth((own.data_type(), from), path))
            }
            _ => source(&column.into(), node).map_or(Ok(()), |it| self.value(&it, node, path)),
        }
    }

    fn scan(&mut self, scan: &TableScan, index: usize, path: &[Selector]) -> Result<()> {
        if is_work_table(scan) {
            return self.each_node(|trace, node| match node {
                LogicalPlan::RecursiveQuery(it) if it.name == scan.table_name.table() => {
                    trace.column(node, index, path)
                }
                _ => Ok(()),
            });
        }
        let Ok(provider) = source_as_provider(&scan.source) else { return Ok(()) };
        if let Some(view) = provider.downcast_ref::<ViewResult>() {
            let index = scan.projection.as_ref().map_or(index, |it| it[index]);
            let mut trace = Trace::new(view.query(), self.has_scalars);
            trace.column(view.query(), index, path)?;
            self.found.extend(trace.found.into_iter().map(|it| Origin { is_in_view: true, ..it }));
        } else if self.has_scalars || provider.is::<RecordTable>() {
            let column = Selector::Field(scan.projected_schema.field(index).name().clone());
            let path = [&[column], path].concat();
            self.found.push(Origin {
                name: scan.table_name.clone(),
                provider,
                path,
                is_in_view: false,
            });
        }
        Ok(())
    }

    /// Visits the whole plan, to find the source of a value that is not among the inputs of its node.
    fn each_node(
        &mut self,
        mut visit: impl FnMut(&mut Self, &LogicalPlan) -> Result<()>,
    ) -> Result<()> {
        let plan = self.plan;
        let visit = |node: &LogicalPlan| visit(self, node).map(|()| TreeNodeRecursion::Continue);
        plan.apply_with_subqueries(visit).map(drop)
    }
}

/// Returns where the part at `path` of an expression is in an operand, given the types of both.
fn path_in_operand(expr: &Expr, types: (&DataType, &DataType), path: &[Selector]) -> Vec<Selector> {
    let name = |it: &Expr| Some(Selector::Field(it.as_literal()?.try_as_str()??.to_owned()));
    match call(expr) {
        ("get_field", [_, names @ ..]) if matches!(types.1, DataType::Struct(_)) => {
            names.iter().filter_map(name).chain(path.iter().cloned()).collect()
        }
        ("named_struct" | "struct", _) => path.iter().skip(1).cloned().collect(),
        ("map_entries", _) => Vec::new(),
        // Such a function makes a new list of the items.
        (function, _)
            if path.is_empty() && function.starts_with("array_") && types.0 == types.1 =>
        {
            vec![Selector::Item]
        }
        _ => at_depth(types, path),
    }
}

/// Converts a path in a value to one in its source, which is in more or fewer lists.
fn at_depth((own, source): (&DataType, &DataType), path: &[Selector]) -> Vec<Selector> {
    match (item(own), item(source), path) {
        (Some(own), Some(source), _) => at_depth((own, source), path),
        (Some(own), None, [Selector::Item, rest @ ..]) => at_depth((own, source), rest),
        (None, Some(source), _) => [vec![Selector::Item], at_depth((own, source), path)].concat(),
        _ => path.to_vec(),
    }
}

/// Returns the type of the items of a list, or of the values of a map.
fn item(data_type: &DataType) -> Option<&DataType> {
    match data_type {
        DataType::List(item) => Some(item.data_type()),
        DataType::Map(entries, _) if let DataType::Struct(pair) = entries.data_type() => {
            Some(pair.last()?.data_type())
        }
        _ => None,
    }
}
