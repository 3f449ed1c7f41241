//! Joins the subqueries of nested fields into one query, whose rows are sorted like the objects of the response.
//!
//! A subquery is joined to its parent with `LEFT JOIN`, so each table is read once for each field. Two lists of the same object would
//! multiply their rows. The object is therefore first repeated for each of its lists, and a list joins only its own *branch*:
//!
//! ```text
//! { users { orders { id } addresses { id } } }        user  branch  order  address
//!                                                        1       1     10     null
//! users LEFT JOIN (VALUES (1), (2)) branch               1       1     11     null
//!   LEFT JOIN orders ON branch = 1 AND …                 1       2   null       70
//!   LEFT JOIN addresses ON branch = 2 AND …
//! ```
//!
//! The result is sorted by the keys of all subqueries, parents first. Within an object, the columns of other subqueries are constant
//! or null, so its rows are adjacent.

use std::ops::{Index, IndexMut};

use super::order::Direction;
use crate::limits::ROWS_MAX;
use crate::schema::Form;
use crate::statement::all;

/// The subqueries of a query. Each one follows its parent.
#[derive(Default)]
pub(super) struct JoinTree {
    subqueries: Vec<Subquery>,
    /// The names of the result columns.
    outputs: Vec<String>,
}

/// The rows of one field, for all its parents.
pub(super) struct Subquery {
    from: String,
    /// The expressions that refer to the parent.
    keys: Vec<String>,
    form: Form,
    pub(super) conditions: Vec<String>,
    pub(super) order: Vec<(String, Direction)>,
    /// The number of rows of each parent that are skipped.
    pub(super) offset: usize,
    pub(super) limit: Option<usize>,
    /// Whether the limit keeps the last rows instead of the first.
    pub(super) takes_last: bool,
    /// The expressions of the select list.
    columns: Vec<String>,
    /// The conditions of the join with the parent.
    on: Vec<String>,
    /// The nearest ancestor that has a branch, or `None` for a root field.
    owner: Option<usize>,
    /// A column that is null exactly in the rows without a match.
    marker: String,
}

impl Subquery {
    pub(super) fn new(from: String, keys: Vec<String>, form: Form) -> Self {
        let (conditions, order, columns, on, marker) = Default::default();
        let (offset, limit, takes_last, owner) = (0, None, false, None);
        Self {
            from,
            keys,
            form,
            conditions,
            order,
            offset,
            limit,
            takes_last,
            columns,
            on,
            owner,
            marker,
        }
    }

    /// Returns whether the subquery needs a branch, unlike one with at most one row for each parent.
    fn has_branch(&self) -> bool {
        self.owner.is_none() || matches!(self.form, Form::List | Form::Connection)
    }

    fn sql(&self, index: usize) -> String {
        let columns = self.columns.iter().enumerate();
        let columns: Vec<_> =
            columns.map(|(position, it)| format!("{it} AS {}", name(index, position))).collect();
        let (columns, keys, offset) = (columns.join(", "), self.keys.join(", "), self.offset);
        let rest = format!("FROM {} WHERE {}", self.from, all(&self.conditions));
        let order = self.order.iter().map(|(key, direction)| {
            let position = self.columns.iter().position(|it| it == key).unwrap_or_default();
            let direction = if self.takes_last { direction.reversed() } else { *direction };
            format!("{} {}", name(index, position), direction.sql())
        });
        let order = order.collect::<Vec<_>>().join(", ");
        let (mut select, end) =
            (format!("SELECT {columns} {rest}"), self.limit.map(|it| offset + it));
        if self.form == Form::Aggregate && !keys.is_empty() {
            return format!("{select} GROUP BY {keys}");
        }
        // `OFFSET` is avoided, because the optimizer can lose rows when it merges it with the outer sort.
        let mut bounds =
            Vec::from_iter((offset > 0).then(|| format!("\"#rank{index}\" > {offset}")));
        match end {
            Some(end) if keys.is_empty() => {
                select = format!("{select} ORDER BY {order} LIMIT {end}");
            }
            Some(end) => bounds.push(format!("\"#rank{index}\" <= {end}")),
            None => {}
        }
        if bounds.is_empty() {
            return select;
        }
        // The keys are the first columns.
        let parent = (0..self.keys.len()).map(|it| name(index, it)).collect::<Vec<_>>().join(", ");
        let partition = if keys.is_empty() { "" } else { "PARTITION BY" };
        let rank = format!(
            "row_number() OVER ({partition} {parent} ORDER BY {order}) AS \"#rank{index}\""
        );
        format!("SELECT * FROM (SELECT *, {rank} FROM ({select}) AS s) AS w WHERE {}", all(&bounds))
    }
}

impl Index<usize> for JoinTree {
    type Output = Subquery;

    fn index(&self, index: usize) -> &Subquery {
        &self.subqueries[index]
    }
}

impl IndexMut<usize> for JoinTree {
    fn index_mut(&mut self, index: usize) -> &mut Subquery {
        &mut self.subqueries[index]
    }
}

impl JoinTree {
    /// Adds a subquery, and returns its position. `parent` has the position of the parent, and its expressions that equal the keys.
    pub(super) fn add(
        &mut self,
        mut subquery: Subquery,
        parent: Option<(usize, Vec<String>)>,
    ) -> usize {
        let index = self.subqueries.len();
        subquery.columns.clone_from(&subquery.keys);
        if let Some((parent, keys)) = parent {
            subquery.owner =
                if self[parent].has_branch() { Some(parent) } else { self[parent].owner };
            for (position, key) in keys.iter().enumerate() {
                subquery.on.push(format!(
                    "{} = {}",
                    self.column(parent, key),
                    name(index, position)
                ));
            }
        }
        self.subqueries.push(subquery);
        index
    }

    /// Adds an expression to the select list of a subquery, and returns its name.
    fn column(&mut self, index: usize, expression: &str) -> String {
        name(index, position_in(&mut self[index].columns, expression))
    }

    /// Adds an expression of a subquery to the result, and returns its position there.
    pub(super) fn output(&mut self, index: usize, expression: &str) -> usize {
        let name = self.column(index, expression);
        position_in(&mut self.outputs, &name)
    }

    /// Completes the order of a subquery with the expressions that identify a row of one parent, none of which can be null.
    /// Returns their positions in the result.
    pub(super) fn identify(&mut self, index: usize, identity: &[String]) -> Vec<usize> {
        for key in identity {
            if self[index].order.iter().all(|it| it.0 != *key) {
                self[index].order.push((key.clone(), Direction::Ascending));
            }
        }
        for (key, _) in self[index].order.clone() {
            self.column(index, &key);
        }
        self[index].marker = self.column(index, &identity[0]);
        identity.iter().map(|it| self.output(index, it)).collect()
    }

    /// Returns the query, or `None` if there is no subquery.
    pub(super) fn sql(mut self) -> Option<String> {
        self.subqueries.first()?;
        let branches = |owner| {
            let children = self
                .subqueries
                .iter()
                .enumerate()
                .filter(|(_, it)| it.owner == owner && it.has_branch());
            Some(children.map(|it| it.0).collect::<Vec<_>>()).filter(|it| it.len() > 1)
        };
        // The value of a branch is the position of its subquery.
        let values = |owner: Option<usize>| {
            let rows: Vec<_> = branches(owner)?.iter().map(|it| format!("({it})")).collect();
            let table = branch_name(owner);
            Some(format!("(VALUES {}) AS {table} ({table}_branch)", rows.join(", ")))
        };
        let mut from = Vec::from_iter(values(None));
        for (index, subquery) in self.subqueries.iter().enumerate() {
            let (table, mut on) =
                (format!("({}) AS q{index}", subquery.sql(index)), subquery.on.clone());
            if subquery.has_branch() && branches(subquery.owner).is_some() {
                on.push(format!("{}_branch = {index}", branch_name(subquery.owner)));
            }
            from.push(if from.is_empty() {
                table
            } else {
                format!("LEFT JOIN {table} ON {}", all(&on))
            });
            from.extend(
                values(Some(index))
                    .map(|it| format!("LEFT JOIN {it} ON {} IS NOT NULL", subquery.marker)),
            );
        }
        let (mut order, mut columns) = (Vec::new(), self.outputs.clone());
        for index in 0..self.subqueries.len() {
            let keys =
                if self[index].has_branch() { self[index].order.clone() } else { Vec::new() };
            for (key, direction) in keys {
                let name = self.column(index, &key);
                order.push(format!("{name} {}", direction.sql()));
                position_in(&mut columns, &name);
            }
        }
        let [outputs, columns, order] = [self.outputs, columns, order].map(|it| it.join(", "));
        // The limit precedes the sort, so a join that explodes ends early. The additional row makes the result an error.
        let (from, limit) = (from.join(" "), ROWS_MAX + 1);
        Some(format!(
            "SELECT {outputs} FROM (SELECT {columns} FROM {from} LIMIT {limit}) AS r ORDER BY {order}"
        ))
    }
}

/// Returns the name of a column of a subquery. It is unique in the query.
fn name(subquery: usize, position: usize) -> String {
    format!("\"q{subquery}#{position}\"")
}

fn branch_name(owner: Option<usize>) -> String {
    owner.map_or_else(|| "root".to_owned(), |it| format!("b{it}"))
}

/// Returns the position of an item in a list, to which it is added if necessary.
fn position_in(list: &mut Vec<String>, item: &str) -> usize {
    list.iter().position(|it| it == item).unwrap_or_else(|| {
        list.push(item.to_owned());
        list.len() - 1
    })
}
