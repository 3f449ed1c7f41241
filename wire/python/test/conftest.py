"""Fixtures. Tests share `server`, unless they stop or reconfigure it."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from servers import Server

import pyralog


@pytest.fixture(scope="session")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(tmp_path_factory.mktemp("server")).running() as server:
        yield server


@pytest.fixture
def own_server(tmp_path: Path) -> Iterator[Server]:
    with Server(tmp_path).running() as server:
        yield server


@pytest.fixture
def client(server: Server) -> Iterator[pyralog.Client]:
    with pyralog.connect(server.address) as client:
        yield client


@pytest.fixture
def log(client: pyralog.Client, request: pytest.FixtureRequest) -> str:
    """A new log with one partition, named after the test."""
    name = re.sub(r"\W", "_", request.node.name)
    client.create_log(name)
    return name
