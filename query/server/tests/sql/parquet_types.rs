//! The Parquet types UUID and JSON.

use std::path::Path;

use datafusion::parquet::basic::LogicalType;
use datafusion::parquet::data_type::{ByteArrayType, FixedLenByteArrayType};
use datafusion::parquet::file::reader::{FileReader as _, SerializedFileReader};

use crate::databases::Shop;
use crate::files::{Local, parquet};

const UUID: &str = "550e8400-e29b-41d4-a716-446655440000";

/// Returns a file whose column `u` has [`UUID`] and another value.
fn two_uuids() -> Vec<u8> {
    let ids = [0x550e_8400_e29b_41d4_a716_4466_5544_0000_u128, 1];
    let ids = ids.map(|it| it.to_be_bytes().to_vec().into());
    parquet::<FixedLenByteArrayType>("required fixed_len_byte_array(16) u (UUID);", &[&ids])
}

#[test]
fn a_uuid_of_parquet_equals_that_of_a_table() {
    let shop =
        Shop::new(&format!("USE shop; CREATE TABLE t (u UUID); INSERT INTO t VALUES ('{UUID}')"));
    let local = Local::new();
    local.write("a.parquet", two_uuids());
    let file = format!("'{}' f", local.path("a.parquet").display());
    for rows in [
        format!("t JOIN {file} USING (u)"),
        format!("t JOIN {file} ON t.u = f.u"),
        format!("t JOIN {file} ON t.u::TEXT = f.u::TEXT"),
        format!("t WHERE u IN (SELECT u FROM {file})"),
        format!("{file} WHERE u NOT IN (SELECT u FROM t)"),
    ] {
        shop.check(&format!("SELECT count(*) FROM {rows}"), "\n1\n");
    }
    shop.run(&format!(
        "CREATE TABLE copied AS SELECT * FROM {file}; INSERT INTO t SELECT u FROM {file}"
    ))
    .unwrap();
    shop.check(
        &format!("SELECT count(*) FROM t JOIN copied USING (u) WHERE u = '{UUID}'"),
        "\n2\n",
    );
}

#[test]
fn a_uuid_of_parquet_is_compared_and_cast_by_its_text() {
    let mut local = Local::new();
    local.write("a.parquet", two_uuids());
    for condition in [format!("u = '{UUID}'"), format!("u IN ('{}', NULL)", UUID.to_uppercase())] {
        let found = local.csv(&format!("SELECT u::TEXT AS u FROM '@/a.parquet' WHERE {condition}"));
        assert_eq!(found, format!("u\n{UUID}\n"), "{condition}");
    }
}

#[test]
fn a_written_column_is_a_uuid_only_if_it_was_one() {
    let mut local = Local::new();
    let columns =
        "required fixed_len_byte_array(16) u (UUID); required fixed_len_byte_array(16) hash;";
    let value = [vec![7; 16].into()];
    std::fs::create_dir(local.path("d")).unwrap();
    local.write("d/a.parquet", parquet::<FixedLenByteArrayType>(columns, &[&value, &value]));
    let count = local.csv(
        "CREATE EXTERNAL TABLE t STORED AS PARQUET LOCATION '@/d/'; INSERT INTO t SELECT * FROM t;
         COPY t TO '@/d/b.parquet'; COPY (SELECT * FROM '@/d/a.parquet') TO '@/d/c.parquet'; SELECT count(*) AS n FROM t",
    );
    assert_eq!(count, "n\n5\n");
    for entry in std::fs::read_dir(local.path("d")).unwrap() {
        let path = entry.unwrap().path();
        assert_eq!(logical_types(&path), [Some(LogicalType::Uuid), None], "{path:?}");
    }
}

#[test]
fn text_beside_json_of_parquet_is_exported_as_text() {
    let mut local = Local::new();
    let column = "required group s { required binary j (JSON); }";
    local.write("a.parquet", parquet::<ByteArrayType>(column, &[&["{}".into()]]));
    let sql =
        "COPY (SELECT s.j::text AS j FROM '@/a.parquet' UNION ALL SELECT 'x') TO '@/b.parquet'";
    assert_eq!(local.csv(sql), "count\n2\n");
    assert_eq!(logical_types(&local.path("b.parquet")), [Some(LogicalType::String)]);
}

fn logical_types(path: &Path) -> Vec<Option<LogicalType>> {
    let file = SerializedFileReader::try_from(path).unwrap();
    let columns = file.metadata().file_metadata().schema_descr().columns();
    columns.iter().map(|it| it.logical_type_ref().cloned()).collect()
}
