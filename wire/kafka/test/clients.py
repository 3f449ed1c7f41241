"""Has clients of Kafka that we did not write work with a server of ours."""

import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from confluent_kafka import (
    TIMESTAMP_CREATE_TIME,
    Consumer,
    KafkaError,
    Message,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewPartitions, NewTopic
from schemas import schemas_are_kept_and_compared

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
PATIENCE = 30.0


@contextmanager
def server(program: str, folder: str) -> Iterator[tuple[str, str]]:
    """Runs a server, and gives the address for clients of Kafka and that of the schema registry."""
    storage = ["--memory-only"] if "MEMORY_ONLY" in os.environ else ["--data-dir", f"{folder}/data"]
    arguments = ["serve", "--json", *storage, "--shards", "2", "--log-level", "warn"]
    addresses = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--kafka", "127.0.0.1:0", "--redis", "off"]
    topics = ["--set", "logs.partitions=6"]  # those that are made when a client first asks
    sessions = ["--set", "kafka.session_timeout=3s"]
    command = [program, *arguments, *addresses, *topics, *sessions]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        ready = json.loads(process.stdout.readline())
        os.environ["PYRALOG__CLIENT__SERVERS"] = ready["listen"]  # for our own commands
        try:
            yield ready["kafka"], f"http://{ready['http']}"
        finally:
            process.terminate()


def name(about: str) -> str:
    return f"{about}-{uuid.uuid4().hex[:8]}"


def poll(consumer: Consumer, count: int) -> list[Message]:
    """The next messages, so many."""
    found: list[Message] = []
    until = time.monotonic() + PATIENCE
    while len(found) < count:
        assert time.monotonic() < until, f"{len(found)} of {count} messages came"
        message = consumer.poll(0.2)
        if message is not None:
            assert message.error() is None, message.error()
            found.append(message)
    return found


def reader(address: str, group: str, **settings: object) -> Consumer:
    own: dict[str, object] = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    if "group.protocol" not in settings:
        own["session.timeout.ms"] = 6000
    return Consumer({"bootstrap.servers": address, **own, **settings})


def records_come_back_as_they_were(address: str) -> None:
    """Keys, headers, null values and times, with every codec, also if sent again is possible."""
    for codec in CODECS:
        topic = name(codec)
        producer = Producer(
            {"bootstrap.servers": address, "compression.type": codec, "enable.idempotence": True, "linger.ms": 20}
        )
        headers: list[tuple[str, str | bytes | None]] = [("a", b"1"), ("a", None), ("ü", b"")]
        for number in range(500):
            key, value = (None, None) if number % 50 == 7 else (f"k{number}", f"{number} " + "x" * 300)
            producer.produce(topic, value, key, partition=0, timestamp=1_700_000_000_000 + number, headers=headers)
        assert producer.flush(PATIENCE) == 0
        consumer = reader(address, name("group"))
        consumer.assign([TopicPartition(topic, 0, 0)])
        for number, message in enumerate(poll(consumer, 500)):
            key, value = (None, None) if number % 50 == 7 else (f"k{number}", f"{number} " + "x" * 300)
            found = tuple(part and part.decode() for part in (message.key(), message.value()))
            assert found == (key, value), (codec, number, found)
            assert message.offset() == number
            assert message.timestamp() == (TIMESTAMP_CREATE_TIME, 1_700_000_000_000 + number)
            assert message.headers() == headers, message.headers()
        assert consumer.get_watermark_offsets(TopicPartition(topic, 0)) == (0, 500)
        [at] = consumer.offsets_for_times([TopicPartition(topic, 0, 1_700_000_000_123)], PATIENCE)
        assert at.offset == 123, at
        consumer.close()


def groups_share_partitions_and_go_on(address: str) -> None:
    """Three members share six partitions; one leaves, the others take over, and go on where it has committed."""
    topic, group = name("shared"), name("group")
    admin = AdminClient({"bootstrap.servers": address})
    admin.create_topics([NewTopic(topic, 6)])[topic].result(PATIENCE)
    for strategy in ["range", "cooperative-sticky"]:
        settings = {"partition.assignment.strategy": strategy}
        members = [reader(address, f"{group}-{strategy}", **settings) for _ in range(3)]
        for member in members:
            member.subscribe([topic])
        until = time.monotonic() + PATIENCE
        while sorted(len(member.assignment()) for member in members) != [2, 2, 2]:
            assert time.monotonic() < until, [member.assignment() for member in members]
            for member in members:
                member.poll(0.1)
        producer = Producer({"bootstrap.servers": address})
        for number in range(60):
            producer.produce(topic, f"{strategy} {number}", partition=number % 6)
        assert producer.flush(PATIENCE) == 0
        seen: list[str] = []
        first, *others = members
        while len([value for value in seen if value.startswith(strategy)]) < 60:
            assert time.monotonic() < until + PATIENCE, len(seen)
            for member in members:
                message = member.poll(0.05)
                if message is not None and message.error() is None:
                    seen.append((message.value() or b"").decode())
                    member.commit(message=message, asynchronous=False)
        assert len(set(seen)) == len(seen), "a record was read twice"
        first.close()
        while sorted(len(member.assignment()) for member in others) != [3, 3]:
            assert time.monotonic() < until + 2 * PATIENCE, [member.assignment() for member in others]
            for member in others:
                message = member.poll(0.1)
                assert message is None, f"{message.value()!r} was read again"
        for member in others:
            member.close()


def the_server_shares_partitions_of_a_member_that_was_killed(address: str) -> None:
    """Three members get six partitions of topics that they name by an expression. One is killed."""
    topic, group = name("served"), name("group")
    admin = AdminClient({"bootstrap.servers": address})
    admin.create_topics([NewTopic(topic, 6)])[topic].result(PATIENCE)
    arguments = [sys.executable, __file__, "--member", address, group, topic]
    others = [served(address, group, topic) for _ in range(2)]
    until = time.monotonic() + PATIENCE
    with subprocess.Popen(arguments) as third:
        try:
            settle(others, [2, 2], until)
        finally:
            third.kill()
    settle(others, [3, 3], until)
    described = admin.describe_consumer_groups([group])[group].result(PATIENCE)
    assert len(described.members) == 2, described.members
    for member in others:
        member.close()


def served(address: str, group: str, topic: str) -> Consumer:
    member = reader(address, group, **{"group.protocol": "consumer"})
    member.subscribe([f"^{topic[:-1]}.$"])
    return member


def settle(members: list[Consumer], shares: list[int], until: float) -> None:
    """Waits until each member has so many partitions."""
    while [len(member.assignment()) for member in members] != shares:
        assert time.monotonic() < until, [member.assignment() for member in members]
        for member in members:
            member.poll(0.05)


def records_and_positions_count_together_or_not_at_all(address: str) -> None:
    """Moves numbers from topic to topic; every other attempt is aborted."""
    source, target = name("source"), name("target")
    plain = Producer({"bootstrap.servers": address})
    for number in range(40):
        plain.produce(source, str(number), partition=0)
    assert plain.flush(PATIENCE) == 0
    mover = Producer({"bootstrap.servers": address, "transactional.id": name("mover")})
    mover.init_transactions(PATIENCE)
    group = name("group")
    for attempt in range(8):
        consumer = reader(address, group, **{"isolation.level": "read_committed"})
        consumer.subscribe([source])
        mover.begin_transaction()
        messages = poll(consumer, 10)
        for message in messages:
            mover.produce(target, message.value(), partition=0)
        read = [TopicPartition(source, 0, (messages[-1].offset() or 0) + 1)]
        mover.send_offsets_to_transaction(read, consumer.consumer_group_metadata(), PATIENCE)
        if attempt % 2 == 0:
            mover.abort_transaction(PATIENCE)
        else:
            mover.commit_transaction(PATIENCE)
        consumer.close()
    consumer = reader(address, name("group"))
    consumer.assign([TopicPartition(target, 0, 0)])
    assert [int(message.value() or b"") for message in poll(consumer, 40)] == list(range(40))
    consumer.close()


def administrators_make_change_and_delete_topics(address: str) -> None:
    admin = AdminClient({"bootstrap.servers": address})
    topic = name("made")
    new = NewTopic(topic, 2, config={"cleanup.policy": "delete", "retention.ms": "3600000"})
    admin.create_topics([new])[topic].result(PATIENCE)
    again = admin.create_topics([NewTopic(topic, 2)])[topic].exception(PATIENCE)
    assert again is not None
    assert again.args[0].code() == KafkaError.TOPIC_ALREADY_EXISTS, again
    odd = name("odd")
    refused = admin.create_topics([NewTopic(odd, 1, config={"colour": "red"})])
    assert "colour is not a topic config" in str(refused[odd].exception(PATIENCE))
    admin.create_partitions([NewPartitions(topic, 5)])[topic].result(PATIENCE)
    assert len(admin.list_topics(topic, PATIENCE).topics[topic].partitions) == 5
    admin.delete_topics([topic])[topic].result(PATIENCE)
    assert topic not in admin.list_topics(timeout=PATIENCE).topics


CASES: list[Callable[[str], None]] = [
    records_come_back_as_they_were,
    administrators_make_change_and_delete_topics,
    groups_share_partitions_and_go_on,
    the_server_shares_partitions_of_a_member_that_was_killed,
    records_and_positions_count_together_or_not_at_all,
]


def main() -> None:
    """Runs the cases above, then programs in other languages, each with the address of the server."""
    if sys.argv[1] == "--member":
        member = served(*sys.argv[2:])
        while True:
            member.poll(1)
    program, *others = sys.argv[1:]
    with tempfile.TemporaryDirectory() as folder, server(str(Path(program).absolute()), folder) as (address, registry):
        os.environ["SCHEMA_REGISTRY"] = registry
        for case in CASES:
            began = time.monotonic()
            case(address)
            print(f"{case.__name__} {time.monotonic() - began:.1f} s", flush=True)
        began = time.monotonic()
        schemas_are_kept_and_compared(address, registry)
        print(f"schemas_are_kept_and_compared {time.monotonic() - began:.1f} s", flush=True)
        for command in map(shlex.split, others):
            began = time.monotonic()
            subprocess.run([*command, address], cwd=folder, check=True, timeout=4 * PATIENCE)
            print(f"{Path(command[-1]).name} {time.monotonic() - began:.1f} s", flush=True)


if __name__ == "__main__":
    main()
