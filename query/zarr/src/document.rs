//! The JSON objects of metadata. Their values stay text until they are needed, so that attributes and floats keep all their digits.

use std::collections::BTreeMap;

use pyralog_tensor::Result;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::corrupt;

/// A JSON object.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Object(pub(crate) BTreeMap<String, Box<RawValue>>);

impl Object {
    /// Parses a document. Python writes `NaN` and `Infinity` without quotes, which JSON forbids; they become strings.
    pub(crate) fn parse(file: &str, bytes: &[u8]) -> Result<Self> {
        let (mut json, mut rest) = (Vec::with_capacity(bytes.len()), bytes);
        let (mut is_quoted, mut is_escaped) = (false, false);
        while let [byte, after @ ..] = rest {
            let is_next = |word: &&str| rest.starts_with(word.as_bytes());
            if !is_quoted
                && let Some(word) = ["NaN", "Infinity", "-Infinity"].into_iter().find(is_next)
            {
                json.extend(format!("\"{word}\"").bytes());
                rest = &rest[word.len()..];
                continue;
            }
            // Indentation is dropped. A space between two digits is kept, because it is an error.
            let is_between_digits =
                [json.last(), after.first()].iter().all(|it| it.is_some_and(u8::is_ascii_digit));
            if is_quoted || !byte.is_ascii_whitespace() || is_between_digits {
                json.push(*byte);
            }
            is_quoted ^= *byte == b'"' && !is_escaped;
            is_escaped = *byte == b'\\' && !is_escaped;
            rest = after;
        }
        serde_json::from_slice(&json)
            .map_err(|_| corrupt(format_args!("{file} is not a JSON object")))
    }

    /// Returns the JSON text of a field, which is `null` if the field is missing.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("null", |it| it.get())
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        serde_json::from_str(self.text(name)).map_err(|_| self.invalid(name))
    }

    /// Returns a field that may be missing.
    pub(crate) fn get_or<T: DeserializeOwned>(
        &self,
        name: &str,
        default: impl Into<T>,
    ) -> Result<T> {
        Ok(self.get::<Option<T>>(name)?.unwrap_or_else(|| default.into()))
    }

    /// Returns the position of a field's string among `words`. The first is the default.
    pub(crate) fn choice(&self, name: &str, words: [&str; 2]) -> Result<usize> {
        let word: String = self.get_or(name, words[0])?;
        words.iter().position(|it| *it == word).ok_or_else(|| self.invalid(name))
    }

    pub(crate) fn invalid(&self, name: &str) -> pyralog_tensor::TensorError {
        corrupt(format_args!("`{name}` cannot be {:.100}", self.text(name)))
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("the keys are strings")
    }
}

/// Returns the name and the configuration of a codec or another extension of version 3. A name alone is a short form.
pub(crate) fn extension(json: &str) -> Result<(String, Object)> {
    if let Ok(name) = serde_json::from_str(json) {
        return Ok((name, Object::default()));
    }
    let object: Object = serde_json::from_str(json).map_err(|_| {
        corrupt(format_args!("expected a name and a configuration, not {json:.100}"))
    })?;
    Ok((object.get("name")?, object.get_or("configuration", Object::default())?))
}
