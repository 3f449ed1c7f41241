//! Bitmap commands. A bitmap is a string, and bit 0 is the most significant bit of its first byte.

use std::ops::Range;

use pyralog_wire::resp;

use super::strings::{edit, substring_range};
use super::{Command, CommandResult, FIRST, Keys, grows, reads};
use crate::arguments::{
    Args, CommandError, Options, SYNTAX, exceed, integer, lower, magnitude, refuse,
};
use crate::limits::BITOP_BYTES_MAX;
use crate::owner::CommandContext;
use crate::table::Expiry;

pub(super) const COMMANDS: &[Command] = &[
    reads("getbit", 3, FIRST, get_bit),
    grows("setbit", 4, FIRST, set_bit),
    reads("bitcount", -2, FIRST, count),
    reads("bitpos", -3, FIRST, position),
    grows("bitop", -4, Keys::At(2, -1, 1), combine),
    grows("bitfield", -2, FIRST, |call, words| run_fields(call, words[1], &parse_fields(words)?)),
    reads("bitfield_ro", -2, FIRST, |call, words| {
        let operations = parse_fields(words)?;
        if operations.iter().any(FieldOperation::is_write) {
            return refuse("BITFIELD_RO only supports the GET subcommand");
        }
        run_fields(call, words[1], &operations)
    }),
];

/// One `GET`, `SET` or `INCRBY` of `BITFIELD`.
struct FieldOperation {
    bits: Range<usize>,
    is_signed: bool,
    action: FieldAction,
    overflow: Overflow,
}

#[derive(Clone, Copy)]
enum FieldAction {
    Get,
    Set(i64),
    Increment(i64),
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

/// Parses a bit offset that is given in units of `unit` bits.
fn offset(word: &[u8], unit: usize) -> Result<usize, CommandError> {
    let bit = resp::integer(word).and_then(|it| usize::try_from(it).ok()?.checked_mul(unit));
    bit.filter(|bit| *bit < 1 << 32)
        .ok_or(CommandError::of("ERR bit offset is not an integer or out of range"))
}

fn is_set(text: &[u8], bit: usize) -> bool {
    text.get(bit / 8).is_some_and(|byte| byte & 0x80 >> (bit % 8) > 0)
}

fn write_bit(text: &mut [u8], bit: usize, value: bool) {
    let shift = 7 - bit % 8;
    text[bit / 8] = text[bit / 8] & !(1 << shift) | u8::from(value) << shift;
}

fn get_bit(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let bit = offset(words[2], 1)?;
    call.out.integer(is_set(call.table.text(words[1])?.unwrap_or_default(), bit));
    Ok(())
}

fn set_bit(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let bit = offset(words[2], 1)?;
    let [value @ (b'0' | b'1')] = words[3] else {
        return refuse("bit is not an integer or out of range");
    };
    let (byte, mut was_set) = (bit / 8..bit / 8 + 1, false);
    edit(call, ("setbit", words[1]), byte.end, |text| {
        was_set = is_set(text, bit);
        write_bit(text, bit, *value == b'1');
        Vec::from_iter((was_set != (*value == b'1')).then_some(byte))
    })?;
    call.out.integer(was_set);
    Ok(())
}

/// Parses the optional last argument, `BYTE` or `BIT`. Returns the number of bits per index.
fn index_unit(mut options: Options<'_>) -> Result<usize, CommandError> {
    let unit = if !options.take("byte") && options.take("bit") { 1 } else { 8 };
    options.end().map(|()| unit)
}

/// Splits a range of bits into the bits before its first whole byte, its whole bytes, and the bits after them.
fn split_at_bytes(bits: Range<usize>) -> [Range<usize>; 3] {
    let start = bits.start.next_multiple_of(8).min(bits.end);
    let end = (bits.end / 8 * 8).max(start);
    [bits.start..start, start / 8..end / 8, end..bits.end]
}

fn count(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let mut options = Options(&words[2..]);
    let (first, last) = if options.0.is_empty() {
        (0, -1)
    } else {
        (integer(options.value()?)?, integer(options.value()?)?)
    };
    let unit = index_unit(options)?;
    let text = call.table.text(words[1])?.unwrap_or_default();
    let range = substring_range(first, last, 8 * text.len() / unit);
    let [head, bytes, tail] = split_at_bytes(range.start * unit..range.end * unit);
    let whole: usize = text[bytes].iter().map(|byte| byte.count_ones() as usize).sum();
    call.out.integer(whole + head.chain(tail).filter(|bit| is_set(text, *bit)).count());
    Ok(())
}

fn position(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let wanted = match integer(words[2])? {
        bit @ (0 | 1) => bit == 1,
        _ => return refuse("The bit argument must be 1 or 0."),
    };
    let unit = index_unit(Options(words.get(5..).unwrap_or_default()))?;
    let index = |at: usize| words.get(at).map(|word| integer(word)).transpose();
    let (first, last) = (index(3)?.unwrap_or(0), index(4)?);
    let Some(text) = call.table.text(words[1])? else {
        call.out.integer(-i64::from(wanted));
        return Ok(());
    };
    let len = 8 * text.len() / unit;
    let resolve = |it: i64| if it < 0 { len.saturating_sub(magnitude(it)) } else { magnitude(it) };
    let end = last.map_or(len, |last| len.min(resolve(last) + 1));
    let bits = resolve(first).min(end) * unit..end * unit;
    // Without an end index, the string counts as padded with zeros.
    let padding = (!wanted && last.is_none() && !bits.is_empty()).then_some(bits.end);
    let [head, mut bytes, tail] = split_at_bytes(bits);
    let byte = bytes.find(|at| text[*at] != if wanted { 0 } else { 0xFF });
    let mut candidates = head.chain(byte.map_or(0..0, |at| 8 * at..8 * at + 8)).chain(tail);
    match candidates.find(|bit| is_set(text, *bit) == wanted).or(padding) {
        Some(bit) => call.out.integer(bit),
        None => call.out.integer(-1),
    }
    Ok(())
}

/// Executes `BITOP`. Shorter strings count as padded with zeros.
fn combine(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (operator, target, sources) = (lower(words[1]), words[2], &words[3..]);
    match &*operator {
        b"not" if sources.len() > 1 => {
            return refuse("BITOP NOT must be called with a single source key.");
        }
        b"and" | b"or" | b"xor" | b"not" => {}
        _ => return Err(SYNTAX),
    }
    let (mut len, mut shortest, mut total) = (0, usize::MAX, 0);
    for key in sources {
        let own = call.table.text(key)?.unwrap_or_default().len();
        (len, shortest, total) = (len.max(own), shortest.min(own), total + own);
    }
    if total > BITOP_BYTES_MAX {
        return exceed(format_args!("BITOP reads at most {BITOP_BYTES_MAX} bytes: use fewer keys"));
    }
    let mut result = vec![if matches!(&*operator, b"and" | b"not") { 0xFF } else { 0 }; len];
    if &*operator == b"and" {
        result[shortest..].fill(0);
    }
    for key in sources {
        let pairs = result.iter_mut().zip(call.table.text(key)?.unwrap_or_default());
        match &*operator {
            b"and" => pairs.for_each(|(to, from)| *to &= from),
            b"or" => pairs.for_each(|(to, from)| *to |= from),
            _ => pairs.for_each(|(to, from)| *to ^= from),
        }
    }
    if len == 0 {
        call.delete(target);
    } else {
        call.make_room(len)?;
        call.table.set(target, &result, Expiry::Default);
        call.notify_key_event(b'$', "set", target);
    }
    call.out.integer(len);
    Ok(())
}

fn parse_fields(words: Args<'_>) -> Result<Vec<FieldOperation>, CommandError> {
    let (mut options, mut overflow) = (Options(&words[2..]), Overflow::Wrap);
    let mut operations = Vec::new();
    while let Some(name) = options.name() {
        if &*name == b"overflow" {
            overflow = match &*lower(options.value()?) {
                b"wrap" => Overflow::Wrap,
                b"sat" => Overflow::Saturate,
                b"fail" => Overflow::Fail,
                _ => return refuse("Invalid OVERFLOW type specified"),
            };
            continue;
        }
        let (kind, at) = (lower(options.value()?), options.value()?);
        let action = match &*name {
            b"get" => FieldAction::Get,
            b"set" => FieldAction::Set(integer(options.value()?)?),
            b"incrby" => FieldAction::Increment(integer(options.value()?)?),
            _ => return Err(SYNTAX),
        };
        let (is_signed, width) = match (kind.first(), kind.get(1..).and_then(resp::integer)) {
            (Some(b'i'), Some(width @ 1..=64)) => (true, magnitude(width)),
            (Some(b'u'), Some(width @ 1..=63)) => (false, magnitude(width)),
            _ => return refuse("Invalid bitfield type. Use i1 to i64, or u1 to u63"),
        };
        let start = at.strip_prefix(b"#").map_or_else(|| offset(at, 1), |it| offset(it, width))?;
        operations.push(FieldOperation { bits: start..start + width, is_signed, action, overflow });
    }
    Ok(operations)
}

fn run_fields(
    call: &mut CommandContext<'_>,
    key: &[u8],
    operations: &[FieldOperation],
) -> CommandResult {
    call.out.list(operations.len());
    let Some(end) = operations.iter().filter(|it| it.is_write()).map(|it| it.bits.end).max() else {
        let text = call.table.text(key)?.unwrap_or_default();
        for operation in operations {
            call.out.integer(operation.read(text));
        }
        return Ok(());
    };
    let mut replies = Vec::new();
    edit(call, ("setbit", key), end.div_ceil(8), |text| {
        let mut changed = Vec::new();
        for operation @ FieldOperation { bits, action, .. } in operations {
            let old = operation.read(text);
            let new = operation.new_value(old);
            if let Some(new) = new.filter(|new| *new != old) {
                for (shift, bit) in bits.clone().rev().enumerate() {
                    write_bit(text, bit, new >> shift & 1 == 1);
                }
                changed.push(bits.start / 8..bits.end.div_ceil(8));
            }
            replies.push(if let FieldAction::Set(_) = action { new.and(Some(old)) } else { new });
        }
        changed
    })?;
    for reply in replies {
        call.out.optional_integer(reply);
    }
    Ok(())
}

impl FieldOperation {
    fn is_write(&self) -> bool {
        !matches!(self.action, FieldAction::Get)
    }

    /// Returns the smallest value of the field, and the number of different values.
    fn domain(&self) -> (i128, i128) {
        let count = 1 << self.bits.len();
        (if self.is_signed { -count / 2 } else { 0 }, count)
    }

    fn wrap(&self, value: i128) -> i128 {
        let (least, count) = self.domain();
        (value - least).rem_euclid(count) + least
    }

    fn read(&self, text: &[u8]) -> i128 {
        self.wrap(self.bits.clone().fold(0, |sum, bit| sum << 1 | i128::from(is_set(text, bit))))
    }

    /// Returns the value of the field after the operation, or `None` if it overflows with `OVERFLOW FAIL`.
    fn new_value(&self, old: i128) -> Option<i128> {
        let exact = match self.action {
            FieldAction::Get => old,
            FieldAction::Set(value) if self.is_signed => value.into(),
            // As in Redis, a negative value is too large for an unsigned field, not too small.
            FieldAction::Set(value) => value.cast_unsigned().into(),
            FieldAction::Increment(by) => old + i128::from(by),
        };
        let (least, count) = self.domain();
        match self.overflow {
            Overflow::Wrap => Some(self.wrap(exact)),
            Overflow::Saturate => Some(exact.clamp(least, least + count - 1)),
            Overflow::Fail => (least..least + count).contains(&exact).then_some(exact),
        }
    }
}
