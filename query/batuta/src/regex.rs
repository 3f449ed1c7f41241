//! Regular expressions with a bounded cost.
//!
//! The engine simulates an automaton, so a search takes time in proportion to the states times the length of the text. A search
//! cannot be interrupted, so that product has a limit. `\d`, `\w` and `\s` are ASCII classes, as in Java.

use std::sync::Arc;

use regex_lite::{Captures, RegexBuilder};

use crate::error::{Result, error};
use crate::limits::{
    BYTES_PER_STEP, REGEX_BYTES_MAX, REGEX_GROUPS_MAX, REGEX_PROGRAM_BYTES_MAX, REGEX_WORK_MAX,
};
use crate::memory::Charge;
use crate::meter::{Meter, Metered as _};
use crate::value::{Text, Value};

/// The size of a state in the engine.
const STATE_BYTES: usize = 32;

/// A compiled regular expression.
#[derive(Debug)]
pub struct Regex {
    pub(crate) pattern: Text,
    anywhere: regex_lite::Regex,
    whole: regex_lite::Regex,
    /// An upper bound of the work per byte of text: the states, weighted by the capture groups that each state copies.
    weight: usize,
    _charge: Charge,
}

impl Regex {
    pub(crate) fn compile(pattern: &str, meter: &mut Meter) -> Result<Value> {
        if pattern.len() > REGEX_BYTES_MAX {
            return Err(error!(Argument, "the regex is longer than {REGEX_BYTES_MAX} bytes"));
        }
        let mut build = |pattern: &str, bytes: usize| {
            meter.charge(pattern.len() + bytes / STATE_BYTES)?;
            let outcome =
                meter.nested(|_| Ok(RegexBuilder::new(pattern).size_limit(bytes).build()))?;
            Ok(outcome.map_err(|cause| error!(Argument, "invalid regex: {cause}")))
        };
        // The engine does not report the size of an automaton, so find the smallest limit that it accepts.
        let mut bytes = 8 * STATE_BYTES;
        let anywhere = loop {
            match build(pattern, bytes)? {
                Err(_) if bytes < REGEX_PROGRAM_BYTES_MAX => bytes *= 2,
                outcome => break outcome?,
            }
        };
        let (states, groups) = (bytes / STATE_BYTES, anywhere.captures_len());
        if groups > REGEX_GROUPS_MAX + 1 {
            return Err(error!(Argument, "the regex has more than {REGEX_GROUPS_MAX} groups"));
        }
        // The empty group with the flag `x` and the line break end a trailing comment, and match nothing otherwise.
        let whole = build(&format!("\\A(?:{pattern}(?x)\n)\\z"), 2 * bytes)??;
        // Each of the two automata keeps two tables with two offsets for each state and group.
        let charge = Charge::new(2 * (bytes + 32 * states * groups));
        let weight = states * groups.div_ceil(4);
        let regex = Self { pattern: pattern.into(), anywhere, whole, weight, _charge: charge };
        Ok(Value::Regex(Arc::new(regex)))
    }

    /// Matches the whole text.
    pub(crate) fn matches<'a>(
        &self,
        text: &'a str,
        meter: &mut Meter,
    ) -> Result<Option<Captures<'a>>> {
        self.search(&self.whole, text, 0, meter)
    }

    /// Finds the first match at or after the byte offset `start`.
    pub(crate) fn find<'a>(
        &self,
        text: &'a str,
        start: usize,
        meter: &mut Meter,
    ) -> Result<Option<Captures<'a>>> {
        self.search(&self.anywhere, text, start, meter)
    }

    /// Visits all matches that do not overlap. As in Java, an empty match can directly follow another match.
    pub(crate) fn for_each(
        &self,
        text: &str,
        meter: &mut Meter,
        mut visit: impl FnMut(&Captures<'_>, &mut Meter) -> Result<()>,
    ) -> Result<()> {
        let mut start = 0;
        while start <= text.len()
            && let Some(captures) = self.find(text, start, meter)?
        {
            visit(&captures, meter)?;
            let range = matched(&captures);
            let next_char = text[range.end..].chars().next().map_or(1, char::len_utf8);
            start = range.end + if range.is_empty() { next_char } else { 0 };
        }
        Ok(())
    }

    fn search<'a>(
        &self,
        automaton: &regex_lite::Regex,
        text: &'a str,
        start: usize,
        meter: &mut Meter,
    ) -> Result<Option<Captures<'a>>> {
        let bytes_max = REGEX_WORK_MAX / self.weight;
        if text.len() > bytes_max {
            return Err(error!(Argument, "this regex can search at most {bytes_max} bytes"));
        }
        let captures = automaton.captures_at(text, start);
        let end = captures.as_ref().map_or(text.len(), |captures| matched(captures).end);
        meter.charge((end - start + 1) * self.weight.div_ceil(BYTES_PER_STEP))?;
        // The search may have read far beyond its match. The steps do not show that, but the clock does.
        meter.check()?;
        Ok(captures)
    }
}

/// Returns the bytes of the whole match.
pub(crate) fn matched(captures: &Captures<'_>) -> std::ops::Range<usize> {
    captures.get(0).expect("group 0 is the whole match").range()
}
