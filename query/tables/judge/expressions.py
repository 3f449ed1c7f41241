"""Evaluates expressions on both systems: those of expressions.sql, and random ones over a column of each type.

Equal values or equal SQLSTATE codes pass. Values are compared as text, except for the sign of zero.
A statement that Pyralog rejects as unsupported (0A000) is counted, unless it is in the file.
"""

import re
from argparse import Namespace
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import psycopg
from dml import Result, for_psql
from operands import ExpressionGenerator
from scripts import Statement
from servers import Connection, System

FLOATS = (700, 701)


def comparable(text: bytes | None, type_id: int) -> object:
    if text is None:
        return None
    return "0" if type_id in FLOATS and text == b"-0" else text.decode()


def execute(connection: Connection, statement: Statement) -> Result:
    try:
        cursor = psycopg.RawCursor(connection).execute(statement.sql, statement.parameters)
    except psycopg.Error as error:
        return Result(error.sqlstate or "client error", str(error), is_error=True)
    result = cursor.pgresult
    assert result
    columns = range(result.nfields)
    rows = [[comparable(result.get_value(at, it), result.ftype(it)) for it in columns] for at in range(result.ntuples)]
    tag = "" if statement.sql.startswith("SHOW") else cursor.statusmessage
    return Result(tag or "", rows if re.search(r"ORDER BY[^)]*$", statement.sql) else sorted(rows, key=repr))


def cases(path: Path) -> Iterator[Statement]:
    """Yield the statements of a file. One can end with its parameters, as in `-- with 1 and {a,b}`."""
    text = path.read_text()
    for sql in re.sub(r"(?m)^--.*\n", "", text).split(";\n")[:-1]:
        sql, _, parameters = sql.strip().partition(" -- with ")
        yield Statement(sql, [*parameters.split(" and ")] if parameters else None)


def judge(ours: System, theirs: System, options: Namespace) -> int:
    counts: Counter[str] = Counter()
    with ours.connect() as left, theirs.connect() as right:

        def compare(statement: Statement, *, is_random: bool) -> None:
            found, expected = execute(left, statement), execute(right, statement)
            if found == expected or (found.is_error and found.status == expected.status):
                outcome = "equal errors" if found.is_error else "equal"
            elif is_random and found.status == "0A000":
                outcome = "unsupported"
            elif is_random and found.status == "22003" and "digits before the point" in str(found.details):
                outcome = "beyond the digits of numeric"
            elif is_random and found.status[:2] == expected.status[:2] == "22":
                # Which of several errors in the data is reported depends on the order of evaluation.
                outcome = "equal errors"
            else:
                outcome = "different"
                zone = right.info.parameter_status("TimeZone")
                print(f"{for_psql(statement)} -- in {zone}\n-- found:    {found[:2]}\n-- expected: {expected[:2]}")
            counts[outcome] += 1

        for statement in cases(Path(__file__).with_suffix(".sql")):
            compare(statement, is_random=False)
        for statement in ExpressionGenerator(options.seed).script(options.expressions):
            compare(statement, is_random=True)
    print(f"compared {counts.total()} statements: {dict(counts.most_common())}")
    return counts["different"]
