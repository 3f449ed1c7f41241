"""Servers for the length of a test: ours, and redis-server."""

import json
import os
import socket
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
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


class Connection:
    """A client that returns replies with their types."""

    def __init__(self, address: int | str) -> None:
        """Connects to a port on loopback, or to the path of a socket."""
        self.stream = socket.socket(socket.AF_INET if isinstance(address, int) else socket.AF_UNIX)
        self.stream.settimeout(120)
        self.stream.connect(("127.0.0.1", address) if isinstance(address, int) else address)
        self.replies = self.stream.makefile("rb")
        self.pushes: list[object] = []

    def send(self, words: Sequence[str | bytes]) -> None:
        parts = [word.encode() if isinstance(word, str) else word for word in words]
        self.stream.sendall(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in parts))

    def ask(self, words: Sequence[str | bytes]) -> object:
        """Returns the reply. The push messages that precede it are added to `pushes`."""
        self.send(words)
        while isinstance(reply := self.read(), list) and reply[0] == ">":
            self.pushes.append(reply[1:])
        return reply

    def line(self, text: str) -> object:
        return self.ask(text.split())

    def read(self) -> object:
        """Returns only the code of an error, and `None` once the connection is closed."""
        line = self.replies.readline().decode().strip()
        if not line:
            return None
        kind, rest = line[0], line[1:]
        if kind in "$=" and rest != "-1":
            return self.replies.read(int(rest) + 2)[:-2]
        if kind in "*~%>" and rest != "-1":
            return [kind, *(self.read() for _ in range(int(rest) * (2 if kind == "%" else 1)))]
        return line.split()[0] if kind == "-" else line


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
    """Gives the path of its socket. `REDIS_SERVER` selects another program than Debian's."""
    with tempfile.TemporaryDirectory() as home:
        program = os.environ.get("REDIS_SERVER", "redis-server")
        command = [program, "--port", "0", "--unixsocket", f"{home}/socket", "--save", "", "--dir", home]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
            try:
                assert server.stdout and any("ready to accept" in line.lower() for line in server.stdout)
                yield f"{home}/socket"
            finally:
                server.kill()
