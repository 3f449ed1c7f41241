"""Generates random statements whose expressions combine columns, literals and parameters of every column type."""

import random
import re
from collections.abc import Iterator

from scripts import Statement

MOMENTS = ["2024-03-10 02:30", "2024-11-03 01:30:00", "2024-01-31", "1969-12-31 23:59:59.5", "2024-06-01T02:00:00+02"]
# The type of each column, and texts of its values. Some of them are equal in value.
COLUMNS = {
    "b": ("boolean", ["t", "false", "yes", "0"]),
    "i2": ("smallint", ["0", "1", "-7", "32767"]),
    "i4": ("integer", ["0", "1", "-7", "3", "2147483647"]),
    "i8": ("bigint", ["0", "1", "-7", "9007199254740993"]),
    "f4": ("real", ["0", "0.1", "2.5", "-7", "16777216"]),
    "f8": ("double precision", ["0", "0.1", "2.5", "-7", "9007199254740992", "NaN", "-Infinity"]),
    "n": ("numeric(20,2)", ["0", "0.10", "2.5", "-7", "1.005", "123456789012345678.91"]),
    "p": ("numeric", ["0", "0.1", "2.5", "-7.00", "1.123456789012345678", "1e3", "2.50"]),
    "s": ("text", ["", "a", "A", "abc ", "é", "10"]),
    "v": ("varchar(4)", ["", "a", "abc", "abc "]),
    "c": ("char(4)", ["", "a", "a ", "abc", "é"]),
    "y": ("bytea", ["\\x", "\\x00ff", "a", "\\x61", "\\001"]),
    "d": ("date", ["2024-03-10", "2024-11-03", "2024-01-31", "1969-12-31", "2024-2-29", "9000-12-31"]),
    "t": ("time", ["00:00", "02:30:00", "23:59:59.999999", "1:02:03.5"]),
    "ts": ("timestamp", [*MOMENTS, "9000-12-31 23:59:59.999999"]),
    "z": ("timestamptz", [*MOMENTS, "2024-11-03 05:30:00Z", "9000-12-31 23:59:59.999999+00"]),
    "z1": ("timestamptz(1)", [*MOMENTS, "1969-12-31 23:59:59.55", "2024-01-31 00:00:00.04"]),
    "iv": ("interval", ["1 day", "24 hours", "1 mon", "30 days", "40 days", "-1 mon 2 days 03:04", "1.5 h", "0"]),
    "u": ("uuid", ["A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11", "a0eebc999c0b4ef8bb6d6bb9bd380a11", "{" + "b" * 32 + "}"]),
}
NUMBERS, DATES = ["i2", "i4", "i8", "f4", "f8", "n", "p"], ["d", "ts", "z", "z1"]
FAMILIES = [NUMBERS, DATES, ["s", "v", "c"]]
# The operations on dates and times, by a column of the type of their result.
OPERATIONS = {
    "d": ["{d} + {i2}", "{d} - {i2}"],
    "t": ["{t} + {iv}", "{t} - {iv}", "{z}::time"],
    "ts": ["{ts} + {iv}", "{d} - {iv}", "{d} + {t}", "{z} AT TIME ZONE 'Asia/Tokyo'", "date_trunc('week', {ts})"],
    "z": ["{z} + {iv}", "{z} - {iv}", "{ts} AT TIME ZONE 'Europe/Berlin'", "date_trunc('day', {z})"],
    "iv": ["{z} - {ts}", "{t} - {t}", "{iv} + {iv}", "{iv} * 1.5", "{iv} / 7", "- {iv}", "age({z}, {ts})"],
    "i4": ["{d} - {d}", "length({c})", "length({y})", "length({s})", "{b}::int"],
    "p": ["extract(epoch FROM {z})", "extract(second FROM {ts})", "extract(hour FROM {z})", "round({p}, 1)"],
    "n": ["floor({n})", "trunc({n}, 1)", "abs({n})", "{n} % {i4}", "sign({p})", "div({n}, {p})"],
    "s": ["{s} || {z}", "{c} || {s}", "{f8} || {s}", "to_char({z}, 'YYYY-MM-DD HH24:MI:SS.US')", "{s}::varchar(2)"],
    "y": ["{y} || {y}"],
}
ROWS = 8


class ExpressionGenerator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.parameters: list[str | None] = []

    def script(self, length: int) -> Iterator[Statement]:
        """Fill a table without indexes and one with an index on each column, then use them in two time zones."""
        definitions = ", ".join(f"{name} {kind}" for name, (kind, _) in COLUMNS.items())
        rows = ", ".join(f"({row}, {', '.join(self.stored(it, row) for it in COLUMNS)})" for row in range(ROWS))
        yield Statement("SET TIME ZONE 'America/New_York'")
        for table in ("plain", "indexed"):
            yield Statement(f"CREATE TABLE {table} (id int PRIMARY KEY, {definitions})")
            yield Statement(f"INSERT INTO {table} VALUES {rows}")
        for name, (kind, _) in COLUMNS.items():
            yield Statement(f"CREATE INDEX ON indexed ({name})")
            yield Statement(f"CREATE TABLE unique_{name} (x {kind} UNIQUE)")
        for zone in ("America/New_York", "UTC"):
            yield Statement(f"SET TIME ZONE '{zone}'")
            for _ in range(length // 2):
                self.parameters = []
                sql = self.statement()
                is_change = not sql.startswith("SELECT")
                yield from [Statement("BEGIN")] * is_change
                yield Statement(sql, self.parameters or None)
                yield from [Statement("ROLLBACK")] * is_change

    def stored(self, column: str, row: int) -> str:
        texts = COLUMNS[column][1]
        return "NULL" if row == ROWS - 1 else self.quoted(column) if row >= len(texts) else f"'{texts[row]}'"

    def quoted(self, column: str) -> str:
        return f"'{self.random.choice(COLUMNS[column][1])}'"

    def statement(self) -> str:
        column, table = self.random.choice(list(COLUMNS)), self.random.choice(["plain", "indexed"])
        template = self.random.choice(
            [
                "SELECT id, {value} AS x FROM {table}",
                "SELECT id, {condition} AS x FROM {table}",
                "SELECT id FROM {table} WHERE {condition}",
                "SELECT id FROM {table} WHERE {condition}",
                "SELECT id FROM {table} ORDER BY {column} DESC, id",
                "SELECT min(id) AS first, count(*) AS rows FROM (SELECT id, {value} AS x FROM {table}) q GROUP BY x",
                "SELECT count(*) AS rows FROM (SELECT DISTINCT {value} AS x FROM {table}) q",
                "SELECT a.id AS x, b.id AS y FROM {table} a JOIN plain b ON a.{column} = b.{relative}",
                "SELECT id FROM {table} WHERE {column} IN (SELECT {relative} FROM plain WHERE id < 4)",
                "SELECT id, ({column}, b) IN (SELECT {relative}, b FROM plain WHERE id % 3 = 1) AS x FROM {table}",
                "UPDATE {table} SET {column} = {assigned} WHERE id = 1 RETURNING {column}",
                "UPDATE {table} SET {column} = {assigned} WHERE {condition} RETURNING id, {column}",
                "DELETE FROM {table} WHERE {condition} RETURNING id",
                "INSERT INTO {table} (id, {column}) SELECT id + 10, {assigned} FROM plain RETURNING id, {column}",
                "INSERT INTO unique_{column} SELECT {column} FROM plain ORDER BY id ON CONFLICT DO NOTHING",
            ]
        )
        relative = self.relative(column)
        parts = {
            "value": lambda: self.value(column, 2),
            "assigned": lambda: self.operand(relative, 1),
            "condition": lambda: self.condition(column),
        }
        names = {"table": table, "column": column, "relative": relative}
        return re.sub(r"{(\w+)}", lambda it: names.get(it[1]) or parts[it[1]](), template)

    def relative(self, column: str) -> str:
        """Return a column whose type converts implicitly to or from that of this column."""
        return self.random.choice(next((it for it in FAMILIES if column in it), [column]))

    def parameter(self, column: str) -> str:
        self.parameters.append(self.random.choice(COLUMNS[column][1]))
        return f"${len(self.parameters)}"

    def operand(self, column: str, depth: int) -> str:
        """Return a value that may take its type from another operand."""
        chance = self.random.random()
        if chance < 0.15:
            return self.parameter(column)
        if chance < 0.45:
            return self.quoted(column)
        if chance < 0.65 and column in NUMBERS:
            return self.random.choice([it for it in COLUMNS[self.relative(column)][1] if it[-1].isdigit()])
        return "NULL" if chance > 0.97 else self.value(self.relative(column), depth)

    def value(self, column: str, depth: int) -> str:
        """Return an expression that has the type of a column, or of one of its relatives."""
        kind, form = COLUMNS[column][0], self.random.randrange(10 if depth else 4)
        if form < 3:
            return column
        if form == 3:
            return f"{self.random.choice([self.quoted, self.quoted, self.parameter])(column)}::{kind}"
        if form == 4:
            sources = list(COLUMNS) if column in ("s", "v") else [self.relative(column)]
            source = self.random.choice(sources)
            return f"CAST({self.value(source, 0)} AS {kind})"
        if form == 5:
            function = self.random.choice(["coalesce", "nullif", "greatest", "least"])
            return f"{function}({column}, {self.operand(column, 0)})"
        if form == 6:
            return f"CASE WHEN id % 2 = 0 THEN {column} ELSE {self.operand(column, depth - 1)} END"
        if column in NUMBERS and (form < 9 or column not in OPERATIONS):
            return f"({column} {self.random.choice('+-*/')} {self.operand(column, 0)})"
        template = self.random.choice(OPERATIONS.get(column, [column]))
        return f"({re.sub(r'{([a-z0-9]+)}', lambda it: self.value(it[1], 0), template)})"

    def condition(self, column: str) -> str:
        left = column if self.random.random() < 0.7 else self.value(column, 1)
        template = self.random.choice(
            [
                *(f"{left} {operator} ?" for operator in ("=", "=", "<>", "<", "<=", ">", ">=", "IS DISTINCT FROM")),
                f"{left} IN (?, ?)",
                f"{left} NOT IN (?, ?, ?)",
                f"{left} BETWEEN ? AND ?",
                f"{left} NOT BETWEEN SYMMETRIC ? AND ?",
                f"({left}, id) > (?, 3)",
                f"CASE {left} WHEN ? THEN true ELSE false END",
            ]
        )
        return re.sub(r"\?", lambda _: self.operand(column, 1), template)
