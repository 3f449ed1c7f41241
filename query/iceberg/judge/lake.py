"""Starts a log server with accounts and two query servers, in a temporary directory and on free loopback ports."""

import json
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

WAIT_SECONDS = 120


def wait(subject: str, pause: float = 0.05) -> Iterator[None]:
    """Yield until the caller leaves the loop, or fail at the deadline."""
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        yield
        time.sleep(pause)
    raise TimeoutError(f"timed out waiting for {subject}")


class Server:
    """A process that can be killed and restarted. `pattern` finds its address in its output."""

    def __init__(self, command: list[str], environment: dict[str, str], output: Path, pattern: str) -> None:
        self.command, self.environment, self.output, self.pattern = command, environment, output, pattern
        self.start()

    def start(self) -> None:
        with self.output.open("w") as out:
            self.child = subprocess.Popen(self.command, stdout=out, stderr=out, env=self.environment)
        for _ in wait(f"{self.command} to start"):
            if found := re.search(self.pattern, self.output.read_text()):
                self.address = found[1]
                return
            assert self.child.poll() is None, self.output.read_text()

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()


class Lake:
    """The servers, and the root of their Iceberg tables."""

    def __init__(self, stack: ExitStack, program: Path, home: Path, variables: dict[str, str]) -> None:
        self.program, self.home, self.root = program, home, home / "lake"
        self.environment = {"HOME": str(home), "PATH": f"{program.parent}:/usr/bin:/bin"} | variables
        serve = [str(program), "serve", "--data-dir", str(home / "data"), "--shards", "1", "--listen", "127.0.0.1:0"]
        serve += ["--http", "off", "--kafka", "off", "--redis", "off"]
        node = Server(serve, self.environment, home / "node.out", r"listening native (\S+)\s")
        stack.callback(node.kill)
        self.environment["PYRALOG__CLIENT__SERVERS"] = node.address
        self.run("user", "add", "root", "--password-stdin", stdin="the judge's password")
        self.environment |= {"PYRALOG_USER": "root", "PYRALOG_PASSWORD": "the judge's password"}
        self.environment["PYRALOG__QUERY__ICEBERG_ROOTS"] = f"{self.root},s3://lake" if variables else str(self.root)
        self.environment["PYRALOG__QUERY__ICEBERG_SOURCES"] = "*"
        output = self.run("token", "add", "reader")
        self.token: str = re.findall(r"root\+reader~\S+", output)[0]
        self.servers = []
        for index in range(2):
            command = [str(program), "sql", "--serve", "--listen", "127.0.0.1:0"]
            environment = self.environment | {"XDG_CACHE_HOME": str(home / f"cache{index}")}
            self.servers.append(Server(command, environment, home / f"query{index}.out", r"console (http://\S+)/\s"))
            stack.callback(self.servers[-1].kill)

    def catalog(self) -> str:
        return f"{self.servers[0].address}/iceberg"

    def run(self, *arguments: str, stdin: str = "") -> str:
        command = [str(self.program), *arguments]
        done = subprocess.run(command, env=self.environment, input=stdin, text=True, capture_output=True)
        assert done.returncode == 0, f"{arguments}: {done.stderr}"
        return done.stdout

    def sql(self, sql: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.run("sql", "--json", sql).splitlines()]

    def wait_for_rows(self, name: str, rows: int) -> None:
        """Wait until the query servers have exported everything, and the table has this many rows."""
        for _ in wait(f"{rows} rows in {name}"):
            [status] = [it for it in self.sql("SHOW ICEBERG TABLES") if it["name"] == name]
            if (status["rows"], status["lag"], status["error"]) == (rows, 0, None):
                return
