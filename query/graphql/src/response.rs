//! Responses and their errors. A response is written as text, so that numbers in documents keep their digits.

use apollo_compiler::parser::LineColumn;
use apollo_compiler::response::GraphQLError;
use serde::Serialize;
use serde_json::Value;

use crate::limits::{ERRORS_MAX, RESPONSE_BYTES_MAX};
use crate::request::Selection;
use crate::scalar::Scalar;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// An entry of the list `errors`.
#[derive(Clone, Debug, Serialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    message: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    locations: Vec<LineColumn>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    path: Vec<Value>,
    extensions: serde_json::Map<String, Value>,
}

/// The response to a request, or one event of a subscription.
#[derive(Debug)]
pub struct Response {
    /// The JSON text of `data`, or `None` if the request was rejected before its execution.
    pub data: Option<Vec<u8>>,
    /// The errors.
    pub errors: Vec<Error>,
}

/// The data of a response while it is written.
#[derive(Default)]
pub(crate) struct Writer<'a> {
    /// The bytes of the response that other writers have used.
    used: usize,
    text: Vec<u8>,
    errors: Vec<Error>,
    path: Vec<Step<'a>>,
}

enum Step<'a> {
    Key(&'a str),
    Index(usize),
}

impl Error {
    /// Creates an error whose `extensions.code` is `code`.
    #[must_use]
    pub fn new(code: &str, message: impl Into<String>) -> Self {
        let (locations, path, extensions) = Default::default();
        Self { message: message.into(), locations, path, extensions }.with("code", Some(code))
    }

    /// Adds a member to `extensions`, if it has a value.
    #[must_use]
    pub fn with(mut self, name: &str, value: Option<&str>) -> Self {
        self.extensions.extend(value.map(|it| (name.to_owned(), it.into())));
        self
    }

    pub(crate) fn input(message: impl Into<String>) -> Self {
        Self::new("InvalidInput", message)
    }

    pub(crate) fn limit(message: impl Into<String>) -> Self {
        Self::new("LimitExceeded", message)
    }

    pub(crate) fn invalid(error: GraphQLError) -> Self {
        Self { locations: error.locations, ..Self::new("InvalidQuery", error.message) }
    }

    /// Sets the location to that of a field, unless the error has one.
    pub(crate) fn at(mut self, field: &Selection) -> Self {
        if self.locations.is_empty() {
            self.locations.extend(field.location);
        }
        self
    }

    /// Makes this the error of a root field.
    pub(crate) fn of_root(self, field: &Selection) -> Self {
        Self { path: vec![field.key.as_str().into()], ..self.at(field) }
    }

    pub(crate) fn is_conflict(&self) -> bool {
        self.extensions.get("sqlstate").is_some_and(|it| it == "40001")
    }
}

impl From<Error> for Response {
    /// Returns the response to a request that was rejected.
    fn from(error: Error) -> Self {
        Self { data: None, errors: vec![error] }
    }
}

impl Response {
    /// Returns the response to an operation that has failed as a whole.
    #[must_use]
    pub fn failed(error: Error) -> Self {
        Self { data: Some(b"null".into()), errors: vec![error] }
    }

    /// Returns the JSON text. It starts with `{"data"` unless the request was rejected.
    #[must_use]
    pub fn json(&self) -> String {
        let errors = || serde_json::json!(self.errors);
        match self.data.as_deref().map(String::from_utf8_lossy) {
            Some(data) if self.errors.is_empty() => format!("{{\"data\":{data}}}"),
            Some(data) => format!("{{\"data\":{data},\"errors\":{}}}", errors()),
            None => format!("{{\"errors\":{}}}", errors()),
        }
    }
}

impl<'a> Writer<'a> {
    /// Creates a writer for a part of a response that already has this many bytes.
    pub(crate) fn after(used: usize) -> Self {
        Self { used, ..Self::default() }
    }

    pub(crate) fn raw(&mut self, json: &[u8]) -> Result<()> {
        if self.used + self.text.len() + json.len() > RESPONSE_BYTES_MAX {
            let mebibytes = RESPONSE_BYTES_MAX >> 20;
            return Err(Error::limit(format!("the response is larger than {mebibytes} MiB")));
        }
        self.text.extend_from_slice(json);
        Ok(())
    }

    /// Writes an object, with a call of `write` for each value.
    pub(crate) fn object<T>(
        &mut self,
        members: impl Iterator<Item = (&'a str, T)>,
        mut write: impl FnMut(&mut Self, T) -> Result<()>,
    ) -> Result<()> {
        self.raw(b"{")?;
        for (index, (key, value)) in members.enumerate() {
            // A GraphQL name needs no escapes.
            for part in [if index == 0 { "\"" } else { ",\"" }, key, "\":"] {
                self.raw(part.as_bytes())?;
            }
            self.path.push(Step::Key(key));
            write(self, value)?;
            self.path.pop();
        }
        self.raw(b"}")
    }

    /// Writes a list, with a call of `write` for each item.
    pub(crate) fn list<T>(
        &mut self,
        items: &[T],
        mut write: impl FnMut(&mut Self, &T) -> Result<()>,
    ) -> Result<()> {
        self.raw(b"[")?;
        for (index, item) in items.iter().enumerate() {
            self.raw(if index == 0 { b"" } else { b"," })?;
            self.path.push(Step::Index(index));
            write(self, item)?;
            self.path.pop();
        }
        self.raw(b"]")
    }

    /// Writes a value of a column. One that its type cannot represent, such as a NaN, becomes null with an error.
    pub(crate) fn scalar(&mut self, scalar: Scalar, json: &[u8]) -> Result<()> {
        let is_number = matches!(json, [b'-' | b'0'..=b'9', ..]);
        let is_valid = match scalar {
            _ if json == b"null" => true,
            Scalar::BigInt | Scalar::Decimal if is_number => {
                return [b"\"", json, b"\""].into_iter().try_for_each(|it| self.raw(it));
            }
            Scalar::Int => str::from_utf8(json).is_ok_and(|it| it.parse::<i32>().is_ok()),
            Scalar::Real | Scalar::Double => is_number,
            Scalar::Boolean => matches!(json, b"true" | b"false"),
            Scalar::Json | Scalar::Vector | Scalar::Tensor => {
                serde_json::from_slice::<serde::de::IgnoredAny>(json).is_ok()
            }
            _ => json.starts_with(b"\""),
        };
        if !is_valid && self.errors.len() < ERRORS_MAX {
            let shown = String::from_utf8_lossy(&json[..json.len().min(100)]);
            let text = format!("{} cannot represent the value {shown}", scalar.name());
            let path = self.path.iter().map(|step| match step {
                Step::Key(key) => Value::from(*key),
                Step::Index(index) => Value::from(*index),
            });
            self.errors.push(Error { path: path.collect(), ..Error::new("InvalidValue", text) });
        }
        self.raw(if is_valid { json } else { b"null" })
    }

    pub(crate) fn finish(self) -> Response {
        Response { data: Some(self.text), errors: self.errors }
    }
}
