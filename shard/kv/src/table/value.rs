//! The value types, and the operations that a table needs from all of them.

use std::any::Any;
use std::collections::BTreeMap;

use super::fields::Fields;
use super::list::List;
use super::sorted::Sorted;
use super::stream::Stream;

/// The element names and values of a collection, as stored in its records.
pub(super) type StoredElements = BTreeMap<Vec<u8>, Vec<u8>>;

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

    /// Builds a collection from stored elements. Returns `None` if they are not valid for this type.
    fn restore(elements: StoredElements) -> Option<Self>;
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

            /// Builds a collection of the type called `name` from stored elements.
            pub(super) fn restore(name: &[u8], elements: StoredElements) -> Option<Self> {
                match str::from_utf8(name).ok()? { $($name => $of::restore(elements).map(Self::$type),)+ _ => None }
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
