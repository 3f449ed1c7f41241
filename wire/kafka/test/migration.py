"""Migrates from Apache Kafka with each security protocol, and compares the two."""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined,unused-ignore]
from servers import JARS, PASSWORD, START_SECONDS_MAX, USER, apache_kafka, running

PARTITIONS = [TopicPartition("orders", number, OFFSET_BEGINNING) for number in range(2)]
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]


def fill(address: str) -> None:
    """Writes large records, records with each codec, an aborted and a committed transaction, and a committed offset."""
    admin = AdminClient({"bootstrap.servers": address})
    config = {"retention.ms": "86400000", "max.message.bytes": "20000000"}
    admin.create_topics([NewTopic("orders", 2, config=config)])["orders"].result(60)
    large = Producer({"bootstrap.servers": address, "message.max.bytes": 20_000_000})
    for size, headers in [(3 << 20, 0), (15 << 20, 0), (1, 100)]:
        large.produce("orders", b"x" * size, partition=0, headers=[("h", b"v")] * headers)
    assert large.flush(60) == 0
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"]:
        producer = Producer({"bootstrap.servers": address, "compression.type": codec, "transactional.id": "shop"})
        producer.init_transactions(60)
        for end in [producer.abort_transaction, producer.commit_transaction]:
            producer.begin_transaction()
            for number in range(200):
                value = f"{codec} {number}" if number % 7 else None
                producer.produce("orders", value, str(number), number % 2, headers=[("codec", codec.encode())])
            assert producer.flush(60) == 0
            end(60)
    consumer = Consumer({"bootstrap.servers": address, "group.id": "billing"})
    consumer.commit(offsets=[TopicPartition("orders", 1, 150)], asynchronous=False)
    consumer.close()


def contents(address: str) -> list[Any]:
    """Returns the committed offsets, and every record with its offset, time and headers."""
    consumer = Consumer({"bootstrap.servers": address, "group.id": "billing", "enable.auto.commit": False})
    committed = [it.offset for it in consumer.committed(PARTITIONS, 60)]
    consumer.assign(PARTITIONS)
    found = consumer.consume(1003, 60)
    consumer.close()
    assert len(found) == 1003
    records = [(it.partition(), it.offset(), it.timestamp(), it.key(), it.value(), it.headers()) for it in found]
    return [committed, sorted(records, key=lambda it: it[:2])]


def migrate(source: str, flags: list[str], expected: list[Any] | str, password: str = PASSWORD) -> None:
    """Migrates into a new server. `expected` is that server's contents, or a part of the error message."""
    with tempfile.TemporaryDirectory() as data:
        ports = ["--listen", "127.0.0.1:0", "--http", "off", "--kafka", "127.0.0.1:0", "--redis", "off"]
        serve = [sys.argv[1], "serve", "--json", "--data-dir", data, "--shards", "1", "--log-level", "error", *ports]
        with running(serve) as server:
            assert server.stdout is not None
            ready = json.loads(server.stdout.readline())
            command = [sys.argv[1], "migrate", "kafka", "--server", ready["listen"], "--from", source, *flags]
            environment = {**os.environ, "PYRALOG_FROM_PASSWORD": password}
            done = subprocess.run(command, env=environment, text=True, capture_output=True, timeout=120, check=False)
            if isinstance(expected, str):
                assert done.returncode != 0 and expected in done.stderr, done
            else:
                assert done.returncode == 0, done
                assert contents(ready["kafka"]) == expected, flags


@contextmanager
def restarted_with_tls(directory: Path) -> Iterator[None]:
    """Runs the stopped Kafka node again with TLS. The port without SASL requires a client certificate."""
    new = ["openssl", "req", "-x509", "-nodes", "-subj", "/CN=kafka", "-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run([*new, "-keyout", "key.pem", "-out", "ca.pem"], cwd=directory, check=True, capture_output=True)
    (directory / "both.pem").write_text((directory / "key.pem").read_text() + (directory / "ca.pem").read_text())
    properties, log = directory / "kafka.properties", directory / "tls.log"
    settings = f"""
        listener.security.protocol.map=PLAINTEXT:SSL,SASL_PLAINTEXT:SASL_SSL,CONTROLLER:PLAINTEXT
        inter.broker.listener.name=PLAINTEXT
        super.users=User:ANONYMOUS;User:{USER};User:CN=kafka
        listener.name.plaintext.ssl.client.auth=required
        listener.name.sasl_plaintext.ssl.enabled.protocols=TLSv1.2
        ssl.keystore.type=PEM
        ssl.keystore.location={directory}/both.pem
        ssl.truststore.type=PEM
        ssl.truststore.location={directory}/ca.pem
    """
    properties.write_text(properties.read_text() + settings)
    java = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.logFile=System.out"]
    with running([*java, "-cp", f"{JARS}/*", "kafka.Kafka", str(properties)], log) as process:
        deadline = time.monotonic() + START_SECONDS_MAX
        signs = ["Kafka Server started", "Finished loading of metadata from __consumer_offsets"]
        while not all(sign in log.read_text() for sign in signs):
            assert process.poll() is None and time.monotonic() < deadline, log.read_text()
            time.sleep(0.1)
        yield


def main(directory: Path) -> None:
    logins = [["--from-user", USER, "--from-mechanism", mechanism] for mechanism in MECHANISMS]
    with apache_kafka(directory, 1) as (plain, sasl):
        fill(plain)
        expected = contents(plain)
        migrate(plain, [], expected)
        migrate(plain, logins[0], "does not use SASL")
        migrate(sasl, [], "may require TLS or authentication")
        for login in logins:
            migrate(sasl, login, expected)
            migrate(sasl, login, "authentication failed", password="wrong")
    with restarted_with_tls(directory):
        trust = ["--from-ca", f"{directory}/ca.pem"]
        certificate = ["--from-certificate", f"{directory}/ca.pem", "--from-key", f"{directory}/key.pem"]
        migrate(plain, [*trust, *certificate], expected)
        migrate(plain, [], "may require TLS")
        migrate(sasl, ["--from-tls", *logins[0]], "--from-ca")
        for login in logins:
            migrate(sasl, [*trust, *login], expected)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        main(Path(scratch))
    print("migration: ok")
