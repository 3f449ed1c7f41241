"""Starts the servers and runs the driver checks. With `all`, the checks also run against PostgreSQL."""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import checks
import psycopg
from checks import PASSWORD, Server

ROWS = [
    {"status": 200, "path": "/", "ms": 2.5, "ok": True, "trace": "00000000-0000-0000-0000-000000000005"},
    {"status": 302, "path": "/login", "ms": 41.0, "ok": False, "trace": None},
    {"status": 500, "path": 'it\'s "x", \\', "ms": 1e300, "ok": None, "trace": None},
]
START_SECONDS = 60


@contextmanager
def running(command: list[str], **options: Any) -> Iterator[subprocess.Popen[str]]:  # noqa: ANN401
    with subprocess.Popen(command, text=True, **options) as process:
        try:
            yield process
        finally:
            process.terminate()


def wait() -> Iterator[None]:
    """Yields until the caller leaves the loop, or fails at the deadline."""
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        yield
        time.sleep(0.05)
    raise TimeoutError("a server did not start")


def start_pyralog(stack: ExitStack, program: str, directory: Path) -> Server:
    environment = {"HOME": str(directory), "XDG_CACHE_HOME": str(directory / "cache")}
    ready = directory / "ready"
    listeners = [part for name in ("listen", "http", "kafka", "redis") for part in (f"--{name}", "127.0.0.1:0")]
    serve = [program, "serve", "--data-dir", str(directory / "data"), "--shards", "1", "--ready-file", str(ready)]
    stack.enter_context(running(serve + listeners, env=environment, stdout=subprocess.DEVNULL))
    for _ in wait():
        if ready.exists() and ready.stat().st_size:
            break
    environment["PYRALOG__CLIENT__SERVERS"] = json.loads(ready.read_text())["listen"]

    def command(*arguments: str, rows: list[Any] | None = None) -> None:
        lines = "".join(json.dumps(row) + "\n" for row in rows or [])
        subprocess.run([program, *arguments], input=lines, text=True, env=environment, check=True, capture_output=True)

    def create(table: str) -> None:
        command("log", "create", table, "--partitions", "1")
        command("produce", table, rows=ROWS)

    add_user = [program, "user", "add", "ann", "--password-stdin"]
    subprocess.run(add_user, input=PASSWORD, text=True, env=environment, check=True, capture_output=True)
    environment |= {"PYRALOG_USER": "ann", "PYRALOG_PASSWORD": PASSWORD}
    query = [program, "sql", "--serve", "--listen", "127.0.0.1:0", "--postgres", "127.0.0.1:0", "--postgres-scram"]
    output = stack.enter_context(running(query, env=environment, stdout=subprocess.PIPE)).stdout
    assert output
    port = next(int(line.rsplit(":", 1)[1]) for line in output if line.startswith("listening postgres"))
    return Server(port, False, create, lambda table: command("produce", table, rows=[{"status": 0.5}]))


def start_postgres(stack: ExitStack, directory: Path) -> Server:
    initdb = Path(shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"))).resolve()
    data = directory / "postgres"
    data.mkdir()
    # PostgreSQL does not run as root.
    user = "postgres" if os.geteuid() == 0 else None
    if user:
        directory.chmod(0o755)
        shutil.chown(data, user)
    (directory / "password").write_text(PASSWORD)
    options = ["-A", "scram-sha-256", "-U", "ann", "--pwfile", str(directory / "password")]
    options += ["-E", "UTF8", "--locale", "C", "--no-sync"]
    subprocess.run([initdb, *options, data], user=user, cwd=data, check=True, capture_output=True)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    serve = [str(initdb.with_name("postgres")), "-D", str(data), "-h", "127.0.0.1", "-p", str(port), "-k", ""]
    stack.enter_context(running([*serve, "-c", "TimeZone=UTC"], user=user, cwd=data, stderr=subprocess.DEVNULL))

    def create(table: str) -> None:
        with server.connect() as connection:
            connection.execute(f"CREATE TABLE {table} (status bigint, path text, ms float8, ok bool, trace text)")
            insert = f"INSERT INTO {table} VALUES (%s, %s, %s, %s, %s)"
            connection.cursor().executemany(insert, [tuple(row.values()) for row in ROWS])

    def widen(table: str) -> None:
        with server.connect() as connection:
            connection.execute(f"ALTER TABLE {table} ALTER status TYPE float8; INSERT INTO {table} VALUES (0.5)")

    server = Server(port, True, create, widen)
    for _ in wait():
        try:
            with psycopg.connect(server.url("postgresql"), dbname="postgres", autocommit=True) as connection:
                connection.execute("CREATE DATABASE pyralog")
            break
        except psycopg.OperationalError:
            continue
    return server


def other_drivers(server: Server, tools: Path) -> None:
    here = Path(__file__).parent
    java = ["java", "-ea", "-XX:TieredStopAtLevel=1", "-cp", str(tools / "postgresql.jar"), str(here / "Jdbc.java")]
    node = ["node", str(here / "node-postgres.cjs")]
    environment = {**os.environ, "NODE_PATH": str(tools.resolve() / "node_modules"), "PGPASSWORD": PASSWORD}
    codes = [subprocess.run([*it, str(server.port)], env=environment, check=False).returncode for it in (java, node)]
    assert codes == [0, 0], codes


def main() -> int:
    program, tools, is_all = sys.argv[1], Path(sys.argv[2]), sys.argv[3:] == ["all"]
    tests = [(name, test) for name, test in vars(checks).items() if name.startswith("check_")]
    if is_all:
        tests.append(("check_jdbc_and_node", lambda server: other_drivers(server, tools)))
    failures = 0
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        servers = [start_postgres(stack, directory)] if is_all else []
        for server in [*servers, start_pyralog(stack, program, directory)]:
            server.create("access")
            for name, test in tests:
                try:
                    test(server)
                except Exception:
                    failures += 1
                    print(f"FAILED {name} on {'PostgreSQL' if server.is_postgres else 'Pyralog'}", flush=True)
                    traceback.print_exc(limit=2, chain=False)
    print(f"drivers: {len(tests)} checks, {failures} failures")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
