"""Has a client of Kafka and `pyralog consume --split` read in one group."""

import subprocess
import sys
import tempfile
import time
from contextlib import suppress

from clients import PATIENCE, name, poll, reader, served, server, settle
from confluent_kafka import Producer


def both_split_a_topic_and_hand_it_over(program: str, address: str) -> None:
    topic, group = name("mixed"), name("group")
    producer = Producer({"bootstrap.servers": address})

    def produce(value: str) -> None:
        for partition in range(6):
            producer.produce(topic, value, partition=partition)
        assert producer.flush(PATIENCE) == 0

    produce("before")
    kafka = served(address, group, topic)
    poll(kafka, 6)
    kafka.commit(asynchronous=False)
    command = [program, "consume", topic, "--group", group, "--split", "--max", "3"]
    command += ["--template", r"{partition} {value}\n"]
    with tempfile.TemporaryFile("w+") as output, subprocess.Popen(command, stdout=output) as ours:
        try:
            settle([kafka], [3], time.monotonic() + PATIENCE)
            produce("both")
            messages, until = poll(kafka, 3), time.monotonic() + PATIENCE
            # librdkafka may need another poll to release the partitions that it has stopped reading.
            while ours.poll() is None:
                assert time.monotonic() < until and kafka.poll(0) is None
                with suppress(subprocess.TimeoutExpired):
                    ours.wait(0.05)
            output.seek(0)
            lines = output.read().splitlines()
        finally:
            ours.kill()
    lines += [f"{it.partition()} {(it.value() or b'').decode()}" for it in messages]
    assert sorted(lines) == [f"{partition} both" for partition in range(6)], lines
    produce("after")
    assert [it.value() for it in poll(kafka, 6)] == [b"after"] * 6
    kafka.close()

    classic = reader(address, group)
    classic.subscribe([topic])
    settle([classic], [6], time.monotonic() + PATIENCE)
    refused = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert refused.returncode == 1 and "classic protocol" in refused.stderr, refused
    classic.close()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, server(sys.argv[1], folder) as (kafka_address, _):
        began = time.monotonic()
        both_split_a_topic_and_hand_it_over(sys.argv[1], kafka_address)
        print(f"both_split_a_topic_and_hand_it_over {time.monotonic() - began:.1f} s", flush=True)
