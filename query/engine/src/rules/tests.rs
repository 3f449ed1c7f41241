//! Runs queries on a small file, to test the rules together with the planner.

use std::sync::Arc;
use std::time::Duration;

use datafusion::arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, UnionArray};
use datafusion::arrow::datatypes::{Field, SchemaRef};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::common::ScalarValue;
use datafusion::common::utils::SingleRowListArrayBuilder;
use pyralog_client::Security;

use crate::bridge::Bridge;
use crate::failure::Failure;
use crate::limits::STACK_BYTES;
use crate::session::{Session, Sink, parse};
use crate::settings::Settings;

const RECORDS: &str = r#"
{"status":200,       "ratio":1e-20, "day":"2024-02-29", "seen":"2024-02-29T00:00:00+01:00"}
{"status":"timeout", "ratio":0.05,  "day":"2024-03-01", "seen":"never"}
{"status":7.0,       "ratio":1e30,  "day":"2024-03-02", "seen":"2024-03-02"}
{"status":null}
"#;

/// A sink that collects the first column as text.
struct FirstColumn(Vec<String>);

impl Sink for FirstColumn {
    fn begin(&mut self, _: &SchemaRef) -> Result<(), Failure> {
        Ok(())
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        let cell = |row| array_value_to_string(rows.column(0), row).unwrap();
        self.0.extend((0..rows.num_rows()).map(cell));
        Ok(())
    }
}

/// Returns the values of an expression for all records, separated by commas.
fn evaluate(expr: &str, parameters: Vec<ScalarValue>) -> Result<String, Failure> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("records.ndjson");
    std::fs::write(&file, RECORDS.trim_start()).unwrap();
    let sql = format!("SELECT {expr} AS result FROM '{}'", file.display());
    let run = move || {
        let mut session = Session::new(Settings {
            servers: Vec::new(),
            security: Security::default(),
            timeout: Duration::from_secs(1),
            memory: 1 << 28,
            time: None,
            rows: None,
            files: true,
            file_roots: [].into(),
            iceberg: crate::settings::IcebergSettings::default(),
            threads: 1,
            cache: None,
            shared_cache: None,
        })?;
        session.bind(parameters);
        let (statements, mut values) = (parse(&sql)?, FirstColumn(Vec::new()));
        Bridge::start(1).unwrap().run_last(session.run(&statements[0], &mut values))?;
        Ok(values.0.join(","))
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run).unwrap().join().unwrap()
}

fn check(cases: &[(&str, &str)]) {
    for (expr, expected) in cases {
        assert_eq!(evaluate(expr, Vec::new()).unwrap(), *expected, "{expr}");
    }
}

#[test]
fn any_and_all_of_a_list_compare_mixed_values_in_a_select_list() {
    check(&[
        ("status = ANY([200.0, 7])", "true,false,true,"),
        ("status = ANY(ARRAY[7, 'timeout'])", "false,true,true,"),
        ("status <> ALL([200, 9])", "false,true,true,"),
        ("status <> ALL([200, NULL])", "false,,,"),
    ]);
}

#[test]
fn each_element_of_a_list_parameter_keeps_its_type() {
    let children: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from(vec![Some(7), None])),
        Arc::new(StringArray::from(vec!["7", "timeout"])),
    ];
    let fields = (0..).zip(&children).map(|(id, values)| {
        (id, Arc::new(Field::new(format!("type{id}"), values.data_type().clone(), true)))
    });
    let union = UnionArray::try_new(fields.collect(), vec![0, 1].into(), None, children).unwrap();
    let elements = [0, 1].map(|row| ScalarValue::try_from_array(&union, row).unwrap());
    assert_eq!(evaluate("status IN ($1, $2)", elements.into()).unwrap(), "false,true,true,");
    let list = SingleRowListArrayBuilder::new(Arc::new(union)).build_list_scalar();
    let failure = format!("{:?}", evaluate("$1 IS NULL", vec![list]).unwrap_err());
    assert!(failure.contains("both numbers and text"), "{failure}");
}

#[test]
fn a_column_of_doubles_is_not_rounded_for_a_comparison_with_a_decimal() {
    check(&[
        ("ratio > CAST(0 AS DECIMAL(15, 2))", "true,true,true,"),
        ("ratio BETWEEN CAST('0.05' AS DECIMAL(15, 2)) AND 1", "false,true,false,"),
        ("ratio IN (CAST(0 AS DECIMAL(9, 2)), CAST('0.05' AS DECIMAL(9, 2)))", "false,true,false,"),
    ]);
}

#[test]
fn a_scalar_subquery_without_rows_is_null() {
    check(&[
        ("(SELECT count(*) FROM (VALUES (1)) OFFSET 1)", ",,,"),
        ("(SELECT 1 WHERE false) IS NULL", "true,true,true,true"),
        ("coalesce((SELECT 1 LIMIT 0), 5)", "5,5,5,5"),
    ]);
}

#[test]
fn text_among_the_times_of_values_is_a_time() {
    check(&[(
        "(SELECT max(t) - min(t) = INTERVAL '1 hour' FROM (VALUES ('2026-03-28T23:30:00Z'), (TIMESTAMP '2026-03-29 00:30:00')) v(t))",
        "true,true,true,true",
    )]);
}

#[test]
fn a_date_of_any_year_compares_with_a_timestamp() {
    check(&[
        ("DATE '9999-12-31' > now() AND DATE '0001-01-01' < now()", "true,true,true,true"),
        ("day::date + 1000000 > now()", "true,true,true,"),
        ("day::date < TIMESTAMP '2024-03-01 00:00:00.000000001'", "true,true,false,"),
        ("day::timestamp(6) < DATE '9999-12-31'", "true,true,true,"),
        ("day::date IN (TIMESTAMP '2024-03-01', now())", "false,true,false,"),
    ]);
}

#[test]
fn a_time_that_cannot_be_binned_is_an_error() {
    let bin =
        |time: &str| format!("date_bin(INTERVAL '1 day', '{time} 10:00'::timestamp(6))::date");
    assert!(evaluate(&bin("2026-03-01"), Vec::new()).unwrap().starts_with("2026-03-01,"));
    let of_column = "(SELECT date_bin(INTERVAL '1 day', _time) FROM (VALUES ('9999-12-31'::timestamp(6))) t(_time))";
    for call in [&bin("9999-12-31"), of_column] {
        assert!(evaluate(call, Vec::new()).unwrap_err().message().contains("2261"), "{call}");
    }
    let of_nulls = "date_bin(INTERVAL '1 day', day::timestamp)::date";
    assert_eq!(evaluate(of_nulls, Vec::new()).unwrap(), "2024-02-29,2024-03-01,2024-03-02,");
}

#[test]
fn a_date_in_another_form_is_not_ordered_as_text() {
    for date in ["20240301", "03/01/2024", "Mar 1 2024", "1.3.2024", "06/01/24", "10:00"] {
        let failure = evaluate(&format!("day >= '{date}'"), Vec::new()).unwrap_err();
        assert!(failure.message().contains("is not a timestamp"), "{failure:?}");
    }
    check(&[
        ("seen < (SELECT '2024-02-28T23:30:00Z')", "true,false,false,"),
        ("day >= (SELECT '2024-03')", "false,true,true,"),
    ]);
    check(&[("day >= '2024-03'", "false,true,true,"), ("seen > 'm'", "false,true,false,")]);
}

#[test]
fn dates_in_strings_compare_as_instants() {
    check(&[
        ("day >= DATE '2024-03-01'", "false,true,true,"),
        ("day >= '2024-03-01 00:00:01'", "false,false,true,"),
        ("day <= '2024-03-01T00:30:00+01:00'", "true,false,false,"),
        ("day = '2024-03-01T01:00:00+01:00'", "false,true,false,"),
        ("nullif(day, '2024-03-01T01:00:00+01:00') IS NULL", "false,true,false,true"),
        ("nullif(day, '2024-03-01 00:00:00') > '2024-03-01T01:00:00+02:00'", "false,,true,"),
        ("'2024-03-01 12:00:00' > day", "true,true,false,"),
        ("seen >= '2024-03'", "false,,true,"),
        ("'2024' < seen AND day <= '2024/03'", "true,false,false,"),
        ("day < seen", "false,,false,"),
        ("day <= seen", "false,,true,"),
        ("seen < '2024-03-01'", "true,,false,"),
        ("seen <> '2024-03-02 00:00:00'", "true,true,false,"),
    ]);
}
