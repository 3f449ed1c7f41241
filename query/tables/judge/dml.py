"""Runs random scripts on both systems, and compares rows, column types, command tags and SQLSTATE codes."""

import re
from argparse import Namespace
from collections import Counter
from typing import NamedTuple

import psycopg
from scripts import TABLES, Generator, Statement, literal
from servers import Connection, System

# Shrinking replays a script on both systems, so it is limited to the first difference of each kind and to this count.
REPLAYS_MAX = 60
COLUMNS = """SELECT table_name, column_name, CASE data_type WHEN 'numeric' THEN 'numeric(6,2)'
    WHEN 'character varying' THEN 'varchar(3)' WHEN 'timestamp without time zone' THEN 'timestamp' ELSE data_type END
    FROM information_schema.columns WHERE table_schema = 'public' AND column_name <> 'g' ORDER BY ordinal_position"""
READS = [Statement(f"SELECT * FROM {table}") for table in TABLES]


class Result(NamedTuple):
    """A command tag with type ids and sorted rows, or a SQLSTATE code with a message."""

    status: str
    details: object
    is_error: bool = False


def execute(connection: Connection, statement: Statement) -> Result:
    try:
        cursor = psycopg.RawCursor(connection)
        if statement.data is not None:
            with cursor.copy(statement.sql) as copy:
                copy.write(statement.data)
            return Result(f"COPY {cursor.rowcount}", None)
        cursor.execute(statement.sql, statement.parameters)
        rows = cursor.description and ([it.type_code for it in cursor.description], sorted(map(repr, cursor)))
        return Result(cursor.statusmessage or "", rows)
    except psycopg.Error as error:
        return Result(error.sqlstate or "client error", str(error), is_error=True)


def difference(statement: Statement, ours: Result, theirs: Result) -> str | None:
    """Return the kind of difference between two results, if there is one."""
    verb = " ".join(re.findall(r"\b[A-Z]+\b", statement.sql)[: 3 if statement.sql.startswith("ALTER") else 1])
    if ours.is_error and theirs.is_error:
        # A statement on several rows may have several errors in its data. Which one is reported depends on row order.
        single = re.match(r"SELECT|INSERT.* VALUES (?!.*\), \()", statement.sql)
        if ours.status == theirs.status or (not single and {ours.status[:2], theirs.status[:2]} <= {"21", "22", "23"}):
            return None
    if ours.is_error or theirs.is_error:
        found, expected = (it.status if it.is_error else "success" for it in (ours, theirs))
        return f"{verb}: {found} instead of {expected}"
    return None if ours == theirs else f"{verb}: different {'rows' if ours.status == theirs.status else 'command tag'}"


def connect_to_empty(system: System) -> Connection:
    connection = system.connect()
    for table in reversed(TABLES):
        connection.execute(f"DROP TABLE IF EXISTS {table} CASCADE")
    return connection


def generate(theirs: System, seed: int, length: int) -> list[Statement]:
    generator, script = Generator(seed), []
    schema: dict[str, dict[str, str]] = {}
    with connect_to_empty(theirs) as connection:
        for _ in range(length):
            script.append(generator.statement(schema, connection.info.transaction_status.name))
            result = execute(connection, script[-1])
            if not result.is_error and re.match("CREATE|ALTER|DROP|ROLLBACK", result.status):
                schema = {}
                for table, column, kind in connection.execute(COLUMNS):
                    schema.setdefault(table, {})[column] = kind
            if generator.chance(0.05):
                script += READS * (len(schema) == len(TABLES))
    return [*script, Statement("COMMIT"), *READS]


def replay(ours: System, theirs: System, script: list[Statement], seen: Counter[str]) -> tuple[str, int, str] | None:
    """Return the kind, the position and a description of the first difference. Count the expected results."""
    with connect_to_empty(ours) as left, connect_to_empty(theirs) as right:
        for position, statement in enumerate(script):
            found, expected = execute(left, statement), execute(right, statement)
            seen[expected.status if expected.is_error else "success"] += 1
            if kind := difference(statement, found, expected):
                return kind, position, f"-- found:    {found[:2]}\n-- expected: {expected[:2]}"
    return None


def shrink(ours: System, theirs: System, script: list[Statement], kind: str, description: str) -> str:
    """Remove ever smaller runs of statements while the difference remains, and return a script for psql."""
    size, replays = len(script) // 2, 0
    while size:
        for end in range(len(script) - 1, 0, -size):
            if replays < REPLAYS_MAX and end < len(script):
                replays += 1
                candidate = script[: max(end - size, 0)] + script[end:]
                if (found := replay(ours, theirs, candidate, Counter())) and found[0] == kind:
                    script, description = candidate[: found[1] + 1], found[2]
        size //= 2
    return "\n".join([*map(for_psql, script), description])


def for_psql(statement: Statement) -> str:
    if statement.data is not None:
        return f"{statement.sql};\n{statement.data}\\."
    values = [literal(it) for it in statement.parameters or []]
    sql = re.sub(r"\$(\d+)", lambda it: values[int(it[1]) - 1], statement.sql)
    return f"{sql};" + f" -- prepared as: {statement.sql}" * bool(values)


def judge(ours: System, theirs: System, options: Namespace) -> int:
    seeds: dict[str, list[int]] = {}
    seen: Counter[str] = Counter()
    for seed in range(options.seed, options.seed + options.seeds):
        script = generate(theirs, seed, options.statements)
        if found := replay(ours, theirs, script, seen):
            kind, position, description = found
            if kind not in seeds:
                print(f"-- seed {seed}: {kind}")
                print(shrink(ours, theirs, script[: position + 1], kind, description), flush=True)
            seeds.setdefault(kind, []).append(seed)
    print(f"compared {seen.total()} statements: {dict(seen.most_common())}")
    for kind, failed in sorted(seeds.items()):
        print(f"{kind}: seeds {failed}")
    return sum(map(len, seeds.values()))
