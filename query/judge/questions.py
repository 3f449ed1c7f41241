"""Generates deterministic queries in the SQL that both Pyralog and DuckDB support."""

import re
from collections.abc import Callable
from random import Random

from instants import equal_instants
from layers import Layers
from subqueries import subquery

NUMBERS = ["id", "small", "score", "late"]
TEXTS = ["name", "place.city"]
WORDS = ["alpha", "beta", "Gamma", "delta%", "it's", "", "Zoë"]
CODES = [200, 404, 9, -3, 2.5, 1234567890123456789, 1234567890123456790, "timeout", "500", "", None]
TABLE = "events"
# DuckDB has no mixed type, so its queries extract the number from `code` explicitly.
CODE_NUMBER = "TRY_CAST(code AS DECIMAL(38, 4))"


def by_code(value: str, order: str) -> str:
    """Return the sort expressions that order a mixed value: numbers first, and then text."""
    number = CODE_NUMBER.replace("code", value)
    groups = f"{value} IS NULL, {number} IS NULL {order}"
    return either("", f"{groups}, {number} {order}, ") + f"{value} {order}"


def either(ours: str, theirs: str) -> str:
    """Mark SQL that differs between Pyralog and DuckDB. Marks must not be nested."""
    return f"«{ours}¦{theirs}»"


def dialects(sql: str) -> tuple[str, str]:
    """Return the query for Pyralog and the query for DuckDB."""
    return re.sub("«(.*?)¦.*?»", r"\1", sql), re.sub("«.*?¦(.*?)»", r"\1", sql)


class Questions:
    """A generator of random queries."""

    def __init__(self, random: Random) -> None:
        """Use `random` for all choices."""
        self.random = random

    def number(self, depth: int = 2) -> str:
        """Return a nullable integer expression."""
        if depth == 0 or self.random.random() < 0.4:
            return self.random.choice([*NUMBERS, str(self.random.randint(-9, 99))])
        left, right = self.number(depth - 1), self.number(depth - 1)
        return self.random.choice(
            [
                f"({left} {self.random.choice('+-*')} {right})",
                f"coalesce({left}, {right})",
                f"abs({left})",
                f"CAST(CAST({left} AS DOUBLE) / 4 AS BIGINT)",
                f"length({self.text(depth - 1)})",
                f"CASE WHEN {self.condition(depth - 1)} THEN {left} ELSE {right} END",
            ]
        )

    def text(self, depth: int = 1) -> str:
        """Return a nullable string expression."""
        if depth == 0 or self.random.random() < 0.5:
            return self.random.choice([*TEXTS, self.word()])
        inner = self.text(depth - 1)
        start, length = self.random.randint(1, 4), self.random.randint(0, 5)
        return self.random.choice(
            [f"upper({inner})", f"lower({inner})", f"substr({inner}, {start}, {length})", f"({inner} || {self.word()})"]
        )

    def word(self) -> str:
        """Return a string literal."""
        return "'" + self.random.choice(WORDS).replace("'", "''") + "'"

    def condition(self, depth: int = 2) -> str:
        """Return a nullable Boolean expression."""
        if depth > 0 and self.random.random() < 0.4:
            left, right = self.condition(depth - 1), self.condition(depth - 1)
            return self.random.choice([f"({left} AND {right})", f"({left} OR {right})", f"(NOT {left})"])
        number, text = self.number(depth - 1 if depth else 0), self.text(0)
        compare = self.random.choice(["=", "<>", "<", "<=", ">", ">="])
        low = self.random.randint(-5, 50)
        return self.random.choice(
            [
                f"({number} {compare} {self.number(0)})",
                f"({text} {compare} {self.word()})",
                f"({number} BETWEEN {low} AND {low + 40})",
                f"({number} IN ({low}, {low + 1}, {low + 5}))",
                f"({text} LIKE '%{self.random.choice('aeot')}%')",
                f"({self.random.choice(NUMBERS + TEXTS)} IS {self.random.choice(['', 'NOT '])}NULL)",
                "is_new",
                self.messy_condition(compare),
                self.messy_condition(compare),
            ]
        )

    def messy_condition(self, compare: str) -> str:
        """Compare a mixed field, a long integer or a timestamp string."""
        number = self.random.choice([*(code for code in CODES if isinstance(code, int | float)), 500, "small"])
        reference = f"{CODE_NUMBER} {compare} {number}"
        if compare in ("=", "<>"):
            reference = f"CASE WHEN code IS NOT NULL THEN coalesce({reference}, {compare == '<>'}) END"
        clock = self.random.choice([" 10:00:00", " 9:30", "T03:30:00+02:00", ""])
        time = f"2026-03-0{self.random.randint(1, 2)}{clock}"
        return self.random.choice(
            [
                either(f"(code {compare} {number})", f"({reference})"),
                f"(code {compare} 'timeout')",
                f"(big {compare} {2**62 + self.random.randint(0, 5)})",
                f"(seen {compare} '{time}')",
            ]
        )

    def where(self) -> str:
        """Return a WHERE clause or an empty string."""
        return f" WHERE {self.condition()}" if self.random.random() < 0.7 else ""

    def rows(self) -> str:
        """Select and compute columns."""
        columns = ", ".join(f"{self.random.choice([self.number, self.text])()} AS c{n}" for n in range(3))
        distinct = self.random.choice(["", "DISTINCT "])
        return f"SELECT {distinct}{columns} FROM {TABLE}{self.where()}"

    def first_rows(self) -> str:
        """Sort and limit, with the unique column `id` as the tiebreaker."""
        order = self.random.choice(["", "DESC "])
        limit, skip = self.random.randint(1, 50), self.random.randint(0, 20)
        return (
            f"SELECT id, {self.number()} AS n FROM {TABLE}{self.where()} "
            f"ORDER BY n {order}NULLS LAST, id LIMIT {limit} OFFSET {skip}"
        )

    def hidden_column(self) -> str:
        """Sort by an expression in which an alias may have the name of an input column."""
        name = self.random.choice([*NUMBERS[1:], "n"])
        key = f"{name} {self.random.choice('+-*')} {self.number(1)}"
        return (
            f"SELECT id, {self.number(1)} AS {name} FROM {TABLE}{self.where()} "
            f"ORDER BY {key} NULLS LAST, id LIMIT {self.random.randint(1, 50)}"
        )

    def computed_key(self) -> str:
        """Sort rows, a window or the input of an aggregate by a formula or a condition that is not selected."""
        number, source = self.number(1), f"{TABLE}{self.where()}"
        formulas = [f"sqrt(abs({number})) + small", f"-ln(abs({number}) + 1)", f"{number} * 1.5 - abs(small)"]
        key = self.random.choice([*formulas, self.condition(1), f"{self.text()} < name"])
        order = f"ORDER BY {key} NULLS LAST, id"
        return self.random.choice(
            [
                f"SELECT id FROM {source} {order} LIMIT {self.random.randint(1, 50)}",
                f"SELECT id, row_number() OVER ({order}) AS n, count(*) OVER (PARTITION BY {key}) AS c FROM {source}",
                f"SELECT id, sum(small) OVER (PARTITION BY {key} ORDER BY id) AS s FROM {source}",
                f"SELECT small, array_to_string(array_agg(id {order}), ' ') AS l FROM {source} GROUP BY 1",
            ]
        )

    def arithmetic(self) -> str:
        """Divide decimals, and add a time to a date."""
        divisor, hours = self.random.choice([3, 7, 11]), self.random.randint(-50, 50)
        quotient = f"CAST(CAST(small AS DECIMAL(20, 2)) / {divisor} AS DECIMAL(30, 8))"
        time = f"DATE '2026-03-02' + INTERVAL '{hours} hours'"
        return f"SELECT id, CAST({quotient} AS TEXT) AS q, {time} > seen AS t FROM {TABLE}{self.where()}"

    def passed_quotient(self) -> str:
        """Use a quotient or an average of decimals after a subquery or an aggregate has passed it on."""
        digits = self.random.choice([10, 18, 30, 38])
        # The divisor is a prime, so that no result is a tie, which DuckDB would round as a double.
        divisor = self.random.choice([7, 20011, 1000003])
        value = f"CAST(score AS DECIMAL({digits}, 2)) / {divisor}"
        wide = f"CAST(score AS DECIMAL(18, 2)) / CAST({divisor} AS DECIMAL(38, 2))"
        source, places = f"{TABLE}{self.where()}", self.random.randint(4, 6)
        return self.random.choice(
            [
                f"SELECT id, CAST(round(q, {places}) AS DOUBLE) AS r FROM (SELECT id, {value} AS q FROM {source})",
                f"SELECT small, CAST(round(sum({value}), {places}) AS DOUBLE) AS r FROM {source} GROUP BY 1",
                f"SELECT small, CAST(avg(CAST(small + id % 3 AS DECIMAL({digits}, 2))) AS DOUBLE) AS a "
                f"FROM {source} GROUP BY 1",
                f"SELECT id, CAST(1 / nullif(q, 0) AS DOUBLE) AS r FROM (SELECT id, {value} AS q FROM {source})",
                f"SELECT count(*) AS n FROM (SELECT id, {value} FROM {source} "
                f"INTERSECT SELECT id, {wide} FROM {TABLE})",
                f"SELECT count(*) AS n FROM (SELECT DISTINCT id, {value} FROM {source} "
                f"UNION SELECT id, {wide} FROM {TABLE})",
                f"WITH r AS (SELECT id, {value} AS q FROM {source}) "
                "SELECT count(*) AS n FROM r WHERE q * 100 >= (SELECT max(q) * 100 FROM r)",
                f"SELECT small, avg(CAST(score AS DECIMAL(18, 2)) * 0.05) AS a FROM {source} GROUP BY 1",
                f"SELECT small, max({value}) >= 1.0 * max(CAST(score AS DECIMAL({digits}, 2))) / {divisor} AS r "
                f"FROM {source} GROUP BY 1",
            ]
        )

    def excluded_rows(self) -> str:
        """Compute a value that would fail on the rows that a filter or a limit excludes."""
        source = self.random.choice(
            [f"{TABLE} WHERE small <> 0", f"(SELECT * FROM {TABLE} ORDER BY small DESC NULLS LAST, id LIMIT 3)"]
        )
        return f"SELECT small, (id + {self.random.choice(['late', 'length(name)'])}) % small AS r FROM {source}"

    def groups(self) -> str:
        """Group by one or two keys."""
        keys = self.random.sample([*TEXTS, "small", "is_new", f"{self.number(1)} % 7"], self.random.randint(1, 2))
        value = self.number(1)
        figures = [
            "count(*)",
            f"count({value})",
            f"sum({value})",
            f"min({self.text()})",
            f"max({value})",
            f"avg({value})",
            f"count(DISTINCT {self.text(0)})",
            f"sum({value}) FILTER (WHERE {self.condition(1)})",
        ]
        chosen = self.random.sample(figures, 3)
        columns = ", ".join([f"{key} AS k{n}" for n, key in enumerate(keys)] + chosen)
        having = f" HAVING count(*) > {self.random.randint(0, 20)}" if self.random.random() < 0.3 else ""
        by = ", ".join(str(n + 1) for n in range(len(keys)))
        return f"SELECT {columns} FROM {TABLE}{self.where()} GROUP BY {by}{having}"

    def join(self) -> str:
        """Join the table with itself."""
        kind = self.random.choice(["JOIN", "LEFT JOIN", "FULL JOIN"])
        limit = self.random.randint(20, 200)
        left = f"(SELECT id, small, name FROM {TABLE} WHERE id < {limit}) a"
        right = f"(SELECT id, small, score FROM {TABLE} WHERE id % 3 = 0 AND id < {limit}) b"
        on = self.random.choice(["a.id = b.id", "a.small = b.small", "a.id = b.small AND b.score > 3"])
        return f"SELECT a.id AS x, a.name, b.id AS y, b.score FROM {left} {kind} {right} ON {on}"

    def window(self) -> str:
        """Compute a window function."""
        key, order = self.random.choice([*TEXTS, "small"]), self.random.choice(["id", "id DESC"])
        value = self.number(1)
        call = self.random.choice(["row_number()", "count(*)", f"sum({value})", f"max({value})", f"lag({value}, 2)"])
        return f"SELECT id, {call} OVER (PARTITION BY {key} ORDER BY {order}) AS w FROM {TABLE}{self.where()}"

    def sets(self) -> str:
        """Combine two results with a set operation."""
        kind = self.random.choice(["UNION", "UNION ALL", "INTERSECT", "EXCEPT"])
        left, right = (f"SELECT {self.random.choice(NUMBERS)} AS n FROM {TABLE}{self.where()}" for _ in range(2))
        return f"{left} {kind} {right}"

    def nested(self) -> str:
        """Filter with a subquery."""
        inner = f"SELECT {self.random.choice(NUMBERS)} FROM {TABLE} WHERE {self.condition(1)}"
        test = self.random.choice(
            [
                f"small IN ({inner})",
                f"id > (SELECT avg(small) FROM {TABLE})",
                f"EXISTS (SELECT 1 FROM {TABLE} o WHERE o.id = e.small AND o.score > {self.random.randint(0, 50)})",
            ]
        )
        return f"SELECT e.id, e.name FROM {TABLE} e WHERE {test}"

    def messy(self) -> str:
        """Sort, aggregate, unnest or join the messy fields."""
        order = self.random.choice(["", "DESC "]) + "NULLS LAST"
        texts = f"max(code) FILTER (WHERE {CODE_NUMBER} IS NULL)"
        largest = either("max(code)", f"coalesce({texts}, arg_max(code, {CODE_NUMBER}))")
        source, kind = f"{TABLE}{self.where()}", self.random.choice(["JOIN", "LEFT JOIN"])
        nearest = self.random.choice(["<", "<=", ">", ">="])
        return self.random.choice(
            [
                f"SELECT id, code FROM {source} ORDER BY {by_code('code', order)}, id LIMIT 150",
                f"SELECT id FROM {source} ORDER BY seen {order}, id LIMIT 30",
                f"SELECT max(big) - min(big) AS d, sum(big) AS s FROM {source} GROUP BY id % 990",
                f"SELECT small, {largest} AS c, count(DISTINCT big) AS n FROM {source} GROUP BY 1",
                f"SELECT id, n FROM (SELECT id, tags FROM {source}) e, unnest(e.tags) AS a(l), unnest(a.l) AS b(n)",
                f"SELECT a.id, b.id AS b FROM (SELECT id, name, score % 1000 AS t FROM {source}) a ASOF {kind} "
                f"(SELECT id, name FROM {TABLE} WHERE is_new) b ON a.name = b.name AND a.t {nearest} b.id",
            ]
        )

    def mixed_order(self) -> str:
        """Order a mixed field or timestamp strings in distinct rows, aggregates, windows, unions and lists."""
        order = self.random.choice(["", "DESC "]) + "NULLS LAST"
        source, limit = f"{TABLE}{self.where()}", self.random.randint(1, 9)
        code, value = by_code("code", order), by_code("v", order)
        distinct = f"(SELECT DISTINCT is_new, code FROM {source})"
        listed = either(f"string_agg(DISTINCT code, '|' ORDER BY code {order})", "string_agg(code, '|' ORDER BY ")
        other = self.random.choice(["coalesce(code, '7')", "nullif(code, '9')", "CASE WHEN is_new THEN code END"])
        return self.random.choice(
            [
                either(
                    f"SELECT DISTINCT ON (code) code, id FROM {dialects(source)[0]} ORDER BY code {order}, id",
                    f"SELECT code, min(id) FROM {dialects(source)[1]} GROUP BY 1 ORDER BY {dialects(code)[1]}",
                )
                + f" LIMIT {limit}",
                f"SELECT DISTINCT ON (small) small, id FROM {source} ORDER BY small, {code}, id",
                f"SELECT is_new, {listed}{either('', dialects(code)[1] + ')')} AS l FROM {distinct} GROUP BY 1",
                f"SELECT small, array_to_string(array_agg(id ORDER BY {code}, id), ' ') AS l FROM {source} GROUP BY 1",
                f"SELECT id, rank() OVER (ORDER BY {code}) AS c, rank() OVER (ORDER BY seen) AS s FROM {source}",
                f"WITH t AS (SELECT id, {other} AS v FROM {source}) SELECT id FROM t ORDER BY {value}, id LIMIT 90",
                f"SELECT v FROM (SELECT small AS v FROM {source} UNION SELECT code FROM {TABLE}) "
                f"ORDER BY {value} LIMIT {4 * limit}",
                f"SELECT id FROM {source} ORDER BY {either('named_struct', 'row')}"
                + either("('t', seen, 'i', id)", "(seen, id)")
                + " LIMIT 30",
            ]
        )

    def mixed_numbers(self) -> str:
        """Add the numbers of a mixed field, or compare them in a subquery or a set operation."""
        source, number = f"{TABLE}{self.where()}", either("code", CODE_NUMBER)
        numbers = f"FILTER (WHERE {number} {self.random.choice(['> -9', '< 1000'])})"
        outer = either("e.v", CODE_NUMBER.replace("code", "e.v"))
        kind = self.random.choice(["INTERSECT", "EXCEPT"])
        return self.random.choice(
            [
                f"SELECT small, CAST(CAST(sum({number}) {numbers} AS DECIMAL(38, 4)) AS TEXT) AS s, "
                f"avg({number}) {numbers} AS a FROM {source} GROUP BY 1",
                f"SELECT id FROM (SELECT id, coalesce(code, '7') AS v FROM {source}) e "
                f"WHERE EXISTS (SELECT 1 FROM {TABLE} o WHERE o.id = e.id AND {outer} > o.small)",
                f"SELECT CAST(id AS BIGINT) FROM (SELECT id FROM {TABLE} {kind} SELECT {number} FROM {source})",
            ]
        )

    def next(self) -> str:
        """Return a query of a random kind."""
        kinds: list[Callable[[], str]] = [
            self.rows, self.first_rows, self.groups, self.groups, self.join, self.window, self.sets, self.nested,
            self.messy, self.messy, self.mixed_order, self.mixed_order, self.mixed_numbers,
            self.hidden_column, self.arithmetic, lambda: subquery(self.random), lambda: subquery(self.random),
            Layers(self.random).query, Layers(self.random).query, self.computed_key, self.passed_quotient,
            lambda: equal_instants(self.random), self.excluded_rows,
        ]  # fmt: skip
        return self.random.choice(kinds)()
