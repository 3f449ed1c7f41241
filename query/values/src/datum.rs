//! A single value. Its [`Type`](crate::Type) is known to the code that holds it, and determines its variant.

use std::borrow::Cow;

use arrow_buffer::IntervalMonthDayNano;

use crate::Numeric;

/// A value, which may borrow from an array.
///
/// The accessors panic for another variant, because the binder has checked all types.
#[derive(Clone, Debug, Default)]
pub enum Datum<'a> {
    /// SQL's null.
    #[default]
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer, an OID, a date, a time or a timestamp.
    Int(i64),
    /// A `real` or a `double precision`.
    Float(f64),
    /// A `numeric`.
    Numeric(Numeric),
    /// A value of a type that is represented as text.
    Text(Cow<'a, str>),
    /// A `bytea`, or an encoded tensor.
    Bytes(Cow<'a, [u8]>),
    /// An interval.
    Interval(IntervalMonthDayNano),
    /// The elements of an array, the fields of a record, or the pairs of a map.
    List(Vec<Self>),
}

macro_rules! accessors {
    ($($name:ident: $variant:ident($value:ident) -> $result:ty = $body:expr;)*) => {$(
        #[doc = concat!("Returns the content of [`Self::", stringify!($variant), "`].\n\n# Panics\nPanics for another variant.")]
        #[must_use]
        #[inline]
        pub fn $name(&self) -> $result {
            let Self::$variant($value) = self else { self.mismatch(stringify!($variant)) };
            $body
        }
    )*};
}

impl Datum<'_> {
    accessors! {
        bool: Bool(it) -> bool = *it;
        int: Int(it) -> i64 = *it;
        float: Float(it) -> f64 = *it;
        numeric: Numeric(it) -> &Numeric = it;
        text: Text(it) -> &str = it;
        bytes: Bytes(it) -> &[u8] = it;
        interval: Interval(it) -> IntervalMonthDayNano = *it;
        list: List(it) -> &[Self] = it;
    }

    /// Returns whether this is null.
    #[must_use]
    #[inline]
    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// Returns the value, unless it is null.
    #[must_use]
    #[inline]
    pub fn non_null(&self) -> Option<&Self> {
        (!self.is_null()).then_some(self)
    }

    /// Returns a copy that borrows its text and bytes.
    #[must_use]
    pub fn borrowed(&self) -> Datum<'_> {
        match self {
            Self::Text(it) => Datum::Text(Cow::Borrowed(it)),
            Self::Bytes(it) => Datum::Bytes(Cow::Borrowed(it)),
            Self::List(items) => Datum::List(items.iter().map(Self::borrowed).collect()),
            other => other.clone(),
        }
    }

    /// Returns a value that borrows nothing.
    #[must_use]
    pub fn into_owned(self) -> Datum<'static> {
        match self {
            Self::Null => Datum::Null,
            Self::Bool(it) => Datum::Bool(it),
            Self::Int(it) => Datum::Int(it),
            Self::Float(it) => Datum::Float(it),
            Self::Numeric(it) => Datum::Numeric(it),
            Self::Text(it) => Datum::Text(it.into_owned().into()),
            Self::Bytes(it) => Datum::Bytes(it.into_owned().into()),
            Self::Interval(it) => Datum::Interval(it),
            Self::List(items) => Datum::List(items.into_iter().map(Self::into_owned).collect()),
        }
    }

    #[cold]
    fn mismatch(&self, expected: &str) -> ! {
        panic!("expected {expected}, but the value is {self:?}")
    }
}

macro_rules! conversions {
    ($($source:ty => $variant:ident,)*) => {$(
        impl<'a> From<$source> for Datum<'a> {
            #[inline]
            fn from(value: $source) -> Self {
                Self::$variant(value.into())
            }
        }
    )*};
}

conversions! {
    bool => Bool,
    i32 => Int,
    u32 => Int,
    i64 => Int,
    f64 => Float,
    Numeric => Numeric,
    &'a str => Text,
    String => Text,
    Cow<'a, str> => Text,
    &'a [u8] => Bytes,
    Vec<u8> => Bytes,
    IntervalMonthDayNano => Interval,
    Vec<Datum<'a>> => List,
}

impl<T: Into<Self>> From<Option<T>> for Datum<'_> {
    #[inline]
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

impl<T: Into<Self>> FromIterator<T> for Datum<'_> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::List(items.into_iter().map(Into::into).collect())
    }
}
