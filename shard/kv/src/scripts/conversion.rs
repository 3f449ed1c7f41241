//! Converts replies to Lua values, and the result of a script to a reply.

use mlua::{Lua, Table, Value};
use pyralog_wire::resp::{integer, read_line};

use super::budget::ScriptBudget;
use crate::arguments::truncate_to_integer;
use crate::commands::CommandResult;
use crate::reply::ReplyWriter;

/// Removes the first reply from `bytes`, which a command has written, and converts it.
pub(super) fn to_lua(lua: &Lua, bytes: &mut &[u8]) -> mlua::Result<Value> {
    let Some((kind, line)) = read_line(bytes) else { return Ok(Value::Boolean(false)) };
    let text = |text: &[u8]| lua.create_string(text).map(Value::String);
    let tagged = |tag: &str, value: Value| lua.create_table_from([(tag, value)]).map(Value::Table);
    match (kind, integer(line).and_then(|len| usize::try_from(len).ok())) {
        (b'+', _) => tagged("ok", text(line)?),
        (b'-', _) => tagged("err", text(line)?),
        (b':', _) => Ok(Value::Integer(integer(line).unwrap_or(0))),
        (b'_', _) => Ok(Value::Nil),
        (b',', _) => {
            let number = String::from_utf8_lossy(line).parse().unwrap_or(f64::NAN);
            tagged("double", Value::Number(number))
        }
        (b'$', Some(len)) => text(bytes.split_off(..len + 2).map_or(&[], |it| &it[..len])),
        (b'*' | b'%' | b'~', Some(len)) => {
            let table = lua.create_table()?;
            for index in 1..=len {
                let item = to_lua(lua, bytes)?;
                match kind {
                    b'*' => table.raw_set(index, item)?,
                    b'%' => table.raw_set(item, to_lua(lua, bytes)?)?,
                    _ => table.raw_set(item, true)?,
                }
            }
            match kind {
                b'*' => Ok(Value::Table(table)),
                b'%' => tagged("map", Value::Table(table)),
                _ => tagged("set", Value::Table(table)),
            }
        }
        _ => Ok(Value::Boolean(false)),
    }
}

/// The writer for the result of a script.
pub(super) struct ScriptResult<'r> {
    pub(super) out: &'r mut ReplyWriter,
    pub(super) budget: &'r ScriptBudget,
    /// Whether the script has called `redis.setresp(3)`.
    pub(super) is_resp3: bool,
}

impl ScriptResult<'_> {
    pub(super) fn write(&mut self, value: &Value, depth: usize) -> CommandResult {
        let out = &mut *self.out;
        match value {
            _ if out.is_too_long() => {}
            Value::Boolean(it) if self.is_resp3 && out.is_resp3 => {
                out.line(b'#', if *it { "t" } else { "f" });
            }
            Value::Boolean(it) if self.is_resp3 || *it => out.integer(*it),
            Value::Integer(number) => out.integer(*number),
            Value::Number(number) => out.integer(truncate_to_integer(*number)),
            Value::String(text) => out.bulk(text.as_bytes()),
            Value::Table(_) if depth == 0 => out.error("ERR reached lua stack limit"),
            Value::Table(table) => {
                // A table that contains itself twice expands to more nodes than the size limit stops in time.
                self.budget.check()?;
                return self.write_table(table, depth - 1);
            }
            _ => out.null(),
        }
        Ok(())
    }

    fn write_table(&mut self, table: &Table, depth: usize) -> CommandResult {
        let out = &mut *self.out;
        for tag in ["err", "ok", "double", "big_number", "map", "set"] {
            match (tag, table.raw_get(tag)?) {
                ("err", Value::String(text)) => out.error(&text.to_string_lossy()),
                ("ok", Value::String(text)) => out.status(&text.to_string_lossy()),
                ("double", Value::Number(number)) => out.double(number),
                ("double", Value::Integer(number)) => out.double_text(&number.to_string()),
                ("big_number", Value::String(text)) if out.is_resp3 => {
                    out.line(b'(', &text.to_string_lossy());
                }
                ("big_number", Value::String(text)) => out.bulk(text.as_bytes()),
                ("map" | "set", Value::Table(inner)) => {
                    let pairs: Vec<(Value, Value)> = inner.pairs().collect::<Result<_, _>>()?;
                    if tag == "map" {
                        out.map(pairs.len());
                    } else {
                        out.set(pairs.len());
                    }
                    let parts = pairs
                        .iter()
                        .flat_map(|(key, it)| [Some(key), (tag == "map").then_some(it)]);
                    return parts.flatten().try_for_each(|part| self.write(part, depth));
                }
                _ => continue,
            }
            return Ok(());
        }
        let len = (1..=out.bytes_max())
            .take_while(|at| table.raw_get::<Value>(*at).is_ok_and(|it| !it.is_nil()))
            .count();
        out.list(len);
        (1..=len).try_for_each(|at| self.write(&table.raw_get(at)?, depth))
    }
}
