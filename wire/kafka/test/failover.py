"""Kills and pauses the nodes of a cluster under librdkafka's producers and a group.

The seed fixes the faults, not the timing. Each round hits the node that leads what a client depends on.
"""

import json
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

SEED = 1
COORDINATORS = "_pyralog.coordinators"
INTERNAL_PARTITIONS = {"_positions": 0, COORDINATORS: 9}  # Partition 9 coordinates the transactional id "payer".
ROUNDS = [(COORDINATORS, "kill"), ("events", "pause"), ("payments", "kill"), ("_positions", "pause")]
PARTITIONS = 3
DEADLINE = 60.0


class Cluster:
    """Three nodes on loopback. A node keeps its ports when it is restarted."""

    def __init__(self, program: str, folder: Path) -> None:
        self.program, self.folder = program, folder
        self.processes: dict[str, subprocess.Popen[str]] = {}
        self.addresses: dict[str, dict[str, str]] = {}

    def settings(self, node: str) -> list[str]:
        values = ["cluster.listen=127.0.0.1:0", f"server.node_name={node}", "server.pin=false", "server.spin=0s"]
        values += ["memory.io_bytes=32MiB", "memory.tail_bytes=8MiB", f"cluster.rack={node}"]
        return ["--data-dir", str(self.folder / node), *(word for value in values for word in ("--set", value))]

    def found(self) -> None:
        token = self.run("cluster", "init", *self.settings("a"))["token"]
        self.start("a")
        for node in "bc":
            self.ask("cluster", "join", "--token", token, *self.settings(node))
            self.start(node)
        wait("three voters", lambda: sum(it["voter"] for it in self.ask("cluster", "status")["members"]) == 3)

    def start(self, node: str) -> None:
        before = self.addresses.get(node, {"listen": "127.0.0.1:0", "kafka": "127.0.0.1:0"})
        ports = ["--listen", "127.0.0.1:0", "--kafka", before["kafka"], "--http", "off", "--redis", "off"]
        ready = self.folder / f"{node}.ready"
        ready.unlink(missing_ok=True)
        options = ["--shards", "2", "--log-level", "error", "--ready-file", str(ready)]
        command = [self.program, "serve", *ports, *options, *self.settings(node)]
        self.processes[node] = subprocess.Popen(command, stdout=subprocess.DEVNULL, text=True)
        wait(f"node {node}", lambda: ready.exists() and ready.stat().st_size > 0)
        self.addresses[node] = json.loads(ready.read_text())

    def kill(self, node: str) -> None:
        process = self.processes.pop(node)
        process.kill()
        process.wait(DEADLINE)

    def close(self) -> None:
        for node in list(self.processes):
            self.kill(node)

    def run(self, *arguments: str) -> dict[str, Any]:
        output = subprocess.check_output([self.program, *arguments, "--json"], timeout=DEADLINE)
        return dict(json.loads(output))

    def ask(self, *arguments: str) -> dict[str, Any]:
        return self.run(*arguments, "--server", ",".join(it["listen"] for it in self.addresses.values()))

    def leader(self, log: str, partition: int) -> str:
        names = {it["node"]: it["name"] for it in self.ask("cluster", "status")["members"]}

        def current() -> str:
            return str(names.get(self.ask("partition", "list", log)["partitions"][partition]["leader"], ""))

        wait(f"a leader of {log}", lambda: bool(current()))
        return current()

    def client(self, **settings: str | int | bool) -> dict[str, Any]:
        common = {
            "bootstrap.servers": ",".join(it["kafka"] for it in self.addresses.values()),
            "socket.timeout.ms": 3000,
            "socket.connection.setup.timeout.ms": 1000,
            "reconnect.backoff.max.ms": 500,
            "log_level": 0,
        }
        return common | {key.replace("_", "."): value for key, value in settings.items()}


@dataclass
class History:
    """What the clients were told."""

    done: threading.Event = field(default_factory=threading.Event)
    acknowledged: list[bytes] = field(default_factory=list)
    committed: list[bytes] = field(default_factory=list)
    offsets: list[int] = field(default_factory=list)
    assignments: int = 0

    def progress(self) -> list[int]:
        return [len(self.acknowledged), len(self.committed), len(self.offsets)]


def wait(what: str, is_true: Callable[[], bool]) -> None:
    deadline = time.monotonic() + DEADLINE
    while not is_true():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


def produce(cluster: Cluster, history: History) -> None:
    producer = Producer(cluster.client(enable_idempotence=True))
    failures: list[KafkaError] = []

    def report(error: KafkaError | None, message: Message) -> None:
        if error:
            failures.append(error)
        else:
            history.acknowledged.append(message.value() or b"")

    number = 0
    while not history.done.wait(0.01):
        producer.produce("events", str(number), partition=number % PARTITIONS, on_delivery=report)
        producer.poll(0)
        number += 1
    assert producer.flush(DEADLINE) == 0 and not failures, failures


def transact(cluster: Cluster, history: History) -> None:
    """Writes one record to each partition per transaction, and aborts some transactions."""

    def start() -> Producer:
        producer = Producer(cluster.client(transactional_id="payer"))
        producer.init_transactions(DEADLINE)
        return producer

    producer = start()
    dice, number = random.Random(SEED), 0
    while not history.done.wait(0.02):
        number += 1
        value = f"{number:08}".encode()
        producer.begin_transaction()
        try:
            for partition in range(PARTITIONS):
                producer.produce("payments", value, partition=partition)
            if dice.random() < 0.7:
                producer.commit_transaction(DEADLINE)
                history.committed.append(value)
                continue
            # librdkafka does not resend during an abort, so a record in flight to a killed node would block the abort.
            producer.flush(DEADLINE)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
        try:
            producer.abort_transaction(DEADLINE)
        except KafkaException as error:
            # As with Kafka, this is fatal if the coordinator has not heard of the transaction yet.
            assert error.args[0].name() == "INVALID_TXN_STATE", error
            producer = start()


def consume(cluster: Cluster, history: History, protocol: str) -> None:
    """Reads as the only member of a group, and commits the offset of partition 0."""
    settings = cluster.client(group_id=protocol, group_protocol=protocol, enable_auto_commit=False)
    consumer = Consumer(settings | {"auto.offset.reset": "earliest"})

    def assigned(_consumer: Consumer, _partitions: list[TopicPartition]) -> None:
        history.assignments += 1

    consumer.subscribe(["events"], on_assign=assigned)
    offset = 0
    while not history.done.is_set():
        offsets = [it.offset() for it in consumer.consume(100, 0.1) if not it.error() and it.partition() == 0]
        assert offsets == list(range(offset, offset + len(offsets))), (offset, offsets)
        offset += len(offsets)
        try:
            position = TopicPartition("events", 0, offset)
            if offsets and not consumer.commit(offsets=[position], asynchronous=False)[0].error:
                [found] = consumer.committed([TopicPartition("events", 0)], 5)
                assert found.error or found.offset == offset, (found, offset)
                history.offsets.append(offset)
        except KafkaException:
            continue  # the coordinator fails over
    consumer.close()


def read(cluster: Cluster, topic: str) -> list[list[bytes]]:
    """Returns the values of each partition."""
    consumer = Consumer(cluster.client(group_id="checker", enable_auto_commit=False, enable_partition_eof=True))
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
    values: list[list[bytes]] = [[] for _ in range(PARTITIONS)]
    ended: set[int] = set()

    def is_at_end() -> bool:
        for message in consumer.consume(1000, 0.1):
            partition, error = message.partition() or 0, message.error()
            if error is None:
                values[partition].append(message.value() or b"")
            elif error.name() == "_PARTITION_EOF":
                ended.add(partition)
        return len(ended) == PARTITIONS

    wait(f"the end of {topic}", is_at_end)
    consumer.close()
    return values


def inject_faults(cluster: Cluster, histories: list[History], clients: list[Future[None]]) -> None:
    def counts() -> list[int]:
        for client in clients:
            if client.done():
                client.result()
        return [*histories[0].progress(), len(histories[1].offsets)]

    def has_passed(client: int, count: int) -> bool:
        return counts()[client] > count

    def wait_for_progress(when: str) -> None:
        before = counts()
        for at, name in enumerate(["producer", "transactional producer", "classic group", "consumer group"]):
            wait(f"progress of the {name} {when}", partial(has_passed, at, before[at] + 3))

    dice = random.Random(SEED)
    wait_for_progress("at the start")
    for log, fault in ROUNDS:
        node = cluster.leader(log, INTERNAL_PARTITIONS.get(log, dice.randrange(PARTITIONS)))
        if fault == "kill":
            cluster.kill(node)
            wait_for_progress(f"without the leader of {log}")
            cluster.start(node)
        else:
            cluster.processes[node].send_signal(signal.SIGSTOP)
            wait_for_progress(f"while the leader of {log} is paused")
            cluster.processes[node].send_signal(signal.SIGCONT)
        wait_for_progress(f"after the {fault}")


def nothing_is_lost_doubled_or_rebalanced(program: str) -> None:
    with ExitStack() as stack:
        cluster = Cluster(program, Path(stack.enter_context(tempfile.TemporaryDirectory())))
        stack.callback(cluster.close)
        cluster.found()
        for log in ("events", "payments"):
            cluster.ask("log", "create", log, "--partitions", str(PARTITIONS), "--replicas", "3")
        history = History()
        modern = History(history.done)
        with ThreadPoolExecutor(4) as pool:
            clients = [pool.submit(produce, cluster, history), pool.submit(transact, cluster, history)]
            clients.append(pool.submit(consume, cluster, history, "classic"))
            clients.append(pool.submit(consume, cluster, modern, "consumer"))
            try:
                inject_faults(cluster, [history, modern], clients)
            finally:
                history.done.set()
        for client in clients:
            client.result()

        events = read(cluster, "events")
        assert Counter(value for values in events for value in values) == Counter(history.acknowledged)
        assert all(values == sorted(values, key=int) for values in events)
        assert read(cluster, "payments") == [history.committed] * PARTITIONS
        assert (history.assignments, modern.assignments) == (1, 1), "a group has rebalanced"


if __name__ == "__main__":
    began = time.monotonic()
    nothing_is_lost_doubled_or_rebalanced(sys.argv[1])
    print(f"nothing_is_lost_doubled_or_rebalanced {time.monotonic() - began:.1f} s", flush=True)
