//! Recognizes the records that cannot widen a schema, because they differ from an earlier record only in their values.
//!
//! The *layout* of a record is the text between its scalar values, and the types of these values. Most logs have few
//! layouts, and comparing with them takes about half as long as parsing. The layouts form a prefix tree:
//!
//! ```text
//! {"id":  Small --> ,"name":"  Text --> "}
//!                   ,"tags":[  Bool --> ]}
//! ```

use pyralog_values::time::is_timestamp;

use super::cursor::{after_prefix, string_len, token_len};
use super::digits::Digits;
use super::kind::Kind;
use super::observed::ObservedFields;
use crate::limits::{LAYOUT_CHOICES_MAX, LAYOUT_STEPS_MAX, LAYOUT_TEXT_BYTES_MAX};

/// The layouts of records that a schema already holds.
#[derive(Debug, Default)]
pub(crate) struct Layouts {
    first: Vec<Step>,
    /// The number of steps and of insertions. Records that never fit the tree must not be inserted for ever.
    effort: usize,
}

/// Some text and the value after it.
#[derive(Debug)]
struct Step {
    text: Box<[u8]>,
    value: Value,
    /// The bounds of a [`Kind::Float`].
    digits: Digits,
    next: Vec<Step>,
}

#[derive(Debug, PartialEq, Eq)]
enum Value {
    /// The content of a string that is not a timestamp.
    Text,
    /// The content of a string that may be a timestamp.
    Time,
    Token(Kind),
    /// The end of the record.
    End,
}

impl Step {
    /// Returns the rest of a record after this step, or `None` if the record continues differently.
    #[expect(clippy::inline_always, reason = "it is the body of the loop over a record")]
    #[inline(always)]
    fn skip<'a>(&self, record: &'a [u8]) -> Option<&'a [u8]> {
        let rest = after_prefix(record, &self.text)?;
        let len = match &self.value {
            Value::Text | Value::Time => {
                let text = &rest[..string_len(rest)?];
                let is_new = matches!(self.value, Value::Text) && is_timestamp(text);
                (!is_new).then_some(text.len())?
            }
            Value::Token(Kind::Small) if let Some(len) = small_integer_len(rest) => len,
            Value::Token(kind) => {
                let token = &rest[..token_len(rest)];
                let is_value = token.first().is_some_and(|first| *first != b':');
                let fits = || self.digits.widened(Digits::of(token)) == self.digits;
                let is_known = is_value && Kind::of_token(token) == *kind;
                (is_known && (*kind != Kind::Float || fits())).then_some(token.len())?
            }
            Value::End => rest.is_empty().then_some(0)?,
        };
        Some(&rest[len..])
    }
}

impl Layouts {
    /// Works like [`ObservedFields::observe_record`]. `fields` must be the same in every call.
    pub(crate) fn observe_record(&mut self, fields: &mut ObservedFields, record: &[u8]) -> bool {
        if self.contains(record) {
            return true;
        }
        let is_covered = fields.observe_record(record);
        // A byte order mark would be taken for a value.
        if is_covered && record.starts_with(b"{") {
            self.insert(record);
        }
        is_covered
    }

    fn contains(&self, mut record: &[u8]) -> bool {
        let mut choices = &self.first;
        'steps: loop {
            for step in choices {
                if let Some(rest) = step.skip(record) {
                    if step.next.is_empty() {
                        return matches!(step.value, Value::End);
                    }
                    (record, choices) = (rest, &step.next);
                    continue 'steps;
                }
            }
            return false;
        }
    }

    /// Adds as much of the layout of an object as the limits allow.
    fn insert(&mut self, mut record: &[u8]) {
        let (mut choices, mut is_in_string) = (&mut self.first, false);
        self.effort = self.effort.saturating_add(1);
        while !record.is_empty() && self.effort < LAYOUT_STEPS_MAX {
            // The closing quote of a string is part of the following text.
            let (start, value) = next_value(record, usize::from(is_in_string));
            is_in_string = matches!(value, Value::Text | Value::Time);
            let text = &record[..start];
            let known = choices.iter().position(|it| *it.text == *text && it.value == value);
            let index = known.unwrap_or(choices.len());
            if index == LAYOUT_CHOICES_MAX || start > LAYOUT_TEXT_BYTES_MAX {
                return;
            }
            if known.is_none() {
                choices.push(Step {
                    text: text.into(),
                    value,
                    digits: Digits::default(),

                    next: Vec::new(),
                });
                self.effort += 1;
            }
            if let Step { value: Value::Token(Kind::Float), digits, .. } = &mut choices[index] {
                *digits =
                    digits.widened(Digits::of(&record[start..][..token_len(&record[start..])]));
            }
            let Some(rest) = choices[index].skip(record) else { return };
            (record, choices) = (rest, &mut choices[index].next);
        }
    }
}

/// Returns the length of the token at the start of `text`, if it is a natural number below 9e15, which is a [`Kind::Small`].
fn small_integer_len(text: &[u8]) -> Option<usize> {
    let len = text.iter().position(|it| !it.is_ascii_digit())?;
    let is_small = matches!((len, text[0]), (1..16, _) | (16, ..b'9'));
    (is_small && matches!(text[len], b',' | b'}' | b']')).then_some(len)
}

/// Returns the position and the type of the first scalar value at or after `at`, which must be outside a string.
fn next_value(rest: &[u8], mut at: usize) -> (usize, Value) {
    while let Some(byte) = rest.get(at) {
        at += 1;
        if *byte == b'"' {
            let end = string_len(&rest[at..]).map_or(rest.len(), |len| at + len);
            let after = rest.get(end + 1..).unwrap_or_default();
            if !after.trim_ascii_start().starts_with(b":") {
                return (at, if is_timestamp(&rest[at..end]) { Value::Time } else { Value::Text });
            }
            at = end + 1;
        } else if let (false, len @ 1..) = (*byte == b':', token_len(&rest[at - 1..])) {
            return (at - 1, Value::Token(Kind::of_token(&rest[at - 1..][..len])));
        }
    }
    (rest.len(), Value::End)
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;

    #[test]
    fn only_other_values_of_the_same_types_have_the_same_layout() {
        let mut layouts = Layouts::default();
        layouts.insert(br#"{"a": 1, "b":{"c":["x",true]},"t":"2026-01-01"}"#);
        assert!(layouts.contains(br#"{"a": -25, "b":{"c":["\"y\\",false]},"t":""}"#));
        for other in [
            r#"{"a": 1.5, "b":{"c":["x",true]},"t":""}"#,
            r#"{"a": 1, "b":{"d":["x",true]},"t":""}"#,
            r#"{"a": 1, "b":{"c":["2026-01-01",true]},"t":""}"#,
            r#"{"a": 1, "b":{"c":["x",true]},"t":""} x"#,
            r#"{"a": 1, "b":{"c":["x",true]},"t":""#,
        ] {
            assert!(!layouts.contains(other.as_bytes()), "{other}");
        }
    }

    quickcheck! {
        fn layouts_do_not_change_the_schema(records: Vec<(u8, u8, u8)>) -> bool {
            let scalars = r#"1|8999999999999999|9007199254740993|1x|1.5|22.25|0.12345678901234567891|null|None|:x||"a"|"7"|"\""|"\"|"2026-01-01""#;
            let nested = r#"[]|[1"a"]|[1,"a"]|{"b":1}|{"b" : "c"}|{"b" 1}"#;
            let values: Vec<&str> = scalars.split('|').chain(nested.split('|')).collect();
            let (mut layouts, mut fast) = (Layouts::default(), ObservedFields::default());
            let mut plain = ObservedFields::default();
            records.into_iter().all(|(start, a, b)| {
                let start = ["", "", "", " ", "\u{feff}", "x"][usize::from(start) % 6];
                let [a, b] = [a, b % 3].map(|it| values[usize::from(it) % values.len()]);
                let record = format!(r#"{start}{{"a":{a},"b":{b}}}"#).into_bytes();
                layouts.observe_record(&mut fast, &record) == plain.observe_record(&record) && fast == plain
            })
        }
    }
}
