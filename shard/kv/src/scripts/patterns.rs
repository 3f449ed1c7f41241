//! Checks that a Lua pattern match terminates quickly. Lua's matcher backtracks and cannot be interrupted, so the
//! search is first simulated here with a step limit.

/// The maximum number of steps in a search. That many steps take about 0.2 s.
const STEPS_MAX: u64 = 50_000_000;

/// The number of steps between two checks of the script's deadline.
const STEPS_PER_CHECK: u64 = 1 << 16;

/// The error for a search that takes too long.
struct SearchTooLong;

/// One element of a pattern. Captures cost no steps, so they are omitted.
#[derive(Clone, Copy)]
enum Item<'p> {
    /// One byte from a class such as `%d` or `[^,]`, with the optional quantifier that follows it.
    Bytes(&'p [u8], Option<u8>),
    /// A balanced match, such as `%b()`.
    Balanced(u8, u8),
    /// A frontier pattern, `%f[…]`.
    Frontier(&'p [u8]),
    /// A back-reference, such as `%1`. The simulation does not know the captured text, so it tries every length and
    /// never counts the result as a match.
    BackReference,
    End,
}

fn items(mut pattern: &[u8]) -> Vec<Item<'_>> {
    let mut items = Vec::new();
    loop {
        let (item, rest) = match pattern {
            [] => return items,
            [b'(' | b')', rest @ ..] => (None, rest),
            [b'$'] => (Some(Item::End), &[][..]),
            [b'%', b'b', open, close, rest @ ..] => (Some(Item::Balanced(*open, *close)), rest),
            [b'%', b'0'..=b'9', rest @ ..] => (Some(Item::BackReference), rest),
            [b'%', b'f', set @ ..] => {
                let (set, rest) = class(set);
                (Some(Item::Frontier(set)), rest)
            }
            _ => match class(pattern) {
                (class, [sign @ (b'*' | b'+' | b'-' | b'?'), rest @ ..]) => {
                    (Some(Item::Bytes(class, Some(*sign))), rest)
                }
                (class, rest) => (Some(Item::Bytes(class, None)), rest),
            },
        };
        items.extend(item);
        pattern = rest;
    }
}

/// Splits `pattern` into its leading character class and the rest.
fn class(pattern: &[u8]) -> (&[u8], &[u8]) {
    let mut len = if pattern.starts_with(b"%") { 2 } else { 1 };
    if pattern.starts_with(b"[") {
        len += usize::from(pattern.starts_with(b"[^"));
        // The first member of a set may be `]`.
        while {
            len += if pattern.get(len) == Some(&b'%') { 2 } else { 1 };
            pattern.get(len).is_some_and(|byte| *byte != b']')
        } {}
        len += 1;
    }
    pattern.split_at(len.min(pattern.len()))
}

fn is_in(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => is_named(*letter, byte),
        [b'[', b'^', set @ .., b']'] => !is_member(set, byte),
        [b'[', set @ .., b']'] => is_member(set, byte),
        _ => class == [byte],
    }
}

fn is_member(mut set: &[u8], byte: u8) -> bool {
    loop {
        set = match set {
            [] => return false,
            [b'%', letter, rest @ ..] if !is_named(*letter, byte) => rest,
            [b'%', _, ..] => return true,
            [from, b'-', to, rest @ ..] if !(*from..=*to).contains(&byte) => rest,
            [_, b'-', _, ..] => return true,
            [one, rest @ ..] if *one != byte => rest,
            _ => return true,
        };
    }
}

fn is_named(letter: u8, byte: u8) -> bool {
    let is_of_kind = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_of_kind == letter.is_ascii_lowercase()
}

struct Search<'t> {
    text: &'t [u8],
    steps: u64,
    is_late: &'t dyn Fn() -> bool,
}

impl Search<'_> {
    fn spend(&mut self, steps: usize) -> Result<(), SearchTooLong> {
        let before = self.steps;
        self.steps = before.checked_sub(steps as u64).ok_or(SearchTooLong)?;
        if before / STEPS_PER_CHECK != self.steps / STEPS_PER_CHECK && (self.is_late)() {
            Err(SearchTooLong)
        } else {
            Ok(())
        }
    }

    /// Matches `items` starting at offset `at`. Returns the end offset of the match, if there is one.
    fn end(&mut self, items: &[Item<'_>], at: usize) -> Result<Option<usize>, SearchTooLong> {
        let (Some((item, others)), rest) = (items.split_first(), &self.text[at..]) else {
            return Ok(Some(at));
        };
        let (least, most, is_lazy) = match *item {
            Item::Bytes(class, sign) => {
                let longest = if matches!(sign, None | Some(b'?')) {
                    1
                } else if sign == Some(b'-') {
                    0
                } else {
                    usize::MAX
                };
                let run = rest.iter().take(longest).take_while(|byte| is_in(class, **byte)).count();
                self.spend((run + 1) * class.len())?;
                (
                    usize::from(matches!(sign, None | Some(b'+'))),
                    if sign == Some(b'-') { rest.len() } else { run },
                    sign == Some(b'-'),
                )
            }
            Item::Balanced(open, close) if rest.first() == Some(&open) => {
                let mut depth = 1_isize;
                let inner = rest[1..].iter().position(|byte| {
                    depth += if *byte == close { -1 } else { isize::from(*byte == open) };
                    depth == 0
                });
                self.spend(inner.unwrap_or(rest.len()))?;
                inner.map_or((1, 0, false), |inner| (inner + 2, inner + 2, false))
            }
            Item::Balanced(..) => (1, 0, false),
            Item::Frontier(set) => {
                let [before, here] = [at.wrapping_sub(1), at]
                    .map(|at| is_in(set, self.text.get(at).copied().unwrap_or(0)));
                self.spend(set.len())?;
                (usize::from(before || !here), 0, false)
            }
            Item::BackReference => (0, rest.len(), false),
            Item::End => (usize::from(!rest.is_empty()), 0, false),
        };
        for tried in least..=most {
            self.spend(1)?;
            let len = if is_lazy { tried } else { most + least - tried };
            if let Item::Bytes(class, _) = item
                && is_lazy
                && len > 0
            {
                self.spend(class.len())?;
                if !is_in(class, rest[len - 1]) {
                    break;
                }
            }
            if let Some(end) =
                self.end(others, at + len)?.filter(|_| !matches!(item, Item::BackReference))
            {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }
}

/// Returns whether a call of the Lua string function `function` terminates quickly when its search starts at offset
/// `at`. `gsub` and `gmatch` repeat the search, and `gmatch` does not support anchors.
pub(super) fn ends_soon(
    text: &[u8],
    pattern: &[u8],
    mut at: usize,
    function: &str,
    is_late: &dyn Fn() -> bool,
) -> bool {
    let is_repeated = function.starts_with('g');
    let may_be_anchored = function == "gsub" || !is_repeated;
    // Lua ends a pattern at the first zero byte.
    let pattern = pattern.split(|byte| *byte == 0).next().unwrap_or_default();
    let anchored = pattern.strip_prefix(b"^").filter(|_| may_be_anchored);
    let (items, mut search) =
        (items(anchored.unwrap_or(pattern)), Search { text, steps: STEPS_MAX, is_late });
    at = at.min(text.len());
    while at <= text.len() {
        match search.end(&items, at) {
            Err(SearchTooLong) => return false,
            Ok(end) if anchored.is_some() || end.is_some() && !is_repeated => break,
            Ok(end) => at = end.unwrap_or(at).max(at + 1),
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_here_ends_where_that_of_lua_does() {
        let parts: Vec<_> =
            "a b . %a %D %s [ab] [^a] []a-c] [%d-] * + - ? () %b() %f[a] %. $".split(' ').collect();
        let (lua, mut rng) = (mlua::Lua::new(), fastrand::Rng::with_seed(1));
        let find: mlua::Function = lua
            .load("function(text, pattern) return (select(2, text:find('^' .. pattern))) end")
            .eval()
            .unwrap();
        for _ in 0..20_000 {
            let pattern: String = (0..rng.u8(..6)).map(|_| *rng.choice(&parts).unwrap()).collect();
            let text: String = (0..rng.u8(..8))
                .map(|_| rng.choice("aab1 .()]-".chars().collect::<Vec<_>>()).unwrap())
                .collect();
            let end = Search { text: text.as_bytes(), steps: STEPS_MAX, is_late: &|| false }
                .end(&items(pattern.as_bytes()), 0)
                .ok();
            assert_eq!(
                end,
                Some(find.call((&*text, &*pattern)).unwrap()),
                "{pattern:?} in {text:?}"
            );
        }
    }

    #[test]
    fn only_a_search_that_takes_long_is_refused() {
        let text = "a".repeat(100_000);
        let ends_soon =
            |pattern: &str| ends_soon(text.as_bytes(), pattern.as_bytes(), 0, "gsub", &|| false);
        assert!(ends_soon("(.*)a(.-)$") && ends_soon("[^,]+") && !ends_soon("a*a*a*b"));
    }
}
