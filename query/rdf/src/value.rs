//! The values of terms, and their comparisons (SPARQL 1.1, sections 15.1 and 17.3).
//!
//! A term keeps its lexical form until an operator needs its value. Only computed values get a canonical form.

pub(crate) mod cast;
pub(crate) mod number;
pub(crate) mod time;

use std::cmp::Ordering;

use crate::budget::Meter;
use crate::limits::TEXT_BYTES_MAX;
use crate::term::Term;
use crate::{Error, Result};
use number::{Number, Operator};
use time::{Duration, Instant};

/// The result of an expression.
pub(crate) enum Value {
    Term(Term),
    Boolean(bool),
    Number(Number),
}

/// An interpreted value. Variants sort in this order.
pub(crate) enum Typed {
    Blank(Term),
    Iri(Term),
    Number(Number),
    Boolean(bool),
    Instant(Instant),
    Duration(Duration),
    /// A string with or without a language.
    Text(Term),
    /// A literal whose datatype is unknown, or whose lexical form is invalid.
    Other(Term),
}

/// The relation between two values.
pub(crate) enum Comparison {
    Ordered(Ordering),
    /// One is NaN, for which every comparison is false.
    Unordered,
    /// The operators `<` and `>` are not defined for the values.
    Undefined,
}

impl Value {
    pub(crate) fn term(self) -> Term {
        match self {
            Self::Term(term) => term,
            Self::Boolean(value) => Term::new(if value { "true" } else { "false" }, "xsd:boolean"),
            Self::Number(number) => number.term(),
        }
    }

    pub(crate) fn typed(self, meter: &Meter) -> Typed {
        let term = match self {
            Self::Boolean(value) => return Typed::Boolean(value),
            Self::Number(number) => return Typed::Number(number),
            Self::Term(term) if term.is_text() => return Typed::Text(term),
            Self::Term(term) if term.is_blank() => return Typed::Blank(term),
            Self::Term(term) if !term.is_literal() => return Typed::Iri(term),
            Self::Term(term) => term,
        };
        let name = term.datatype().strip_prefix("xsd:");
        name.and_then(|name| Typed::parse(term.text(), name, meter)).unwrap_or(Typed::Other(term))
    }
}

impl From<Term> for Value {
    fn from(term: Term) -> Self {
        Self::Term(term)
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Boolean(value)
    }
}

impl From<Number> for Value {
    fn from(number: Number) -> Self {
        Self::Number(number)
    }
}

impl Comparison {
    /// Returns `None` for a type error.
    #[expect(clippy::option_option, reason = "the caller propagates the error with `?`")]
    pub(crate) fn order(self) -> Option<Option<Ordering>> {
        match self {
            Self::Ordered(order) => Some(Some(order)),
            Self::Unordered => Some(None),
            Self::Undefined => None,
        }
    }
}

impl Typed {
    /// Parses the lexical form of the datatype with this name in XML Schema.
    fn parse(text: &str, datatype: &str, meter: &Meter) -> Option<Self> {
        match (datatype, text) {
            ("boolean", "true" | "1") => Some(Self::Boolean(true)),
            ("boolean", "false" | "0") => Some(Self::Boolean(false)),
            _ => (Number::parse(text, datatype, meter).map(Self::Number))
                .or_else(|| Instant::parse(text, datatype).map(Self::Instant))
                .or_else(|| Duration::parse(text, datatype).map(Self::Duration)),
        }
    }

    pub(crate) fn number(self) -> Option<Number> {
        if let Self::Number(number) = self { Some(number) } else { None }
    }

    /// Returns the memory that the value refers to.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Blank(term) | Self::Iri(term) | Self::Text(term) | Self::Other(term) => {
                term.bytes()
            }
            Self::Number(number) => number.digits(),
            _ => 0,
        }
    }

    /// Returns the effective boolean value (section 17.2.2).
    pub(crate) fn effective_boolean(&self) -> Option<bool> {
        match self {
            Self::Boolean(value) => Some(*value),
            Self::Number(number) => {
                Some(number.compare(&Number::Small(0)).is_some_and(Ordering::is_ne))
            }
            Self::Text(term) => Some(!term.text().is_empty()),
            Self::Other(term) => {
                let name = term.datatype().strip_prefix("xsd:")?;
                (name == "boolean" || number::is_numeric(name)).then_some(false)
            }
            _ => None,
        }
    }

    pub(crate) fn compare(&self, other: &Self) -> Comparison {
        let order = match (self, other) {
            (Self::Number(a), Self::Number(b)) => {
                return a.compare(b).map_or(Comparison::Unordered, Comparison::Ordered);
            }
            (Self::Boolean(a), Self::Boolean(b)) => Some(a.cmp(b)),
            (Self::Instant(a), Self::Instant(b)) if a.kind == b.kind => Some(a.utc().cmp(&b.utc())),
            (Self::Duration(a), Self::Duration(b)) => a.compare(b),
            (Self::Text(a), Self::Text(b)) if a.datatype() == b.datatype() => {
                Some(a.text().cmp(b.text()))
            }
            _ => None,
        };
        order.map_or(Comparison::Undefined, Comparison::Ordered)
    }

    /// Evaluates `=`. Values of different known types are unequal. A literal with an unknown value may equal any typed literal.
    pub(crate) fn equals(&self, other: &Self) -> Option<bool> {
        match (self, other) {
            (Self::Blank(a), Self::Blank(b)) | (Self::Iri(a), Self::Iri(b)) => Some(a == b),
            (Self::Other(a), Self::Other(b)) if a == b => Some(true),
            (Self::Other(_), known) | (known, Self::Other(_)) => match known {
                Self::Blank(_) | Self::Iri(_) => Some(false),
                Self::Text(term) => term.language().map(|_| false),
                _ => None,
            },
            _ => Some(matches!(self.compare(other), Comparison::Ordered(Ordering::Equal))),
        }
    }

    /// Returns the order of `ORDER BY`. It is total, and agrees with `<` wherever that is defined.
    pub(crate) fn sort_order(&self, other: &Self) -> Ordering {
        let rank = |value: &Self| match value {
            Self::Blank(_) => 0,
            Self::Iri(_) => 1,
            Self::Number(_) => 2,
            Self::Boolean(_) => 3,
            Self::Instant(_) => 4,
            Self::Duration(_) => 5,
            Self::Text(_) => 6,
            Self::Other(_) => 7,
        };
        match (self, other) {
            (Self::Blank(a), Self::Blank(b))
            | (Self::Iri(a), Self::Iri(b))
            | (Self::Text(a), Self::Text(b))
            | (Self::Other(a), Self::Other(b)) => {
                (a.text(), a.datatype()).cmp(&(b.text(), b.datatype()))
            }
            (Self::Number(a), Self::Number(b)) => a.sort_order(b),
            (Self::Boolean(a), Self::Boolean(b)) => a.cmp(b),
            (Self::Instant(a), Self::Instant(b)) => a.utc().cmp(&b.utc()),
            (Self::Duration(a), Self::Duration(b)) => a.approximate().cmp(&b.approximate()),
            _ => rank(self).cmp(&rank(other)),
        }
    }

    pub(crate) fn apply(&self, operator: Operator, other: &Self, meter: &Meter) -> Option<Value> {
        let term = match (self, operator, other) {
            (Self::Number(a), _, Self::Number(b)) => {
                return a.apply(operator, b, meter).map(Value::Number);
            }
            (Self::Instant(a), Operator::Subtract, Self::Instant(b)) => a.since(b)?.term(),
            (Self::Instant(a), Operator::Add, Self::Duration(b))
            | (Self::Duration(b), Operator::Add, Self::Instant(a)) => a.add(b)?.term(),
            (Self::Instant(a), Operator::Subtract, Self::Duration(b)) => a.add(&b.negate())?.term(),
            (Self::Duration(a), Operator::Add, Self::Duration(b)) => a.add(b)?.term(),
            (Self::Duration(a), Operator::Subtract, Self::Duration(b)) => {
                a.add(&b.negate())?.term()
            }
            _ => return None,
        };
        Some(Value::Term(term))
    }
}

/// Appends to a computed string, within its limit.
pub(crate) fn append(text: &mut String, more: &str) -> Result<()> {
    if text.len() + more.len() > TEXT_BYTES_MAX {
        return Err(Error::Limit(format!("a string can have {} MiB", TEXT_BYTES_MAX >> 20)));
    }
    text.push_str(more);
    Ok(())
}
