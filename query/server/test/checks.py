"""Checks with psql, psycopg, asyncpg, pg8000 and SQLAlchemy. Each must pass on both Pyralog and PostgreSQL."""

import asyncio
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID

import asyncpg
import pg8000.native  # type: ignore[import-untyped]
import psycopg
import sqlalchemy
from psycopg.pq import TransactionStatus

Connection = psycopg.Connection[tuple[Any, ...]]

NOON = datetime(2026, 7, 1, 12, 0, 0, 123456, tzinfo=UTC)
PASSWORD = "seven-green-pencils"
PATH = 'it\'s "x", \\'
# Values with the name of their type.
VALUES: list[tuple[Any, str]] = [
    (True, "bool"),
    (-7, "smallint"),
    (70_000, "int"),
    (-(2**63), "bigint"),
    (2.5, "float8"),
    (float("-inf"), "float8"),
    (Decimal("-12345.678"), "numeric"),
    (Decimal("0.000000000000012"), "numeric"),
    (Decimal("5E+8"), "numeric"),
    (Decimal("0"), "numeric"),
    (Decimal("1" * 45 + ".5"), "numeric"),
    (PATH + " é", "text"),
    (b"\x00\xff\\", "bytea"),
    (date(1999, 12, 31), "date"),
    (time(23, 59, 1, 500), "time"),
    (datetime(9999, 12, 31, 1, 2, 3), "timestamp"),
    (NOON.astimezone(timezone(timedelta(hours=5, minutes=30))), "timestamptz"),
    (datetime(1880, 1, 1, tzinfo=UTC), "timestamptz"),
    (timedelta(days=3, seconds=3600, microseconds=50), "interval"),
    (timedelta(days=-1, seconds=10), "interval"),
    (timedelta(days=10), "interval"),
    (timedelta(0), "interval"),
    (UUID(int=0xAB << 100), "uuid"),
    ([1, None, -70_000], "int[]"),
    ([True, False], "bool[]"),
    ([b"\x00", b""], "bytea[]"),
    ([Decimal("1.5"), Decimal("-0.25")], "numeric[]"),
    ([NOON], "timestamptz[]"),
    ([timedelta(days=1, seconds=5)], "interval[]"),
    ([UUID(int=5), None], "uuid[]"),
]


@dataclass
class Server:
    port: int
    is_postgres: bool
    create: Callable[[str], None]
    """Creates a table with three rows."""
    widen: Callable[[str], None]
    """Adds a row whose `status` is 0.5, which changes the type of that column."""

    def connect(self, autocommit: bool = True, options: str = "") -> Connection:
        return psycopg.connect(self.url("postgresql"), autocommit=autocommit, options=options)

    def url(self, scheme: str) -> str:
        return f"{scheme}://ann:{PASSWORD}@127.0.0.1:{self.port}/pyralog"


def one(connection: Connection, sql: str, *parameters: object, binary: bool = False) -> Any:  # noqa: ANN401
    """Returns the first value of a result, or the SQLSTATE of the error."""
    try:
        cursor = connection.execute(sql, parameters or None, binary=binary)
        return cursor.fetchall()[0][0] if cursor.description else cursor.statusmessage
    except psycopg.Error as error:
        if error.sqlstate == "XX000" or not error.sqlstate:
            return repr(error)
        return error.sqlstate


def expect(connection: Connection, *cases: tuple[Any, ...]) -> None:
    """Runs statements in order. A case is the SQL, its parameters, and the expected result of `one`."""
    results = [(case, one(connection, *case[:-1])) for case in cases]
    wrong = [f"{case!r:.300} gives {result!r}" for case, result in results if result != case[-1]]
    assert not wrong, "\n".join(wrong)


def check_values_keep_their_type_in_text_and_binary(server: Server) -> None:
    with server.connect(options="-c TimeZone=Europe/Berlin") as connection:
        for placeholder, binary in (("%t", False), ("%b", True)):
            results = [(value, one(connection, f"SELECT {placeholder}", value, binary=binary)) for value, _ in VALUES]
            wrong = [(value, got) for value, got in results if got != value or type(got) is not type(value)]
            assert not wrong, (placeholder, wrong)


def check_array_and_uuid_results(server: Server) -> None:
    texts = [PATH, "", "NULL", None, "{a b}"]
    with server.connect() as connection:
        for binary in (False, True):
            assert one(connection, "SELECT %s::text[]", texts, binary=binary) == texts
            assert one(connection, "SELECT %s::int[]", [], binary=binary) == []
            assert one(connection, "SELECT NULL::int[]", binary=binary) is None
            row = connection.execute("SELECT *, trace::uuid AS id FROM access WHERE ok", binary=binary).fetchall()[0]
            assert row[-1] == UUID(int=5), row
            sql = "SELECT array_agg(status ORDER BY status)"
            cursor = connection.execute(f"{sql} FROM access", binary=binary)
            assert cursor.description and cursor.description[0].type_display == "int8[]"
            assert cursor.fetchall() == [([200, 302, 500],)]
        expect(
            connection,
            ("SELECT %s::text::uuid", "{" + "AB" * 16 + "}", UUID("ab" * 16)),
            (f"SELECT count(*) FROM access WHERE trace::uuid IN ('{5:032}')", 1),
            ("SELECT count(*) FROM access WHERE trace::uuid = ANY(%s)", [f"{5:032}"], 1),
            ("SELECT path::uuid FROM access", "22P02"),
        )


def check_scram(server: Server) -> None:
    with psycopg.connect(server.url("postgresql"), require_auth="scram-sha-256") as connection:
        assert connection.execute("SELECT current_user").fetchall() == [("ann",)]
    try:
        psycopg.connect(server.url("postgresql"), password="guess").close()
    except psycopg.OperationalError:
        return
    raise AssertionError("a wrong password was accepted")


def check_parameters(server: Server) -> None:
    count = "SELECT count(*) FROM access WHERE "
    with server.connect() as connection:
        expect(
            connection,
            (count + "status >= %s", "302", 2),
            (count + "status = %s", None, 0),
            (count + "ms > %s", Decimal("2.5"), 2),
            (count + "ms > 2.5 AND 1 / %s > 0.00003", Decimal("30000"), 2),
            (count + "ok = %s", "yes", 1),
            (count + "path LIKE %s || '%%'", "/", 2),
            (count + "path LIKE %s ESCAPE '/'", "//lo%", 1),
            (count + "path LIKE %s ESCAPE '/'", "///_%", 0),
            (count + "path LIKE %s ESCAPE '/'", "%\\", 1),
            (count + "path = %s", "x' OR true --", 0),
            (count + "trace::uuid = %s", UUID(int=5), 1),
            (count + "status = ANY(%t)", [200, None, 302], 2),
            (count + "status = ANY(%b)", [200, 302, 2**40], 2),
            (count + "status = ANY(%s)", [], 0),
            (count + "status <> ALL(%s)", [200], 2),
            (count + "status <> ALL(%s)", [200, None], 0),
            (count + "status > ANY(%s)", [400, 300], 2),
            (count + "path = ANY(%s)", [PATH, "NULL", "/"], 2),
            (count + "ms = ANY(%s)", [Decimal("2.5"), Decimal("41")], 2),
            (count + "status = %s", "abc", "22P02"),
            (count + "status = %s", "9" * 20, "22003"),
            ("SELECT status FROM access ORDER BY 1 LIMIT %s OFFSET %s", 1, "2", 500),
            ("SELECT %s + %s", 1, 1, 2),
            ("SELECT min(status) ^ %s FROM access", 2, 40000),
            ("SELECT %s, %s", 1, 1, 1),
            ("SELECT coalesce(%s, 5)", None, 5),
            ("SELECT sum(n) FROM generate_series(1, %s) AS t(n)", 4, 10),
            ("SELECT sum(n) FROM unnest(%s::int[]) AS t(n)", [1, 2], 3),
            ("SELECT date_trunc(%s, %s - %s)", "day", NOON, timedelta(days=1), datetime(2026, 6, 30, tzinfo=UTC)),
            ("SELECT date_part(%s, %s)", "year", NOON, 2026),
            ("SELECT now() - %s < now()", timedelta(hours=1), True),
            ("SELECT '\\x00ff'::bytea", b"\x00\xff"),
        )


def check_error_codes(server: Server) -> None:
    with server.connect() as connection:
        expect(
            connection,
            ("SELEC 1", "42601"),
            ("SELECT * FROM missing", "42P01"),
            ("SELECT missing FROM access", "42703"),
            ("SELECT path FROM access a, access b", "42702"),
            ("SELECT missing(1)", "42883"),
            ("SELECT sqrt(1, 2, 3)", "42883"),
            ("SELECT path, count(*) FROM access", "42803"),
            ("SELECT 1 / (status - 200) FROM access", "22012"),
            ("SELECT (status * 1000)::smallint FROM access", "22003"),
            ("SELECT path::int FROM access", "22P02"),
            ("SELECT 'never'::timestamp", "22007"),
            ("SELECT $1", "42P02"),
            ("SHOW missing", "42704"),
            ("SET statement_timeout = '50ms'", "SET"),
            ("SELECT count(*) FROM generate_series(1, 200000000) AS t(n) WHERE n % 7 = 8", "57014"),
        )


def check_transactions(server: Server) -> None:
    with server.connect() as connection:
        expect(connection, ("SAVEPOINT a", "25P01"), ("BEGIN", "BEGIN"), ("SELECT 1 / 0", "22012"))
        assert connection.info.transaction_status == TransactionStatus.INERROR
        expect(
            connection,
            ("SELECT 1", "25P02"),
            ("SELECT %s", 1, "25P02"),
            ("COMMIT", "ROLLBACK"),
            ("BEGIN", "BEGIN"),
            ("SET TIME ZONE 'Asia/Tokyo'", "SET"),
            ("SAVEPOINT a", "SAVEPOINT"),
            ("SET TIME ZONE 'Europe/Paris'", "SET"),
            ("ROLLBACK TO b", "3B001"),
            ("ROLLBACK TO a", "ROLLBACK"),
            ("SHOW timezone", "Asia/Tokyo"),
            ("RELEASE a", "RELEASE"),
            ("SET LOCAL timezone = 'Europe/Rome'", "SET"),
            ("SHOW timezone", "Europe/Rome"),
            ("COMMIT", "COMMIT"),
            ("BEGIN; RESET timezone; ABORT", "BEGIN"),
            ("SHOW timezone", "Asia/Tokyo"),
        )


def check_time_zones(server: Server) -> None:
    with server.connect(options="-c TimeZone=America/New_York") as connection:
        # PostgreSQL converts a literal only once, when it prepares the statement.
        connection.prepare_threshold = None
        for statement, hours in [
            ("SET a.b = 1", -4),
            ("SET TIME ZONE 'europe/berlin'", 2),
            ("SET timezone TO 'UTC+3'", -3),
            ("SET TIME ZONE '+03:00'", -3),
            ("SET TIME ZONE -7", -7),
            ("SET TIME ZONE INTERVAL '+05:30' HOUR TO MINUTE", 5.5),
            ("SET TIME ZONE DEFAULT", -4),
            ("SELECT set_config('TimeZone', 'Asia/Tokyo', false)", 9),
        ]:
            connection.execute(statement)
            for binary in (False, True):
                got = one(connection, "SELECT '2026-07-01 12:00:00.123456'::timestamptz", binary=binary)
                assert got == NOON - timedelta(hours=hours), (statement, got)
        assert connection.info.parameter_status("TimeZone") == "Asia/Tokyo"
        result = connection.execute("SELECT %s", (NOON,)).pgresult
        assert result
        assert (result.get_value(0, 0) or b"").startswith(b"2026-07-01 21:00:00.123456+09")
        assert abs(one(connection, "SELECT now()") - datetime.now(UTC)) < timedelta(minutes=10)
        expect(connection, ("SET TIME ZONE 'Mars/Base'", "22023"), ("SHOW TIME ZONE", "Asia/Tokyo"))


def check_session_state(server: Server) -> None:
    with server.connect() as connection, server.connect() as other:
        view = "CREATE TEMPORARY VIEW failed AS SELECT path FROM access WHERE status >= 300"
        expect(connection, (view, "CREATE VIEW"), (view, "42P07"))
        expect(other, ("SELECT * FROM failed", "42P01"))
        connection.pgconn.prepare(b"named", b"SELECT 1")
        expect(
            connection,
            ("SELECT count(*) FROM failed WHERE path <> %s", "/login", 1),
            ("DROP VIEW failed", "DROP VIEW"),
            ("DROP VIEW failed", "42P01"),
            ("DROP VIEW IF EXISTS failed", "DROP VIEW"),
            ("DEALLOCATE named", "DEALLOCATE"),
            ("DEALLOCATE named", "26000"),
            ("DEALLOCATE ALL", "DEALLOCATE ALL"),
            (view, "CREATE VIEW"),
            ("SET application_name = 'report'", "SET"),
            ("SELECT current_setting('application_name')", "report"),
            ("DISCARD ALL", "DISCARD ALL"),
            ("SHOW application_name", ""),
            ("SELECT * FROM failed", "42P01"),
            ("SELECT current_user, session_user", "ann"),
            ("WITH t AS (SELECT current_user AS u) SELECT u FROM t", "ann"),
            ("WITH access AS (SELECT count(*) AS n FROM access) SELECT n FROM access", 3),
            ("SELECT ';' -- é;\n; SELECT 2;", ";"),
        )


def check_cursors(server: Server) -> None:
    with server.connect(autocommit=False) as connection, connection.cursor("rows") as cursor:
        cursor.execute("SELECT status FROM access WHERE status > %s ORDER BY 1", (0,))
        assert cursor.fetchmany(2) == [(200,), (302,)]
        assert one(connection, "SELECT 1") == 1
        assert cursor.fetchall() == [(500,)]
        assert cursor.fetchone() is None


def check_idle_connections_hold_no_query_slot(server: Server) -> None:
    with ExitStack() as stack:
        for _ in range(70):
            connection = stack.enter_context(server.connect(autocommit=False))
            expect(connection, ("DECLARE unread CURSOR FOR SELECT 1", "DECLARE CURSOR"), ("SELECT %s", 1, 1))


def check_an_oversized_query_gets_a_response(server: Server) -> None:
    with server.connect() as connection:
        text = "x" * 1_100_000
        result = len(text) if server.is_postgres else "54000"
        expect(connection, (f"SELECT length('{text}')", result), ("SELECT length(%s)", text, result), ("SELECT 1", 1))


def check_asyncpg(server: Server) -> None:
    async def run() -> None:
        connection = await asyncpg.connect(server.url("postgresql"))
        for value, name in VALUES:
            assert await connection.fetchval(f"SELECT $1::{name}", value) == value, value
        sql = "SELECT count(*) FROM access WHERE status = ANY($1) AND path <> ALL($2) AND ms < $3"
        assert await connection.fetchval(sql, [200, 302], ["/"], 100) == 1
        assert await connection.fetchval("SELECT count(*) FROM access WHERE trace::uuid = $1", UUID(int=5)) == 1
        assert await connection.fetchval("SELECT count(*) FROM generate_series(1, $1::int)", 3) == 3
        day, sql = timedelta(days=1), "SELECT count(*) FROM generate_series($1::timestamptz, $2, $3)"
        assert await connection.fetchval(sql, NOON, NOON + day, day / 4) == 5
        sql = "SELECT count(*) FROM generate_series($1, $2, interval '1 day')"
        assert await connection.fetchval(sql, NOON, NOON + day) == 2
        sql = "SELECT count(*) FROM generate_series($1::timestamptz, $2, $3) AS g, (SELECT 1 FROM access LIMIT 1) AS a"
        assert await connection.fetchval(sql, NOON, NOON + day, day / 4) == 5
        sql = "SELECT count(*) FROM access WHERE ms IN (SELECT ms FROM access ORDER BY ms LIMIT $1 OFFSET $2)"
        assert await connection.fetchval(sql, 1, 1) == 1
        assert await connection.fetchval("SELECT (SELECT count(*) FROM public.access WHERE status = $1)", 302) == 1
        sql = "SELECT (SELECT n.nspname FROM pg_namespace n WHERE n.oid = c.relnamespace) FROM pg_class c"
        assert await connection.fetchval(f"{sql} WHERE relname = 'access'") == "public"
        sql = "SELECT $1 AT TIME ZONE $2 FROM access"
        assert await connection.fetchval(sql, NOON, "Asia/Tokyo") == NOON.replace(hour=21, tzinfo=None)
        assert await connection.fetchval(sql, NOON, None) is None
        assert await connection.fetchval("SELECT $1::timestamptz - $2::interval", NOON, timedelta(0)) == NOON
        assert await connection.fetchval("SELECT 1 UNION SELECT 2.5 ORDER BY 1 DESC") == 2.5
        async with connection.transaction():
            assert [row[0] async for row in connection.cursor("SELECT ok FROM access", prefetch=2)][:2] == [True, False]
        await connection.reset()
        await connection.close()

    asyncio.run(run())


def check_parameters_take_the_types_of_other_operands(server: Server) -> None:
    cases: list[tuple[Any, ...]] = [
        ("status IN (0.5, $1)", Decimal("200.4"), 0),
        ("coalesce(status, $1) = 200", 5, 1),
        ("greatest(status, $1) = 1000", 1000, 3),
        ("nullif(ms, $1) IS NULL", 2.5, 1),
        ("CASE WHEN ok THEN status ELSE $1 END > 300", 1000, 2),
        ("CASE status WHEN $1 THEN true END", 302, 1),
        ("CASE WHEN $1 THEN ok END OR NOT $2", True, True, 1),
        ("$1 BETWEEN status AND 900", 302, 2),
        ("(status, ms) > ($1, $2)", 302, 5.5, 2),
        ("CASE WHEN ok THEN $1 ELSE status + $2 END > 400", 1000, 1, 2),
        ("status IN (SELECT 302::bigint UNION SELECT $1)", 200, 2),
        ("status IN (SELECT n FROM (VALUES (302), ($1)) v(n))", 200, 2),
        ("ms = $1 OR status = $1", 2.5, 1),
        ("extract(month FROM DATE '2026-03-01') * $1 > 1", Decimal("0.5"), 3),
        ("floor($1) = round($2)", 2.5, 2.1, 3),
        ("left(path, $1) = substr('/l', $2, $3)", 2, 1, 2, 1),
        ("round(status::numeric, $1) = power(10, $2) * 3", -2, 2.0, 1),
    ]

    async def run() -> None:
        connection = await asyncpg.connect(server.url("postgresql"))
        await connection.execute("CREATE TABLE typed AS SELECT status, path, ms, ok FROM access")
        for table in ("access", "typed"):
            for condition, *values, expected in cases:
                count = await connection.fetchval(f"SELECT count(*) FROM {table} WHERE {condition}", *values)
                assert count == expected, (table, condition, count)
        # An operand has the type of the other operand, and not that of the assigned column.
        for change, value, expected in [
            ("UPDATE typed SET status = ms * $1 WHERE ms = 41 RETURNING status", 1.1, 45),
            ("UPDATE typed SET ms = status / $1 WHERE status = 45 RETURNING ms", 2, 22),
            ("INSERT INTO typed (status) VALUES (100.0 * $1) RETURNING status", Decimal("1.5"), 150),
            ("UPDATE typed SET ms = (status + $1) / $1 WHERE status = 45 RETURNING ms", 2, 23),
            ("UPDATE typed SET ms = status * 1.0 / $1 WHERE status = 45 RETURNING ms", 2, 22.5),
            ("INSERT INTO typed (ms) VALUES (7 / $1) RETURNING ms", 2, 3),
        ]:
            assert await connection.fetchval(change, value) == expected, change
        sql = "SELECT array_remove(ARRAY[1, 2, 1], 1) = ARRAY[2], round(status) / 2 FROM typed WHERE status = 45"
        assert tuple(await connection.fetchrow(sql) or ()) == (True, 22.5)
        await connection.execute("DROP TABLE typed")
        await connection.close()

    asyncio.run(run())


def check_pg8000_continues_after_an_error(server: Server) -> None:
    connection = pg8000.native.Connection("ann", "127.0.0.1", "pyralog", server.port, PASSWORD, timeout=30)
    for sql, code in [
        ("SELEC :n", "42601"),
        ("SELECT * FROM missing WHERE status = :n", "42P01"),
        ("SELECT missing FROM access WHERE status = :n", "42703"),
        ("SELECT path, count(*) FROM access WHERE status = :n", "42803"),
    ]:
        for start in ("SELECT 1", "BEGIN"):
            connection.run(start)
            try:
                raise AssertionError(connection.run(sql, n=1))
            except pg8000.native.DatabaseError as error:
                assert error.args[0]["C"] == code, error
            connection.run("ROLLBACK")
            assert connection.run("SELECT path FROM access WHERE status = :n", n=200) == [["/"]]
    connection.close()


def check_a_cast_column_keeps_its_name(server: Server) -> None:
    with server.connect() as connection:
        cursor = connection.execute("SELECT status::text, a.ms::text::float8, ok::text AS b FROM access a")
        assert [column.name for column in cursor.description or []] == ["status", "ms", "b"]


def check_a_changed_result_type_is_never_misread(server: Server) -> None:
    async def run() -> None:
        connection = await asyncpg.connect(server.url("postgresql"))
        sql = "SELECT sum(status) FROM widened"
        statement = await connection.prepare(sql)
        assert await connection.fetchval(sql) == 1002
        server.widen("widened")
        # asyncpg prepares the statements of its own cache again.
        assert await connection.fetchval(sql) == 1002.5
        (error,) = await asyncio.gather(statement.fetchval(), return_exceptions=True)
        assert isinstance(error, asyncpg.InvalidCachedStatementError), error
        await connection.close()

    server.create("widened")
    asyncio.run(run())


def check_sqlalchemy_reflection(server: Server) -> None:
    engine = sqlalchemy.create_engine(server.url("postgresql+psycopg"))
    inspector = sqlalchemy.inspect(engine)
    assert "public" in inspector.get_schema_names()
    assert "access" in inspector.get_table_names()
    assert inspector.has_table("access")
    assert not inspector.has_table("missing")
    metadata = sqlalchemy.MetaData()
    metadata.reflect(engine, schema="public", views=True)
    table = metadata.tables["public.access"]
    types = [str(table.c[name].type) for name in ("status", "path", "ms", "ok")]
    assert types == ["BIGINT", "TEXT", "DOUBLE PRECISION", "BOOLEAN"], types
    assert not (table.primary_key.columns or table.indexes or table.foreign_keys)
    with engine.connect() as connection:
        query = table.select().where(table.c.status.in_([200, 302]), table.c.path.startswith("/l")).limit(5)
        assert [row.status for row in connection.execute(query)] == [302]
    engine.dispose()


def check_alembic_sees_no_logs(server: Server) -> None:
    engine = sqlalchemy.create_engine(server.url("postgresql+psycopg"))
    with engine.connect() as connection:
        connection.exec_driver_sql("CREATE TABLE alembic_version (version_num varchar(32) PRIMARY KEY)")
        inspector = sqlalchemy.inspect(connection)
        # In PostgreSQL, the logs are tables.
        assert inspector.get_table_names() == ["alembic_version"] or server.is_postgres
        assert "status" in [column["name"] for column in inspector.get_columns("access")]
    engine.dispose()


def check_process_id(server: Server) -> None:
    with server.connect() as connection:
        assert connection.execute("SELECT pg_backend_pid()").fetchone() == (connection.info.backend_pid,)


def check_psql(server: Server) -> None:
    wrong = []
    for command, expected in [
        ("\\dt", "public|access|table"),
        ("\\d", "public|access|table"),
        ("\\d access", "status|bigint"),
        ("\\dn", "public"),
        ("\\dt+", "public|access|table"),
        ("\\d+ access", "status|bigint"),
        ("\\df", ""),
        ("SELECT cardinality(ARRAY(SELECT e.enumlabel FROM pg_enum e WHERE e.enumtypid = t.oid)) FROM pg_type t", "0"),
        ("\\l", "|"),
        ("SELECT 1 AS a; SELECT path FROM access WHERE ok", "1\n/\n"),
        ("SELECT INTERVAL '14 months 1 day 90 minutes'", "1 year 2 mons 1 day 01:30:00"),
    ]:
        arguments = ["psql", "-XAt", server.url("postgresql"), "-c", command]
        done = subprocess.run(arguments, capture_output=True, text=True, check=False)
        if expected not in done.stdout or done.stderr:
            wrong.append((command, done.stdout, done.stderr))
    assert not wrong, wrong
