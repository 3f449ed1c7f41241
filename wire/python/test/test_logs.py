"""Connecting, administration, producing and consuming."""

import pickle
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Literal

import confluent_kafka
import pytest
from servers import DEADLINE, Server, fill, numbers

import pyralog

Codec = Literal["none", "lz4", "zstd"]


def test_the_package_comes_from_its_wheel() -> None:
    directory = Path(pyralog.__file__).parent
    assert directory.parent.name == "site-packages"
    assert {"py.typed", "_native.pyi", "_native.abi3.so"} <= {file.name for file in directory.iterdir()}


def test_logs_are_created_listed_and_deleted(client: pyralog.Client) -> None:
    client.create_log("admin.b", partitions=3, durability="written", retention=3600)
    client.create_log("admin.a", compact=True)
    client.create_log("admin.a", exist_ok=True)
    with pytest.raises(pyralog.LogExistsError) as raised:
        client.create_log("admin.a")
    assert pickle.loads(pickle.dumps(raised.value)).code == "LogExists"
    assert client.list_logs("admin.") == ["admin.a", "admin.b"]
    client.delete_log("admin.a")
    for call in (client.delete_log, client.producer, client.consumer):
        with pytest.raises(pyralog.UnknownLogError):
            call("admin.a")


@pytest.mark.parametrize("compression", ["none", "lz4", "zstd"])
def test_random_records_are_read_back_unchanged(client: pyralog.Client, compression: Codec) -> None:
    rng, log, sent = random.Random(1), f"random-{compression}", []

    def data() -> bytes | None:
        return rng.choice([None, b"", rng.randbytes(rng.randrange(300))])

    client.create_log(log, partitions=3)
    with client.producer(log, compression=compression, batch_bytes=4096, buffer_bytes=8192) as producer:
        for time in range(10**15, 10**15 + 1000):
            key, value, headers = data(), data(), [(rng.choice("aä"), data()) for _ in range(rng.randrange(3))]
            partition = rng.choice([None, 2])
            delivery = producer.send(value, key=key, headers=headers, partition=partition, timestamp_us=time)
            assert partition in (None, delivery.partition)
            sent.append((delivery, (key, value, headers, time)))
    assert all(delivery.done() for delivery, _ in sent)
    records = client.consumer(log, stop_at_end=True)
    read = {(it.partition, it.offset): (it.key, it.value, it.headers, it.timestamp_us) for it in records}
    assert read == {(delivery.partition, delivery.result()): record for delivery, record in sent}


def test_text_mappings_and_pairs_are_accepted(client: pyralog.Client, log: str) -> None:
    with client.producer(log) as producer:
        producer.send("ü", key=bytearray(b"k"), headers={"trace": "7f"})
        producer.send_many([b"a", ("k", None)])
    first, *others = client.consumer(log, stop_at_end=True)
    assert repr(first) == r"Record(partition=0, offset=0, key=b'k', value=b'\xc3\xbc')"
    assert first.headers == [("trace", b"7f")]
    assert [(it.key, it.value) for it in others] == [(None, b"a"), (b"k", None)]


INVALID: list[tuple[type[Exception], Callable[[Any, str], object]]] = [
    (TypeError, lambda client, log: client.producer(log).send(7)),
    (TypeError, lambda client, log: client.producer(log).send([1, 2])),
    (TypeError, lambda client, log: client.producer(log).send("a", headers="ab")),
    (TypeError, lambda client, log: client.producer(log).send_many("abc")),
    (pyralog.UsageError, lambda client, log: client.producer(log).send("a", partition=1)),
    (pyralog.UsageError, lambda client, log: client.producer(log).send(bytes(32 << 20))),
    (pyralog.UsageError, lambda client, log: client.producer(log, acks="some")),
    (pyralog.UsageError, lambda client, log: client.producer(log, linger=float("nan"))),
    (pyralog.UsageError, lambda client, log: client.consumer(log, start=-1)),
    (pyralog.UsageError, lambda client, log: client.consumer(log, start="offset")),
    (pyralog.UsageError, lambda client, log: client.consumer(log, partitions=[])),
    (pyralog.UsageError, lambda client, log: client.consumer(log, exclusive=True)),
    (pyralog.UsageError, lambda client, log: client.consumer(log).commit()),
    (pyralog.UsageError, lambda client, log: client.consumer(log).poll(-1)),
    (pyralog.UsageError, lambda client, log: client.create_log("a b")),
    (pyralog.UsageError, lambda client, log: client.create_log("a", retention=0)),
    (pyralog.UsageError, lambda client, log: pyralog.connect([])),
]


def test_invalid_calls_fail_and_store_nothing(client: pyralog.Client, log: str) -> None:
    for kind, call in INVALID:
        with pytest.raises(kind):
            call(client, log)
    assert numbers(client, log) == []


def test_closing_the_client_flushes_and_closes_its_objects(server: Server, client: pyralog.Client, log: str) -> None:
    with pyralog.connect(server.address) as other:
        producer, consumer = other.producer(log, linger=10), other.consumer(log)
        producer.send("1")
    assert numbers(client, log) == [1]
    other.close()
    calls: list[Callable[[], object]] = [other.list_logs, lambda: producer.send("2"), consumer.poll]
    for call in calls:
        with pytest.raises(pyralog.UsageError, match="closed"):
            call()


def test_a_consumer_starts_and_seeks_anywhere(client: pyralog.Client, log: str) -> None:
    with client.producer(log) as producer:
        for second in range(10):
            producer.send(str(second), timestamp_us=second * 10**6)
    assert next(client.consumer(log, start=datetime.fromtimestamp(4, UTC))).offset == 4
    latest, consumer = client.consumer(log, start="latest"), client.consumer(log, start=7, stop_at_end=True)
    assert (next(consumer).offset, consumer.positions()) == (7, {0: 8})
    consumer.seek(0, 2)
    assert [record.offset for batch in consumer.batches(3) for record in batch] == list(range(2, 10))
    assert (consumer.poll(), latest.poll(0), latest.poll(0.01)) == (None, None, None)
    fill(client, log, range(10, 11))
    assert next(latest).offset == 10


def test_a_failed_partition_does_not_look_like_the_end(client: pyralog.Client, log: str) -> None:
    fill(client, log, range(3))
    consumer = client.consumer(log, start=100)
    with pytest.raises(pyralog.OutOfRangeError):
        next(consumer)
    with pytest.raises(pyralog.UsageError, match="seek"):
        next(consumer)
    consumer.seek(0, "earliest")
    assert next(consumer).offset == 0


def test_threads_share_a_producer_and_a_consumer(client: pyralog.Client, log: str) -> None:
    producer = client.producer(log, batch_bytes=1024, buffer_bytes=2048)

    def produce(thread: int) -> None:
        producer.send_many(map(str, range(thread, 8000, 4)))
        producer.flush()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(produce, range(4)))
        stored = numbers(client, log)
        assert sorted(stored, key=lambda it: it % 4) == sorted(range(8000), key=lambda it: it % 4)
        consumer = client.consumer(log, stop_at_end=True)
        parts = pool.map(lambda _: [record.offset for record in consumer], range(4))
        assert sorted(offset for part in parts for offset in part) == list(range(8000))


@pytest.mark.parametrize("codec", ["none", "gzip", "zstd"])
def test_kafka_clients_and_this_client_read_each_other(
    server: Server, client: pyralog.Client, log: str, codec: str
) -> None:
    with client.producer(log, compression="lz4") as producer:
        producer.send("ours", key="a", headers={"h": "1"}, timestamp_us=1_700_000_000_123_000)
    theirs = confluent_kafka.Producer({"bootstrap.servers": server.kafka, "compression.type": codec})
    theirs.produce(log, b"theirs" * 99, b"b", headers=[("h", b"2")], timestamp=1_700_000_000_456)
    assert theirs.flush(DEADLINE) == 0
    expected = [
        (b"a", b"ours", [("h", b"1")], 1_700_000_000_123_000),
        (b"b", b"theirs" * 99, [("h", b"2")], 1_700_000_000_456_000),
    ]
    records = client.consumer(log, stop_at_end=True)
    assert [(it.key, it.value, it.headers, it.timestamp_us) for it in records] == expected
    reader = confluent_kafka.Consumer({"bootstrap.servers": server.kafka, "group.id": log})
    reader.assign([confluent_kafka.TopicPartition(log, 0, 0)])
    messages = reader.consume(2, DEADLINE)
    reader.close()
    assert [(it.key(), it.value(), it.headers(), it.timestamp()[1] * 1000) for it in messages] == expected


def test_verified_reads_need_proofs_and_the_right_key(
    server: Server, own_server: Server, client: pyralog.Client, log: str, tmp_path: Path
) -> None:
    client.create_log("signed", integrity="signed")
    fill(client, "signed", range(5))
    theirs = confluent_kafka.Producer({"bootstrap.servers": server.kafka})
    theirs.produce("signed", b"5")
    assert theirs.flush(DEADLINE) == 0
    key, wrong = (it.run("key", *it.data).decode().split()[0] for it in (server, own_server))
    trust = tmp_path / "trust"
    with client.consumer("signed", verify=True, keys=[key], trust_file=trust, stop_at_end=True) as consumer:
        assert [int(record.value or b"") for record in consumer] == list(range(6))
    assert trust.stat().st_size
    with pytest.raises(pyralog.VerificationError):
        next(client.consumer("signed", verify=True, keys=[wrong]))
    with pytest.raises(pyralog.VerificationError):
        client.consumer(log, verify=True)


def test_tls_and_accounts(tmp_path: Path) -> None:
    authority, password = tmp_path / "data/tls/ca.pem", "a-long-password"
    server = Server(tmp_path, f"tls.client_ca={authority}")
    server.run("tls", "init", *server.data)
    with server.running():
        server.run("user", "add", "ann", "--password-stdin", stdin=password)
        server.run("user", "add", "bob", "read:log:*", "--password-stdin", stdin=password)
        server.run("tls", "issue", "ann", *server.data)
        token = server.json("token", "add", "ci", "--user", "ann")["token"]
        certificate = (tmp_path / "ann.pem", tmp_path / "ann.key")
        logins: list[dict[str, Any]] = [{"user": "ann", "password": password}, {"token": token}]
        for number, login in enumerate([*logins, {"certificate": certificate}]):
            pyralog.connect(server.address, ca_file=authority, **login).create_log(f"log{number}")
        denied: list[dict[str, Any]] = [{}, {"user": "ann", "password": "x"}, {"user": "bob", "password": password}]
        for login in denied:
            with pytest.raises(pyralog.AccessError):
                pyralog.connect(server.address, ca_file=authority, **login).create_log("denied")
        with pytest.raises(pyralog.Error, match="certificate"):
            pyralog.connect(server.address, tls=True, token=token)
        server.environment["PYRALOG__SERVER__DATA_DIR"] = server.data[1]
        with server.query_server() as (url, _):
            url = url.replace("http:", "https:")
            for kind in (pyralog.QueryClient, pyralog.Database):
                for login in logins:
                    assert kind(url, ca_file=authority, **login).query("SELECT 1").num_rows == 1
                for login in denied:
                    with pytest.raises(pyralog.AccessError):
                        kind(url, ca_file=authority, **login).query("SELECT 1")
                with pytest.raises(pyralog.Error, match="certificate"):
                    kind(url, token=token).query("SELECT 1")
