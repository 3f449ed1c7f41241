//! The expected texts are those of `PostgreSQL` 15.

use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch};
use pyralog_tensor::TensorType;
use quickcheck::quickcheck;

use crate::cast::{self, Context};
use crate::column::{self, Reader};
use crate::key::{self, Purpose};
use crate::{Datum, Environment, Numeric, Result, Rounding, Type, binary, foreign, mixed, text};

/// Types with canonical texts in ascending order.
const ASCENDING: [(&str, &str); 16] = [
    ("bool", "f|t"),
    ("int2", "-32768|-1|0|32767"),
    ("float4", "-Infinity|-1e+06|0|1e-05|0.0001|0.1|999999|NaN"),
    ("float8", "-1e+308|0|5e-324|0.1|100000000000000|1e+15|Infinity|NaN"),
    (
        "numeric",
        "-Infinity|-100|-9.50|-9|-0.001|0.00|0.00001|1.5|10000|123456789012345678901234567890123456789012.5|Infinity|NaN",
    ),
    ("bytea", r"\x|\x00|\x0000|\x0001|\xff"),
    ("date", "-infinity|0001-01-01 BC|2000-01-01|infinity"),
    ("timestamptz", "-infinity|1999-12-31 23:59:59.5+00|infinity"),
    ("interval", "-1 days|23:00:00|1 day|1 mon"),
    ("uuid", "00000000-0000-0000-0000-000000000001|a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"),
    ("jsonb", r#"[]|null|"a"|1.0|2|true|[1]|{"a": 1}"#),
    ("mixed", "-1|1|1.0|9|10|2026-03-01T11:30:00+02:00|2026-03-01T10:00:00Z||[a|a"),
    ("text[]", r#"{}|{""}|{"NULL"}|{a}|{a,"b \"\\"}|{a,NULL}|{NULL}"#),
    ("numeric[][]", "{}|{{1,2},{3,NULL}}|{{10}}"),
    ("record", r#"(1,"")|(1,"a ""b\\")|(1,)|(,)"#),
    ("vector", "[-1,2]|[1]|[1,0.5]"),
];

fn named(name: &str) -> Type {
    match name {
        "record" => Type::Record([("n".into(), Type::Integer), ("t".into(), Type::Text)].into()),
        "vector" => Type::Tensor(TensorType::VECTOR),
        "char3" => Type::Char(3),
        "money" => Type::Decimal(5, 2),
        _ => name
            .strip_suffix("[]")
            .map_or_else(|| Type::named(name).unwrap(), |it| named(it).array()),
    }
}

fn column_of(sql_type: &Type, texts: &str) -> Result<ArrayRef> {
    let values = texts.split('|').map(|it| text::parse(sql_type, it, &Environment::default()));
    column::collect(sql_type, values.collect::<Result<Vec<_>>>()?)
}

fn texts_of(sql_type: &Type, values: &ArrayRef) -> String {
    let text = |row| {
        text::to_string(sql_type, &Reader::new(sql_type, values).get(row), &Environment::default())
    };
    (0..values.len()).map(text).collect::<Vec<_>>().join("|")
}

#[test]
fn text_and_binary_forms_round_trip_and_keys_ascend() {
    let env = &Environment::default();
    for (name, texts) in ASCENDING {
        let (sql_type, mut last) = (&named(name), Vec::new());
        let values = column_of(sql_type, texts).unwrap();
        assert_eq!(texts_of(sql_type, &values), texts);
        let (reader, keys) = (
            Reader::new(sql_type, &values),
            key::array(sql_type, &values, Purpose::Order, env).unwrap(),
        );
        for (row, text) in texts.split('|').enumerate() {
            let (value, mut bytes, mut key) = (reader.get(row), Vec::new(), Vec::new());
            binary::write(sql_type, &value, env, &mut bytes).unwrap();
            assert_eq!(
                text::to_string(sql_type, &binary::parse(sql_type, &bytes, env).unwrap(), env),
                text
            );
            key::write(sql_type, &value, env, &mut key);
            assert!(
                last < key
                    && (row == 0
                        || key::compare(sql_type, &reader.get(row - 1), &value, env).is_lt()),
                "{text}"
            );
            if key::key_type(sql_type, Purpose::Order) == Ok(Some(Type::Bytea)) {
                assert_eq!(Reader::new(&Type::Bytea, &keys).get(row).bytes(), key);
            }
            last = key;
        }
    }
}

#[test]
fn exported_columns_are_imported_unchanged() {
    for (name, texts) in ASCENDING
        .into_iter()
        .filter(|it| !it.0.starts_with("numeric") && !["vector", "mixed"].contains(&it.0))
    {
        let sql_type = named(name);
        let schema = Arc::new(Environment::default().schema(vec![sql_type.field("a")]));
        let batch = foreign::export(
            &RecordBatch::try_new(schema, vec![column_of(&sql_type, texts).unwrap()]).unwrap(),
        )
        .unwrap();
        assert_eq!(Type::of_field(batch.schema_ref().field(0)), sql_type);
        assert_eq!(
            texts_of(&sql_type, &foreign::import(batch.column(0), &sql_type).unwrap()),
            texts
        );
    }
}

#[test]
fn casts_give_the_value_or_the_error_code() {
    for (from, texts, to, expected) in [
        ("float8", "0.5|1.5|-2.5", "int4", "0|2|-2"),
        ("numeric", "0.5|-2.5", "int4", "1|-3"),
        ("int4", "32768", "int2", "22003"),
        ("float8", "NaN", "int8", "22003"),
        ("float8", "1e300", "float4", "22003"),
        ("float4", "0.1", "numeric", "0.1"),
        ("numeric", "1.005|-999.994", "money", "1.01|-999.99"),
        ("numeric", "999.995", "money", "22003"),
        ("int2", "1|-999", "money", "1.00|-999.00"),
        ("text", "abcd|a", "char3", "abc|a  "),
        ("char3", "a", "text", "a"),
        ("bool", "on", "text", "true"),
        ("text", "o", "bool", "22P02"),
        ("text", "1e400", "float8", "22003"),
        ("text", r#"{ a b , "c"}|['a', null]|["\u00e9"]"#, "text[]", r#"{"a b",c}|{a,NULL}|{é}"#),
        ("text", "{a,}", "text[]", "22P02"),
        ("jsonb", r#"1.5|"2""#, "int4", "22023"),
        ("json", r#"1|"1"|{"a": 2}"#, "mixed", r#"1|1|{"a": 2}"#),
        ("mixed", "1.5|2", "int8", "2|2"),
        ("record", "(1,a)", "json", r#"{"n":1,"t":"a"}"#),
        ("numeric[]", "{1,0.1}", "vector", "[1,0.1]"),
        ("vector", "[1,0.5]", "float4[]", "{1,0.5}"),
        ("int8", "1", "date", "1970-01-02"),
    ] {
        let (from, to) = (named(from), named(to));
        assert!(cast::context(&from, &to).is_some(), "{from} to {to}");
        let result = cast::array(
            &column_of(&from, texts).unwrap(),
            &from,
            &to.clone().into(),
            Context::Explicit,
            &Environment::default(),
        );
        assert_eq!(
            result.map_or_else(|it| it.code.to_owned(), |it| texts_of(&to, &it)),
            expected,
            "{texts}"
        );
    }
}

fn compute(left: &str, function: &str, right: &str) -> String {
    let [left, right] = [left, right].map(|it| it.parse::<Numeric>().unwrap());
    let result = match function {
        "+" => left.add(&right),
        "*" => left.mul(&right),
        "/" => left.div(&right),
        "%" => left.rem(&right),
        "^" => left.power(&right),
        "log" => right.log(&left),
        "sqrt" => left.sqrt(),
        "exp" => left.exp(),
        "ln" => left.ln(),
        _ => Ok(left.round(right.to_i64().unwrap().try_into().unwrap())),
    };
    result.map_or_else(|it| it.code.to_owned(), |it| it.to_string())
}

#[test]
fn numeric_results_have_the_scales_of_postgres() {
    for case in [
        "1 / 3 0.33333333333333333333",
        "10000 / 3.0 3333.3333333333333333",
        "1 / 0 22012",
        "Infinity * 0 NaN",
        "-7.5 % 2 -1.5",
        "2 sqrt 0 1.414213562373095",
        "1 exp 0 2.7182818284590452",
        "2 ln 0 0.6931471805599453",
        "2 log 64 6.0000000000000000",
        "2 ^ -2 0.2500000000000000",
        "2 ^ 0.5 1.4142135623730950",
        "10 ^ 200000 22003",
        "-1250 round -2 -1300",
    ] {
        let [left, function, right, expected] = case.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{case}")
        };
        assert_eq!(compute(left, function, right), expected, "{case}");
    }
}

quickcheck! {
    fn division_and_keys_agree_with_arithmetic(a: i128, b: i128, scales: (u8, u8)) -> bool {
        let (a, b) = (Numeric::new(a, u32::from(scales.0 % 50)), Numeric::new(b | 1, u32::from(scales.1 % 50)));
        let restored = a.divide(&b, 0, Rounding::Truncate).unwrap().mul(&b).unwrap().add(&a.rem(&b).unwrap()).unwrap();
        let [left, right] = [&a, &b].map(|it| {
            let mut key = Vec::new();
            mixed::number_key(&it.to_string(), &mut key);
            key
        });
        restored == a && left.cmp(&right) == a.cmp(&b)
    }

    fn a_mixed_string_stays_a_string(pieces: Vec<u8>) -> bool {
        let all = ["\0", "-", "0", "1", ".", "e", "[", "]", "\"", "true", "\n"];
        let string: String = pieces.iter().take(pieces.len() % 5).map(|it| all[usize::from(*it) % all.len()]).collect();
        serde_json::from_str::<String>(&mixed::json(&mixed::of_string(&string))).unwrap() == string
    }

    fn no_input_panics(bytes: Vec<u8>) -> bool {
        let text: String = bytes.iter().map(|it| b"{}(),\"\\ 1.e-[]"[usize::from(it % 14)] as char).collect();
        for (name, _) in ASCENDING {
            drop::<[Result<Datum<'_>>; 2]>([binary::parse(&named(name), &bytes, &Environment::default()), text::parse(&named(name), &text, &Environment::default())]);
        }
        true
    }
}
