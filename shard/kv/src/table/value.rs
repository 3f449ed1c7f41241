//! The value types, and the operations that a table needs from all of them.

use std::any::Any;
use std::collections::BTreeMap;

use super::fields::Fields;
use super::journal::ElementJournal;
use super::list::List;
use super::sorted::Sorted;
use super::stream::Stream;

/// The element names and values of a collection, as stored in its records.
pub(super) type StoredElements = BTreeMap<Vec<u8>, Vec<u8>>;

/// The content of an element's record.
#[derive(Clone, Copy, Default)]
pub(crate) struct StoredElement<'e> {
    pub(super) name: &'e [u8],
    /// The value, or `None` for a tombstone.
    pub(super) value: Option<&'e [u8]>,
    /// The sort key of a field in a small hash.
    pub(super) order: Option<u16>,
    /// The expiry time of a hash field, or 0.
    pub(super) expiry: u64,
}

/// A callback that receives an element as stored in its record: the parts of its name, and its value.
pub(super) type ElementCallback<'e> = &'e mut dyn FnMut(&[&[u8]], &[u8]);

/// Returns the memory that the allocator uses for an allocation of `len` bytes.
pub(super) fn allocated(len: usize) -> usize {
    if len == 0 { 0 } else { (len + 8).next_multiple_of(16).max(32) }
}

/// A value that consists of elements: a hash, set, list, sorted set or stream.
pub(crate) trait Collection: Default {
    /// Returns the approximate memory usage in bytes.
    fn bytes(&self) -> usize;

    /// Returns whether the collection is empty and its key must therefore be deleted.
    fn is_gone(&self) -> bool;

    /// Permanently removes one element and passes it to `each`. Returns `false` if no element was left.
    fn shed(&mut self, each: ElementCallback<'_>) -> bool;

    /// Applies a record of the log, or stores it in `deferred` if it can be applied only after all other records.
    /// `log` discards all changes. Returns `None` if the record is not valid for this type.
    fn load(
        &mut self,
        log: &mut ElementJournal<'_>,
        element: StoredElement<'_>,
        deferred: &mut StoredElements,
    ) -> Option<()>;

    /// Applies the records that [`Self::load`] has deferred. Returns `None` if they are not valid.
    fn load_deferred(&mut self, deferred: StoredElements) -> Option<()> {
        deferred.is_empty().then_some(())
    }
}

/// A marker type by which commands request a specific kind of collection.
pub(crate) trait CollectionType {
    type Of: Collection;
    const NAME: &'static str;
    fn wrap(collection: Self::Of) -> Value;
    fn of(value: &Value) -> Option<&Self::Of>;
    fn of_mut(value: &mut Value) -> Option<&mut Self::Of>;
}

macro_rules! types {
    ($($type:ident = $name:literal, $of:ident;)+) => {
        /// A value that is stored outside a cell: a large string or a collection.
        #[derive(Clone)]
        pub(crate) enum Value { Text(Box<[u8]>), $($type($of),)+ }

        impl Value {
            pub(super) fn name(&self) -> &'static str {
                match self { Self::Text(_) => "string", $(Self::$type(_) => $name,)+ }
            }

            pub(super) fn bytes(&self) -> usize {
                match self { Self::Text(text) => allocated(text.len()), $(Self::$type(it) => it.bytes(),)+ }
            }

            pub(super) fn as_any(&mut self) -> &mut dyn Any {
                match self { Self::Text(text) => text, $(Self::$type(it) => it,)+ }
            }

            pub(super) fn is_gone(&self) -> bool {
                match self { Self::Text(_) => false, $(Self::$type(it) => it.is_gone(),)+ }
            }

            pub(super) fn shed(&mut self, each: ElementCallback<'_>) -> bool {
                match self { Self::Text(_) => false, $(Self::$type(it) => it.shed(each),)+ }
            }

            /// Returns an empty collection of the type called `name`.
            pub(super) fn empty(name: &[u8]) -> Option<Self> {
                match str::from_utf8(name).ok()? { $($name => Some(Self::$type($of::default())),)+ _ => None }
            }

            pub(super) fn load(
                &mut self,
                log: &mut ElementJournal<'_>,
                element: StoredElement<'_>,
                deferred: &mut StoredElements,
            ) -> Option<()> {
                match self { Self::Text(_) => None, $(Self::$type(it) => it.load(log, element, deferred),)+ }
            }

            pub(super) fn load_deferred(&mut self, deferred: StoredElements) -> Option<()> {
                match self { Self::Text(_) => None, $(Self::$type(it) => it.load_deferred(deferred),)+ }
            }
        }

        $(
            pub(crate) struct $type;

            impl CollectionType for $type {
                type Of = $of;
                const NAME: &'static str = $name;

                fn wrap(collection: $of) -> Value {
                    Value::$type(collection)
                }

                fn of(value: &Value) -> Option<&$of> {
                    if let Value::$type(it) = value { Some(it) } else { None }
                }

                fn of_mut(value: &mut Value) -> Option<&mut $of> {
                    if let Value::$type(it) = value { Some(it) } else { None }
                }
            }
        )+
    };
}

types! {
    Hashes = "hash", Fields;
    Sets = "set", Fields;
    Lists = "list", List;
    SortedSets = "zset", Sorted;
    Streams = "stream", Stream;
}

impl Value {
    /// Returns the earliest expiry time among the fields of a hash.
    pub(super) fn field_deadline(&self) -> Option<u64> {
        Hashes::of(self)?.next_deadline()
    }

    /// Records all elements of a collection.
    pub(super) fn write_elements(&self, log: &mut ElementJournal<'_>) {
        if let Self::Hashes(fields) | Self::Sets(fields) = self {
            return fields.write_all(log);
        }
        let mut spare = self.clone();
        while spare.shed(&mut |name, value| log.set(name, Some(value))) {}
    }
}
