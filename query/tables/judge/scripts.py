"""Generates random scripts of DDL and DML whose results do not depend on the order in which rows are processed.

Every table has the integer columns `id`, `n` and `ref`, which never change, and further columns of random types.
Values come from small domains so that constraints are often violated.
"""

from random import Random
from typing import NamedTuple

# The last value of a type is rare, and is invalid for most types.
VALUES = {
    "smallint": ["0", "1", "-7", "32767", "32768"],
    "integer": ["0", "2", "-3", "2147483647", "x"],
    "bigint": ["0", "5", "-9223372036854775807", "9223372036854775808"],
    "numeric(6,2)": ["0", "1.5", "-2.345", "9999.99", "10000"],
    "double precision": ["0", "0.25", "-1.5", "1e100", "x"],
    "text": ["", "a", "b", "it's", "é"],
    "varchar(3)": ["", "a", "abc", "ééé", "abcd"],
    "boolean": ["true", "false", "maybe"],
    "date": ["1969-12-31", "2000-02-29", "2024-01-01", "2023-02-29"],
    "timestamp": ["1969-12-31 23:59:59.5", "2024-01-01 00:00:00", "2024-01-01 12:00:00.000001", "x"],
    "uuid": [f"{digit * 8}-0000-0000-0000-000000000001" for digit in "07f"] + ["x"],
    "bytea": ["\\x", "\\x00", "\\x00ff", "\\x61", "\\xg0"],
}
WIDER = {"smallint": "integer", "integer": "bigint", "bigint": "integer", "varchar(3)": "text", "text": "varchar(3)"}
ACTIONS = ["NO ACTION", "RESTRICT", "CASCADE", "SET NULL", "SET DEFAULT"]
TABLES = ["t0", "t1", "t2"]


class Statement(NamedTuple):
    """A statement, with its parameters if it is prepared, or its input if it is a COPY."""

    sql: str
    parameters: list[str | None] | None = None
    data: str | None = None


def literal(value: str | None) -> str:
    return "NULL" if value is None else "'" + value.replace("'", "''") + "'"


class Generator:
    """Generates one statement at a time, for the columns that the reference database has at that moment."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.parameters: list[str | None] | None = None
        self.keys: dict[str, str] = {}
        self.serial = 0

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def maybe(self, text: str, probability: float = 0.3) -> str:
        return text if self.chance(probability) else ""

    def name(self, prefix: str) -> str:
        self.serial += 1
        return f"{prefix}{self.serial}"

    def raw(self, column: str, kind: str) -> str | None:
        if self.chance(0.02 if column == "id" else 0.3 if column == "ref" else 0.08):
            return None
        if column in ("id", "n", "ref"):
            return str(self.rng.randrange(12 if column == "id" else 6))
        return VALUES[kind][-1] if self.chance(0.02) else self.rng.choice(VALUES[kind][:-1])

    def value(self, column: str, kind: str) -> str:
        value = self.raw(column, kind)
        if self.parameters is not None:
            self.parameters.append(value)
            return f"${len(self.parameters)}"
        return value if value and kind == "integer" and value.isdigit() else literal(value)

    def column(self) -> str:
        kind = self.rng.choice(list(VALUES))
        default = self.maybe(f" DEFAULT {literal(self.rng.choice(VALUES[kind][:-1]))}")
        return f"{self.name('c')} {kind}{default}{self.maybe(' NOT NULL', 0.15)}{self.maybe(' UNIQUE', 0.08)}"

    def create(self, table: str) -> str:
        pick = self.rng.choice
        key = self.keys[table] = "id" if table == "t0" else pick(["id", "id", "id, n", ""])
        parts = ["id integer", "n integer DEFAULT 1" + self.maybe(" CHECK (n < 5)"), "ref integer DEFAULT 2"]
        parts += [self.column() for _ in range(self.rng.randint(1, 3))]
        parts += [self.maybe("g integer GENERATED ALWAYS AS (n * 2 + id) STORED"), key and f"PRIMARY KEY ({key})"]
        parts.append(self.maybe("UNIQUE (n, ref)", 0.15))
        if self.chance(0.25 if table == "t0" else 0.8):
            parent = pick([name for name, it in self.keys.items() if it == "id" and name <= table])
            # Within one table, the effect of the other actions depends on the row order.
            actions = ["NO ACTION", "CASCADE", "SET NULL"] if parent == table else ACTIONS
            rules = f"ON DELETE {pick(actions)} ON UPDATE {pick(actions)}"
            parts.append(f"FOREIGN KEY (ref) REFERENCES {parent} (id) {rules}")
        return f"CREATE TABLE {table} ({', '.join(filter(None, parts))})"

    def condition(self, table: str, columns: dict[str, str]) -> str:
        pick, other, low = self.rng.choice, self.rng.choice(TABLES), self.rng.randrange(10)
        if self.chance(0.6):
            name = pick(["id", pick(list(columns))])
            operator = pick(["=", "=", "=", "<", ">=", "<>"])
            return f"{table}.{name} {operator} {self.value(name, columns[name])}"
        return pick([
            f"{table}.id BETWEEN {low} AND {low + 3}",
            f"{table}.id = {low} AND {table}.n >= 2",
            f"{table}.id IN ({low}, 1, 3)",
            f"{table}.{pick(list(columns))} IS NULL",
            f"{table}.id {self.maybe('NOT ')}IN (SELECT s.ref FROM {other} s)",
            f"{self.maybe('NOT ')}EXISTS (SELECT 1 FROM {other} s WHERE s.ref = {table}.id)",
            f"{table}.n = (SELECT max(s.n) FROM {other} s)",
        ])

    def insert(self, table: str, columns: dict[str, str]) -> str:
        names = [it for it in columns if it == "id" or self.chance(0.85)]
        key, conflict = self.keys[table], self.maybe(" ON CONFLICT DO NOTHING", 0.2)
        if key and self.chance(0.25):
            where = self.maybe(f" WHERE {table}.n < excluded.n")
            conflict = f" ON CONFLICT ({key}) DO UPDATE SET {names[-1]} = excluded.{names[-1]}{where}"
        size = 1 if conflict else self.rng.choice([1, 1, 2, 3])
        rows = ", ".join(f"({', '.join(self.value(it, columns[it]) for it in names)})" for _ in range(size))
        return f"INSERT INTO {table} ({', '.join(names)}) VALUES {rows}{conflict}"

    def change(self, table: str, columns: dict[str, str]) -> str:
        pick, other, roll = self.rng.choice, self.rng.choice(TABLES), self.rng.random()
        if roll < 0.55:
            return self.insert(table, columns)
        if roll < 0.6:
            select = f"SELECT id + {self.rng.randrange(9)}, n, ref FROM {other} WHERE id < {self.rng.randrange(9)}"
            return f"INSERT INTO {table} (id, n, ref) {select}"
        if roll < 0.65:
            return f"UPDATE {table} SET id = {self.rng.randrange(12)} WHERE id = {self.rng.randrange(12)}"
        name = pick([it for it in columns if it != "id"])
        if roll < 0.7:
            source = f"(SELECT id, max(n) AS n FROM {other} GROUP BY id) o"
            return f"UPDATE {table} SET n = o.n FROM {source} WHERE o.id = {table}.id"
        if roll < 0.88:
            value = self.value(name, columns[name]) if self.chance(0.7) else pick(["DEFAULT", name])
            assignment = f"{name} = {value}" + self.maybe(", n = id % 5" * (name != "n"))
            return f"UPDATE {table} SET {assignment} WHERE {self.condition(table, columns)}"
        if roll < 0.91:
            return f"DELETE FROM {table} USING {other} o WHERE o.ref = {table}.id"
        return f"DELETE FROM {table} WHERE {self.condition(table, columns)}"

    def alter(self, table: str, columns: dict[str, str]) -> str:
        pick, alter = self.rng.choice, f"ALTER TABLE {table}"
        name, constraint = pick(list(columns)), f"{table}_k{self.rng.randrange(2)}"
        rules = ["CHECK (n <> 3)", f"UNIQUE ({name})", "FOREIGN KEY (n) REFERENCES t0 (id)"]
        choices = [
            f"{alter} ADD COLUMN {self.column()}",
            f"{alter} ALTER COLUMN {name} {pick(['SET NOT NULL', 'DROP NOT NULL', 'DROP DEFAULT'])}",
            f"{alter} ADD CONSTRAINT {constraint} {pick(rules)}",
            f"{alter} DROP CONSTRAINT {self.maybe('IF EXISTS ')}{constraint}",
            f"CREATE {self.maybe('UNIQUE ')}INDEX {table}_i{self.rng.randrange(3)} ON {table} ({name})",
            f"CREATE INDEX {self.name('i')} ON {table} (n, {pick([it for it in columns if it != 'n'])})",
            f"{alter} RENAME TO moved; ALTER TABLE moved RENAME TO {table}",
            f"DROP INDEX {self.maybe('IF EXISTS ')}{table}_i{self.rng.randrange(3)}",
            pick([f"TRUNCATE {table}", f"TRUNCATE {table} CASCADE", f"DROP TABLE {table}"]),
        ]
        if name.startswith("c"):
            choices += [f"{alter} DROP COLUMN {name}", f"{alter} RENAME COLUMN {name} TO {self.name('c')}"]
            choices += [f"{alter} ALTER COLUMN {name} TYPE {WIDER.get(columns[name], columns[name])}"] * 2
        return pick(choices)

    def statement(self, schema: dict[str, dict[str, str]], transaction: str) -> Statement:
        """`transaction` is IDLE, INTRANS or INERROR."""
        pick, table, roll = self.rng.choice, self.rng.choice(TABLES), self.rng.random()
        if transaction == "INERROR":
            return Statement(pick(["ROLLBACK", "COMMIT", "ROLLBACK TO s", "ROLLBACK TO s", "SELECT 1"]))
        if missing := [it for it in TABLES if it not in schema]:
            return Statement(self.create(missing[0]))
        columns, self.parameters = schema[table], None
        if transaction == "IDLE" and roll < 0.06:
            return Statement("BEGIN")
        if transaction == "INTRANS" and roll < 0.3:
            return Statement(pick(["COMMIT", "ROLLBACK", "ROLLBACK TO s", "RELEASE s", *["SAVEPOINT s"] * 4]))
        if self.chance(0.1):
            return Statement(self.alter(table, columns))
        if self.chance(0.05):
            rows = [[self.raw(*it) for it in columns.items()] for _ in range(2)]
            lines = ["\t".join("\\N" if it is None else it.replace("\\", "\\\\") for it in row) + "\n" for row in rows]
            return Statement(f"COPY {table} ({', '.join(columns)}) FROM STDIN", data="".join(lines))
        self.parameters = [] if self.chance(0.4) else None
        if self.chance(0.25):
            sql = f"SELECT {pick(['*', '*', 'id, n', 'count(*)'])} FROM {table} WHERE {self.condition(table, columns)}"
        else:
            sql = self.change(table, columns) + self.maybe(f" RETURNING {table}.*")
        return Statement(sql, self.parameters)
