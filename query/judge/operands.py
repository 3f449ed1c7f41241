"""Combine integers, decimals, doubles and literals in each kind of comparison and choice, and check the results.

The rule is PostgreSQL's: numbers are exact unless one of them is a double. Python's fractions compute it.
"""

import operator
from collections.abc import Callable
from dataclasses import dataclass
from fractions import Fraction
from random import Random

LOG = "operands"
# Many of these values differ, but are the same double.
LITERALS = ["0.1", "0.3", "2.5", "1e-16", "0.10000000000000000001", "9007199254740993.0", "1.234567890123456725e16"]
RECORDS = [
    ("3", "0.10000000000000000001", "0.1", "0.10"),
    ("9007199254740993", "9007199254740993", "1e-16", "2.50"),
    ("1", "12345678901234567.25", "0.10000000000000012", "0.30"),
    ("-25", "0.3", "0.30000000000000004", "-2.50"),
]
COLUMNS = [("i", "integer"), ("d::DECIMAL(37, 20)", "decimal"), ("f", "double"), ("s::DECIMAL(5, 2)", "decimal")]
OPERATORS: dict[str, Callable[[Fraction, Fraction], Fraction]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
}
ROW = f"FROM {LOG} WHERE _offset = {{row}}"
COMPARISONS: list[tuple[str, Callable[[Fraction, Fraction], bool]]] = [
    (f"SELECT {{a}} = {{b}} {ROW}", operator.eq),
    (f"SELECT {{a}} < {{b}} {ROW}", operator.lt),
    (f"SELECT count(*) = 1 {ROW} AND {{a}} >= {{b}}", operator.ge),
    (f"SELECT {{a}} IN ({{b}}, 77, 78, 79) {ROW}", operator.eq),
    (f"SELECT {{a}} BETWEEN {{b}} AND {{b}} {ROW}", operator.eq),
    (f"SELECT {{a}} IS DISTINCT FROM {{b}} {ROW}", operator.ne),
    (f"SELECT CASE {{a}} WHEN {{b}} THEN true ELSE false END {ROW}", operator.eq),
    (f"SELECT nullif({{a}}, {{b}}) IS NULL {ROW}", operator.eq),
    (f"SELECT ({{a}}, 1) = ({{b}}, 1) {ROW}", operator.eq),
    (f"SELECT array_has([{{a}}], {{b}}) {ROW}", operator.eq),
    (f"SELECT {{a}} > ALL([{{b}}]) {ROW}", operator.gt),
]
# The operands of these are columns of subqueries.
ACROSS_QUERIES: list[tuple[str, Callable[[Fraction, Fraction], bool]]] = [
    (f"SELECT {{a}} IN (SELECT {{b}} {ROW}) {ROW}", operator.eq),
    (f"SELECT {{a}} < ANY (SELECT {{b}} {ROW}) {ROW}", operator.lt),
    (f"SELECT {{a}} = (SELECT {{b}} {ROW}) {ROW}", operator.eq),
    (f"SELECT count(*) = 1 FROM (SELECT {{a}} {ROW} INTERSECT SELECT {{b}} {ROW})", operator.eq),
    (f"SELECT count(*) = 1 FROM (SELECT {{a}} v {ROW}) x JOIN (SELECT {{b}} v {ROW}) y USING (v)", operator.eq),
]
# Each returns the value of `a`, in the type that it shares with `b`.
CHOICES = [
    f"SELECT (CASE WHEN _offset >= 0 THEN {{a}} ELSE {{b}} END)::TEXT {ROW}",
    f"SELECT (CASE WHEN _offset < 0 THEN {{b}} ELSE {{a}} END)::TEXT {ROW}",
    f"SELECT coalesce({{a}}, {{b}})::TEXT {ROW}",
    f"SELECT v[2]::TEXT FROM (SELECT [{{b}}, {{a}}] v {ROW})",
    f"SELECT v::TEXT FROM (SELECT {{b}} v, 1 k {ROW} UNION ALL SELECT {{a}}, 2 {ROW}) WHERE k = 2",
    f"SELECT v::TEXT FROM (SELECT {{a}} v, 1 k {ROW} UNION BY NAME SELECT 2 k, {{b}} v {ROW}) WHERE k = 1",
]
CONSTANT_CHOICE = "SELECT v::TEXT FROM (VALUES (1, {b}), (2, {a}), (3, 7)) t(k, v) WHERE k = 2"
type Fetch = Callable[[str], list[list[object]]]


@dataclass(frozen=True)
class Number:
    """An expression, its kind, and its value for one record."""

    sql: str
    kind: str
    value: Fraction
    is_computed: bool = False


def lines() -> str:
    """Return the records as JSON Lines."""
    return "".join(f'{{"i":{i},"d":"{d}","f":{f},"s":"{s}"}}\n' for i, d, f, s in RECORDS)


def number(random: Random, row: int, depth: int) -> Number:
    """Return a column, a literal, or arithmetic on a literal."""
    if depth > 0 and random.random() < 0.4:
        text, other, symbol = random.choice(LITERALS[:4]), number(random, row, depth - 1), random.choice("+-*")
        if other.kind == "double":
            value = Fraction(float(OPERATORS[symbol](other.value, Fraction(float(text)))))
            return Number(f"({other.sql} {symbol} {text})", "double", value)
        return Number(f"({other.sql} {symbol} {text})", "literal", OPERATORS[symbol](other.value, Fraction(text)), True)
    if random.random() < 0.3:
        text = random.choice(LITERALS)
        return Number(text, "literal", Fraction(text))
    index = random.randrange(len(COLUMNS))
    (sql, kind), text = COLUMNS[index], RECORDS[row][index]
    return Number(sql, kind, Fraction(float(text) if kind == "double" else text))


def check(fetch: Fetch, random: Random) -> str | None:
    """Run one query. Describe its result if that is wrong."""
    row = random.randrange(len(RECORDS))
    a, b = number(random, row, 2), number(random, row, 1)
    kinds, rounded = {a.kind, b.kind}, [Fraction(float(it.value)) for it in (a, b)]
    is_constant = all(it.sql in LITERALS for it in (a, b))
    template, compare = random.choice([*COMPARISONS, *ACROSS_QUERIES, *((it, None) for it in CHOICES)])
    sql = (CONSTANT_CHOICE if is_constant and not compare else template).format(a=a.sql, b=b.sql, row=row)
    try:
        [[result]] = fetch(sql)
    except ValueError as error:
        is_limit = any(it in str(error).lower() for it in ("overflow", "too large", "cannot hold all digits"))
        return None if is_limit else f"{sql}: {error}"
    if compare:
        results = {compare(*rounded) if "double" in kinds else compare(a.value, b.value)}
        is_column = (template, compare) in ACROSS_QUERIES or "nullif" in template
        if is_column and (a.is_computed or b.is_computed):
            results.add(compare(*rounded))
        return None if result in results else f"{sql}: {result}"
    may_round = "double" in kinds or ("decimal" not in kinds and a.is_computed)
    is_right = Fraction(str(result)) == a.value or (may_round and float(str(result)) == float(a.value))
    return None if is_right else f"{sql}: {result}"


def compare(fetch: Fetch, random: Random, queries: int) -> int:
    """Run the queries and print the differences. Return the exit code."""
    found = [it for _ in range(queries) if (it := check(fetch, random))]
    print(*found, f"{queries} combinations of numbers: {len(found)} are wrong", sep="\n")
    return min(len(found), 1)
