"""Compare random expressions on decimals with Python's exact fractions. DuckDB divides decimals as doubles."""

import math
import operator
from collections.abc import Callable
from fractions import Fraction
from functools import partial
from random import Random

LOG = "decimals"
# The fields `a` and `b` are inferred as decimals. The others are text.
RECORDS = [
    ("1234567890123456.78", "12345678901.123457", "7", "2.5", "1.000000000000000001"),
    ("1.00", "-0.000003", "-3", "-0.125", "2"),
    ("-0.01", "123456789012.345671", "1000000007", "1000.001", "-0.333333333333333333"),
    ("2.00", "3.000000", "6", "1.5", "0.000000000000000007"),
    ("0.00", "-7.000000", "-1", "8", "12.5"),
]
COLUMNS = [("a", 0), ("b", 1), ("i::DECIMAL(12, 0)", 2), ("i::BIGINT", 2), ("x::DECIMAL(10, 3)", 3), ("x::NUMERIC", 3)]
COLUMNS += [("v", 4), ("v", 4), ("v::NUMERIC", 4)]
# These queries add the column `v`. It has the value of the field `e`, and a first branch of a narrower type.
FIELDS, VALUE = "_offset, a, b, i, x", "e::DECIMAL(20, 18)"
CASE = f"CASE WHEN _offset < 0 THEN {{narrow}} ELSE {VALUE} END"
NONE, ALL = f"SELECT {FIELDS}, {{narrow}} AS v FROM {LOG} LIMIT 0", f"SELECT {FIELDS}, {VALUE} AS v FROM {LOG}"
SOURCES = [
    f"SELECT {FIELDS}, {CASE} AS v FROM {LOG}",
    f"SELECT {FIELDS}, coalesce({CASE}, {{narrow}}) AS v FROM {LOG}",
    f"SELECT {FIELDS}, unnest([{CASE}]) AS v FROM {LOG}",
    f"SELECT {FIELDS}, max({CASE}) AS v FROM {LOG} GROUP BY {FIELDS}",
    f"({NONE}) UNION ALL {ALL}",
    f"({NONE}) UNION BY NAME {ALL}",
    f"WITH RECURSIVE t AS (({NONE}) UNION {ALL} UNION SELECT * FROM t) SELECT * FROM t",
]
EXPRESSIONS_PER_QUERY = 5

# The SQL of an expression, and its value for each record.
type Expression = tuple[str, list[Fraction]]

OPERATORS: dict[str, Callable[[Fraction, Fraction], Fraction]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "/": operator.truediv,
    "%": lambda a, b: a - b * math.trunc(a / b),
}


def lines() -> str:
    """Return the records as JSON Lines."""
    return "".join(f'{{"a":{a},"b":{b},"i":"{i}","x":"{x}","e":"{e}"}}\n' for a, b, i, x, e in RECORDS)


def half_up(value: Fraction) -> int:
    """Round a tie away from zero."""
    return math.trunc(value + Fraction(1 if value > 0 else -1, 2))


def scaled(value: Fraction, places: int, to_integer: Callable[[Fraction], int] = half_up) -> Fraction:
    """Round to a number of places."""
    return to_integer(value * Fraction(10) ** places) / Fraction(10) ** places


def generate(random: Random, depth: int) -> Expression:
    """Return an expression of a decimal type. It raises ZeroDivisionError if a divisor is 0."""

    def column(is_decimal: bool) -> Expression:
        sql, index = random.choice([it for it in COLUMNS if not (is_decimal and "BIGINT" in it[0])])
        return sql, [Fraction(record[index]) for record in RECORDS]

    if depth == 0:
        return column(is_decimal=True)
    sql, values = generate(random, depth - 1)
    if random.random() < 0.6:
        other, others = random.choice([column(is_decimal=False), generate(random, random.randrange(depth))])
        symbol = random.choice("+-*///%")
        return f"({sql} {symbol} {other})", list(map(OPERATORS[symbol], values, others, strict=True))
    places = random.choice([0, 1, 3, 8])
    functions: list[tuple[str, Callable[[Fraction], Fraction]]] = [
        (f"round({sql}, {places})", partial(scaled, places=places)),
        (f"round({sql}, -1)", partial(scaled, places=-1)),
        (f"trunc({sql}, {places})", partial(scaled, places=places, to_integer=math.trunc)),
        (f"floor({sql})", partial(scaled, places=0, to_integer=math.floor)),
        (f"ceil({sql})", partial(scaled, places=0, to_integer=math.ceil)),
        (f"CAST({sql} AS DECIMAL(38, {places}))", partial(scaled, places=places)),
        (f"abs({sql})", abs),
        (f"(- {sql})", operator.neg),
    ]
    sql, function = random.choice(functions)
    return sql, list(map(function, values))


def expression(random: Random) -> Expression:
    """Return an expression that is valid for all records."""
    while True:
        try:
            return generate(random, random.randint(1, 3))
        except ZeroDivisionError:
            continue


def is_right(text: str, exact: Fraction) -> bool:
    """Return whether a result is the exact value, rounded to the places that it shows."""
    return Fraction(text) == scaled(exact, len(text.partition(".")[2]))


def differences(fetch: Callable[[str], list[list[str]]], source: str, expressions: list[Expression]) -> list[str]:
    """Evaluate each expression alone, as a branch of CASE, and as the key of a join. Describe the wrong results."""
    items = (
        f"({it})::TEXT, (CASE WHEN _offset > 0 THEN {it} ELSE a END)::TEXT, "
        f"({it} IN (SELECT {it} FROM s))::INT::TEXT"
        for it, _ in expressions
    )
    try:
        rows = fetch(f"WITH s AS ({source}) SELECT {', '.join(items)} FROM s ORDER BY _offset")
    except ValueError as error:
        if len(expressions) > 1:
            return [found for it in expressions for found in differences(fetch, source, [it])]
        # The last of these is a CASE whose branches need more than 76 digits together.
        is_limit = any(it in str(error).lower() for it in ("overflow", "too large", "coerce then (decimal256(76,"))
        return [] if is_limit else [f"{expressions[0][0]} on {source}: {error}"]
    found = []
    for index, (sql, values) in enumerate(expressions):
        for number, (row, exact) in enumerate(zip(rows, values, strict=True)):
            alone, chosen, is_member = row[3 * index : 3 * index + 3]
            branch = exact if number else Fraction(RECORDS[0][0])
            if not (is_right(alone, exact) and is_right(chosen, branch) and is_member == "1"):
                results = f"{alone}, {chosen} and {is_member}"
                found.append(f"{sql} on {source}: {results} for {float(exact)} in record {number}")
                break
    return found


def compare(fetch: Callable[[str], list[list[str]]], random: Random, queries: int) -> int:
    """Run the queries and print the differences. Return the exit code."""
    found = []
    for _ in range(queries):
        source = random.choice(SOURCES).format(narrow=random.choice(["0", "1::DECIMAL(5, 1)", "NULL"]))
        found += differences(fetch, source, [expression(random) for _ in range(EXPRESSIONS_PER_QUERY)])
    print(*found, f"{queries * EXPRESSIONS_PER_QUERY} decimal expressions: {len(found)} are wrong", sep="\n")
    return min(len(found), 1)
