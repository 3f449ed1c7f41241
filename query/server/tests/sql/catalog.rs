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
            ("SELECT i.indkey[0] FROM pg_index i WHERE indrelid = 'a'::regclass", "2"),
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
