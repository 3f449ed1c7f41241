"""Loads a server through the Python package or confluent-kafka. loads.py describes the arguments."""

import itertools
import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import confluent_kafka

import pyralog

JOB = json.loads(sys.argv[1])
ADDRESS, LOG, RECORDS = JOB["address"], JOB["log"], JOB["records"]
LINES = Path(JOB["lines"]).read_bytes().splitlines()


def values() -> Iterator[bytes]:
    return itertools.islice(itertools.cycle(LINES), RECORDS)


def sdk() -> Callable[[], None]:
    client = pyralog.connect(ADDRESS)
    producer = client.producer(LOG, linger=0.005)

    def append() -> None:
        for value in values():
            producer.send(value)
        producer.flush()

    def read() -> None:
        with client.consumer(LOG) as consumer:
            assert all(record.value for record in itertools.islice(consumer, RECORDS))

    return read if JOB["isRead"] else append


def kafka() -> Callable[[], None]:
    # Without a delay between fetches and a report of each delivery, the client is much faster than by default.
    reading = {"group.id": LOG, "enable.auto.commit": False, "fetch.queue.backoff.ms": 1}
    appending = {"enable.idempotence": True, "delivery.report.only.error": True, "batch.size": 1_000_000}
    buffer = {"queue.buffering.max.messages": 0, "queue.buffering.max.kbytes": 64 << 10}
    producer = confluent_kafka.Producer({"bootstrap.servers": ADDRESS, **appending, **buffer})

    def append() -> None:
        for value in values():
            while True:
                try:
                    producer.produce(LOG, value)
                    break
                except BufferError:
                    producer.poll(0.001)
        while producer.flush(0.001):
            pass

    def read() -> None:
        consumer = confluent_kafka.Consumer({"bootstrap.servers": ADDRESS, **reading})
        consumer.assign([confluent_kafka.TopicPartition(LOG, 0, 0)])
        left = RECORDS
        while left > 0:
            left -= sum(bool(record.value()) for record in consumer.consume(min(left, 1000)))
        consumer.close()

    return read if JOB["isRead"] else append


run = {"sdk": sdk, "kafka": kafka}[JOB["library"]]()
run()
input("warm\n")
run()
print("done", flush=True)
sys.stdin.read()
