//! The types of values, and what a table does with any of them.

use std::any::Any;
use std::collections::BTreeMap;

use super::fields::Fields;
use super::list::List;
use super::sorted::Sorted;
use super::stream::Stream;

/// The elements of a collection as its records have them: names and values.
pub(super) type Stored = BTreeMap<Vec<u8>, Vec<u8>>;

/// Takes an element as its record has it: the parts of its name, and its value.
pub(super) type Each<'e> = &'e mut dyn FnMut(&[&[u8]], &[u8]);

/// What the allocator takes for so many bytes.
pub(super) fn allocated(len: usize) -> usize {
    if len == 0 { 0 } else { (len + 8).next_multiple_of(16).max(32) }
}

/// What has elements.
pub(crate) trait Collection: Default {
    /// About the memory that it takes.
    fn bytes(&self) -> usize;

    /// Whether its key goes.
    fn is_gone(&self) -> bool;

    /// Gives one element up, for good. `false` if there was none.
    fn shed(&mut self, each: Each<'_>) -> bool;

    /// The collection of these elements; `None` if they are none of this type.
    fn restore(elements: Stored) -> Option<Self>;
}

/// A type of collections, as commands ask for it.
pub(crate) trait Type {
    type Of: Collection;
    const NAME: &'static str;
    fn wrap(collection: Self::Of) -> Value;
    fn of(value: &Value) -> Option<&Self::Of>;
    fn of_mut(value: &mut Value) -> Option<&mut Self::Of>;
}

macro_rules! types {
    ($($type:ident = $name:literal, $of:ident;)+) => {
        /// What is too large for a cell.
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

            pub(super) fn shed(&mut self, each: Each<'_>) -> bool {
                match self { Self::Text(_) => false, $(Self::$type(it) => it.shed(each),)+ }
            }

            /// The collection of the type with this name.
            pub(super) fn restore(name: &[u8], elements: Stored) -> Option<Self> {
                match str::from_utf8(name).ok()? { $($name => $of::restore(elements).map(Self::$type),)+ _ => None }
            }
        }

        $(
            pub(crate) struct $type;

            impl Type for $type {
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
