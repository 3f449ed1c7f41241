//! Translates selections to one SQL query, and to the shape in which its rows become the response.
//!
//! Each field that reads rows is a subquery of [`join`]. The planner adds the columns that the selections need to those subqueries.

mod join;
mod order;
mod shape;

use crate::filter::{Joined, Scope};
use crate::input::Input;
use crate::request::Selection;
use crate::response::{Error, Result};
use crate::scalar::Scalar;
use crate::schema::{Action, Form, Relation, Root, SCORE, SNIPPET, Schema};
use crate::statement::Statement;
use join::{JoinTree, Subquery};
pub(crate) use shape::Shape;
use shape::{CursorShape, Page, PageEnd};

/// The query for some selections while it is built.
pub(crate) struct Planner<'s> {
    schema: &'s Schema,
    pub(crate) statement: Statement,
    tree: JoinTree,
}

/// A subquery that reads the rows of an entity.
struct Node<'s> {
    scope: Scope<'s>,
    /// The position of the subquery in the tree.
    index: usize,
    /// The SQL of [`SCORE`].
    score: Option<String>,
    /// The SQL arguments of the text search, if there is one.
    search: Option<String>,
    /// The columns whose values the arguments fix, each with the SQL of its value.
    fixed: Vec<(usize, String)>,
}

/// The origin of the rows of a field.
#[derive(Clone, Copy)]
enum Source<'a, 's> {
    Root(&'a Root),
    Related(&'a Node<'s>, &'a Relation),
}

impl<'s> Planner<'s> {
    pub(crate) fn new(schema: &'s Schema) -> Self {
        Self { schema, statement: Statement::default(), tree: JoinTree::default() }
    }

    /// Returns the query, or `None` if the selections read no rows.
    pub(crate) fn finish(mut self) -> Option<Statement> {
        self.statement.sql = self.tree.sql()?;
        Some(self.statement)
    }

    /// Plans the fields of `Query`.
    pub(crate) fn query(&mut self, fields: &[Selection]) -> Result<Shape> {
        let schema = self.schema;
        object(fields, |field| match schema.root(&field.name) {
            Ok(root @ Root { action: Action::Read(form), .. }) => {
                self.rows(Source::Root(root), *form, field)
            }
            _ => Ok(Shape::Constant("null".to_owned())),
        })
    }

    /// Plans the result of a mutation. `condition` selects the changed rows.
    pub(crate) fn result(
        &mut self,
        root: &Root,
        fields: &[Selection],
        condition: impl Fn(&Scope<'_>, &mut Statement) -> Result<String>,
    ) -> Result<Shape> {
        object(fields, |field| {
            if field.name == "count" {
                return Ok(Shape::Changed);
            }
            let mut node = self.node(Source::Root(root), Form::List)?;
            self.tree[node.index].conditions.push(condition(&node.scope, &mut self.statement)?);
            self.list(&mut node, field)
        })
    }

    /// Plans a field that reads rows.
    fn rows(&mut self, source: Source<'_, 's>, form: Form, field: &Selection) -> Result<Shape> {
        if form == Form::Connection {
            return self.connection(source, field);
        } else if form == Form::One {
            return self.one(source, field);
        }
        let mut node = self.filtered(source, form, &field.arguments)?;
        if form == Form::List {
            return self.list(&mut node, field);
        }
        let page = self.aggregate_page(&node);
        let shape = object(&field.fields, |function| {
            if function.name == "count" {
                return Ok(Shape::Count(page.identity[0]));
            }
            object(&function.fields, |it| {
                let column = node.scope.entity.column(&it.name)?;
                let is_total = matches!(&*function.name, "sum" | "avg");
                let scalar = column.scalar.total().filter(|_| is_total).unwrap_or(column.scalar);
                // Validation has restricted the name to `sum`, `avg`, `min` and `max`.
                let call = format!("{}({})", function.name, column.value(&node.scope.alias));
                Ok(Shape::Value(self.tree.output(node.index, &call), scalar))
            })
        })?;
        Ok(Shape::Summary(page, Box::new(shape)))
    }

    /// Adds a subquery without conditions of its own.
    fn node(&mut self, source: Source<'_, 's>, form: Form) -> Result<Node<'s>> {
        let (scope, index) = match source {
            Source::Root(root) => {
                let scope = Scope::new(self.schema, root.entity, &mut self.statement)?;
                let subquery = Subquery::new(scope.aliased(&root.source), Vec::new(), form);
                (scope, self.tree.add(subquery, None))
            }
            Source::Related(parent, relation) => {
                let Joined { scope, from, keys } =
                    parent.scope.join(relation, &mut self.statement)?;
                let mut subquery = Subquery::new(from, keys.clone(), form);
                // The engine uses an index only for a constant, so the key of a single parent is repeated here.
                for (key, own) in keys.iter().zip(&relation.from) {
                    let values = parent
                        .fixed
                        .iter()
                        .filter(|it| it.0 == *own && relation.junction.is_none());
                    subquery.conditions.extend(values.map(|(_, value)| format!("{key} = {value}")));
                }
                let own = relation.from.iter().map(|it| parent.scope.column(*it)).collect();
                (scope, self.tree.add(subquery, Some((parent.index, own))))
            }
        };
        Ok(Node { scope, index, score: None, search: None, fixed: Vec::new() })
    }

    fn filtered(
        &mut self,
        source: Source<'_, 's>,
        form: Form,
        arguments: &Input,
    ) -> Result<Node<'s>> {
        let node = self.node(source, form)?;
        let conditions = node.scope.conditions(arguments, &mut self.statement)?;
        self.tree[node.index].conditions.extend(conditions);
        Ok(node)
    }

    /// Plans a field that returns the row with a key.
    fn one(&mut self, source: Source<'_, 's>, field: &Selection) -> Result<Shape> {
        let mut node = self.node(source, Form::One)?;
        let entity = node.scope.entity;
        let identity = match source {
            Source::Related(_, relation) => relation.to[0],
            Source::Root(_) => {
                for (name, position) in entity.key_fields().zip(&entity.table.key) {
                    let scalar = entity.table.columns[*position].scalar;
                    let value = self
                        .statement
                        .operand(scalar, scalar.parameter(field.arguments.require(name)?)?)?;
                    self.tree[node.index]
                        .conditions
                        .push(format!("{} = {value}", node.scope.column(*position)));
                    node.fixed.extend(scalar.has_one_text().then_some((*position, value)));
                }
                entity.table.key[0]
            }
        };
        let page = Page::of(self.tree.identify(node.index, &[node.scope.column(identity)]));
        Ok(Shape::Page(page, Box::new(Shape::First(Box::new(self.row(&node, &field.fields)?)))))
    }

    fn list(&mut self, node: &mut Node<'s>, field: &Selection) -> Result<Shape> {
        let arguments = &field.arguments;
        self.search(node, arguments)?;
        let page = Page::of(self.sort(node, arguments)?.1);
        let subquery = &mut self.tree[node.index];
        (subquery.limit, subquery.offset) =
            (arguments.count("limit")?, arguments.count("offset")?.unwrap_or(0));
        Ok(Shape::Page(page, Box::new(Shape::Items(Box::new(self.row(node, &field.fields)?)))))
    }

    fn connection(&mut self, source: Source<'_, 's>, field: &Selection) -> Result<Shape> {
        let arguments = &field.arguments;
        let node = self.filtered(source, Form::Connection, arguments)?;
        let (order, identity) = self.sort(&node, arguments)?;
        let (limit, end) = match (arguments.count("first")?, arguments.count("last")?) {
            (Some(_), Some(_)) => {
                return Err(Error::input("`first` and `last` cannot be combined"));
            }
            (first, None) => (first, PageEnd::Last),
            (None, last) => (last, PageEnd::First),
        };
        let cursor = self.seek(&node, &order, arguments)?;
        // The additional row shows whether there is a further page.
        let subquery = &mut self.tree[node.index];
        (subquery.limit, subquery.takes_last) = (limit.map(|it| it + 1), end == PageEnd::First);
        let shape = object(&field.fields, |member| match &*member.name {
            "nodes" => Ok(Shape::Items(Box::new(self.row(&node, &member.fields)?))),
            "edges" => Ok(Shape::Items(Box::new(object(&member.fields, |it| match &*it.name {
                "cursor" => Ok(Shape::Cursor(cursor.clone())),
                _ => self.row(&node, &it.fields),
            })?))),
            "pageInfo" => page_info(&member.fields, &cursor),
            _ => {
                let all = self.filtered(source, Form::Aggregate, arguments)?;
                let page = self.aggregate_page(&all);
                let count = Shape::Count(page.identity[0]);
                Ok(Shape::Summary(page, Box::new(count)))
            }
        })?;
        Ok(Shape::Page(Page { identity, limit: limit.map(|it| (it, end)) }, Box::new(shape)))
    }

    fn aggregate_page(&mut self, node: &Node<'_>) -> Page {
        Page::of(self.tree.identify(node.index, &["count(*)".to_owned()]))
    }

    /// Plans the fields of a row.
    fn row(&mut self, node: &Node<'s>, fields: &[Selection]) -> Result<Shape> {
        object(fields, |field| match (node.scope.entity.link(&field.name), &node.score) {
            (Some((form, relation)), _) => self.rows(Source::Related(node, relation), *form, field),
            (None, Some(score)) if field.name == SCORE => {
                Ok(Shape::Value(self.tree.output(node.index, score), Scalar::Double))
            }
            (None, None) if field.name == SCORE => Ok(Shape::Constant("null".to_owned())),
            (None, _) if field.name == SNIPPET => self.snippet(node, &field.arguments),
            _ => {
                let column = node.scope.entity.column(&field.name)?;
                let value = node.scope.value_at(column, &field.arguments, &mut self.statement)?;
                Ok(Shape::Value(self.tree.output(node.index, &value), column.scalar))
            }
        })
    }
}

/// Returns the shape of an object. `plan` is called for the fields that are not constant.
fn object(
    fields: &[Selection],
    mut plan: impl FnMut(&Selection) -> Result<Shape>,
) -> Result<Shape> {
    let members = fields.iter().map(|field| {
        let shape =
            field.constant.clone().map_or_else(|| plan(field), |it| Ok(Shape::Constant(it)));
        Ok((field.key.clone(), shape.map_err(|error| error.at(field))?))
    });
    members.collect::<Result<_>>().map(Shape::Object)
}

fn page_info(fields: &[Selection], cursor: &CursorShape) -> Result<Shape> {
    object(fields, |field| {
        let cursor = Box::new(Shape::Cursor(cursor.clone()));
        Ok(match &*field.name {
            "hasNextPage" => Shape::HasMore(PageEnd::Last),
            "hasPreviousPage" => Shape::HasMore(PageEnd::First),
            "startCursor" => Shape::First(cursor),
            _ => Shape::Last(cursor),
        })
    })
}
