//! The subset of `cjson`, `cmsgpack` and `bit` that scripts use. JSON and `MessagePack` are both converted through the
//! same value tree.

use std::io::Read;
use std::rc::Rc;

use mlua::{Error, Lua, LuaString, Result, Table, Value, Variadic};
use pyralog_wire::resp::DEPTH_MAX;
use rmpv::Value as Tree;
use serde_json::Value as Json;

use super::budget::ScriptBudget;
use crate::arguments::{CommandError, truncate_to_integer};
use crate::limits::{SCRIPT_VALUES_MAX, VALUE_BYTES_MAX};

/// The maximum number of values that one call can return. It is the size of Lua's C stack in Redis.
pub(super) const UNPACKED_MAX: usize = 8000;

type Fold = fn(i32, i32) -> i32;

/// The remaining budget of one conversion. A separate budget is needed because the interpreter's memory limit does not
/// cover the value tree.
struct ConversionBudget<'b> {
    budget: &'b ScriptBudget,
    bytes: usize,
    values: usize,
}

impl<'b> ConversionBudget<'b> {
    fn new(budget: &'b ScriptBudget) -> Self {
        Self { budget, bytes: VALUE_BYTES_MAX, values: SCRIPT_VALUES_MAX }
    }

    fn spend(&mut self, values: usize, bytes: usize) -> Result<()> {
        let left = self.values.checked_sub(values).zip(self.bytes.checked_sub(bytes));
        (self.values, self.bytes) = left.ok_or_else(|| self.exceed())?;
        if self.values.is_multiple_of(1024) { self.budget.check() } else { Ok(()) }
    }

    fn exceed(&self) -> Error {
        self.budget.exceed(CommandError::exceeded(format_args!(
            "cjson and cmsgpack accept at most {VALUE_BYTES_MAX} bytes, {SCRIPT_VALUES_MAX} \
             values and {DEPTH_MAX} levels of nesting"
        )))
    }
}

/// The input of the `MessagePack` decoder. The decoder reads each value's type as a single byte, so each one-byte read
/// is charged to the budget as one value.
struct MessagePackInput<'p, 'b>(&'p [u8], ConversionBudget<'b>);

impl Read for MessagePackInput<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let values = usize::from(buffer.len() == 1);
        self.1.spend(values, 0).or(Err(std::io::ErrorKind::OutOfMemory))?;
        self.0.read(buffer)
    }
}

/// Returns a Lua table that contains `cjson`, `cmsgpack` and `bit`.
pub(super) fn all(lua: &Lua, budget: &Rc<ScriptBudget>) -> Result<Table> {
    let (cjson, cmsgpack, bit) = (lua.create_table()?, lua.create_table()?, lua.create_table()?);
    cjson.set("null", Value::NULL)?;
    let [encoding, decoding, packing, unpacking, limited] = [budget; 5].map(Rc::clone);
    let encode = move |_: &Lua, value: Value| {
        Ok(json(tree(&value, DEPTH_MAX, &mut ConversionBudget::new(&encoding))?)?.to_string())
    };
    cjson.set("encode", lua.create_function(encode)?)?;
    cjson.set("decode", lua.create_function(move |lua, text| decode(lua, &text, &decoding))?)?;
    cmsgpack.set("pack", lua.create_function(move |lua, all| pack(lua, all, &packing))?)?;
    let unpack_all = move |lua: &Lua, text: LuaString| {
        unpack(lua, &mut &text.as_bytes()[..], usize::MAX, &unpacking)
    };
    cmsgpack.set("unpack", lua.create_function(unpack_all)?)?;
    // The first result is the offset of the next value, or -1 at the end.
    let unpack_limit = move |lua: &Lua, (text, most, offset): (LuaString, usize, Option<usize>)| {
        let text = text.as_bytes();
        let rest = text.get(offset.unwrap_or(0)..);
        let mut rest =
            rest.ok_or_else(|| Error::runtime("the offset is greater than the input length"))?;
        let values = unpack(lua, &mut rest, most, &limited)?;
        Ok((if rest.is_empty() { -1 } else { (text.len() - rest.len()).cast_signed() }, values))
    };
    cmsgpack.set("unpack_limit", lua.create_function(unpack_limit)?)?;
    let word = |number: f64| {
        i32::from_le_bytes(
            *truncate_to_integer(number)
                .to_le_bytes()
                .first_chunk()
                .expect("an i64 has eight bytes"),
        )
    };
    let folds: [(&str, Fold); 9] = [
        ("tobit", |a, _| a),
        ("band", |a, b| a & b),
        ("bor", |a, b| a | b),
        ("bxor", |a, b| a ^ b),
        ("lshift", |a, b| a << (b & 31)),
        ("rol", |a, b| a.rotate_left(b.cast_unsigned())),
        ("ror", |a, b| a.rotate_right(b.cast_unsigned())),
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

fn decode(lua: &Lua, text: &LuaString, budget: &ScriptBudget) -> Result<Value> {
    let (text, mut allowance) = (text.as_bytes(), ConversionBudget::new(budget));
    allowance.spend(1, text.len())?;
    // Charge the values to the budget before the parser allocates them.
    let (mut is_quoted, mut is_escaped) = (false, false);
    for byte in &text {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_quoted = !is_quoted,
            b',' | b':' | b'[' | b'{' if !is_quoted => allowance.spend(1, 0)?,
            _ => {}
        }
    }
    let json = serde_json::from_slice(&text).map_err(|error| {
        let is_too_deep = error.to_string().starts_with("recursion limit");
        if is_too_deep { allowance.exceed() } else { Error::runtime(error) }
    })?;
    value(lua, from_json(json), &Value::NULL)
}

fn pack(lua: &Lua, values: Variadic<Value>, budget: &ScriptBudget) -> Result<LuaString> {
    let (mut packed, mut allowance) = (Vec::new(), ConversionBudget::new(budget));
    for value in values {
        rmpv::encode::write_value(&mut packed, &tree(&value, DEPTH_MAX, &mut allowance)?)
            .map_err(Error::runtime)?;
    }
    lua.create_string(packed)
}

/// Removes up to `most` values from `packed`, and returns them.
fn unpack(
    lua: &Lua,
    packed: &mut &[u8],
    most: usize,
    budget: &ScriptBudget,
) -> Result<Variadic<Value>> {
    let mut values = Variadic::new();
    let mut rest = MessagePackInput(packed, ConversionBudget::new(budget));
    rest.1.spend(1, packed.len())?;
    while !rest.0.is_empty() && values.len() < most {
        let tree = match rmpv::decode::read_value_with_max_depth(&mut rest, 2 * DEPTH_MAX) {
            Err(rmpv::decode::Error::DepthLimitExceeded) => return Err(rest.1.exceed()),
            tree => tree.map_err(Error::runtime)?,
        };
        if values.len() == UNPACKED_MAX {
            return Err(Error::runtime("too many return values"));
        }
        values.push(value(lua, tree, &Value::Nil)?);
    }
    *packed = &packed[packed.len() - rest.0.len()..];
    Ok(values)
}

/// Converts a Lua value to a value tree. The depth and size of the conversion are limited, because a table may contain
/// itself, or may contain the same table many times.
fn tree(value: &Value, depth: usize, room: &mut ConversionBudget<'_>) -> Result<Tree> {
    room.spend(1, value.as_string().map_or(1, |text| text.as_bytes().len() + 1))?;
    let depth = depth.checked_sub(1).ok_or_else(|| room.exceed())?;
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
                // An array index does not count as a value of the document.
                let key = match key {
                    Value::Integer(index) => Tree::from(index),
                    key => tree(&key, depth, room)?,
                };
                pairs.push((key, tree(&value, depth, room)?));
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
        // An empty table is encoded as an object, as in Redis.
        Tree::Array(items) if items.is_empty() => Json::Object(serde_json::Map::new()),
        Tree::Array(items) => Json::Array(items.into_iter().map(json).collect::<Result<_>>()?),
        Tree::Map(pairs) => Json::Object(pairs.into_iter().map(pair).collect::<Result<_>>()?),
        _ => return Err(Error::runtime("JSON supports only UTF-8 strings and finite numbers")),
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
