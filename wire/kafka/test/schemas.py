"""Has serializers that we did not write keep their schemas with a server of ours: a part of `clients.py`."""

import json
import uuid
from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, Producer
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory  # type: ignore[import-untyped]
from google.type import date_pb2  # type: ignore[import-untyped]

ORDER = {"number": 7, "customer": "ada"}


def avro(*, number: str = "long", more: tuple[dict[str, Any], ...] = ()) -> str:
    fields = [{"name": "number", "type": number}, {"name": "customer", "type": "string"}, *more]
    return json.dumps({"type": "record", "name": "Order", "fields": fields})


def json_schema(number: str = "integer") -> str:
    properties = {"number": {"type": number}, "customer": {"type": "string"}}
    return json.dumps({"title": "Order", "type": "object", "properties": properties, "additionalProperties": False})


def protobuf() -> Any:  # noqa: ANN401
    """The class of a message, as `protoc` would make it."""
    of = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="order.proto", package="shop", syntax="proto3")
    message = file.message_type.add(name="Order")
    for number, (name, kind) in enumerate([("number", of.TYPE_INT64), ("customer", of.TYPE_STRING)], 1):
        message.field.add(name=name, number=number, type=kind, label=of.LABEL_OPTIONAL)
    file.dependency.append(date_pb2.DESCRIPTOR.name)  # The serializer does not register this file.
    message.field.add(name="day", number=3, type=of.TYPE_MESSAGE, type_name=".google.type.Date")
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(date_pb2.DESCRIPTOR.serialized_pb)
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))


def round_trip(address: str, write: Callable[..., Any], read: Callable[..., Any], order: object) -> str:
    """Writes an order and reads it back. Returns the topic."""
    topic = f"orders-{uuid.uuid4().hex[:8]}"
    context = SerializationContext(topic, MessageField.VALUE)
    producer = Producer({"bootstrap.servers": address})
    producer.produce(topic, write(order, context), partition=0)
    assert producer.flush(30) == 0
    consumer = Consumer({"bootstrap.servers": address, "group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    message = consumer.poll(30)
    assert message is not None
    assert message.error() is None, message.error()
    assert read(message.value(), context) == order
    consumer.close()
    return topic


def is_refused(registry: SchemaRegistryClient, subject: str, schema: Schema) -> bool:
    assert not registry.test_compatibility(subject, schema)
    try:
        registry.register_schema(subject, schema)
    except SchemaRegistryError as error:
        return error.http_status_code == 409
    return False


def schemas_are_kept_and_compared(address: str, url: str) -> None:
    """Orders come back with every format, a changed schema is taken, and an incompatible one is refused."""
    client = SchemaRegistryClient({"url": url})
    topic = round_trip(address, AvroSerializer(client, avro()), AvroDeserializer(client), ORDER)
    subject = f"{topic}-value"
    more = Schema(avro(more=({"name": "total", "type": "double", "default": 0},)), "AVRO")
    client.register_schema(subject, more)
    assert client.get_versions(subject) == [1, 2]
    assert is_refused(client, subject, Schema(avro(number="string"), "AVRO"))

    write = JSONSerializer(json_schema(), client)
    topic = round_trip(address, write, JSONDeserializer(None, schema_registry_client=client), ORDER)
    assert is_refused(client, f"{topic}-value", Schema(json_schema("string"), "JSON"))

    order = protobuf()
    settings = {"use.deprecated.format": False}
    write = ProtobufSerializer(order, client, settings)
    topic = round_trip(address, write, ProtobufDeserializer(order, settings, client), order(**ORDER))
    changed = 'syntax = "proto3"; package shop; message Order { string number = 1; string customer = 2; }'
    assert is_refused(client, f"{topic}-value", Schema(changed, "PROTOBUF"))
