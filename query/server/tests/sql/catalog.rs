//! Queries that people write by hand on the system catalog, and names with a schema.

use crate::postgres::{connected, first_row};

const TABLES: &str = "CREATE TABLE a (x int, id int PRIMARY KEY); CREATE TABLE names (name text);
    INSERT INTO a VALUES (0, 1), (0, 2); INSERT INTO names VALUES ('a'), ('gone')";

#[test]
fn catalog_queries_have_the_results_of_postgresql() {
    connected(&[r#"{"n":1}"#], async |client| {
        client.batch_execute(TABLES).await.unwrap();
        for (sql, expected) in [
            (
                "SELECT (SELECT count(*) FROM pg_index i WHERE i.indrelid = c.oid) FROM pg_class c WHERE relname = 'a'",
                "1",
            ),
            ("SELECT (SELECT max(a.id) FROM public.a)", "2"),
            (
                "SELECT conrelid::regclass FROM pg_constraint WHERE conrelid::regclass::text = 'a'",
                "a",
            ),
            (
                "SELECT 'DROP ' || oid::regclass FROM pg_class WHERE relname = 'access'",
                "DROP access",
            ),
            ("SELECT relnamespace::regnamespace FROM pg_class WHERE oid = 'A'::regclass", "public"),
            (
                "SELECT atttypid::regtype FROM pg_attribute WHERE attrelid = 'a'::regclass AND attnum = 1",
                "integer",
            ),
            ("SELECT 'public.a'::regclass", "a"),
            ("SELECT (pg_total_relation_size('a'::regclass) = 0) IS TRUE", "f"),
            ("SELECT pg_size_pretty(10239)", "10239 bytes"),
            ("SELECT pg_size_pretty(-10752)", "-11 kB"),
            ("SELECT pg_size_pretty(10485248)", "10 MB"),
            (
                "SELECT count(*) FROM names JOIN information_schema.columns ON table_name = name AND table_schema = 'public'",
                "2",
            ),
        ] {
            assert_eq!(first_row(client, sql).await, [expected], "{sql}");
        }
    });
}

#[test]
fn the_columns_of_an_index_are_numbered_from_zero() {
    connected(&[], async |client| {
        client.batch_execute(TABLES).await.unwrap();
        client.batch_execute("CREATE TABLE k (x int, y int, PRIMARY KEY (y, x))").await.unwrap();
        for (item, expected) in [
            ("indkey", "2 1"),
            ("i.indkey::text", "2 1"),
            ("i.indkey[0]", "2"),
            ("(indkey::int2[])[1]", "1"),
            ("array_to_string(indkey[0:0], ',')", "2"),
            ("array_position(indkey, 1::int2)", "1"),
            ("array_upper(indkey, 1)", "1"),
        ] {
            for other in ["", ", names"] {
                let sql =
                    format!("SELECT {item} FROM pg_index i{other} WHERE indrelid = 'k'::regclass");
                assert_eq!(first_row(client, &sql).await, [expected], "{sql}");
            }
        }
        // JDBC's `getBestRowIdentifier` expands a key in this form.
        let sql = "SELECT count(*) FROM pg_catalog.pg_attribute a JOIN (SELECT i.indrelid,
            information_schema._pg_expandarray(i.indkey) AS keys FROM pg_catalog.pg_index i) i
            ON a.attnum = (i.keys).x AND a.attrelid = i.indrelid WHERE a.attrelid = 'k'::regclass";
        assert_eq!(first_row(client, sql).await, ["2"]);
        assert!(client.simple_query(&sql.replace("keys", "other")).await.is_err());
    });
}

#[test]
fn a_change_fails_instead_of_misreading_a_name() {
    connected(&[], async |client| {
        client.batch_execute(TABLES).await.unwrap();
        for sql in [
            "DELETE FROM names WHERE name NOT IN (SELECT table_name FROM information_schema.columns)",
            "DELETE FROM public.a WHERE EXISTS (SELECT 1 FROM (SELECT 1 AS id) a WHERE a.id = public.a.id)",
        ] {
            assert_eq!(
                client.batch_execute(sql).await.unwrap_err().code().unwrap().code(),
                "0A000"
            );
        }
        let sql = "SELECT count(*) FROM (SELECT public.a.id FROM public.a) a, names";
        assert_eq!(first_row(client, sql).await, ["4"]);
    });
}

#[test]
fn the_limit_of_a_correlated_subquery_can_be_a_parameter() {
    connected(&[], async |client| {
        client.batch_execute(TABLES).await.unwrap();
        let sql = "SELECT (SELECT b.id FROM a b WHERE b.x = a.x ORDER BY 1 LIMIT $1 OFFSET $2) FROM a WHERE $3";
        let rows = client.query(sql, &[&1_i64, &1_i64, &true]).await.unwrap();
        assert_eq!(rows.iter().map(|it| it.get(0)).collect::<Vec<i32>>(), [2, 2]);
    });
}
