//! Schema categories: tables as objects, references between them as arrows, and equations between paths of arrows.
//!
//! Every arrow owns an index on its source table. The index stores the arrow's value, also if that is an expression, and
//! finds the rows that lead to a given row.

pub(crate) mod report;
pub(crate) mod syntax;
pub(crate) mod verify;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Table};
use crate::ddl::migrate::Migration;
use crate::error::{Result, fail};

/// The stored definition of a schema category.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Category {
    pub(crate) name: String,
    /// The names of the tables, including the ends of all arrows.
    pub(crate) objects: BTreeSet<String>,
    pub(crate) arrows: Vec<Arrow>,
    pub(crate) equations: Vec<Equation>,
    pub(crate) is_enforced: bool,
    /// The applied migrations, oldest first.
    pub(crate) migrations: Vec<Migration>,
}

/// A function from the rows of a table to the rows of another, or to values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Arrow {
    pub(crate) name: String,
    pub(crate) source: String,
    /// The name of the arrow's index on the source.
    pub(crate) index: String,
    /// The target table and the slot of its unique column, or `None` if the arrow leads to a value.
    pub(crate) target: Option<(String, usize)>,
    /// Whether the value may be null.
    pub(crate) is_partial: bool,
}

/// Two paths of arrows that must lead from each row to the same result. An empty path is the identity.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Equation {
    pub(crate) name: String,
    pub(crate) paths: [Vec<String>; 2],
}

/// An arrow with the current definitions of its tables.
#[derive(Clone)]
struct BoundArrow<'a> {
    arrow: &'a Arrow,
    source: &'a Arc<Table>,
    /// The position of the arrow's index in the source.
    index: usize,
    slot: usize,
    target: Option<(&'a Arc<Table>, usize)>,
}

/// A condition on each row of a table: an arrow, which has one path, or an equation, which has two.
struct Rule<'a> {
    name: &'a str,
    source: &'a Arc<Table>,
    paths: Vec<Vec<BoundArrow<'a>>>,
}

impl Catalog {
    pub(crate) fn category(&self, name: &str) -> Result<&Arc<Category>> {
        let missing = || fail("42704", format!("there is no schema category `{name}`"));
        self.categories.get(name).ok_or_else(missing)
    }

    /// Checks that the tables still have everything that the categories use.
    pub(crate) fn check_categories(&self) -> Result<()> {
        self.categories.values().try_for_each(|category| {
            category.check(self).map_err(|cause| {
                let (name, cause) = (&category.name, cause.message());
                fail(
                    "2BP01",
                    format!("the change would break the schema category `{name}`: {cause}"),
                )
                .hint("drop the category first, and create it again in the same transaction")
            })
        })
    }
}

impl Category {
    /// Checks that the definition fits the tables.
    pub(crate) fn check(&self, catalog: &Catalog) -> Result<()> {
        self.objects.iter().try_for_each(|name| object(catalog, name).map(drop))?;
        self.rules(catalog).map(drop)
    }

    pub(crate) fn rename_object(&mut self, old: &str, new: &str) {
        self.objects.remove(old);
        self.objects.insert(new.to_owned());
        for Arrow { source, target, .. } in &mut self.arrows {
            let ends = std::iter::once(source).chain(target.as_mut().map(|it| &mut it.0));
            ends.filter(|end| *end == old).for_each(|end| new.clone_into(end));
        }
    }

    /// Returns the rules of the arrows, followed by those of the equations.
    fn rules<'a>(&'a self, catalog: &'a Catalog) -> Result<Vec<Rule<'a>>> {
        let arrows = self.arrows.iter().map(|it| it.bind(catalog)).collect::<Result<Vec<_>>>()?;
        let own = arrows.iter().map(|it| {
            Ok(Rule { name: &it.arrow.name, source: it.source, paths: vec![vec![it.clone()]] })
        });
        own.chain(self.equations.iter().map(|it| it.bind(&arrows))).collect()
    }
}

impl Arrow {
    fn bind<'a>(&'a self, catalog: &'a Catalog) -> Result<BoundArrow<'a>> {
        let (name, source) = (&self.name, object(catalog, &self.source)?);
        let index = source.indexes.iter().position(|it| it.name.as_ref() == Some(&self.index));
        let index = index.ok_or_else(|| {
            fail(
                "42704",
                format!("the arrow `{name}` needs its columns and its index `{}`", self.index),
            )
        })?;
        let slot = source.indexes[index].slots[0];
        let mut bound = BoundArrow { arrow: self, source, index, slot, target: None };
        let Some((target, key)) = &self.target else { return Ok(bound) };
        let table = object(catalog, target)?;
        if table.unique_index(&[*key]).is_none() {
            let text = format!("the arrow `{name}` needs a unique column of `{target}`");
            return Err(fail("42830", text));
        }
        let (own, other) = (source.columns[slot].column_type, table.columns[*key].column_type);
        if !own.has_cells_of(other) {
            let text = format!("the arrow `{name}` cannot compare {own} with {other}");
            return Err(fail("42804", text));
        }
        bound.target = Some((table, *key));
        Ok(bound)
    }
}

impl Equation {
    fn bind<'a>(&'a self, arrows: &[BoundArrow<'a>]) -> Result<Rule<'a>> {
        let invalid = |cause: &str| fail("42P17", format!("the equation `{}` {cause}", self.name));
        let find = |name: &String| {
            let found = arrows.iter().find(|it| it.arrow.name == *name).cloned();
            found.ok_or_else(|| invalid(&format!("uses the unknown arrow `{name}`")))
        };
        let paths = self.paths.iter().map(|path| path.iter().map(find).collect());
        let paths = paths.collect::<Result<Vec<Vec<_>>>>()?;
        let source = paths.iter().flatten().next().ok_or_else(|| invalid("has no arrow"))?.source;
        let mut ends = Vec::new();
        for path in &paths {
            let mut end = Some(&source.name);
            for BoundArrow { arrow, .. } in path {
                if end != Some(&arrow.source) {
                    let (name, end) = (&arrow.name, end.map_or("VALUE", String::as_str));
                    return Err(invalid(&format!(
                        "applies `{name}` to `{end}`, which is not its source"
                    )));
                }
                end = arrow.target.as_ref().map(|it| &it.0);
            }
            ends.push((end, path.last().map(|it| it.source.columns[it.slot].column_type)));
        }
        let are_parallel = match ends[..] {
            [(None, Some(left)), (None, Some(right))] => left.has_cells_of(right),
            _ => ends[0].0 == ends[1].0,
        };
        if !are_parallel {
            return Err(invalid("has paths that end in different tables or types"));
        }
        Ok(Rule { name: &self.name, source, paths })
    }
}

fn object<'a>(catalog: &'a Catalog, name: &str) -> Result<&'a Arc<Table>> {
    catalog.tables.get(name).ok_or_else(|| fail("42P01", format!("it needs a table `{name}`")))
}

/// Returns a path as it is written in an equation.
fn path_text(path: &[String]) -> String {
    if path.is_empty() { "IDENTITY".to_owned() } else { path.join(".") }
}
