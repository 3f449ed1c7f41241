"""Copies a Pulsar topic to a Pyralog log, with its keys, properties and event times, until it is interrupted."""

import argparse
import json
import sys
from pathlib import Path
from typing import Any

import confluent_kafka
import pulsar

# A crash duplicates at most one batch of records. The byte limit bounds the memory that a batch uses.
BATCH = pulsar.ConsumerBatchReceivePolicy(max_num_message=1000, max_num_bytes=16 << 20, timeout_ms=100)
# Pulsar's default limit is 5 MiB per message. The rest is room for the key and the headers.
MESSAGE_BYTES_MAX = 8 << 20


def copy_batch(
    messages: list[pulsar.Message], producer: confluent_kafka.Producer, log: str, empty: bytes | None
) -> None:
    """Returns once Pyralog has stored every message, and exits if it rejects one. `empty` replaces empty values."""
    errors: list[confluent_kafka.KafkaError | None] = []
    for message in messages:
        origin = f"{message.topic_name()} {message.message_id()}"
        producer.produce(
            log,
            key=message.partition_key() or None,
            value=message.data() or empty,
            headers=[*message.properties().items(), ("pulsar.id", origin)],
            timestamp=message.event_timestamp() or message.publish_timestamp(),
            on_delivery=lambda error, _: errors.append(error),
        )
    try:
        while producer.flush(1):  # Ctrl-C takes effect between the calls.
            pass
    except (confluent_kafka.KafkaException, SystemError) as fatal:
        # The library wraps a fatal error in SystemError if it runs a delivery callback afterwards.
        sys.exit(f"cannot append to {log}: {fatal.__cause__ or fatal}")
    for error in filter(None, errors):
        sys.exit(f"cannot append to {log}: {error.str()}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pulsar", help="Pulsar's service URL")
    parser.add_argument("topic", help="the topic to read, through its subscription `pyralog`")
    parser.add_argument("kafka", help="Pyralog's Kafka addresses")
    parser.add_argument("log", help="the log to append to")
    parser.add_argument("--tombstones", action="store_true", help="copy null and empty values as tombstones")
    parser.add_argument("--kafka-config", type=Path, help="a JSON file with librdkafka settings, for TLS and login")
    parser.add_argument("--token-file", type=Path, help="a file with a Pulsar token")
    arguments = parser.parse_args()

    settings: dict[str, Any] = {
        "bootstrap.servers": arguments.kafka,
        "enable.idempotence": True,
        "enable.gapless.guarantee": True,  # After a rejected record, later records must not overtake it.
        "message.timeout.ms": 0,  # That guarantee does not cover records that time out.
        "partitioner": "murmur2_random",  # Java clients choose the same partition for a key.
        "message.max.bytes": MESSAGE_BYTES_MAX,
    }
    if arguments.kafka_config:
        settings |= json.loads(arguments.kafka_config.read_text())
    producer = confluent_kafka.Producer(settings)
    token = arguments.token_file and pulsar.AuthenticationToken(arguments.token_file.read_text().strip())
    client = pulsar.Client(arguments.pulsar, token, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Warn))
    consumer = client.subscribe(
        arguments.topic, "pyralog", initial_position=pulsar.InitialPosition.Earliest, batch_receive_policy=BATCH
    )
    try:
        while True:
            messages = consumer.batch_receive()
            copy_batch(messages, producer, arguments.log, None if arguments.tombstones else b"")
            for message in messages:
                consumer.acknowledge(message)
    except KeyboardInterrupt:
        pass
    finally:
        client.close()


if __name__ == "__main__":
    main()
