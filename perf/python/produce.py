"""Compares how fast the Python package and confluent-kafka produce 1 KiB records.

Usage: python perf/python/produce.py target/release/pyralog [RECORDS [ROUNDS]]

Both packages must be installed. The clients alternate on one server. Each makes one call per record, is idempotent,
and waits for all replicas of a `synced` log with one partition. The time runs from the first record to the end of the
flush.
"""

import json
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

import confluent_kafka

import pyralog

VALUE = random.Random(1).randbytes(1024)
LINGER_MS, BATCH_BYTES, BUFFER_BYTES = 5, 1_000_000, 64 << 20


def native(client: pyralog.Client, log: str) -> Callable[[int], None]:
    producer = client.producer(
        log, acks="all", linger=LINGER_MS / 1000, batch_bytes=BATCH_BYTES, buffer_bytes=BUFFER_BYTES
    )

    def produce(records: int) -> None:
        for _ in range(records):
            producer.send(VALUE)
        producer.flush()

    return produce


def kafka(address: str, log: str) -> Callable[[int], None]:
    failures: list[object] = []
    producer = confluent_kafka.Producer(
        {
            "bootstrap.servers": address,
            "acks": "all",
            "enable.idempotence": True,
            "linger.ms": LINGER_MS,
            "batch.size": BATCH_BYTES,
            "queue.buffering.max.kbytes": BUFFER_BYTES >> 10,
            "socket.nagle.disable": True,
            # Successful deliveries then cost no Python callback.
            "delivery.report.only.error": True,
            "on_delivery": lambda error, _: failures.append(error),
        }
    )

    def produce(records: int) -> None:
        for _ in range(records):
            while True:
                try:
                    producer.produce(log, VALUE)
                    break
                except BufferError:
                    producer.poll(0.001)
        while producer.flush(0.001):
            pass
        assert not failures, failures[0]

    return produce


def measure(client: pyralog.Client, kafka_address: str | None, records: int) -> tuple[float, float]:
    """Returns the elapsed time and this process's CPU time, in seconds."""
    log = f"bench-{time.monotonic_ns()}"
    client.create_log(log)
    produce = kafka(kafka_address, log) if kafka_address else native(client, log)
    produce(1)  # Connecting is not measured.
    began, cpu = time.perf_counter(), time.process_time()
    produce(records)
    times = time.perf_counter() - began, time.process_time() - cpu
    assert client.consumer(log, start="latest").positions() == {0: records + 1}
    client.delete_log(log)
    return times


def compare(listeners: dict[str, str], records: int, rounds: int) -> None:
    results: dict[str, list[tuple[float, float]]] = {"pyralog": [], "confluent-kafka": []}
    with pyralog.connect(listeners["listen"]) as client:
        for number in range(rounds):
            for name in sorted(results, reverse=number % 2 == 0):
                results[name].append(measure(client, None if name == "pyralog" else listeners["kafka"], records))
    for name, times in results.items():
        elapsed, cpu = (statistics.median(column) for column in zip(*times, strict=True))
        print(f"{name}: {records / elapsed:,.0f} records/s, {cpu / records * 1e6:.2f} us of client CPU time per record")
    for index, name in enumerate(["elapsed time", "client CPU time"]):
        ratios = sorted(theirs[index] / ours[index] for ours, theirs in zip(*results.values(), strict=True))
        print(
            f"{name}, confluent-kafka / pyralog: {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        )


def main(program: str, records: str = "300000", rounds: str = "7") -> None:
    with tempfile.TemporaryDirectory() as directory:
        command = [program, "serve", "--json", "--data-dir", directory, "--shards", "1", "--log-level", "error"]
        command += ["--listen", "127.0.0.1:0", "--kafka", "127.0.0.1:0", "--http", "off", "--redis", "off"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
            try:
                assert server.stdout
                compare(json.loads(server.stdout.readline()), int(records), int(rounds))
            finally:
                server.kill()


if __name__ == "__main__":
    main(*sys.argv[1:])
