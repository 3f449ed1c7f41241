//! Reads the text of a list: `["a", 1]` as in JSON, `['a']` as in Python, `[a, NULL]` as in a result, or `{a,"b c"}` as in `PostgreSQL`.

/// Returns the text of each element, or `None` if the text is not a list. A nested list or object stays as it is written.
pub(crate) fn split(text: &str) -> Option<Vec<Option<String>>> {
    let Some(content) = text.trim().strip_prefix('[') else { return array_elements(text, true) };
    elements(content.strip_suffix(']')?, |rest| {
        let (element, after) = rest.split_at(element_length(rest, true)?);
        let value = match element.trim_end() {
            quoted if quoted.starts_with('"') => serde_json::from_str(quoted).ok()?,
            quoted if quoted.starts_with('\'') => Some(unquote(quoted, python_escape)?),
            plain => plain_element(plain)?,
        };
        Some((value, after))
    })
}

/// Splits a one-dimensional array literal of `PostgreSQL` into its elements. Returns `None` if it is malformed.
#[must_use]
pub fn parse_array(text: &str) -> Option<Vec<Option<String>>> {
    array_elements(text, false)
}

fn array_elements(text: &str, allows_nesting: bool) -> Option<Vec<Option<String>>> {
    elements(text.trim().strip_prefix('{')?.strip_suffix('}')?, |rest| {
        let is_enclosed = rest.starts_with('"') || allows_nesting && rest.starts_with('{');
        let length = if is_enclosed {
            element_length(rest, false)?
        } else {
            rest.find(',').unwrap_or(rest.len())
        };
        let (element, after) = rest.split_at(length);
        let value = match element.trim_end() {
            quoted if quoted.starts_with('"') => Some(unquote(quoted, Some)?),
            plain if is_enclosed || !plain.contains(['{', '}', '"', '\\']) => plain_element(plain)?,
            _ => return None,
        };
        Some((value, after))
    })
}

/// Splits text at commas. `next` returns the element at the start of a text, and the rest.
fn elements(
    mut rest: &str,
    next: impl Fn(&str) -> Option<(Option<String>, &str)>,
) -> Option<Vec<Option<String>>> {
    let mut elements = Vec::new();
    if rest.trim().is_empty() {
        return Some(elements);
    }
    loop {
        let (element, after) = next(rest.trim_start())?;
        elements.push(element);
        let Some(after) = after.strip_prefix(',') else { return Some(elements) };
        rest = after;
    }
}

/// Returns the value of an element without quotes, or `None` if it is missing.
#[expect(clippy::option_option, reason = "the value can be null")]
fn plain_element(text: &str) -> Option<Option<String>> {
    (!text.is_empty()).then(|| (!text.eq_ignore_ascii_case("null")).then(|| text.to_owned()))
}

/// Returns the length up to the first comma outside quotes and brackets, or `None` if these are not balanced.
fn element_length(text: &str, has_tuples: bool) -> Option<usize> {
    let (mut depth, mut quote, mut starts_value) = (0_usize, None, true);
    let mut bytes = text.bytes().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match (byte, quote) {
            (b'\\', Some(_)) => _ = bytes.next(),
            (_, Some(open)) => quote = quote.filter(|_| byte != open),
            // An apostrophe within a word is not a quote.
            (b'"' | b'\'', None) if starts_value => quote = Some(byte),
            (b'[' | b'{', None) => depth += 1,
            (b']' | b'}', None) => depth = depth.checked_sub(1)?,
            (b'(', None) if has_tuples => depth += 1,
            (b')', None) if has_tuples => depth = depth.checked_sub(1)?,
            (b',', None) if depth == 0 => return Some(at),
            _ => {}
        }
        starts_value = b"[{(,:".contains(&byte) || starts_value && byte.is_ascii_whitespace();
    }
    (depth == 0 && quote.is_none()).then_some(text.len())
}

/// Returns the content of a quoted string. `escaped` converts the character after a backslash.
fn unquote(text: &str, escaped: fn(char) -> Option<char>) -> Option<String> {
    let (mut characters, mut content) = (text.chars(), String::new());
    let quote = characters.next()?;
    loop {
        match characters.next()? {
            end if end == quote => return characters.next().is_none().then_some(content),
            '\\' => content.push(escaped(characters.next()?)?),
            other => content.push(other),
        }
    }
}

fn python_escape(letter: char) -> Option<char> {
    match letter {
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        '\\' | '\'' | '"' => Some(letter),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn reads_each_notation() {
        for (text, expected) in [
            (
                r#" ["a,]", "\u00e9\"", 1.50, null, "null", [1, "]"], {"k": "}"}] "#,
                r#"a,]|é"|1.50|-|null|[1, "]"]|{"k": "}"}"#,
            ),
            (r#"['it\'s', "it's", 'a\tb']"#, "it's|it's|a\tb"),
            ("[it's, b c , NULL]", "it's|b c|-"),
            (r#"{a,"b \"c\n",NULL,{1,2}}"#, r#"a|b "cn|-|{1,2}"#),
            ("[(1, ')'), f(a,b)]", "(1, ')')|f(a,b)"),
            ("{:),(}", ":)|("),
            ("{'tis,[a}", "'tis|[a"),
            ("[ ]", ""),
        ] {
            let elements = split(text).unwrap().into_iter().map(|it| it.unwrap_or("-".into()));
            assert_eq!(elements.collect::<Vec<_>>().join("|"), expected);
        }
        for text in
            ["", "a", "[1,]", "[,1]", "[1", "[1] [2]", "[\"a]", "['a'b]", "[[1]", r#"{"k": 1}"#]
        {
            assert_eq!(split(text), None, "{text}");
        }
    }

    #[test]
    fn agrees_with_json_on_random_strings() {
        let pieces = ["\"", "'", "\\", ",", "[", "]", "{", "}", ":", " ", "é", "\n", "null"];
        let mut state = 7_usize;
        let mut below = |end: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % end
        };
        for _ in 0..5000 {
            let mut text =
                || (0..below(6)).map(|_| pieces[below(pieces.len())]).collect::<String>();
            let elements = vec![Some(text()), None, Some(text())];
            assert_eq!(split(&serde_json::to_string(&elements).unwrap()), Some(elements));
            split(&format!("[{}]", text())); // It must not panic.
        }
    }
}
