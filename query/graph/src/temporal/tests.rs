//! Tests the properties of temporal values that the openCypher TCK does not cover.

use super::{Argument, Clocks, Result, Temporal, TemporalError, call};

/// Values in ascending order, each with the function that parses it.
const ASCENDING: [(&str, &str); 15] = [
    ("datetime", "-999999999-01-01T00:00+18:00"),
    ("datetime", "2017-10-29T02:30+02:00[Europe/Stockholm]"),
    ("datetime", "2017-10-29T01:30Z"),
    ("datetime", "2017-10-29T02:30+01:00"),
    ("datetime", "2017-10-29T02:30+01:00[Europe/Stockholm]"),
    ("datetime", "+999999999-07-01T00:00+02:00[Europe/Stockholm]"),
    ("localdatetime", "-0001-12-31T23:59:59.999999999"),
    ("date", "0000-02-29"),
    ("date", "+10000-01-01"),
    ("time", "00:00+02:05:59"),
    ("localtime", "00:00:00.000001"),
    ("duration", "PT-0.000000001S"),
    ("duration", "PT24H"),
    ("duration", "P1D"),
    ("duration", "P768614336404564650Y7M"),
];

fn evaluate(name: &str, argument: Argument<'_>) -> Result<Temporal> {
    call(name, &[argument], Clocks::at(0)).map(Option::unwrap)
}

fn parse((name, text): (&str, &str)) -> Temporal {
    evaluate(name, Argument::String(text)).unwrap()
}

#[test]
fn text_and_encoding_round_trip() {
    for case in ASCENDING {
        let (value, mut bytes) = (parse(case), Vec::new());
        assert_eq!(value.to_string(), case.1);
        value.encode(&mut bytes);
        for len in 0..bytes.len() {
            assert_eq!(Temporal::decode(&mut &bytes[..len]), Err(TemporalError::InvalidEncoding));
        }
        let input = &mut bytes.as_slice();
        assert_eq!((Temporal::decode(input), input.len()), (Ok(value), 0));
    }
}

#[test]
fn sort_keys_follow_the_total_order() {
    let values = ASCENDING.map(parse);
    let keys = values.map(|value| {
        let mut key = Vec::new();
        value.sort_key(&mut key);
        key
    });
    assert!(values.is_sorted_by(|left, right| left.order(right).is_lt()));
    assert!(keys.is_sorted_by(|left, right| left < right && !right.starts_with(left)));
}

#[test]
fn days_follow_the_local_clock_and_hours_do_not() {
    let start = parse(("datetime", "2017-03-25T02:30[Europe/Stockholm]"));
    let after = |duration| start.add(&parse(("duration", duration))).unwrap().to_string();
    assert_eq!(after("P1D"), "2017-03-26T03:30+02:00[Europe/Stockholm]");
    assert_eq!(after("P2D"), "2017-03-27T02:30+02:00[Europe/Stockholm]");
    assert_eq!(after("PT48H"), "2017-03-27T03:30+02:00[Europe/Stockholm]");
}

#[test]
fn each_clock_has_its_own_reading() {
    let clocks = Clocks { transaction_ns: 1_000, statement_ns: 2_000, realtime_ns: 3_000 };
    let read = |name| call(name, &[Argument::String("Asia/Tokyo")], clocks).unwrap().unwrap();
    assert_eq!(
        ["time.transaction", "time.statement", "time.realtime"].map(|it| read(it).to_string()),
        ["09:00:00.000001+09:00", "09:00:00.000002+09:00", "09:00:00.000003+09:00"]
    );
}

#[test]
fn invalid_fields_are_named() {
    let error = |fields: &[(&str, i64)]| {
        let map = fields.iter().map(|&(key, value)| (key, Argument::Integer(value))).collect();
        evaluate("date", Argument::Map(map)).unwrap_err().to_string()
    };
    let leap_day = [("year", 1900), ("month", 2), ("day", 29)];
    assert_eq!(error(&leap_day), "day must be between 1 and 28, but is 29");
    assert_eq!(error(&[("year", 1), ("day", 1)]), "the field 'month' must be specified");
    assert_eq!(error(&[("day", 1), ("week", 1)]), "the fields 'day' and 'week' cannot be combined");
    assert_eq!(error(&[("year", 1), ("hour", 1)]), "Date has no field 'hour'");
}

#[test]
fn overflow_is_an_error() {
    let longest = parse(ASCENDING[14]);
    for result in [
        longest.add(&longest),
        longest.multiply(1e30),
        longest.multiply(f64::NAN),
        parse(("date", "2000")).add(&longest),
        parse(("date", "+999999999-12-31")).add(&parse(("duration", "P1D"))),
        Temporal::from_epoch_nanos(i128::MAX),
    ] {
        assert_eq!(result, Err(TemporalError::Overflow));
    }
}
