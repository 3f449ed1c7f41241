"""Pass random JSON values through a query to a JSON function, and compare the result with Python's reading of them.

Each field has a random shape from which some values depart, so that it is only sometimes an object or a list.

Usage: documents.py PROGRAM [FILES] [SEED]. Prints each query whose result differs, and then exits with code 1.
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

type Json = bool | int | float | str | list[Json] | dict[str, Json] | None
SCALARS: list[list[Json]] = [[1, -20], [2.5], ["x", "null", 'a"b', "[no]"], [True], ["7", "true", "[1]"]]
END = "end of result"
# Each of these has the columns `id` and `e` of the table `t`.
ROUTES = [
    "SELECT id, {0} AS e FROM t",
    "SELECT * FROM (SELECT id, {0} FROM t) u(id, e)",
    "SELECT id, CASE WHEN id >= 0 THEN {0} END AS e FROM t",
    "SELECT id, coalesce(NULL, {0}) AS e FROM t",
    "SELECT id, {{'k': {0}}}['k'] AS e FROM t",
    "SELECT id, unnest([{0}]) AS e FROM t",
    "SELECT id, first_value({0}) AS e FROM t GROUP BY id",
    "SELECT id, (array_agg({0}))[1] AS e FROM t GROUP BY id",
    "SELECT id, last_value({0}) OVER (PARTITION BY id) AS e FROM t",
    "SELECT id, {0} AS e FROM t WHERE id < 3 UNION ALL SELECT id, {0} FROM t WHERE id >= 3",
    "SELECT id, e FROM (SELECT id FROM t) a LEFT JOIN (SELECT id, {0} AS e FROM t) b USING (id)",
    "SELECT id, (SELECT first_value({0}) FROM t WHERE t.id = o.id) AS e FROM (SELECT id FROM t) o",
]


def shape(random: Random, depth: int) -> Callable[[], Json]:
    """Return a generator of values that mostly have one form."""

    def form() -> Callable[[], Json]:
        kind = random.choice(["scalar", "object", "object", "list"]) if depth else "scalar"
        if kind == "object":
            fields = {name: shape(random, depth - 1) for name in random.sample("abc", random.randint(1, 2))}
            return lambda: {name: value() for name, value in fields.items()}
        if kind == "list":
            item = shape(random, depth - 1)
            return lambda: [item() for _ in range(random.randrange(3))]
        values = random.choice(SCALARS)
        return lambda: random.choice(values)

    forms = [form() for _ in range(random.choice([1, 1, 2]))]
    return lambda: random.choice(forms)()


def without_nulls(value: Json) -> Json:
    """Remove the null fields, which a struct does not distinguish from missing ones."""
    if isinstance(value, dict):
        return {name: without_nulls(it) for name, it in value.items() if it is not None}
    return [without_nulls(it) for it in value] if isinstance(value, list) else value


def member(value: Json, name: str) -> Json:
    """Return a field of an object, or null."""
    return value.get(name) if isinstance(value, dict) else None


def questions(random: Random, records: list[dict[str, Json]]) -> Iterator[tuple[str, list[Json]]]:
    """Generate statements that return one JSON text for each record, and the values that these must have."""
    for column in "xyz":
        values, name = [it[column] for it in records], random.choice("abc")
        calls: list[tuple[str, list[Json]]] = [("to_json(e)", values), ("json_build_array(e)", [[it] for it in values])]
        # These functions parse a string, and text has no JSON type.
        if not any(isinstance(it, str) for it in values) and any(isinstance(it, dict | list) for it in values):
            calls += [("json_extract(e, '$')", values), (f"e -> '{name}'", [member(it, name) for it in values])]
        for call, expected in calls:
            rows = random.choice(ROUTES).format(column)
            yield f"SELECT ({call})::text AS j FROM ({rows}) ORDER BY id", expected


def main(program: str, count: int = 12, seed: int = 1) -> int:
    """Run the queries, and return the exit code."""
    random, total, differences = Random(seed), 0, 0
    for _ in range(count):
        shapes = {name: shape(random, 3) for name in "xyz"}
        records: list[dict[str, Json]] = [{"id": n} | {name: it() for name, it in shapes.items()} for n in range(6)]
        lines, asked = "".join(json.dumps(it) + "\n" for it in records), list(questions(random, records))
        with tempfile.TemporaryDirectory() as folder:
            (Path(folder) / "t.jsonl").write_text(lines)
            script = f"CREATE VIEW t AS SELECT * FROM '{folder}/t.jsonl';"
            script += "".join(f"{sql}; SELECT '{END}' AS j;" for sql, _ in asked)
            done = subprocess.run([program, "sql", "--json"], input=script, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"{lines}{asked[done.stdout.count(END)][0]}\n{done.stderr}")
        found = (json.loads(it).get("j") for it in done.stdout.splitlines())
        for sql, expected in asked:
            ours = [without_nulls(json.loads(it or "null")) for it in iter(found.__next__, END)]
            total += 1
            if ours != expected:
                differences += 1
                print(f"{lines}{sql}\n  ours:   {ours}\n  Python: {expected}\n")
    print(f"{total} queries on JSON values: {differences} differ from Python")
    return min(differences, 1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], *map(int, sys.argv[2:])))
