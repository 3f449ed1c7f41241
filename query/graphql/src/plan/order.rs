//! Plans the order of rows: searches, `orderBy`, and the conditions that continue after a cursor.

use serde_json::value::RawValue;

use super::shape::{CursorShape, Shape};
use super::{Node, Planner};
use crate::catalog::Column;
use crate::cursor;
use crate::input::Input;
use crate::response::{Error, Result};
use crate::scalar::Scalar;
use crate::schema::{SNIPPET_MARK, SNIPPET_WORDS};
use crate::statement::{Parameter, all, any};

/// The direction of a sort key. Null is greater than all values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Ascending,
    Descending,
}

/// The columns by which rows are sorted. They end with the primary key, so no two rows tie.
type Order<'s> = Vec<(&'s Column, Direction)>;

impl Direction {
    pub(super) fn reversed(self) -> Self {
        if self == Self::Ascending { Self::Descending } else { Self::Ascending }
    }

    pub(super) fn sql(self) -> &'static str {
        if self == Self::Ascending { "ASC NULLS LAST" } else { "DESC NULLS FIRST" }
    }
}

impl<'s> Planner<'s> {
    /// Plans the argument `search` or `nearest`. Its score is the first sort key, unless a text search has `orderBy`.
    pub(super) fn search(&mut self, node: &mut Node<'s>, arguments: &Input) -> Result<()> {
        let (scope, statement, subquery) =
            (&node.scope, &mut self.statement, &mut self.tree[node.index]);
        let column = |search: &Input| scope.entity.column(search.text("field").unwrap_or_default());
        node.score = match (arguments.get("search"), arguments.get("nearest")) {
            (None, None) => None,
            (Some(search), None) if column(search)?.scalar.is_text() => {
                let query = statement.bind(Scalar::Text.parameter(search.require("query")?)?)?;
                let call = scope.text_arguments(column(search)?, &query, search);
                subquery.conditions.push(format!("match({call})"));
                let relevance = format!("bm25({call})");
                if arguments.get("orderBy").is_none() {
                    subquery.order.push((relevance.clone(), Direction::Descending));
                }
                node.search = Some(call);
                Some(relevance)
            }
            (None, Some(nearest)) if column(nearest)?.scalar == Scalar::Vector => {
                let operator = match nearest.text("metric") {
                    Some("L2") => "<->",
                    Some("INNER_PRODUCT") => "<#>",
                    _ => "<=>",
                };
                let vector =
                    statement.bind(Scalar::Vector.parameter(nearest.require("vector")?)?)?;
                let distance =
                    format!("({} {operator} {vector})", column(nearest)?.value(&scope.alias));
                subquery.order.push((distance.clone(), Direction::Ascending));
                Some(distance)
            }
            _ => {
                return Err(Error::input(
                    "use either `search` with a text field, or `nearest` with a vector field",
                ));
            }
        };
        Ok(())
    }

    /// Plans the field `_snippet`, which is null without a text search.
    pub(super) fn snippet(&mut self, node: &Node<'s>, arguments: &Input) -> Result<Shape> {
        let Some(search) = &node.search else { return Ok(Shape::Constant("null".to_owned())) };
        let words = arguments.count("words")?.unwrap_or(SNIPPET_WORDS);
        let mut mark =
            |name| self.statement.bind_text(arguments.text(name).unwrap_or(SNIPPET_MARK));
        let call = format!("snippet({search}, {words}, {}, {})", mark("start")?, mark("end")?);
        Ok(Shape::Value(self.tree.output(node.index, &call), Scalar::Text))
    }

    /// Plans `orderBy`. Returns the order, and the output columns that identify a row.
    pub(super) fn sort(
        &mut self,
        node: &Node<'s>,
        arguments: &Input,
    ) -> Result<(Order<'s>, Vec<usize>)> {
        let (entity, mut order) = (node.scope.entity, Order::new());
        let mut add = |column: &'s Column, direction| {
            if order.iter().all(|it| it.0 != column) {
                order.push((column, direction));
            }
        };
        for item in arguments.get("orderBy").into_iter().flat_map(Input::items) {
            let column = entity.column(item.text("field").unwrap_or_default())?;
            if !column.scalar.is_comparable() {
                return Err(Error::input(format!("rows cannot be ordered by `{}`", column.name)));
            }
            let is_descending = item.text("direction") == Some("DESC");
            add(column, if is_descending { Direction::Descending } else { Direction::Ascending });
        }
        for position in &entity.table.key {
            add(&entity.table.columns[*position], Direction::Ascending);
        }
        let keys = order
            .iter()
            .map(|(column, direction)| (column.comparable(&node.scope.alias), *direction));
        self.tree[node.index].order.extend(keys);
        let mut identity: Vec<_> =
            entity.table.key.iter().map(|it| node.scope.column(*it)).collect();
        if identity.is_empty() {
            identity.push("row_number() OVER ()".to_owned());
        }
        Ok((order, self.tree.identify(node.index, &identity)))
    }

    /// Plans `after` and `before`, and returns the shape of the cursors.
    pub(super) fn seek(
        &mut self,
        node: &Node<'s>,
        order: &Order<'s>,
        arguments: &Input,
    ) -> Result<CursorShape> {
        let keys = order.iter().map(|(column, direction)| {
            format!("{}{}", if *direction == Direction::Ascending { '+' } else { '-' }, column.name)
        });
        let name = node.scope.entity.table.name.clone() + &keys.collect::<String>();
        let reversed = order.iter().map(|it| (it.0, it.1.reversed())).collect();
        for (argument, order) in [("after", order), ("before", &reversed)] {
            let Some(text) = arguments.text(argument) else { continue };
            let (found, cells): (String, Vec<Box<RawValue>>) = cursor::decode(text)?;
            if found != name || cells.len() != order.len() {
                return Err(cursor::invalid());
            }
            let condition = self.follows(node, order, &cells)?;
            self.tree[node.index].conditions.push(condition);
        }
        let columns =
            order.iter().map(|it| self.tree.output(node.index, &it.0.value(&node.scope.alias)));
        Ok(CursorShape {
            name: serde_json::Value::from(name).to_string(),
            columns: columns.collect(),
        })
    }

    /// Returns the condition that a row follows the one with these sort keys.
    fn follows(
        &mut self,
        node: &Node<'s>,
        order: &Order<'s>,
        cells: &[Box<RawValue>],
    ) -> Result<String> {
        let (mut ties, mut alternatives) = (Vec::new(), Vec::new());
        for ((column, direction), cell) in order.iter().zip(cells) {
            let key = column.comparable(&node.scope.alias);
            let value = match column.scalar.cell_parameter(cell.get().as_bytes())? {
                Parameter::Null => None,
                value => Some(self.statement.operand(column.scalar, value)?),
            };
            let later = match (direction, &value) {
                (Direction::Ascending, None) => None,
                (Direction::Ascending, Some(value)) if column.is_required => {
                    Some(format!("{key} > {value}"))
                }
                (Direction::Ascending, Some(value)) => {
                    Some(format!("({key} > {value} OR {key} IS NULL)"))
                }
                (Direction::Descending, None) => Some(format!("{key} IS NOT NULL")),
                (Direction::Descending, Some(value)) => Some(format!("{key} < {value}")),
            };
            alternatives.extend(later.map(|it| all(&[&ties[..], &[it]].concat())));
            ties.push(
                value.map_or_else(|| format!("{key} IS NULL"), |value| format!("{key} = {value}")),
            );
        }
        Ok(any(&alternatives))
    }
}
