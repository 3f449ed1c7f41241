//! Builds an Arrow array from JSON values of one type.

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, BooleanBuilder, Date32Builder, Decimal128Builder, Float64Builder, Int64Builder,
    ListArray, NullBufferBuilder, StringViewBuilder, StructArray, TimestampMicrosecondBuilder,
};
use datafusion::arrow::buffer::OffsetBuffer;
use datafusion::arrow::datatypes::Field;
use datafusion::arrow::datatypes::{FieldRef, Fields as ArrowFields};
use pyralog_values::time::{DAY_US, Zone, text_instant};
use pyralog_values::{Numeric, mixed};

use super::cursor::{Cursor, Malformed, text_of};
use super::digits::scaled_digits;
use super::kind::{Kind, integer, parse};

/// The reason why a value could not be added to its column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueError {
    /// The text is not valid JSON.
    Malformed,
    /// The value does not fit the column's type.
    TypeMismatch,
}

impl From<Malformed> for ValueError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

/// An array builder. After a malformed value, the builder is still consistent and may or may not contain that value.
/// After a type mismatch, it must be discarded.
#[derive(Debug)]
pub(crate) enum Column {
    /// A column of [`Kind::Null`], which accepts only nulls.
    Nothing(StringViewBuilder),
    Bool(BooleanBuilder),
    Int(Int64Builder),
    /// Decimals with this many places.
    Decimal(Decimal128Builder, u8),
    Numeric(StringViewBuilder),
    Float(Float64Builder),
    Date(Date32Builder),
    Timestamp(TimestampMicrosecondBuilder),
    /// Strings only.
    Text(StringViewBuilder),
    /// Values of any type.
    Mixed(StringViewBuilder),
    Object(Box<ObjectColumn>),
    List(Box<ListColumn>),
}

/// A builder that stores JSON objects as structs.
#[derive(Debug)]
pub(crate) struct ObjectColumn {
    fields: ArrowFields,
    parts: Vec<(String, Column)>,
    /// Whether the last part holds the values that are not objects.
    has_other: bool,
    /// Whether further fields are skipped. Otherwise they are a mismatch.
    is_selection: bool,
    nulls: NullBufferBuilder,
}

/// A builder that stores JSON arrays as lists.
#[derive(Debug)]
pub(crate) struct ListColumn {
    field: FieldRef,
    items: Column,
    ends: Vec<i32>,
    nulls: NullBufferBuilder,
}

impl Column {
    /// Creates an empty column for values of this type.
    pub(crate) fn new(kind: &Kind) -> Self {
        match kind {
            Kind::Null => Self::Nothing(StringViewBuilder::new()),
            Kind::Bool => Self::Bool(BooleanBuilder::new()),
            Kind::Small | Kind::Int => Self::Int(Int64Builder::new()),
            Kind::Whole => Self::new(&Kind::Decimal(0)),
            Kind::Decimal(places) => Self::Decimal(
                Decimal128Builder::new().with_data_type(kind.sql_type().arrow()),
                *places,
            ),
            Kind::Numeric => Self::Numeric(StringViewBuilder::new()),
            Kind::Float => Self::Float(Float64Builder::new()),
            Kind::Text | Kind::Time => Self::Text(StringViewBuilder::new()),
            Kind::Date => Self::Date(Date32Builder::new()),
            Kind::LocalTimestamp | Kind::Timestamp => Self::Timestamp(
                TimestampMicrosecondBuilder::new().with_data_type(kind.sql_type().arrow()),
            ),
            Kind::Mixed => Self::Mixed(StringViewBuilder::new()),

            Kind::Object(fields) | Kind::Selection(fields) => {
                let parts = fields.parts();
                Self::Object(Box::new(ObjectColumn {
                    fields: parts
                        .iter()
                        .map(|(name, kind)| Field::new(name, kind.sql_type().arrow(), true))
                        .collect(),
                    has_other: parts.len() > fields.named.len(),
                    is_selection: matches!(kind, Kind::Selection(_)),
                    parts: parts.into_iter().map(|(name, kind)| (name, Self::new(&kind))).collect(),
                    nulls: NullBufferBuilder::new(0),
                }))
            }
            Kind::List(items) => Self::List(Box::new(ListColumn {
                field: Arc::new(Field::new_list_field(items.sql_type().arrow(), true)),
                items: Self::new(items),
                ends: vec![0],
                nulls: NullBufferBuilder::new(0),
            })),
        }
    }

    /// Returns the number of values.
    pub(crate) fn len(&self) -> usize {
        use datafusion::arrow::array::ArrayBuilder as _;
        match self {
            Self::Nothing(texts)
            | Self::Numeric(texts)
            | Self::Text(texts)
            | Self::Mixed(texts) => texts.len(),
            Self::Bool(bools) => bools.len(),
            Self::Int(numbers) => numbers.len(),
            Self::Decimal(numbers, _) => numbers.len(),
            Self::Float(numbers) => numbers.len(),
            Self::Date(days) => days.len(),
            Self::Timestamp(times) => times.len(),
            Self::Object(objects) => objects.nulls.len(),
            Self::List(lists) => lists.nulls.len(),
        }
    }

    /// Appends a null.
    pub(crate) fn push_null(&mut self) {
        match self {
            Self::Nothing(texts)
            | Self::Numeric(texts)
            | Self::Text(texts)
            | Self::Mixed(texts) => {
                texts.append_null();
            }
            Self::Bool(bools) => bools.append_null(),
            Self::Int(numbers) => numbers.append_null(),
            Self::Decimal(numbers, _) => numbers.append_null(),
            Self::Float(numbers) => numbers.append_null(),
            Self::Date(days) => days.append_null(),
            Self::Timestamp(times) => times.append_null(),
            Self::Object(objects) => {
                objects.parts.iter_mut().for_each(|(_, part)| part.push_null());
                objects.nulls.append_null();
            }
            Self::List(lists) => lists.close(false),
        }
    }

    /// Pads the column with nulls to `length` values.
    pub(crate) fn fill(&mut self, length: usize) {
        while self.len() < length {
            self.push_null();
        }
    }

    /// Appends the value of a field and advances past it. Appends no scalar that may be a fragment. The caller must have
    /// checked that an object or a list is complete.
    pub(crate) fn push_field(&mut self, cursor: &mut Cursor<'_>) -> Result<(), ValueError> {
        match (cursor.peek(), self) {
            (b'"', Self::Text(texts)) => {
                let text = cursor.text()?;
                cursor.check_field_end()?;
                texts.append_value(text.decoded());
                Ok(())
            }
            (b'"', Self::Mixed(texts)) => {
                let text = cursor.text()?;
                cursor.check_field_end()?;
                texts.append_value(mixed::of_string(&text.decoded()));
                Ok(())
            }
            (b'"', column) => {
                cursor.clone().field_value()?;
                column.push_text(cursor)
            }
            (b'{' | b'[', column) => column.push_container(cursor),
            (_, column) => column.push_token(cursor.field_value()?),
        }
    }

    /// Appends an item of a list and advances past it.
    fn push_item(&mut self, cursor: &mut Cursor<'_>) -> Result<(), ValueError> {
        match cursor.peek() {
            b'"' => self.push_text(cursor),
            b'{' | b'[' => self.push_container(cursor),
            _ => self.push_token(cursor.token()?),
        }
    }

    fn push_text(&mut self, cursor: &mut Cursor<'_>) -> Result<(), ValueError> {
        match self {
            Self::Text(texts) => {
                texts.append_value(cursor.text()?.decoded());
                Ok(())
            }
            Self::Mixed(texts) => {
                texts.append_value(mixed::of_string(&cursor.text()?.decoded()));
                Ok(())
            }
            Self::Date(days) => ticks(cursor, DAY_US).map(|it| days.append_value(it)),
            Self::Timestamp(times) => ticks(cursor, 1).map(|it| times.append_value(it)),
            Self::List(lists) => lists.push_one(|items| items.push_text(cursor)),
            Self::Object(objects) => objects.push_other(|other| other.push_text(cursor)),
            _ => Err(mismatch(cursor)),
        }
    }

    fn push_container(&mut self, cursor: &mut Cursor<'_>) -> Result<(), ValueError> {
        match self {
            Self::List(lists) if cursor.peek() == b'[' => lists.push(cursor),
            Self::List(lists) => lists.push_one(|items| items.push_container(cursor)),
            Self::Object(objects) if cursor.peek() == b'{' => objects.push(cursor),
            Self::Mixed(texts) => {
                // A container that is not standard JSON keeps its text as a string.
                let text = text_of(cursor.raw()?);
                let is_standard = serde_json::from_str::<serde::de::IgnoredAny>(&text).is_ok();
                texts.append_value(if is_standard {
                    Cow::Borrowed(&*text)
                } else {
                    mixed::of_string(&text)
                });
                Ok(())
            }

            _ => Err(mismatch(cursor)),
        }
    }

    /// Appends a value that is not a string, an object or an array.
    fn push_token(&mut self, token: &[u8]) -> Result<(), ValueError> {
        match self {
            column if token == b"null" => column.push_null(),
            Self::List(lists) => return lists.push_one(|items| items.push_token(token)),
            Self::Object(objects) => return objects.push_other(|other| other.push_token(token)),
            Self::Int(numbers) => {
                numbers.append_value(integer(token).ok_or(ValueError::TypeMismatch)?);
            }
            Self::Mixed(texts) => texts.append_value(text_of(token)),

            column => match (column, Kind::of_token(token)) {
                (Self::Bool(bools), Kind::Bool) => bools.append_value(token == b"true"),
                (Self::Float(numbers), Kind::Small | Kind::Float) => {
                    // Adding zero removes the sign of a zero.
                    let canonical = |it: f64| if it.is_nan() { f64::NAN } else { it + 0.0 };
                    numbers.append_option(parse(token).map(canonical));
                }
                (Self::Numeric(texts), Kind::Small | Kind::Float) => {
                    texts.append_value(
                        parse::<Numeric>(token).ok_or(ValueError::TypeMismatch)?.to_string(),
                    );
                }
                (Self::Decimal(numbers, 0), Kind::Small | Kind::Int | Kind::Whole) => {
                    numbers.append_option(parse(token));
                }
                (Self::Decimal(numbers, places), Kind::Small | Kind::Float) => {
                    let scaled =
                        str::from_utf8(token).ok().and_then(|it| scaled_digits(it, *places));
                    numbers.append_value(scaled.ok_or(ValueError::TypeMismatch)?);
                }
                _ => return Err(ValueError::TypeMismatch),
            },
        }
        Ok(())
    }

    /// Returns the array and resets the column.
    pub(crate) fn finish(&mut self) -> ArrayRef {
        match self {
            Self::Nothing(texts)
            | Self::Numeric(texts)
            | Self::Text(texts)
            | Self::Mixed(texts) => Arc::new(texts.finish()),
            Self::Bool(bools) => Arc::new(bools.finish()),
            Self::Int(numbers) => Arc::new(numbers.finish()),
            Self::Decimal(numbers, _) => Arc::new(numbers.finish()),
            Self::Float(numbers) => Arc::new(numbers.finish()),
            Self::Date(days) => Arc::new(days.finish()),
            Self::Timestamp(times) => Arc::new(times.finish()),
            Self::Object(objects) => {
                let parts = objects.parts.iter_mut().map(|(_, part)| part.finish()).collect();
                let nulls = objects.nulls.finish();
                Arc::new(StructArray::new(objects.fields.clone(), parts, nulls))
            }
            Self::List(lists) => {
                let ends = std::mem::replace(&mut lists.ends, vec![0]);
                let (items, nulls) = (lists.items.finish(), lists.nulls.finish());
                let ends = OffsetBuffer::new(ends.into());
                Arc::new(ListArray::new(Arc::clone(&lists.field), ends, items, nulls))
            }
        }
    }
}

/// Reads the timestamp at the cursor as the number of whole ticks since 1970.
fn ticks<T: TryFrom<i128>>(cursor: &mut Cursor<'_>, tick_us: i64) -> Result<T, ValueError> {
    let ns = text_instant(&cursor.text()?.decoded(), Zone::UTC);
    ns.and_then(|it| it.div_euclid(1000 * i128::from(tick_us)).try_into().ok())
        .ok_or(ValueError::TypeMismatch)
}

/// Returns the reason why the value at the cursor is not in its column. A truncated value does not count as a mismatch.
fn mismatch(cursor: &mut Cursor<'_>) -> ValueError {
    cursor.raw().map_or(ValueError::Malformed, |_| ValueError::TypeMismatch)
}

impl ObjectColumn {
    fn push(&mut self, cursor: &mut Cursor<'_>) -> Result<(), ValueError> {
        let row = self.nulls.len();
        let read = self.push_parts(cursor, row);
        self.close(row);
        read
    }

    fn push_parts(&mut self, cursor: &mut Cursor<'_>, row: usize) -> Result<(), ValueError> {
        let named = self.parts.len() - usize::from(self.has_other);
        let (mut is_first, mut hint) = (true, 0);
        cursor.take(b'{');
        while let Some(name) = cursor.field(&mut is_first)? {
            let from = |start: usize| (start..named).find(|at| name.is(&self.parts[*at].0));
            let index = match from(hint).or_else(|| from(0)) {
                Some(index) => index,
                None if self.is_selection => {
                    cursor.raw()?;
                    continue;
                }
                None => return Err(ValueError::TypeMismatch),
            };
            hint = index + 1;
            let part = &mut self.parts[index].1;
            if part.len() > row {
                cursor.raw()?;
            } else {
                part.push_field(cursor)?;
            }
        }
        Ok(())
    }

    /// Appends a value that is not an object to the part reserved for such values.
    fn push_other(
        &mut self,
        push: impl FnOnce(&mut Column) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        let row = self.nulls.len();
        let other = self.parts.last_mut().filter(|_| self.has_other);
        push(&mut other.ok_or(ValueError::TypeMismatch)?.1)?;
        self.close(row);
        Ok(())
    }

    fn close(&mut self, row: usize) {
        self.nulls.append_non_null();
        self.parts.iter_mut().for_each(|(_, part)| part.fill(row + 1));
    }
}

impl ListColumn {
    fn push(&mut self, cursor: &mut Cursor<'_>) -> Result<(), ValueError> {
        let read = self.push_items(cursor);
        self.close(read.is_ok());
        read
    }

    fn push_items(&mut self, cursor: &mut Cursor<'_>) -> Result<(), ValueError> {
        let mut is_first = true;
        cursor.take(b'[');
        while cursor.item(&mut is_first)? {
            self.items.push_item(cursor)?;
        }
        Ok(())
    }

    /// Appends a value that is not an array as a list with one item.
    fn push_one(
        &mut self,
        push: impl FnOnce(&mut Column) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        push(&mut self.items)?;
        self.close(true);
        Ok(())
    }

    /// Ends the current list after the items that have been appended.
    fn close(&mut self, is_valid: bool) {
        // `limits::BATCH_BYTES_MAX` ends a batch long before the offset can overflow.
        let end = i32::try_from(self.items.len()).expect("a batch has fewer items");
        self.ends.push(end);
        self.nulls.append(is_valid);
    }
}
