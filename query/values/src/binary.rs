//! The binary forms of values in the protocol of `PostgreSQL`, and that of vectors in pgvector.

use std::fmt::Write as _;

use arrow_buffer::IntervalMonthDayNano;
use pyralog_tensor::{Element, Tensor, vector};

use crate::limits::ARRAY_ELEMENTS_MAX;
use crate::{Datum, Environment, Error, Numeric, Result, Type, cast, column, text, time};

/// The OID of `vector` in our catalog. That of its array is the next.
pub const VECTOR_OID: u32 = 16_100;

/// The OID of `halfvec`, like [`VECTOR_OID`].
pub const HALFVEC_OID: u32 = 16_102;

/// The days from 1970 to 2000, from which the protocol counts.
const EPOCH_DAYS: i64 = 10_957;

/// The OID of `text`, as which a type without an OID is sent.
const TEXT_OID: u32 = 25;

/// The signs of a `numeric` that is not finite.
const SPECIAL_SIGNS: [(u16, &str); 3] =
    [(0xc000, "NaN"), (0xd000, "Infinity"), (0xf000, "-Infinity")];
const NEGATIVE: u16 = 0x4000;

/// The bytes that have not been read yet.
struct Input<'a>(&'a [u8]);

/// Reads a value. An integer or a float may have the width of another such type.
///
/// # Errors
/// Fails if the bytes are not a value of the type.
pub fn parse(sql_type: &Type, bytes: &[u8], env: &Environment) -> Result<Datum<'static>> {
    let mut input = Input(bytes);
    let convert = |value, from: &Type| {
        cast::datum(value, from, &sql_type.clone().into(), cast::Context::Assignment, env)
    };
    let value = match (sql_type, bytes.len()) {
        (Type::Boolean, _) => (input.take::<1>()? != [0]).into(),
        (Type::Oid(_), _) => u32::from_be_bytes(input.take()?).into(),
        (_, 2) if sql_type.is_integer() => i64::from(i16::from_be_bytes(input.take()?)).into(),
        (_, 4) if sql_type.is_integer() => convert(input.int()?.into(), &Type::Integer)?,
        _ if sql_type.is_integer() => convert(input.long()?.into(), &Type::BigInt)?,
        (Type::Real | Type::Double, 4) => {
            column::canonical(f32::from_be_bytes(input.take()?).into()).into()
        }
        (Type::Real | Type::Double, _) => {
            convert(column::canonical(f64::from_be_bytes(input.take()?)).into(), &Type::Double)?
        }
        (Type::Decimal(..) | Type::Numeric, _) => convert(input.numeric()?.into(), &Type::Numeric)?,
        (Type::Date, _) => shift(input.int()?.into(), sql_type, 1)?.into(),
        (Type::Timestamp | Type::TimestampTz, _) => shift(input.long()?, sql_type, 1)?.into(),
        (Type::Nanoseconds { has_zone }, _) => {
            let own = if *has_zone { Type::TimestampTz } else { Type::Timestamp };
            return convert(parse(&own, bytes, env)?, &own);
        }
        (Type::Time, _) => Some(input.long()?)
            .filter(|it| (0..=time::DAY_US).contains(it))
            .ok_or_else(|| overflow(sql_type))?
            .into(),
        (Type::Interval, _) => {
            let nanoseconds = input.long()?.checked_mul(1000).ok_or_else(|| overflow(sql_type))?;
            let days = input.int()?;
            IntervalMonthDayNano::new(input.int()?, days, nanoseconds).into()
        }
        (Type::Uuid, _) => text::uuid(u128::from_be_bytes(input.take()?)).into(),
        (Type::Letter, _) => text::letter(input.take::<1>()?[0]),
        (Type::Bytea, _) => return Ok(bytes.to_vec().into()),
        (Type::Tensor(it), _) if it.is_vector() => {
            return Ok(cast::encode(
                &vector::from_binary(bytes, it.element().unwrap_or(Element::F32))?.cast(*it)?,
            ));
        }
        (Type::Array(element) | Type::CatalogVector(element), _) => input.array(element, env)?,
        (Type::Record(fields), _) => {
            if usize::try_from(input.int()?) != Ok(fields.len()) {
                return Err(malformed());
            }
            fields
                .iter()
                .map(|field| input.int().and_then(|_| input.item(&field.1, env)))
                .collect::<Result<_>>()?
        }
        _ => {
            let bytes = if *sql_type == Type::Jsonb {
                bytes.strip_prefix(&[1]).ok_or_else(malformed)?
            } else {
                bytes
            };
            let text = str::from_utf8(bytes)
                .map_err(|_| Error::new("22021", "invalid byte sequence for encoding \"UTF8\""))?;
            return text::parse(sql_type, text, env).map(Datum::into_owned);
        }
    };
    if input.0.is_empty() { Ok(value) } else { Err(malformed()) }
}

/// Appends a value that is not null, without its length.
///
/// # Errors
/// Fails if the format cannot hold the value, such as a jagged array.
#[expect(clippy::cast_possible_truncation, reason = "each value is in the range of its type")]
pub fn write(
    sql_type: &Type,
    datum: &Datum<'_>,
    env: &Environment,
    out: &mut Vec<u8>,
) -> Result<()> {
    match sql_type {
        Type::Boolean => out.push(datum.bool().into()),
        Type::SmallInt => out.extend((datum.int() as i16).to_be_bytes()),
        Type::Integer | Type::Oid(_) => out.extend((datum.int() as i32).to_be_bytes()),
        Type::BigInt | Type::Time => out.extend(datum.int().to_be_bytes()),
        Type::Real => out.extend((datum.float() as f32).to_be_bytes()),
        Type::Double => out.extend(datum.float().to_be_bytes()),
        Type::Decimal(..) | Type::Numeric => write_numeric(datum.numeric(), out),
        Type::Date => out.extend((shift(datum.int(), sql_type, -1)? as i32).to_be_bytes()),
        Type::Timestamp | Type::TimestampTz => {
            out.extend(shift(datum.int(), sql_type, -1)?.to_be_bytes());
        }
        Type::Nanoseconds { .. } => write(
            &Type::Timestamp,
            &datum.int().saturating_add(500).div_euclid(1000).into(),
            env,
            out,
        )?,
        Type::Interval => {
            let interval = datum.interval();
            out.extend((interval.nanoseconds / 1000).to_be_bytes());
            out.extend([interval.days, interval.months].into_iter().flat_map(i32::to_be_bytes));
        }
        Type::Uuid => out.extend(
            text::parse_uuid(datum.text())
                .ok_or_else(|| text::invalid(sql_type, datum.text()))?
                .to_be_bytes(),
        ),
        Type::Letter => out.push(
            text::unescape(datum.text()).map_or(b'\\', |it| it.first().copied().unwrap_or(0)),
        ),
        Type::Bytea => out.extend_from_slice(datum.bytes()),
        Type::Tensor(it) if it.is_vector() => {
            vector::push_binary(&Tensor::decode(datum.bytes())?, out);
        }
        Type::Array(_) | Type::CatalogVector(_) => write_array(sql_type, datum, env, out)?,
        Type::Record(fields) => {
            out.extend(length(fields.len())?);
            for ((_, own), value) in fields.iter().zip(datum.list()) {
                out.extend(oid(own).unwrap_or(TEXT_OID).to_be_bytes());
                write_item(own, value, env, out)?;
            }
        }
        _ => {
            out.extend((*sql_type == Type::Jsonb).then_some(1));
            match datum {
                Datum::Text(it) if !matches!(sql_type, Type::Mixed | Type::Char(_)) => {
                    out.extend_from_slice(it.as_bytes());
                }
                _ => out.extend_from_slice(text::to_string(sql_type, datum, env).as_bytes()),
            }
        }
    }
    Ok(())
}

impl Input<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or_else(malformed)?;
        self.0 = rest;
        Ok(*bytes)
    }

    fn short(&mut self) -> Result<u16> {
        self.take().map(u16::from_be_bytes)
    }

    fn int(&mut self) -> Result<i32> {
        self.take().map(i32::from_be_bytes)
    }

    fn long(&mut self) -> Result<i64> {
        self.take().map(i64::from_be_bytes)
    }

    /// Reads the number of groups of four digits, the power of the first group, the sign, the scale and the groups.
    fn numeric(&mut self) -> Result<Numeric> {
        let [count, weight, sign, scale] =
            [self.short()?, self.short()?, self.short()?, self.short()?];
        let mut text = String::from(match sign {
            0 => "0",
            NEGATIVE => "-0",
            _ => {
                return SPECIAL_SIGNS
                    .iter()
                    .find(|it| it.0 == sign)
                    .ok_or_else(malformed)?
                    .1
                    .parse();
            }
        });
        for _ in 0..count {
            _ = write!(
                text,
                "{:04}",
                Some(self.short()?).filter(|it| *it < 10_000).ok_or_else(malformed)?
            );
        }
        // The last group can have zeros beyond the largest scale.
        let digits = if text.ends_with("0000") { &text } else { text.trim_end_matches('0') };
        let zeros = i64::try_from(text.len() - digits.len()).unwrap_or(0);
        let exponent = 4 * (i64::from(weight.cast_signed()) + 1 - i64::from(count)) + zeros;
        let number: Numeric =
            if count == 0 { 0.into() } else { format!("{digits}e{exponent}").parse()? };
        Ok(number.round_with(scale.into(), crate::Rounding::Truncate))
    }

    fn array(&mut self, element: &Type, env: &Environment) -> Result<Datum<'static>> {
        let [dimensions, _has_nulls, _oid] = [self.int()?, self.int()?, self.int()?];
        let mut lengths = Vec::new();
        for _ in 0..dimensions {
            lengths.push(usize::try_from(self.int()?).map_err(|_| malformed())?);
            // Some drivers send 0 as the lower bound.
            self.int()?;
        }
        if lengths.is_empty() || lengths.contains(&0) {
            return Ok(Datum::List(Vec::new()));
        } else if lengths.iter().fold(1, |all: usize, it| all.saturating_mul(*it))
            > ARRAY_ELEMENTS_MAX
        {
            return Err(Error::new(
                "54000",
                format!("an array can have {ARRAY_ELEMENTS_MAX} elements"),
            ));
        }
        self.elements(element, &lengths, env)
    }

    fn elements(
        &mut self,
        element: &Type,
        lengths: &[usize],
        env: &Environment,
    ) -> Result<Datum<'static>> {
        match (lengths, element) {
            ([length, inner @ ..], Type::Array(element)) if !inner.is_empty() => {
                (0..*length).map(|_| self.elements(element, inner, env)).collect()
            }
            ([length], _) if !matches!(element, Type::Array(_)) => {
                (0..*length).map(|_| self.item(element, env)).collect()
            }
            _ => Err(Error::new(
                "22P03",
                "the dimensions of the array differ from those of its type",
            )),
        }
    }

    fn item(&mut self, sql_type: &Type, env: &Environment) -> Result<Datum<'static>> {
        let length = match self.int()? {
            -1 => return Ok(Datum::Null),
            other => usize::try_from(other).map_err(|_| malformed())?,
        };
        parse(sql_type, self.0.split_off(..length).ok_or_else(malformed)?, env)
    }
}

fn write_numeric(number: &Numeric, out: &mut Vec<u8>) {
    let text = number.to_string();
    if let Some((sign, _)) = SPECIAL_SIGNS.iter().find(|it| it.1 == text) {
        return out.extend([0, 0, *sign, 0].into_iter().flat_map(u16::to_be_bytes));
    }
    let unsigned = text.trim_start_matches('-');
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let padding = |digits: &str| &"000"[..digits.len().next_multiple_of(4) - digits.len()];
    let digits = [padding(whole), whole, fraction, padding(fraction)].concat();
    let groups: Vec<u16> = digits
        .as_bytes()
        .chunks(4)
        .map(|it| it.iter().fold(0, |all, it| all * 10 + u16::from(it - b'0')))
        .collect();
    let start = groups.iter().position(|it| *it > 0).unwrap_or(0);
    let end = groups.iter().rposition(|it| *it > 0).map_or(0, |it| it + 1);
    // The limits of a `numeric` are those of these fields.
    let field = |it: usize| u16::try_from(it).unwrap_or(u16::MAX);
    let weight = field(whole.len().div_ceil(4) - 1).wrapping_sub(field(start));
    let header = [
        field(end - start),
        weight,
        if number.is_negative() { NEGATIVE } else { 0 },
        field(fraction.len()),
    ];
    out.extend(header.iter().chain(&groups[start..end]).flat_map(|it| it.to_be_bytes()));
}

fn write_array(
    sql_type: &Type,
    array: &Datum<'_>,
    env: &Environment,
    out: &mut Vec<u8>,
) -> Result<()> {
    let element = cast::leaf(sql_type.element().unwrap_or(sql_type));
    let (mut items, mut lengths, mut level) = (vec![array], Vec::new(), sql_type);
    while level != element
        && let Some(inner) = level.element()
    {
        let count = |it: &&Datum<'_>| it.non_null().map(|it| it.list().len());
        let first = items.first().and_then(count).unwrap_or(0);
        if items.iter().any(|it| count(it) != Some(first)) {
            return Err(Error::new(
                "2202E",
                "the binary format needs arrays whose rows have the same length",
            ));
        }
        lengths.push(first);
        (items, level) = (items.into_iter().flat_map(Datum::list).collect(), inner);
    }
    let lower = i32::from(matches!(sql_type, Type::Array(_)));
    if items.is_empty() && lower == 1 {
        lengths.clear();
    }
    out.extend(length(lengths.len())?);
    out.extend(i32::from(items.iter().any(|it| it.is_null())).to_be_bytes());
    out.extend(oid(element).unwrap_or(TEXT_OID).to_be_bytes());
    for count in lengths {
        out.extend(length(count)?.into_iter().chain(lower.to_be_bytes()));
    }
    items.into_iter().try_for_each(|it| write_item(element, it, env, out))
}

/// Appends an element or a field with its length.
fn write_item(
    sql_type: &Type,
    datum: &Datum<'_>,
    env: &Environment,
    out: &mut Vec<u8>,
) -> Result<()> {
    out.extend((-1_i32).to_be_bytes());
    let start = out.len();
    match oid(sql_type) {
        _ if datum.is_null() => return Ok(()),
        Some(_) => write(sql_type, datum, env, out)?,
        None => out.extend_from_slice(text::to_string(sql_type, datum, env).as_bytes()),
    }
    let length = length(out.len() - start)?;
    out[start - 4..start].copy_from_slice(&length);
    Ok(())
}

fn oid(sql_type: &Type) -> Option<u32> {
    match sql_type {
        Type::Tensor(it) if it.name() == "halfvec" => Some(HALFVEC_OID),
        Type::Tensor(it) if it.is_vector() => Some(VECTOR_OID),
        other => other.oid(),
    }
}

/// Converts a date or a timestamp from the epoch of the protocol, or to it if `direction` is -1. The infinities stay.
fn shift(value: i64, sql_type: &Type, direction: i64) -> Result<i64> {
    let (low, high) = column::range(sql_type).into_inner();
    if value == low || value == high {
        return Ok(value);
    }
    let unit = if *sql_type == Type::Date { 1 } else { time::DAY_US };
    value
        .checked_add(direction * EPOCH_DAYS * unit)
        .filter(|it| low < *it && *it < high)
        .ok_or_else(|| overflow(sql_type))
}

fn length(count: usize) -> Result<[u8; 4]> {
    i32::try_from(count)
        .map(i32::to_be_bytes)
        .map_err(|_| Error::new("54000", "the value is too large"))
}

fn overflow(sql_type: &Type) -> Error {
    Error::new("22008", format!("{sql_type} out of range"))
}

fn malformed() -> Error {
    Error::new("22P03", "incorrect binary data format")
}
