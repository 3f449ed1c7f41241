//! Range queries on a sorted set: by rank, by score, or lexicographically by member name.

use std::ops::Range;

use super::{owned, replace, reply, take};
use crate::arguments::{
    Args, CommandError, Options, SYNTAX, float, integer, magnitude, refuse, span,
};
use crate::commands::CommandResult;
use crate::owner::CommandContext;
use crate::table::{Sorted, SortedSets, Table};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RangeKind {
    Rank,
    Score,
    Name,
}

/// One bound of a range. The flag is `true` if the bound sorts after the members that equal its value, and `false` if
/// it sorts before them.
enum RangeBound<'w> {
    Score(f64, bool),
    Name(&'w [u8], bool),
    End,
}

enum Bounds<'w> {
    Ranks(i64, i64),
    Cuts(RangeBound<'w>, RangeBound<'w>),
}

impl<'w> RangeBound<'w> {
    fn read(word: &'w [u8], by: RangeKind, is_upper: bool) -> Result<Self, CommandError> {
        Ok(match (by, word) {
            (RangeKind::Name, b"-") => Self::Name(b"", false),
            (RangeKind::Name, b"+") => Self::End,
            (RangeKind::Name, [b'[', name @ ..]) => Self::Name(name, is_upper),
            (RangeKind::Name, [b'(', name @ ..]) => Self::Name(name, !is_upper),
            (RangeKind::Name, _) => return refuse("min or max not valid string range item"),
            _ => {
                let open = word.strip_prefix(b"(");
                let score = float(open.unwrap_or(word))
                    .ok_or(CommandError::of("ERR min or max is not a float"))?;
                Self::Score(score, is_upper == open.is_none())
            }
        })
    }

    fn rank(&self, set: &Sorted) -> usize {
        match *self {
            Self::Score(cut, is_behind) => {
                set.count(|score, _| if is_behind { score <= cut } else { score < cut })
            }
            Self::Name(cut, is_behind) => {
                set.count(|_, name| if is_behind { name <= cut } else { name < cut })
            }
            Self::End => set.len(),
        }
    }
}

impl<'w> Bounds<'w> {
    fn read(lower: &'w [u8], upper: &'w [u8], by: RangeKind) -> Result<Self, CommandError> {
        Ok(match by {
            RangeKind::Rank => Self::Ranks(integer(lower)?, integer(upper)?),
            _ => {
                Self::Cuts(RangeBound::read(lower, by, false)?, RangeBound::read(upper, by, true)?)
            }
        })
    }

    fn ranks(&self, set: &Sorted) -> Range<usize> {
        match self {
            Self::Ranks(first, last) => span(*first, *last, set.len()),
            Self::Cuts(lower, upper) => {
                let end = upper.rank(set);
                lower.rank(set).min(end)..end
            }
        }
    }
}

/// The selected members with their scores, and whether the reply includes the scores.
type SelectedMembers<'t> = (Vec<(&'t [u8], f64)>, bool);

/// Selects the members of a range. `words` starts at the key. For a command whose name implies the kind of range and
/// the direction, `fixed` holds these two values.
fn select_range<'t>(
    table: &'t mut Table,
    words: Args<'_>,
    fixed: Option<(RangeKind, bool)>,
    is_stored: bool,
) -> Result<SelectedMembers<'t>, CommandError> {
    let (mut options, mut limit, mut with_scores) = (Options(&words[3..]), None, false);
    let (mut by, mut from_top) = fixed.unwrap_or((RangeKind::Rank, false));
    while let Some(name) = options.name() {
        match &*name {
            b"withscores" if !is_stored => with_scores = true,
            b"limit" => limit = Some((integer(options.value()?)?, integer(options.value()?)?)),
            b"rev" if fixed.is_none() => from_top = true,
            b"byscore" if fixed.is_none() && by == RangeKind::Rank => by = RangeKind::Score,
            b"bylex" if fixed.is_none() && by == RangeKind::Rank => by = RangeKind::Name,
            _ => return Err(SYNTAX),
        }
    }
    if limit.is_some() && by == RangeKind::Rank {
        return refuse(
            "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        );
    }
    if with_scores && by == RangeKind::Name {
        return refuse("syntax error, WITHSCORES not supported in combination with BYLEX");
    }
    let (lower, upper) =
        if from_top && by != RangeKind::Rank { (words[2], words[1]) } else { (words[1], words[2]) };
    let bounds = Bounds::read(lower, upper, by)?;
    let Some(set) = table.view::<SortedSets>(words[0])? else {
        return Ok((Vec::new(), with_scores));
    };
    let mut ranks = bounds.ranks(set);
    if from_top && by == RangeKind::Rank {
        ranks = set.len() - ranks.end..set.len() - ranks.start;
    }
    let (skipped, count) = limit.unwrap_or((0, -1));
    let skipped = if skipped < 0 { ranks.len() } else { magnitude(skipped).min(ranks.len()) };
    let count = usize::try_from(count).unwrap_or(usize::MAX).min(ranks.len() - skipped);
    let members = if from_top {
        set.range(ranks.end - skipped - count..ranks.end - skipped).rev().collect()
    } else {
        set.range(ranks.start + skipped..ranks.start + skipped + count).collect()
    };
    Ok((members, with_scores))
}

pub(super) fn reply_with_range(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    fixed: Option<(RangeKind, bool)>,
) -> CommandResult {
    let (members, with_scores) = select_range(call.table, &words[1..], fixed, false)?;
    reply(call.out, &members, with_scores);
    Ok(())
}

pub(super) fn store(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let members = owned(select_range(call.table, &words[2..], None, true)?.0);
    replace(call, words[1], &members, "zrangestore")
}

pub(super) fn count(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    by: RangeKind,
) -> CommandResult {
    let bounds = Bounds::read(words[2], words[3], by)?;
    call.out
        .integer(call.table.view::<SortedSets>(words[1])?.map_or(0, |set| bounds.ranks(set).len()));
    Ok(())
}

pub(super) fn remove(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    by: RangeKind,
    event: &str,
) -> CommandResult {
    let bounds = Bounds::read(words[2], words[3], by)?;
    let removed = take(call, words[1], event, |set| bounds.ranks(set))?;
    call.out.integer(removed.len());
    Ok(())
}
