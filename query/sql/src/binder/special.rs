//! Binds the constructors of arrays and records, and the calls whose types no signature can state.

use datafusion::functions::core::expr_fn::nullif;
use datafusion::logical_expr::Operator;
use pyralog_values::cast::Context;
use pyralog_values::key::{self, Purpose};
use pyralog_values::{Datum, Declared, Error, Result, Type};

use super::choice::branches_of;
use super::names::idents;
use super::{Binder, Typed};
use crate::ast::{Expr as Sql, FunctionArg, FunctionArgExpr, FunctionArguments};
use crate::syntax::{dotted, name};

impl Binder<'_> {
    /// Binds `ARRAY[…]`. If it is cast to an array type, each element is cast instead.
    pub(super) fn array(&mut self, elements: &[Sql], to: Option<&Declared>) -> Result<Typed> {
        let leaf = to.map(|to| {
            let leaf = std::iter::successors(Some(&to.sql_type), |it| it.element()).last();
            Declared { sql_type: leaf.unwrap_or(&to.sql_type).clone(), modifier: to.modifier }
        });
        let element = |expr: &Sql| match (expr, &leaf) {
            (Sql::Array(inner), _) => self.array(&inner.elem, to),
            (_, Some(leaf)) => {
                let value = self.expression(expr)?;
                if value.sql_type.element().is_some() {
                    Ok(value)
                } else {
                    self.convert(value, leaf, Context::Explicit)
                }
            }
            _ => self.expression(expr),
        };
        let elements = elements.iter().map(element).collect::<Result<Vec<_>>>()?;
        match leaf.filter(|_| elements.is_empty()) {
            Some(leaf) => Typed::constant(&Datum::List(Vec::new()), leaf.sql_type.array()),
            None => self.array_of(elements),
        }
    }

    fn array_of(&mut self, elements: Vec<Typed>) -> Result<Typed> {
        if elements.is_empty() {
            // Like the literal, it takes the type that its context needs.
            return Ok(Typed::text("{}", Type::Unknown));
        }
        let elements = self.common(elements, "ARRAY")?;
        let sql_type = elements[0].sql_type.clone().array();
        match elements.iter().map(Typed::literal).collect() {
            Some(constants) => Typed::constant(&Datum::List(constants), sql_type),
            None => self.call_as("$array", elements, sql_type),
        }
    }

    /// Binds `nullif` for a value that must be computed only once.
    fn volatile_nullif(&mut self, value: Typed, other: Typed) -> Result<Typed> {
        let other = self.unify(other, &value.sql_type)?;
        if self.key(&value, Purpose::Equality)? != value {
            let what = format!("nullif of a volatile value of type {}", value.sql_type);
            return Err(Error::unsupported(what).hint("compute the value in a subquery"));
        }
        Ok(Typed::new(nullif(value.expr, other.expr), value.sql_type))
    }

    pub(super) fn record(&mut self, fields: Vec<(String, Typed)>, is_row: bool) -> Result<Typed> {
        if fields.is_empty() {
            return Err(Error::unsupported("a row without fields"));
        }
        let (names, values): (Vec<_>, Vec<_>) = fields.into_iter().unzip();
        let values = values.into_iter().map(|it| self.written(it)).collect::<Result<Vec<_>>>()?;
        let members: pyralog_values::Members =
            names.into_iter().zip(values.iter().map(|it| it.sql_type.clone())).collect();
        self.call_as("$record", values, Type::Record(members.row_if(is_row)))
    }

    /// Returns the fields of `(a, b)` or `ROW(a, t.*)`, or `None` for another expression.
    pub(super) fn row_constructor(&mut self, expr: &Sql) -> Result<Option<Vec<Typed>>> {
        match expr {
            Sql::Nested(inner) => self.row_constructor(inner),
            Sql::Tuple(fields) => {
                fields.iter().map(|it| self.expression(it)).collect::<Result<_>>().map(Some)
            }
            Sql::Function(call)
                if dotted(&call.name).eq_ignore_ascii_case("row")
                    && let FunctionArguments::List(list) = &call.args =>
            {
                let mut fields = Vec::new();
                for argument in &list.args {
                    match argument {
                        FunctionArg::Unnamed(FunctionArgExpr::Expr(it)) => {
                            fields.push(self.expression(it)?);
                        }
                        FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(range)) => {
                            fields.extend(
                                self.range_items(&idents(range))?.into_iter().map(|it| it.value),
                            );
                        }
                        other => {
                            return Err(Error::new(
                                "42601",
                                format!("{other} is not a field of a row"),
                            ));
                        }
                    }
                }
                Ok(Some(fields))
            }
            _ => Ok(None),
        }
    }

    /// Binds `(a, b)`, `ROW(a, b)`, `STRUCT(a AS x, b)` or `{x: a}`.
    pub(super) fn record_constructor(&mut self, expr: &Sql) -> Result<Typed> {
        let numbered = |position: usize| format!("f{}", position + 1);
        let fields = match expr {
            Sql::Dictionary(fields) => fields
                .iter()
                .map(|it| Ok((it.key.value.clone(), self.expression(&it.value)?)))
                .collect::<Result<_>>()?,
            Sql::Struct { values, fields } if fields.is_empty() => {
                let field = |(position, value): (usize, &Sql)| match value {
                    Sql::Named { expr, name: alias } => Ok((name(alias), self.expression(expr)?)),
                    other => Ok((numbered(position), self.expression(other)?)),
                };
                values.iter().enumerate().map(field).collect::<Result<_>>()?
            }
            _ => {
                let fields = self
                    .row_constructor(expr)?
                    .ok_or_else(|| Error::unsupported("this form of a row"))?;
                fields
                    .into_iter()
                    .enumerate()
                    .map(|(position, it)| (numbered(position), it))
                    .collect()
            }
        };
        self.record(fields, !matches!(expr, Sql::Dictionary(_) | Sql::Struct { .. }))
    }

    /// Binds a call that has no declaration. Returns the arguments if `function` is not such a call.
    pub(super) fn special(
        &mut self,
        function: &str,
        mut values: Vec<Typed>,
    ) -> Result<Result<Typed, Vec<Typed>>> {
        let result = match (function, values.len()) {
            ("coalesce", 1..) | ("nvl" | "ifnull", 2) => {
                let values = self.common(values, "coalesce")?;
                // A `CASE` would call a function such as `random()` once to test the value, and again to return it.
                if values.iter().rev().skip(1).any(|it| it.expr.is_volatile()) {
                    let sql_type = values[0].sql_type.clone();
                    return self.call_as("$coalesce", values, sql_type).map(Ok);
                }
                let tests = values[..values.len() - 1]
                    .iter()
                    .map(|it| self.repeated(it).map(|it| it.expr.is_not_null()));
                branches_of(tests.collect::<Result<_>>()?, values)
            }
            ("nvl2", 3) => {
                let test = values.remove(0).expr.is_not_null();
                branches_of(vec![test], self.common(values, "nvl2")?)
            }
            ("nullif", 2) => {
                let (other, mut value) = (values.swap_remove(1), values.swap_remove(0));
                if value.sql_type == Type::Unknown {
                    value = self.unify(value, &Self::common_type([&other], "nullif")?.general())?;
                }
                // The result has the type that the value needs for the comparison.
                if value.sql_type.digits().is_some() || value.sql_type == Type::Numeric {
                    let wider = match other.sql_type {
                        Type::Real | Type::Double => Type::Double,
                        Type::Decimal(..) | Type::Numeric => Type::Numeric,
                        _ => value.sql_type.clone(),
                    };
                    value = self.coerce(value, &wider.into(), Context::Implicit)?;
                }
                if value.expr.is_volatile() {
                    return self.volatile_nullif(value, other).map(Ok);
                }
                let compared = self.repeated(&value)?;
                branches_of(
                    vec![self.compare(compared, Operator::Eq, other)?],
                    vec![Typed::null(value.sql_type.clone()), value],
                )
            }
            ("greatest" | "least", 1..) => {
                let values = self.common(values, function)?;
                let sql_type = values[0].sql_type.clone();
                key::key_type(&sql_type, Purpose::Order)?;
                self.call_as(&format!("${function}"), values, sql_type)?
            }
            // An overload would also attract the calls whose array has no type yet.
            ("array_position", 2)
                if let Type::CatalogVector(element) = values[0].sql_type.clone() =>
            {
                values[0] = self.cast(values[0].take(), &Type::Array(element))?;
                let position = self.call(function, values)?;
                self.call("-", vec![position, super::literal::number("1")?])?
            }
            ("make_array" | "make_list", _) => self.array_of(values)?,
            ("named_struct", count) if count % 2 == 0 => {
                let field =
                    |pair: &[Typed]| Some((pair[0].literal_text()?.to_owned(), pair[1].clone()));
                let fields = values.chunks(2).map(field).collect::<Option<_>>();
                self.record(
                    fields.ok_or_else(|| {
                        Error::new("42804", "the names of named_struct must be constant strings")
                    })?,
                    false,
                )?
            }
            ("pg_typeof", 1) => Typed::text(values[0].sql_type.to_string(), Type::Text),
            ("grouping", 1..=31) => {
                self.check_aggregate_allowed(self.levels.len() - 1)?;
                let column = self.new_column("grouping", Type::Integer.arrow());
                self.level()
                    .groupings
                    .push((values.into_iter().map(|it| it.expr).collect(), column.clone()));
                Typed::new(column.into(), Type::Integer)
            }
            (super::ASOF_MARKER, 0) => self.call_as(function, values, Type::Boolean)?,
            _ => return Ok(Err(values)),
        };
        Ok(Ok(result))
    }

    /// Binds a call of a type's name, such as `text(1)`, as a cast.
    pub(super) fn cast_function(
        &mut self,
        function: &str,
        values: &[Typed],
    ) -> Option<Result<Typed>> {
        let (to, [value]) = (Type::named(function)?, values) else { return None };
        Some(self.coerce(value.clone(), &to.into(), Context::Explicit))
    }
}
