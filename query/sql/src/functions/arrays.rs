//! The functions and operators of arrays and maps.
//!
//! An array of arrays stands for a multidimensional one. The lengths of its dimensions are those of its first elements.

mod extensions;

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::Int64Type;
use datafusion::logical_expr::{ColumnarValue, Expr};
use pyralog_values::key::{self, Purpose};
use pyralog_values::limits::{ARRAY_ELEMENTS_MAX, VALUE_BYTES_MAX};
use pyralog_values::{Datum, Error, Result, Type, text};

use super::{Arguments, Call, Functions, from_datafusion};
use crate::limits::ARRAY_DIMENSIONS_MAX;
use crate::{Binder, Typed};

pub(super) fn declare(all: &mut Functions) {
    for (own, item) in [("T[]", "T"), ("int2vector", "int2"), ("oidvector", "oid")] {
        all.batch(&format!("$element({own}, int8) {item}"), select);
        declare_bounds(all, own);
    }
    all.row("$slice(T[], int8, int8) T[]", |it| {
        Ok(slice(it.at(0).list(), it[1].int(), it[2].int()).iter().cloned().collect())
    });
    for (own, item) in [("int2vector", "int2"), ("oidvector", "oid")] {
        all.row(&format!("$slice({own}, int8, int8) {item}[]"), |it| {
            Ok(slice(it.at(0).list(), it[1].int().saturating_add(1), it[2].int().saturating_add(1))
                .iter()
                .cloned()
                .collect())
        });
    }
    for name in ["||", "array_cat"] {
        all.row_with_nulls(&format!("{name}(T[], T[]) T[]"), |it| Ok(concatenation(it)));
    }
    for name in ["||", "array_append"] {
        all.row_with_nulls(&format!("{name}(T[], T) T[]"), |it| {
            Ok(items(it.at(0)).iter().chain([it.at(1)]).cloned().collect())
        });
    }
    for name in ["||", "array_prepend"] {
        all.row_with_nulls(&format!("{name}(T, T[]) T[]"), |it| {
            Ok([it.at(0)].into_iter().chain(items(it.at(1))).cloned().collect())
        });
    }
    declare_searches(all);
    all.row("cardinality(T[]) int4", |it| Ok(number(leaves(&it.call.types[0], &it[0]).1.len())));
    all.row("trim_array(T[], int4) T[]", |it| {
        let items = it.at(0).list();
        let kept =
            usize::try_from(it[1].int()).ok().and_then(|count| items.len().checked_sub(count));
        let kept = kept.ok_or_else(|| {
            Error::new(
                "2202E",
                format!("number of elements to trim must be between 0 and {}", items.len()),
            )
        })?;
        Ok(items[..kept].to_vec().into())
    })
    .partial();
    all.row("array_to_string(T[], text) text", to_string).stable();
    all.row_with_nulls("array_to_string(T[], text, text) text", to_string).stable();
    all.row_with_nulls("$array_fill(any, any...) any", fill).partial();
    all.rewrite("array_fill(any, int4[]) any", bind_fill);
    all.rewrite("array_fill(any, int4[], int4[]) any", bind_fill);
    all.row_with_nulls("num_nulls(any...) int4", |it| {
        Ok(number(it.iter().filter(|it| it.is_null()).count()))
    });
    all.row_with_nulls("num_nonnulls(any...) int4", |it| {
        Ok(number(it.iter().filter(|it| !it.is_null()).count()))
    });
    declare_maps(all);
    extensions::declare(all);
}

fn declare_bounds(all: &mut Functions, own: &str) {
    all.row(&format!("array_length({own}, int4 = 1) int4"), |it| {
        Ok(bounds(it).map(|(lower, upper)| upper - lower + 1).into())
    });
    all.row(&format!("array_lower({own}, int4) int4"), |it| Ok(bounds(it).map(|it| it.0).into()));
    all.row(&format!("array_upper({own}, int4) int4"), |it| Ok(bounds(it).map(|it| it.1).into()));
    all.row(&format!("array_ndims({own}) int4"), |it| {
        Ok(Some(dimensions(it).len()).filter(|it| *it > 0).map(number).into())
    });
    all.row(&format!("array_dims({own}) text"), |it| {
        let texts: Vec<_> =
            dimensions(it).into_iter().map(|(lower, upper)| format!("[{lower}:{upper}]")).collect();
        Ok((!texts.is_empty()).then(|| texts.concat()).into())
    });
    all.row(&format!("generate_subscripts({own}, int4, bool = false) setof int4"), |it| {
        let positions = bounds(it).into_iter().flat_map(|(lower, upper)| lower..=upper);
        Ok(if it[2].bool() { positions.rev().collect() } else { positions.collect() })
    });
}

fn declare_searches(all: &mut Functions) {
    all.row("@>(T[], T[]) bool", |it| Ok((!found(it, 1, 0)?.contains(&false)).into()));
    all.row("<@(T[], T[]) bool", |it| Ok((!found(it, 0, 1)?.contains(&false)).into()));
    all.row("&&(T[], T[]) bool", |it| Ok(found(it, 0, 1)?.contains(&true).into()));
    all.row_with_nulls("array_position(T[], T, int4 = 1) int4", |it| {
        let start = it[2]
            .non_null()
            .ok_or_else(|| Error::new("22004", "initial position must not be null"))?
            .int();
        Ok((1..).zip(matches(it)?).find(|it| it.0 >= start && it.1.1).map(|it| it.0).into())
    });
    all.row_with_nulls("array_positions(T[], T) int4[]", |it| {
        Ok(unless_null(it, (1..).zip(matches(it)?).filter(|it| it.1.1).map(|it| it.0)))
    });
    all.row_with_nulls("array_remove(T[], T) T[]", |it| {
        Ok(unless_null(it, matches(it)?.filter(|it| !it.1).map(|it| it.0.clone())))
    });
    all.row_with_nulls("array_replace(T[], T, T) T[]", |it| {
        Ok(unless_null(
            it,
            matches(it)?.map(|(item, is_match)| if is_match { it.at(2) } else { item }.clone()),
        ))
    });
}

fn declare_maps(all: &mut Functions) {
    fn pairs<'a>(
        arguments: &Arguments<'a>,
    ) -> impl Iterator<Item = (&'a str, &'a Datum<'a>)> + use<'a> {
        arguments.at(0).list().iter().map(|it| (it.list()[0].text(), &it.list()[1]))
    }
    all.row("$map(text[], T[]) map", |it| {
        let (keys, values) = (it.at(0).list(), it.at(1).list());
        let different: HashSet<_> =
            keys.iter().filter_map(Datum::non_null).map(Datum::text).collect();
        if different.len() != keys.len() || keys.len() != values.len() {
            return Err(Error::new(
                "22023",
                "a map needs one value for each key, and its keys cannot repeat or be null",
            ));
        }
        Ok(keys
            .iter()
            .zip(values)
            .map(|(key, value)| vec![key.borrowed(), value.borrowed()])
            .collect())
    })
    .partial();
    all.rewrite("map(text[], T[]) map", |binder, it| {
        let result = Type::Map(Arc::new(element(&it[1].sql_type).clone()));
        binder.call_as("$map", it, result)
    });
    all.row("map_keys(map) text[]", |it| Ok(pairs(it).map(|it| it.0).collect()));
    all.row("map_values(map) T[]", |it| Ok(pairs(it).map(|it| it.1.borrowed()).collect()));
    all.row("map_extract(map, text) T[]", |it| {
        Ok(pairs(it).filter(|pair| pair.0 == it.text(1)).map(|it| it.1.borrowed()).collect())
    });
    all.row("cardinality(map) int4", |it| Ok(number(pairs(it).count())));
    all.row("$element(map, text) T", |it| {
        Ok(pairs(it).find(|pair| pair.0 == it.text(1)).map(|it| it.1.borrowed()).into())
    });
    all.row("$field(map, text) T", |it| {
        let mut similar = pairs(it).filter(|pair| pair.0.eq_ignore_ascii_case(it.text(1)));
        let pair = pairs(it)
            .find(|pair| pair.0 == it.text(1))
            .or_else(|| similar.next().filter(|_| similar.next().is_none()));
        Ok(pair.map(|it| it.1.borrowed()).into())
    });
}

/// Returns the type of the elements of an array, and any other type itself.
pub(super) fn element(own: &Type) -> &Type {
    own.element().unwrap_or(own)
}

/// Returns the type and the values of the elements that are not arrays themselves.
pub(super) fn leaves<'a, 'v>(
    mut own: &'a Type,
    array: &'a Datum<'v>,
) -> (&'a Type, Vec<&'a Datum<'v>>) {
    let mut values = vec![array];
    while let Some(inner) = own.element() {
        (own, values) = (inner, values.into_iter().flat_map(items).collect());
    }
    (own, values)
}

/// Joins texts, unless the result would be too large.
pub(super) fn joined(texts: &[impl AsRef<str>], separator: &str) -> Result<String> {
    if texts.iter().map(|it| it.as_ref().len() + separator.len()).sum::<usize>() > VALUE_BYTES_MAX {
        return Err(Error::new("54000", format!("a text can have {VALUE_BYTES_MAX} bytes")));
    }
    Ok(texts.iter().flat_map(|it| [separator, it.as_ref()]).skip(1).collect())
}

/// Returns the elements of an array. Null has none.
fn items<'a, 'v>(array: &'a Datum<'v>) -> &'a [Datum<'v>] {
    array.non_null().map_or(&[], Datum::list)
}

fn number(count: usize) -> Datum<'static> {
    i64::try_from(count).ok().into()
}

/// Returns an array, or null if the first argument is null.
fn unless_null<'a>(
    arguments: &Arguments<'_>,
    items: impl Iterator<Item = impl Into<Datum<'a>>>,
) -> Datum<'a> {
    if arguments[0].is_null() { Datum::Null } else { items.collect() }
}

fn first_position(own: &Type) -> i64 {
    (!matches!(own, Type::CatalogVector(_))).into()
}

/// Selects one element of each array without reading the others.
fn select(call: &Call, arguments: &[ColumnarValue], rows: usize) -> Result<ArrayRef> {
    // A constant array is not repeated for each row.
    let (arrays, positions) = (
        arguments[0].to_array(1).map_err(from_datafusion)?,
        arguments[1].to_array(rows).map_err(from_datafusion)?,
    );
    let (arrays, first) = (arrays.as_list::<i32>(), first_position(&call.types[0]));
    let index = |(row, position): (usize, Option<i64>)| {
        let (row, offset) = (row.min(arrays.len() - 1), position?.checked_sub(first)?);
        (arrays.is_valid(row) && (0..arrays.value_length(row).into()).contains(&offset))
            .then(|| i64::from(arrays.value_offsets()[row]) + offset)
    };
    let indexes: Int64Array =
        positions.as_primitive::<Int64Type>().iter().enumerate().map(index).collect();
    Ok(take(arrays.values(), &indexes, None)?)
}

/// Returns the elements between two positions that count from 1.
fn slice<'a, 'v>(items: &'a [Datum<'v>], first: i64, last: i64) -> &'a [Datum<'v>] {
    let limited = |it: i64| usize::try_from(it).unwrap_or(0).min(items.len());
    items.get(limited(first.saturating_sub(1))..limited(last)).unwrap_or_default()
}

fn concatenation<'a>(arrays: &[Datum<'a>]) -> Datum<'a> {
    if arrays.iter().all(Datum::is_null) {
        Datum::Null
    } else {
        arrays.iter().flat_map(items).cloned().collect()
    }
}

/// Returns the first and the last position of each dimension of the first argument. An empty array has none.
fn dimensions(arguments: &Arguments<'_>) -> Vec<(i64, i64)> {
    let (mut own, mut array, mut all) = (&arguments.call.types[0], &arguments[0], Vec::new());
    while let (Some(inner), [head, rest @ ..]) =
        (own.element(), own.element().map_or(&[][..], |_| items(array)))
    {
        all.push((first_position(own), first_position(own) + number(rest.len()).int()));
        (own, array) = (inner, head);
    }
    all
}

/// Returns the dimension that the second argument selects.
fn bounds(arguments: &Arguments<'_>) -> Option<(i64, i64)> {
    dimensions(arguments).get(usize::try_from(arguments[1].int() - 1).ok()?).copied()
}

/// Returns the elements of the first argument, each with whether it is not distinct from the second.
fn matches<'a>(
    arguments: &Arguments<'a>,
) -> Result<impl Iterator<Item = (&'a Datum<'a>, bool)> + use<'a>> {
    let (own, wanted, environment) =
        (element(&arguments.call.types[0]), arguments.at(1), arguments.environment());
    key::key_type(own, Purpose::Equality)?;
    Ok(items(arguments.at(0)).iter().map(move |it| match (it, wanted) {
        (Datum::Null, other) | (other, Datum::Null) => (it, other.is_null()),
        _ => (it, key::compare(own, it, wanted, environment).is_eq()),
    }))
}

/// Returns a function that gives equal bytes for the values of a type that are not distinct.
fn keys<'a>(
    own: &'a Type,
    arguments: &Arguments<'a>,
) -> Result<impl Fn(&Datum<'_>) -> Vec<u8> + use<'a>> {
    let environment = arguments.environment();
    key::key_type(own, Purpose::Equality)?;
    Ok(move |value: &Datum<'_>| {
        let mut key = Vec::new();
        key::write(own, value, environment, &mut key);
        key
    })
}

/// Returns for each element of one argument whether it equals an element of another. Null equals nothing.
fn found(arguments: &Arguments<'_>, wanted: usize, among: usize) -> Result<Vec<bool>> {
    let [(own, wanted), (_, among)] =
        [wanted, among].map(|at| leaves(&arguments.call.types[at], arguments.at(at)));
    let key = keys(own, arguments)?;
    let among: HashSet<_> = among.into_iter().map(&key).collect();
    Ok(wanted.into_iter().map(|it| !it.is_null() && among.contains(&key(it))).collect())
}

fn to_string<'a>(arguments: &Arguments<'a>) -> Result<Datum<'a>> {
    if arguments[..2].iter().any(Datum::is_null) {
        return Ok(Datum::Null);
    }
    let (own, values) = leaves(&arguments.call.types[0], &arguments[0]);
    let null = arguments.get(2).and_then(Datum::non_null).map(|it| it.text().to_owned());
    let text = |it: &Datum<'_>| {
        it.non_null()
            .map(|it| text::to_string(own, it, arguments.environment()))
            .or_else(|| null.clone())
    };
    joined(&values.into_iter().filter_map(text).collect::<Vec<_>>(), arguments.text(1))
        .map(Datum::from)
}

/// The type of the result has as many dimensions as the second argument is known to have elements, and otherwise one.
fn bind_fill(binder: &mut Binder<'_>, arguments: Vec<Typed>) -> Result<Typed> {
    let rank = match (arguments[1].literal(), &arguments[1].expr) {
        (Some(lengths), _) => items(&lengths).len(),
        (None, Expr::ScalarFunction(call))
            if call.name().contains("array")
                && call.args.iter().all(|it| matches!(it, Expr::Literal(..))) =>
        {
            call.args.len()
        }
        _ => 1,
    };
    if rank > ARRAY_DIMENSIONS_MAX {
        return Err(Error::new(
            "54000",
            format!("an array can have {ARRAY_DIMENSIONS_MAX} dimensions"),
        ));
    }
    let result =
        (0..rank.max(1)).fold(arguments[0].sql_type.clone(), |it, _| Type::Array(Arc::new(it)));
    binder.call_as("$array_fill", arguments, result)
}

fn fill<'a>(arguments: &Arguments<'a>) -> Result<Datum<'a>> {
    if arguments[1..].iter().any(|it| it.is_null() || it.list().iter().any(Datum::is_null)) {
        return Err(Error::new("22004", "the dimensions of an array cannot be null"));
    }
    let lengths: Vec<_> = arguments[1]
        .list()
        .iter()
        .map(|it| usize::try_from(it.int()).unwrap_or(usize::MAX))
        .collect();
    if lengths.is_empty() || lengths.contains(&0) {
        return Ok(Vec::<Datum<'_>>::new().into());
    } else if arguments.get(2).is_some_and(|it| {
        it.list().len() != lengths.len() || it.list().iter().any(|it| it.int() != 1)
    }) {
        return Err(Error::unsupported("an array whose positions do not start at 1"));
    } else if lengths.iter().fold(arguments.call.types[0].clone(), |it, _| it.array())
        != arguments.call.result
    {
        return Err(Error::unsupported(
            "array_fill with several dimensions that are not constants",
        ));
    }
    check_size(lengths.iter().fold(1, |all, it| it.saturating_mul(all)), arguments.at(0))?;
    Ok(lengths
        .into_iter()
        .rev()
        .fold(arguments.at(0).borrowed(), |item, length| vec![item; length].into()))
}

/// Checks that an array can have this many copies of a value.
fn check_size(count: usize, value: &Datum<'_>) -> Result<()> {
    fn size(value: &Datum<'_>) -> usize {
        if let Datum::List(items) = value { 1 + items.iter().map(size).sum::<usize>() } else { 1 }
    }
    if count.saturating_mul(size(value)) > ARRAY_ELEMENTS_MAX {
        return Err(Error::new(
            "54000",
            format!("an array can have {ARRAY_ELEMENTS_MAX} elements"),
        ));
    }
    Ok(())
}
