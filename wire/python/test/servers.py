"""Starts real servers on free loopback ports, and reads and writes their logs."""

import json
import os
import subprocess
import sys
import textwrap
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from signal import SIGCONT, SIGSTOP
from typing import Any

import pyralog

PROGRAM = str(Path(os.environ["PYRALOG_PROGRAMS"], "pyralog"))
DEADLINE = 60.0


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        threading.Event().wait(0.02)


def python(source: str, *arguments: str) -> subprocess.Popen[str]:
    """Starts a program that has imported `sys` and `pyralog`."""
    command = [sys.executable, "-u", "-c", "import sys, pyralog\n" + textwrap.dedent(source), *arguments]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout
    return str(process.stdout.readline()).strip()


class Server:
    """A log server. It keeps its address when it is restarted."""

    def __init__(self, directory: Path, *settings: str) -> None:
        directory.mkdir(exist_ok=True)
        self.directory, self.address, self.kafka = directory, "127.0.0.1:0", ""
        self.environment = {"HOME": str(directory)}
        values = ["server.pin=false", "server.spin=0s", "memory.io_bytes=32MiB", "memory.tail_bytes=8MiB", *settings]
        self.data = ["--data-dir", str(directory / "data")]
        self.options = [*self.data, *(word for value in values for word in ("--set", value))]
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        ready = self.directory / "ready"
        ready.unlink(missing_ok=True)
        command = [PROGRAM, "serve", *self.options, "--shards", "1", "--log-level", "error", "--ready-file", str(ready)]
        command += ["--listen", self.address, "--kafka", "127.0.0.1:0", "--http", "off", "--redis", "off"]
        self.process = process = subprocess.Popen(command, stdout=subprocess.DEVNULL, env=self.environment)
        wait_until(lambda: process.poll() is not None or (ready.exists() and ready.stat().st_size))
        listeners = json.loads(ready.read_text())
        self.address, self.kafka = listeners["listen"], listeners["kafka"]
        self.environment["PYRALOG__CLIENT__SERVERS"] = self.address

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    @contextmanager
    def running(self) -> Iterator[Server]:
        try:
            self.start()
            yield self
        finally:
            self.kill()

    @contextmanager
    def paused(self) -> Iterator[None]:
        assert self.process
        self.process.send_signal(SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)
        try:
            yield
        finally:
            self.process.send_signal(SIGCONT)

    def run(self, *arguments: str, stdin: str = "") -> bytes:
        """Runs a command of the command-line client, and returns its output."""
        command, data = [PROGRAM, *arguments], stdin.encode()
        return subprocess.check_output(command, input=data, env=self.environment, cwd=self.directory, timeout=DEADLINE)

    def json(self, *arguments: str) -> dict[str, Any]:
        return dict(json.loads(self.run(*arguments, "--json")))

    @contextmanager
    def query_server(self, *options: str) -> Iterator[tuple[str, subprocess.Popen[str]]]:
        """Runs a query server, and yields its URL and its process."""
        command = [PROGRAM, "sql", "--serve", "--listen", "127.0.0.1:0", *options]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=self.environment) as process:
            try:
                assert process.stdout
                yield next(it.split()[2] for it in process.stdout if it.startswith("listening console")), process
            finally:
                process.kill()


def numbers(client: pyralog.Client, log: str) -> list[int]:
    """Returns the values of all records in a log, as integers."""
    with client.consumer(log, stop_at_end=True, read_level="linearizable") as consumer:
        return [int(record.value or b"") for record in consumer]


def fill(client: pyralog.Client, log: str, values: range) -> None:
    """Appends the numbers as one batch."""
    with client.producer(log, linger=10) as producer:
        producer.send_many(map(str, values))
