//! The values of the language.
//!
//! Values are immutable and reference-counted with `Arc`, so threads can share them. No value can refer to itself: closures
//! capture copies, and refer to globals by number. Reference counting therefore frees everything.

mod list;
mod map;
mod order;
mod print;
mod vector;
mod word;

use std::any::Any;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

pub use list::{Elements, List};
pub use map::Map;
pub(crate) use order::{equal, order};
pub(crate) use print::{CHARACTER_NAMES, Style, needs_escape, print, print_float, print_string};
pub use vector::Vector;
pub use word::{Char, Float};

use crate::builtins::Builtin;
use crate::bytecode::Closure;
use crate::error::{Error, Location, Result, error};
use crate::limits::SYMBOL_BYTES_MAX;
use crate::memory::{Cells, Charge};
use crate::meter::Meter;
use crate::number::Rational;
use crate::regex::Regex;

/// A value. Cloning one copies 16 bytes and increments at most one reference count.
///
/// `Display` and `Debug` print an abbreviation for messages. [`Value::to_source`] prints the whole value.
#[derive(Clone, Default)]
#[non_exhaustive]
pub enum Value {
    /// The absence of a value.
    #[default]
    Nil,
    /// `false`.
    False,
    /// `true`.
    True,
    /// An integer that fits 64 bits.
    Int(i64),
    /// A floating-point number.
    Float(Float),
    /// A Unicode scalar value.
    Char(Char),
    /// A function of the standard library that is written in Rust.
    Builtin(&'static Builtin),
    /// A ratio, a [decimal](Value::is_decimal), or an integer that does not fit 64 bits.
    Rational(Arc<Rational>),
    /// A string.
    String(Text),
    /// A keyword. The text excludes the colon.
    Keyword(Text),
    /// A symbol.
    Symbol(Arc<Symbol>),
    /// A list, which is also the result of the sequence functions.
    List(List),
    /// A vector.
    Vector(Vector),
    /// A map.
    Map(Map),
    /// A set, as a map from its elements to `nil`.
    Set(Map),
    /// A function that is written in Batuta. Only the interpreter that compiled it, and later clones of that, can call it.
    Closure(Arc<Closure>),
    /// A function that the host implements, identified by its name.
    HostFunction(Text),
    /// A regular expression.
    Regex(Arc<Regex>),
    /// The result of `reduced`: a vector of the one value that ends a reduction.
    Reduced(Vector),
    /// An object of the host.
    Handle(Arc<Handle>),
}

const _: () = assert!(size_of::<Value>() == 16);

impl Value {
    /// Creates a keyword from its text without the colon.
    #[must_use]
    pub fn keyword(name: &str) -> Self {
        Self::Keyword(name.into())
    }

    /// Returns `false` for `nil` and `false`, and `true` for every other value.
    #[inline]
    #[must_use]
    pub fn is_truthy(&self) -> bool {
        !matches!(self, Self::Nil | Self::False)
    }

    /// Returns the elements of a list or a vector.
    #[must_use]
    pub fn elements(&self) -> Option<Elements<'_>> {
        match self {
            Self::List(list) => Some(list.elements()),
            Self::Vector(vector) => Some(vector.elements()),
            _ => None,
        }
    }

    /// Returns the text that `pr-str` returns.
    ///
    /// # Errors
    /// Fails if printing exceeds a limit of `meter`.
    pub fn to_source(&self, meter: &mut Meter) -> Result<String> {
        let mut out = String::new();
        print(self, Style::Readable, &mut out, meter)?;
        Ok(out)
    }

    /// Returns the text of a string.
    ///
    /// # Errors
    /// Fails with a type error for any other value.
    pub fn as_text(&self) -> Result<&Text> {
        if let Self::String(text) = self { Ok(text) } else { Err(self.expected("a string")) }
    }

    /// Returns an integer.
    ///
    /// # Errors
    /// Fails with a type error unless the value is an integer that fits 64 bits.
    #[inline]
    pub fn as_int(&self) -> Result<i64> {
        match self {
            Self::Int(int) => Ok(*int),
            Self::Rational(exact) if let Some(int) = exact.to_int() => Ok(int),
            _ => Err(self.expected("a 64-bit integer")),
        }
    }

    /// Attaches the JSON text from which a host has read a map or a vector. [`Value::write_json`] repeats it, so that
    /// copying the value changes no digit or key. A program cannot observe the text, and no derived value has it.
    #[must_use]
    pub fn with_source(mut self, json: &str) -> Self {
        match &mut self {
            Self::Map(map) => map.set_source(json.into()),
            Self::Vector(vector) => vector.set_source(json.into()),
            _ => {}
        }
        self
    }

    /// Returns the text that [`Value::with_source`] has attached.
    pub(crate) fn source(&self) -> Option<&Text> {
        match self {
            Self::Map(map) => map.source(),
            Self::Vector(vector) => vector.source(),
            _ => None,
        }
    }

    /// Returns the type error for a value that is not `what`, such as "a string".
    #[cold]
    #[must_use]
    pub fn expected(&self, what: &str) -> Error {
        error!(Type, "expected {what}, found {self}")
    }

    pub(crate) fn symbol(text: &str) -> Self {
        Self::Symbol(Arc::new(Symbol {
            text: text.into(),
            location: None,
            _charge: Charge::default(),
        }))
    }

    pub(crate) fn list(values: impl Into<Vec<Self>>) -> Self {
        Self::List(Vector::from(values.into()).into())
    }

    pub(crate) fn vector(values: impl Into<Vec<Self>>) -> Self {
        Self::Vector(values.into().into())
    }

    pub(crate) fn as_symbol(&self) -> Option<&Symbol> {
        if let Self::Symbol(symbol) = self { Some(symbol) } else { None }
    }

    /// Returns whether this is the symbol `name`, with any namespace, because a syntax quote adds one to markers such as `->`.
    pub(crate) fn is_marker(&self, name: &str) -> bool {
        self.as_symbol().is_some_and(|symbol| symbol.text.split_name().1 == name)
    }

    pub(crate) fn is_keyword(&self, name: &str) -> bool {
        matches!(self, Self::Keyword(text) if **text == *name)
    }

    /// Returns the position of a symbol or a list that the reader has created.
    pub(crate) fn location(&self) -> Option<&Location> {
        match self {
            Self::Symbol(symbol) => symbol.location.as_ref(),
            Self::List(list) => list.location(),
            _ => None,
        }
    }

    /// Returns whether the value has no destructor.
    #[inline]
    pub(crate) fn is_inline(&self) -> bool {
        use Value::{Builtin, Char, False, Float, Int, Nil, True};
        matches!(self, Nil | False | True | Int(_) | Float(_) | Char(_) | Builtin(_))
    }

    /// Clones the value. The most frequent cases need no call.
    #[expect(clippy::inline_always, reason = "it is a part of many instructions")]
    #[inline(always)]
    pub(crate) fn copy(&self) -> Self {
        match self {
            Self::False => Self::False,
            Self::True => Self::True,
            Self::Int(int) => Self::Int(*int),
            Self::Float(float) => Self::Float(*float),
            Self::Map(map) => Self::Map(map.clone()),
            _ => self.clone(),
        }
    }

    /// Overwrites the value. The frequent case that it has no destructor needs no call.
    #[expect(clippy::inline_always, reason = "it is a part of almost every instruction")]
    #[inline(always)]
    pub(crate) fn replace(&mut self, value: Self) {
        if self.is_inline() {
            std::mem::forget(std::mem::replace(self, value));
        } else {
            self.drop_and_replace(value);
        }
    }

    /// Is not inlined, because the caller would then save both values on its stack even if neither has a destructor.
    #[inline(never)]
    fn drop_and_replace(&mut self, value: Self) {
        *self = value;
    }

    /// Returns the number, if the value is a float.
    #[inline]
    pub(crate) fn float(&self) -> Option<f64> {
        if let Self::Float(float) = self { Some(float.get()) } else { None }
    }

    /// Returns the elements of any collection, of a string or of `nil`. This takes constant time for a vector.
    pub(crate) fn to_vector(&self, meter: &mut Meter) -> Result<Vector> {
        let cells = match self {
            Self::Nil => Cells::default(),
            Self::Vector(vector) => return Ok(vector.clone()),
            Self::List(list) => match list.as_vector() {
                Some(vector) => return Ok(vector.clone()),
                None => Cells::gather(list.elements().cloned(), meter)?,
            },
            Self::Map(map) => {
                let entry =
                    |(key, value): (&Self, &Self)| Self::vector([key.clone(), value.clone()]);
                Cells::gather(map.entries().map(entry), meter)?
            }
            Self::Set(set) => Cells::gather(set.entries().map(|(key, _)| key.clone()), meter)?,
            Self::String(text) => Cells::gather(text.chars().map(Self::from), meter)?,
            _ => return Err(self.expected("a collection")),
        };
        Ok(cells.into())
    }
}

impl From<usize> for Value {
    #[inline]
    fn from(length: usize) -> Self {
        Self::Int(i64::try_from(length).unwrap_or(i64::MAX))
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::String(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::String(text.into())
    }
}

/// The shared text of a string, a keyword or a symbol.
///
/// Keywords are not interned, because a table of all keywords would need a lock and would grow with every key of untrusted JSON.
#[derive(Clone)]
pub struct Text(triomphe::Arc<TextData>);

struct TextData {
    /// The first eight bytes, big-endian and padded with zeros. They decide most comparisons.
    prefix: u64,
    char_count: usize,
    text: String,
    _charge: Charge,
}

impl Text {
    pub(crate) fn char_count(&self) -> usize {
        self.0.char_count
    }

    /// Returns whether the prefix is the whole text.
    #[inline]
    fn is_short(&self) -> bool {
        self.len() <= size_of::<u64>()
    }

    #[inline]
    fn equals_if_short(&self, other: &Self) -> bool {
        (self.0.prefix, self.len()) == (other.0.prefix, other.len())
    }

    /// Returns the byte offset of a character, or of the end. This takes constant time for ASCII text.
    pub(crate) fn offset(&self, index: usize, meter: &mut Meter) -> Result<Option<usize>> {
        if self.char_count() == self.len() {
            return Ok((index <= self.len()).then_some(index));
        }
        let offset = self.char_indices().map(|(at, _)| at).chain([self.len()]).nth(index);
        meter.scan(&self[..offset.unwrap_or(self.len())])?;
        Ok(offset)
    }

    /// Splits `namespace/name`. A slash at the start or the end is part of the name.
    pub(crate) fn split_name(&self) -> (Option<&str>, &str) {
        match self.split_once('/') {
            Some((namespace, name)) if !namespace.is_empty() && !name.is_empty() => {
                (Some(namespace), name)
            }
            _ => (None, self),
        }
    }
}

impl From<String> for Text {
    fn from(mut text: String) -> Self {
        // Reallocating a short string would take longer than creating it.
        text.shrink_to(32);
        let first = text.bytes().take(8).zip((0..8).rev());
        Self(triomphe::Arc::new(TextData {
            prefix: first.fold(0, |prefix, (byte, place)| prefix | u64::from(byte) << (8 * place)),
            char_count: if text.is_ascii() { text.len() } else { text.chars().count() },
            _charge: Charge::new(text.capacity()),
            text,
        }))
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0.text
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

/// A name in source code.
#[derive(Debug)]
pub struct Symbol {
    /// The name, with its namespace if it has one.
    pub text: Text,
    location: Option<Location>,
    _charge: Charge,
}

impl Symbol {
    /// Creates a symbol whose name a program has chosen.
    pub(crate) fn checked(text: &str, location: Option<Location>) -> Result<Value> {
        if text.len() > SYMBOL_BYTES_MAX {
            return Err(error!(Syntax, "a symbol has at most {SYMBOL_BYTES_MAX} bytes"));
        }
        Ok(Value::Symbol(Arc::new(Self {
            text: text.into(),
            location,
            _charge: Charge::default(),
        })))
    }
}

/// An object of the host, such as a reference to an actor. A program can store, compare and print it, and pass it to the host.
#[derive(Debug)]
pub struct Handle {
    /// The name of the object's type.
    pub kind: &'static str,
    /// The identity among the objects of this kind. Handles compare by kind and id.
    pub id: u64,
    /// The object. Its memory does not count against the limit of a program.
    pub object: Box<dyn Any + Send + Sync>,
}

/// Returns a node of a collection for a change. Unlike `Arc::make_mut`, the usual case is small enough to be inlined.
#[expect(clippy::inline_always, reason = "a change calls it for each level")]
#[inline(always)]
fn unshare<Node: Clone>(node: &mut triomphe::Arc<Node>) -> &mut Node {
    if !node.is_unique() {
        return triomphe::Arc::make_mut(node);
    }
    triomphe::Arc::get_mut(node).expect("there is no other reference")
}
