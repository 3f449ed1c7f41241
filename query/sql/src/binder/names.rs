//! Resolves the names in expressions: columns, whole rows, nested fields and subscripts.

use std::ops::ControlFlow;

use datafusion::arrow::datatypes::DataType;
use datafusion::functions::core::expr_fn::get_field;
use datafusion::logical_expr::Expr;
use pyralog_values::{Error, Result, Type};

use super::scope::{Item, Range, choose};
use super::{Binder, Typed, nodes};
use crate::ast::{
    self, AccessExpr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Subscript,
};
use crate::functions::Call;
use crate::suggestion::{listed, nearest};
use crate::syntax::{SUBSCRIPT, arguments, dotted, name, place};
use crate::walk::visit_expressions;

impl Binder<'_> {
    /// Records the names that may stand for a whole row.
    pub(super) fn find_bare_names(&mut self, query: &ast::Query) {
        let _flow: ControlFlow<()> = visit_expressions(query, |expr| {
            match expr {
                ast::Expr::Identifier(it) => drop(self.bare_names.insert(it.value.to_lowercase())),
                ast::Expr::Function(ast::Function {
                    args: FunctionArguments::List(list), ..
                }) => {
                    for argument in &list.args {
                        if let FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(it)) =
                            argument
                        {
                            self.bare_names
                                .extend(idents(it).last().map(|it| it.value.to_lowercase()));
                        }
                    }
                }
                _ => {}
            }
            ControlFlow::Continue(())
        });
    }

    /// Resolves a name with dots. Its start is a column, with or without a qualifier, and the rest are fields.
    pub(super) fn path(&mut self, parts: &[Ident]) -> Result<Item> {
        let (mut item, length) = self.column(parts)?;
        for field in &parts[length..] {
            item = self.field(item, field)?;
        }
        Ok(item)
    }

    /// Returns the column with which a name starts, and the number of its parts.
    fn column(&mut self, parts: &[Ident]) -> Result<(Item, usize)> {
        let range = self.find_range(&parts[..1]).filter(|_| parts.len() > 1);
        if let Some((level, range)) = range {
            if let Some(item) = range.items.find(&parts[1])?.cloned() {
                return Ok((self.of_level(level, item)?, 2));
            }
            if let Some(document) = range.document.clone() {
                return Ok((self.of_level(level, Item::new("", document))?, 1));
            }
        }
        for (level, names) in self.levels.iter().enumerate().rev() {
            // Any name can be selected from text, which would hide that a column of the table is misspelled.
            let is_meant = |it: &&Item| {
                range.is_none() || matches!(it.value.sql_type, Type::Record(_) | Type::Map(_))
            };
            if let Some(item) = names.find(&parts[0])?.filter(is_meant).cloned() {
                return Ok((self.of_level(level, item)?, 1));
            }
        }
        for length in 2..parts.len() {
            if let Some((level, range)) = self.find_range(&parts[..length])
                && let Some(item) = range.items.find(&parts[length])?.cloned()
            {
                return Ok((self.of_level(level, item)?, length + 1));
            }
        }
        if parts.len() == 1 && self.find_range(parts).is_some() {
            return Ok((Item::new(&name(&parts[0]), self.whole_row(parts)?), 1));
        }
        match self.levels.last().map(|it| it.aliases.find(&parts[0])).transpose()?.flatten() {
            Some(item) if range.is_none() => Ok((item.clone(), 1)),
            _ => Err(self.missing_column(parts)),
        }
    }

    /// Returns the nearest range with a name, and its level. Only the name of a table can have qualifiers.
    fn find_range(&self, parts: &[Ident]) -> Option<(usize, &Range)> {
        let last = parts.last()?;
        let whole = || parts.iter().map(|it| &*it.value).collect::<Vec<_>>().join(".");
        let is_meant = |it: &&Range| match parts {
            [_] => {
                it.is_named(last) || it.is_table && it.name.rsplit('.').next() == Some(&last.value)
            }
            _ => it.is_table && (it.is_named(last) || it.name.eq_ignore_ascii_case(&whole())),
        };
        self.levels
            .iter()
            .enumerate()
            .rev()
            .find_map(|(level, it)| Some((level, it.ranges().find(is_meant)?)))
    }

    fn range(&self, parts: &[Ident]) -> Result<(usize, &Range)> {
        self.find_range(parts).ok_or_else(|| {
            let last = parts.last();
            Error::new(
                "42P01",
                format!("there is no table `{}` in FROM", last.map_or("", |it| &it.value)),
            )
            .at(last.and_then(|it| place(it.span)))
        })
    }

    /// Returns the columns of `name.*`. The name can also be that of a record.
    pub(super) fn range_items(&mut self, parts: &[Ident]) -> Result<Vec<Item>> {
        let (level, range) = match self.range(parts) {
            Ok(found) => found,
            Err(error) => {
                return self.path(parts).map_err(|_| error).and_then(|it| self.fields_of(&it));
            }
        };
        let items: Vec<_> = range.items.visible().map(Item::selected).collect();
        items.into_iter().map(|it| self.of_level(level, it)).collect()
    }

    /// Returns a row of a range as a record, which is null if an outer join has found none.
    pub(super) fn whole_row(&mut self, parts: &[Ident]) -> Result<Typed> {
        let (level, range) = self.range(parts)?;
        let (presence, is_scalar) = (range.presence.clone(), range.is_scalar);
        let mut items = self.range_items(parts)?;
        if is_scalar {
            return Ok(items.swap_remove(0).value);
        }
        let is_row = !items.iter().any(|it| it.is_foreign);
        let row = self.record(items.into_iter().map(|it| (it.name, it.value)).collect(), is_row)?;
        let Some(presence) = presence else { return Ok(row) };
        let presence = self.of_level(level, Item::new("", Typed::boolean(presence)))?.value;
        let absent = Typed::null(row.sql_type.clone());
        self.case(presence, row, absent)
    }

    /// Makes a column of an enclosing query usable in the current one.
    fn of_level(&mut self, level: usize, mut item: Item) -> Result<Item> {
        if level + 1 < self.levels.len() {
            item.value.expr = self.outer(level, item.value.expr)?;
        }
        Ok(item)
    }

    /// Turns the columns of an expression into references from a subquery to the query at `level`.
    pub(super) fn outer(&mut self, level: usize, expr: Expr) -> Result<Expr> {
        nodes::substitute(expr, &mut |it| {
            let column = it.try_as_col()?;
            self.outer_references.push((level, column.clone()));
            Some(Expr::OuterReferenceColumn(self.fields.get(column)?.clone(), column.clone()))
        })
    }

    /// Reverses [`Self::outer`] for the references that have been made since the position `start` of the list.
    pub(super) fn local(&self, level: usize, start: usize, expr: Expr) -> Result<Expr> {
        expr_without_outer(expr, &|column| {
            self.outer_references[start..].iter().any(|it| it.0 == level && it.1 == *column)
        })
    }

    /// Selects a field of a record, a map or a document.
    pub(super) fn field(&mut self, parent: Item, field: &Ident) -> Result<Item> {
        let Type::Record(fields) = &parent.value.sql_type else {
            let own = parent.value.sql_type.clone();
            let value = self
                .call("$field", vec![parent.value, Typed::text(&field.value, Type::Text)])
                .map_err(|_| {
                    let error = Error::new(
                        "42809",
                        format!("a value of type {own} has no field `{}`", field.value),
                    );
                    let error = if own.element().is_some() {
                        error.hint("select an element first, as in x[1].name, or use unnest")
                    } else {
                        error
                    };
                    error.at(place(field.span))
                })?;
            return Ok(Item { is_foreign: true, ..Item::new(&field.value, value) });
        };
        let similar = fields
            .iter()
            .enumerate()
            .filter(|it| it.1.0.to_lowercase() == field.value.to_lowercase());
        let Some(position) = choose(field, similar.map(|(at, it)| (at, &*it.0, true)))? else {
            let names: Vec<_> = fields.iter().map(|it| &*it.0).collect();
            let error = Error::new(
                "42703",
                format!("there is no field `{}` in `{}`", field.value, parent.name),
            );
            return Err(suggest(error, &field.value, &names, "fields").at(place(field.span)));
        };
        self.field_at(&parent, position)
    }

    /// Returns all fields of a record.
    pub(super) fn fields_of(&mut self, record: &Item) -> Result<Vec<Item>> {
        let Type::Record(fields) = &record.value.sql_type else {
            return Err(Error::new(
                "42809",
                format!("a value of type {} has no fields", record.value.sql_type),
            ));
        };
        (0..fields.len()).map(|it| self.field_at(record, it)).collect()
    }

    fn field_at(&mut self, record: &Item, position: usize) -> Result<Item> {
        let Type::Record(fields) = &record.value.sql_type else {
            unreachable!("the caller has checked the type")
        };
        let (name, sql_type) = fields[position].clone();
        let value = match (Call::of(&record.value.expr), self.stored_type(&record.value.expr)) {
            (Some((call, values)), _) if call.declaration.signature.name == "$record" => {
                Typed::new(values[position].clone(), sql_type)
            }
            // A scan reads only the fields that are selected directly from its columns. A required field has a value even in a null
            // record.
            (Some((_, [stored])), Some(DataType::Struct(all))) if all[position].is_nullable() => {
                self.conform(
                    get_field(stored.clone(), name.as_str()),
                    all[position].data_type(),
                    sql_type,
                )?
            }
            _ if fields[..position].iter().any(|it| it.0 == name) => {
                return Err(Error::unsupported(format!("selecting the repeated field `{name}`")));
            }
            _ => Typed::new(get_field(self.repeated(&record.value)?.expr, name.as_str()), sql_type),
        };
        Ok(Item { is_foreign: record.is_foreign, ..Item::new(&name, value) })
    }

    /// Returns the foreign representation of a column of a file or of one of its fields, if the expression imports one.
    fn stored_type(&self, expr: &Expr) -> Option<DataType> {
        let (_, [stored]) =
            Call::of(expr).filter(|it| it.0.declaration.signature.name == "$import")?
        else {
            return None;
        };
        let (mut root, mut path) = (stored, Vec::new());
        while let Expr::ScalarFunction(call) = root
            && let ("get_field", [parent, name]) = (call.name(), &call.args[..])
        {
            path.push(name.as_literal()?.try_as_str()??);
            root = parent;
        }
        let (Expr::Column(column) | Expr::OuterReferenceColumn(_, column)) = root else {
            return None;
        };
        let root = self.fields.get(column).filter(|_| !self.masked.contains(column))?;
        let field = path.into_iter().try_rfold(root, |parent, name| match parent.data_type() {
            DataType::Struct(all) => Some(all.find(name)?.1),
            _ => None,
        });
        Some(field?.data_type().clone())
    }

    /// Binds a value that is followed by fields and subscripts.
    pub(super) fn access(&mut self, root: &ast::Expr, mut chain: &[AccessExpr]) -> Result<Item> {
        let mut item = if let Some(start) = dotted_names(root) {
            let mut parts = start.to_vec();
            while let [AccessExpr::Dot(next), rest @ ..] = chain
                && let Some(names) = dotted_names(next)
            {
                parts.extend_from_slice(names);
                chain = rest;
            }
            self.path(&parts)?
        } else if let ast::Expr::Nested(inner) = root
            && let ast::Expr::Cast { expr, data_type: ast::DataType::Array(_), .. } = &**inner
            && let Some(Ok(vector)) = dotted_names(expr).map(|it| self.path(it))
            && matches!(vector.value.sql_type, Type::CatalogVector(_))
        {
            // Such an array still starts at 0.
            vector
        } else {
            self.item(root)?
        };
        let is_slice =
            |it: &AccessExpr| matches!(it, AccessExpr::Subscript(Subscript::Slice { .. }));
        if chain.len() > 1
            && chain.iter().any(is_slice)
            && item.value.sql_type.element().and_then(Type::element).is_some()
        {
            return Err(Error::unsupported("a slice of several dimensions")
                .hint("put each subscript in parentheses, as in (a[1])[2:3]"));
        }
        for step in chain {
            item = match step {
                AccessExpr::Dot(step) if let Some(names) = dotted_names(step) => {
                    names.iter().try_fold(item, |parent, it| self.field(parent, it))?
                }
                AccessExpr::Dot(index) | AccessExpr::Subscript(Subscript::Index { index }) => {
                    self.index(item, index)?
                }
                AccessExpr::Subscript(Subscript::Slice { lower_bound, upper_bound, stride }) => {
                    let bounds = [lower_bound, upper_bound, stride];
                    let pattern = bounds.map(|it| if it.is_some() { "x" } else { "" }).join(":");
                    let value = self.slice(
                        item.value,
                        pattern.strip_suffix(':').unwrap_or(&pattern),
                        bounds.into_iter().flatten(),
                    )?;
                    Item { value, ..item }
                }
            };
        }
        Ok(item)
    }

    fn index(&mut self, item: Item, index: &ast::Expr) -> Result<Item> {
        if let ast::Expr::Function(call) = index
            && dotted(&call.name) == SUBSCRIPT
            && let Some([ast::Expr::Value(pattern), bounds @ ..]) = arguments(call).as_deref()
        {
            let value = self.slice(
                item.value,
                &pattern.value.clone().into_string().unwrap_or_default(),
                bounds.iter().copied(),
            )?;
            return Ok(Item { value, ..item });
        }
        let value = match (&item.value.sql_type, index) {
            (Type::Tensor(_), ast::Expr::Identifier(it)) if name(it) == "newaxis" => {
                self.slice(item.value, "+", [])?
            }
            (Type::Tensor(_), _) => self.slice(item.value, "x", [index])?,
            (Type::Record(_), _) => {
                let field =
                    self.expression(index)?.literal_text().map(|it| Ident::with_quote('"', it));
                return self.field(
                    item,
                    &field.ok_or_else(|| {
                        Error::new("42804", "the subscript of a record must be a constant string")
                    })?,
                );
            }
            _ => {
                let (mut value, mut index) = (item.value.clone(), self.expression(index)?);
                // A field of lists becomes mixed by a single other value, which must not move the positions.
                if value.sql_type == Type::Mixed
                    && index.sql_type.is_number()
                    && !is_in_document(&value.expr)
                {
                    value = self.cast(value, &Type::Mixed.array())?;
                }
                if value.sql_type.element().is_some() {
                    index = self.convert(
                        index,
                        &Type::BigInt.into(),
                        pyralog_values::cast::Context::Assignment,
                    )?;
                }
                self.call("$element", vec![value, index])?
            }
        };
        Ok(Item { value, ..item })
    }

    /// Applies a subscript whose pattern has an `x` for each of the integers.
    fn slice<'e>(
        &mut self,
        value: Typed,
        pattern: &str,
        integers: impl IntoIterator<Item = &'e ast::Expr>,
    ) -> Result<Typed> {
        let is_tensor = matches!(value.sql_type, Type::Tensor(_));
        let mut arguments = vec![value];
        for integer in integers {
            let integer = self.expression(integer)?;
            let context = if is_tensor {
                pyralog_values::cast::Context::Implicit
            } else {
                pyralog_values::cast::Context::Assignment
            };
            arguments.push(self.convert(integer, &Type::BigInt.into(), context)?);
        }
        if is_tensor {
            arguments.insert(1, Typed::text(pattern, Type::Text));
            return self.call(SUBSCRIPT, arguments);
        }
        if !["x:x", "x:", ":x", ":"].contains(&pattern) {
            return Err(Error::new(
                "42804",
                "only a tensor can have several subscripts, or a slice with a step",
            ));
        }
        if pattern.starts_with(':') {
            arguments.insert(1, Typed::big_integer(i32::MIN.into()));
        }
        arguments.resize(3, Typed::big_integer(i32::MAX.into()));
        self.call("$slice", arguments)
    }

    fn missing_column(&self, parts: &[Ident]) -> Error {
        let range = self.find_range(&parts[..1]).filter(|_| parts.len() > 1).map(|it| it.1);
        let wanted = &parts[usize::from(range.is_some())];
        let scopes = self
            .levels
            .iter()
            .rev()
            .filter(|it| !it.is_hidden)
            .flat_map(|it| &it.scopes)
            .map(|it| &it.items);
        let all = range.map_or_else(|| scopes.collect(), |it| vec![&it.items]);
        let names: Vec<_> =
            all.into_iter().flat_map(super::Items::visible).map(|it| &*it.name).collect();
        // The parser splits an unquoted name at a dot, a hyphen or a space.
        let is_split = |it: &&&str| {
            it.strip_prefix(&wanted.value).is_some_and(|rest| rest.starts_with(['.', '-', ' ']))
        };
        let error = match (range, parts) {
            (None, [_, _, ..]) if !names.iter().any(|it| is_split(&it)) => {
                Error::new("42P01", format!("there is no table or column `{}`", wanted.value))
            }
            _ => Error::new("42703", format!("there is no column `{}`", wanted.value)),
        };
        suggest(
            error,
            names.iter().find(is_split).map_or(&wanted.value, |it| it),
            &names,
            "columns",
        )
        .at(place(wanted.span))
    }
}

/// Returns whether an expression is a path into JSON text, such as `value.items`.
fn is_in_document(expr: &Expr) -> bool {
    Call::of(expr).is_some_and(|(call, arguments)| {
        matches!(&*call.declaration.signature.name, "$field" | "$element")
            && (matches!(call.types[0], Type::Text | Type::Json | Type::Jsonb)
                || call.types[0] == Type::Mixed && is_in_document(&arguments[0]))
    })
}

fn suggest(error: Error, wanted: &str, names: &[&str], kind: &str) -> Error {
    match nearest(wanted, names) {
        Some(name)
            if name.contains(|it: char| !it.is_alphanumeric() && it != '_')
                || name.eq_ignore_ascii_case(wanted) && name != name.to_lowercase() =>
        {
            error.hint(format!("did you mean \"{name}\"? This name needs double quotes"))
        }
        Some(name) => error.hint(format!("did you mean `{name}`?")),
        None if names.is_empty() => error,
        None => error.hint(format!("available {kind}: {}", listed(names))),
    }
}

/// Turns some references to an enclosing query into columns. Those within subqueries stay references.
fn expr_without_outer(
    expr: Expr,
    is_local: &dyn Fn(&datafusion::common::Column) -> bool,
) -> Result<Expr> {
    use datafusion::common::tree_node::{Transformed, TreeNode as _};
    let local = expr.transform_up(|it| match it {
        Expr::OuterReferenceColumn(_, column) if is_local(&column) => {
            Ok(Transformed::yes(column.into()))
        }
        other => Ok(Transformed::no(other)),
    });
    local.map(|it| it.data).map_err(crate::functions::from_datafusion)
}

pub(super) fn idents(name: &ast::ObjectName) -> Vec<Ident> {
    name.0.iter().filter_map(|it| it.as_ident()).cloned().collect()
}

pub(super) fn dotted_names(expr: &ast::Expr) -> Option<&[Ident]> {
    match expr {
        ast::Expr::Identifier(it) => Some(std::slice::from_ref(it)),
        ast::Expr::CompoundIdentifier(all) => Some(all),
        _ => None,
    }
}
