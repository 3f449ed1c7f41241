//! `LIKE`, `ILIKE` and the patterns of `SIMILAR TO`. A constant pattern becomes an expression that scans understand.

use datafusion::logical_expr::{Expr, Like};
use pyralog_values::{Datum, Error, Result, Type, check_interrupt};

use crate::Typed;
use crate::functions::Functions;

pub(super) fn declare(all: &mut Functions) {
    all.row("$~~(text, text) bool", |row| is_like(row.text(0).chars(), row.text(1).chars()));
    all.row("$~~*(text, text) bool", |row| {
        is_like(row.text(0).to_lowercase().chars(), row.text(1).to_lowercase().chars())
    });
    all.row("~~(bytea, bytea) bool", |row| is_like(latin_1(&row[0]), latin_1(&row[1])));
    for (name, ignores_case) in [("~~", false), ("~~*", true)] {
        all.rewrite(&format!("{name}(text, text) bool"), move |binder, mut arguments| {
            let pattern =
                arguments[1].literal().and_then(|it| standard(it.non_null()?.text(), Some('\\')));
            let Some(pattern) = pattern else { return binder.call(&format!("${name}"), arguments) };
            let (text, pattern) =
                (arguments.swap_remove(0).expr, Typed::constant(&pattern.into(), Type::Text)?.expr);
            Ok(Typed::new(
                Expr::Like(Like::new(false, text.into(), pattern.into(), None, ignores_case)),
                Type::Boolean,
            ))
        });
    }
    // Unlike other functions, patterns see the blanks at the end of a `character`.
    for name in ["~~", "~~*", "~", "~*"] {
        all.rewrite(&format!("{name}(bpchar, text) bool"), move |binder, mut arguments| {
            arguments[0] = binder.call("$padded", vec![arguments[0].clone()])?;
            binder.call(name, arguments)
        });
    }
    translation(all, "like_escape", like_escape);
    translation(all, "similar_to_escape", similar_regex);
    all.row("like_escape(bytea, bytea) bytea", |row| {
        let pattern = like_escape(
            &latin_1(&row[0]).collect::<String>(),
            &latin_1(&row[1]).collect::<String>(),
        )?;
        Ok(pattern.chars().filter_map(|it| u8::try_from(it).ok()).collect::<Vec<_>>().into())
    });
    all.rewrite("substring(text, text, text) text", |binder, mut arguments| {
        let pattern = binder.call("similar_to_escape", arguments.split_off(1))?;
        binder.call("substring", vec![arguments.remove(0), pattern])
    });
}

/// Declares a function of a pattern and its escape character. A constant pattern stays one.
fn translation(
    all: &mut Functions,
    name: &'static str,
    translate: fn(&str, &str) -> Result<String>,
) {
    all.row(&format!("${name}(text, text) text"), move |row| {
        translate(row.text(0), row.text(1)).map(Datum::from)
    });
    all.rewrite(&format!(r"{name}(text, text = '\') text"), move |binder, arguments| {
        match (arguments[0].literal(), arguments[1].literal()) {
            (Some(Datum::Text(pattern)), Some(Datum::Text(escape))) => {
                Typed::constant(&translate(&pattern, &escape)?.into(), Type::Text)
            }
            _ => binder.call(&format!("${name}"), arguments),
        }
    });
}

fn latin_1<'a>(value: &'a Datum<'_>) -> impl Iterator<Item = char> + Clone + 'a {
    value.bytes().iter().copied().map(char::from)
}

fn ends_with_escape() -> Error {
    Error::new("22025", "LIKE pattern must not end with escape character")
}

fn escape_character(escape: &str) -> Result<Option<char>> {
    if escape.chars().nth(1).is_some() {
        return Err(
            Error::new("22025", "invalid escape string").hint("it must be empty or one character")
        );
    }
    Ok(escape.chars().next())
}

fn like_escape(pattern: &str, escape: &str) -> Result<String> {
    let escape = escape_character(escape)?;
    // A final escape character is an error only if the match reaches it.
    let unfinished = || Some(standard(pattern.strip_suffix(escape?)?, escape)? + "\\");
    standard(pattern, escape).or_else(unfinished).ok_or_else(ends_with_escape)
}

/// Returns the pattern that has a backslash only before `%`, `_` and itself, unless it ends with its escape character.
fn standard(pattern: &str, escape: Option<char>) -> Option<String> {
    let (mut letters, mut standard) = (pattern.chars(), String::new());
    while let Some(letter) = letters.next() {
        let is_escaped = Some(letter) == escape;
        let letter = if is_escaped { letters.next()? } else { letter };
        standard
            .extend((letter == '\\' || is_escaped && matches!(letter, '%' | '_')).then_some('\\'));
        standard.push(letter);
    }
    Some(standard)
}

/// Matches from the left. After a mismatch, only the last `%` needs to take another character.
fn is_like<'a, I: Iterator<Item = char> + Clone>(mut text: I, mut pattern: I) -> Result<Datum<'a>> {
    let (mut retry, mut retries) = (None, 0_usize);
    loop {
        let wanted = pattern.next();
        if wanted == Some('%') {
            retry = Some((text.clone(), pattern.clone()));
            continue;
        }
        let is_same = match (wanted, text.next()) {
            (_, None) => return Ok(wanted.is_none().into()),
            (Some('\\'), Some(letter)) => pattern.next().ok_or_else(ends_with_escape)? == letter,
            (_, letter) => wanted == Some('_') || wanted == letter,
        };
        if !is_same {
            let Some((later, after)) = &mut retry else { return Ok(false.into()) };
            later.next();
            (text, pattern, retries) = (later.clone(), after.clone(), retries + 1);
            if retries.is_multiple_of(crate::limits::INTERRUPT_ROWS) {
                check_interrupt()?;
            }
        }
    }
}

/// Returns the regular expression of `SIMILAR TO`. Its only group is the part between two escaped quotes.
fn similar_regex(pattern: &str, escape: &str) -> Result<String> {
    let (escape, mut letters) = (escape_character(escape)?, pattern.chars());
    let (mut regex, mut quotes, mut class) = (String::from("^(?:"), 0, None);
    // The part before the group takes as little as it can.
    let has_group = escape.is_some_and(|it| pattern.contains(&format!("{it}\"")));
    while let Some(letter) = letters.next() {
        let lazy = if has_group && quotes == 0 { "?" } else { "" };
        match (letter, class) {
            _ if Some(letter) == escape => match letters.next() {
                Some('"') if class.is_none() => {
                    let message = "SQL regular expression may not contain more than two escape-double-quote separators";
                    regex.push_str(
                        [")(", ")(?:"].get(quotes).ok_or_else(|| Error::new("2200C", message))?,
                    );
                    quotes += 1;
                }
                next => regex.extend(next.into_iter().flat_map(|it| ['\\', it])),
            },
            (']', Some(start)) if is_complete_class(&regex[start..]) => {
                regex.push(']');
                class = None;
            }
            ('\\', _) | ('.' | '^' | '$', None) => regex.extend(['\\', letter]),
            ('[', None) => {
                regex.push('[');
                class = Some(regex.len());
            }
            ('%', None) => regex.extend([".*", lazy]),
            ('_', None) => regex.push('.'),
            ('(', None) => regex.push_str("(?:"),
            ('*' | '+' | '?' | '}', None) => regex.extend([letter].into_iter().chain(lazy.chars())),
            _ => regex.push(letter),
        }
    }
    Ok(regex + ")$")
}

/// Returns whether a bracket after these members ends their class. The first is a member, and one after a colon ends `[:alpha:]`.
fn is_complete_class(members: &str) -> bool {
    let ends_name = members
        .strip_suffix(':')
        .is_some_and(|it| it.trim_end_matches(char::is_alphabetic).ends_with("[:"));
    !matches!(members, "" | "^") && !ends_name
}
