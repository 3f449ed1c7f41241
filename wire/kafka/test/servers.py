"""Starts Pyralog and Apache Kafka on free loopback ports, for the tests that compare the two."""

import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

JARS = Path(sys.prefix, "jars")
USER, PASSWORD = "root", "a-long-password"
START_SECONDS_MAX = 180


@contextmanager
def running(command: list[str], output: Path | None = None) -> Iterator[subprocess.Popen[str]]:
    """Runs a server until the block ends. The server is killed, because its data is thrown away."""
    with ExitStack() as stack:
        stdout = stack.enter_context(output.open("w")) if output else subprocess.PIPE
        process = stack.enter_context(subprocess.Popen(command, stdout=stdout, text=True))
        stack.callback(process.kill)
        yield process


@contextmanager
def pyralog(program: str, directory: Path, partitions: int, *, has_user: bool = False) -> Iterator[str]:
    """Runs Pyralog and yields its Kafka address. `partitions` applies to topics that are created automatically."""
    command = [program, "serve", "--json", "--data-dir", str(directory / "data"), "--shards", "2"]
    command += ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--kafka", "127.0.0.1:0", "--redis", "off"]
    with running([*command, "--log-level", "error", "--set", f"logs.partitions={partitions}"]) as process:
        assert process.stdout is not None
        ready = json.loads(process.stdout.readline())
        if has_user:
            home = {"HOME": str(directory), "XDG_CONFIG_HOME": str(directory)}  # The first login is saved there.
            environment = {**os.environ, **home, "PYRALOG__CLIENT__SERVERS": ready["listen"]}
            add = [program, "user", "add", USER, "--password-stdin"]
            subprocess.run(add, input=PASSWORD, env=environment, text=True, capture_output=True, check=True)
        yield ready["kafka"]


@contextmanager
def apache_kafka(directory: Path, partitions: int, node: int = 1) -> Iterator[tuple[str, str]]:
    """Runs one Kafka node in KRaft mode, and yields its addresses without and with SASL."""
    with ExitStack() as stack:
        ports = [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(3)]
    plain, sasl, controller = (f"127.0.0.1:{port}" for port in ports)
    module = "org.apache.kafka.common.security"
    settings = f"""
        process.roles=broker,controller
        node.id={node}
        log.dirs={directory}/kafka
        num.partitions={partitions}
        listeners=PLAINTEXT://{plain},SASL_PLAINTEXT://{sasl},CONTROLLER://{controller}
        advertised.listeners=PLAINTEXT://{plain},SASL_PLAINTEXT://{sasl}
        controller.listener.names=CONTROLLER
        listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
        controller.quorum.voters={node}@{controller}
        sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
        listener.name.sasl_plaintext.plain.sasl.jaas.config={module}.plain.PlainLoginModule required \\
            user_{USER}="{PASSWORD}";
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
        super.users=User:ANONYMOUS;User:{USER}
        group.initial.rebalance.delay.ms=0
        group.consumer.assignment.interval.ms=0
        group.share.assignment.interval.ms=0
        group.consumer.assignor.offload.enable=false
        group.share.assignor.offload.enable=false
        log.initial.task.delay.ms=3600000
        log.cleaner.dedupe.buffer.size=2097152
        log.index.size.max.bytes=65536
        transaction.state.log.min.isr=1
        share.coordinator.state.topic.min.isr=1
    """
    for topic in ["offsets.topic", "transaction.state.log", "share.coordinator.state.topic"]:
        settings += f"{topic}.replication.factor=1\n{topic}.num.partitions=1\n"
    users = []
    for bits in [256, 512]:
        login = f"{module}.scram.ScramLoginModule required;"
        settings += f"listener.name.sasl_plaintext.scram-sha-{bits}.sasl.jaas.config={login}\n"
        users += ["--add-scram", f"SCRAM-SHA-{bits}=[name={USER},password={PASSWORD}]"]
    properties = directory / "kafka.properties"
    properties.write_text(settings)
    java = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{JARS}/*"]
    java += [f"-Dorg.slf4j.simpleLogger.{it}" for it in ["defaultLogLevel=warn", "logFile=System.out"]]
    storage = [*java, "kafka.tools.StorageTool", "format", "-t", "A" * 21 + "Q", "-c", str(properties), *users]
    subprocess.run(storage, check=True, stdout=subprocess.DEVNULL, timeout=START_SECONDS_MAX)
    log = directory / "kafka.log"
    started = "-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info"
    with running([*java, started, "kafka.Kafka", str(properties)], log) as process:
        deadline = time.monotonic() + START_SECONDS_MAX
        while "Kafka Server started" not in log.read_text():
            assert process.poll() is None and time.monotonic() < deadline, log.read_text()
            time.sleep(0.1)
        yield plain, sasl
