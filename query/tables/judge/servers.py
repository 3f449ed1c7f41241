"""Starts PostgreSQL, or Pyralog nodes and query servers, in a temporary directory and on free loopback ports."""

import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import psycopg

type Connection = psycopg.Connection[tuple[Any, ...]]
USER = "ann"
WAIT_SECONDS = 60
# The first port depends on the process, so that concurrent runs rarely compete for a port.
PORTS = iter(range(10_000 + os.getpid() % 100 * 200, 32_000, 2))


def wait(subject: str) -> Iterator[None]:
    """Yield until the caller leaves the loop, or fail at the deadline."""
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        yield
        time.sleep(0.05)
    raise TimeoutError(f"timed out waiting for {subject}")


def free_port() -> int:
    """Return an unused port. A restarted server must keep its port, so it cannot listen on port 0.

    The next port is also unused, because a node's first core listens there. Both are below the ephemeral range, where
    an outgoing connection could occupy them, even for a minute after it has closed.
    """
    for port in PORTS:
        with suppress(OSError), ExitStack() as stack:
            for probed in (port, port + 1):
                stack.enter_context(socket.create_server(("127.0.0.1", probed)))
            return port
    raise RuntimeError("no port is free")


def postgres_program(name: str, installation: Path | None = None) -> str:
    """Return the path of a program of a PostgreSQL installation. The default is that of the system."""
    if installation:
        return str(installation / "bin" / name)
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    return str(Path(initdb).resolve().with_name(name))


@dataclass
class Process:
    """A server that can be killed and restarted. It is ready when its output contains `ready`."""

    command: list[str]
    directory: Path
    ready: str
    environment: dict[str, str] = field(default_factory=dict)
    user: str | None = None
    child: subprocess.Popen[bytes] = field(init=False)

    def start(self) -> None:
        log = self.directory / "output"
        environment = {"HOME": str(self.directory), "XDG_CACHE_HOME": str(self.directory / "cache")} | self.environment
        with log.open("w") as out:
            self.child = subprocess.Popen(
                self.command, stdout=out, stderr=out, env=environment, user=self.user, cwd=self.directory
            )
        with suppress(TimeoutError):
            for _ in wait("a start"):
                if self.ready in log.read_text():
                    return
                if self.child.poll() is not None:
                    break
        raise RuntimeError(f"{self.command} did not start: {log.read_text()[-2000:]}")

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        if hasattr(self, "child"):
            if self.child.poll() not in (None, -how):
                print(f"{self.command} had exited:\n{(self.directory / 'output').read_text()[-2000:]}")
            self.child.send_signal(how)
            self.child.wait()

    def restart(self) -> None:
        self.stop()
        self.start()

    def restart_without_cache(self) -> None:
        self.stop()
        shutil.rmtree(self.directory / "cache", ignore_errors=True)
        self.start()


@dataclass
class System:
    """A database behind two ports, which may be equal, and the faults that it must survive, in order."""

    ports: list[int]
    database: str = "postgres"
    faults: list[Callable[[], None]] = field(default_factory=list)
    query_servers: list[Process] = field(default_factory=list)
    created: list[str] = field(default_factory=list)

    def url(self, server: int = 0) -> str:
        return f"postgresql://{USER}@127.0.0.1:{self.ports[server]}/{self.database}"

    def connect(self, server: int = 0) -> Connection:
        return psycopg.connect(self.url(server), autocommit=True, prepare_threshold=None, connect_timeout=10)

    def http_port(self) -> int:
        output = (self.query_servers[0].directory / "output").read_text()
        return int(re.findall(r"listening console http://[\d.]+:(\d+)", output)[0])

    def create_database(self, name: str) -> System:
        with self.connect() as connection:
            connection.execute(f"CREATE DATABASE {name}")
        self.created.append(name)
        return System(self.ports, name, self.faults, self.query_servers)


@dataclass
class Endpoint:
    """A SPARQL endpoint or a graph store. Its methods return the status, the content type and the body."""

    port: int
    path: str

    def request(self, method: str, query: str, body: bytes | None, headers: dict[str, str]) -> tuple[int, str, bytes]:
        with closing(HTTPConnection("127.0.0.1", self.port)) as connection:
            connection.request(method, f"{self.path}?{query}", body, headers)
            response = connection.getresponse()
            return response.status, response.getheader("Content-Type", ""), response.read()

    def send(self, kind: str, text: str, accept: str = "*/*") -> tuple[int, str, bytes]:
        return self.request("POST", "", text.encode(), {"Content-Type": f"application/sparql-{kind}", "Accept": accept})


def temporary_directory(stack: ExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pyralog-judge-")))


def start_postgres(stack: ExitStack, *settings: str, installation: Path | None = None) -> System:
    directory, port = temporary_directory(stack), free_port()
    # PostgreSQL does not run as root.
    user = "postgres" if os.geteuid() == 0 else None
    if user:
        shutil.chown(directory, user)
    initdb = [postgres_program("initdb", installation)]
    initdb += ["-A", "trust", "-U", USER, "-E", "UTF8", "--locale", "C", "--no-sync", "data"]
    subprocess.run(initdb, user=user, cwd=directory, check=True, capture_output=True)
    serve = [postgres_program("postgres", installation), "-D", "data", "-h", "127.0.0.1", "-p", str(port), "-k", ""]
    serve += [f"--{it}" for it in ("TimeZone=UTC", "default_transaction_isolation=serializable", *settings)]
    server = Process(serve, directory, "ready to accept connections", user=user)
    # SIGQUIT is a shutdown without a checkpoint. Unlike SIGKILL, it also ends the backends.
    stack.callback(server.stop, signal.SIGQUIT)
    server.start()

    def crash() -> None:
        server.stop(signal.SIGQUIT)
        server.start()

    return System([port, port], faults=[crash])


def start_pyralog(
    stack: ExitStack, program: str, node_count: int, shards: int = 1, settings: Sequence[str] = ()
) -> System:
    """Start the nodes and two query servers. Only one shard is supported in a cluster: each needs its own port."""

    def run(*arguments: str) -> str:
        home = {"HOME": str(directory)}
        return subprocess.run([program, *arguments], env=home, check=True, text=True, capture_output=True).stdout

    def start(process: Process) -> Process:
        stack.callback(process.stop)
        process.start()
        return process

    nodes: list[Process] = []
    addresses: list[str] = []
    for index in range(node_count):
        directory = temporary_directory(stack)
        data = ["--data-dir", str(directory / "data")]
        addresses.append(f"127.0.0.1:{free_port() if node_count > 1 else 0}")
        serve = [program, "serve", *data, "--shards", str(shards), "--name", f"node{index}", "--listen", addresses[-1]]
        serve += ["--http", "off", "--kafka", "off", "--redis", "off", *(f"--set={it}" for it in settings)]
        if node_count > 1:
            serve += ["--set", f"cluster.listen=127.0.0.1:{free_port()}"]
            if index == 0:
                words = run("cluster", "init", *data).split()
                token = words[words.index("--token") + 1]
            else:
                run("cluster", "join", "--server", addresses[0], "--token", token, *data)
        nodes.append(start(Process(serve, directory, "listening native")))
        addresses[-1] = (directory / "output").read_text().split("listening native")[1].split()[0]
    # A log gets three replicas only if it is created after all nodes have registered.
    for _ in wait("the cluster to form") if node_count > 1 else ():
        with suppress(subprocess.CalledProcessError):
            run("log", "create", "probe", "--partitions", "1", "--replicas", str(node_count), "--server", addresses[0])
            break
    system = System([], "pyralog")
    for _ in range(2):
        system.ports.append(free_port())
        query = [program, "sql", "--serve", "--listen", "127.0.0.1:0", "--postgres", f"127.0.0.1:{system.ports[-1]}"]
        servers = {"PYRALOG__CLIENT__SERVERS": ",".join(addresses)}
        system.query_servers.append(start(Process(query, temporary_directory(stack), "listening postgres", servers)))
    first, second = system.query_servers
    # Each node is killed in turn, so one round includes the leader, whichever node that is.
    for node, fault in zip(nodes, (first.restart, second.restart_without_cache, second.restart), strict=False):
        system.faults += [partial(restart_after_failover, node, system), fault]
    return system


def restart_after_failover(node: Process, system: System) -> None:
    """Kill a node, and restart it once the other nodes have committed a transaction without it."""
    node.stop()
    for _ in wait("a commit without the killed node"):
        with suppress(psycopg.Error), System(system.ports, system.created[-1]).connect() as connection:
            connection.execute("UPDATE heartbeat SET beats = beats + 1")
            break
    node.start()
