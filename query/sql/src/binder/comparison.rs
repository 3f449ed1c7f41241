//! Binds comparisons. The operands are converted to one type, and then to its keys.

use datafusion::logical_expr::{Expr, Operator, binary_expr, lit, not};
use pyralog_values::cast::Context;
use pyralog_values::key::Purpose;
use pyralog_values::{Category, Datum, Error, Result, Type, mixed, time};

use super::{Binder, Typed, nodes};
use crate::ast;
use crate::functions::{Call, common_type};

/// The way in which some values are compared.
#[derive(Debug, PartialEq)]
pub(super) enum Comparison {
    /// As values of a type.
    As(Type),
    /// As numbers. A mixed value that is not a number is unequal to all, and neither less nor greater.
    Numbers,
    /// As instants. Text that is not a time is treated like a mixed value that is not a number.
    Instants,
}

pub(super) fn comparison_operator(symbol: &str) -> Option<Operator> {
    Some(match symbol {
        "=" => Operator::Eq,
        "<>" | "!=" => Operator::NotEq,
        "<" => Operator::Lt,
        "<=" => Operator::LtEq,
        ">" => Operator::Gt,
        ">=" => Operator::GtEq,
        _ => return None,
    })
}

pub(super) fn purpose(operator: Operator) -> Purpose {
    match operator {
        Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq => Purpose::Order,
        _ => Purpose::Equality,
    }
}

/// Returns the fields of a row constructor.
pub(super) fn row_fields(value: &Typed) -> Option<Vec<Typed>> {
    let (call, fields) =
        Call::of(&value.expr).filter(|it| it.0.declaration.signature.name == "$record")?;
    Some(
        fields
            .iter()
            .zip(&call.types)
            .map(|(expr, it)| Typed::new(expr.clone(), it.clone()))
            .collect(),
    )
}

impl Binder<'_> {
    /// Binds an operand of a comparison. A row constructor gives its fields, whose literals keep their unknown types.
    pub(super) fn operand(&mut self, expr: &ast::Expr) -> Result<Vec<Typed>> {
        match self.row_constructor(expr)? {
            Some(fields) => Ok(fields),
            None => Ok(vec![self.expression(expr)?]),
        }
    }

    /// Compares two values or two rows. Rows are compared field by field, so a null makes the result null only if it decides.
    pub(super) fn compare_rows(
        &mut self,
        mut left: Vec<Typed>,
        operator: Operator,
        mut right: Vec<Typed>,
    ) -> Result<Expr> {
        if left.len() != right.len() {
            let (record, other) =
                if left.len() == 1 { (&mut left, right.len()) } else { (&mut right, left.len()) };
            match &record[..] {
                [only] if matches!(&only.sql_type, Type::Record(it) if it.len() == other) => {
                    *record = self
                        .fields_of(&super::Item::new("", only.clone()))?
                        .into_iter()
                        .map(|it| it.value)
                        .collect();
                }
                _ => {
                    return Err(Error::new(
                        "42601",
                        "the compared rows have different numbers of fields",
                    ));
                }
            }
        }
        let mut pairs = left.into_iter().zip(right);
        if purpose(operator) == Purpose::Equality {
            let tests = pairs.map(|(a, b)| self.compare(a, operator, b)).collect::<Result<_>>()?;
            let all_hold = matches!(operator, Operator::Eq | Operator::IsNotDistinctFrom);
            return Ok(nodes::chain(if all_hold { Operator::And } else { Operator::Or }, tests));
        }
        let (a, b) = pairs.next_back().ok_or_else(|| Error::unsupported("comparing empty rows"))?;
        let last = self.compare(a, operator, b)?;
        let strict = if matches!(operator, Operator::Lt | Operator::LtEq) {
            Operator::Lt
        } else {
            Operator::Gt
        };
        pairs.try_rfold(last, |rest, (a, b)| {
            let (first, second) = (self.repeated(&a)?, self.repeated(&b)?);
            Ok(self.compare(first, strict, second)?.or(self.compare(a, Operator::Eq, b)?.and(rest)))
        })
    }

    pub(super) fn compare(
        &mut self,
        left: Typed,
        operator: Operator,
        right: Typed,
    ) -> Result<Expr> {
        if matches!(operator, Operator::Eq | Operator::NotEq)
            && let Some(test) = mixed_in(&left, std::slice::from_ref(&right))
                .or_else(|| mixed_in(&right, std::slice::from_ref(&left)))
        {
            return Ok(if operator == Operator::Eq { test } else { not(test) });
        }
        let mut keys = self.comparable(vec![left, right], operator)?;
        let right = keys.swap_remove(1);
        Ok(binary_expr(keys.swap_remove(0), operator, right))
    }

    /// Binds `value IN (list)`.
    pub(super) fn is_in(&mut self, value: &Typed, list: Vec<Typed>) -> Result<Expr> {
        if let Some(test) = mixed_in(value, &list) {
            return Ok(test);
        }
        // As in `PostgreSQL`, only the constants get a common type, and only if they have one.
        let (mut constants, mut others): (Vec<_>, Vec<_>) = list
            .into_iter()
            .partition(|it| !it.expr.any_column_refs() && !it.expr.contains_outer());
        let mut tests = Vec::new();
        constants.insert(0, self.repeated(value)?);
        if constants.len() > 2
            && self.comparison(&constants, Operator::Eq).is_ok()
            && !has_mixed_kinds(&constants)
        {
            let mut keys = self.comparable(constants, Operator::Eq)?;
            tests.push(keys.remove(0).in_list(keys, false));
        } else {
            others.extend(constants.drain(1..));
        }
        for other in others {
            let value = self.repeated(value)?;
            tests.push(self.compare(value, Operator::Eq, other)?);
        }
        Ok(nodes::chain(Operator::Or, tests))
    }

    /// Converts values to expressions that Arrow compares as an operator compares the values.
    pub(super) fn comparable(
        &mut self,
        values: Vec<Typed>,
        operator: Operator,
    ) -> Result<Vec<Expr>> {
        let (purpose, mut values) = (purpose(operator), values);
        if let Comparison::As(Type::Numeric) = self.comparison(&values, operator)? {
            // A string that stands for a number has digits too, which may allow a fixed scale.
            values = values
                .into_iter()
                .map(|it| self.coerce(it, &Type::Numeric.into(), Context::Implicit))
                .collect::<Result<_>>()?;
        }
        let (comparison, is_order) =
            (self.comparison(&values, operator)?, Typed::boolean(lit(purpose == Purpose::Order)));
        let key = |value: Typed| match (&comparison, &value.sql_type) {
            (Comparison::As(common), _) => {
                let value = self.unify(value, common)?;
                self.key(&value, purpose)
            }
            (Comparison::Numbers, _) => {
                let value = if matches!(value.sql_type, Type::Mixed | Type::TimestampText) {
                    value
                } else {
                    self.unify(value, &Type::Numeric)?
                };
                Ok(self
                    .call_as("$number_key", vec![value, is_order.clone()], Type::Bytea)?
                    .folded())
            }
            (Comparison::Instants, own) => {
                let is_text = own.category() == Category::String
                    || value
                        .literal_text()
                        .is_some_and(|it| time::text_instant(it, self.environment.zone).is_some());
                let value = match own {
                    _ if is_text => self.known(value)?,
                    Type::Nanoseconds { has_zone: true } => value,
                    _ => self.unify(value, &Type::TimestampTz)?,
                };
                Ok(self
                    .call_as("$instant", vec![value, is_order.clone()], Type::Decimal(38, 0))?
                    .folded())
            }
        };
        values.into_iter().map(key).map(|it| it.map(|it| it.expr)).collect()
    }

    /// Decides how values are compared.
    pub(super) fn comparison(&self, values: &[Typed], operator: Operator) -> Result<Comparison> {
        let has = |test: fn(&Type) -> bool| values.iter().any(|it| test(&it.sql_type));
        let is_order = purpose(operator) == Purpose::Order;
        let strings = || {
            values
                .iter()
                .filter(|it| it.sql_type == Type::Unknown)
                .filter_map(Typed::literal_text)
                .filter(|_| is_order)
        };
        let (is_mixed, is_times) =
            (has(|it| *it == Type::Mixed), has(|it| *it == Type::TimestampText));
        if is_mixed && (has(Type::is_number) || strings().any(|it| mixed::number(it).is_some())) {
            return Ok(Comparison::Numbers);
        }
        let is_time = |it: &Type| it.category() == Category::DateTime && *it != Type::Time;
        // Beside a field of times, a string is meant as one. If it cannot be read as one, that is an error.
        let means_time =
            |it: &str| is_times || time::text_instant(it, self.environment.zone).is_some();
        let are_times = is_order
            && values.iter().all(|it| {
                it.sql_type == Type::TimestampText
                    || matches!(it.expr, Expr::Placeholder(_)) && it.sql_type == Type::Unknown
            });
        if (is_mixed || is_times) && (has(is_time) || strings().any(means_time))
            || is_times && are_times && !values.iter().any(Typed::is_input)
        {
            return Ok(Comparison::Instants);
        }
        let digits: Option<Vec<_>> =
            values.iter().filter(|it| !is_null(it)).map(|it| it.sql_type.digits()).collect();
        let common = common_type(values.iter().map(|it| (&it.sql_type, is_null(it))))
            .map_err(|[a, b]| no_operator(&a, operator, &b))?;
        Ok(Comparison::As(match common {
            Type::Numeric if let Some(digits) = digits.filter(|it| !it.is_empty()) => {
                let (whole, scale) =
                    digits.into_iter().fold((0, 0), |all, it| (all.0.max(it.0), all.1.max(it.1)));
                Type::decimal(whole, scale)
            }
            Type::Real
                if values.len() == 2 && has(|it| !matches!(it, Type::Real | Type::Unknown)) =>
            {
                Type::Double
            }
            Type::Mixed if is_order && has(|it| *it == Type::Text) => Type::Text,
            _ if is_times && !is_mixed => Type::TimestampText,
            Type::Text | Type::Varchar(_) | Type::Char(_) | Type::Bpchar
                if has(|it| it.general() == Type::Bpchar) && !has(|it| *it == Type::Text) =>
            {
                Type::Char(0)
            }
            Type::Varchar(_) | Type::Char(_) | Type::Bpchar | Type::Name | Type::Letter => {
                Type::Text
            }
            other => other,
        }))
    }

    /// Binds `value operator ANY (array)`, or `ALL`.
    pub(super) fn quantified(
        &mut self,
        value: Typed,
        symbol: &str,
        array: Typed,
        is_all: bool,
    ) -> Result<Expr> {
        // Beside a mixed value, each element of a literal acts like a string literal.
        let has_literals = value.sql_type == Type::Mixed
            && array.sql_type == Type::Unknown
            && array.literal_text().is_some();
        let array = match (&array.sql_type, &value.sql_type) {
            _ if has_literals => self.cast(array, &Type::Text.array())?,
            (Type::Unknown, Type::Unknown) => self.cast(array, &Type::Text.array())?,
            (Type::Unknown, own) => self.cast(array, &own.general().array())?,
            (Type::Mixed, _) => self.cast(array, &Type::Mixed.array())?,
            _ => array,
        };
        let element = array
            .sql_type
            .element()
            .ok_or_else(|| Error::new("42809", "ANY and ALL need an array or a subquery"))?
            .clone();
        let operator = comparison_operator(symbol);
        if let Some(elements) =
            known_elements(&array, if has_literals { &Type::Unknown } else { &element })?
        {
            if let (Some(Operator::Eq), false) | (Some(Operator::NotEq), true) = (operator, is_all)
            {
                return self.is_in(&value, elements).map(|it| if is_all { not(it) } else { it });
            }
            let test = |element| {
                let value = self.repeated(&value)?;
                self.operator(symbol, vec![value, element]).map(|it| it.expr)
            };
            return Ok(nodes::chain(
                if is_all { Operator::And } else { Operator::Or },
                elements.into_iter().map(test).collect::<Result<_>>()?,
            ));
        }
        let operator = operator.ok_or_else(|| {
            Error::unsupported(format!("{symbol} with ANY or ALL of a computed array"))
        })?;
        let sample = Typed::new(Expr::Column("element".into()), element.clone());
        let [own, other] = match self.comparison(&[value.clone(), sample], operator)? {
            Comparison::As(common) => [common.clone(), common],
            Comparison::Numbers => [&value.sql_type, &element]
                .map(|it| if *it == Type::Mixed { Type::Mixed } else { Type::Numeric }),
            Comparison::Instants => [Type::TimestampTz, Type::TimestampTz],
        };
        pyralog_values::key::key_type(&own, purpose(operator))?;
        let operands = vec![
            self.unify(value, &own)?,
            self.unify(array, &other.array())?,
            Typed::text(symbol, Type::Text),
            Typed::boolean(lit(is_all)),
        ];
        Ok(self.call_as("$quantified", operands, Type::Boolean)?.expr)
    }
}

fn is_null(value: &Typed) -> bool {
    value.expr.as_literal().is_some_and(datafusion::common::ScalarValue::is_null)
}

/// Returns whether a mixed value is compared both with numbers and with other values.
fn has_mixed_kinds(values: &[Typed]) -> bool {
    values[0].sql_type == Type::Mixed
        && values[1..].iter().any(|it| it.sql_type.is_number() != values[1].sql_type.is_number())
}

/// Tests a mixed value for some strings without computing a key, so that a scan can use the condition.
fn mixed_in(value: &Typed, list: &[Typed]) -> Option<Expr> {
    let strings = list
        .iter()
        .map(|it| it.literal_text().filter(|_| matches!(it.sql_type, Type::Unknown | Type::Text)));
    let strings = strings.collect::<Option<Vec<_>>>().filter(|it| {
        value.sql_type == Type::Mixed && !it.is_empty() && !it.iter().any(|it| it.starts_with('\0'))
    })?;
    let forms = strings.into_iter().flat_map(|text| {
        std::iter::once(text.into()).chain(Some(mixed::of_string(text)).filter(|it| it != text))
    });
    let mut forms: Vec<_> =
        forms.map(|it: std::borrow::Cow<'_, str>| Typed::text(it, Type::Mixed).expr).collect();
    Some(if forms.len() == 1 {
        value.expr.clone().eq(forms.swap_remove(0))
    } else {
        value.expr.clone().in_list(forms, false)
    })
}

/// Returns the elements of a constant array or an array constructor.
pub(super) fn known_elements(array: &Typed, element: &Type) -> Result<Option<Vec<Typed>>> {
    match (array.literal(), Call::of(&array.expr)) {
        (Some(Datum::List(items)), _) => items
            .iter()
            .map(|it| Typed::constant(it, element.clone()))
            .collect::<Result<_>>()
            .map(Some),
        (_, Some((call, items))) if call.declaration.signature.name == "$array" => {
            Ok(Some(items.iter().map(|it| Typed::new(it.clone(), element.clone())).collect()))
        }
        _ => Ok(None),
    }
}

fn no_operator(left: &Type, operator: Operator, right: &Type) -> Error {
    let error = Error::new("42883", format!("there is no operator {left} {operator} {right}"));
    match [left.category(), right.category()] {
        [Category::String, Category::DateTime] | [Category::DateTime, Category::String] => {
            error.hint("the text is not a time in the form of ISO 8601: convert it with to_date or to_timestamp and its format")
        }
        [Category::String, _] | [_, Category::String] => error.hint(crate::functions::CAST_TEXT),
        _ => error.hint("cast one of the operands"),
    }
}
