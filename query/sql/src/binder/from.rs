//! Binds the elements of `FROM`: tables, subqueries and functions.

use std::sync::Arc;

use datafusion::arrow::datatypes::Schema;
use datafusion::common::{Column, NullHandling};
use datafusion::datasource::provider_as_source;
use datafusion::functions_table::generate_series::{GenSeriesArgs, GenerateSeriesTable};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, lit};
use pyralog_values::cast::Context;
use pyralog_values::{Datum, Error, Result, Type};

use super::conversion::has_floats;
use super::names::idents;
use super::query::reject;
use super::scope::{Clause, Item, Range, Role, Rows, Scope};
use super::select::add_sets;
use super::{Binder, Typed, nodes, recurse};
use crate::ast::{self, FunctionArg, TableAlias, TableFactor};
use crate::functions::{Call, from_datafusion};
use crate::syntax::{dotted, name, place};
use crate::{Relation, Table, declared_type};

/// An element of `FROM`, or a join of several.
pub(super) struct Source {
    pub(super) input: Input,
    pub(super) scope: Scope,
}

pub(super) enum Input {
    Plan(LogicalPlan),
    /// The columns and the sets of a function. If they use the preceding elements, they are added to the plan of those.
    Function {
        values: Vec<Expr>,
        sets: Vec<(Expr, Column)>,
    },
}

impl Input {
    pub(super) fn into_plan(self) -> Result<LogicalPlan> {
        match self {
            Self::Plan(plan) => Ok(plan),
            Self::Function { values, sets } => {
                nodes::extend(add_sets(nodes::one_row(), sets, NullHandling::Drop)?, values)
            }
        }
    }
}

impl Binder<'_> {
    pub(super) fn source(&mut self, factor: &TableFactor) -> Result<Source> {
        let (rows, mut range, alias) = match factor {
            TableFactor::Table { name, alias, args: Some(call), with_ordinality, .. }
                if call.settings.is_none() =>
            {
                return self.function_source(
                    &[(name, &call.args)],
                    *with_ordinality,
                    alias.as_ref(),
                );
            }
            TableFactor::Function { name, args, with_ordinality, alias, .. } => {
                return self.function_source(&[(name, args)], *with_ordinality, alias.as_ref());
            }
            TableFactor::UNNEST {
                alias, array_exprs, with_offset: false, with_ordinality, ..
            } => {
                let name = ast::Ident::new("unnest").into();
                let arguments: Vec<_> = array_exprs
                    .iter()
                    .map(|it| vec![FunctionArg::Unnamed(it.clone().into())])
                    .collect();
                return self.function_source(
                    &arguments.iter().map(|it| (&name, it)).collect::<Vec<_>>(),
                    *with_ordinality,
                    alias.as_ref(),
                );
            }
            TableFactor::Table {
                name,
                alias,
                args: None,
                with_hints,
                version,
                with_ordinality,
                partitions,
                json_path,
                sample,
                index_hints,
            } => {
                let has_others = !with_hints.is_empty()
                    || version.is_some()
                    || !partitions.is_empty()
                    || json_path.is_some()
                    || !index_hints.is_empty();
                reject(&[
                    (sample.is_some(), "TABLESAMPLE"),
                    (has_others || *with_ordinality, "this clause after a table"),
                ])?;
                let (rows, range) = self.named_source(name)?;
                (rows, range, alias)
            }
            TableFactor::Derived { lateral, subquery, alias, sample: None } => {
                let was_hidden = std::mem::replace(&mut self.level().is_hidden, !lateral);
                let rows = self.rows(subquery, &[]);
                self.level().is_hidden = was_hidden;
                (self.materialize(rows?)?, Range::new("", super::Items::default()), alias)
            }
            TableFactor::NestedJoin { table_with_joins, alias } => {
                let source = recurse(|| self.joined(table_with_joins))?;
                if alias.is_none() {
                    return Ok(source);
                }
                let items = source.scope.items.visible().cloned().collect();
                (
                    Rows { plan: source.input.into_plan()?, items },
                    Range::new("", super::Items::default()),
                    alias,
                )
            }
            _ => return Err(Error::unsupported("this kind of table in FROM")),
        };
        let Rows { mut plan, mut items } = rows;
        if let Some(alias) = alias {
            self.rename(&mut items, alias)?;
            range.is_table &= range.name == name(&alias.name);
            range.name = name(&alias.name);
        }
        if self.bare_names.contains(&range.name.to_lowercase())
            && !items.iter().any(|it| it.name == range.name)
        {
            let mut added = Vec::new();
            range.presence =
                Some(self.output(&mut added, "is_present", Typed::boolean(lit(true))).expr);
            plan = nodes::extend(plan, added)?;
        }
        range.items = items.into_iter().collect();
        Ok(Source { input: Input::Plan(plan), scope: Scope::of(range) })
    }

    /// Applies the list of columns of an alias. A type in it casts the column.
    pub(super) fn rename(&mut self, items: &mut [Item], alias: &TableAlias) -> Result<()> {
        let mut visible = items.iter_mut().filter(|it| it.role != Role::Hidden);
        for column in &alias.columns {
            let item = visible.next().ok_or_else(|| {
                Error::new(
                    "42P10",
                    format!("`{}` has fewer columns than its alias names", alias.name.value),
                )
            })?;
            *item = Item::new(&name(&column.name), item.value.take());
            if let Some(data_type) = &column.data_type {
                item.value =
                    self.convert(item.value.take(), &declared_type(data_type)?, Context::Explicit)?;
            }
        }
        Ok(())
    }

    /// Returns the rows that a name stands for, and their range without its items.
    fn named_source(&mut self, written: &ast::ObjectName) -> Result<(Rows, Range)> {
        let parts = idents(written);
        let range = Range {
            is_table: true,
            ..Range::new(&parts.last().map_or_default(name), super::Items::default())
        };
        if let [only] = &parts[..]
            && let Some(rows) = self.defined_rows(only)?
        {
            return Ok((rows, Range { is_table: false, ..range }));
        }
        let place = parts.first().and_then(|it| place(it.span));
        let relation = self.catalog.relation(written).map_err(|it| it.at(place))?;
        let rows = match relation.ok_or_else(|| {
            Error::new("42P01", format!("there is no table `{}`", dotted(written))).at(place)
        })? {
            Relation::Table(table) => return self.scan(table),
            Relation::View { query, columns } => {
                let mut rows =
                    self.view_rows(format!("{written} at {:p}", Arc::as_ptr(&query)), &query)?;
                rows.items.iter_mut().zip(columns).for_each(|(item, name)| item.name = name);
                rows
            }
            Relation::Plan(bound) => {
                let item = |(name, it): (String, Type)| Item {
                    is_foreign: true,
                    ..Item::new(&name, Typed::new(Expr::default(), it))
                };
                self.reference(Rows {
                    plan: bound.plan,
                    items: bound.columns.into_iter().map(item).collect(),
                })?
            }
        };

        Ok((rows, range))
    }

    fn scan(&mut self, table: Table) -> Result<(Rows, Range)> {
        let qualifier = nodes::qualifier(&self.unique_name(&table.name));
        let mut range =
            Range { is_table: true, ..Range::new(&table.name, super::Items::default()) };
        let mut items = Vec::new();
        for field in table.source.schema().fields() {
            let (column, sql_type, label) = (
                Column::new(Some(qualifier.clone()), field.name()),
                Type::of_field(field),
                field.name(),
            );
            self.fields
                .insert(column.clone(), Arc::new(field.as_ref().clone().with_nullable(true)));
            // Logs, text files and tables hold canonical floats. Other programs may have written any bits.
            let is_ours = *field.data_type() == sql_type.arrow()
                && (!table.has_foreign_floats || !has_floats(&sql_type));
            let value = if table.has_masked_values && sql_type.arrow().is_nested() {
                self.masked.insert(column.clone());
                self.call_as(
                    "$import",
                    vec![Typed::new(column.into(), sql_type.clone())],
                    sql_type,
                )?
            } else if is_ours {
                Typed::new(column.into(), sql_type)
            } else {
                self.conform(column.into(), field.data_type(), sql_type)?
            };
            if table.document.as_ref() == Some(label) {
                range.document = Some(value.clone());
            }
            range.primary_key.extend(table.primary_key.contains(label).then(|| value.expr.clone()));
            let role = match () {
                () if table.hidden.contains(label) => Role::Hidden,
                () if table.redundant.as_ref() == Some(label) => Role::Redundant,
                () if table.built_in.contains(label) => Role::BuiltIn,
                () => Role::Ordinary,
            };
            items.push(Item {
                name: label.clone(),
                value,
                is_foreign: table.has_foreign_names,
                role,
            });
        }
        let plan = LogicalPlanBuilder::scan(qualifier, table.source, None)
            .and_then(LogicalPlanBuilder::build);
        Ok((Rows { plan: plan.map_err(from_datafusion)?, items }, range))
    }

    /// Binds calls whose results advance together. Their arguments can use the preceding elements of `FROM`.
    fn function_source(
        &mut self,
        calls: &[(&ast::ObjectName, &Vec<FunctionArg>)],
        has_ordinality: bool,
        alias: Option<&TableAlias>,
    ) -> Result<Source> {
        let function = |it: &ast::ObjectName| idents(it).last().map_or_default(name);
        let label = alias
            .map_or_else(|| calls.first().map_or_default(|it| function(it.0)), |it| name(&it.name));
        let (mut items, mut sets, mut values) = (Vec::new(), Vec::new(), Vec::new());
        for (written, arguments) in calls {
            let result =
                self.nested(Clause::Plain("the arguments of a function in FROM"), |binder| {
                    let (arguments, names) = binder.arguments_of(arguments)?;
                    let result = binder.within(Clause::Output, |binder| {
                        let value = binder.invoke(&function(written), arguments, &names, None)?;
                        if function(written) == "range" {
                            binder.call("unnest", vec![value])
                        } else {
                            Ok(value)
                        }
                    });
                    if !binder.level().aggregates.all.is_empty() {
                        return Err(Clause::Plain("FROM").forbids("42803", "aggregate functions"));
                    }
                    sets.append(&mut binder.level().sets.all);
                    result
                });
            let mut value = self.known(
                result.map_err(|it| it.at(idents(written).last().and_then(|it| place(it.span))))?,
            )?;
            if !matches!(value.expr, Expr::Column(_)) {
                value = self.output(&mut values, &label, value);
            }
            let item =
                Item::new(&if calls.len() == 1 { label.clone() } else { function(written) }, value);
            // The objects of a log stay whole if the alias names one column for them.
            let is_whole = function(written) == "unnest"
                && alias.is_some_and(|it| {
                    it.columns.len() == calls.len() + usize::from(has_ordinality)
                });
            match &item.value.sql_type {
                Type::Json | Type::Jsonb if function(written).contains("_to_record") => {
                    items.extend(self.declared_fields(&item.value, alias)?);
                }
                Type::Record(_) if !is_whole => {
                    items.extend(self.fields_of(&Item { is_foreign: true, ..item })?);
                }
                _ => items.push(item),
            }
        }
        let is_scalar = items.len() == 1 && items[0].name == label && !has_ordinality;
        if has_ordinality {
            items.push(Item::new("ordinality", self.ordinality(&mut sets, &mut values)?));
        }
        let series = match (&sets[..], &mut items[..]) {
            ([(array, _)], [item]) if values.is_empty() => self.series(array, &mut item.value)?,
            _ => None,
        };
        let input = series.map_or(Input::Function { values, sets }, Input::Plan);
        // The functions of JSON documents name their only column. As an extension, a series also has this name.
        if is_scalar && alias.is_none_or(|it| it.columns.is_empty()) {
            let own = function(calls[0].0);
            let role = if own.starts_with("json") && own.contains("_array_elements") {
                Role::Ordinary
            } else {
                Role::Hidden
            };
            if role == Role::Ordinary {
                "value".clone_into(&mut items[0].name);
            } else if label != "value" && ["generate_series", "range"].contains(&&*own) {
                items.push(Item { name: "value".to_owned(), role, ..items[0].clone() });
            }
        }
        alias.map_or(Ok(()), |it| self.rename(&mut items, it))?;
        Ok(Source {
            input,
            scope: Scope::of(Range {
                is_scalar,
                ..Range::new(&label, items.into_iter().collect())
            }),
        })
    }

    /// Returns the text of the members of a JSON object that an alias declares as columns. The alias then casts them.
    fn declared_fields(&mut self, object: &Typed, alias: Option<&TableAlias>) -> Result<Vec<Item>> {
        let columns = alias
            .map(|it| &it.columns)
            .filter(|all| !all.is_empty() && all.iter().all(|it| it.data_type.is_some()));
        let columns = columns.ok_or_else(|| {
            Error::new("42601", "this function needs an alias that declares its columns")
                .hint("write AS t (a int, b text)")
        })?;
        let field = |column: &ast::TableAliasColumnDef| {
            let is_json =
                matches!(column.data_type, Some(ast::DataType::JSON | ast::DataType::JSONB));
            let arguments = vec![object.clone(), Typed::text(name(&column.name), Type::Text)];
            let mut value = self.call("->>", arguments.clone())?;
            if is_json {
                let json = self.call("->", arguments)?;
                value = self.case(
                    Typed::boolean(value.expr.is_not_null()),
                    json,
                    Typed::null(Type::Unknown),
                )?;
            }
            Ok(Item::new("", value))
        };
        columns.iter().map(field).collect()
    }

    /// Returns the number of each row of some sets.
    fn ordinality(
        &mut self,
        sets: &mut Vec<(Expr, Column)>,
        values: &mut Vec<Expr>,
    ) -> Result<Typed> {
        if sets.is_empty() {
            return Ok(self.output(values, "ordinality", Typed::big_integer(1)));
        }
        if sets.iter().any(|it| it.0.is_volatile()) {
            return Err(Error::unsupported("WITH ORDINALITY for volatile arguments"));
        }
        let arrays = sets.iter().map(|it| Typed::new(it.0.clone(), Type::Unknown)).collect();
        let numbers = self.call_as("$ordinality", arrays, Type::BigInt.array())?;
        let column = self.new_column("ordinality", Type::BigInt.arrow());
        sets.push((numbers.expr, column.clone()));
        Ok(Typed::new(column.into(), Type::BigInt))
    }

    /// Returns a scan that produces a series of integers with constant bounds, which need not fit in memory.
    fn series(&mut self, array: &Expr, value: &mut Typed) -> Result<Option<LogicalPlan>> {
        let Some((call, arguments)) = Call::of(array).filter(|_| value.sql_type.is_integer())
        else {
            return Ok(None);
        };
        let name = match &*call.declaration.signature.name {
            "generate_series" => "generate_series",
            "range" => "range",
            _ => return Ok(None),
        };
        let constant =
            |(expr, sql_type): (&Expr, &Type)| match Typed::new(expr.clone(), sql_type.clone())
                .folded()
                .literal()
            {
                Some(Datum::Int(it)) => Some(it),
                _ => None,
            };
        let (start, end, step) = match arguments
            .iter()
            .zip(&call.types)
            .map(constant)
            .collect::<Option<Vec<_>>>()
            .as_deref()
        {
            Some(&[end]) => (0, end, 1),
            Some(&[start, end]) => (start, end, 1),
            Some(&[start, end, step]) if step != 0 => (start, end, step),
            _ => return Ok(None),
        };
        let schema = Arc::new(Schema::new(vec![Type::BigInt.field("value").with_nullable(false)]));
        let table = GenerateSeriesTable::new(
            schema,
            GenSeriesArgs::Int64Args { start, end, step, include_end: name != "range", name },
        );
        let (mut rows, _) = self.scan(Table::new(name, provider_as_source(Arc::new(table))))?;
        value.expr = self
            .conform(
                rows.items.swap_remove(0).value.expr,
                &Type::BigInt.arrow(),
                value.sql_type.clone(),
            )?
            .expr;
        Ok(Some(rows.plan))
    }
}
