//! Parses logfmt: `level=info msg="user signed in" cached`.

use super::{Pairs, take_quoted, unescape};

/// Parses a line. A key without `=` has an empty value. The line must begin with a pair, because any sentence would
/// otherwise be a valid list of keys.
pub(super) fn parse(mut rest: &str) -> Option<Pairs<'_>> {
    let is_space = |it: char| it.is_ascii_whitespace();
    let mut pairs = Pairs::new();
    while !rest.is_empty() {
        let key;
        (key, rest) =
            rest.split_at(rest.find(|it| it == '=' || is_space(it)).unwrap_or(rest.len()));
        let value = match rest.strip_prefix('=') {
            Some(after) if after.starts_with('"') => {
                rest = after;
                unescape(take_quoted(&mut rest)?)
            }
            Some(after) => {
                let value;
                (value, rest) = after.split_at(after.find(is_space).unwrap_or(after.len()));
                value.into()
            }
            None if pairs.is_empty() => return None,
            None => "".into(),
        };
        if key.is_empty() || key.contains(|it: char| it == '"' || it.is_control()) {
            return None;
        }
        pairs.push((key.into(), value));
        rest = rest.trim_start_matches(is_space);
    }
    Some(pairs).filter(|pairs| !pairs.is_empty())
}
