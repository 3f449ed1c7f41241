"""Replaces the fixtures of aiokafka's test suite, which start Kafka in Docker. See `suites.py`."""

import asyncio
import os
from collections.abc import Iterator

import pytest


@pytest.fixture(scope="class")
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    with asyncio.Runner() as runner:
        yield runner.get_loop()


@pytest.fixture(scope="class")
def setup_test_class_serverless(request: pytest.FixtureRequest, loop: asyncio.AbstractEventLoop) -> None:
    request.cls.loop = loop


@pytest.fixture(scope="class")
def setup_test_class(request: pytest.FixtureRequest, setup_test_class_serverless: None) -> None:
    address = os.environ["KAFKA_URI"].removeprefix("kafka://")
    host, port = address.split(":")
    request.cls.hosts, request.cls.kafka_host, request.cls.kafka_port = [address], host, int(port)
    request.cls.kafka_version = os.environ["KAFKA_VERSION"]
