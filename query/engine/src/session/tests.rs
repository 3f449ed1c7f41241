//! Runs the statements that the session itself implements, without a server.

use std::time::Duration;

use pyralog_client::Security;
use pyralog_values::column::Reader;
use pyralog_values::{Environment, Type, text};

use super::{Session, parse};
use crate::bridge::Bridge;
use crate::failure::Failure;
use crate::follow::CollectedRows;
use crate::limits::STACK_BYTES;
use crate::settings::{IcebergSettings, Settings};

fn session() -> Session {
    let settings = Settings {
        servers: Vec::new(),
        security: Security::default(),
        timeout: Duration::ZERO,
        memory: 1 << 28,
        time: None,
        rows: None,
        files: true,
        file_roots: [].into(),
        iceberg: IcebergSettings::default(),
        threads: 2,
        cache: None,
        shared_cache: None,
    };
    Session::new(settings).unwrap()
}

/// Returns the rows of a statement, separated by semicolons.
async fn rows(session: &mut Session, sql: &str) -> Result<String, Failure> {
    let (mut collected, mut lines) = (CollectedRows::default(), Vec::new());
    session.run(&parse(sql)?[0], &mut collected).await?;
    for batch in collected.rows {
        let (schema, environment) = (batch.schema(), Environment::of_schema(&batch.schema()));
        for row in 0..batch.num_rows() {
            let cells = schema.fields().iter().zip(batch.columns()).map(|(field, values)| {
                let own = Type::of_field(field);
                Reader::new(&own, values)
                    .get(row)
                    .non_null()
                    .map_or_default(|it| text::to_string(&own, it, &environment))
            });
            lines.push(cells.collect::<Vec<_>>().join("|"));
        }
    }
    Ok(lines.join(";"))
}

/// Runs statements in one session. Each has its rows, or the SQLSTATE code of its error.
fn check(script: &'static [(&str, &str)]) {
    let run = async move || {
        let mut session = session();
        for (sql, expected) in script {
            match rows(&mut session, sql).await {
                Ok(rows) => assert_eq!(rows, *expected, "{sql}"),
                Err(failure) => assert_eq!(failure.sqlstate(), Some(*expected), "{sql}: {failure}"),
            }
        }
        Ok(())
    };
    let thread = std::thread::Builder::new()
        .stack_size(STACK_BYTES)
        .spawn(move || Bridge::start(2).unwrap().run_last(run()));
    thread.unwrap().join().unwrap().unwrap();
}

#[test]
fn a_temporary_table_changes_only_if_the_whole_statement_succeeds() {
    check(&[
        ("CREATE TEMP TABLE T (n int NOT NULL, s varchar(3) DEFAULT 'new')", ""),
        ("INSERT INTO t (n) VALUES (1), (2.5)", "2"),
        ("INSERT INTO t VALUES (4, DEFAULT), (5, 'long')", "22001"),
        ("UPDATE t SET n = nullif(n, 3)", "23502"),
        ("UPDATE t SET s = u.s FROM (VALUES (3, 'old')) u (n, s) WHERE t.n = u.n", "1"),
        ("SELECT * FROM t", "1|new;3|old"),
        ("DELETE FROM t WHERE false", "0"),
        ("DELETE FROM t WHERE n < (SELECT max(n) FROM t)", "1"),
        ("DESCRIBE t", "n|integer|YES;s|character varying(3)|YES"),
        ("TRUNCATE t", "1"),
    ]);
}

#[test]
fn a_view_can_hide_the_table_that_it_reads_but_cannot_read_itself() {
    check(&[
        ("CREATE TABLE t AS SELECT 1 AS n", ""),
        ("CREATE VIEW t AS SELECT n + 1 AS n FROM t", ""),
        ("CREATE VIEW v (m) AS SELECT n * 10 FROM t", ""),
        ("WITH t AS (SELECT 0 AS n) SELECT m FROM v", "20"),
        ("CREATE OR REPLACE VIEW t AS SELECT m AS n FROM v", "42P17"),
        ("DROP VIEW t", "2BP01"),
        ("DROP VIEW t CASCADE", ""),
        ("SELECT * FROM t", "1"),
    ]);
}

#[test]
fn the_arguments_of_execute_are_parameters() {
    check(&[
        ("PREPARE p (int) AS SELECT $1 / 2, $2 + 1.5", ""),
        ("EXECUTE p (6.6, '1')", "3|2.5"),
        ("DEALLOCATE p", ""),
        ("EXECUTE p (1, 2)", "26000"),
    ]);
}
