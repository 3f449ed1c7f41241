//! Accumulates the types that the values of JSON fields have had.
//!
//! Scalars, objects and lists are tracked separately, so the result does not depend on the order of the records, apart
//! from the order of the fields. Observing a record that brings nothing new does not allocate.

use pyralog_schemas::{LogicalType, PathStep, ValueType};
use pyralog_values::time::is_timestamp;
use serde::{Deserialize, Serialize};

use super::cursor::{Cursor, Malformed};
use super::digits::{Digits, Length};
use super::kind::{Fields, Kind};
use crate::limits::{COLUMNS_MAX, DEPTH_MAX, FIELDS_MAX, SCHEMA_FIELDS_MAX};

/// The fields of objects, in the order of their first appearance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObservedFields(Vec<(String, Observed)>);

/// The types that one field has had.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Observed {
    scalar: Kind,
    #[serde(default)]
    digits: Digits,
    #[serde(skip_serializing_if = "Option::is_none")]
    object: Option<ObservedFields>,
    #[serde(skip_serializing_if = "Option::is_none")]
    list: Option<Box<Observed>>,
    /// Whether the structure is no longer tracked, because it was too wide, too deep or malformed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_opaque: bool,
}

impl ObservedFields {
    /// Adds the fields of a record. Returns whether they represent all of its content.
    pub(crate) fn observe_record(&mut self, record: &[u8]) -> bool {
        let mut cursor = Cursor::new(record);
        self.observe(&mut cursor, 0, COLUMNS_MAX) == Ok(true) && cursor.is_at_end()
    }

    /// Adds the fields of other records. Returns `false` if there is no room for all of them.
    pub(crate) fn widen_records(&mut self, other: Self) -> bool {
        self.widen(other, COLUMNS_MAX)
    }

    /// Stops tracking the structure of the largest fields until the total size is within its limit.
    pub(crate) fn enforce_size_limit(&mut self) {
        while self.size() > SCHEMA_FIELDS_MAX
            && let Some((_, largest)) = self.0.iter_mut().max_by_key(|(_, it)| it.size())
        {
            largest.make_opaque();
        }
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// Sorts the fields by name, at any depth.
    pub(crate) fn sort(&mut self) {
        self.0.sort_by(|a, b| a.0.cmp(&b.0));
        self.0.iter_mut().for_each(|it| it.1.sort());
    }

    /// Makes the fields of doubles whose names `is_chosen` accepts [`Kind::Numeric`].
    pub(crate) fn keep_places(&mut self, is_chosen: impl Fn(&str) -> bool) {
        for (name, field) in &mut self.0 {
            if field.kind(name, &|_| false) == Kind::Float && is_chosen(name) {
                field.scalar = Kind::Numeric;
            }
        }
    }

    /// Gives the fields at `path` their logical types. All records so far must have had the type `of`.
    pub(crate) fn declare(&mut self, of: &ValueType, path: &[PathStep<'_>]) {
        for (name, field) in &mut self.0 {
            field.declare(of, &[path, &[PathStep::Field(name)]].concat());
        }
    }

    /// Adds a field that has had no value yet.
    pub(crate) fn add_null_field(&mut self, name: &str) {
        self.0.push((name.to_owned(), Observed::default()));
    }

    /// Returns the column types. A field that has had several of scalars, objects and lists is a struct or a list if
    /// `is_structured` accepts its name, and mixed text otherwise.
    pub(crate) fn types(&self, is_structured: &dyn Fn(&str) -> bool) -> Fields {
        let typed = |(name, it): &(String, Observed)| (name.clone(), it.kind(name, is_structured));
        Fields { named: self.0.iter().map(typed).collect(), other: Box::default() }
    }

    /// Adds the object at the cursor. Returns `false` if it would exceed `fields_max`.
    fn observe(
        &mut self,
        cursor: &mut Cursor<'_>,
        depth: usize,
        fields_max: usize,
    ) -> Result<bool, Malformed> {
        let (mut is_first, mut next, mut fits) = (true, 0, true);
        if !cursor.take(b'{') {
            return Err(Malformed);
        }
        loop {
            // Most records have their fields in the same order, so the search starts after the last match.
            if let Some((name, observed)) = self.0.get_mut(next)
                && cursor.expected_field(name, &mut is_first).is_some()
            {
                next += 1;
                observed.observe(cursor, depth + 1)?;
                continue;
            }
            let Some(name) = cursor.field(&mut is_first)? else { return Ok(fits) };
            let mut index = (next..self.0.len()).chain(0..next).find(|at| name.is(&self.0[*at].0));
            if index.is_none() {
                let name = name.decoded();
                index = self.position_or_add(&name, fields_max);
            }
            if let Some(index) = index {
                next = index + 1;
                self.0[index].1.observe(cursor, depth + 1)?;
            } else {
                fits = false;
                cursor.raw()?;
            }
        }
    }

    fn position_or_add(&mut self, name: &str, fields_max: usize) -> Option<usize> {
        let (index, len) = (self.names().position(|known| known == name), self.0.len());
        index.or_else(|| (len < fields_max).then(|| self.add_null_field(name)).map(|()| len))
    }

    fn widen(&mut self, other: Self, fields_max: usize) -> bool {
        let mut fits = true;
        for (name, observed) in other.0 {
            match self.position_or_add(&name, fields_max) {
                Some(index) => self.0[index].1.widen(observed),
                None => fits = false,
            }
        }
        fits
    }

    /// Returns the number of fields at any depth.
    pub(crate) fn size(&self) -> usize {
        self.0.iter().map(|(_, observed)| 1 + observed.size()).sum()
    }
}

impl Observed {
    fn sort(&mut self) {
        self.object.iter_mut().for_each(ObservedFields::sort);
        self.list.iter_mut().for_each(|it| it.sort());
    }

    fn declare(&mut self, of: &ValueType, path: &[PathStep<'_>]) {
        self.object.iter_mut().for_each(|it| it.declare(of, path));
        self.list.iter_mut().for_each(|it| it.declare(of, &[path, &[PathStep::Item]].concat()));
        match (&self.scalar, of.logical_type(path)) {
            (Kind::Float, Some(LogicalType::Decimal)) => self.digits.length = Length::Exact,
            (Kind::Time, Some(LogicalType::Date)) => self.scalar = Kind::Date,
            (Kind::Time, Some(LogicalType::LocalTimestamp)) => self.scalar = Kind::LocalTimestamp,
            (Kind::Time, Some(LogicalType::Timestamp)) => self.scalar = Kind::Timestamp,
            _ => {}
        }
    }

    fn make_opaque(&mut self) {
        *self = Self { scalar: Kind::Mixed, is_opaque: true, ..Self::default() };
    }

    fn observe(&mut self, cursor: &mut Cursor<'_>, depth: usize) -> Result<(), Malformed> {
        match cursor.peek() {
            b'"' => {
                let text = cursor.text()?.raw;

                match self.scalar {
                    Kind::Time | Kind::Mixed => {}
                    _ if is_timestamp(text) => self.scalar.widen(Kind::Time),
                    Kind::Text => {}
                    _ => self.scalar.widen(Kind::Text),
                }
            }
            b'{' | b'[' => {
                let start = cursor.clone();
                if self.is_opaque || depth >= DEPTH_MAX || self.nested(cursor, depth) != Ok(true) {
                    // A truncated record fails here, so the field keeps its structure.
                    *cursor = start;
                    cursor.raw()?;
                    self.make_opaque();
                }
            }
            _ => {
                let token = cursor.token()?;
                let kind = Kind::of_token(token);
                if kind == Kind::Float && !self.is_opaque {
                    self.digits = self.digits.widened(Digits::of(token));
                }
                self.scalar.widen(kind);
            }
        }
        Ok(())
    }

    /// Adds the object or list at the cursor. Returns `false` if there are too many fields.
    fn nested(&mut self, cursor: &mut Cursor<'_>, depth: usize) -> Result<bool, Malformed> {
        if !cursor.take(b'[') {
            return self.object.get_or_insert_default().observe(cursor, depth, FIELDS_MAX);
        }
        let (items, mut is_first) = (self.list.get_or_insert_default(), true);
        while cursor.item(&mut is_first)? {
            items.observe(cursor, depth + 1)?;
        }
        Ok(true)
    }

    fn widen(&mut self, other: Self) {
        self.scalar.widen(other.scalar);

        self.digits = self.digits.widened(other.digits);
        if let Some(items) = other.list {
            self.list.get_or_insert_default().widen(*items);
        }
        let fits =
            other.object.is_none_or(|it| self.object.get_or_insert_default().widen(it, FIELDS_MAX));
        if self.is_opaque || other.is_opaque || !fits {
            self.make_opaque();
        }
    }

    /// Returns whether the values have been several of scalars, objects and lists.
    fn is_varying(&self) -> bool {
        let forms = [self.scalar != Kind::Null, self.object.is_some(), self.list.is_some()];
        forms.into_iter().filter(|it| *it).count() > 1
    }

    /// Returns the items of the lists, together with the values that are not lists.
    fn items(&self) -> Option<Self> {
        let mut items = self.list.as_deref()?.clone();
        items.widen(Self { list: None, ..self.clone() });
        Some(items)
    }

    fn size(&self) -> usize {
        self.object.as_ref().map_or(0, ObservedFields::size)
            + self.list.as_ref().map_or(0, |items| items.size())
    }

    fn kind(&self, name: &str, is_structured: &dyn Fn(&str) -> bool) -> Kind {
        if self.is_varying() && !is_structured(name) {
            return Kind::Mixed;
        }
        let scalar = match &self.scalar {
            Kind::Float => self.digits.kind(),

            other => other.clone(),
        };
        match (self.items(), &self.object) {
            (Some(items), _) => Kind::List(Box::new(items.kind(name, is_structured))),
            // Arrow and Parquet have no use for a struct without fields.
            (None, Some(fields)) if fields.0.is_empty() => Kind::Mixed,
            (None, Some(fields)) => {
                let other = Box::new(scalar);
                Kind::Object(Fields { other, ..fields.types(is_structured) })
            }
            (None, None) => scalar,
        }
    }
}

/// Returns whether the reader accepts an object or a list, which may use extensions of JSON such as `NaN`.
pub(crate) fn is_readable(value: &[u8]) -> bool {
    Observed::default().nested(&mut Cursor::new(value), 0).is_ok()
}

/// Returns whether a value starts with a field of an object, but is not exactly one object.
pub(crate) fn is_malformed_object(value: &[u8]) -> bool {
    let (mut start, mut whole) = (Cursor::new(value), Cursor::new(value));
    start.take(b'{')
        && start.peek() == b'"'
        && !(Observed::default().nested(&mut whole, 0).is_ok() && whole.is_at_end())
}
