"""Checks that librdkafka fetches from the follower in its rack, and loses no record with it."""

import json
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from failover import DEADLINE, Cluster, wait


def consumer_follows_its_rack(cluster: Cluster) -> None:
    """The nodes a, b and c are the brokers 1, 2 and 3, and each node's rack has the node's name."""
    cluster.ask("log", "create", "t", "--partitions", "1", "--replicas", "2")
    cluster.ask("partition", "move", "t", "0", "--to", "a,c")
    cluster.ask("partition", "transfer", "t", "0", "--to", "a")
    sources: list[int] = []
    sent: list[bytes] = []
    received: list[bytes | None] = []

    def note_source(statistics: str) -> None:
        sources.extend(it["partitions"]["0"]["broker"] for it in json.loads(statistics)["topics"].values())

    settings = cluster.client(group_id="g", client_rack="c", statistics_interval_ms=100)
    consumer = Consumer(settings | {"stats_cb": note_source})
    producer = Producer(cluster.client(enable_idempotence=True))
    consumer.assign([TopicPartition("t", 0, 0)])

    def read_from(broker: int) -> None:
        def poll() -> list[int]:
            received.extend(it.value() for it in consumer.consume(100, 0.1) if not it.error())
            return sources[-1:]

        wait(f"fetches from broker {broker}", lambda: poll() == [broker])
        sent.append(str(len(sent)).encode())
        producer.produce("t", sent[-1])
        assert producer.flush(DEADLINE) == 0
        wait(f"a record from broker {broker}", lambda: poll() == [broker] and received == sent)

    read_from(3)
    cluster.ask("partition", "move", "t", "0", "--to", "a,b")
    read_from(1)
    cluster.ask("log", "alter", "t", "--replicas", "3")
    read_from(3)
    cluster.kill("c")
    read_from(1)
    consumer.close()


if __name__ == "__main__":
    with ExitStack() as stack:
        nodes = Cluster(sys.argv[1], Path(stack.enter_context(tempfile.TemporaryDirectory())))
        stack.callback(nodes.close)
        nodes.found()
        consumer_follows_its_rack(nodes)
    print("consumer_follows_its_rack", flush=True)
