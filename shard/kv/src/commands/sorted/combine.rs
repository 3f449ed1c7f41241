//! Unions, intersections and differences of sorted sets. The members of a plain set have the score 1.

use indexmap::IndexMap;

use super::{owned, replace, reply};
use crate::arguments::{
    Args, CommandError, Options, SYNTAX, float, integer, lower, printable_argument, refuse,
};
use crate::commands::CommandResult;
use crate::commands::sets::{SetOperation, limit};
use crate::owner::CommandContext;
use crate::table::{CollectionType as _, Fields, Sets, Sorted, SortedSets, Table};

#[derive(Clone, Copy)]
enum Source<'t> {
    Missing,
    Set(&'t Fields),
    Sorted(&'t Sorted),
}

/// The `WEIGHTS`, `AGGREGATE` and `WITHSCORES` options of a command.
struct CombineOptions {
    weights: Vec<f64>,
    join: fn(f64, f64) -> f64,
    with_scores: bool,
}

impl<'t> Source<'t> {
    fn len(self) -> usize {
        match self {
            Self::Missing => 0,
            Self::Set(set) => set.len(),
            Self::Sorted(set) => set.len(),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Missing => None,
            Self::Set(set) => set.has(member).then_some(1.0),
            Self::Sorted(set) => set.score(member),
        }
    }

    fn members(self) -> impl Iterator<Item = (&'t [u8], f64)> {
        (0..self.len()).filter_map(move |number| match self {
            Self::Missing => None,
            Self::Set(set) => Some((set.nth(number).0, 1.0)),
            Self::Sorted(set) => Some(set.nth(number)),
        })
    }
}

/// Parses `numkeys` and the keys that follow it. Returns the sets at these keys and the remaining arguments.
fn sources<'t, 'w>(
    table: &'t mut Table,
    name: &[u8],
    words: Args<'w>,
) -> Result<(Vec<Source<'t>>, Options<'w>), CommandError> {
    let Ok(count @ 1..) = usize::try_from(integer(words[0])?) else {
        return refuse(format_args!(
            "at least 1 input key is needed for '{}' command",
            printable_argument(&lower(name))
        ));
    };
    let (keys, rest) = words[1..].split_at_checked(count).ok_or(SYNTAX)?;
    let mut handles = Vec::new();
    for key in keys {
        let is_plain = table.key_metadata(key).is_some_and(|about| about.kind == Sets::NAME);
        handles.push(if is_plain {
            (table.handle::<Sets>(key)?, None)
        } else {
            (None, table.handle::<SortedSets>(key)?)
        });
    }
    let table = &*table;
    let sources = handles.iter().map(|handles| match handles {
        (Some(set), _) => Source::Set(table.at(set)),
        (_, Some(set)) => Source::Sorted(table.at(set)),
        _ => Source::Missing,
    });
    Ok((sources.collect(), Options(rest)))
}

fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl CombineOptions {
    fn read(
        mut options: Options<'_>,
        sources: usize,
        how: SetOperation,
    ) -> Result<Self, CommandError> {
        let mut recipe =
            Self { weights: vec![1.0; sources], join: |a, b| or_zero(a + b), with_scores: false };
        while let Some(name) = options.name() {
            match &*name {
                b"withscores" => recipe.with_scores = true,
                b"weights" if how != SetOperation::Difference && options.0.len() >= sources => {
                    for weight in &mut recipe.weights {
                        *weight = float(options.value()?)
                            .ok_or(CommandError::of("ERR weight value is not a float"))?;
                    }
                }
                b"aggregate" if how != SetOperation::Difference => {
                    match &*lower(options.value()?) {
                        b"sum" => {}
                        b"min" => recipe.join = f64::min,
                        b"max" => recipe.join = f64::max,
                        _ => return Err(SYNTAX),
                    }
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(recipe)
    }

    /// Combines the sources, and returns the members of the result in sorted order.
    fn apply<'t>(&self, sources: &[Source<'t>], how: SetOperation) -> Vec<(&'t [u8], f64)> {
        let weighed = || sources.iter().zip(&self.weights);
        let mut members: Vec<_> = match how {
            SetOperation::Difference => {
                let is_alone = |(member, _): &(&[u8], f64)| {
                    sources[1..].iter().all(|it| it.score(member).is_none())
                };
                sources[0].members().filter(is_alone).collect()
            }
            SetOperation::Intersection => {
                let score = |member| {
                    let scores = weighed()
                        .map(|(source, weight)| Some(or_zero(source.score(member)? * weight)));
                    scores.reduce(|sum, score| Some((self.join)(sum?, score?)))?
                };
                smallest(sources)
                    .members()
                    .filter_map(|(member, _)| Some((member, score(member)?)))
                    .collect()
            }
            SetOperation::Union => {
                let mut all = IndexMap::new();
                for (source, weight) in weighed() {
                    for (member, score) in
                        source.members().map(|(it, score)| (it, or_zero(score * weight)))
                    {
                        all.entry(member)
                            .and_modify(|sum| *sum = (self.join)(*sum, score))
                            .or_insert(score);
                    }
                }
                all.into_iter().collect()
            }
        };
        members.sort_by(|first, second| {
            (first.1 + 0.0).total_cmp(&(second.1 + 0.0)).then(first.0.cmp(second.0))
        });
        members
    }
}

fn smallest<'t>(sources: &[Source<'t>]) -> Source<'t> {
    sources.iter().copied().min_by_key(|source| source.len()).unwrap_or(Source::Missing)
}

pub(super) fn show(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    how: SetOperation,
) -> CommandResult {
    let (sources, options) = sources(call.table, words[0], &words[1..])?;
    let recipe = CombineOptions::read(options, sources.len(), how)?;
    reply(call.out, &recipe.apply(&sources, how), recipe.with_scores);
    Ok(())
}

pub(super) fn store(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    how: SetOperation,
    event: &str,
) -> CommandResult {
    let (sources, options) = sources(call.table, words[0], &words[2..])?;
    let recipe = Some(CombineOptions::read(options, sources.len(), how)?)
        .filter(|it| !it.with_scores)
        .ok_or(SYNTAX)?;
    let members = owned(recipe.apply(&sources, how));
    replace(call, words[1], &members, event)
}

pub(super) fn count(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (sources, options) = sources(call.table, words[0], &words[1..])?;
    let is_common =
        |(member, _): &(&[u8], f64)| sources.iter().all(|source| source.score(member).is_some());
    call.out.integer(smallest(&sources).members().filter(is_common).take(limit(options)?).count());
    Ok(())
}
