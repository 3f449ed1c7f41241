//! `SORT` and `SORT_RO`, which sort the elements of a list, set or sorted set.

use std::cmp::Ordering;

use pyralog_wire::resp::partition_of;

use super::{CROSS_SLOT_ERROR, Command, CommandResult, FIRST, Keys, grows, reads};
use crate::arguments::{
    Args, CommandError, Options, SYNTAX, exceed, float, integer, magnitude, pattern,
};
use crate::limits::SORT_BYTES_MAX;
use crate::owner::CommandContext;
use crate::table::{Hashes, List, Lists, Sets, SortedSets, Table};

pub(super) const COMMANDS: &[Command] = &[
    grows("sort", -2, Keys::Stored, |call, words| sort(call, words[1], SortOptions::read(words)?)),
    reads("sort_ro", -2, FIRST, |call, words| {
        let options = Some(SortOptions::read(words)?).filter(|it| it.target.is_none());
        sort(call, words[1], options.ok_or(SYNTAX)?)
    }),
];

/// The number of bytes that a lookup counts as, in addition to its key and its value.
const LOOKUP_BYTES: usize = 128;

#[derive(Default)]
struct SortOptions<'w> {
    is_descending: bool,
    is_alphabetic: bool,
    /// Whether a `BY` pattern has no `*`, which turns sorting off.
    keeps_order: bool,
    by: Option<&'w [u8]>,
    gets: Vec<&'w [u8]>,
    offset: usize,
    count: usize,
    target: Option<&'w [u8]>,
}

/// Reads the values that `BY` and `GET` patterns refer to, within [`SORT_BYTES_MAX`].
struct PatternReader<'p, 'c> {
    call: &'p mut CommandContext<'c>,
    bytes: usize,
}

impl<'w> SortOptions<'w> {
    fn read(words: Args<'w>) -> Result<Self, CommandError> {
        let mut sort = Self { count: usize::MAX, ..Self::default() };
        let mut options = Options(&words[2..]);
        while let Some(name) = options.name() {
            match &*name {
                b"asc" | b"desc" => sort.is_descending = &*name == b"desc",
                b"alpha" => sort.is_alphabetic = true,
                b"store" => sort.target = Some(options.value()?),
                b"limit" => {
                    sort.offset = magnitude(integer(options.value()?)?.max(0));
                    sort.count = usize::try_from(integer(options.value()?)?).unwrap_or(usize::MAX);
                }
                b"by" => {
                    let by = pattern(options.value()?)?;
                    sort.by = Some(by);
                    sort.keeps_order |= !by.contains(&b'*');
                }
                b"get" => sort.gets.push(pattern(options.value()?)?),
                _ => return Err(SYNTAX),
            }
        }
        Ok(sort)
    }

    fn window<T>(&self, all: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
        all.skip(self.offset).take(self.count)
    }

    fn direct(&self, order: Ordering) -> Ordering {
        if self.is_descending { order.reverse() } else { order }
    }
}

impl PatternReader<'_, '_> {
    /// Returns the value that `pattern` selects for an element: the element itself for `#`, a hash field for
    /// `key*->field`, and otherwise a string. The element replaces the first `*`.
    fn read(&mut self, pattern: &[u8], element: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        let value = match pattern.iter().position(|byte| *byte == b'*') {
            None => (pattern == b"#").then_some(element),
            Some(star) => {
                let rest = &pattern[star + 1..];
                let arrow = rest.windows(3).position(|it| it.starts_with(b"->"));
                let key =
                    [&pattern[..star], element, &rest[..arrow.unwrap_or(rest.len())]].concat();
                if partition_of(&key, self.call.place.partitions) != self.call.place.partition {
                    return Err(CROSS_SLOT_ERROR);
                }
                self.bytes += key.len();
                // A key of another type counts as missing.
                match arrow {
                    Some(arrow) => (self.call.table.view::<Hashes>(&key).unwrap_or(None))
                        .and_then(|hash| hash.get(&rest[arrow + 2..])),
                    None => self.call.table.text(&key).unwrap_or(None),
                }
            }
        };
        self.bytes += LOOKUP_BYTES + pattern.len() + value.map_or(0, <[u8]>::len);
        if self.bytes > SORT_BYTES_MAX {
            return exceed(format_args!(
                "BY and GET of SORT read at most {SORT_BYTES_MAX} bytes, counting {LOOKUP_BYTES} more per lookup"
            ));
        }
        Ok(value.map(<[u8]>::to_vec))
    }

    /// Sorts elements by their own values, or by the values that the `BY` pattern selects.
    fn sort(
        &mut self,
        elements: Vec<Vec<u8>>,
        options: &SortOptions<'_>,
    ) -> Result<Vec<Vec<u8>>, CommandError> {
        let mut weighted = Vec::with_capacity(elements.len());
        for element in elements {
            let weight = options.by.map(|by| self.read(by, &element)).transpose()?;
            weighted.push(if options.is_alphabetic {
                (0.0, weight.flatten(), element)
            } else {
                let text =
                    weight.as_ref().map_or(&element[..], |it| it.as_deref().unwrap_or_default());
                let score =
                    if text.is_empty() { Some(0.0) } else { float(text.trim_ascii_start()) };
                let invalid =
                    CommandError::of("ERR One or more scores can't be converted into double");
                (score.ok_or(invalid)? + 0.0, None, element)
            });
        }
        if options.is_alphabetic && options.by.is_some() {
            weighted.sort_by(|one, other| options.direct(one.1.cmp(&other.1)));
        } else {
            weighted.sort_by(|one, other| {
                options.direct(one.0.total_cmp(&other.0).then_with(|| one.2.cmp(&other.2)))
            });
        }
        Ok(options.window(weighted.into_iter()).map(|(.., element)| element).collect())
    }
}

/// Returns the elements of a collection in its own order.
fn elements<'t>(table: &'t mut Table, key: &[u8]) -> Result<Vec<&'t [u8]>, CommandError> {
    Ok(match table.key_metadata(key).map(|about| about.kind) {
        Some("set") => {
            table.view::<Sets>(key)?.into_iter().flat_map(|set| set.iter().map(|it| it.0)).collect()
        }
        Some("zset") => {
            let set = table.view::<SortedSets>(key)?;
            set.into_iter().flat_map(|set| set.range(0..set.len()).map(|it| it.0)).collect()
        }
        _ => table.view::<Lists>(key)?.into_iter().flat_map(List::iter).collect(),
    })
}

fn sort(call: &mut CommandContext<'_>, key: &[u8], mut options: SortOptions<'_>) -> CommandResult {
    // A set has no order of its own. Redis sorts it anyway if the result is stored or returned to a script.
    if options.keeps_order
        && (options.target.is_some() || call.scripts.is_none())
        && call.table.key_metadata(key).is_some_and(|about| about.kind == "set")
    {
        (options.keeps_order, options.is_alphabetic, options.by) = (false, true, None);
    }
    let mut reader = PatternReader { call, bytes: 0 };
    let mut all = elements(reader.call.table, key)?;
    let kept: Vec<_> = if options.keeps_order {
        if options.is_descending {
            all.reverse();
        }
        options.window(all.into_iter()).map(<[u8]>::to_vec).collect()
    } else {
        let all = all.into_iter().map(<[u8]>::to_vec).collect();
        reader.sort(all, &options)?
    };
    let mut values = Vec::new();
    for element in kept {
        for get in &options.gets {
            values.push(reader.read(get, &element)?);
        }
        if options.gets.is_empty() {
            values.push(Some(element));
        }
    }
    let Some(target) = options.target else {
        call.out.list(values.len());
        for value in values {
            call.out.optional(value);
        }
        return Ok(());
    };
    call.make_room(values.iter().map(|it| 24 + it.as_ref().map_or(0, Vec::len)).sum())?;
    call.replace(target, values.len(), |call| {
        call.table.change::<Lists, _>(target, |list, log| {
            for value in &values {
                list.insert(log, list.len(), value.as_deref().unwrap_or_default());
            }
        })?;
        call.notify_key_event(b'l', "sortstore", target);
        Ok(())
    })
}
