"""Moves topics from a real Pulsar broker to Pyralog in both ways that docs/start/from-pulsar.md describes."""

import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import confluent_kafka
import pulsar
import yaml
from server import Server, standalone

HERE = Path(__file__).parent
MANUAL = HERE.parents[2] / "docs/start/from-pulsar.md"
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", os.environ["PULSAR_JARS"] + "/*"]
JAVA += [
    f"--add-opens=java.base/{name}=ALL-UNNAMED" for name in ("java.io", "java.nio", "sun.net", "jdk.internal.misc")
]
# Seconds for one step. A broker needs more than a minute to start on a busy host.
DEADLINE = 240.0
EARLIEST = {"ledgerId": -1, "entryId": -1, "partitionIndex": -1}
EVENT_TIME_MS = 1_700_000_000_000
KEYS, PARTITIONS, ROUND = 7, 3, 300
# Broker.java publishes these messages.
# The values are bare Avro: the branch of a union, the length of the text as a zigzag varint, and the text.
SAMPLES = [
    (None, b"\x02\x0cno key"),
    (b"/wA=", b"\x02\x14binary key"),
    (b"delayed", b"\x02\x0edelayed"),
    (b"large", b"\x02\x80\xad\xe2\x04" + b"x" * 5_000_000),
    (b"tombstone", None),
]


@contextmanager
def running(command: list[str], output: int = subprocess.DEVNULL) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program until the block ends, and then kills it as a crash would."""
    with subprocess.Popen(command, stdout=output) as process:
        try:
            yield process
        finally:
            process.kill()


def wait(what: str, is_true: Callable[[], bool]) -> None:
    deadline = time.monotonic() + DEADLINE
    while not is_true():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.5)


@dataclass
class Migration:
    """A Pulsar topic and the Pyralog log of the same name."""

    url: str
    admin_url: str
    server: Server
    name: str

    def admin(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        url = f"{self.admin_url}/admin/v2/persistent/public/default/{self.name}/{path}"
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
        with urllib.request.urlopen(request, timeout=DEADLINE) as response:
            return dict(json.loads(response.read() or "{}"))

    def create(self) -> None:
        self.admin("PUT", "partitions", PARTITIONS)
        self.admin("PUT", "subscription/pyralog", EARLIEST)
        self.server.run("log", "create", self.name, "--partitions", str(PARTITIONS), "--large-records")

    def drain(self, stats: str = "partitioned-stats") -> None:
        wait("an empty backlog", lambda: self.admin("GET", stats)["subscriptions"]["pyralog"]["msgBacklog"] == 0)

    def pairs(self) -> list[tuple[bytes | None, bytes | None]]:
        """Returns the keys and values of a log with one partition."""
        return [(record.key(), record.value()) for record in self.records(1)]

    def sink(self) -> list[str]:
        text = MANUAL.read_text().split("```yaml\n")[1].split("```")[0].replace("orders", self.name)
        config = yaml.safe_load(text.replace("127.0.0.1:9092", self.server.addresses["kafka"]))
        config["className"] = "org.apache.pulsar.io.kafka.KafkaBytesSink"  # A distribution finds it by `--sink-type`.
        runner = "org.apache.pulsar.functions.LocalRunner"
        return [
            *JAVA,
            runner,
            "--brokerServiceUrl",
            self.url,
            "--webServiceUrl",
            self.admin_url,
            "--sinkConfig",
            json.dumps(config),
        ]

    def relay(self) -> list[str]:
        return [sys.executable, str(HERE / "relay.py"), self.url, self.name, self.server.addresses["kafka"], self.name]

    def records(self, partitions: int = PARTITIONS) -> list[Any]:
        """Returns the log's records, in order within each partition."""
        settings = {
            "bootstrap.servers": self.server.addresses["kafka"],
            "group.id": "test",
            "enable.partition.eof": "true",
        }
        with closing(confluent_kafka.Consumer(settings)) as consumer:
            consumer.assign([confluent_kafka.TopicPartition(self.name, index, 0) for index in range(partitions)])
            records, ended = [], set[int | None]()
            while len(ended) < partitions:
                record = consumer.poll(DEADLINE)
                assert record is not None
                if record.error():
                    ended.add(record.partition())
                else:
                    records.append(record)
            return records


def publish(producer: pulsar.Producer, first: int) -> None:
    for number in range(first, first + ROUND):
        details = {"properties": {"n": str(number)}, "event_timestamp": EVENT_TIME_MS + number}
        producer.send_async(b"\xff%d" % number, None, partition_key=f"clé-{number % KEYS}", **details)
    producer.flush()


def move(migration: Migration, client: pulsar.Client, command: list[str]) -> list[Any]:
    """Copies a backlog and live messages across a crash, checks them, and returns the records."""
    migration.create()
    producer = client.create_producer(migration.name, batching_enabled=True, batching_type=pulsar.BatchingType.KeyBased)
    publish(producer, 0)
    with running(command):
        migration.drain()
        publish(producer, ROUND)
        migration.drain()
    # Pulsar now redelivers these messages, as it does if the copier crashes before its acknowledgements arrive.
    migration.admin("POST", "subscription/pyralog/resetcursor/1")
    publish(producer, 2 * ROUND)
    with running(command):
        migration.drain()
    records = migration.records()
    assert len(records) == 5 * ROUND, len(records)
    for key in range(KEYS):
        own = [record for record in records if record.key() == f"clé-{key}".encode()]
        expected = [b"\xff%d" % number for end in (2, 3) for number in range(key, end * ROUND, KEYS)]
        assert [record.value() for record in own] == expected
        assert len({record.partition() for record in own}) == 1
    return records


def check_sink(topic: Callable[[str], Migration], client: pulsar.Client) -> dict[bytes, int]:
    """Checks what the Kafka sink keeps and loses, and returns the partition of each key."""
    orders, samples = topic("sink-orders"), topic("sink-samples")
    started_ms = int(time.time() * 1000)
    records = move(orders, client, orders.sink())
    assert all(not record.headers() and record.timestamp()[1] >= started_ms for record in records)
    samples.server.run("log", "create", samples.name, "--partitions", "1", "--large-records")
    with tempfile.NamedTemporaryFile() as output, running(samples.sink(), output.fileno()):
        wait("the crash at the null value", lambda: "cannot be null" in Path(output.name).read_text())
        wait("the earlier samples", lambda: samples.pairs()[:4] == SAMPLES[:4])
    assert SAMPLES[4] not in samples.pairs()
    return {record.key(): record.partition() for record in records}


def check_relay(topic: Callable[[str], Migration], client: pulsar.Client) -> dict[bytes, int]:
    """Checks that the relay also keeps properties and event times, and returns the partition of each key."""
    orders, samples = topic("relay-orders"), topic("relay-samples")
    records = move(orders, client, orders.relay())
    origins = set()
    for record in records:
        number, headers = int(record.value()[1:]), dict(record.headers())
        assert (headers["n"], record.timestamp()[1]) == (b"%d" % number, EVENT_TIME_MS + number)
        origins.add((number, headers["pulsar.id"]))
    assert len(origins) == len({origin for _, origin in origins}) == 3 * ROUND, "pulsar.id identifies duplicates"
    samples.server.run("log", "create", samples.name, "--partitions", "1", "--large-records")
    with running([*samples.relay(), "--tombstones"]):
        samples.drain("stats")
    assert samples.pairs() == SAMPLES
    return {record.key(): record.partition() for record in records}


def check_rejection(migration: Migration, client: pulsar.Client) -> None:
    """Checks that the relay stops at a record that the log rejects, and leaves it in the backlog."""
    migration.server.run("log", "create", migration.name, "--partitions", "1")
    migration.admin("PUT", "subscription/pyralog", EARLIEST)
    producer = client.create_producer(migration.name)
    for value in (b"x" * 5_000_000, b"later"):
        producer.send(value)
    relay = subprocess.run(migration.relay(), capture_output=True, timeout=DEADLINE)
    assert relay.returncode == 1, relay
    assert migration.records(1) == []
    assert migration.admin("GET", "stats")["subscriptions"]["pyralog"]["msgBacklog"] == 2


def main() -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        server = stack.enter_context(standalone(sys.argv[1]))
        ready = directory / "ready"
        stack.enter_context(running([*JAVA, str(HERE / "Broker.java"), str(directory / "bookie"), str(ready)]))
        wait("the broker", lambda: ready.exists() and ready.read_text().endswith("\n"))
        url, admin_url = ready.read_text().split()
        topic = partial(Migration, url, admin_url, server)
        client = stack.enter_context(closing(pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))))
        check_rejection(topic("rejected"), client)
        assert check_sink(topic, client) == check_relay(topic, client), "both choose the same partition for a key"
    print("the Kafka sink and the relay moved their topics")


if __name__ == "__main__":
    main()
