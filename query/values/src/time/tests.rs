//! Examples whose expectations are the results of `PostgreSQL` 15 in the zone of New York.

use super::{Unit, Zone, add_interval, age, is_timestamp, parse, text_instant, write};
use crate::{Datum, Environment, Numeric, Result, Type};

/// On each line: an operation, a type, its operands, and the result or the code of the error.
const EXAMPLES: &str = include_str!("examples.txt");

fn evaluate(fields: &[&str]) -> Result<String> {
    let environment = Environment { zone: "America/New_York".parse()?, now_us: None };
    let (zone, own) = (environment.zone, Type::named(fields[1]).expect("a type"));
    let read = |own: &Type, at: usize| parse(&own.clone().into(), fields[at], &environment);
    let value = read(&own, 2)?;
    let (own, value): (_, Datum<'_>) = match fields[0] {
        "read" => (own, value),
        "add" => {
            (own, add_interval(value.int(), read(&Type::Interval, 3)?.interval(), zone)?.into())
        }
        "age" => (Type::Interval, age(value.int(), read(&own, 3)?.int(), zone)?.into()),
        "truncate" => (own, fields[3].parse::<Unit>()?.truncate(value.int(), zone)?.into()),
        _ => {
            let unit: Unit = fields[3].parse()?;
            return Ok(Numeric::new(
                unit.of_instant(value.int(), zone).into(),
                unit.scale().into(),
            )
            .to_string());
        }
    };
    let mut text = String::new();
    write(&own, &value, &environment, &mut text);
    Ok(text)
}

#[test]
fn times_behave_as_in_postgresql() {
    let wrong = EXAMPLES.lines().filter_map(|line| {
        let fields: Vec<_> = line.split(" | ").collect();
        let found = evaluate(&fields).unwrap_or_else(|error| error.code.to_owned());
        (Some(&&*found) != fields.last()).then(|| format!("{line}, but found {found}\n"))
    });
    let wrong: String = wrong.collect();
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn the_spellings_of_an_instant_in_logs_are_equal() {
    let times = "T10:00:00.5Z; 10:00:00,500;T11:00:00.5+01:00[Europe/Paris]; 02:00:00.5 -0800 PST m=+0.001; 13:00:00.5 +0300 +03";
    for text in times.split(';').map(|it| format!("2026-03-01{it}")) {
        assert_eq!(text_instant(&text, Zone::UTC), Some(1_772_359_200_500_000_000), "{text}");
    }
    assert_eq!(
        text_instant("2026-03", Zone::UTC),
        text_instant("2026/3/1", Zone::UTC).map(|it| it - 1)
    );
    for text in [
        "2026",
        "2026-02-30",
        "2026-03-01 10:00:00 ERROR",
        "2026-03-01 10:00:00 +0000 failed",
        "2026-03-01 12",
    ] {
        assert!(!is_timestamp(text.as_bytes()), "{text}");
    }
}

#[test]
fn the_name_of_a_zone_restores_it() {
    for name in ["UTC", "Europe/Berlin", "+02:00", "-03:30", "+00:53:28"] {
        assert_eq!(name.parse::<Zone>().map(|it| it.to_string()).as_deref(), Ok(name));
    }
    assert_eq!(Zone::of_argument("UTC+2"), "-02".parse());
}
