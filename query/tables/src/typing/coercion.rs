//! Finds the types of operands, and converts them to a common type (chapter 10 of the `PostgreSQL` manual).

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion::common::{Column, DFSchema, ScalarValue};
use datafusion::logical_expr::binary::BinaryTypeCoercer;
use datafusion::logical_expr::{
    AggregateUDF, ColumnarValue, Expr, ExprSchemable as _, LogicalPlanBuilder, ScalarUDF, Subquery,
    cast, lit,
};
use pyralog_engine::Function;
use pyralog_engine::padded::{self, TYPE_KEY};

use crate::column_type::ColumnType::{
    self, BigInt, Boolean, Bytea, Char, Date, Double, Integer, Numeric, PlainNumeric, Real,
    SmallInt, Text, Timestamp, TimestampTz, Uuid, Varchar,
};
use crate::error::{Result, fail};
use crate::json::JSONB;
use crate::scalar::decimal::Decimal;
use crate::uuid::IN_FILE;

/// The context in which one expression is typed.
pub(super) struct Typer<'a> {
    pub(super) schema: &'a DFSchema,
    pub(super) time_zone: Arc<str>,
    pub(super) sum: &'a Arc<AggregateUDF>,
    pub(super) budget: &'a pyralog_engine::tensors::Budget,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Operand {
    Typed(ColumnType),
    /// A string literal, a text parameter or `NULL`, which takes its type from the other operands.
    Untyped,
    /// A parameter whose type the engine has yet to infer.
    Pending,
    /// A value for which the engine has its own rules, such as a list or a mixed value of a log.
    Foreign,
}

/// Returns the text of a string literal.
pub(super) fn text(expr: &Expr) -> Option<&str> {
    expr.as_literal()?.try_as_str()?
}

/// Returns whether a column stands for a parameter, as in an expression over single rows.
pub(super) fn is_parameter(column: &Column) -> bool {
    column.relation.is_none() && column.name.starts_with('$')
}

impl Typer<'_> {
    /// Returns a call of `body`, which gets arrays of one length.
    pub(super) fn call(
        &self,
        (name, result): (impl ToString, ColumnType),
        arguments: Vec<Expr>,
        body: impl Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync + 'static,
    ) -> Expr {
        ScalarUDF::from(self.define((name, result), body)).call(arguments)
    }

    pub(super) fn define(
        &self,
        (name, result): (impl ToString, ColumnType),
        body: impl Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync + 'static,
    ) -> Function {
        let mut field = result.field("", &self.time_zone);
        if result.is_decimal() {
            field.metadata_mut().clear(); // Only a column or a cast declares a scale.
        }
        Function::new(name.to_string(), field, move |call| {
            body(&ColumnarValue::values_to_arrays(&call.args)?)
        })
    }

    /// Returns the type and metadata of an expression. The engine also computes the name of each subexpression, which would make
    /// a long chain of operators take cubic time.
    pub(super) fn field(&self, expr: &Expr) -> Option<FieldRef> {
        match expr {
            Expr::ScalarFunction(call) if let Some(field) = Function::result_of(call) => {
                Some(field)
            }
            Expr::BinaryExpr(it) => {
                let (left, right) = (self.field(&it.left)?, self.field(&it.right)?);
                let result = BinaryTypeCoercer::new(left.data_type(), &it.op, right.data_type())
                    .get_result_type();
                Some(Arc::new(Field::new("", result.ok()?, true)))
            }
            _ => Some(expr.to_field(self.schema).ok()?.1),
        }
    }

    pub(super) fn operand(&self, expr: &Expr) -> Operand {
        let Some(field) = self.field(expr) else { return Operand::Foreign };
        let (data_type, tag) = (field.data_type(), field.metadata().get(TYPE_KEY).cloned());
        let is_constant = match expr {
            Expr::Column(it) => is_parameter(it),
            _ => matches!(expr, Expr::Literal(..) | Expr::Placeholder(_)),
        };
        match ColumnType::of_values(data_type) {
            _ if data_type.is_null() && !matches!(expr, Expr::Literal(..)) => Operand::Pending,
            _ if *data_type == JSONB => Operand::Foreign,
            _ if *data_type == IN_FILE => Operand::Typed(Uuid),
            Ok(Text) if is_constant => Operand::Untyped,
            Ok(Text) if tag == Uuid.tag() => Operand::Typed(Uuid),
            Ok(Text) if let Some(length) = padded::char_length(&field) => {
                Operand::Typed(Char(length))
            }
            Ok(Text) if !field.metadata().is_empty() && tag != Varchar(0).tag() => Operand::Foreign,
            // A binary column of a log is compared with the bytes of a string.
            Ok(Bytea) if tag.is_none() && !is_constant && expr.try_as_col().is_some() => {
                Operand::Foreign
            }
            Ok(column_type) => Operand::Typed(column_type),
            Err(_) => Operand::Foreign,
        }
    }

    pub(super) fn type_of(&self, expr: &Expr) -> Option<ColumnType> {
        if let Operand::Typed(column_type) = self.operand(expr) { Some(column_type) } else { None }
    }

    pub(super) fn is_varchar(&self, expr: &Expr) -> bool {
        self.field(expr).is_some_and(|it| it.metadata().get(TYPE_KEY) == Varchar(0).tag().as_ref())
    }

    /// Returns the type of a number. That of an integer literal has as few digits as possible.
    pub(super) fn narrowest(&self, expr: &Expr) -> Option<ColumnType> {
        match expr.as_literal() {
            Some(ScalarValue::Int64(Some(value))) => Decimal::new(*value, 0).column_type(),
            _ => self.type_of(expr),
        }
    }

    /// Converts a value implicitly.
    pub(super) fn coerce(&self, mut expr: Expr, to: ColumnType) -> Result<Expr> {
        // The engine reports the error of an expression that has no type.
        let Some(field) = self.field(&expr) else { return Ok(expr) };
        let (source, target) = (field.data_type().clone(), to.arrow(&self.time_zone));
        if let Some(value) = expr.as_literal() {
            let converted = to.convert(&value.to_array()?, &self.time_zone)?;
            return Ok(lit(ScalarValue::try_from_array(&converted, 0)?));
        }
        let from = ColumnType::of_values(&source)?;
        if source == target && !matches!(to, Uuid | Char(_))
            || (from, to) == (Text, Text) && source.is_string()
            || self.type_of(&expr) == Some(Uuid) && source.is_string()
        {
            return Ok(expr);
        }
        if (from, to) == (PlainNumeric, ColumnType::WIDE_NUMERIC) {
            return self.unpad(&mut expr).map(|()| expr);
        }
        // The optimizer moves its own casts from a column to a constant, which lets a scan use an index.
        if from.digits().and(to.digits()).is_some()
            && common(from, to) == Some(to)
            && !to.is_plain_numeric()
        {
            return Ok(cast(expr, target));
        }
        Ok(self.conversion(expr, to))
    }

    pub(super) fn conversion(&self, expr: Expr, to: ColumnType) -> Expr {
        let zone = Arc::clone(&self.time_zone);
        self.call((to, to), vec![expr], move |values| to.convert(&values[0], &zone))
    }

    /// Converts an untyped value to the type of another operand. A decimal keeps all its digits.
    pub(super) fn resolve(&self, expr: Expr, other: ColumnType) -> Result<Expr> {
        let to = match other {
            Numeric(..) | PlainNumeric => self.plain_numeric(&expr)?,
            Char(_) => Char(0),
            ColumnType::Tensor(other) => return self.resolve_tensor(expr, other),
            _ => other,
        };
        self.coerce(expr, to)
    }

    /// Returns a type that holds a value with all its digits.
    fn plain_numeric(&self, expr: &Expr) -> Result<ColumnType> {
        let exact = match text(expr) {
            Some(text) => Decimal::parse(text)?.column_type(),
            None if expr.get_type(self.schema)?.is_null() => Some(Numeric(1, 0)),
            None => self.narrowest(expr).and_then(ColumnType::as_numeric),
        };
        Ok(exact.unwrap_or(PlainNumeric))
    }

    pub(super) fn cast(&self, mut expr: Expr, to: ColumnType) -> Result<Expr> {
        if to == Bytea {
            self.pad(&mut expr)?;
        }
        let Ok(source) = expr.get_type(self.schema) else { return Ok(expr) };
        let (operand, target) = (self.operand(&expr), to.arrow(&self.time_zone));
        match (operand, ColumnType::of_values(&source)) {
            // The engine reads an integer as days or seconds since 1970.
            (Operand::Typed(Integer | BigInt), _) if to == Date => return Ok(cast(expr, target)),
            (Operand::Typed(BigInt), _) if matches!(to, Timestamp | TimestampTz) => {
                let zone = (to == TimestampTz).then(|| Arc::clone(&self.time_zone));
                let seconds = DataType::Timestamp(TimeUnit::Second, zone);
                return Ok(cast(cast(expr, seconds), target));
            }
            _ if to == Bytea && source == IN_FILE => {}
            (Operand::Typed(from), _) if !to.has_cast_from(from) => {
                return Err(fail(
                    "42846",
                    format!("a value of type {from} cannot be cast to {to}"),
                ));
            }
            _ if matches!(source, DataType::List(_)) && expr.try_as_col().is_none() => {
                return Err(crate::error::unsupported(format!("a cast of an array to {to}")));
            }
            _ if source == JSONB && !to.is_text() => return self.cast_jsonb(expr, to),
            (_, Err(_)) => return Ok(cast(expr, target)),
            (Operand::Foreign, _) if target.is_integer() => return Ok(cast(expr, target)),
            _ => {}
        }
        let is_declared = matches!(to, Numeric(..) | Varchar(_) | Char(_));
        let to = if to == PlainNumeric { self.plain_numeric(&expr)? } else { to };
        // An invalid string is an error even if no row needs its value.
        if text(&expr).is_some() && !to.is_text() {
            self.coerce(expr.clone(), to)?;
        }
        if !is_declared {
            return Ok(self.conversion(expr, to));
        }
        let (result, zone) = (to.field("", &self.time_zone), Arc::clone(&self.time_zone));
        let function = Function::new(to.to_string(), result, move |call| {
            to.cast(&ColumnarValue::values_to_arrays(&call.args)?[0], &zone)
        });
        Ok(ScalarUDF::from(function).call(vec![expr]))
    }

    /// Casts a JSON number to a number, or a JSON boolean to a boolean.
    fn cast_jsonb(&self, expr: Expr, to: ColumnType) -> Result<Expr> {
        if !to.is_number() && to != Boolean {
            return Err(fail("42846", format!("a value of type jsonb cannot be cast to {to}")));
        }
        let zone = Arc::clone(&self.time_zone);
        Ok(self.call((to, to), vec![expr], move |values| {
            let starts = if to == Boolean { "tf" } else { "-0123456789" };
            let mut texts = values[0].as_string::<i64>().iter().flatten();
            if let Some(text) = texts.find(|it| !it.starts_with(|it| starts.contains(it))) {
                return Err(fail("22023", format!("the jsonb {text:.100} cannot be cast to {to}")));
            }
            let exact = if to.is_integer() { ColumnType::BIGINT_NUMERIC } else { to };
            to.convert(&exact.convert(&values[0], &zone)?, &zone)
        }))
    }

    /// Converts the operands of a comparison. A `real` is compared with any other number as a double.
    pub(super) fn compare(&self, mut operands: Vec<&mut Expr>) -> Result<()> {
        let types: Vec<_> = operands.iter().filter_map(|it| self.type_of(it)).collect();
        if types.contains(&Real) && types.iter().any(|it| *it != Real && it.is_number()) {
            for operand in operands.iter_mut().filter(|it| self.type_of(it) == Some(Real)) {
                **operand = self.coerce(std::mem::take(operand), Double)?;
            }
        }
        self.unify(operands)
    }

    /// Converts the operands of an `IN` list to their common type.
    pub(super) fn unify(&self, mut operands: Vec<&mut Expr>) -> Result<()> {
        operands.iter_mut().try_for_each(|it| self.unpad(it))?;
        self.trim_compared(&mut operands)?;
        let Some(to) = self.resolve_all(&mut operands, "42883")? else { return Ok(()) };
        self.coerce_all(operands, if to == PlainNumeric { ColumnType::WIDE_NUMERIC } else { to })
    }

    /// Converts the possible results of an expression to their common type, and returns that.
    pub(super) fn choose(&self, mut results: Vec<&mut Expr>) -> Result<Option<ColumnType>> {
        let Some(to) = self.resolve_all(&mut results, "42804")? else {
            return self.choose_text(results);
        };
        let to = if self.has_several_scales(&results) { PlainNumeric } else { to };
        self.coerce_all(results, to).map(|()| Some(to))
    }

    /// Gives the untyped operands a type, and returns the common type of all. Returns `None` for text and the engine's own types.
    fn resolve_all(&self, operands: &mut [&mut Expr], code: &str) -> Result<Option<ColumnType>> {
        let kinds: Vec<_> = operands.iter().map(|it| self.operand(it)).collect();
        // The engine converts between text and other types, which `PostgreSQL` rejects.
        if kinds.iter().any(|it| matches!(it, Operand::Foreign | Operand::Typed(Text | Char(_)))) {
            return Ok(None);
        }
        let Some(known) = self.common_type(operands, code)? else { return Ok(None) };
        for (operand, _) in operands.iter_mut().zip(&kinds).filter(|it| *it.1 == Operand::Untyped) {
            **operand = self.resolve(std::mem::take(operand), known)?;
        }
        let may_widen = known.is_number() || matches!(known, ColumnType::Tensor(_));
        if may_widen { self.common_type(operands, code) } else { Ok(Some(known)) }
    }

    fn coerce_all(&self, operands: Vec<&mut Expr>, to: ColumnType) -> Result<()> {
        for operand in operands {
            // A scan of a log needs its time column as it is.
            let kind = self.operand(operand);
            let is_ready =
                kind == Operand::Typed(to) && to != Uuid && operand.try_as_col().is_some();
            if kind != Operand::Pending && !is_ready {
                *operand = self.coerce(std::mem::take(operand), to)?;
            }
        }
        Ok(())
    }

    fn common_type(&self, operands: &[&mut Expr], code: &str) -> Result<Option<ColumnType>> {
        let has_decimal =
            operands.iter().any(|it| self.type_of(it).is_some_and(ColumnType::is_decimal));
        let has_variable =
            operands.iter().any(|it| it.as_literal().is_none() && self.type_of(it).is_some());
        let mut types = operands.iter().filter_map(|it| match it.as_literal() {
            Some(ScalarValue::Int64(_)) if has_decimal => self.narrowest(it),
            Some(ScalarValue::Int64(Some(value)))
                if has_variable && i32::try_from(*value).is_ok() =>
            {
                Some(Integer)
            }
            _ => self.type_of(it),
        });
        let Some(first) = types.next() else { return Ok(None) };
        let mismatch =
            |a, b| fail(code, format!("the types {a} and {b} cannot be compared or combined"));
        types.try_fold(first, |a, b| common(a, b).ok_or_else(|| mismatch(a, b))).map(Some)
    }

    /// Converts both sides of a comparison with the rows of a subquery.
    pub(super) fn compare_with_rows(&self, expr: &mut Expr, subquery: &mut Subquery) -> Result<()> {
        let [column] = &subquery.subquery.schema().columns()[..] else { return Ok(()) };
        let inner = Typer {
            schema: subquery.subquery.schema(),
            time_zone: Arc::clone(&self.time_zone),
            ..*self
        };
        let original = Expr::Column(column.clone());
        let mut column = original.clone();
        inner.unpad(&mut column)?;
        let Some(rows) = inner.type_of(&column) else { return Ok(()) };
        if self.operand(expr) == Operand::Untyped && rows != Text {
            *expr = self.resolve(std::mem::take(expr), rows)?;
        }
        self.unpad(expr)?;
        let to = match (self.type_of(expr), rows) {
            (Some(Char(_)), _) if inner.is_varchar(&column) => Some(Char(0)),
            (_, Char(_)) if self.is_varchar(expr) => Some(Char(0)),
            (Some(value), _) if value != rows || rows == Uuid => common(value, rows),
            _ => None,
        };
        if let Some(to) = to {
            let to = match to {
                Real => Double,
                PlainNumeric => ColumnType::WIDE_NUMERIC,
                other => other,
            };
            *expr = self.coerce(std::mem::take(expr), to)?;
            if rows != to || to == Uuid {
                column = inner.coerce(column, to)?;
            }
        }
        if column != original {
            // Without the aliases, the engine confuses a column of the subquery with an outer column of the same name.
            let converted = [column.alias("__value")];
            let plan =
                LogicalPlanBuilder::from(Arc::clone(&subquery.subquery)).project(converted)?;
            subquery.subquery = Arc::new(plan.alias("__converted")?.build()?);
        }
        Ok(())
    }

    /// Marks an expression as a UUID, a `char(n)` or a `varchar` if that is its type. The engine drops this information in most expressions.
    pub(super) fn tagged(&self, expr: Expr, column_type: Option<ColumnType>) -> Result<Expr> {
        match column_type {
            Some(to @ (Uuid | Char(_))) if !self.is_padded(&expr) => self.coerce(expr, to),
            Some(to @ Varchar(_)) => {
                let tag = self.define(("varchar", to), |it| Text.convert(&it[0], &Arc::default()));
                Ok(ScalarUDF::from(tag.hidden()).call(vec![expr]))
            }
            _ => Ok(expr),
        }
    }
}

/// Returns the type to which values of both types convert implicitly.
pub(super) fn common(a: ColumnType, b: ColumnType) -> Option<ColumnType> {
    let later = |order: &[ColumnType]| {
        let [a, b] = [a, b].map(|wanted| order.iter().position(|it| *it == wanted));
        Some(order[a?.max(b?)])
    };
    if a == b {
        return Some(a);
    }
    if let (ColumnType::Tensor(a), ColumnType::Tensor(b)) = (a, b) {
        return a.common(b).map(ColumnType::Tensor);
    }
    if !a.is_number() || !b.is_number() {
        return later(&[Date, Timestamp, TimestampTz]);
    }
    let (Some(x), Some(y)) = (a.digits(), b.digits()) else {
        return Some(if a == Double || b == Double { Double } else { Real });
    };
    let scale = x.1.max(y.1);
    let whole = [x, y].map(|(precision, scale)| i32::from(precision) - i32::from(scale));
    let exact = ColumnType::numeric(whole[0].max(whole[1]), scale.into());
    later(&[SmallInt, Integer, BigInt]).or(Some(exact))
}
