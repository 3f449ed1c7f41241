//! Operators and functions of numbers (section 9.3 of the `PostgreSQL` manual).

mod arithmetic;
mod floats;
mod formats;

use pyralog_values::column::out_of_range;
use pyralog_values::limits::NUMERIC_SCALE_MAX;
use pyralog_values::{Datum, Error, Numeric, Result, Rounding, Type, check_interrupt};

use super::Functions;
use crate::{Binder, Typed};

const INTEGERS: [&str; 3] = ["int2", "int4", "int8"];

/// The operators, with the suffixes of the functions that implement them, as in `int4pl`.
const OPERATOR_NAMES: [(&str, &str); 10] = [
    ("+", "pl"),
    ("-", "mi"),
    ("*", "mul"),
    ("/", "div"),
    ("=", "eq"),
    ("<>", "ne"),
    ("<", "lt"),
    ("<=", "le"),
    (">", "gt"),
    (">=", "ge"),
];

pub(super) fn declare(all: &mut Functions) {
    arithmetic::declare(all);
    floats::declare(all);
    formats::declare(all);
    declare_integers(all);
    declare_numerics(all);
    declare_rounding(all);
    for (alias, name) in
        [("ceiling", "ceil"), ("pow", "power"), ("^", "power"), ("@", "abs"), ("log", "log10")]
    {
        all.alias(alias, name);
    }
    for own in ["bool", "int2", "int4", "int8", "float4", "float8"] {
        let sql_type = Type::named(own).expect("it is built in");
        all.rewrite(&format!("{own}(any) {own}"), move |binder, mut it| {
            binder.cast(it.remove(0), &sql_type)
        });
        for (position, (symbol, suffix)) in
            OPERATOR_NAMES.into_iter().enumerate().skip(if own == "bool" { 4 } else { 0 })
        {
            let result = if position < 4 { own } else { "bool" };
            all.rewrite(&format!("{own}{suffix}({own}, {own}) {result}"), move |binder, it| {
                binder.call(symbol, it)
            });
        }
    }
}

fn declare_integers(all: &mut Functions) {
    for (own, bits) in INTEGERS.into_iter().zip([16, 32, 64]) {
        let fit = |value: Option<i64>, result: &Type| {
            value.map(Datum::Int).ok_or_else(|| out_of_range(result))
        };
        all.row(&format!("-({own}) {own}"), move |it| {
            fit(it[0].int().checked_neg(), &it.call.result)
        });
        all.row(&format!("abs({own}) {own}"), move |it| {
            fit(it[0].int().checked_abs(), &it.call.result)
        });
        all.row(&format!("~({own}) {own}"), |it| Ok((!it[0].int()).into()));
        all.row(&format!("&({own}, {own}) {own}"), |it| Ok((it[0].int() & it[1].int()).into()));
        all.row(&format!("|({own}, {own}) {own}"), |it| Ok((it[0].int() | it[1].int()).into()));
        all.row(&format!("#({own}, {own}) {own}"), |it| Ok((it[0].int() ^ it[1].int()).into()));
        // As in C, a `smallint` is shifted as an `integer`, and the processor uses only the low bits of the distance.
        let (mask, unused) = (bits.max(32) - 1, 64 - bits);
        all.row(&format!("<<({own}, int4) {own}"), move |it| {
            Ok((it[0].int() << (it[1].int() & mask) << unused >> unused).into())
        });
        all.row(&format!(">>({own}, int4) {own}"), move |it| {
            Ok((it[0].int() >> (it[1].int() & mask)).into())
        });
        if bits > 16 {
            all.row(&format!("to_hex({own}) text"), move |it| {
                Ok(format!("{:x}", it[0].int().cast_unsigned() << unused >> unused).into())
            });
            for (name, function) in [("gcd", gcd as fn(&Numeric, &Numeric) -> _), ("lcm", lcm)] {
                all.row(&format!("{name}({own}, {own}) {own}"), move |it| {
                    fit(
                        function(&it[0].int().into(), &it[1].int().into())?.to_i64(),
                        &it.call.result,
                    )
                });
            }
        }
    }
    all.row("factorial(int8) numeric", |it| {
        if it[0].int() < 0 {
            return Err(Error::new("22003", "factorial of a negative number is undefined"));
        }
        // The product overflows after about 32,000 factors.
        (2..=it[0].int())
            .try_fold(Numeric::from(1), |all, it| {
                check_interrupt().and_then(|()| all.mul(&it.into()))
            })
            .map(Datum::from)
    })
    .partial();
}

fn declare_numerics(all: &mut Functions) {
    type Unary = fn(&Numeric) -> Result<Numeric>;
    type Binary = fn(&Numeric, &Numeric) -> Result<Numeric>;
    let unary: [(_, Unary); 4] = [
        ("sqrt", Numeric::sqrt),
        ("exp", Numeric::exp),
        ("ln", Numeric::ln),
        ("log10", |it| it.log(&10.into())),
    ];
    for (name, function) in unary {
        all.row(&format!("{name}(numeric) numeric"), move |it| {
            function(it[0].numeric()).map(Datum::from)
        })
        .partial();
    }
    let binary: [(_, Binary); 5] = [
        ("power", Numeric::power),
        ("log", |base, it| it.log(base)),
        ("div", |dividend, divisor| dividend.divide(divisor, 0, Rounding::Truncate)),
        ("gcd", gcd),
        ("lcm", lcm),
    ];
    for (name, function) in binary {
        all.row(&format!("{name}(numeric, numeric) numeric"), move |it| {
            function(it[0].numeric(), it[1].numeric()).map(Datum::from)
        })
        .partial();
    }
    all.row("$negate(numeric) numeric", |it| Ok(it[0].numeric().negate().into()));
    all.row("$abs(numeric) numeric", |it| Ok(it[0].numeric().abs().into()));
    for (name, internal) in [("-", "$negate"), ("abs", "$abs")] {
        all.rewrite(&format!("{name}(numeric) numeric"), move |binder, it| {
            let result = it[0].sql_type.clone();
            binder.call_as(internal, it, result)
        });
    }
    all.row("sign(numeric) numeric", |it| {
        let number = it[0].numeric();
        Ok(if number.is_nan() { Numeric::NAN } else { Numeric::from(number.cmp(&0.into()) as i64) }
            .into())
    });
    all.row("scale(numeric) int4", |it| {
        Ok(it[0].numeric().is_finite().then(|| it[0].numeric().scale()).into())
    });
    all.row("min_scale(numeric) int4", |it| {
        Ok(it[0].numeric().is_finite().then(|| it[0].numeric().trim().scale()).into())
    });
    all.row("trim_scale(numeric) numeric", |it| Ok(it[0].numeric().trim().into()));
    all.sql("numeric_inc(numeric) numeric", "$1 + 1");
    all.row("width_bucket(numeric, numeric, numeric, int4) int4", |it| {
        let [value, low, high] = [0, 1, 2].map(|at| it[at].numeric());
        bucket([value, low, high], it[3].int(), || {
            value.sub(low)?.mul(&it[3].int().into())?.divide(&high.sub(low)?, 0, Rounding::Floor)
        })
    })
    .partial();
}

fn declare_rounding(all: &mut Functions) {
    for (name, rounding) in [
        ("round", Rounding::Nearest),
        ("trunc", Rounding::Truncate),
        ("ceil", Rounding::Ceiling),
        ("floor", Rounding::Floor),
    ] {
        let places = |it: &Datum<'_>| i32::try_from(it.int()).unwrap_or(0);
        all.row(&format!("${name}(numeric, int4) numeric"), move |it| {
            // Rounding up can exceed the digits of the type, which an addition checks.
            it[0].numeric().round_with(places(&it[1]), rounding).add(&0.into()).map(Datum::from)
        });
        all.rewrite(&format!("{name}(numeric) numeric"), move |binder, mut it| {
            it.push(Typed::constant(&Datum::Int(0), Type::Integer)?);
            bind_rounding(binder, name, it)
        });
        if matches!(rounding, Rounding::Nearest | Rounding::Truncate) {
            // PostgreSQL has no such function of a double. Integers and untyped values need their own, because they would prefer it.
            for own in ["numeric"].into_iter().chain(INTEGERS) {
                all.rewrite(&format!("{name}({own}, int4) numeric"), move |binder, it| {
                    bind_rounding(binder, name, it)
                });
            }
            all.rewrite(&format!("{name}(unknown, int4) numeric"), move |binder, mut it| {
                it[0] = binder.coerce(
                    it[0].clone(),
                    &Type::Numeric.into(),
                    pyralog_values::cast::Context::Implicit,
                )?;
                bind_rounding(binder, name, it)
            });
            all.row(&format!("{name}(float8, int4) float8"), move |it| {
                floats::finite(
                    Numeric::from_f64(it[0].float()).round_with(places(&it[1]), rounding).to_f64(),
                    &[it[0].float()],
                )
            });
        }
    }
}

/// The result is a decimal if the argument is one and the places are constant.
fn bind_rounding(binder: &mut Binder<'_>, name: &str, mut arguments: Vec<Typed>) -> Result<Typed> {
    let digits = arguments[0].sql_type.digits();
    if let Some((whole, scale)) = digits {
        arguments[0] = binder.cast(arguments[0].clone(), &Type::decimal(whole, scale))?;
    }
    let result = match (digits, arguments[1].literal()) {
        (Some((whole, _)), Some(Datum::Int(places))) => {
            Type::decimal(whole + 1, u32::try_from(places).unwrap_or(0).min(NUMERIC_SCALE_MAX))
        }
        _ => Type::Numeric,
    };
    binder.call_as(&format!("${name}"), arguments, result)
}

/// Returns the bucket of a value between two bounds. `index` counts the buckets before a value that is within them.
fn bucket(
    [value, low, high]: [&Numeric; 3],
    count: i64,
    index: impl Fn() -> Result<Numeric>,
) -> Result<Datum<'static>> {
    let problem = match () {
        () if count <= 0 => "count must be greater than zero",
        () if value.is_nan() || low.is_nan() || high.is_nan() => {
            "operand, lower bound, and upper bound cannot be NaN"
        }
        () if !low.is_finite() || !high.is_finite() => "lower and upper bounds must be finite",
        () if low == high => "lower bound cannot equal upper bound",
        () if value.cmp(low) == low.cmp(high) => return Ok(Datum::Int(0)),
        () if value.cmp(high) != low.cmp(high) => return Ok(Datum::Int(count + 1)),
        () => {
            return Ok(Datum::Int(
                index()?.to_i64().ok_or_else(|| out_of_range(&Type::Integer))?.min(count - 1) + 1,
            ));
        }
    };
    Err(Error::new("2201G", problem))
}

fn gcd(left: &Numeric, right: &Numeric) -> Result<Numeric> {
    if !left.is_finite() || !right.is_finite() {
        return Ok(Numeric::NAN);
    }
    let (mut divisor, mut rest) = (left.abs(), right.abs());
    while !rest.is_zero() {
        check_interrupt()?;
        (rest, divisor) = (divisor.rem(&rest)?, rest);
    }
    Ok(divisor.round(left.scale().max(right.scale()).cast_signed()))
}

fn lcm(left: &Numeric, right: &Numeric) -> Result<Numeric> {
    let divisor = gcd(left, right)?;
    if divisor.is_zero() {
        return Ok(divisor);
    }
    Ok(left
        .divide(&divisor, 0, Rounding::Truncate)?
        .mul(right)?
        .abs()
        .round(divisor.scale().cast_signed()))
}
