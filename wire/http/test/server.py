"""Starts servers on loopback ports, and sends HTTP requests to them."""

import json
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

DEADLINE = 60.0
MANUAL = Path(__file__).parents[3] / "docs/clients/shippers.md"


class Server:
    """One node, which keeps its data across restarts."""

    def __init__(self, program: str, directory: Path, *settings: str) -> None:
        self.program = program
        values = ["server.pin=false", "server.spin=0s", "memory.io_bytes=32MiB", "memory.tail_bytes=8MiB", *settings]
        self.settings = ["--data-dir", str(directory), *(word for value in values for word in ("--set", value))]
        self.process: subprocess.Popen[str] | None = None
        self.addresses: dict[str, str] = {}

    def start(self) -> None:
        ports = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--kafka", "127.0.0.1:0", "--redis", "off"]
        command = [self.program, "serve", "--json", "--shards", "1", "--log-level", "error", *ports, *self.settings]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout is not None
        self.addresses = json.loads(self.process.stdout.readline())

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait(DEADLINE)

    def run(self, *arguments: str) -> str:
        command = [self.program, *arguments, "--server", self.addresses["listen"]]
        return subprocess.check_output(command, text=True, timeout=DEADLINE)

    def post(self, path: str, body: bytes, kind: str, **headers: str) -> tuple[int, bytes]:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        with closing(HTTPConnection(self.addresses["http"], timeout=DEADLINE)) as connection:
            connection.request("POST", path, body, {"Content-Type": kind, **named})
            response = connection.getresponse()
            return response.status, response.read()

    def values(self, log: str) -> list[str]:
        lines = self.run("consume", log, "--from", "earliest", "--format", "json").split("\n")[:-1]
        return [json.loads(line)["value"] for line in lines]

    def records(self, log: str) -> list[Any]:
        return [json.loads(value) for value in self.values(log)]

    def recipe(self, heading: str, language: str) -> str:
        """Returns a code block of the manual, with this server's addresses."""
        section = MANUAL.read_text().split(f"\n## {heading}\n")[1]
        block = section.split(f"```{language}\n")[1].split("```")[0]
        return block.replace("127.0.0.1:7480", self.addresses["http"]).replace(
            "127.0.0.1:9092", self.addresses["kafka"]
        )


@contextmanager
def standalone(program: str) -> Iterator[Server]:
    with tempfile.TemporaryDirectory() as directory:
        server = Server(program, Path(directory), "logs.partitions=1")
        try:
            server.start()
            yield server
        finally:
            server.kill()


def start_cluster(program: str, directory: Path, stack: ExitStack) -> list[Server]:
    """Starts the nodes a, b and c, which end with `stack`."""
    nodes = [Server(program, directory / it, "cluster.listen=127.0.0.1:0", f"server.node_name={it}") for it in "abc"]
    first = nodes[0]
    founded = subprocess.check_output([program, "cluster", "init", "--json", *first.settings], timeout=DEADLINE)
    for node in nodes:
        if node is not first:
            first.run("cluster", "join", "--token", json.loads(founded)["token"], *node.settings)
        stack.callback(node.kill)
        node.start()

    def voters() -> int:
        return sum(member["voter"] for member in json.loads(first.run("cluster", "status", "--json"))["members"])

    wait("three voters", lambda: voters() == 3)
    return nodes


def wait(what: str, is_true: Callable[[], bool]) -> None:
    deadline = time.monotonic() + DEADLINE
    while not is_true():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)
