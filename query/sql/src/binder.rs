//! Turns a syntax tree into a fully typed logical plan.
//!
//! Every column that the binder creates has a name that no other column of the statement has, such as `status#3`, and every scan has
//! such a qualifier. The names that users write exist only in the [scopes](scope), so no later step can confuse two columns.

mod call;
mod choice;
mod column_name;
mod comparison;
mod conversion;
mod expression;
mod from;
mod grouping;
mod join;
mod literal;
mod names;
mod nodes;
mod query;
mod scope;
mod select;
mod set_operation;
mod special;
mod subquery;
#[cfg(test)]
mod tests;
mod typed;
mod window;
mod with;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::{Field, FieldRef, SchemaRef};
use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Column, ScalarValue};
use datafusion::logical_expr::expr::Sort;
use datafusion::logical_expr::{Expr, LogicalPlan, WindowFrame};
use pyralog_values::cast::Context;
use pyralog_values::{Datum, Declared, Environment, Error, Result, Type, foreign};

use crate::functions::from_datafusion;
use crate::limits::{REPEATED_NODES_MAX, STACK_BYTES_MIN};
use crate::{Catalog, ast};
use scope::{Clause, Item, Items, Level, Range, Rows, Scope};

pub use typed::Typed;
pub use with::VOLATILE_QUERY;

/// The name of the call with which the condition of an `ASOF JOIN` starts.
pub const ASOF_MARKER: &str = "$asof";

/// The placeholder for the time of the transaction, if the environment has none.
pub const NOW: &str = "$now";

/// The inputs of a statement.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The settings of the session.
    pub environment: Environment,
    /// `$1`, `$2` and so on. The statement may have more, whose types are then inferred.
    pub parameters: Vec<Parameter>,
}

/// A parameter of a statement.
#[derive(Clone, Debug, PartialEq)]
pub struct Parameter {
    /// The type. If it is unknown, a value acts like a string literal, and without a value the type is inferred.
    pub sql_type: Type,
    /// The value, in the representation of its type. Without one, the plan has a placeholder.
    pub value: Option<ScalarValue>,
}

/// A query whose names and types have been resolved.
#[derive(Clone, Debug)]
pub struct Bound {
    /// The plan. Its columns have opaque names.
    pub plan: LogicalPlan,
    /// The name and the type of each column. Names can repeat.
    pub columns: Vec<(String, Type)>,
}

/// The clauses of a call of an aggregate or window function.
#[derive(Clone, Debug, Default)]
pub struct Invocation {
    /// Whether the call has `DISTINCT`.
    pub is_distinct: bool,
    /// The values of `ORDER BY` among the arguments.
    pub order: Vec<(Typed, SortOptions)>,
    /// The values of `WITHIN GROUP`.
    pub within_group: Vec<(Typed, SortOptions)>,
    /// The condition of `FILTER`.
    pub filter: Option<Expr>,
    /// Whether the call has `IGNORE NULLS`.
    pub ignores_nulls: bool,
    /// The clause `OVER`.
    pub window: Option<Window>,
}

/// The window of a call.
#[derive(Clone, Debug)]
pub struct Window {
    /// The keys of `PARTITION BY`.
    pub partition: Vec<Expr>,
    /// The keys of `ORDER BY`.
    pub order: Vec<Sort>,
    /// The frame, whose offsets have the types that the keys need.
    pub frame: WindowFrame,
}

/// Binds one statement.
pub struct Binder<'a> {
    catalog: &'a dyn Catalog,
    environment: Environment,
    parameters: Vec<Parameter>,
    /// The values of `$1`, `$2` and so on within a function that is declared in SQL.
    arguments: Option<Vec<Typed>>,
    /// One entry for each enclosing `SELECT`, with the innermost last. There always is one.
    levels: Vec<Level>,
    /// The visible `WITH` queries, with the nearest last.
    definitions: Vec<with::Definition>,
    /// The views that have been bound, so that all their references have equal plans.
    views: HashMap<String, Rows>,
    view_depth: usize,
    /// The field of each column so far.
    fields: HashMap<Column, FieldRef>,
    /// The columns of tables with [masked values](crate::Table::has_masked_values). They are imported as a whole.
    masked: HashSet<Column>,
    /// The names that the statement uses on their own, and that may therefore stand for a whole row.
    bare_names: HashSet<String>,
    /// Each reference to an enclosing query so far, with the position of that query in `levels`.
    outer_references: Vec<(usize, Column)>,
    last_id: usize,
    repeated_nodes: usize,
    volatile_calls: usize,
}

impl<'a> Binder<'a> {
    /// Creates a binder.
    #[must_use]
    pub fn new(catalog: &'a dyn Catalog, options: Options) -> Self {
        Self {
            catalog,
            environment: options.environment,
            parameters: options.parameters,
            arguments: None,
            levels: vec![Level::new(Clause::Row)],
            definitions: Vec::new(),
            views: HashMap::new(),
            view_depth: 0,
            fields: HashMap::new(),
            masked: HashSet::new(),
            bare_names: HashSet::new(),
            outer_references: Vec::new(),
            last_id: 0,
            repeated_nodes: 0,
            volatile_calls: 0,
        }
    }

    /// Returns the settings of the session.
    #[must_use]
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    /// Returns the type of each parameter, as far as the statement has determined it.
    #[must_use]
    pub fn parameter_types(&self) -> Vec<Type> {
        self.parameters.iter().map(|it| it.sql_type.clone()).collect()
    }

    /// Binds a query.
    ///
    /// # Errors
    /// Fails if the query is invalid or not supported.
    pub fn query(&mut self, query: &ast::Query) -> Result<Bound> {
        self.assigned_query(query, &[])
    }

    /// Binds a query whose first columns are assigned to columns of these types.
    ///
    /// # Errors
    /// Fails like [`Self::query`], or if a value cannot be assigned.
    pub fn assigned_query(
        &mut self,
        query: &ast::Query,
        targets: &[Option<Declared>],
    ) -> Result<Bound> {
        self.find_bare_names(query);
        let mut rows = self.rows(query, targets)?;
        for (position, item) in rows.items.iter_mut().enumerate() {
            item.value = match targets.get(position) {
                Some(Some(target)) => {
                    self.convert(item.value.take(), target, Context::Assignment)?
                }
                _ => self.shown(item.value.take())?,
            };
        }
        let Rows { plan, items } = self.materialize(rows)?;
        Ok(Bound {
            plan,
            columns: items.into_iter().map(|it| (it.name, it.value.sql_type)).collect(),
        })
    }

    /// Makes the columns of a row available to [`Self::expression`], as columns with these names and this qualifier.
    pub fn add_row(&mut self, alias: &str, columns: &[(String, Type)]) {
        let column = |(name, sql_type): &(String, Type)| {
            Item::new(
                name,
                Typed::new(
                    Column::new(Some(nodes::qualifier(alias)), name).into(),
                    sql_type.clone(),
                ),
            )
        };
        let range =
            Range { is_table: true, ..Range::new(alias, columns.iter().map(column).collect()) };
        self.level().scopes.push(Scope::of(range));
    }

    /// Returns the time of the transaction.
    pub fn now(&mut self) -> Typed {
        let value = self
            .environment
            .now_us
            .map(|it| ScalarValue::TimestampMicrosecond(Some(it), Some("UTC".into())));
        Typed::parameter(NOW, &Parameter { sql_type: Type::TimestampTz, value })
    }

    fn level(&mut self) -> &mut Level {
        self.levels.last_mut().expect("the first level is never removed")
    }

    /// Binds a part of the statement under the rules of a clause.
    fn within<T>(
        &mut self,
        clause: Clause,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let outer = std::mem::replace(&mut self.level().clause, clause);
        let result = bind(self);
        self.level().clause = outer;
        result
    }

    /// Binds a part of the statement whose outer query is the current one.
    fn nested<T>(
        &mut self,
        clause: Clause,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        self.levels.push(Level::new(clause));
        let result = bind(self);
        self.levels.pop();
        result
    }

    /// Returns a name that no other column or scan has.
    fn unique_name(&mut self, name: &str) -> String {
        self.last_id += 1;
        format!("{name}#{}", self.last_id)
    }

    /// Returns a column that the caller must add to a plan.
    fn new_column(
        &mut self,
        name: &str,
        data_type: datafusion::arrow::datatypes::DataType,
    ) -> Column {
        let column = Column::from_name(self.unique_name(name));
        self.fields.insert(column.clone(), Arc::new(Field::new(&column.name, data_type, true)));
        column
    }

    /// Adds a value to the expressions of a projection, and returns its column.
    fn output(&mut self, outputs: &mut Vec<Expr>, name: &str, value: Typed) -> Typed {
        let column = self.new_column(name, value.sql_type.arrow());
        outputs.push(value.expr.alias(&column.name));
        Typed::new(column.into(), value.sql_type)
    }

    /// Computes the values of rows, so that the plan has exactly one new column for each.
    fn materialize(&mut self, Rows { plan, mut items }: Rows) -> Result<Rows> {
        let mut outputs = Vec::with_capacity(items.len());
        for item in &mut items {
            let value = self.known(item.value.take())?;
            item.value = self.output(&mut outputs, &item.name, value);
        }
        Ok(Rows { plan: nodes::project(plan, outputs)?, items })
    }

    /// Returns a copy of an operand that a plan needs more than once.
    fn repeated(&mut self, value: &Typed) -> Result<Typed> {
        let count = |node: &Expr| {
            self.repeated_nodes += 1 + literal_weight(node);
            Ok(TreeNodeRecursion::Continue)
        };
        value.expr.apply(count).map_err(from_datafusion)?;
        self.check_repeated().map(|()| value.clone())
    }

    fn check_repeated(&self) -> Result<()> {
        if self.repeated_nodes > REPEATED_NODES_MAX {
            let hint = "coalesce, nullif, BETWEEN and WITH queries repeat their operands: nest fewer of them";
            return Err(Error::new("54001", "the statement is too complex").hint(hint));
        }
        Ok(())
    }
}

/// Returns the number of nodes that take as much memory as the value of a literal.
fn literal_weight(node: &Expr) -> usize {
    node.as_literal().map_or(0, |it| it.size() / size_of::<Expr>())
}

/// Runs one step of a recursion over the syntax tree.
fn recurse<T>(step: impl FnOnce() -> Result<T>) -> Result<T> {
    pyralog_values::check_interrupt()?;
    stacker::maybe_grow(STACK_BYTES_MIN, 8 * STACK_BYTES_MIN, step)
}

impl Parameter {
    /// Creates a parameter with a value.
    ///
    /// # Errors
    /// Fails if the type cannot hold the value.
    pub fn new(value: &Datum<'_>, sql_type: Type) -> Result<Self> {
        Ok(Self { value: Some(typed::scalar(value, &sql_type)?), sql_type })
    }
}

/// A string or a null has an unknown type. So has a value that no SQL type holds, which becomes its text.
impl From<ScalarValue> for Parameter {
    fn from(value: ScalarValue) -> Self {
        let sql_type = match foreign::type_of(&Field::new("", value.data_type(), true)) {
            Type::Text => Type::Unknown,
            other => other,
        };
        let imported = value.to_array().ok().and_then(|it| foreign::import(&it, &sql_type).ok());
        match imported.and_then(|it| ScalarValue::try_from_array(&it, 0).ok()) {
            Some(value) => Self { sql_type, value: Some(value) },
            None => Self {
                sql_type: Type::Unknown,
                value: Some(ScalarValue::Utf8View((!value.is_null()).then(|| value.to_string()))),
            },
        }
    }
}

impl Bound {
    /// Returns the schema of the result. The batches of the plan differ from it only in names and metadata.
    #[must_use]
    pub fn schema(&self, environment: &Environment) -> SchemaRef {
        Arc::new(environment.schema(self.columns.iter().map(|(name, it)| it.field(name)).collect()))
    }

    /// Returns the plan with the user's names and the fields of a table. A repeated name gets its position as a suffix.
    ///
    /// # Errors
    /// Fails if the plan is invalid.
    pub fn named_plan(&self) -> Result<LogicalPlan> {
        let mut taken: HashSet<String> = self.columns.iter().map(|it| it.0.clone()).collect();
        let mut seen = HashSet::new();
        let columns = nodes::columns(&self.plan).into_iter().zip(&self.columns).enumerate();
        let outputs = columns.map(|(position, (column, (name, sql_type)))| {
            let mut unique = name.clone();
            if !seen.insert(name) {
                unique = format!("{name}_{}", position + 1);
                while !taken.insert(unique.clone()) {
                    unique.push('_');
                }
            }
            column.alias_with_metadata(unique, Some(sql_type.field(name).metadata().into()))
        });
        nodes::project(self.plan.clone(), outputs.collect())
    }
}
