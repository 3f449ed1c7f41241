//! The reader against `serde_json`: what it finds, and that no text makes it panic.

use datafusion::arrow::array::ArrayRef;

use datafusion::arrow::json::writer::{EncoderOptions, make_encoder};
use quickcheck::{Arbitrary, Gen, quickcheck};
use serde_json::{Map, Value, json};

use super::*;

/// Records with few names, so that fields meet values of every kind.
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

/// What a column of this kind shows for a value.
fn shown(kind: &Kind, value: &Value) -> Value {
    match (kind, value) {
        (_, Value::Null) => Value::Null,
        (Kind::List(items), Value::Array(values)) => {
            values.iter().map(|value| shown(items, value)).collect()
        }
        (Kind::List(items), one) => json!([shown(items, one)]),
        (Kind::Object(fields), value) if fields.named.is_empty() => {
            Value::String(value.to_string())
        }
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
        (Kind::Mixed | Kind::Json, Value::String(text)) => json!(text),
        (Kind::Mixed | Kind::Json, other) => Value::String(other.to_string()),
        (Kind::Float, number) => json!(number.as_f64()),
        (_, other) => other.clone(),
    }
}

/// A value of a column.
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

fn fields_of(records: &[Value]) -> Fields {
    let mut fields = Fields::default();
    for record in records {
        let text = record.to_string();
        fields.widen(Fields::of(&mut Cursor::new(text.as_bytes()), 0).unwrap());
    }
    fields
}

/// A reader of these fields that accepts everything beside them.
fn reader(fields: &[(Vec<String>, Kind)]) -> Reader {
    Reader::new(fields, std::iter::empty(), Expected::default())
}

quickcheck! {
    fn what_was_looked_at_fits_and_is_read_as_it_is_written(records: Records) -> bool {
        let Records(records) = records;
        let fields = fields_of(&records);
        let wanted: Vec<_> =
            fields.named.iter().map(|(name, kind)| (vec![name.clone()], kind.clone())).collect();
        let expected = Expected { no_other_fields: true, only_objects: true };
        let known = fields.named.iter().map(|(name, _)| name.as_str());
        let mut reader = Reader::new(&wanted, known, expected);
        for record in &records {
            let text = serde_json::to_string_pretty(record).unwrap();
            assert!(reader.push(Some(text.as_bytes())), "{text} does not fit {fields:?}");
        }
        let columns = reader.finish();
        for ((name, kind), column) in fields.named.iter().zip(&columns) {
            for (row, record) in records.iter().enumerate() {
                let value = record.get(name).unwrap_or(&Value::Null);
                assert_eq!(found(kind, column, row), shown(kind, value), "{name}: {kind:?}");
            }
        }
        true
    }

    fn a_field_is_the_same_alone_and_beside_others(records: Records, cut: usize) -> bool {
        let Records(records) = records;
        let fields = fields_of(&records);
        let all: Vec<_> =
            fields.named.iter().map(|(name, kind)| (vec![name.clone()], kind.clone())).collect();
        let texts: Vec<String> = records.iter().map(Value::to_string).collect();
        // Some are cut off, which is no JSON any more.
        let texts: Vec<&[u8]> =
            texts.iter().map(|text| &text.as_bytes()[..text.len() - cut % 7 % text.len()]).collect();
        let read = |wanted: &[(Vec<String>, Kind)]| {
            let mut reader = reader(wanted);
            for text in &texts {
                assert!(reader.push(Some(text)));
            }
            reader.finish()
        };
        let together = read(&all);
        all.iter().zip(&together).all(|(field, column)| &read(std::slice::from_ref(field))[0] == column)
    }

    fn kinds_only_widen(records: Records) -> bool {
        let kind = |records: &[Value]| Kind::Object(fields_of(records));
        let all = kind(&records.0);
        let backwards: Vec<Value> = records.0.iter().rev().cloned().collect();
        all.holds(&kind(&records.0[..1])) && all.holds(&all) && kind(&backwards).holds(&all)
    }

    fn no_text_makes_it_panic(text: Vec<u8>, records: Records) -> bool {
        let fields = fields_of(&records.0);
        let all: Vec<_> =
            fields.named.iter().map(|(name, kind)| (vec![name.clone()], kind.clone())).collect();
        let whole = records.0[0].to_string().into_bytes();
        let at = text.len() % whole.len();
        let spoilt = [&whole[..at], &text, &whole[at..]].concat();
        for text in [&text, &spoilt] {
            drop(Fields::of(&mut Cursor::new(text), 0));
            let mut reader = reader(&all);
            if reader.push(Some(text)) {
                assert!(reader.finish().iter().all(|column| column.len() == 1));
            }
        }
        true
    }
}

#[test]
fn integers_keep_their_digits() {
    for (texts, expected) in [
        (&["1", "9007199254740993"][..], Kind::Int),
        (&["18446744073709551615", "-3"], Kind::Whole),
        (&["1", "1.5"], Kind::Float),
        (&["9007199254740993", "1.5"], Kind::Mixed),
        (&["1", "\"a\""], Kind::Mixed),
        (&["1e999"], Kind::Mixed),
    ] {
        let kinds =
            texts.iter().map(|text| Kind::of(&mut Cursor::new(text.as_bytes()), 0).unwrap());
        let kind = kinds.fold(Kind::Null, Kind::join);
        assert_eq!(kind, expected, "{texts:?}");
        let mut column = column::Column::new(&kind);
        for text in texts {
            column.push(&mut Cursor::new(text.as_bytes())).unwrap();
        }
        let column = column.finish();
        let options = datafusion::arrow::util::display::FormatOptions::default();
        let shown = datafusion::arrow::util::display::ArrayFormatter::try_new(&column, &options);
        let shown = shown.unwrap();
        for (row, text) in texts.iter().enumerate().filter(|(_, text)| !text.contains('.')) {
            let found = shown.value(row).to_string();
            assert!(found == text.trim_matches('"') || kind == Kind::Float, "{found} for {text}");
        }
    }
}

#[test]
fn a_part_of_an_object_is_read_without_the_rest() {
    let kind = Kind::Text;
    let path = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let mut reader = reader(&[(path(&["c", "d"]), kind.clone()), (path(&["c", "e", "f"]), kind)]);
    for record in [
        r#"{"a":[1,{"c":2}],"c":{"x":"}\"{","e":{"f":"1"},"d":"2"},"c":0 and what lies behind"#,
        r#"{"c":"no object"}"#,
        "no record",
    ] {
        assert!(reader.push(Some(record.as_bytes())), "{record}");
    }
    assert!(!reader.push(Some(br#"{"c":{"d":7}}"#)), "a number among strings is a misfit");
    let columns = reader.finish();
    let texts = |column: &ArrayRef| -> Vec<Value> {
        (0..3).map(|row| found(&Kind::Text, column, row)).collect()
    };
    assert_eq!(texts(&columns[0]), [json!("2"), Value::Null, Value::Null]);
    assert_eq!(texts(&columns[1]), [json!("1"), Value::Null, Value::Null]);
}
