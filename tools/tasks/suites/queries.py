"""Suites for the query program: SQL, the data models, the other languages and the console."""

import os
from functools import cache
from pathlib import Path

from ..commands import debug_program, limit, run
from ..installs import TOOLS, Python, conda, jar, jars, linters, node, public_suites, python, require
from ..registry import task
from .script import Scripts


@cache
def duckdb() -> Python:
    tools = python("duckdb", "duckdb==2.0.1 psycopg[binary]==3.3.11 pytz==2026.6 tpchgen-cli==4.0.0")
    tools.check_types("query/judge")
    return tools


sql = Scripts("sql", "query/judge", duckdb)
sql.add("judge", "[QUERIES [SEED [SERVERS]]] Compares generated queries with DuckDB.", gate="100")
sql.add("wide", "Queries rows of very different sizes under a low memory limit.")
sql.add("orders", "Stacks windows, sorts and limits on tiny batches.")
sql.add("documents", "Compares the JSON functions with Python's `json`.")
sql.add("flock", "Runs TPC-H on three query servers.")


@cache
def drivers() -> Python:
    require("psql", "pg_createcluster")
    return python("drivers", Path("query/judge/drivers.txt").read_text())


@task("drivers", gate="python")
def postgres_drivers(which: str = "all") -> None:
    """[python] Runs psql, four Python drivers, JDBC and node-postgres, and the same checks against PostgreSQL."""
    tools = drivers()
    tools.check_types("query/server/test")
    if which == "all":
        jar(tools.home, "org.postgresql:postgresql:42.7.15")
        run("npm", "install", "--silent", "--prefix", tools.home, "pg@8.23.1")
    tools.run("query/server/test/main.py", debug_program(), tools.home, which)


@task("tables", gate="dml hermitage agreement --seeds 1 --queries 20")
def tables(*arguments: str) -> None:
    """[JUDGE...] Compares the data models with PostgreSQL, Jena, Ladybug, pgvector and others; see `tables --help`."""
    judge_tables(debug_program(), *arguments)


def judge_tables(program: Path, *arguments: str) -> None:
    tools = drivers()
    tools.check_types("--exclude", "django_app.py", "query/tables/judge", "query/examples")
    runs_all = not arguments or arguments[0].startswith("-")
    if runs_all or "jena" in arguments:
        jar(tools.home, "org.apache.jena:jena-fuseki-server:5.6.0")
    if runs_all or "vectors" in arguments:
        # The user `postgres` runs these programs, and may have no access to the cache.
        prefix = Path("/var/tmp/pyralog-pgvector")
        arguments += "--pgvector", str(conda(prefix, "postgresql=18.6", "pgvector=0.8.1").parent)
    tools.run("query/tables/judge/main.py", "--program", program, *arguments, env=public_suites())


@task("iceberg", gate="manual")
def iceberg(*arguments: str) -> None:
    """[manual log table designs manifests s3] [--spark] Reads Iceberg tables with pyiceberg, DuckDB and Spark."""
    judge_iceberg(debug_program(), *arguments)


def judge_iceberg(program: Path, *arguments: str) -> None:
    # The extensions exist only for this version of DuckDB, so the SQL suite's environment cannot be shared.
    extensions = " ".join(f"duckdb-extension-{name}==1.5.5" for name in ("avro", "httpfs", "iceberg"))
    tools = python("iceberg", f"duckdb==1.5.5 {extensions} pyarrow==27.0.0 pyiceberg==0.12.0")
    tools.check_types("query/iceberg/judge")
    if "s3" in arguments:
        tools.install("moto[s3,server]==5.2.7")
    env = {}
    if "--spark" in arguments:
        tools.install("pyspark==4.1.4")
        # Spark 4.1 does not start on Java 25.
        env["JAVA_HOME"] = conda(TOOLS / "spark-java", "openjdk=21").parent / "lib/jvm"
        jar(tools.home, "org.apache.iceberg:iceberg-spark-runtime-4.1_2.13:1.12.0")
    tools.run("query/iceberg/judge/main.py", "--program", program, *arguments, env=env)


def linted_node(name: str, source: str) -> Path:
    """Installs a judge that is written in JavaScript, and runs its linter and type checker."""
    judge = node(TOOLS / name, source)
    scripts = [it.name for it in Path(source).glob("*.js")]
    options = "--no-ignore", "--deny-warnings", "--deny", "suspicious"
    run(judge / "node_modules/.bin/oxlint", *options, *scripts, cwd=judge)
    run(judge / "node_modules/.bin/tsc", "-p", judge / "jsconfig.json")
    return judge


@task("graphql", gate="30")
def graphql(queries: str = "100", seed: str = "1") -> None:
    """[QUERIES [SEED]] Runs graphql-http's audits and the graphql-ws client, and compares with `graphql`."""
    judge = linted_node("graphql", "query/graphql/judge")
    env = {"PYRALOG": str(debug_program()), "QUERIES": queries, "SEED": seed}
    run(*limit(10), "node", "--test-reporter=spec", judge / "judge.js", env=env)


@task("batuta", gate="200")
def batuta(*arguments: str) -> None:
    """[PROGRAMS [SEED]] Compares a corpus and generated programs with Clojure."""
    clojure = jars(TOOLS / "clojure", "query/batuta/judge/pom.xml")
    linters().check_types("query/batuta/judge")
    linters().run("query/batuta/judge/judge.py", debug_program().parent / "examples/batuta", clojure, *arguments)


@task("actors", gate="100")
def actors(*arguments: str) -> None:
    """[SCENARIOS [SEED]] Compares supervision trees with Erlang/OTP, and checks the memory of idle actors."""
    erlang, examples = conda(TOOLS / "erlang", "erlang=29.0.1"), debug_program().parent / "examples"
    linters().check_types("query/actors/judge")
    run(erlang / "erlc", "-Werror", "-o", TOOLS / "erlang", "query/actors/judge/scenarios.erl")
    env = {"PATH": f"{erlang}:{os.environ['PATH']}"}
    linters().run("query/actors/judge/judge.py", examples / "scenarios", TOOLS / "erlang", *arguments, env=env)
    run(examples / "idle", "100000")


@task("console", gate="'charted|stays text|their lag|account'")
def console(pattern: str = ".") -> None:
    """[PATTERN] Type-checks the console's scripts, and tests its pages in Chromium."""
    require("chromium")
    tests = node(TOOLS / "console", "query/server/console/test")
    run(tests / "node_modules/.bin/tsc", "-p", "query/server/console/jsconfig.json")
    env = {"PROGRAMS": debug_program().parent}
    run(*limit(20), "node", "--test", f"--test-name-pattern={pattern}", tests / "console.test.js", env=env)
