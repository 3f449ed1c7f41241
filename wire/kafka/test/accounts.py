"""Has librdkafka log in, be refused, and change ACLs on a server with accounts."""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from typing import Any

from clients import PATIENCE, poll, reader, server
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.admin._acl import AclBinding, AclBindingFilter, AclOperation, AclPermissionType
from confluent_kafka.admin._resource import ResourcePatternType, ResourceType
from confluent_kafka.cimpl import NewTopic

PASSWORD = "a long password"
GRANTS = ["write:log:orders", "read:log:orders", "read:log:stock", "read:group:shop-*", "write:transaction:shop"]


def login(address: str, user: str, mechanism: str = "SCRAM-SHA-256", password: str = PASSWORD) -> dict[str, Any]:
    sasl = {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}
    return {"bootstrap.servers": address, "security.protocol": "SASL_PLAINTEXT", "log_level": 0, **sasl}


def produce(settings: dict[str, Any], topic: str) -> int:
    """The error code for one record."""
    codes: list[int] = []
    producer = Producer({**settings, "enable.idempotence": True})
    producer.produce(topic, "value", on_delivery=lambda error, _: codes.append(error.code() if error else 0))
    assert producer.flush(PATIENCE) == 0
    return codes[0]


def login_failure(settings: dict[str, Any]) -> str:
    errors: list[KafkaError] = []
    producer = Producer({**settings, "error_cb": errors.append})
    until = time.monotonic() + PATIENCE
    while not (failed := [it for it in errors if it.code() == KafkaError._AUTHENTICATION]):
        assert time.monotonic() < until, errors
        producer.poll(0.05)
    return failed[0].str()


def refusal(attempt: Callable[[], object]) -> KafkaError:
    try:
        attempt()
    except KafkaException as refused:
        error: KafkaError = refused.args[0]
        return error
    raise AssertionError("it was allowed")


def first_error(consumer: Consumer, topic: str) -> str:
    consumer.subscribe([topic])
    message = consumer.poll(PATIENCE)
    consumer.close()
    error = message.error() if message is not None else None
    assert error is not None
    return error.str()


def every_mechanism_takes_the_right_password_only(address: str) -> None:
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]:
        assert produce(login(address, "shop", mechanism), "orders") == 0
        assert "wrong name or password" in login_failure(login(address, "root", mechanism, "another password"))


def topics_and_groups_take_their_grants(address: str) -> None:
    shop = login(address, "shop")
    assert sorted(AdminClient(shop).list_topics(timeout=PATIENCE).topics) == ["orders", "stock"]
    for topic in ["stock", "orders-secret", "missing"]:
        assert produce(shop, topic) == KafkaError.TOPIC_AUTHORIZATION_FAILED
    for protocol in ["classic", "consumer"]:
        settings = {**shop, "group.protocol": protocol}
        member = reader(address, f"shop-{protocol}", **settings)
        member.subscribe(["^orders.*"])
        poll(member, 3)
        member.commit(asynchronous=False)
        assert [it.topic for it in member.assignment()] == ["orders"]
        member.close()
        assert "Group authorization failed" in first_error(reader(address, "other", **settings), "orders")
        assert "Topic authorization failed" in first_error(reader(address, "shop-2", **settings), "orders-secret")


def transactions_take_theirs(address: str) -> None:
    shop = login(address, "shop")
    other = Producer({**shop, "transactional.id": "other"})
    denied = refusal(lambda: other.init_transactions(PATIENCE))
    assert denied.code() == KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    mover, member = Producer({**shop, "transactional.id": "shop"}), reader(address, "shop-mover", **shop)
    mover.init_transactions(PATIENCE)
    mover.begin_transaction()
    mover.produce("orders", "moved")
    mover.send_offsets_to_transaction([TopicPartition("stock", 0, 7)], member.consumer_group_metadata(), PATIENCE)
    mover.commit_transaction(PATIENCE)
    assert member.committed([TopicPartition("stock", 0)], PATIENCE)[0].offset == 7
    member.close()


def acls_are_grants(address: str) -> None:
    shop = login(address, "shop")
    root, limited = AdminClient(login(address, "root")), AdminClient(shop)
    resource = (ResourceType.TOPIC, "sto", ResourcePatternType.PREFIXED, "User:shop", "*")
    acl = AclBinding(*resource, AclOperation.WRITE, AclPermissionType.ALLOW)
    denied = refusal(lambda: limited.create_acls([acl])[acl].result(PATIENCE))
    assert denied.code() == KafkaError.CLUSTER_AUTHORIZATION_FAILED and "admin:log:sto*" in denied.str()
    root.create_acls([acl])[acl].result(PATIENCE)
    assert produce(shop, "stock") == 0
    selected = AclBindingFilter(*resource, AclOperation.ANY, AclPermissionType.ANY)
    assert root.describe_acls(selected).result(PATIENCE) == [acl]
    assert root.delete_acls([selected])[selected].result(PATIENCE) == [acl]
    assert produce(shop, "stock") == KafkaError.TOPIC_AUTHORIZATION_FAILED


def main(program: str, folder: str, address: str) -> None:
    assert "has no accounts" in login_failure(login(address, "root"))
    own = {**os.environ, "HOME": folder, "XDG_CONFIG_HOME": folder}  # the first user's login is saved there
    for user in [["root"], ["shop", *GRANTS]]:
        command = [program, "user", "add", *user, "--password-stdin"]
        subprocess.run(command, input=PASSWORD, env=own, text=True, capture_output=True, check=True)
    root = AdminClient(login(address, "root"))
    for made in root.create_topics([NewTopic(topic, 1) for topic in ["orders", "orders-secret", "stock"]]).values():
        made.result(PATIENCE)
    for case in [
        every_mechanism_takes_the_right_password_only,
        topics_and_groups_take_their_grants,
        transactions_take_theirs,
        acls_are_grants,
    ]:
        began = time.monotonic()
        case(address)
        print(f"{case.__name__} {time.monotonic() - began:.1f} s", flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as data, server(sys.argv[1], data) as (kafka_address, _):
        main(sys.argv[1], data, kafka_address)
