//! JSON Patch (RFC 6902) and JSON Merge Patch (RFC 7396), on a tree that keeps numbers and key order.

use std::mem::replace;

use crate::error::{DocumentError, Result, check_limit, invalid};
use crate::json::{Json, check_depth};
use crate::limits::PATCH_BYTES_MAX;

const NULL: Json<'static> = Json::Scalar("null");

pub(crate) fn patch<'a>(document: &'a str, changes: &Json<'a>) -> Result<String> {
    let Json::Array(operations) = changes else { return Err(failure("expected an array")) };
    let (mut root, mut copied) = (Json::parse(document)?, 0);
    for operation in operations {
        let Json::Object(members) = operation else { return Err(failure("expected an object")) };
        let member =
            |name| members.get(name).ok_or_else(|| failure(&format!("`{name}` is missing")));
        let text = |name| match member(name)? {
            Json::Scalar(text) if text.starts_with('"') => Ok(decode(text)),
            _ => Err(failure(&format!("`{name}` must be a string"))),
        };
        let (path, op) = (text("path")?, text("op")?);
        match op.as_str() {
            "add" => add(&mut root, &path, member("value")?.clone())?,
            "remove" => drop(remove(&mut root, &path)?),
            "replace" => *find(&mut root, &path)? = fitting(&path, member("value")?.clone())?,
            "test" if is_equal(find(&mut root, &path)?, member("value")?) => {}
            "test" => return Err(failure(&format!("the test of `{path}` failed"))),
            "copy" | "move" => {
                let from = text("from")?;
                let value = find(&mut root, &from)?.clone();
                copied += value.to_text()?.len();
                check_limit("the number of bytes that the patch copies", copied, PATCH_BYTES_MAX)?;
                if op == "move" {
                    match path.strip_prefix(&from) {
                        Some("") => continue,
                        Some(rest) if rest.starts_with('/') => {
                            return Err(failure("a value cannot be moved into itself"));
                        }
                        _ => drop(remove(&mut root, &from)?),
                    }
                }
                add(&mut root, &path, value)?;
            }
            _ => return Err(failure(&format!("unknown operation `{op}`"))),
        }
    }
    root.to_text()
}

pub(crate) fn merge<'a>(target: Json<'a>, patch: &Json<'a>) -> Json<'a> {
    let Json::Object(changes) = patch else { return patch.clone() };
    let mut members = if let Json::Object(members) = target { members } else { Box::default() };
    let is_null = |value: &Json| matches!(value, Json::Scalar("null"));
    members.retain(|key, _| !changes.get(key).is_some_and(is_null));
    for (key, change) in changes.iter().filter(|(_, change)| !is_null(change)) {
        let member = members.entry(key.clone()).or_insert(NULL);
        *member = merge(replace(member, NULL), change);
    }
    Json::Object(members)
}

fn add<'a>(root: &mut Json<'a>, path: &str, value: Json<'a>) -> Result<()> {
    let value = fitting(path, value)?;
    let Some((parent, last)) = path.rsplit_once('/') else {
        *find(root, path)? = value;
        return Ok(());
    };
    match find(root, parent)? {
        Json::Object(members) => drop(members.insert(unescape(last)?, value)),
        Json::Array(items) if last == "-" => items.push(value),
        Json::Array(items) => {
            items.insert(index(last, items.len() + 1).ok_or_else(|| missing(path))?, value);
        }
        Json::Scalar(_) => return Err(missing(path)),
    }
    Ok(())
}

fn remove<'a>(root: &mut Json<'a>, path: &str) -> Result<Json<'a>> {
    let Some((parent, last)) = path.rsplit_once('/') else {
        return Ok(replace(find(root, path)?, NULL));
    };
    let removed = match find(root, parent)? {
        Json::Object(members) => members.shift_remove(&unescape(last)?),
        Json::Array(items) => index(last, items.len()).map(|at| items.remove(at)),
        Json::Scalar(_) => None,
    };
    removed.ok_or_else(|| missing(path))
}

fn find<'r, 'a>(root: &'r mut Json<'a>, path: &str) -> Result<&'r mut Json<'a>> {
    if !path.is_empty() && !path.starts_with('/') {
        return Err(failure(&format!("`{path}` must begin with a slash")));
    }
    path.split('/').skip(1).try_fold(root, |node, token| {
        let child = match node {
            Json::Object(members) => members.get_mut(&unescape(token)?),
            Json::Array(items) => index(token, items.len()).map(|at| &mut items[at]),
            Json::Scalar(_) => None,
        };
        child.ok_or_else(|| missing(path))
    })
}

/// Returns `value` if storing it at `path` keeps the document within the depth limit.
fn fitting<'a>(path: &str, value: Json<'a>) -> Result<Json<'a>> {
    check_depth(path.matches('/').count() + value.measure().1).map(|()| value)
}

fn index(token: &str, len: usize) -> Option<usize> {
    token.parse().ok().filter(|at: &usize| *at < len && at.to_string() == token)
}

fn unescape(token: &str) -> Result<String> {
    if token.split('~').skip(1).any(|rest| !rest.starts_with(['0', '1'])) {
        return Err(failure("`~` must be followed by 0 or 1"));
    }
    Ok(token.replace("~1", "/").replace("~0", "~"))
}

fn is_equal(left: &Json, right: &Json) -> bool {
    match (left, right) {
        (Json::Array(a), Json::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_equal(a, b))
        }
        (Json::Object(a), Json::Object(b)) => {
            a.len() == b.len()
                && a.iter().all(|(key, a)| b.get(key).is_some_and(|b| is_equal(a, b)))
        }
        (Json::Scalar(a), Json::Scalar(b)) if a.starts_with('"') && b.starts_with('"') => {
            decode(a) == decode(b)
        }
        (Json::Scalar(a), Json::Scalar(b)) => {
            a == b || decimal(a).is_some_and(|a| Some(a) == decimal(b))
        }
        _ => false,
    }
}

/// Returns the signed significant digits and the exponent of a number, so that numbers compare exactly.
fn decimal(text: &str) -> Option<(String, i128)> {
    let (sign, text) = text.strip_prefix('-').map_or(("", text), |rest| ("-", rest));
    text.bytes().next().filter(u8::is_ascii_digit)?;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    let significant = digits.trim_matches('0');
    if significant.is_empty() {
        return Some((String::new(), 0));
    }
    let point = i128::try_from(digits.trim_start_matches('0').len()).ok()?
        - i128::try_from(fraction.len()).ok()?;
    Some((format!("{sign}{significant}"), exponent.parse::<i128>().ok()?.checked_add(point)?))
}

fn decode(string: &str) -> String {
    serde_json::from_str(string).expect("check_json accepted the string")
}

fn missing(path: &str) -> DocumentError {
    failure(&format!("`{path}` does not exist"))
}

fn failure(reason: &str) -> DocumentError {
    invalid("JSON Patch", reason)
}
