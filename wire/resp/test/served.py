"""Servers for the length of a test: ours, and redis-server."""

import json
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass


@dataclass
class Served:
    program: str
    address: str
    port: int
    data: str

    def run(self, *arguments: str) -> str:
        """What a command of the program prints, with the server's data directory as its home."""
        command = [self.program, *arguments, "--server", self.address]
        return subprocess.run(command, env={"HOME": self.data}, check=True, stdout=subprocess.PIPE, text=True).stdout


@contextmanager
def process(program: str, home: str, *flags: str) -> Iterator[tuple[Served, subprocess.Popen[bytes]]]:
    ports = ["--listen", "127.0.0.1:0", "--http", "off", "--kafka", "off", "--redis", "127.0.0.1:0"]
    modest = ["--shards", "2", "--set", "server.pin=false", "--set", "server.spin=0s", "--log-level", "warn"]
    with subprocess.Popen([program, "serve", "--json", *ports, *modest, *flags], stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout
            ready = json.loads(server.stdout.readline())
            yield Served(program, ready["listen"], int(ready["redis"].rpartition(":")[2]), home), server
        finally:
            server.kill()


@contextmanager
def pyralog(program: str, *flags: str, has_tls: bool = False) -> Iterator[Served]:
    with tempfile.TemporaryDirectory() as home:
        data = ["--data-dir", f"{home}/data"]
        if has_tls:
            subprocess.run([program, "tls", "init", *data], check=True, capture_output=True)
        with process(program, home, *data, *flags) as (served, _):
            yield served


@contextmanager
def three_nodes(program: str, *flags: str) -> Iterator[dict[int, tuple[Served, subprocess.Popen[bytes]]]]:
    """Gives the members of a cluster with their processes, by Redis port."""
    with tempfile.TemporaryDirectory() as home, ExitStack() as stack:
        nodes: list[tuple[Served, subprocess.Popen[bytes]]] = []
        begin = [program, "cluster", "init", "--json", "--data-dir", f"{home}/0"]
        token = json.loads(subprocess.run(begin, check=True, stdout=subprocess.PIPE).stdout)["token"]
        for number in range(3):
            own = ["--data-dir", f"{home}/{number}", "--set", f"server.node_name=n{number}"]
            if nodes:
                nodes[0][0].run("cluster", "join", "--token", token, *own)
            own += ["--set", "cluster.listen=127.0.0.1:0", *flags]
            nodes.append(stack.enter_context(process(program, home, *own)))
        yield {node[0].port: node for node in nodes}


@contextmanager
def redis_server() -> Iterator[str]:
    """Gives the path of its socket."""
    with tempfile.TemporaryDirectory() as home:
        command = ["redis-server", "--port", "0", "--unixsocket", f"{home}/socket", "--save", "", "--dir", home]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
            try:
                assert server.stdout and any("ready to accept" in line.lower() for line in server.stdout)
                yield f"{home}/socket"
            finally:
                server.kill()
