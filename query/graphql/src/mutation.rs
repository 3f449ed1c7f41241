//! Translates a field of `Mutation` to statements. Its result is a query for the keys that they return.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::Table;
use crate::execution::{Database, fetch};
use crate::filter::{EmptyFilter, Scope};
use crate::input::Input;
use crate::limits::{PARAMETERS_MAX, STATEMENTS_MAX};
use crate::plan::{Planner, Shape};
use crate::request::Selection;
use crate::response::{Error, Result};
use crate::schema::{Action, Entity, Form, Relation, Root, Schema};
use crate::statement::{Parameter, Rows, Statement, all, any, quoted};

/// The values of some columns of a row, by their positions.
type Values = BTreeMap<usize, Parameter>;

/// One field of a mutation while it runs.
pub(crate) struct Mutation<'a, D> {
    schema: &'a Schema,
    database: &'a mut D,
    statements: usize,
}

/// The rows that a field inserts into one table.
#[derive(Clone, Copy)]
struct Insertion<'a> {
    entity: &'a Entity,
    objects: &'a [Input],
    /// The foreign key that refers to the enclosing object.
    inherited: &'a Values,
    /// The positions of the columns that the caller needs.
    returned: &'a [usize],
    is_upsert: bool,
}

impl<'a, D: Database> Mutation<'a, D> {
    /// Runs a field in the open transaction. Returns the shape and the rows of its result.
    pub(crate) async fn run(
        schema: &'a Schema,
        field: &Selection,
        database: &'a mut D,
    ) -> Result<(Shape, Rows)> {
        let (root, arguments) = (schema.root(&field.name)?, &field.arguments);
        let entity = &schema.entities[root.entity];
        let (mut this, mut planner) =
            (Self { schema, database, statements: 0 }, Planner::new(schema));
        if root.action == Action::Delete {
            let filter = arguments.require("where")?;
            let condition = |scope: &Scope<'_>, it: &mut Statement| {
                scope.filter(filter, EmptyFilter::Rejected, 1, it)
            };
            let shape = planner.result(root, &field.fields, condition)?;
            let mut rows = fetch(planner, this.database).await?;
            rows.changed = this.change(root, arguments, &[]).await?.0;
            return Ok((shape, rows));
        }
        let returned = if field.fields.iter().any(|it| it.name == "rows") {
            &entity.table.key[..]
        } else {
            &[]
        };
        let (changed, keys) = if root.action == Action::Update {
            this.change(root, arguments, returned).await?
        } else {
            let objects = arguments.require("input")?.items();
            let is_upsert = arguments.get("upsert") == Some(&Input::Boolean(true));
            let insertion =
                Insertion { entity, objects, inherited: &Values::new(), returned, is_upsert };
            (objects.len() as u64, this.insert(insertion).await?)
        };
        let shape = planner.result(root, &field.fields, |scope, it| has_key(scope, &keys, it))?;
        let mut rows = fetch(planner, this.database).await?;
        rows.changed = changed;
        Ok((shape, rows))
    }

    /// Runs an `UPDATE` or a `DELETE`. Returns the number of rows, and their columns `returned`.
    async fn change(
        &mut self,
        root: &Root,
        arguments: &Input,
        returned: &[usize],
    ) -> Result<(u64, Vec<Values>)> {
        let mut statement = Statement::default();
        let scope = Scope::new(self.schema, root.entity, &mut statement)?;
        let condition =
            scope.filter(arguments.require("where")?, EmptyFilter::Rejected, 1, &mut statement)?;
        let target = scope.aliased(&root.source);
        statement.sql = if root.action == Action::Delete {
            format!("DELETE FROM {target} WHERE {condition}")
        } else {
            let mut assignments = Vec::new();
            for (field, value) in arguments.require("set")?.object()? {
                let column = scope.entity.column(field)?;
                let value = statement.bind(column.scalar.parameter(value)?)?;
                assignments.push(format!("{} = {value}", quoted(&column.name)));
            }
            if assignments.is_empty() {
                return Err(Error::input("`set` must have a field"));
            }
            format!("UPDATE {target} SET {} WHERE {condition}", assignments.join(", "))
        };
        self.execute(statement, &scope.entity.table, returned).await
    }

    /// Inserts objects with their nested objects, and returns some columns of each.
    async fn insert(&mut self, insertion: Insertion<'_>) -> Result<Vec<Values>> {
        let Insertion { entity, objects, inherited, .. } = insertion;
        let (mut results, mut batch) = (Vec::new(), Vec::<Values>::new());
        for object in objects {
            let (mut values, mut children) = (inherited.clone(), Vec::new());
            for (field, input) in object.object()? {
                let assigned = match entity.link(field) {
                    Some(_) if *input == Input::Null => continue,
                    Some((Form::One, relation)) => {
                        // The parent may refer to an earlier object.
                        results
                            .extend(self.insert_rows(insertion, std::mem::take(&mut batch)).await?);
                        input.object()?;
                        let parent = self
                            .insert_related(relation, input, &Values::new(), &relation.to)
                            .await?;
                        translated(&parent[0], &relation.to, &relation.from)
                    }
                    Some((_, relation)) => {
                        children.push((relation, input));
                        continue;
                    }
                    None => Values::from([(
                        entity.position(field)?,
                        entity.column(field)?.scalar.parameter(input)?,
                    )]),
                };
                for (position, value) in assigned {
                    if values.insert(position, value).is_some() {
                        let name = &entity.table.columns[position].name;
                        return Err(Error::input(format!(
                            "`{name}` is also set by a nested or enclosing object"
                        )));
                    }
                }
            }
            // Adjacent objects share a statement, unless an upsert must assign different columns.
            let differs = |it: &Values| insertion.is_upsert && !it.keys().eq(values.keys());
            if !children.is_empty() || batch.first().is_some_and(differs) {
                results.extend(self.insert_rows(insertion, std::mem::take(&mut batch)).await?);
            }
            if children.is_empty() {
                batch.push(values);
            } else {
                results.push(self.insert_parent(insertion, values, &children).await?);
            }
        }
        results.extend(self.insert_rows(insertion, batch).await?);
        Ok(results)
    }

    /// Inserts a row, and then the objects that refer to it.
    async fn insert_parent(
        &mut self,
        insertion: Insertion<'_>,
        values: Values,
        children: &[(&Relation, &Input)],
    ) -> Result<Values> {
        let referenced = children.iter().flat_map(|it| &it.0.from);
        let mut returned: Vec<_> = insertion.returned.iter().chain(referenced).copied().collect();
        returned.sort_unstable();
        returned.dedup();
        let row = self
            .insert_rows(Insertion { returned: &returned, ..insertion }, vec![values])
            .await?
            .remove(0);
        for (relation, input) in children {
            let key = translated(&row, &relation.from, &relation.to);
            if key.values().any(|it| *it == Parameter::Null) && !input.items().is_empty() {
                return Err(Error::input("nested objects cannot refer to a row whose key is null"));
            }
            self.insert_related(relation, input, &key, &[]).await?;
        }
        Ok(row)
    }

    async fn insert_related(
        &mut self,
        relation: &Relation,
        input: &Input,
        inherited: &Values,
        returned: &[usize],
    ) -> Result<Vec<Values>> {
        let entity = &self.schema.entities[relation.target];
        Box::pin(self.insert(Insertion {
            entity,
            objects: input.items(),
            inherited,
            returned,
            is_upsert: false,
        }))
        .await
    }

    /// Inserts rows with one statement.
    async fn insert_rows(
        &mut self,
        insertion: Insertion<'_>,
        rows: Vec<Values>,
    ) -> Result<Vec<Values>> {
        let (table, mut statement) = (&insertion.entity.table, Statement::default());
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let name = |position: &usize| quoted(&table.columns[*position].name);
        let mut positions: BTreeSet<_> = rows.iter().flat_map(Values::keys).copied().collect();
        if positions.is_empty() {
            positions.extend(table.columns.iter().position(|it| it.is_writable));
        }
        let (columns, mut tuples): (Vec<_>, _) = (positions.iter().map(name).collect(), Vec::new());
        for mut row in rows {
            let values = positions
                .iter()
                .map(|it| row.remove(it).map_or(Ok("DEFAULT".to_owned()), |it| statement.bind(it)));
            tuples.push(format!("({})", values.collect::<Result<Vec<_>>>()?.join(", ")));
        }
        let mut conflict = String::new();
        if insertion.is_upsert {
            let key: Vec<_> = table.key.iter().map(name).collect();
            let assignments: Vec<_> =
                columns.iter().map(|it| format!("{it} = excluded.{it}")).collect();
            conflict = format!(
                "ON CONFLICT ({}) DO UPDATE SET {}",
                key.join(", "),
                assignments.join(", ")
            );
        }
        let (target, columns, tuples) =
            (quoted(&table.name), columns.join(", "), tuples.join(", "));
        statement.sql = format!("INSERT INTO {target} ({columns}) VALUES {tuples} {conflict}");
        Ok(self.execute(statement, table, insertion.returned).await?.1)
    }

    /// Runs a change. Returns the number of rows, and their columns `returned` if there are any.
    async fn execute(
        &mut self,
        mut statement: Statement,
        table: &Table,
        returned: &[usize],
    ) -> Result<(u64, Vec<Values>)> {
        self.statements += 1;
        if self.statements > STATEMENTS_MAX {
            return Err(Error::limit(format!(
                "a field of a mutation can run {STATEMENTS_MAX} statements"
            )));
        }
        if !returned.is_empty() {
            let columns: Vec<_> =
                returned.iter().map(|it| quoted(&table.columns[*it].name)).collect();
            statement.sql.extend([" RETURNING ", &columns.join(", ")]);
        }
        let rows = self.database.run(statement).await?;
        let values = |row| {
            let cells = returned.iter().enumerate();
            cells
                .map(|(index, it)| {
                    Ok((*it, table.columns[*it].scalar.cell_parameter(rows.cell(row, index))?))
                })
                .collect()
        };
        Ok((rows.changed, (0..rows.len()).map(values).collect::<Result<_>>()?))
    }
}

/// Returns the columns `from` of a row as the columns `to` of another.
fn translated(row: &Values, from: &[usize], to: &[usize]) -> Values {
    from.iter().zip(to).map(|(from, to)| (*to, row[from].clone())).collect()
}

/// Returns the condition that selects these rows by their primary keys.
fn has_key(scope: &Scope<'_>, rows: &[Values], statement: &mut Statement) -> Result<String> {
    let table = &scope.entity.table;
    if rows.len() * table.key.len() > PARAMETERS_MAX {
        let most = PARAMETERS_MAX / table.key.len();
        return Err(Error::limit(format!("`rows` can have {most} rows: select only `count`")));
    }
    let mut operand =
        |row: &Values, it: usize| statement.operand(table.columns[it].scalar, row[&it].clone());
    if let ([position], [_, ..]) = (&table.key[..], rows) {
        let values = rows.iter().map(|row| operand(row, *position)).collect::<Result<Vec<_>>>()?;
        return Ok(format!("{} IN ({})", scope.column(*position), values.join(", ")));
    }
    let mut alternatives = Vec::new();
    for row in rows {
        let equal = table
            .key
            .iter()
            .map(|it| Ok(format!("{} = {}", scope.column(*it), operand(row, *it)?)));
        alternatives.push(all(&equal.collect::<Result<Vec<_>>>()?));
    }
    Ok(any(&alternatives))
}
