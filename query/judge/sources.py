"""Check that an expression over a CASE, a UNION or another combination of two types equals that over a stored copy.

Each case runs on a log, or with the types of tables. The planned type of the source must also be that of the copy.
"""

import json
import subprocess
from itertools import permutations, product
from random import Random
from typing import NamedTuple

LOG = DATABASE = "sources"
RECORDS = '{"i":1,"status":"timeout"}\n{"i":2,"status":2.5}\n'

# Each of these has the value {a} in the first record and {b} in the second, or at least their common type.
CASE = "CASE WHEN i = 1 THEN {a} ELSE {b} END"
EXPRESSIONS = [
    CASE,
    "CASE i WHEN 0 THEN NULL WHEN 1 THEN {a} WHEN 2 THEN {b} END",
    f"CASE WHEN i > 0 THEN {CASE} END",
    "coalesce(CASE WHEN i = 1 THEN {a} END, {b})",
    f"nullif({CASE}, NULL)",
    f"greatest({CASE}, NULL)",
    f"[{CASE}][1]",
    "(CASE WHEN i = 1 THEN [{a}] ELSE [{b}] END)[1]",
    f"named_struct('f', {CASE})['f']",
    f"lead({CASE}, 0) OVER (ORDER BY i)",
    f"max({CASE}) OVER (PARTITION BY i)",
    f"(SELECT max({CASE}) FROM {LOG} WHERE i = 2)",
    f"(SELECT max({CASE}) FROM {LOG} u WHERE u.i = {LOG}.i)",
    f"(SELECT {{a}} FROM {LOG} WHERE i = 0 UNION ALL SELECT {{b}} FROM {LOG} WHERE i = 2)",
]
FIRST, SECOND = f"SELECT i, {{a}} AS v FROM {LOG} WHERE i = 1", f"SELECT i, {{b}} AS v FROM {LOG} WHERE i = 2"
UNION = f"{FIRST} UNION ALL {SECOND}"
RELATIONS = [
    *(f"SELECT i, {it} AS v FROM {LOG}" for it in EXPRESSIONS),
    UNION,
    f"{FIRST} UNION {SECOND}",
    f"{FIRST} UNION ALL BY NAME SELECT {{b}} AS v, i FROM {LOG} WHERE i = 2",
    f"SELECT 0 AS i UNION BY NAME {FIRST} UNION BY NAME {SECOND}",
    f"SELECT 0 AS i, NULL AS v UNION {UNION}",
    f"({FIRST}) UNION ALL ({SECOND} UNION {SECOND}) ORDER BY i LIMIT 2",
    f"{UNION} EXCEPT SELECT 0, NULL",
    f"({UNION}) INTERSECT ({UNION})",
    f"{FIRST} |> UNION ALL ({SECOND}) |> WHERE i > 0",
    "SELECT * FROM (VALUES (1, {a}), (2, {b})) t(i, v)",
    f"WITH t(i, v) AS ({UNION}) SELECT * FROM t",
    f"WITH RECURSIVE t(i, v) AS ({UNION}) SELECT * FROM t",
    f"WITH RECURSIVE t(i, v) AS ({UNION} UNION ALL SELECT i + 2, v FROM t WHERE i < 3) SELECT * FROM t",
    f"SELECT i, unnest([{CASE}]) AS v FROM {LOG}",
    f"SELECT i, v FROM ({FIRST}) x FULL JOIN ({SECOND}) y USING (i, v)",
    f"SELECT i, min(v) AS v FROM ({UNION}) t GROUP BY i",
    f"SELECT i, {CASE} AS v FROM {LOG} GROUP BY i, {CASE}",
    f"SELECT i, v FROM (SELECT i AS k FROM {LOG}) o, LATERAL (SELECT * FROM ({UNION}) t WHERE i = o.k) t",
]

# Values that can be combined, and the expressions whose planning depends on the type of {v}.
FAMILIES = [
    (
        ["0", "7::INT", "2::DECIMAL(5, 2)", "1.000000000000000001::DECIMAL(30, 18)", "2.5::DOUBLE", "NULL"],
        "{v} / 3 * 3; floor({v} / 3 * 3); 2 / ({v} + 1); {v}::NUMERIC; round({v} / 7, 20); ceil({v}); {v} * {v}; "
        "{v}::INT; {v} > 1.0000000000000000001; {v} * INTERVAL '1 day'",
    ),
    (
        [
            "DATE '2026-03-29'",
            "'2026-03-29 01:30:00'::TIMESTAMP(0)",
            "TIMESTAMP '2026-03-29 01:30:00.75'",
            "TIMESTAMPTZ '2026-03-28 23:30:00.75Z'",
            "'2026-03-28T23:30:00Z'",
            "NULL",
        ],
        "{v} + INTERVAL '1 hour'; {v}::TIMESTAMP(0); {v}::TIMESTAMP; {v}::DATE; date_trunc('day', {v}); "
        "extract(hour FROM {v})",
    ),
    (
        ["1", "'2.5'", "status", "true"],
        "TRY_CAST({v} AS INT); TRY_CAST({v} AS NUMERIC); {v} || 'x'; {v} ->> 'a'; min({v}) OVER (); {v} = '1'",
    ),
    (["NULL", "INTERVAL '90 minutes'"], "{v} * 2; DATE '2026-03-29' + {v}; {v} > INTERVAL '1 hour'"),
]
PLACES = ["subquery", "view", "inline"]


class Case(NamedTuple):
    """A source of two values, and the expressions to evaluate on it."""

    source: int
    a: str
    b: str
    uses: str
    is_on_tables: bool


def cases() -> list[Case]:
    """Return the cross product. A table cannot store a mixed value."""
    return [
        Case(source, a, b, uses, is_on_tables)
        for values, uses in FAMILIES
        for source, (a, b), is_on_tables in product(range(len(RELATIONS)), permutations(values, 2), [False, True])
        if not (is_on_tables and "status" in (a, b))
    ]


class Runner:
    """Runs statements on the command line, where a session can store a query's rows."""

    def __init__(self, program: str, server: str) -> None:
        """Create the log, and a table with one row that makes a query use the types of tables."""
        self.command = [program, "sql", "--server", server, "--format", "json"]
        for arguments in (["log", "create", LOG, "--partitions", "1"], ["produce", LOG]):
            command = [program, *arguments, "--server", server]
            subprocess.run(command, input=RECORDS, text=True, check=True, capture_output=True)
        _, error = self.run([f"CREATE DATABASE {DATABASE}", f"USE {DATABASE}", "CREATE TABLE one AS SELECT 1 AS one"])
        assert not error, error

    def run(self, statements: list[str], is_on_tables: bool = False) -> tuple[list[dict[str, object]], str]:
        """Return the rows of all statements up to the first that fails, and its error."""
        command = [*self.command, *(["--database", DATABASE] if is_on_tables else [])]
        script = "; ".join(["SET TIME ZONE 'Europe/Berlin'", *statements])
        done = subprocess.run(command, input=script, text=True, check=False, capture_output=True)
        rows = [json.loads(it, parse_float=str) for it in done.stdout.splitlines()]
        return [it for it in rows if it.keys() & {"i", "n", "t", "data_type"}], done.stderr if done.returncode else ""

    def check(self, case: Case, place: str, uses: list[str]) -> list[str] | None:
        """Describe the differences. Return None if the source or all expressions are invalid for these types."""
        source, one = RELATIONS[case.source].format(a=case.a, b=case.b), ", one" if case.is_on_tables else ""
        relation, value, setup = f"({source}) s", "v", []
        if place == "view":
            relation, setup = "s", [f"CREATE TEMPORARY VIEW s AS {source}"]
        elif place == "inline" and case.source < len(EXPRESSIONS) and "OVER" not in source:
            relation, value = LOG, f"({EXPRESSIONS[case.source].format(a=case.a, b=case.b)})"

        def select(value: str, relation: str) -> str:
            items = ", ".join(f"{it.format(v=value)} AS c{number}" for number, it in enumerate(uses))
            return f"SELECT i, {items} FROM {relation}{one} ORDER BY i"

        kind = "TABLE" if case.is_on_tables else "TEMP TABLE"
        statements = ["DROP TABLE IF EXISTS copy", f"CREATE {kind} copy AS SELECT i, v FROM ({source}) s{one}"]
        statements += ["SELECT count(*) AS n FROM copy", select("v", "copy"), *setup, select(value, relation)]
        if not case.is_on_tables:
            statements += [f"DESCRIBE SELECT v FROM ({source}) s", "SELECT arrow_typeof(v) AS t FROM copy LIMIT 1"]
        rows, error = self.run(statements, case.is_on_tables)
        if len(rows) == 1 and len(uses) > 1:
            results = [self.check(case, place, [it]) for it in uses]
            return [found for it in results for found in it or []]
        if len(rows) <= 1:
            return None
        count, name = int(str(rows[0]["n"])), f"{select(value, relation)}, with {source}"
        if error:
            return [f"{name}: {error}"]
        stored, computed, types = rows[1 : count + 1], rows[count + 1 : 2 * count + 1], rows[2 * count + 1 :]
        pairs = zip(computed, stored, strict=True)
        found = [f"{name}:\n  {it}\n  {right} if stored" for it, right in pairs if it != right]
        if types and types[0]["data_type"] != types[1]["t"]:
            found.append(f"{source}: planned as {types[0]['data_type']}, but is {types[1]['t']}")
        return found[:1]


def compare(program: str, server: str, random: Random, count: int) -> int:
    """Run a sample of the cases and print the differences. Return the exit code."""
    runner, wrong, invalid = Runner(program, server), 0, 0
    for case in random.sample(cases(), min(count, len(cases()))):
        found = runner.check(case, random.choice(PLACES), case.uses.split("; "))
        wrong, invalid = wrong + bool(found), invalid + (found is None)
        print(*(f"{it}\n" for it in found or []), sep="", end="")
    print(f"{count} sources of two types: {wrong} differ from a stored copy, {invalid} are invalid")
    return min(wrong, 1)
