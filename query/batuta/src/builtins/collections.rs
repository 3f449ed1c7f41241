//! The functions on collections and sequences.

use std::cmp::Ordering;
use std::mem;

use super::{ANY, Body, Builtin, amount, binary, compare, position, unary, variadic, wrong_count};
use crate::error::{Error, Result, error};
use crate::memory::Cells;
use crate::meter::Meter;
use crate::number::{self, ADD};
use crate::value::{List, Map, Value, Vector};

pub(super) static FUNCTIONS: &[Builtin] = &[
    variadic("list", 0, ANY, |values, _| Ok(list(Cells::take(values)))),
    variadic("vector", 0, ANY, |values, _| Ok(Value::Vector(Cells::take(values).into()))),
    variadic("hash-map", 0, ANY, |values, meter| hash_map(Cells::take(values), meter)),
    variadic("hash-set", 0, ANY, |values, meter| {
        Map::from_keys(values.iter(), meter).map(Value::Set)
    }),
    unary("vec", |v, meter| v.to_vector(meter).map(Value::Vector)),
    unary("set", |v, meter| match v {
        Value::Set(_) => Ok(v.clone()),
        _ => Map::from_keys(v.to_vector(meter)?.elements(), meter).map(Value::Set),
    }),
    unary("seq", seq),
    unary("sequence", |v, meter| to_list(v, meter).map(Value::List)),
    unary("count", |v, _| count(v).map(Value::from)),
    unary("empty?", |v, _| Ok((count(v)? == 0).into())),
    unary("first", first),
    unary("rest", |v, meter| Ok(Value::List(to_list(v, meter)?.skip(1)))),
    unary("next", |v, meter| Ok(nil_if_empty(to_list(v, meter)?.skip(1)))),
    binary("drop", |count, v, meter| nthrest(v, count, meter)),
    binary("nthnext", nthnext),
    binary("take", |count, v, meter| match v.elements() {
        Some(elements) => gathered_list(elements.take(amount(count)?).cloned(), meter),
        None => gathered_list(v.to_vector(meter)?.elements().take(amount(count)?).cloned(), meter),
    }),
    binary("cons", |first, rest, meter| Ok(Value::List(to_list(rest, meter)?.cons(first.clone())))),
    Builtin { name: "get", body: Body::Lookup { pair: get, find } },
    Builtin { name: "nth", body: Body::Lookup { pair: nth, find: find_nth } },
    binary("contains?", contains),
    unary("keys", |v, meter| column(v, 0, meter)),
    unary("vals", |v, meter| column(v, 1, meter)),
    unary("peek", |v, meter| match v {
        Value::Vector(vector) => {
            Ok(vector.get(vector.len().wrapping_sub(1)).cloned().unwrap_or_default())
        }
        Value::List(_) | Value::Nil => first(v, meter),
        _ => Err(v.expected("a list or a vector")),
    }),
    variadic("pop", 1, 1, |arguments, _| pop(mem::take(&mut arguments[0]))),
    variadic("conj", 0, ANY, |arguments, meter| match arguments {
        [] => Ok(Value::Vector(Vector::default())),
        [target, values @ ..] => conj(mem::take(target), values.iter_mut().map(mem::take), meter),
    }),
    variadic("into", 2, 2, |arguments, meter| {
        let values = arguments[1].to_vector(meter)?;
        conj(mem::take(&mut arguments[0]), values.elements().cloned(), meter)
    }),
    variadic("assoc", 3, ANY, assoc),
    variadic("dissoc", 1, ANY, |arguments, meter| match mem::take(&mut arguments[0]) {
        Value::Map(map) => remove(map, &arguments[1..], meter).map(Value::Map),
        other => nil_or_expected(&other, "a map"),
    }),
    variadic("disj", 1, ANY, |arguments, meter| match mem::take(&mut arguments[0]) {
        Value::Set(set) => remove(set, &arguments[1..], meter).map(Value::Set),
        other => nil_or_expected(&other, "a set"),
    }),
    variadic("concat", 0, ANY, |collections, meter| {
        let mut cells = Cells::default();
        for collection in collections {
            cells.append(collection.to_vector(meter)?.elements().cloned(), meter)?;
        }
        Ok(list(cells))
    }),
    unary("reverse", |v, meter| {
        let mut cells = Cells::gather(v.to_vector(meter)?.elements().cloned(), meter)?;
        cells.reverse();
        Ok(list(cells))
    }),
    variadic("subvec", 2, 3, subvec),
    variadic("range", 1, 3, range),
    binary("repeat", |count, v, meter| gathered_list((0..amount(count)?).map(|_| v.copy()), meter)),
    binary("internal/look-up-all", look_up_all),
    binary("internal/sort", sort),
    binary("internal/group", group),
];

/// Calls a keyword, a map, a set or a vector as a function.
pub(crate) fn call_collection(
    callee: &Value,
    arguments: &[Value],
    meter: &mut Meter,
) -> Result<Value> {
    match (callee, arguments) {
        (Value::Keyword(_), [collection]) => get(collection, callee, meter),
        (Value::Map(_) | Value::Set(_), [key]) => get(callee, key, meter),
        (Value::Vector(_), [index]) => nth(callee, index, meter),
        (Value::Keyword(_), [collection, default]) => {
            Ok(find(collection, callee, meter)?.unwrap_or(default.clone()))
        }
        (Value::Map(_) | Value::Set(_), [key, default]) => {
            Ok(find(callee, key, meter)?.unwrap_or(default.clone()))
        }
        (Value::Keyword(_) | Value::Map(_) | Value::Set(_) | Value::Vector(_), _) => {
            Err(wrong_count(callee, arguments.len()))
        }
        _ => Err(callee.expected("a function")),
    }
}

#[inline]
pub(crate) fn get(collection: &Value, key: &Value, meter: &mut Meter) -> Result<Value> {
    find(collection, key, meter).map(Option::unwrap_or_default)
}

pub(crate) fn contains(collection: &Value, key: &Value, meter: &mut Meter) -> Result<Value> {
    match collection {
        Value::Nil | Value::Map(_) | Value::Set(_) | Value::Vector(_) | Value::String(_) => {
            Ok(find(collection, key, meter)?.is_some().into())
        }
        _ => Err(collection.expected("a map, a set or a vector")),
    }
}

/// Returns the element at an index, or `nil` after the end.
pub(crate) fn element(sequence: &Value, index: &Value, meter: &mut Meter) -> Result<Value> {
    find_nth(sequence, index, meter).map(Option::unwrap_or_default)
}

pub(crate) fn seq(collection: &Value, meter: &mut Meter) -> Result<Value> {
    to_list(collection, meter).map(nil_if_empty)
}

pub(crate) fn nthrest(collection: &Value, count: &Value, meter: &mut Meter) -> Result<Value> {
    let (list, count) = (to_list(collection, meter)?, amount(count)?);
    meter.charge(count.min(list.len()))?;
    Ok(Value::List(list.skip(count)))
}

pub(crate) fn nthnext(collection: &Value, count: &Value, meter: &mut Meter) -> Result<Value> {
    seq(&nthrest(collection, count, meter)?, meter)
}

pub(crate) fn nil_if_empty(list: List) -> Value {
    if list.is_empty() { Value::Nil } else { Value::List(list) }
}

/// Returns the map that a map pattern destructures. A list holds the arguments after `&`: keys and values, or one map.
pub(crate) fn keyword_arguments(value: &Value, meter: &mut Meter) -> Result<Value> {
    match value {
        Value::List(list) if list.len() == 1 => first(value, meter),
        Value::List(list) => hash_map(Cells::gather(list.elements().cloned(), meter)?, meter),
        _ => Ok(value.clone()),
    }
}

pub(super) fn list(cells: Cells) -> Value {
    Value::List(Vector::from(cells).into())
}

fn gathered_list(values: impl Iterator<Item = Value>, meter: &mut Meter) -> Result<Value> {
    Ok(Value::List(Vector::gather(values, meter)?.into()))
}

fn hash_map(cells: Cells, meter: &mut Meter) -> Result<Value> {
    match cells.last() {
        Some(key) if cells.len() % 2 == 1 => Err(error!(Argument, "the key {key} has no value")),
        _ => Map::from_cells(cells, meter).map(Value::Map),
    }
}

fn to_list(collection: &Value, meter: &mut Meter) -> Result<List> {
    match collection {
        Value::Nil => Ok(List::default()),
        Value::List(list) => Ok(list.clone()),
        _ => collection.to_vector(meter).map(List::from),
    }
}

#[inline]
pub(crate) fn count(collection: &Value) -> Result<usize> {
    match collection {
        Value::Nil => Ok(0),
        Value::String(text) => Ok(text.char_count()),
        Value::List(list) => Ok(list.len()),
        Value::Vector(vector) => Ok(vector.len()),
        Value::Map(map) | Value::Set(map) => Ok(map.len()),
        _ => Err(collection.expected("a collection")),
    }
}

fn first(collection: &Value, meter: &mut Meter) -> Result<Value> {
    let first = match collection {
        Value::Map(map) => {
            map.entries().next().map(|(key, value)| Value::vector([key.clone(), value.clone()]))
        }
        Value::Set(set) => set.flatten().next().cloned(),
        _ => find_nth(collection, &Value::Int(0), meter)?,
    };
    Ok(first.unwrap_or_default())
}

#[inline]
fn find(collection: &Value, key: &Value, meter: &mut Meter) -> Result<Option<Value>> {
    match (collection, key) {
        (Value::Map(map), _) => Ok(map.get(key, meter)?.map(Value::copy)),
        (Value::Set(set), _) => Ok(set.get(key, meter)?.map(|_| key.clone())),
        (Value::Vector(_) | Value::String(_), Value::Int(_) | Value::Rational(_))
            if key.as_int().is_ok() =>
        {
            find_nth(collection, key, meter)
        }
        _ => Ok(None),
    }
}

pub(crate) fn nth(sequence: &Value, index: &Value, meter: &mut Meter) -> Result<Value> {
    match find_nth(sequence, index, meter)? {
        None if !matches!(sequence, Value::Nil) => Err(out_of_range(index, sequence)),
        found => Ok(found.unwrap_or_default()),
    }
}

fn find_nth(sequence: &Value, index: &Value, meter: &mut Meter) -> Result<Option<Value>> {
    let index = position(index)?;
    match sequence {
        Value::Nil => Ok(None),
        Value::Vector(vector) => Ok(vector.get(index).cloned()),
        Value::List(list) if let Some(vector) = list.as_vector() => Ok(vector.get(index).cloned()),
        Value::List(list) => {
            meter.charge(index.min(list.len()))?;
            Ok(list.elements().nth(index).cloned())
        }
        Value::String(text) => {
            Ok(text.offset(index, meter)?.and_then(|at| text[at..].chars().next()).map(Value::from))
        }
        _ => Err(sequence.expected("a list, a vector or a string")),
    }
}

/// Returns the keys or the values of a map.
fn column(map: &Value, offset: usize, meter: &mut Meter) -> Result<Value> {
    let Value::Map(map) = map else { return nil_or_expected(map, "a map") };
    let cells = Cells::gather(map.flatten().skip(offset).step_by(2).cloned(), meter)?;
    Ok(nil_if_empty(Vector::from(cells).into()))
}

fn pop(collection: Value) -> Result<Value> {
    match collection {
        Value::Vector(mut vector) if !vector.is_empty() => {
            vector.pop();
            Ok(Value::Vector(vector))
        }
        Value::List(list) if !list.is_empty() => Ok(Value::List(list.skip(1))),
        _ => nil_or_expected(&collection, "a list or a vector that is not empty"),
    }
}

fn conj(
    mut target: Value,
    values: impl Iterator<Item = Value>,
    meter: &mut Meter,
) -> Result<Value> {
    for value in values {
        meter.charge(1)?;
        match (&mut target, value) {
            (Value::Vector(vector), value) => vector.push(value),
            (Value::List(list), value) => *list = mem::take(list).cons(value),
            (Value::Nil, value) => target = Value::List(List::default().cons(value)),
            (Value::Set(set), value) => set.insert(value, Value::Nil, meter)?,
            (Value::Map(_), Value::Nil) => {}
            (Value::Map(map), Value::Map(other)) => {
                meter.charge(other.len())?;
                other
                    .entries()
                    .try_for_each(|(key, value)| map.insert(key.clone(), value.clone(), meter))?;
            }
            (Value::Map(map), Value::Vector(ref entry))
                if let (Some(key), Some(value), 2) = (entry.get(0), entry.get(1), entry.len()) =>
            {
                map.insert(key.clone(), value.clone(), meter)?;
            }
            (Value::Map(_), value) => return Err(value.expected("a map or [key value]")),
            _ => return Err(target.expected("a collection")),
        }
    }
    Ok(target)
}

fn assoc(arguments: &mut [Value], meter: &mut Meter) -> Result<Value> {
    let mut target = match mem::take(&mut arguments[0]) {
        Value::Nil => Value::Map(Map::default()),
        target => target,
    };
    let (pairs, []) = arguments[1..].as_chunks_mut() else {
        return Err(error!(Argument, "assoc needs a value for each key"));
    };
    for [key, value] in pairs {
        meter.charge(1)?;
        match &mut target {
            Value::Map(map) => map.insert(mem::take(key), mem::take(value), meter)?,
            Value::Vector(vector) => match position(key)?.cmp(&vector.len()) {
                Ordering::Less => vector.set(position(key)?, mem::take(value)),
                Ordering::Equal => vector.push(mem::take(value)),
                Ordering::Greater => return Err(out_of_range(key, &target)),
            },
            _ => return Err(target.expected("a map or a vector")),
        }
    }
    Ok(target)
}

fn remove(mut map: Map, keys: &[Value], meter: &mut Meter) -> Result<Map> {
    meter.charge(keys.len())?;
    keys.iter().try_for_each(|key| map.remove(key, meter)).map(|()| map)
}

fn subvec(arguments: &mut [Value], meter: &mut Meter) -> Result<Value> {
    let Value::Vector(vector) = &arguments[0] else {
        return Err(arguments[0].expected("a vector"));
    };
    let range = super::bounds(&arguments[1..], vector.len())?;
    let elements = range.filter_map(|index| vector.get(index).cloned());
    Vector::gather(elements, meter).map(Value::Vector)
}

fn range(arguments: &mut [Value], meter: &mut Meter) -> Result<Value> {
    let (mut next, end, step) = match &*arguments {
        [start, end, step] => (start.clone(), end, step),
        [start, end] => (start.clone(), end, &Value::Int(1)),
        _ => (Value::Int(0), &arguments[0], &Value::Int(1)),
    };
    if let (&Value::Int(start), &Value::Int(end), Value::Int(1)) = (&next, end, step) {
        return gathered_list((start..end).map(Value::Int), meter);
    }
    let direction = number::compare(&Value::Int(0), step, meter)?.filter(|it| it.is_ne());
    let direction =
        direction.ok_or_else(|| error!(Argument, "a range with the step {step} has no end"))?;
    let mut cells = Cells::default();
    while number::compare(&next, end, meter)? == Some(direction) {
        meter.charge(1)?;
        let following = ADD.apply(&next, step, meter)?;
        cells.push(mem::replace(&mut next, following));
    }
    Ok(list(cells))
}

/// Implements `mapv` for a keyword or a collection as the function.
fn look_up_all(callee: &Value, arguments: &Value, meter: &mut Meter) -> Result<Value> {
    let mut results = Cells::default();
    for argument in arguments.to_vector(meter)?.elements() {
        meter.charge(1)?;
        results.push(match (callee, argument) {
            (Value::Keyword(_), Value::Map(map)) => {
                map.get(callee, meter)?.map_or(Value::Nil, Value::copy)
            }
            _ => call_collection(callee, std::slice::from_ref(argument), meter)?,
        });
    }
    Ok(Value::Vector(results.into()))
}

/// Sorts values by their keys, and keeps the order of equal keys.
///
/// This is a merge sort of our own, because the sort of the standard library cannot be stopped by a comparison that fails.
fn sort(keys: &Value, values: &Value, meter: &mut Meter) -> Result<Value> {
    let (keys, values) = (keys.to_vector(meter)?, values.to_vector(meter)?);
    meter.reserve(2 * keys.len() * size_of::<(&Value, &Value)>())?;
    let mut runs: Vec<_> = keys.elements().zip(values.elements()).collect();
    let (mut merged, mut width) = (Vec::with_capacity(runs.len()), 1);
    while width < runs.len() {
        for pair in runs.chunks(2 * width) {
            let (mut left, mut right) = pair.split_at(width.min(pair.len()));
            while let (Some(a), Some(b)) = (left.first(), right.first()) {
                meter.charge(1)?;
                let lower = if compare(a.0, b.0, meter)?.is_le() { &mut left } else { &mut right };
                merged.extend(lower.split_off_first().copied());
            }
            merged.extend(left.iter().chain(right));
        }
        mem::swap(&mut runs, &mut merged);
        merged.clear();
        width *= 2;
    }
    gathered_list(runs.into_iter().map(|(_, value)| value.clone()), meter)
}

/// Returns a map from each key to a vector of the values at the positions of that key.
fn group(keys: &Value, values: &Value, meter: &mut Meter) -> Result<Value> {
    let (keys, values) = (keys.to_vector(meter)?, values.to_vector(meter)?);
    let (mut positions, mut groups) = (Map::default(), Vec::new());
    for (key, value) in keys.elements().zip(values.elements()) {
        meter.charge(1)?;
        let known = positions.get(key, meter)?.map_or(Ok(groups.len()), position)?;
        if known == groups.len() {
            positions.insert(key.clone(), known.into(), meter)?;
            groups.push((key, Vector::default()));
        }
        groups[known].1.push(value.copy());
    }
    let entries = groups.into_iter().flat_map(|(key, group)| [key.clone(), Value::Vector(group)]);
    hash_map(Cells::gather(entries, meter)?, meter)
}

fn nil_or_expected(value: &Value, what: &str) -> Result<Value> {
    if matches!(value, Value::Nil) { Ok(Value::Nil) } else { Err(value.expected(what)) }
}

#[cold]
fn out_of_range(index: &Value, collection: &Value) -> Error {
    error!(Argument, "the index {index} is out of range for {collection}")
}
