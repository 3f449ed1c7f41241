//! Writes the sorted rows of a query as nested objects.

use std::ops::Range;

use apollo_compiler::Name;

use crate::cursor;
use crate::response::{Result, Writer};
use crate::scalar::Scalar;
use crate::statement::Rows;

/// A part of the response. A number is the position of a result column.
pub(crate) enum Shape {
    /// JSON text.
    Constant(String),
    Value(usize, Scalar),
    /// A count, which is null if the parent has no related rows.
    Count(usize),
    /// The number of rows that a mutation has changed.
    Changed,
    Cursor(CursorShape),
    Object(Vec<(Name, Shape)>),
    /// Finds the items of a subquery, to which `Items`, `First`, `Last` and `HasMore` refer.
    Page(Page, Box<Shape>),
    /// The only item of an aggregating subquery. Without one, all its columns are null.
    Summary(Page, Box<Shape>),
    Items(Box<Shape>),
    First(Box<Shape>),
    Last(Box<Shape>),
    HasMore(PageEnd),
}

/// The rows that a subquery has for one parent.
pub(crate) struct Page {
    /// The columns that identify an item. The first is null in the rows that have none.
    pub(super) identity: Vec<usize>,
    /// The number of items, and the end at which the subquery has one more if there is a further page.
    pub(super) limit: Option<(usize, PageEnd)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageEnd {
    First,
    Last,
}

#[derive(Clone)]
pub(crate) struct CursorShape {
    /// A JSON string that identifies the table and the order.
    pub(super) name: String,
    pub(super) columns: Vec<usize>,
}

/// The rows of the current object, and the items of the innermost page.
#[derive(Clone)]
struct Context<'a> {
    rows: &'a Rows,
    range: Range<usize>,
    items: &'a [Range<usize>],
    /// The end of the page at which further items follow.
    more: Option<PageEnd>,
}

impl Page {
    pub(super) fn of(identity: Vec<usize>) -> Self {
        Self { identity, limit: None }
    }

    /// Returns the rows of each item among the rows of a parent.
    fn items(&self, rows: &Rows, parent: Range<usize>) -> Vec<Range<usize>> {
        let mut items: Vec<Range<usize>> = Vec::new();
        for row in parent.filter(|row| rows.cell(*row, self.identity[0]) != b"null") {
            let is_same =
                |other| self.identity.iter().all(|it| rows.cell(other, *it) == rows.cell(row, *it));
            match items.last_mut() {
                Some(item) if is_same(item.start) => item.end = row + 1,
                _ => items.push(row..row + 1),
            }
        }
        items
    }
}

impl Shape {
    /// Writes the result of the query that was planned with this shape.
    pub(crate) fn write_all<'a>(&'a self, rows: &Rows, out: &mut Writer<'a>) -> Result<()> {
        self.write(&Context { rows, range: 0..rows.len(), items: &[], more: None }, out)
    }

    fn write<'a>(&'a self, context: &Context<'_>, out: &mut Writer<'a>) -> Result<()> {
        let Context { rows, range, items, more } = context;
        let cell = |column| if range.is_empty() { b"null" } else { rows.cell(range.start, column) };
        let within = |range: &Range<usize>| Context { range: range.clone(), ..context.clone() };
        match self {
            Self::Constant(json) => out.raw(json.as_bytes()),
            Self::Value(column, Scalar::Json) => {
                let json = serde_json::from_slice::<String>(cell(*column));
                out.scalar(Scalar::Json, json.as_ref().map_or(b"null", |it| it.trim().as_bytes()))
            }
            Self::Value(column, scalar) => out.scalar(*scalar, cell(*column)),
            Self::Count(column) => {
                out.raw(if cell(*column) == b"null" { b"0" } else { cell(*column) })
            }
            Self::Changed => out.raw(rows.changed.to_string().as_bytes()),
            Self::Cursor(CursorShape { name, columns }) => {
                let cells = columns.iter().map(|it| cell(*it)).collect::<Vec<_>>().join(&b',');
                out.raw(
                    cursor::encode(&[b"[", name.as_bytes(), b",[", &cells, b"]]"].concat())
                        .as_bytes(),
                )
            }
            Self::Object(members) => {
                let members = members.iter().map(|(key, shape)| (key.as_str(), shape));
                out.object(members, |out, shape| shape.write(context, out))
            }
            Self::Page(page, shape) => {
                let all = page.items(rows, range.clone());
                let exceeded = page.limit.filter(|it| all.len() > it.0);
                let items = match exceeded {
                    Some((limit, PageEnd::First)) => &all[all.len() - limit..],
                    Some((limit, PageEnd::Last)) => &all[..limit],
                    None => &all[..],
                };
                shape.write(
                    &Context { rows, range: range.clone(), items, more: exceeded.map(|it| it.1) },
                    out,
                )
            }
            Self::Summary(page, shape) => shape
                .write(&within(&page.items(rows, range.clone()).pop().unwrap_or_default()), out),
            Self::Items(shape) => out.list(items, |out, item| shape.write(&within(item), out)),
            Self::First(shape) | Self::Last(shape) => {
                match if matches!(self, Self::First(_)) { items.first() } else { items.last() } {
                    Some(item) => shape.write(&within(item), out),
                    None => out.raw(b"null"),
                }
            }
            Self::HasMore(end) => out.raw(if *more == Some(*end) { b"true" } else { b"false" }),
        }
    }
}
