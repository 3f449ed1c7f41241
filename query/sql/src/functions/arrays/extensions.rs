//! The functions of arrays that `DuckDB` and `DataFusion` have, but `PostgreSQL` lacks.

use std::collections::HashSet;

use pyralog_values::{Datum, Error, Result};

use super::{check_size, concatenation, element, items, keys, matches, number, slice, unless_null};
use crate::functions::{Arguments, Functions};

pub(super) fn declare(all: &mut Functions) {
    declare_sets(all);
    declare_positions(all);
    all.row_with_nulls("array_concat(T[]...) T[]", |it| Ok(concatenation(it)));
    all.row("array_reverse(T[]) T[]", |it| Ok(it.at(0).list().iter().rev().cloned().collect()));
    all.row("array_compact(T[]) T[]", |it| Ok(present(it, 0).cloned().collect()));
    all.row("array_empty(T[]) bool", |it| Ok(it[0].list().is_empty().into()));
    all.row("length(T[]) int4", |it| Ok(number(it[0].list().len())));
    all.row("$flatten(T[]) T", |it| Ok(it.at(0).list().iter().flat_map(items).cloned().collect()));
    all.rewrite("flatten(T[]) T[]", |binder, mut it| match element(&it[0].sql_type).clone() {
        inner if inner.element().is_some() => binder.call_as("$flatten", it, inner),
        _ => Ok(it.remove(0)),
    });
    all.row("array_min(T[]) T", |it| extreme(it, false));
    all.row("array_max(T[]) T", |it| extreme(it, true));
    all.row("array_sort(T[], text = 'ASC', text = 'NULLS LAST') T[]", sort);
    all.row_with_nulls("array_repeat(T, int8) T[]", |it| resized(&[], &it[1], it.at(0))).partial();
    all.row_with_nulls("array_resize(T[], int8) T[]", |it| resize(it, &Datum::Null)).partial();
    all.row_with_nulls("array_resize(T[], int8, T) T[]", |it| resize(it, it.at(2))).partial();
    declare_distances(all);
    for (alias, name) in [
        ("array_remove_all", "array_remove"),
        ("array_replace_all", "array_replace"),
        ("array_contains", "array_has"),
        ("array_indexof", "array_position"),
        ("array_extract", "array_element"),
        ("array_join", "array_to_string"),
        ("arrays_overlap", "array_has_any"),
        ("empty", "array_empty"),
    ] {
        all.alias(alias, name);
    }
    let names: Vec<_> =
        all.names().filter_map(|it| it.strip_prefix("array_")).map(str::to_owned).collect();
    for name in names {
        all.alias(&format!("list_{name}"), &format!("array_{name}"));
    }
}

fn declare_sets(all: &mut Functions) {
    all.row("array_has(T[], T) bool", |it| Ok(matches(it)?.any(|it| it.1).into()));
    all.row("array_has_any(T[], T[]) bool", |it| {
        Ok((!distinct(it, present(it, 1), Some((0, true)))?.list().is_empty()).into())
    });
    all.row("array_has_all(T[], T[]) bool", |it| {
        Ok(distinct(it, present(it, 1), Some((0, false)))?.list().is_empty().into())
    });
    all.row("array_distinct(T[]) T[]", |it| distinct(it, present(it, 0), None));
    all.row("array_union(T[], T[]) T[]", |it| {
        distinct(it, items(it.at(0)).iter().chain(items(it.at(1))), None)
    });
    all.row("array_except(T[], T[]) T[]", |it| {
        distinct(it, items(it.at(0)).iter(), Some((1, false)))
    });
    all.row_with_nulls("array_intersect(T[], T[]) T[]", |it| {
        if it[0].is_null() {
            Ok(Datum::Null)
        } else {
            distinct(it, present(it, 0), Some((1, true)))
        }
    });
    all.row_with_nulls("array_remove_n(T[], T, int8) T[]", |it| {
        let Some(mut left) = it[2].non_null().map(Datum::int) else { return Ok(Datum::Null) };
        let is_kept = |(_, is_match): &(_, bool)| {
            let is_removed = *is_match && left > 0;
            left -= i64::from(is_removed);
            !is_removed
        };
        Ok(unless_null(it, matches(it)?.filter(is_kept).map(|it| it.0.clone())))
    });
}

fn declare_positions(all: &mut Functions) {
    /// A negative position counts from the end.
    fn position(arguments: &Arguments<'_>, at: usize) -> i64 {
        let position = arguments[at].int();
        if position < 0 { position + number(arguments[0].list().len()).int() + 1 } else { position }
    }
    all.row("array_element(T[], int8) T", |it| {
        Ok(slice(it.at(0).list(), position(it, 1), position(it, 1)).first().cloned().into())
    });
    all.row("array_slice(T[], int8, int8, int8 = 1) T[]", |it| {
        let (items, [start, end]) = (it.at(0).list(), [1, 2].map(|at| position(it, at)));
        Ok(match (it[3].int(), usize::try_from(it[3].int().unsigned_abs()).unwrap_or(usize::MAX)) {
            (0, _) => return Err(Error::new("22023", "the step of a slice cannot be zero")),
            (1.., step) => slice(items, start, end).iter().step_by(step).cloned().collect(),
            (_, step) => slice(items, end, start).iter().rev().step_by(step).cloned().collect(),
        })
    })
    .partial();
    all.row("array_pop_front(T[]) T[]", |it| Ok(it.at(0).list().iter().skip(1).cloned().collect()));
    all.row("array_pop_back(T[]) T[]", |it| {
        Ok(it.at(0).list().split_last().map_or_default(|it| it.1.to_vec()).into())
    });
}

fn declare_distances(all: &mut Functions) {
    type Measure = fn(&[f64], &[f64]) -> f64;
    let measures: [(_, Measure); 3] = [
        ("array_distance", |a, b| norm(&a.iter().zip(b).map(|(a, b)| a - b).collect::<Vec<_>>())),
        ("inner_product", product),
        ("cosine_distance", |a, b| 1.0 - product(&normalized(a), &normalized(b)).clamp(-1.0, 1.0)),
    ];
    for (name, measure) in measures {
        all.row(&format!("{name}(float8[], float8[]) float8"), move |it| {
            let both = floats(&it[0]).zip(floats(&it[1])).filter(|(a, b)| a.len() == b.len());
            let (a, b) = both.ok_or_else(|| {
                Error::new("22000", format!("{name} needs lists of the same length without nulls"))
            })?;
            let result = measure(&a, &b);
            if !result.is_finite()
                && name != "cosine_distance"
                && a.iter().chain(&b).all(|it| it.is_finite())
            {
                return Err(Error::new("22003", "value out of range: overflow"));
            }
            Ok(result.into())
        })
        .partial();
    }
    all.row("array_normalize(float8[]) float8[]", |it| {
        Ok(floats(&it[0])
            .filter(|it| it.is_empty() || norm(it) != 0.0)
            .map(|it| Datum::from_iter(normalized(&it)))
            .into())
    });
}

/// Returns the elements of an argument that are not null.
fn present<'a>(
    arguments: &Arguments<'a>,
    position: usize,
) -> impl Iterator<Item = &'a Datum<'a>> + use<'a> {
    items(arguments.at(position)).iter().filter(|it| !it.is_null())
}

/// Returns the first of all equal values. A `condition` is the position of an argument, and whether that must have the value.
fn distinct<'a>(
    arguments: &Arguments<'a>,
    values: impl Iterator<Item = &'a Datum<'a>>,
    condition: Option<(usize, bool)>,
) -> Result<Datum<'a>> {
    let (key, mut seen) = (keys(element(&arguments.call.types[0]), arguments)?, HashSet::new());
    let others = condition.map(|(at, is_wanted)| {
        (items(&arguments[at]).iter().map(&key).collect::<HashSet<_>>(), is_wanted)
    });
    let mut is_kept =
        |key| others.as_ref().is_none_or(|it| it.0.contains(&key) == it.1) && seen.insert(key);
    Ok(values.filter(|it| is_kept(key(it))).cloned().collect())
}

fn extreme<'a>(arguments: &Arguments<'a>, is_max: bool) -> Result<Datum<'a>> {
    let (key, values) =
        (keys(element(&arguments.call.types[0]), arguments)?, present(arguments, 0));
    Ok(if is_max { values.max_by_key(|it| key(it)) } else { values.min_by_key(|it| key(it)) }
        .cloned()
        .into())
}

fn sort<'a>(arguments: &Arguments<'a>) -> Result<Datum<'a>> {
    let option = |at: usize, [no, yes]: [&str; 2]| match arguments.text(at) {
        text if text.eq_ignore_ascii_case(no) || text.eq_ignore_ascii_case(yes) => {
            Ok(text.eq_ignore_ascii_case(yes))
        }
        text => Err(Error::new("22023", format!("expected '{no}' or '{yes}', not '{text}'"))),
    };
    let (is_descending, has_nulls_first) =
        (option(1, ["ASC", "DESC"])?, option(2, ["NULLS LAST", "NULLS FIRST"])?);
    let mut values = arguments.at(0).list().to_vec();
    values.sort_by_cached_key(keys(element(&arguments.call.types[0]), arguments)?);
    if is_descending {
        values.reverse();
    }
    values.sort_by_key(|it| it.is_null() != has_nulls_first);
    Ok(values.into())
}

fn resize<'a>(arguments: &Arguments<'a>, filler: &'a Datum<'a>) -> Result<Datum<'a>> {
    arguments
        .at(0)
        .non_null()
        .map_or(Ok(Datum::Null), |it| resized(it.list(), &arguments[1], filler))
}

fn resized<'a>(items: &[Datum<'a>], size: &Datum<'_>, filler: &'a Datum<'a>) -> Result<Datum<'a>> {
    let size = size.non_null().and_then(|it| usize::try_from(it.int()).ok()).unwrap_or(0);
    check_size(size, filler)?;
    Ok(items.iter().cloned().chain(std::iter::repeat(filler.borrowed())).take(size).collect())
}

fn floats(array: &Datum<'_>) -> Option<Vec<f64>> {
    array.list().iter().map(|it| it.non_null().map(Datum::float)).collect()
}

fn product(left: &[f64], right: &[f64]) -> f64 {
    left.iter().zip(right).map(|(a, b)| a * b).sum()
}

/// Returns the Euclidean length, even if its square is out of range.
fn norm(values: &[f64]) -> f64 {
    let square = product(values, values);
    if square.is_normal() { square.sqrt() } else { values.iter().copied().fold(0.0, f64::hypot) }
}

fn normalized(values: &[f64]) -> Vec<f64> {
    let norm = norm(values);
    values.iter().map(|it| it / norm).collect()
}
