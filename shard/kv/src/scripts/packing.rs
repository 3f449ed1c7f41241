//! The Lua library `struct`, which converts between values and binary strings.
//!
//! | format | meaning |
//! |---|---|
//! | `<`, `>`, `!n` | little-endian (the default), big-endian, align to at most `n` bytes |
//! | `b`, `h`, `l`, `in` | a signed integer of 1, 2, 8 or `n` bytes. The uppercase letters and `T` are unsigned |
//! | `f`, `d`, `x` | a float, a double, a padding byte |
//! | `s`, `cn` | a zero-terminated string, a string of `n` bytes. `c0` unpacks a string whose length is the previous value |

use std::rc::Rc;

use mlua::{Error, Lua, LuaString, Result, Table, Value, Variadic};

use super::budget::{ScriptBudget, out_of_memory};
use super::libraries::UNPACKED_MAX;
use crate::limits::SCRIPT_BYTES_MAX;

const INTEGER_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum ItemKind {
    Signed,
    Unsigned,
    Float,
    Padding,
    Terminated,
    Fixed,
}

/// A format string, with the byte order and alignment that its consumed part has selected.
struct Format<'f> {
    rest: &'f [u8],
    is_big_endian: bool,
    alignment: usize,
    budget: &'f ScriptBudget,
}

impl<'f> Format<'f> {
    fn new(rest: &'f [u8], budget: &'f ScriptBudget) -> Self {
        Self { rest, is_big_endian: false, alignment: 1, budget }
    }

    fn number(&mut self, default: usize) -> Result<usize> {
        let (digits, rest) =
            self.rest.split_at(self.rest.iter().take_while(|it| it.is_ascii_digit()).count());
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let number = str::from_utf8(digits).ok().and_then(|it| it.parse::<u32>().ok());
        number.map(|it| it as usize).ok_or_else(|| Error::runtime("integral size overflow"))
    }

    /// Returns the kind and size of the next item, and its aligned offset given that the previous item ends at `end`.
    fn next_item(&mut self, end: usize) -> Result<Option<(ItemKind, usize, usize)>> {
        while let Some(&letter) = self.rest.split_off_first() {
            if self.rest.len() % 1024 == 1023 {
                self.budget.check()?;
            }
            let integer =
                if letter.is_ascii_lowercase() { ItemKind::Signed } else { ItemKind::Unsigned };
            let (kind, size) = match letter {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.number(4)? {
                    size @ ..=INTEGER_BYTES_MAX => (integer, size),
                    _ => return Err(Error::runtime("an integer has at most 32 bytes")),
                },
                b'f' => (ItemKind::Float, 4),
                b'd' => (ItemKind::Float, 8),
                b'x' => (ItemKind::Padding, 1),
                b's' => (ItemKind::Terminated, 0),
                b'c' => return Ok(Some((ItemKind::Fixed, self.number(1)?, end))),
                _ => {
                    self.apply_control(letter)?;
                    continue;
                }
            };
            let mask = size.clamp(1, self.alignment) - 1;
            return Ok(Some((kind, size, end + ((mask + 1 - (end & mask)) & mask))));
        }
        Ok(None)
    }

    fn apply_control(&mut self, letter: u8) -> Result<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => {
                let alignment = Some(self.number(8)?).filter(|it| it.is_power_of_two());
                self.alignment =
                    alignment.ok_or_else(|| Error::runtime("alignment is not a power of 2"))?;
            }
            _ => {
                return Err(Error::runtime(format!(
                    "invalid format option '{}'",
                    letter.escape_ascii()
                )));
            }
        }
        Ok(())
    }
}

/// Returns the library as a Lua table.
pub(super) fn library(lua: &Lua, budget: &Rc<ScriptBudget>) -> Result<Table> {
    let [packing, unpacking, sizing] = [budget; 3].map(Rc::clone);
    let pack =
        lua.create_function(move |lua, (format, values): (LuaString, Variadic<Value>)| {
            pack(lua, Format::new(&format.as_bytes(), &packing), values)
        })?;
    let unpack = lua.create_function(
        move |lua, (format, data, at): (LuaString, LuaString, Option<usize>)| {
            let start = at
                .unwrap_or(1)
                .checked_sub(1)
                .ok_or_else(|| Error::runtime("offset must be 1 or greater"))?;
            unpack(lua, Format::new(&format.as_bytes(), &unpacking), &data.as_bytes(), start)
        },
    )?;
    let size = lua.create_function(move |_, format: LuaString| {
        size(Format::new(&format.as_bytes(), &sizing))
    })?;
    lua.create_table_from([("pack", pack), ("unpack", unpack), ("size", size)])
}

fn size(mut format: Format<'_>) -> Result<usize> {
    let mut end = 0;
    while let Some((kind, size, start)) = format.next_item(end)? {
        if matches!((kind, size), (ItemKind::Terminated | ItemKind::Fixed, 0)) {
            return Err(Error::runtime("the options 's' and 'c0' have no fixed size"));
        }
        end = start + size;
    }
    Ok(end)
}

fn pack(lua: &Lua, mut format: Format<'_>, values: Variadic<Value>) -> Result<LuaString> {
    let (mut packed, mut values) = (Vec::new(), values.into_iter());
    while let Some((kind, size, start)) = format.next_item(packed.len())? {
        packed.resize(start, 0);
        let mut next = || values.next().unwrap_or(Value::Nil);
        match kind {
            ItemKind::Padding => packed.push(0),
            ItemKind::Terminated | ItemKind::Fixed => {
                let text = lua.unpack::<LuaString>(next())?.as_bytes();
                let part = if size == 0 { Some(&*text) } else { text.get(..size) };
                packed.extend_from_slice(part.ok_or_else(|| Error::runtime("string too short"))?);
                packed.extend((kind == ItemKind::Terminated).then_some(0));
            }
            _ => {
                packed.extend(to_bits(lua.unpack(next())?, kind, size).to_le_bytes());
                packed.resize(start + size, 0);
                if format.is_big_endian {
                    packed[start..].reverse();
                }
            }
        }
        if packed.len() > SCRIPT_BYTES_MAX {
            return Err(format.budget.exceed(out_of_memory()));
        }
    }
    lua.create_string(packed)
}

/// Returns the unpacked values, followed by the position of the first unread byte.
fn unpack(
    lua: &Lua,
    mut format: Format<'_>,
    data: &[u8],
    mut end: usize,
) -> Result<Variadic<Value>> {
    let (mut values, too_short) = (Variadic::new(), || Error::runtime("data string too short"));
    end = end.min(data.len() + 1);
    while let Some((kind, mut size, start)) = format.next_item(end)? {
        let rest = data.get(start..).ok_or_else(too_short)?;
        if kind == ItemKind::Terminated {
            let len = rest.iter().position(|byte| *byte == 0);
            size = len.ok_or_else(|| Error::runtime("unfinished string in data"))?;
        } else if (kind, size) == (ItemKind::Fixed, 0) {
            let previous = values.pop().and_then(|it| lua.unpack(it).ok());
            size = previous.ok_or_else(|| Error::runtime("format 'c0' needs a previous size"))?;
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        end = start + size + usize::from(kind == ItemKind::Terminated);
        match kind {
            ItemKind::Padding => {}
            ItemKind::Terminated | ItemKind::Fixed => {
                values.push(Value::String(lua.create_string(bytes)?));
            }
            _ => {
                let push = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
                let bits = if format.is_big_endian {
                    bytes.iter().fold(0, push)
                } else {
                    bytes.iter().rfold(0, push)
                };
                values.push(Value::Number(from_bits(bits, kind, size)));
            }
        }
        if values.len() >= UNPACKED_MAX {
            return Err(Error::runtime("too many return values"));
        }
    }
    values.push(lua.pack(end + 1)?);
    Ok(values)
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the library converts numbers as C does"
)]
fn to_bits(number: f64, kind: ItemKind, size: usize) -> u64 {
    match (kind, size) {
        (ItemKind::Float, 4) => (number as f32).to_bits().into(),
        (ItemKind::Float, _) => number.to_bits(),
        _ if number < 0.0 => (number as i64).cast_unsigned(),
        _ => number as u64,
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    reason = "the library converts numbers as C does"
)]
fn from_bits(bits: u64, kind: ItemKind, size: usize) -> f64 {
    match (kind, size) {
        (ItemKind::Float, 4) => f32::from_bits(bits as u32).into(),
        (ItemKind::Float, _) => f64::from_bits(bits),
        (ItemKind::Signed, _) => {
            let unused = 64 - 8 * size.clamp(1, 8);
            ((bits << unused).cast_signed() >> unused) as f64
        }
        _ => bits as f64,
    }
}
