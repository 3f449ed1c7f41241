"""A Kafka client: `produce TOPIC` appends the lines of standard input, and `consume TOPIC` prints all records.

The remaining arguments are librdkafka properties. The password comes from PYRALOG_PASSWORD, if that is set.
"""

import os
import sys
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

TIMEOUT = 60


def produce(topic: str, config: dict[str, Any]) -> None:
    errors: list[KafkaError | None] = []
    producer = Producer({**config, "enable.idempotence": True, "reconnect.backoff.max.ms": 500})
    for line in sys.stdin:
        producer.produce(topic, line.strip(), line.strip(), on_delivery=lambda error, _: errors.append(error))
        producer.poll(0)
    assert producer.flush(TIMEOUT) == 0 and not any(errors), set(errors)


def consume(topic: str, config: dict[str, Any]) -> None:
    consumer = Consumer({**config, "group.id": "test", "enable.partition.eof": True, "enable.auto.commit": False})
    unread = set(consumer.list_topics(topic, TIMEOUT).topics[topic].partitions)
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in unread])
    while unread:
        message = consumer.poll(TIMEOUT)
        assert message is not None, "timed out"
        if error := message.error():
            assert error.code() == KafkaError._PARTITION_EOF, error
            unread -= {message.partition()}
        else:
            print((message.value() or b"").decode())


if __name__ == "__main__":
    properties = dict(argument.split("=", 1) for argument in sys.argv[3:]) | {"log_level": "2"}
    if password := os.environ.get("PYRALOG_PASSWORD"):
        properties["sasl.password"] = password
    {"produce": produce, "consume": consume}[sys.argv[1]](sys.argv[2], properties)
