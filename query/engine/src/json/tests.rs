//! Tests that the JSON reader agrees with `serde_json`, and that no input makes it panic.

use datafusion::arrow::array::ArrayRef;

use datafusion::arrow::json::writer::{EncoderOptions, make_encoder};
use quickcheck::{Arbitrary, Gen, quickcheck};
use serde_json::{Map, Value, json};

use super::*;

/// Records with few distinct field names, so that each field gets values of many types.
#[derive(Clone, Debug)]
struct Records(Vec<Value>);

const NAMES: [&str; 6] = ["a", "b", "long name", "\"q\\", "ü", "_other"];

fn value(g: &mut Gen, depth: usize) -> Value {
    let kinds: &[u8] = if depth < 3 { &[0, 1, 2, 3, 4, 5, 6, 7, 7, 8] } else { &[0, 1, 2, 3] };
    match g.choose(kinds).copied().unwrap_or_default() {
        0 => Value::Null,
        1 => json!(bool::arbitrary(g)),
        2 => json!(i64::arbitrary(g) % 1000),
        3 => json!(String::arbitrary(g)),
        4 => json!(i64::arbitrary(g)),
        5 => json!(u64::arbitrary(g)),
        6 => json!(f64::from(i32::arbitrary(g)) / 64.0),
        7 => object(g, depth + 1),
        _ => (0..usize::arbitrary(g) % 4).map(|_| value(g, depth + 1)).collect(),
    }
}

fn object(g: &mut Gen, depth: usize) -> Value {
    let names = NAMES.iter().filter(|_| bool::arbitrary(g)).copied().collect::<Vec<_>>();
    let fields = names.into_iter().map(|name| (name.to_owned(), value(g, depth)));
    Value::Object(fields.collect::<Map<_, _>>())
}

impl Arbitrary for Records {
    fn arbitrary(g: &mut Gen) -> Self {
        Self((0..=usize::arbitrary(g) % 6).map(|_| object(g, 0)).collect())
    }

    fn shrink(&self) -> Box<dyn Iterator<Item = Self>> {
        let records = self.0.clone();
        let shorter = (0..records.len()).filter(|_| records.len() > 1).map(|left_out| {
            let kept = records.iter().enumerate().filter(|(index, _)| *index != left_out);
            Self(kept.map(|(_, record)| record.clone()).collect())
        });
        Box::new(shorter.collect::<Vec<_>>().into_iter())
    }
}

/// Returns the expected representation of `value` in a column of this type.
fn shown(kind: &Kind, value: &Value) -> Value {
    match (kind, value) {
        (_, Value::Null) => Value::Null,
        (Kind::List(items), Value::Array(values)) => {
            values.iter().map(|value| shown(items, value)).collect()
        }
        (Kind::List(items), one) => json!([shown(items, one)]),
        (Kind::Object(fields), value) => {
            let parts = fields.parts().into_iter().enumerate().map(|(index, (name, kind))| {
                let is_other = index == fields.named.len();
                let part = match value {
                    Value::Object(found) if !is_other => found.get(&name).unwrap_or(&Value::Null),
                    Value::Object(_) => &Value::Null,
                    other if is_other => other,
                    _ => &Value::Null,
                };
                (name, shown(&kind, part))
            });
            Value::Object(parts.collect())
        }
        (Kind::Mixed, Value::String(text)) => json!(pyralog_values::mixed::of_string(text)),
        (Kind::Mixed, other) => Value::String(other.to_string()),
        (Kind::Float, number) => json!(number.as_f64()),
        (_, other) => other.clone(),
    }
}

/// Returns one value of a column as JSON.
fn found(kind: &Kind, column: &ArrayRef, row: usize) -> Value {
    let options = EncoderOptions::default().with_explicit_nulls(true);
    let field = kind.field("x");
    let mut encoder = make_encoder(&field, column, &options).unwrap();
    if encoder.is_null(row) {
        return Value::Null;
    }
    let mut text = Vec::new();
    encoder.encode(row, &mut text);
    serde_json::from_slice(&text).unwrap()
}

fn observed<T: AsRef<[u8]>>(texts: impl IntoIterator<Item = T>) -> ObservedFields {
    let mut fields = ObservedFields::default();
    for text in texts {
        fields.observe_record(text.as_ref());
    }
    fields
}

/// Returns the path and type of every top-level field.
fn columns_of(fields: &ObservedFields, is_structured: bool) -> Vec<(Vec<String>, Kind)> {
    let named = fields.types(&|_| is_structured).named;
    named.into_iter().map(|(name, kind)| (vec![name], kind)).collect()
}

fn read(columns: &[(Vec<String>, Kind)], texts: &[Vec<u8>]) -> Vec<ArrayRef> {
    let mut reader = Reader::new(columns);
    for text in texts {
        assert!(reader.push(Some(text)), "{} does not fit {columns:?}", text.escape_ascii());
    }
    reader.finish()
}

quickcheck! {
    fn observed_records_are_read_as_they_are_written(records: Records, is_structured: bool) -> bool {
        let texts: Vec<_> = records.0.iter().map(|it| it.to_string().into_bytes()).collect();
        let columns = columns_of(&observed(&texts), is_structured);
        for ((path, kind), column) in columns.iter().zip(read(&columns, &texts)) {
            for (row, record) in records.0.iter().enumerate() {
                let value = record.get(&path[0]).unwrap_or(&Value::Null);
                assert_eq!(found(kind, &column, row), shown(kind, value), "{path:?}: {kind:?}");
            }
        }
        true
    }

    fn a_field_of_corrupt_records_is_the_same_alone_and_beside_others(
        records: Records, noise: Vec<u8>, cut: usize
    ) -> bool {
        let texts = records.0.iter().map(|it| serde_json::to_vec_pretty(it).unwrap());
        let corrupt = texts.flat_map(|text| {
            let (head, tail) = text.split_at(cut % text.len());
            [head.to_vec(), [head, &noise, tail].concat(), [head, &tail[1..]].concat(), text.clone()]
        });
        let texts: Vec<_> = corrupt.collect();
        let all = columns_of(&observed(&texts), true);
        let alone = all.chunks(1).flat_map(|column| read(column, &texts));
        alone.eq(read(&all, &texts))
    }

    fn merging_schemas_equals_observing_all_records(records: Records, cut: usize) -> bool {
        let texts: Vec<_> = records.0.iter().map(Value::to_string).collect();
        let (first, second) = texts.split_at(cut % texts.len());
        let mut merged = observed(first);
        merged.widen_records(observed(second)) && merged == observed(&texts)
    }
}

#[test]
fn the_type_holds_every_value_exactly() {
    for (values, expected) in [
        (["1", "9007199254740993"], Kind::Int),
        (["18446744073709551615", "-3"], Kind::Whole),
        (["1", "1.5"], Kind::Float),
        (["NaN", "-Infinity"], Kind::Float),
        (["19.989999999999998", "1700000739.5196512"], Kind::Float),
        (["12345678901234567.89", "-1e-3"], Kind::Decimal(3)),
        (["1700000788724.3513", "7"], Kind::Float),
        (["12345678901234.56", "7"], Kind::Decimal(2)),
        (["12345678901234567.89", "NaN"], Kind::Mixed),
        (["9007199254740993", "1.5"], Kind::Mixed),
        (["1", "\"a\""], Kind::Mixed),
        (["1", "None"], Kind::Mixed),
        (["1", "1e999"], Kind::Mixed),
        (["\"a\"", "\"2026-01-01 10:00:00\""], Kind::Time),
    ] {
        let texts = values.map(|value| format!("{{\"a\":{value}}}").into_bytes());
        let columns = columns_of(&observed(&texts), false);
        assert_eq!(columns[0].1, expected, "{values:?}");
        assert_eq!(read(&columns, &texts)[0].null_count(), 0, "{values:?}");
    }
}

#[test]
fn a_part_of_an_object_is_read_without_the_rest() {
    let kind = Kind::Text;
    let path = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let mut reader =
        Reader::new(&[(path(&["c", "d"]), kind.clone()), (path(&["c", "e", "f"]), kind)]);
    for record in [
        r#"{"a":[1,{"c":2}],"c":{"x":"}\"{","e":{"f":"1"},"d":"2"},"c":0 and trailing text"#,
        r#"{"c":"no object"}"#,
        "no record",
    ] {
        assert!(reader.push(Some(record.as_bytes())), "{record}");
    }
    assert!(
        !reader.push(Some(br#"{"c":{"d":7}}"#)),
        "a number in a string column is a type mismatch"
    );
    let columns = reader.finish();
    let texts = |column: &ArrayRef| -> Vec<Value> {
        (0..3).map(|row| found(&Kind::Text, column, row)).collect()
    };
    assert_eq!(texts(&columns[0]), [json!("2"), Value::Null, Value::Null]);
    assert_eq!(texts(&columns[1]), [json!("1"), Value::Null, Value::Null]);
}

#[test]
fn a_fragment_of_a_value_is_null() {
    let whole = r#"{"id":1,"n":5,"s":"a","l":[1],"o":{"n":5}}"#;
    let mut columns = columns_of(&observed([whole]), true);
    columns.push((vec!["o".to_owned(), "n".to_owned()], Kind::Int));
    for record in [
        r#"{"id":2,"n":12{"id":3,"n":300}"#,
        r#"{"id":2,"n":1,200}"#,
        r#"{"id":2,"n":1 200}"#,
        r#"{"id":2,"n":1,"#,
        r#"{"id":2,"s":"Jo{"id":3,"s":"Ann"}"#,
        r#"{"id":2,"s":"a "b" c"}"#,
        r#"{"id":2,"l":[1,2,"#,
        r#"{"id":2,"l":[1 2]}"#,
        r#"{"id":2,"o":{"n":300,"id":3}"#,
    ] {
        for ((path, _), column) in columns.iter().zip(read(&columns, &[record.into()])) {
            assert_eq!(column.null_count(), usize::from(path[0] != "id"), "{path:?} of {record}");
        }
    }
}
