//! Zarr stores together with the other features. `query/tables/judge` compares them with the Python package.

use std::fs;
use std::io::{self, Read as _};
use std::process::Stdio;

use crate::databases::Shop;
use crate::tensors::check_errors;

const MATRIX: &str = "SELECT 'g/m' AS name, TENSOR<i16> '[[1,2],[3,4],[5,6]]' AS tensor";

#[test]
fn a_store_is_replaced_whole_and_other_files_never_are() {
    let shop = Shop::new("");
    let path = shop.cache.path().join("a.zarr");
    let write =
        |query: &str| format!("COPY ({query}) TO '{}' OPTIONS (chunks '2,1')", path.display());
    let read = format!("SELECT * FROM read_zarr('{}')", path.display());
    shop.run(&format!("{}; {}", write("SELECT 'old', TENSOR '[1]'"), write(MATRIX))).unwrap();
    check_errors(
        &shop,
        &[
            (&write(&format!("{MATRIX} UNION ALL SELECT 'b', NULL")), "cannot hold a null"),
            (&write(&format!("{MATRIX} UNION ALL SELECT 'g', TENSOR '[1]'")), "within another"),
            (&write("SELECT '../b', TENSOR '[1]'"), "cannot be the name"),
            (&write("SELECT 'b', TENSOR '[1]', ['x', 'y'] AS dimensions"), "each of the 1 axes"),
            (&write(MATRIX).replace("chunks", "version"), "has no option version '2,1'"),
        ],
    );
    fs::write(path.join("g/notes.txt"), "mine").unwrap();
    check_errors(
        &shop,
        &[(&write("SELECT 'b', TENSOR '[1]'"), "`g/notes.txt`, which is not part of a Zarr store")],
    );
    shop.check(&read, "name,dtype,shape,dimensions,attributes,tensor\ng/m,i16,\"[3,2]\",,{},\"[[1,2],[3,4],[5,6]]\"\n");
    let server = shop.serve();
    let ask = |sql: &str| server.ask("POST /sql", "Content-Type: application/sql\r\n", sql).body;
    assert!(ask(&read).contains("does not read files"));
    assert!(ask(&write(MATRIX)).contains("read-only"));
}

#[test]
fn a_store_in_an_object_store_is_written_once_and_sliced() {
    let (shop, url) = (Shop::new(""), "'memory:///data/a'");
    let write = format!("COPY ({MATRIX}) TO {url} STORED AS zarr OPTIONS (version 2, chunks 1)");
    shop.check(
        &format!("{write}; SELECT name, tensor[::-2, 1] AS t FROM read_zarr({url})"),
        "name,t\ng/m,\"[6,2]\"\n",
    );
    let other = "COPY (SELECT 1) TO 'memory:///data/a/b.csv'";
    for before in [&write, other] {
        check_errors(&shop, &[(&format!("{before}; {write}"), "cannot be replaced atomically")]);
    }
}

#[test]
fn a_query_fails_if_its_array_is_replaced() {
    let shop = Shop::new("");
    let path = format!("'{}'", shop.cache.path().join("a.zarr").display());
    let write = format!("COPY ({MATRIX}) TO {path}");
    shop.check(&write, "count\n1\n");
    let endless = format!(
        "SELECT tensor[i % 2, 0], repeat('x', 2000) FROM {path}, generate_series(1, 1000000000000) AS s (i)"
    );
    let mut command = shop.command(&endless);
    let mut reader = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut rows = reader.stdout.take().unwrap();
    rows.read_exact(&mut [0]).unwrap();
    shop.check(&write, "count\n1\n");
    io::copy(&mut rows.by_ref().take(1 << 30), &mut io::sink()).unwrap();
    drop(rows);
    let error = String::from_utf8(reader.wait_with_output().unwrap().stderr).unwrap();
    assert!(error.contains("has changed while the query was reading"), "{error}");
}

#[test]
fn rows_are_read_from_an_array_that_exceeds_memory_and_a_corrupt_chunk_stores_nothing() {
    let shop = Shop::new("CREATE TABLE points (i BIGINT, v VECTOR(2))");
    let path = shop.cache.path().join("a.zarr");
    let array = r#"{"zarr_format":2,"shape":[1000000000000,2],"chunks":[2,2],"dtype":"|u1","fill_value":7,"order":"C"}"#;
    fs::create_dir(&path).unwrap();
    for (name, content) in [(".zarray", array), ("1.0", "abcd"), ("3.0", "abc")] {
        fs::write(path.join(name), content).unwrap();
    }
    let from = format!("FROM '{}'", path.display());
    let insert = |last: u8| {
        format!(
            "INSERT INTO points SELECT i, tensor[i]::vector {from}, generate_series(1, {last}) AS s (i)"
        )
    };
    check_errors(
        &shop,
        &[
            (&insert(6), "chunk 3.0: not valid Zarr data: a chunk has 3 bytes instead of 4"),
            (&format!("SELECT tensor {from}"), "read a part of the array"),
        ],
    );
    shop.check(
        &format!("{}; SELECT * FROM points ORDER BY i", insert(3)),
        "i,v\n1,\"[7,7]\"\n2,\"[97,98]\"\n3,\"[99,100]\"\n",
    );
    for (limit, end, expected) in [
        ("--max-memory=64MiB", 33_554_432, "memory limit"),
        ("--max-time=300ms", 9_000_000, "was ended after"),
    ] {
        let output =
            shop.command(&format!("SELECT tensor[8:{end}] {from}")).arg(limit).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    }
}
