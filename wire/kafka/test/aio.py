"""Has aiokafka work with the server at an address."""

import asyncio
import logging
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer  # type: ignore[import-untyped]
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, NewTopic  # type: ignore[import-untyped]


def reader(address: str, topic: str, **settings: object) -> AIOKafkaConsumer:
    return AIOKafkaConsumer(topic, bootstrap_servers=address, auto_offset_reset="earliest", **settings)


async def records_come_back_as_they_were(address: str) -> None:
    for codec in [None, "gzip", "snappy", "lz4", "zstd"]:
        topic = f"aio-codec-{codec}"
        written = [(b"k", None if number == 7 else b"%0300d" % number, (("a", b"1"),)) for number in range(200)]
        async with AIOKafkaProducer(bootstrap_servers=address, compression_type=codec, enable_idempotence=True) as out:
            for key, value, headers in written:
                await out.send(topic, value, key, headers=list(headers))
        async with reader(address, topic) as consumer:
            found = [await consumer.getone() for _ in written]
        assert [(it.key, it.value, it.headers) for it in found] == written, codec


async def groups_share_partitions(address: str) -> None:
    """Three members share six partitions. One leaves, and the others take over."""
    members = [reader(address, "aio-shared", group_id="aio", heartbeat_interval_ms=200) for _ in range(3)]
    await asyncio.gather(*(member.start() for member in members))
    for share in [2, 3]:
        while any(len(member.assignment()) != share for member in members):
            await asyncio.gather(*(member.getmany(timeout_ms=50) for member in members))
        await members.pop().stop()
    await members.pop().stop()


async def only_what_is_committed_is_read(address: str) -> None:
    async with AIOKafkaProducer(bootstrap_servers=address, transactional_id="aio") as producer:
        for value, end in [(b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)]:
            await producer.begin_transaction()
            await producer.send_and_wait("aio-moved", value, partition=0)
            await end()
    async with reader(address, "aio-moved", isolation_level="read_committed") as consumer:
        assert (await consumer.getone()).value == b"committed"


async def administrators_make_change_and_delete_topics(address: str) -> None:
    admin = AIOKafkaAdminClient(bootstrap_servers=address)
    await admin.start()
    await admin.create_topics([NewTopic("aio-made", 2, 1)])
    await admin.create_partitions({"aio-made": NewPartitions(5)})
    [described] = await admin.describe_topics(["aio-made"])
    assert len(described["partitions"]) == 5, described
    await admin.delete_topics(["aio-made"])
    assert "aio-made" not in await admin.list_topics()
    await admin.close()


async def main(address: str) -> None:
    await records_come_back_as_they_were(address)
    await groups_share_partitions(address)
    await only_what_is_committed_is_read(address)
    await administrators_make_change_and_delete_topics(address)


logging.basicConfig(level=logging.ERROR)
asyncio.run(main(sys.argv[1]))
