"""Runs the same statements on vectors in Pyralog and in PostgreSQL with pgvector, also through pgvector's clients.

Equal SQLSTATE codes pass, and so do texts whose numbers differ by no more than the rounding errors of 32-bit sums.
"""

import asyncio
import math
import random
import re
from argparse import Namespace
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import asyncpg
import numpy as np
import pgvector.asyncpg
import pgvector.psycopg
import pgvector.psycopg2
import psycopg
import psycopg2
import sqlalchemy
from django.db.backends.postgresql.base import DatabaseWrapper  # type: ignore[import-untyped]
from dml import Result
from expressions import cases, execute
from pgvector import HalfVector, Vector
from pgvector.sqlalchemy import HALFVEC, VECTOR
from scripts import Statement
from servers import System

NUMBER = re.compile(r"(-?\d+(?:\.\d+)?(?:e[-+]\d+)?)")
QUERY = np.array([1, 2, 3.5], dtype=np.float32)


def is_close(found: object, expected: object) -> bool:
    left, right = NUMBER.split(repr(found)), NUMBER.split(repr(expected))
    pairs = zip(left[1::2], right[1::2], strict=False)
    return left[::2] == right[::2] and all(
        math.isclose(float(a), float(b), rel_tol=2e-5, abs_tol=1e-5) for a, b in pairs
    )


def random_statements(seed: int) -> Iterator[Statement]:
    generator = random.Random(seed)

    def vector(dimensions: int) -> str:
        return "'" + str([round(generator.gauss(0, 1), 4) for _ in range(dimensions)]) + "'"

    for kind, dimensions in ("vector", 5), ("vector", 67), ("halfvec", 33):
        table = f"{kind}_{dimensions}"
        yield Statement(f"CREATE TABLE {table} (id int PRIMARY KEY, v {kind}({dimensions}))", None)
        rows = ", ".join(f"({it}, {vector(dimensions)})" for it in range(60))
        yield Statement(f"INSERT INTO {table} VALUES {rows}", None)
        yield Statement(f"SELECT id, l2_normalize(v), subvector(v, 2, 3), v * v FROM {table} ORDER BY v", None)
        yield Statement(f"SELECT id % 7, avg(v) FROM {table} GROUP BY 1" if kind == "vector" else "SELECT 1", None)
        for operator in "<->", "<=>", "<#>", "<+>":
            query = vector(dimensions)
            yield Statement(f"SELECT id, v {operator} {query} FROM {table} ORDER BY 2 LIMIT 10", None)


def plain(rows: Iterable[Iterable[object]]) -> list[list[object]]:
    return [[it.to_list() if isinstance(it, Vector | HalfVector) else it for it in row] for row in rows]


def with_psycopg(system: System) -> Iterator[object]:
    with system.connect() as connection:
        pgvector.psycopg.register_vector(connection)
        connection.execute("CREATE TABLE clients (id serial PRIMARY KEY, v vector(3), h halfvec(2))")
        for factor, form in enumerate("sbt", 1):
            values = (QUERY * factor, HalfVector([0.1, -2]))
            inserted = connection.execute(f"INSERT INTO clients (v, h) VALUES (%{form}, %{form}) RETURNING *", values)
            yield plain(inserted)
        with connection.cursor().copy("COPY clients (v) FROM STDIN") as copy:
            copy.write_row([Vector([0, -1, 0.25])])
        nearest = "SELECT *, v <-> %s FROM clients ORDER BY v <=> %s, id LIMIT 3"
        for is_binary in False, True:
            yield plain(connection.execute(nearest, (QUERY, -QUERY), binary=is_binary))
            yield plain(connection.execute("SELECT %s, %s <=> %s", (QUERY, QUERY, -QUERY), binary=is_binary))
        yield plain(connection.execute("SELECT id FROM clients WHERE v = %s", (QUERY,)))
        yield plain(connection.execute("SELECT %s::vector", ([1.5, 2.0],)))
        yield plain(psycopg.ClientCursor(connection).execute("SELECT avg(v) + %s FROM clients", (QUERY,)))
        for invalid in [1.0, 2.0], [1, 2, math.nan], [1, 2, math.inf]:
            try:
                connection.execute("INSERT INTO clients (id, v) VALUES (99, %b)", (Vector(invalid),))
            except psycopg.Error as error:
                yield error.sqlstate


def with_psycopg2(system: System) -> Iterator[object]:
    with closing(psycopg2.connect(system.url())) as connection, connection, connection.cursor() as cursor:
        pgvector.psycopg2.register_vector(connection)
        cursor.execute("INSERT INTO clients VALUES (10, %s, %s)", (QUERY + 1, HalfVector([1, 2])))
        cursor.execute("SELECT * FROM clients ORDER BY v <#> %s LIMIT 9", (QUERY,))
        yield plain(cursor)


async def with_asyncpg(system: System) -> list[object]:
    connection = await asyncpg.connect(system.url())
    try:
        await pgvector.asyncpg.register_vector(connection)
        await connection.executemany(
            "INSERT INTO clients VALUES ($1, $2, $3)", [(20, [9, 8, 7], [1, 1]), (21, None, None)]
        )
        await connection.execute("UPDATE clients SET v = v + $1 WHERE v <-> $2 < 0.5", [1, 1, 1], [9, 8, 7])
        await connection.execute("UPDATE clients SET h = h * $1 WHERE id = $2", [3, 3], 20)
        return [
            plain(await connection.fetch("SELECT * FROM clients ORDER BY v <-> $1, id LIMIT $2", QUERY, 9)),
            plain(await connection.fetch("SELECT 1 - (h <=> $1) FROM clients ORDER BY h <=> $1, id", [1, 0])),
            plain(await connection.fetch("SELECT id FROM clients WHERE v = $1", QUERY)),
            plain(await connection.fetch("SELECT $1::vector, subvector(v, $2, 2) FROM clients ORDER BY id", QUERY, 2)),
        ]
    finally:
        await connection.close()


def with_sqlalchemy(system: System) -> Iterator[object]:
    for driver in "psycopg", "psycopg2":
        engine = sqlalchemy.create_engine(system.url().replace("postgresql", f"postgresql+{driver}", 1))
        key = sqlalchemy.Column("id", sqlalchemy.Integer, primary_key=True)
        columns = sqlalchemy.Column("v", VECTOR(3)), sqlalchemy.Column("h", HALFVEC(2))
        table = sqlalchemy.Table(f"with_{driver}", sqlalchemy.MetaData(), key, *columns)
        options: dict[str, Any] = {"postgresql_using": "hnsw", "postgresql_with": {"m": 8, "ef_construction": 32}}
        for column, operators in ("v", "vector_l2_ops"), ("h", "halfvec_ip_ops"):
            sqlalchemy.Index(f"{driver}_{column}", table.c[column], postgresql_ops={column: operators}, **options)
        with engine.begin() as connection:
            table.create(connection)
            connection.execute(table.insert().returning(key), [{"v": [it, 1, 2], "h": [it, 0.5]} for it in range(5)])
            for distance in table.c.v.l2_distance, table.c.v.cosine_distance, table.c.v.max_inner_product:
                nearest = sqlalchemy.select(table).where(distance(QUERY) < 2).order_by(distance(QUERY)).limit(2)
                yield plain(connection.execute(nearest))
            yield plain(connection.execute(sqlalchemy.select(sqlalchemy.func.avg(table.c.v))))
            yield [repr(it["type"]) for it in sqlalchemy.inspect(connection).get_columns(table.name)]
            yield repr(sqlalchemy.inspect(connection).get_indexes(table.name))
        engine.dispose()


def with_django(system: System) -> Iterator[object]:
    with system.connect() as connection:
        introspection = DatabaseWrapper.introspection_class(None)
        constraints = introspection.get_constraints(psycopg.ClientCursor(connection), "with_psycopg")
        yield repr([constraints[it] for it in ("psycopg_v", "psycopg_h")])


def client_results(system: System) -> list[object]:
    drivers = [*with_psycopg(system), *with_psycopg2(system), *asyncio.run(with_asyncpg(system))]
    return [*drivers, *with_sqlalchemy(system), *with_django(system)]


def judge(ours: System, theirs: System, options: Namespace) -> int:
    counts: Counter[str] = Counter()

    def compare(subject: str, found: object, expected: object, details: object = "") -> None:
        counts["equal" if is_close(found, expected) else "different"] += 1
        if not is_close(found, expected):
            print(f"{subject[:300]}\n-- found:    {found!s:.600} {details}\n-- expected: {expected!s:.600}")

    def outcome(result: Result) -> object:
        return result.status if result.is_error else result[:2]

    with ours.connect() as left, theirs.connect() as right:
        for statement in *cases(Path(__file__).with_suffix(".sql")), *random_statements(options.seed):
            found, expected = execute(left, statement), execute(right, statement)
            compare(statement.sql, outcome(found), outcome(expected), found.details if found.is_error else "")
            counts["of which errors"] += expected.is_error
    for number, results in enumerate(zip(client_results(ours), client_results(theirs), strict=True)):
        compare(f"result {number} of the clients", *results)
    print(f"compared {counts['equal'] + counts['different']} results: {dict(counts)}")
    return counts["different"]
