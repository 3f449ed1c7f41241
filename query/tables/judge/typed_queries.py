"""Generates well-typed queries with deterministic results, and the rows that they read.

A query has `{t}` in place of its table, and each constant that can be a parameter between « and ».
"""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta, timezone
from random import Random

ROWS = 24
COLUMNS = {"id": "int8", "a": "int8", "b": "int8", "x": "float8", "s": "text", "ok": "boolean", "at": "timestamptz"}
WORDS = ["", "a", "ab", "Ab ", "b%", "kettle", "tea pot", "€ 5", "10", "9"]
START = datetime(2026, 2, 27, tzinfo=UTC)

LEAVES = {
    "int": ["@a", "@b", "@id", "«0»", "«3»", "«-2»", "«7»"],
    "num": ["@a::numeric", "@b::numeric(8, 2)", "«1.50»", "«0.125»", "«-20.0»"],
    # Quarters add up exactly in any order.
    "float": ["@x", "@x", "«'0.5'»::float8", "@a::float8"],
    "text": ["@s", "@s", "«'a'»::text", "«'tea'»::text"],
    "bool": ["@ok", "@a > «2»", "@s = «'ab'»", "@at >= «'2026-03-01T00:00:00Z'»", "@x < «1.5»", "@b IS NULL"],
    "time": ["@at::timestamptz", "«'2026-03-01 12:00+02'»::timestamptz"],
}
FORMS = {
    "int": """(<int> + <int>); (<int> - <int>); (<int> * <int>); (<int> / nullif(<int>, 0)); (<int> % nullif(<int>, 0));
        abs(<int>); length(<text>); strpos(<text>, <text>); (<num>)::bigint; (<float>)::bigint; (<bool>)::int;
        (<int> # <int>); ((<time>)::date - DATE '2026-03-01'); cardinality(string_to_array(<text>, 'a'));
        (ARRAY[<int>, <int>])[<int>]; (jsonb_build_object('k', <int>) ->> 'k')::bigint""",
    "num": """(<num> + <num>); (<num> - <int>); (<num> * <num>); (<num> / nullif(<int>, 0)); (<int> / nullif(<num>, 0));
        (<num> % nullif(<num>, 0)); round(<num>, 1); trunc(<num>); ceil(<num>); abs(<num>); sign(<num>); (- <num>);
        (<num>)::numeric(20, 1); (<float>)::numeric; extract(hour FROM <time>); extract(epoch FROM <time> - <time>)""",
    "float": "(<float> + <float>); (<float> - <int>); (<float> * <int>); floor(<float>); round(<float>); (@a ^ 2)",
    "text": """(<text> || <text>); (<text> || <int>); upper(<text>); trim(<text>); left(<text>, 2); (<num>)::text;
        substr(<text>, 2, 3); replace(<text>, 'a', <text>); concat(<text>, <bool>); split_part(<text>, ' ', 1);
        (<text>)::varchar(2); (<text>)::char(3)::text; to_char(<time>, 'Mon DD HH24'); (<time>)::text;
        lpad(<text>, 4, '*');
        regexp_replace(<text>, '[aeiou]+', '-', 'g'); ARRAY[<text>, <text>]::text; to_json(ARRAY[<num>])::text""",
    "bool": """(<int> < <int>); (<num> = <num>); (<num> >= <int>); (<float> > <num>); (<text> <= <text>);
        (<time> < <time>);
        (<bool> AND <bool>); (<bool> OR <bool>); (NOT <bool>); (<bool>) IS NOT TRUE; (<int> IN (1, <int>, «4»));
        (<num> NOT IN (1.0, 2.5, «3»)); (<int> BETWEEN <int> AND <num>); (<text> LIKE «'%a%'»); (<text> ILIKE 'A_');
        (<text> ~ '^[a-k]'); (<num> IS DISTINCT FROM <num>); ((<int>, <text>) < (<int>, <text>));
        (<int> = ANY (ARRAY[<int>, 2])); (<int> > ALL («'{1,2}'»)); (<time> - <time> > «'30 hours'»)""",
    "time": "(<time> + <int> * INTERVAL '90 minutes'); date_trunc('day', <time>); (<time> - INTERVAL '1 month')",
}
CHOICES = "CASE WHEN <bool> THEN <> ELSE <> END; CASE <int> WHEN 1 THEN <> END; coalesce(<>, <>); greatest(<>, <>)"
AGGREGATES = """count(*); count(<text>); sum(<int>); sum(<num>); sum(<float>); avg(<int>); avg(<num>);
    min(<text>); max(<time>); min(<float>); bool_or(<bool>); var_pop(<int>);
    sum(<int>) FILTER (WHERE <bool>)"""
GROUP_ONLY = """count(DISTINCT <num>); trim_scale(max(<num>)); string_agg(<text>, ',' ORDER BY @id);
    array_agg(<num> ORDER BY @id DESC); json_agg(<int> ORDER BY @id)::text"""
SELECTIONS = "lag(<text>); lead(<num>, 2, 0); last_value(<int>); ntile(3)"
FRAMES = [
    "",
    "ROWS 2 PRECEDING",
    "RANGE BETWEEN 3 PRECEDING AND 1 FOLLOWING",
    "GROUPS BETWEEN 1 FOLLOWING AND 2 FOLLOWING",
]


def rows(random: Random) -> list[dict[str, object]]:
    """Return rows with nulls and duplicates. Their times are strings with several offsets."""

    def row(number: int) -> dict[str, object]:
        time = (START + timedelta(hours=9 * random.randrange(12))).astimezone(timezone(timedelta(hours=number % 3)))
        values = [random.randint(-2, 6), random.randint(0, 3), random.randint(-9, 9) / 4, random.choice(WORDS)]
        optional = [None if number > 1 and random.random() < 0.15 else it for it in (*values, number % 3 == 0)]
        return dict(zip(COLUMNS, [number, *optional, time.isoformat()], strict=True))

    return [row(number) for number in range(ROWS)]


class Queries:
    """A generator of queries."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.pick = random.choice

    def one_of(self, forms: str, tables: str = "p", depth: int = 1) -> str:
        """Choose a form, and fill in its operands. Each letter of `tables` is an alias."""
        form = " ".join(self.pick(forms.split(";")).split())
        for kind in LEAVES:
            start, *parts = form.split(f"<{kind}>")
            form = start + "".join(self.value(kind, tables, depth) + it for it in parts)
        return form.replace("@", f"{self.pick(tables)}.")

    def value(self, kind: str = "", tables: str = "p", depth: int = 2) -> str:
        kind = kind or self.pick(list(LEAVES))
        if depth == 0 or self.random.random() < 0.25:
            return "(" + self.pick(LEAVES[kind]).replace("@", f"{self.pick(tables)}.") + ")"
        forms = CHOICES.replace("<>", f"<{kind}>") if self.random.random() < 0.2 else FORMS[kind]
        return self.one_of(forms, tables, depth - 1)

    def key(self, kind: str = "") -> str:
        """Return a value that is not a constant, and whose equal values have the same text."""
        kind = kind or self.pick(["int", "text", "bool", "time", "float"])
        return self.one_of(f"CASE WHEN @id <> 5 THEN <{kind}> END")

    def point(self) -> str:
        columns = f"{self.value(depth=3)} AS c, {self.value()} AS d"
        return f"SELECT {columns} FROM {{t}} p WHERE id = «{self.random.randrange(ROWS)}»"

    def scan(self) -> str:
        return f"SELECT {self.value(depth=3)} AS c, {self.value()} AS d FROM {{t}} p WHERE {self.value('bool')}"

    def group(self) -> str:
        keys = self.pick(["1", "1", "ROLLUP (1)", "GROUPING SETS (1, (p.b), ())"])
        having = self.pick(["", f" HAVING {self.one_of('count(<int>) > 1; bool_and(<bool>)')}"])
        columns = f"{self.key()} AS c, {self.one_of(f'{AGGREGATES}; {GROUP_ONLY}')} AS d"
        return f"SELECT {columns} FROM {{t}} p GROUP BY {keys}{having}"

    def window(self) -> str:
        partition = self.pick(["", f"PARTITION BY {self.key()}"])
        order = f"ORDER BY p.id {self.pick(['', 'DESC'])} {self.pick(FRAMES)}"
        call = f"{self.one_of(f'{AGGREGATES}; {SELECTIONS}')} OVER ({partition} {order})"
        return f"SELECT {call} AS c, rank() OVER (ORDER BY {self.value('num')}, p.b NULLS FIRST) AS d FROM {{t}} p"

    def join(self) -> str:
        kind = self.pick(["int", "num", "text", "time"])
        condition = " = ".join(self.one_of(f"CASE WHEN @id <> 5 THEN <{kind}> END", it) for it in "pq")
        join = self.pick(["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"])
        return f"SELECT p.id AS c, {self.value(tables='pq')} AS d FROM {{t}} p {join} {{t}} q ON {condition}"

    def subquery(self) -> str:
        kind = self.pick(["int", "num", "text"])
        source = f"FROM {{t}} q WHERE {self.value('bool', self.pick(['q', 'pq']))}"
        test = self.pick(["IN", "NOT IN", "> ALL", "<= ANY"])
        value = self.pick(
            [
                f"{self.value(kind)} {test} (SELECT {self.value(kind, 'q')} {source})",
                f"EXISTS (SELECT 1 {source} AND q.a = p.b)",
                f"(SELECT {self.one_of('count(*); sum(@a); avg(@b); max(@s)', 'q')} {source})",
                f"ARRAY(SELECT q.a {source} ORDER BY q.id DESC)",
            ]
        )
        return f"SELECT p.id AS c, {value} AS d FROM {{t}} p"

    def set_operation(self) -> str:
        kind = self.pick(["int", "text", "time"])
        sides = (f"SELECT {self.key(kind)} AS c, p.ok AS d FROM {{t}} p WHERE {self.value('bool')}" for _ in range(2))
        return f" {self.pick(['UNION', 'INTERSECT', 'EXCEPT'])} {self.pick(['', 'ALL'])} ".join(sides)

    def top(self) -> str:
        key = self.one_of("CASE WHEN @id <> 5 THEN <num> END; @s; @at")
        order = f"{key} {self.pick(['', 'DESC', 'NULLS FIRST'])}, p.id"
        return f"SELECT p.id AS c, {self.value()} AS d FROM {{t}} p ORDER BY {order} LIMIT «5» OFFSET «1»"

    def next(self) -> str:
        shapes: list[Callable[[], str]] = [self.point, self.point, self.scan, self.scan, self.group, self.window]
        return self.pick([*shapes, self.join, self.subquery, self.set_operation, self.top])()
