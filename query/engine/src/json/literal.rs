//! Recognizes the text of JSON values. A [mixed](crate::mixed) value does not show whether such text was a string.

use std::borrow::Cow;

use serde::de::IgnoredAny;

use super::cursor::{Text, string_len, token_len};
use crate::file::is_json_number;

/// Works like `standard_json`, if `text` is a number, a boolean, an object or a list.
pub(crate) fn as_json(text: &str) -> Option<Cow<'_, str>> {
    if !has_brackets(text.as_bytes()) {
        return (matches!(text, "true" | "false") || is_json_number(text)).then(|| text.into());
    }
    standard_json(text)
}

/// Returns one line of standard JSON, if `text` is any JSON value. Python's `NaN` and `Infinity` become strings.
pub(super) fn standard_json(text: &str) -> Option<Cow<'_, str>> {
    let (mut line, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(first) = rest.bytes().next() {
        let len = match first {
            b'"' => string_len(&rest.as_bytes()[1..])? + 2,
            b':' => 1,
            _ => token_len(rest.as_bytes()).max(1),
        };
        let token;
        (token, rest) = rest.split_at(len);
        match token {
            "\n" | "\r" => line.push(' '),
            "NaN" | "Infinity" | "-Infinity" => line.extend(["\"", token, "\""]),
            _ => line.push_str(token),
        }
    }
    serde_json::from_str::<IgnoredAny>(&line).is_ok().then(|| line.into())
}

/// Returns whether text is one complete JSON value. Python's `NaN` and `Infinity` count as numbers.
pub(super) fn is_json_text(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok() || standard_json(text).is_some()
}

/// Returns the JSON that a function reads for a mixed value. A string that contains an encoded document stands for that document.
#[must_use]
pub fn mixed_document(text: &str) -> Cow<'_, str> {
    if text != "null" && !text.starts_with('"') && is_json_text(text) {
        return text.into();
    }
    serde_json::Value::from(text).to_string().into()
}

/// Returns whether [`as_json`] accepts the content of a JSON string, which is given with its escapes.
#[inline]
pub(super) fn resembles_json(raw: &[u8]) -> bool {
    // Hexadecimal ids often end with a digit, so a branch on that alone is unpredictable. They also have several letters, whereas a
    // number has at most one. No other character of a number has the bit 0x40.
    let has_few_letters =
        |bytes: &[u8; 8]| (u64::from_ne_bytes(*bytes) & 0x4040_4040_4040_4040).count_ones() <= 1;
    let may_be_scalar = match raw.first_chunk().zip(raw.last_chunk()) {
        Some((start, end)) => {
            has_few_letters(start) & has_few_letters(end) & end[7].is_ascii_digit()
        }
        None => matches!(raw, [.., b'0'..=b'9'] | b"true" | b"false"),
    };
    (may_be_scalar || has_brackets(raw)) && is_json_content(raw)
}

#[inline(never)]
fn is_json_content(raw: &[u8]) -> bool {
    as_json(&Text { raw, is_escaped: raw.contains(&b'\\') }.decoded()).is_some()
}

#[inline]
fn has_brackets(text: &[u8]) -> bool {
    matches!(text, [b'{', .., b'}'] | [b'[', .., b']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_with_the_text_of_other_values_are_recognized() {
        let values = r#"7|-1E+5|1234567|12345678|1234e5678|-1.2345678901234567E-10|true|false|{}|[NaN]|{\"é\":[1]}"#;
        for text in values.split('|') {
            assert!(resembles_json(text.as_bytes()), "{text}");
        }
        let others = r#"|-|a1|1e2e3456|01234567|2026-01-01|12345678ab12345678|null|True|[é]|[1 2]|{\"}|[1] [2]"#;
        for text in others.split('|') {
            assert!(!resembles_json(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn an_object_becomes_one_line_of_standard_json() {
        let line = as_json("{\"NaN\":\r\n[-Infinity,\"\\n\"]}");
        assert_eq!(line.unwrap(), "{\"NaN\":  [\"-Infinity\",\"\\n\"]}");
    }
}
