"""Runs three nodes with accounts, and two query servers behind proxies that can drop responses."""

import json
import os
import secrets
import socket
import subprocess
import sys
import threading
import time
from base64 import b64encode
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

from adapter import Json

ROOT = Path(__file__).resolve().parents[3]
sys.path.append(str(ROOT / "wire/http/test"))

from server import DEADLINE, Server, start_cluster, wait  # noqa: E402

__all__ = ["DEADLINE", "ROOT", "Deployment", "wait"]

# A group removes a member after this time without a heartbeat. A live member survives it even on a busy host.
SESSION_TIMEOUT = "6s"


class QueryServer:
    """A query server behind a proxy, whose address stays the same across restarts."""

    def __init__(self, command: list[str]) -> None:
        self.command = command
        self.process: subprocess.Popen[str] | None = None
        self.port = 0
        self.last_request = 0.0
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._mutes: list[threading.Event] = []
        self.url = f"ws://127.0.0.1:{self._listener.getsockname()[1]}/rpc"
        threading.Thread(target=self._accept, daemon=True).start()

    def start(self) -> None:
        self.process = subprocess.Popen(self.command, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout is not None
        self.port = int(json.loads(self.process.stdout.readline())["console"].rstrip("/").rsplit(":", 1)[1])

    def kill(self) -> None:
        self.port = 0
        if self.process:
            self.process.kill()
            self.process.wait(DEADLINE)

    def drop_responses(self) -> None:
        for mute in self._mutes:
            mute.set()

    def _accept(self) -> None:
        while True:
            client, _ = self._listener.accept()
            threading.Thread(target=self._relay, args=(client,), daemon=True).start()

    def _relay(self, client: socket.socket) -> None:
        with client, suppress(OSError), socket.create_connection(("127.0.0.1", self.port)) as server:
            self._mutes.append(mute := threading.Event())
            responses = threading.Thread(target=self._copy, args=(server, client, mute), daemon=True)
            responses.start()
            self._copy(client, server, None)
            responses.join()

    def _copy(self, source: socket.socket, target: socket.socket, mute: threading.Event | None) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if mute is None:
                    self.last_request = time.monotonic()
                if mute is None or not mute.is_set():
                    target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


class Deployment:
    """The servers of one run, which end with `stack`. It changes the environment to log commands in as `admin`."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.program = os.environ.get("PYRALOG", str(ROOT / "target/debug/pyralog"))
        query_program = os.environ.get("PYRALOG_QUERY", str(ROOT / "target/debug/pyralog-query"))
        for name in [it for it in os.environ if it.startswith(("PYRALOG_", "XDG_"))]:
            del os.environ[name]
        os.environ.update(HOME=str(directory), PYRALOG__KAFKA__SESSION_TIMEOUT=SESSION_TIMEOUT)
        named = dict(zip("abc", start_cluster(self.program, directory, stack), strict=True))
        members = json.loads(named["a"].run("cluster", "status", "--json"))["members"]
        self.nodes: dict[int, Server] = {it["node"]: named[it["name"]] for it in members}
        self.addresses = [node.addresses["listen"] for node in self.nodes.values()]
        self.paused: Server | None = None
        self.password = secrets.token_hex(16)
        self.run("user", "add", "admin", "--password-stdin", "--json", stdin=self.password)
        os.environ.update(PYRALOG_USER="admin", PYRALOG_PASSWORD=self.password)
        self.run("user", "add", "reader", "read:log:*", "read:query")
        self.reader_token = self.json("token", "add", "sdk", "--user", "reader")["token"]
        key = [self.program, "key", "--json", "--data-dir", str(directory / "a")]
        self.key = json.loads(subprocess.check_output(key, timeout=DEADLINE))["public_key"]
        command = [query_program, "--serve", "--json", "--listen", "127.0.0.1:0", "--server", ",".join(self.addresses)]
        self.query_servers = [QueryServer(command), QueryServer(command)]
        for query_server in self.query_servers:
            stack.callback(query_server.kill)
        self.restart()

    def run(self, *arguments: str, stdin: str = "") -> str:
        """Runs a client command on the nodes that can respond."""
        live = [it.addresses["listen"] for it in self.nodes.values() if is_running(it.process) and it != self.paused]
        command = [self.program, *arguments, "--server", ",".join(live), "--timeout", "30s"]
        return subprocess.check_output(command, input=stdin, text=True, timeout=DEADLINE)

    def json(self, *arguments: str) -> Json:
        return json.loads(self.run(*arguments, "--json"))

    def rows(self, sql: str, database: str | None = None) -> object:
        """Returns the rows of a query, or None if it fails. The query bypasses the proxies."""
        port = next(it.port for it in self.query_servers if it.port)
        login = "Basic " + b64encode(f"admin:{self.password}".encode()).decode()
        with closing(HTTPConnection("127.0.0.1", port, timeout=DEADLINE)) as connection:
            headers = {"Content-Type": "application/json", "Authorization": login}
            connection.request("POST", "/sql", json.dumps({"sql": sql, "database": database}), headers)
            return json.loads(connection.getresponse().read()).get("rows")

    def leader(self, log: str) -> Server | None:
        """Returns the node that leads the first partition of a log."""
        return self.nodes.get(self.json("partition", "list", log)["partitions"][0]["leader"])

    def restart(self) -> None:
        """Starts the servers that were killed, at their previous addresses."""
        if self.paused:
            self.paused.kill()
            self.paused = None
        # Another connection can briefly have a node's port as its source port, so a failed start is repeated.
        wait(
            "the nodes to restart", lambda: all(is_running(it.process) or self._start(it) for it in self.nodes.values())
        )
        wait(
            "three live nodes", lambda: all(it["health"] == "alive" for it in self.json("cluster", "status")["members"])
        )
        for query_server in self.query_servers:
            if not is_running(query_server.process):
                query_server.start()

    def _start(self, node: Server) -> bool:
        ports = ["--listen", node.addresses["listen"], "--http", "off", "--kafka", "off", "--redis", "off"]
        command = [self.program, "serve", "--json", "--shards", "1", "--log-level", "error", *ports]
        node.process = subprocess.Popen([*command, *node.settings], stdout=subprocess.PIPE, text=True)
        assert node.process.stdout is not None
        if node.process.stdout.readline():
            return True
        node.process.wait(DEADLINE)
        return False


def is_running(process: subprocess.Popen[str] | None) -> bool:
    return process is not None and process.poll() is None
