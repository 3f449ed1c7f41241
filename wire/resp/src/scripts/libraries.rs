//! `cjson`, `cmsgpack` and `bit`, as far as scripts use them. Both encodings go by way of one tree of values.

use mlua::{Error, Lua, LuaString, Result, Table, Value, Variadic};
use pyralog_wire::resp::DEPTH_MAX;
use rmpv::Value as Tree;
use serde_json::Value as Json;

use crate::limits::VALUE_BYTES_MAX;

type Fold = fn(i32, i32) -> i32;

#[expect(clippy::cast_possible_truncation, reason = "a fraction is cut off, as in Redis")]
pub(super) fn whole(number: f64) -> i64 {
    number as i64
}

/// A table with all of them.
pub(super) fn all(lua: &Lua) -> Result<Table> {
    let (cjson, cmsgpack, bit) = (lua.create_table()?, lua.create_table()?, lua.create_table()?);
    cjson.set("null", Value::NULL)?;
    cjson.set(
        "encode",
        lua.create_function(|_, value: Value| {
            Ok(json(tree(&value, DEPTH_MAX, &mut { VALUE_BYTES_MAX })?)?.to_string())
        })?,
    )?;
    let decode = |lua: &Lua, text: LuaString| {
        let json = serde_json::from_slice(&bounded(&text)?).map_err(Error::runtime)?;
        value(lua, from_json(json), &Value::NULL)
    };
    cjson.set("decode", lua.create_function(decode)?)?;
    cmsgpack.set("pack", lua.create_function(pack)?)?;
    cmsgpack.set("unpack", lua.create_function(|lua, packed| unpack(lua, &packed))?)?;
    let word = |number: f64| {
        i32::from_le_bytes(*whole(number).to_le_bytes().first_chunk().expect("it has eight"))
    };
    let folds: [(&str, Fold); 7] = [
        ("tobit", |a, _| a),
        ("band", |a, b| a & b),
        ("bor", |a, b| a | b),
        ("bxor", |a, b| a ^ b),
        ("lshift", |a, b| a << (b & 31)),
        ("arshift", |a, b| a >> (b & 31)),
        ("rshift", |a, b| (a.cast_unsigned() >> (b & 31)).cast_signed()),
    ];
    for (name, fold) in folds {
        bit.set(
            name,
            lua.create_function(move |_, all: Variadic<f64>| {
                Ok(all.into_iter().map(word).reduce(fold))
            })?,
        )?;
    }
    bit.set("bnot", lua.create_function(move |_, number: f64| Ok(!word(number)))?)?;
    lua.create_table_from([("cjson", cjson), ("cmsgpack", cmsgpack), ("bit", bit)])
}

fn bounded(text: &LuaString) -> Result<Vec<u8>> {
    let bytes = text.as_bytes();
    if bytes.len() > VALUE_BYTES_MAX {
        Err(Error::runtime("the text is longer than a value"))
    } else {
        Ok(bytes.to_vec())
    }
}

fn pack(lua: &Lua, values: Variadic<Value>) -> Result<LuaString> {
    let (mut packed, mut room) = (Vec::new(), VALUE_BYTES_MAX);
    for value in values {
        rmpv::encode::write_value(&mut packed, &tree(&value, DEPTH_MAX, &mut room)?)
            .map_err(Error::runtime)?;
    }
    lua.create_string(packed)
}

fn unpack(lua: &Lua, packed: &LuaString) -> Result<Variadic<Value>> {
    let packed = bounded(packed)?;
    let (mut rest, mut values) = (&packed[..], Variadic::new());
    while !rest.is_empty() && values.len() < 1000 {
        let tree = rmpv::decode::read_value_with_max_depth(&mut rest, 2 * DEPTH_MAX)
            .map_err(Error::runtime)?;
        values.push(value(lua, tree, &Value::Nil)?);
    }
    Ok(values)
}

/// A table may contain itself, or another one many times: `room` is what is left of the size of a value.
fn tree(value: &Value, depth: usize, room: &mut usize) -> Result<Tree> {
    let size = value.as_string().map_or(1, |text| text.as_bytes().len() + 1);
    let (Some(left), Some(depth)) = (room.checked_sub(size), depth.checked_sub(1)) else {
        return Err(Error::runtime("the value is too large or too deep to be encoded"));
    };
    *room = left;
    Ok(match value {
        Value::Boolean(is_so) => Tree::from(*is_so),
        Value::Integer(number) => Tree::from(*number),
        Value::Number(number) => Tree::from(*number),
        Value::String(text) => text
            .to_str()
            .map_or_else(|_| Tree::from(text.as_bytes().to_vec()), |text| Tree::from(&*text)),
        Value::Table(table) => {
            let mut pairs = Vec::new();
            for pair in table.pairs::<Value, Value>() {
                let (key, value) = pair?;
                pairs.push((tree(&key, depth, room)?, tree(&value, depth, room)?));
            }
            let len = pairs.len() as u64;
            if !pairs.iter().all(|(key, _)| key.as_u64().is_some_and(|at| (1..=len).contains(&at)))
            {
                return Ok(Tree::Map(pairs));
            }
            pairs.sort_by_key(|(key, _)| key.as_u64());
            Tree::Array(pairs.into_iter().map(|(_, value)| value).collect())
        }
        _ => Tree::Nil,
    })
}

fn value(lua: &Lua, tree: Tree, null: &Value) -> Result<Value> {
    let pairs = match tree {
        Tree::Boolean(is_so) => return Ok(Value::Boolean(is_so)),
        Tree::String(text) => return lua.create_string(text.as_bytes()).map(Value::String),
        Tree::Binary(bytes) => return lua.create_string(bytes).map(Value::String),
        Tree::Array(items) => (1_u64..).map(Tree::from).zip(items).collect(),
        Tree::Map(pairs) => pairs,
        other => return Ok(other.as_f64().map_or_else(|| null.clone(), Value::Number)),
    };
    let table = lua.create_table()?;
    for (key, item) in pairs {
        table.raw_set(value(lua, key, null)?, value(lua, item, null)?)?;
    }
    Ok(Value::Table(table))
}

fn json(tree: Tree) -> Result<Json> {
    let pair = |(key, value): (Tree, Tree)| {
        Ok((key.as_str().map_or_else(|| key.to_string(), str::to_owned), json(value)?))
    };
    Ok(match tree {
        Tree::Nil => Json::Null,
        Tree::Boolean(is_so) => is_so.into(),
        Tree::Integer(number) => number.as_i64().into(),
        Tree::F64(number) if number.is_finite() => number.into(),
        Tree::String(text) => text.into_str().into(),
        // An empty table is an object, as in Redis.
        Tree::Array(items) if items.is_empty() => Json::Object(serde_json::Map::new()),
        Tree::Array(items) => Json::Array(items.into_iter().map(json).collect::<Result<_>>()?),
        Tree::Map(pairs) => Json::Object(pairs.into_iter().map(pair).collect::<Result<_>>()?),
        _ => return Err(Error::runtime("JSON has only text and finite numbers")),
    })
}

fn from_json(json: Json) -> Tree {
    match json {
        Json::Null => Tree::Nil,
        Json::Bool(is_so) => is_so.into(),
        Json::Number(number) => number.as_f64().map_or(Tree::Nil, Tree::from),
        Json::String(text) => text.into(),
        Json::Array(items) => Tree::Array(items.into_iter().map(from_json).collect()),
        Json::Object(pairs) => Tree::Map(
            pairs.into_iter().map(|(key, value)| (key.into(), from_json(value))).collect(),
        ),
    }
}
