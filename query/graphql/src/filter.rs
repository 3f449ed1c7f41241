//! Translates filters to SQL conditions.

use crate::catalog::Column;
use crate::input::Input;
use crate::limits::DEPTH_MAX;
use crate::response::{Error, Result};
use crate::scalar::Scalar;
use crate::schema::{Entity, Relation, Schema};
use crate::statement::{NO_CONDITION, Statement, all, any, quoted};

/// An entity and its alias in a statement.
#[derive(Clone)]
pub(crate) struct Scope<'s> {
    pub(crate) schema: &'s Schema,
    pub(crate) entity: &'s Entity,
    pub(crate) alias: String,
}

/// The meaning of a filter without conditions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EmptyFilter {
    /// It matches all rows, so that a client can send a filter that it has built from no conditions.
    MatchesAll,
    /// It is an error, because a forgotten variable must not make a mutation change all rows.
    Rejected,
}

/// The target of a relation as part of a statement.
pub(crate) struct Joined<'s> {
    pub(crate) scope: Scope<'s>,
    /// The `FROM` clause.
    pub(crate) from: String,
    /// The expressions that equal the columns [`Relation::from`].
    pub(crate) keys: Vec<String>,
}

impl<'s> Scope<'s> {
    pub(crate) fn new(
        schema: &'s Schema,
        entity: usize,
        statement: &mut Statement,
    ) -> Result<Self> {
        Ok(Self { schema, entity: &schema.entities[entity], alias: statement.alias()? })
    }

    /// Returns the SQL of the column at a position, as it is compared.
    pub(crate) fn column(&self, position: usize) -> String {
        self.entity.table.columns[position].comparable(&self.alias)
    }

    /// Returns a table or log with the alias.
    pub(crate) fn aliased(&self, source: &str) -> String {
        format!("{} AS {}", quoted(source), self.alias)
    }

    pub(crate) fn join(
        &self,
        relation: &Relation,
        statement: &mut Statement,
    ) -> Result<Joined<'s>> {
        let scope = Self::new(self.schema, relation.target, statement)?;
        let from = scope.aliased(&scope.entity.table.name);
        let keys = relation.to.iter().map(|it| scope.column(*it)).collect();
        let Some(junction) = &relation.junction else { return Ok(Joined { scope, from, keys }) };
        // Several rows of the junction table may connect the same two rows.
        let (alias, count) = (statement.alias()?, junction.near.len());
        let columns = junction.near.iter().chain(&junction.far).enumerate();
        let columns: Vec<_> =
            columns.map(|(index, it)| format!("j.{} AS \"#{index}\"", quoted(it))).collect();
        let key = |index| format!("{alias}.\"#{index}\"");
        let on: Vec<_> =
            (count..).zip(keys).map(|(index, it)| format!("{} = {it}", key(index))).collect();
        let (columns, table) = (columns.join(", "), quoted(&junction.table));
        let from = format!(
            "(SELECT DISTINCT {columns} FROM {table} AS j) AS {alias} JOIN {from} ON {}",
            all(&on)
        );
        Ok(Joined { scope, from, keys: (0..count).map(key).collect() })
    }

    /// Returns the conditions in the arguments of a field that reads rows: `where`, `filter`, and those such as `age_gt`.
    pub(crate) fn conditions(
        &self,
        arguments: &Input,
        statement: &mut Statement,
    ) -> Result<Vec<String>> {
        let mut conditions = Vec::new();
        for (name, value) in arguments.members() {
            if let Some((field, operator)) = name.rsplit_once('_') {
                let comparisons = Input::Object(vec![(operator.to_owned(), value.clone())]);
                conditions.extend(self.compare(
                    self.entity.column(field)?,
                    &comparisons,
                    statement,
                )?);
            } else if matches!(&**name, "where" | "filter") && *value != Input::Null {
                conditions.push(self.filter(value, EmptyFilter::MatchesAll, 1, statement)?);
            }
        }
        Ok(conditions)
    }

    /// Returns the condition of a filter, which is nested in `depth - 1` others.
    pub(crate) fn filter(
        &self,
        filter: &Input,
        empty: EmptyFilter,
        depth: usize,
        statement: &mut Statement,
    ) -> Result<String> {
        if depth > DEPTH_MAX {
            return Err(Error::limit(format!("filters can be nested {DEPTH_MAX} levels deep")));
        }
        let checked = |conditions: Vec<String>| match empty {
            EmptyFilter::Rejected if conditions.is_empty() => Err(Error::input(
                "a filter of a mutation has no condition: check that its variables have values",
            )),
            _ => Ok(without_omitted(conditions, all)),
        };
        let mut conditions = Vec::new();
        for (name, value) in filter.object()? {
            if *value == Input::Null {
                return Err(null_operand(name));
            }
            let mut nested = |it| self.filter(it, empty, depth + 1, statement);
            conditions.push(match (&**name, self.entity.link(name)) {
                ("and", _) => checked(value.items().iter().map(nested).collect::<Result<_>>()?)?,
                ("or", _) => {
                    without_omitted(value.items().iter().map(nested).collect::<Result<_>>()?, any)
                }
                ("not", _) => {
                    without_omitted(vec![nested(value)?], |it| format!("(NOT {})", it[0]))
                }
                (_, Some((_, relation))) => {
                    let Joined { scope, from, keys } = self.join(relation, statement)?;
                    let pairs = keys.iter().zip(&relation.from);
                    let mut inner: Vec<_> =
                        pairs.map(|(key, own)| format!("{key} = {}", self.column(*own))).collect();
                    let condition = scope.filter(value, empty, depth + 1, statement)?;
                    // Only `{}` itself tests whether there is a related row.
                    if condition == NO_CONDITION && !value.members().is_empty() {
                        continue;
                    }
                    inner.push(condition);
                    format!("(EXISTS (SELECT 1 FROM {from} WHERE {}))", all(&inner))
                }
                _ => all(&self.compare(self.entity.column(name)?, value, statement)?),
            });
        }
        checked(conditions)
    }

    /// Returns the conditions of an object such as `{gt: 1, lt: 5}`.
    fn compare(
        &self,
        column: &Column,
        comparisons: &Input,
        statement: &mut Statement,
    ) -> Result<Vec<String>> {
        let (scalar, value) = (column.scalar, self.value_at(column, comparisons, statement)?);
        let left = if scalar == Scalar::Json { scalar.cast(&value) } else { value.clone() };
        let mut conditions = Vec::new();
        for (name, operand) in comparisons.object()? {
            let mut bind = |it: &Input| match it {
                Input::Null => Err(null_operand(name)),
                it => statement.operand(scalar, scalar.parameter(it)?),
            };
            let operator = match &**name {
                "path" if *operand == Input::Null => return Err(null_operand(name)),
                "path" | "tokenizer" => continue,
                "isNull" => {
                    let Input::Boolean(is_null) = operand else { return Err(null_operand(name)) };
                    // A response shows JSON's null like that of SQL.
                    let value = match scalar {
                        Scalar::Json => format!("nullif(json_type({value}), 'null')"),
                        _ => value.clone(),
                    };
                    conditions
                        .push(format!("({value} IS {}NULL)", if *is_null { "" } else { "NOT " }));
                    continue;
                }
                "in" if *operand != Input::Null => {
                    let items =
                        operand.items().iter().map(bind).collect::<Result<Vec<_>>>()?.join(", ");
                    conditions.push(if items.is_empty() {
                        any(&[])
                    } else {
                        format!("{left} IN ({items})")
                    });
                    continue;
                }
                "match" => {
                    let arguments = self.text_arguments(column, &bind(operand)?, comparisons);
                    conditions.push(format!("match({arguments})"));
                    continue;
                }
                "ne" => "<>",
                "gt" => ">",
                "gte" => ">=",
                "lt" => "<",
                "lte" => "<=",
                "like" => "LIKE",
                "ilike" => "ILIKE",
                _ => "=",
            };
            conditions.push(format!("{left} {operator} {}", bind(operand)?));
            if scalar == Scalar::Json && !matches!(operator, "=" | "<>") {
                // JSON values of different types have an order too, which is not what `gt: 5` means.
                conditions.push(format!("json_type({value}) = '{}'", json_type(operand)));
            }
        }
        // A client's JSON encoder turns `{eq: undefined}` into `{}`.
        if conditions.is_empty() {
            return Err(Error::input(format!("the filter of `{}` has no comparison", column.name)));
        }
        Ok(conditions)
    }

    /// Returns the SQL of a column, or of the part of a JSON column that the member `path` of `arguments` selects.
    pub(crate) fn value_at(
        &self,
        column: &Column,
        arguments: &Input,
        statement: &mut Statement,
    ) -> Result<String> {
        let value = column.value(&self.alias);
        let Some(path) = arguments.text("path") else { return Ok(value) };
        Ok(format!("CAST(json_extract({value}, {}) AS text)", statement.bind_text(path)?))
    }

    /// Returns the arguments of `match` or `bm25`. `options` selects the tokenizer, so that an index never changes a result.
    pub(crate) fn text_arguments(&self, column: &Column, query: &str, options: &Input) -> String {
        let tokenizer =
            if options.text("tokenizer") == Some("ENGLISH") { "english" } else { "default" };
        format!("{}, {query}, '{tokenizer}'", column.searchable(&self.alias))
    }
}

/// Combines the conditions of some filters, except for the empty ones. If all are empty, so is the result.
fn without_omitted(mut conditions: Vec<String>, combine: fn(&[String]) -> String) -> String {
    let omitted = conditions.extract_if(.., |it| it == NO_CONDITION).last();
    omitted.filter(|_| conditions.is_empty()).unwrap_or_else(|| combine(&conditions))
}

fn null_operand(name: &str) -> Error {
    Error::input(format!("`{name}` must not be null in a filter: omit it, or use `isNull`"))
}

fn json_type(value: &Input) -> &'static str {
    match value {
        Input::Null => "null",
        Input::Boolean(_) => "boolean",
        Input::Number(_) => "number",
        Input::Text(_) => "string",
        Input::List(_) => "array",
        Input::Object(_) => "object",
    }
}
