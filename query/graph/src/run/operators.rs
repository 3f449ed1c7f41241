//! The operators that need the values of all their operands.

use regex::RegexBuilder;

use super::Context;
use crate::error::{Error, ErrorClass, Result};
use crate::limits::REGEX_BYTES_MAX;
use crate::syntax::{Arithmetic, Comparison, Operator};
use crate::temporal::Property;
use crate::typing::Type;
use crate::value::{Name, Relation, Value, check_size};

impl Context<'_> {
    pub(super) fn unary(&self, operator: &Operator, operand: &Value) -> Result<Value> {
        Ok(match (operator, operand) {
            (Operator::IsNull, _) => operand.is_null().into(),
            (Operator::IsNotNull, _) => (!operand.is_null()).into(),
            (_, Value::Null) => Value::Null,
            (Operator::Property(key), _) => self.property(operand, key)?,
            (Operator::HasLabel(label), Value::Node(id)) => {
                self.reader.has_label(*id, label)?.into()
            }
            (Operator::HasLabel(kind), Value::Relationship(id)) => {
                (self.kind_of(*id)? == *kind).into()
            }
            (Operator::IsNode, Value::Node(_)) => true.into(),
            (Operator::HasLabel(_) | Operator::IsNode, _) => {
                return Err(operand.mismatch(Type::NODE));
            }
            (Operator::Negate, Value::Integer(it)) => {
                it.checked_neg().ok_or_else(Error::overflow)?.into()
            }
            (Operator::Negate, Value::Float(number)) => (-number).into(),
            (Operator::Negate, Value::Temporal(value)) => value.0.negate()?.into(),
            (Operator::Identity, Value::Integer(_) | Value::Float(_) | Value::Temporal(_)) => {
                operand.clone()
            }
            _ => return Err(operand.mismatch(Type::NUMBER)),
        })
    }

    pub(super) fn binary(&self, operator: &Operator, left: &Value, right: &Value) -> Result<Value> {
        Ok(match (operator, left, right) {
            (Operator::In, _, Value::List(items)) => {
                let mut has_null = false;
                let is_found = items.iter().map(|it| left.equals(it)).any(|outcome| {
                    has_null |= outcome.is_none();
                    outcome == Some(true)
                });
                (is_found || !has_null).then_some(is_found).into()
            }
            (Operator::In, _, other) if !other.is_null() => return Err(other.mismatch(Type::LIST)),
            (_, Value::Null, _) | (_, _, Value::Null) => Value::Null,
            (Operator::Arithmetic(arithmetic), ..) => arithmetic.apply(left, right)?,
            (Operator::Subscript, ..) => self.subscript(left, right)?,
            (_, Value::String(text), Value::String(part)) => Value::Boolean(match operator {
                Operator::StartsWith => text.starts_with(&**part),
                Operator::EndsWith => text.ends_with(&**part),
                Operator::Contains => text.contains(&**part),
                _ => self.matches_regex(text, part)?,
            }),
            _ => Value::Null,
        })
    }

    fn property(&self, subject: &Value, key: &str) -> Result<Value> {
        match subject {
            Value::Node(id) => self.reader.node_property(*id, key),
            Value::Relationship(id) => self.reader.edge_property(*id, key),
            Value::Map(entries) => Ok(entries.get(key).cloned().into()),
            Value::Temporal(value) => Ok(match value.0.property(key)? {
                Property::Integer(number) => number.into(),
                Property::String(text) => text.into(),
            }),
            _ => Err(subject.mismatch(Type::RECORD)),
        }
    }

    /// Returns the type of a relationship, also if it has been deleted.
    pub(super) fn kind_of(&self, edge: i64) -> Result<Name> {
        let deleted = self.state.deleted_kinds.get(&edge).cloned();
        deleted.map_or_else(|| Ok(self.reader.edge(edge)?.kind), Ok)
    }

    fn subscript(&self, subject: &Value, index: &Value) -> Result<Value> {
        match (subject, index) {
            (Value::List(items), Value::Integer(index)) => {
                Ok(position(*index, items.len()).and_then(|it| items.get(it)).cloned().into())
            }
            (Value::List(_), _) => Err(index.mismatch(Type::INTEGER)),
            _ if !subject.kind().overlaps(Type::RECORD) => {
                Err(subject.mismatch(Type::LIST | Type::RECORD))
            }
            (_, Value::String(key)) => self.property(subject, key),
            _ => {
                let message = format!("a key is a string, not {}", index.kind());
                Err(Error::new(ErrorClass::Type, "MapElementAccessByNonString", message))
            }
        }
    }

    fn matches_regex(&self, text: &str, pattern: &Name) -> Result<bool> {
        let mut last = self.scratch.last_regex.borrow_mut();
        if let Some((_, regex)) = last.as_ref().filter(|it| it.0 == *pattern) {
            return Ok(regex.is_match(text));
        }
        let compile = |pattern: &str| {
            let regex = RegexBuilder::new(pattern).size_limit(REGEX_BYTES_MAX).build();
            regex.map_err(|error| {
                let reason = error.to_string();
                let reason =
                    reason.lines().last().unwrap_or_default().trim_start_matches("error: ");
                Error::argument(format_args!("invalid regular expression: {reason}"))
            })
        };
        // The pattern must be valid by itself, or it could close the group around it.
        let regex = compile(pattern).and_then(|_| compile(&format!(r"\A(?:{pattern})\z")))?;
        Ok(last.insert((Name::clone(pattern), regex)).1.is_match(text))
    }
}

impl Comparison {
    /// Compares two values. `None` stands for null.
    pub(super) fn apply(self, left: &Value, right: &Value) -> Option<bool> {
        let is_satisfied = match self {
            Self::Equal => return left.equals(right),
            Self::NotEqual => return left.equals(right).map(|it| !it),
            Self::Less => std::cmp::Ordering::is_lt,
            Self::LessOrEqual => std::cmp::Ordering::is_le,
            Self::Greater => std::cmp::Ordering::is_gt,
            Self::GreaterOrEqual => std::cmp::Ordering::is_ge,
        };
        Some(matches!(left.compare(right)?, Relation::Ordered(it) if is_satisfied(it)))
    }
}

impl Arithmetic {
    /// Combines two values that are not null.
    pub(crate) fn apply(self, left: &Value, right: &Value) -> Result<Value> {
        Ok(match (self, left, right) {
            (_, Value::Integer(left), Value::Integer(right)) if self != Self::Power => {
                self.on_integers(*left, *right)?.into()
            }
            _ if let (Some(left), Some(right)) = (left.as_float(), right.as_float()) => {
                self.on_floats(left, right).into()
            }
            (Self::Add, Value::List(_), _) | (Self::Add, _, Value::List(_)) => {
                Value::list(elements(left).iter().chain(elements(right)).cloned())?
            }
            (Self::Add, ..) if (left.kind() | right.kind()).is(Type::STRING | Type::NUMBER) => {
                check_size(left.bytes() + right.bytes())?;
                [left, right].into_iter().filter_map(Value::to_text).collect::<String>().into()
            }
            (Self::Add, Value::Temporal(left), Value::Temporal(right)) => {
                left.0.add(&right.0)?.into()
            }
            (Self::Subtract, Value::Temporal(left), Value::Temporal(right)) => {
                left.0.subtract(&right.0)?.into()
            }
            (Self::Multiply, Value::Temporal(duration), factor)
            | (Self::Multiply, factor, Value::Temporal(duration))
                if let Some(factor) = factor.as_float() =>
            {
                duration.0.multiply(factor)?.into()
            }
            (Self::Divide, Value::Temporal(duration), _)
                if let Some(divisor) = right.as_float() =>
            {
                duration.0.divide(divisor)?.into()
            }
            _ => {
                let (left, right) = (left.kind(), right.kind());
                return Err(Error::wrong_type(format_args!(
                    "the operator cannot combine {left} with {right}"
                )));
            }
        })
    }

    fn on_integers(self, left: i64, right: i64) -> Result<i64> {
        let result = match self {
            Self::Add => left.checked_add(right),
            Self::Subtract => left.checked_sub(right),
            Self::Multiply => left.checked_mul(right),
            _ if right == 0 => {
                return Err(Error::new(
                    ErrorClass::Arithmetic,
                    "DivisionByZero",
                    "division by zero",
                ));
            }
            Self::Divide => left.checked_div(right),
            _ => Some(left.wrapping_rem(right)),
        };
        result.ok_or_else(Error::overflow)
    }

    fn on_floats(self, left: f64, right: f64) -> f64 {
        match self {
            Self::Add => left + right,
            Self::Subtract => left - right,
            Self::Multiply => left * right,
            Self::Divide => left / right,
            Self::Modulo => left % right,
            Self::Power => left.powf(right),
        }
    }
}

/// Evaluates `list[from..to]`.
pub(super) fn slice(operands: &[Value]) -> Result<Value> {
    match operands {
        _ if operands.iter().any(Value::is_null) => Ok(Value::Null),
        [Value::List(items), Value::Integer(from), Value::Integer(to)] => {
            let [from, to] = [from, to].map(|it| position(*it, items.len()).unwrap_or(0));
            Value::list(items.iter().take(to).skip(from).cloned())
        }
        _ => Err(Error::wrong_type("a slice takes a list and two integers")),
    }
}

/// Returns the position for an index, which counts from the end if it is negative.
fn position(index: i64, len: usize) -> Option<usize> {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 { len.checked_sub(distance) } else { Some(distance) }
}

/// Returns the elements of a list, or any other value as the only element.
fn elements(value: &Value) -> &[Value] {
    if let Value::List(items) = value { items } else { std::slice::from_ref(value) }
}
