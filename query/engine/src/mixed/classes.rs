//! The meanings that text can have, and how the metadata of a field states them.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};

use crate::json::is_json;
use crate::rules::{element, with_element};

/// The key of the field metadata that holds the class.
const CLASS: &str = "pyralog.text";

/// The meaning of the values of a text column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum TextClass {
    #[default]
    Plain,
    /// JSON text. It is plain text, except that JSON gets the value that it stands for.
    Json,
    /// The raw column `value` of a log that also has a field of that name.
    HidesField,
    /// Text and timestamps.
    Times,
    /// Text, timestamps and numbers.
    Mixed,
    /// Mixed values with strings that may have [the text of other values](crate::json::as_json). In JSON, all of them are strings.
    Ambiguous,
}

impl TextClass {
    const NAMES: [(Self, &str); 5] = [
        (Self::Json, "json"),
        (Self::HidesField, "raw"),
        (Self::Times, "times"),
        (Self::Mixed, "mixed"),
        (Self::Ambiguous, "ambiguous"),
    ];

    pub(crate) fn mark(self, field: Field) -> Field {
        let name = Self::NAMES.into_iter().find(|it| it.0 == self);
        field.with_metadata(name.iter().map(|it| (CLASS.to_owned(), it.1.to_owned())).collect())
    }
}

/// Returns whether a field is text in which numbers count as numbers.
#[must_use]
pub fn is_mixed(field: &Field) -> bool {
    Classes::of(field).own() == TextClass::Mixed
}

/// Returns the field of the items of a list, with the list's class.
#[must_use]
pub fn classified_items(list: &Field, items: &Field) -> FieldRef {
    Classes::of(list).mark(items)
}

/// The classes of the text in a value, by the path of struct fields that leads to it. A list has the classes of its
/// elements, and a map those of its entries. Plain text has no entry. Collecting classes takes the widest class for each path.
///
/// The metadata of a list is on its own field. On the field of its items, it would be part of the type, and `DataFusion` drops
/// it there when it copies a single value, as in a cross join.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Classes(BTreeMap<Vec<String>, TextClass>);

impl Classes {
    /// Returns the classes in the metadata of a field.
    pub(crate) fn of(field: &Field) -> Self {
        match element(field.data_type()) {
            DataType::Struct(all) => all.iter().map(|it| Self::of(it).within(it.name())).collect(),
            DataType::Map(entries, _) => Self::of(entries),
            _ if is_json(field) => TextClass::Json.into(),
            _ => {
                let name = field.metadata().get(CLASS).map(String::as_str);
                let class = TextClass::NAMES.into_iter().find(|it| Some(it.1) == name);
                class.map_or_default(|it| it.0.into())
            }
        }
    }

    /// Returns the class by which the value itself, or its elements, are compared.
    pub(crate) fn own(&self) -> TextClass {
        match self.written() {
            TextClass::Json => TextClass::Plain,
            other => other.min(TextClass::Mixed),
        }
    }

    /// Works like [`Self::own`], but distinguishes the classes that differ only in how JSON is written.
    pub(crate) fn written(&self) -> TextClass {
        self.0.get(&Vec::new()).copied().unwrap_or_default()
    }

    /// Returns whether any part of the value has the class [`TextClass::Ambiguous`].
    pub(crate) fn is_ambiguous(&self) -> bool {
        self.0.values().any(|class| *class == TextClass::Ambiguous)
    }

    /// Returns whether every ambiguous part is JSON text in `other`.
    pub(crate) fn is_resolved_by(&self, other: &Self) -> bool {
        let mut ambiguous = self.0.iter().filter(|it| *it.1 == TextClass::Ambiguous);
        ambiguous.all(|it| other.0.get(it.0) == Some(&TextClass::Json))
    }

    /// Returns the classes that remain true if the column also gets values with `other` classes, which had the type `source`.
    /// Text of another class may look like any JSON value.
    pub(crate) fn beside(self, other: &Self, source: &DataType) -> Self {
        let weaken = |(path, class): (Vec<String>, TextClass)| match class {
            _ if other.0.get(&path) == Some(&class) || !is_text_at(source, &path) => {
                Some((path, class))
            }
            TextClass::Json => None,
            TextClass::Mixed => Some((path, TextClass::Ambiguous)),
            _ => Some((path, class)),
        };
        Self(self.0.into_iter().filter_map(weaken).collect())
    }

    /// Returns the classes of a column that has all these values, each given as for [`Self::beside`].
    pub(crate) fn common(values: &[(Self, DataType)]) -> Self {
        let widest: Self = values.iter().map(|it| it.0.clone()).collect();
        values.iter().fold(widest, |classes, (other, source)| classes.beside(other, source))
    }

    /// Returns the classes of the value after its mixed parts have been replaced with their JSON text.
    pub(crate) fn mixed_as_json(&self) -> Self {
        let convert = |class| if class >= TextClass::Mixed { TextClass::Json } else { class };
        Self(self.0.iter().map(|it| (it.0.clone(), convert(*it.1))).collect())
    }

    /// Returns the parts that have timestamps but no numbers, if there are any.
    pub(crate) fn times(&self) -> Option<Self> {
        let times = self.0.iter().filter(|(_, class)| **class == TextClass::Times);
        let times: BTreeMap<_, _> = times.map(|(path, class)| (path.clone(), *class)).collect();
        (!times.is_empty()).then_some(Self(times))
    }

    /// Returns whether any part of the value is ordered by its key.
    pub(crate) fn has_keys(&self) -> bool {
        self.0.values().any(|class| *class >= TextClass::Times)
    }

    /// Returns the classes of a field of this struct.
    pub(crate) fn field(&self, name: &str) -> Self {
        let inner = self.0.iter().filter(|(path, _)| path.first().is_some_and(|it| it == name));
        Self(inner.map(|(path, class)| (path[1..].to_vec(), *class)).collect())
    }

    /// Returns the classes of a struct that has this value as its field `name`.
    pub(crate) fn within(self, name: &str) -> Self {
        let nest = |(path, class)| ([vec![name.to_owned()], path].concat(), class);
        Self(self.0.into_iter().map(nest).collect())
    }

    /// Returns the field with these classes in its metadata.
    pub(crate) fn mark(&self, field: &Field) -> FieldRef {
        self.map_leaves(field, &|class, leaf| {
            let others = leaf.metadata().clone().into_iter().filter(|it| it.0 != CLASS);
            let mut marked = class.mark(leaf);
            marked.metadata_mut().extend(others);
            marked
        })
    }

    /// Replaces each field that is neither a struct nor a map, nor a list of those.
    pub(super) fn map_leaves(
        &self,
        field: &Field,
        map: &impl Fn(TextClass, Field) -> Field,
    ) -> FieldRef {
        let replaced = match element(field.data_type()) {
            DataType::Struct(all) => DataType::Struct(
                all.iter().map(|it| self.field(it.name()).map_leaves(it, map)).collect(),
            ),
            DataType::Map(entries, is_sorted) => {
                DataType::Map(self.map_leaves(entries, map), *is_sorted)
            }
            _ => return Arc::new(map(self.written(), field.clone())),
        };
        Arc::new(field.clone().with_data_type(with_element(field.data_type(), &replaced)))
    }
}

fn is_text_at(data_type: &DataType, path: &[String]) -> bool {
    match (data_type, path) {
        (DataType::List(items) | DataType::Map(items, _), _) => is_text_at(items.data_type(), path),
        (DataType::Struct(fields), [name, rest @ ..]) => {
            fields.find(name).is_some_and(|it| is_text_at(it.1.data_type(), rest))
        }
        _ => path.is_empty() && data_type.is_string(),
    }
}

impl From<TextClass> for Classes {
    fn from(class: TextClass) -> Self {
        Self((class > TextClass::Plain).then_some((Vec::new(), class)).into_iter().collect())
    }
}

impl FromIterator<Self> for Classes {
    fn from_iter<I: IntoIterator<Item = Self>>(all: I) -> Self {
        let mut entries: Vec<_> = all.into_iter().flat_map(|it| it.0).collect();
        entries.sort();
        Self(entries.into_iter().collect()) // The last entry of a path wins.
    }
}
