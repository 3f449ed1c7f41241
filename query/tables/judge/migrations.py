"""Changes definitions while clients of two query servers write, and compares the tables with a model of the writes."""

import random
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count

import psycopg
from servers import Connection, System

CLIENTS, OWNERS = 4, 50
CATEGORY = "CREATE SCHEMA CATEGORY s AS (ARROW owner: items (owner) -> owners)"
# The clients use only columns that all these statements keep.
CHANGES = [
    CATEGORY,
    "MIGRATE SCHEMA s USING (CAST items.id TO bigint, ADD COLUMN items.token uuid DEFAULT gen_random_uuid())",
    "MIGRATE SCHEMA s USING (SPLIT items.name INTO (given, family) BY ' ', CAST owners.id TO bigint)",
    "MIGRATE SCHEMA s ROLLBACK",
    "CREATE UNIQUE INDEX ON items (code)",
    "ALTER TABLE items ADD FOREIGN KEY (owner) REFERENCES owners, ADD CHECK (n >= 0), ALTER COLUMN n TYPE bigint",
]
# A statement, a write that is valid only before it, and a query that counts the effects of that write.
RACES = [
    ("CREATE UNIQUE INDEX ON t (code)", "UPDATE t SET code = 1 WHERE id = 2", "count(*) - count(DISTINCT code) FROM t"),
    ("ALTER TABLE t ADD CHECK (n >= 0)", "UPDATE t SET n = -1 WHERE id = 2", "count(*) FROM t WHERE n < 0"),
    ("ALTER TABLE t ADD FOREIGN KEY (owner) REFERENCES p", "DELETE FROM p WHERE id = 2", f"{OWNERS} - count(*) FROM p"),
    (
        "CREATE SCHEMA CATEGORY t AS (ARROW owner: t (owner) -> p)",
        "DELETE FROM p WHERE id = 2",
        f"{OWNERS} - count(*) FROM p",
    ),
    (
        "MIGRATE SCHEMA plain USING (CAST t.name TO integer, RENAME COLUMN t.name TO number)",
        "UPDATE t SET name = '007' WHERE id = 2",
        "count(*) FROM t WHERE number = 7",
    ),
]


def create(connection: Connection, table: str, parent: str, rows: int, name: str) -> None:
    connection.execute(f"CREATE TABLE {parent} (id integer PRIMARY KEY)")
    connection.execute(f"INSERT INTO {parent} VALUES " + ", ".join(f"({it})" for it in range(OWNERS)))
    columns = f"id integer PRIMARY KEY, code integer, n integer, owner integer, name text DEFAULT {name}"
    connection.execute(f"CREATE TABLE {table} ({columns})")
    with connection.cursor().copy(f"COPY {table} (id, code, n, owner) FROM STDIN") as copy:
        copy.write("".join(f"{it}\t{it}\t0\t{it % OWNERS}\n" for it in range(rows)))
    connection.execute(f"ALTER TABLE {table} ALTER COLUMN name DROP DEFAULT")


class Writers:
    """Clients that change rows without a pause. Each owns some keys, so `model` has exactly the committed rows."""

    def __init__(self, system: System, rows: int, seed: int) -> None:
        self.system, self.rows, self.seed, self.is_running = system, rows, seed, True
        self.model = {it: (it, 0) for it in range(rows)}
        self.codes, self.commits, self.pause = count(rows), 0, 0.0

    def client(self, number: int) -> None:
        rng, keys = random.Random(f"{self.seed} {number}"), range(number, self.rows, CLIENTS)
        with self.system.connect(number % 2) as connection:
            while self.is_running:
                (a, b), started = rng.sample(keys, 2), time.monotonic()
                if a not in self.model:
                    changes = {a: (code := next(self.codes), 0)}
                    sql = f"INSERT INTO items (id, code, n, owner) VALUES ({a}, {code}, 0, {a % OWNERS})"
                elif b not in self.model or rng.random() < 0.3:
                    changes, sql = {}, f"DELETE FROM items WHERE id = {a}"
                else:
                    # The rows exchange their unique values.
                    changes = {a: (self.model[b][0], self.model[a][1] + 1), b: (self.model[a][0], self.model[b][1])}
                    sql = f"UPDATE items SET code = NULL WHERE id = {b}"
                    for key, (code, n) in changes.items():
                        sql += f"; UPDATE items SET code = {code}, n = {n} WHERE id = {key}"
                with suppress(psycopg.errors.SerializationFailure):
                    connection.execute(sql)
                    self.model.pop(a, None)
                    self.model.update(changes)
                    self.commits += 1
                self.pause = max(self.pause, time.monotonic() - started)

    @contextmanager
    def running(self) -> Iterator[None]:
        self.is_running, self.commits, self.pause = True, 0, 0.0
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(self.client, number) for number in range(CLIENTS)]
            try:
                yield
            finally:
                self.is_running = False
            for client in clients:
                client.result()

    def differences(self, connection: Connection) -> int:
        """Compare the model with a scan, and with a scan of the index on `code`."""
        rows = {key: (code, n) for key, code, n in connection.execute("SELECT id, code, n FROM items")}
        found = list(connection.execute("SELECT id, code FROM items WHERE code >= 0"))
        return len(rows.items() ^ self.model.items()) + (sorted(found) != sorted((k, c) for k, (c, _) in rows.items()))


def succeeds(system: System, server: int, sql: str) -> bool:
    with system.connect(server) as connection:
        try:
            connection.execute(sql)
        except (psycopg.IntegrityError, psycopg.errors.UndefinedColumn, psycopg.errors.ObjectNotInPrerequisiteState):
            return False
    return True


def during(system: System, sql: str, action: Callable[[], object]) -> bool:
    """Run a statement, and an action once the statement has probably taken its snapshot."""
    with ThreadPoolExecutor(1) as pool:
        statement = pool.submit(succeeds, system, 0, sql)
        with suppress(TimeoutError):
            statement.exception(0.05)
        action()
        return statement.result()


def judge(ours: System, _: System, options: Namespace) -> int:
    rows, failures = options.migrated_rows, 0
    with ours.connect(1) as connection:
        create(connection, "items", "owners", rows, "'Ada Byron'")
        writers = Writers(ours, rows, options.seed)
        for sql in CHANGES:
            with writers.running(), ours.connect() as other:
                started = time.monotonic()
                other.execute(sql)
                seconds = time.monotonic() - started
            failures += (differences := writers.differences(connection))
            figures = f"{seconds:.1f} s, {writers.commits} commits, longest {writers.pause:.2f} s"
            print(f"{figures}, {differences} differences: {sql}")
        for sql, write, effects in RACES:
            create(connection, "t", "p", rows, "'1'")
            connection.execute("CREATE SCHEMA CATEGORY plain AS (OBJECT t)")
            has_succeeded = during(ours, sql, partial(succeeds, ours, 1, write))
            is_wrong = has_succeeded and connection.execute(f"SELECT {effects}").fetchall() != [(0,)]
            failures += is_wrong
            print(f"{'wrong' if is_wrong else 'applied' if has_succeeded else 'refused'}: {sql}")
            connection.execute("DROP SCHEMA CATEGORY IF EXISTS t; DROP SCHEMA CATEGORY plain; DROP TABLE t, p")
        # A migration whose server is killed has all of its effects or none, and can run again.
        sql = "ALTER TABLE items ADD COLUMN IF NOT EXISTS late integer DEFAULT 7"
        with suppress(psycopg.OperationalError):
            during(ours, sql, ours.query_servers[0].restart)
        connection.execute(sql)
        connection.execute("VACUUM")
        failures += writers.differences(connection)
        return failures + (connection.execute("SELECT DISTINCT late FROM items").fetchall() != [(7,)])
