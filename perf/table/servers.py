"""Starts Pyralog, Apache Kafka and Valkey on the first CPU, with loopback ports and temporary directories."""

import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

PROGRAM = os.environ["PYRALOG"]
# The options of Kafka's own start script.
JAVA = "java -Xmx1G -Xms1G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35"
JAVA += " --sun-misc-unsafe-memory-access=allow --enable-native-access=ALL-UNNAMED"
JAVA += " -XX:+ExplicitGCInvokesConcurrent -XX:MaxInlineLevel=15 -Dorg.slf4j.simpleLogger.defaultLogLevel=off"


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a running process, in all its threads."""
    return time.clock_gettime(~pid << 3 | 2)


@dataclass
class Servers:
    """The processes of one system, and their address for each protocol."""

    pids: list[int]
    addresses: dict[str, str]
    ca: str = ""

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self.pids))

    def run(self, *arguments: str) -> Any:  # noqa: ANN401
        return json.loads(subprocess.check_output([PROGRAM, *arguments, "--json", "-s", self.addresses["listen"]]))

    @contextmanager
    def log(self, partitions: int, replicas: int) -> Iterator[str]:
        """Creates a log or a topic, and deletes it afterwards."""
        name, admin = f"log-{time.monotonic_ns()}", admin_of(self.addresses["kafka"])
        admin.create_topics([NewTopic(name, partitions, replicas)])[name].result()
        wait(
            lambda: sum(it.leader >= 0 for it in admin.list_topics(name).topics[name].partitions.values()) == partitions
        )
        try:
            yield name
        finally:
            admin.delete_topics([name])[name].result()


def admin_of(address: str) -> AdminClient:
    return AdminClient({"bootstrap.servers": address, "log_level": 3})


def wait(is_ready: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not is_ready():
        assert time.monotonic() < deadline, "a server is not ready"
        time.sleep(0.1)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def is_listening(port: int) -> bool:
    with suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


def start(stack: ExitStack, *command: str | Path) -> subprocess.Popen[bytes]:
    process = stack.enter_context(subprocess.Popen(["taskset", "-c", "0", *command], stdout=subprocess.PIPE))
    stack.callback(process.kill)
    return process


def start_ready(stack: ExitStack, *command: str | Path) -> tuple[int, Any]:
    """Starts one of our programs, and returns its process id and its addresses."""
    process = start(stack, *command, "--json", "--listen", "127.0.0.1:0")
    assert process.stdout
    return process.pid, json.loads(process.stdout.readline())


def quietly(*command: str | Path) -> bytes:
    return subprocess.run(command, check=True, capture_output=True).stdout


def directory(stack: ExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory()))


def pyralog(stack: ExitStack, nodes: int) -> Servers:
    """Each node has one core. It does not poll while it is idle, because that would count as CPU time."""
    home, servers = directory(stack), Servers([], {})
    options = ["--shards", "1", "--log-level", "error", "--set", "server.spin=0s"]
    options += [word for it in ("http", "kafka", "redis") for word in (f"--{it}", "127.0.0.1:0")]
    if nodes == 1:
        quietly(PROGRAM, "tls", "init", "--data-dir", home / "0")
        servers.ca = str(home / "0/tls/ca.pem")
    else:
        token = json.loads(quietly(PROGRAM, "cluster", "init", "--json", "--data-dir", home / "0"))["token"]
        options += ["--set", "cluster.listen=127.0.0.1:0"]
    for node in range(nodes):
        if node > 0:
            servers.run("cluster", "join", "--token", token, "--data-dir", str(home / str(node)))
        pid, addresses = start_ready(stack, PROGRAM, "serve", "--data-dir", home / str(node), *options)
        servers.pids.append(pid)
        servers.addresses = servers.addresses or addresses | {"kafka-tls": addresses["kafka"]}
    if nodes > 1:
        wait(lambda: sum(it["voter"] for it in servers.run("cluster", "status")["members"]) == nodes)
    return servers


def with_queries(stack: ExitStack, logs: Servers) -> Servers:
    """Adds the query server, through which the SDKs work."""
    command = f"{PROGRAM}-query", "--serve", "--server", logs.addresses["listen"]
    pid, ready = start_ready(stack, "env", f"XDG_CACHE_HOME={directory(stack)}", *command)
    return Servers([*logs.pids, pid], logs.addresses | {"rpc": ready["console"].replace("http", "ws") + "rpc"})


def kafka(stack: ExitStack, nodes: int) -> Servers:
    """The first node is also the controller. Kafka acknowledges records without a sync."""
    home, controller = directory(stack), f"127.0.0.1:{free_port()}"
    quietly(PROGRAM, "tls", "init", "--data-dir", home)
    (home / "store.pem").write_text((home / "tls/server.key").read_text() + (home / "tls/server.pem").read_text())
    java = [*JAVA.split(), "-cp", os.environ["KAFKA_JARS"]]
    pids, ports = [], [(free_port(), free_port()) for _ in range(nodes)]
    for node, (plain, tls) in enumerate(ports):
        settings = {
            "process.roles": "broker" if node else "broker,controller",
            "node.id": node,
            "controller.quorum.voters": f"0@{controller}",
            "controller.listener.names": "CONTROLLER",
            "listeners": f"PLAINTEXT://127.0.0.1:{plain},SSL://127.0.0.1:{tls}"
            + f",CONTROLLER://{controller}" * (not node),
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": home / "store.pem",
            "log.dirs": home / str(node),
            "log.segment.delete.delay.ms": 0,
            "offsets.topic.replication.factor": 1,
            "offsets.topic.num.partitions": 1,
            "group.initial.rebalance.delay.ms": 0,
        }
        (file := home / f"{node}.properties").write_text("".join(f"{k}={v}\n" for k, v in settings.items()))
        quietly(*java, "kafka.tools.StorageTool", "format", "--cluster-id", "A" * 21 + "Q", "--config", file)
        pids.append(start(stack, *java, "kafka.Kafka", file).pid)
    wait(lambda: all(is_listening(plain) for plain, _ in ports))
    addresses = {"kafka": f"127.0.0.1:{ports[0][0]}", "kafka-tls": f"127.0.0.1:{ports[0][1]}"}
    admin = admin_of(addresses["kafka"])
    wait(lambda: len(admin.list_topics().brokers) == nodes)
    return Servers(pids, addresses, str(home / "tls/ca.pem"))


def space(stack: ExitStack, is_synced: bool) -> Servers:
    servers, level = pyralog(stack, 1), "synced" if is_synced else "memory"
    servers.run("kv", "create", "space", "--database", "0", "--durability", level, "--memory", "4GiB")
    return servers


def valkey(stack: ExitStack, is_synced: bool) -> Servers:
    port, home = free_port(), directory(stack)
    options = ["--bind", "127.0.0.1", "--port", str(port), "--dir", str(home), "--logfile", "log", "--save", ""]
    # A rewrite of the file would run in another process, whose CPU time is not counted.
    options += ["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"] * is_synced
    process = start(stack, os.environ["VALKEY"], *options)
    wait(lambda: is_listening(port))
    return Servers([process.pid], {"redis": f"127.0.0.1:{port}"})
