"""Runs the services of tools/install/compose.yaml, as Docker Compose has parsed them, without an engine."""

import json
import os
import subprocess
from functools import partial
from pathlib import Path

import container
from container import INSTALL, NONROOT, Container, Image
from control_plane import DEADLINE, Object, wait
from network import Network
from release import KAFKA_CLIENT, manual, run

FIELDS = """build entrypoint command environment ports volumes networks security_opt healthcheck stop_grace_period
    restart ulimits"""


def describe(name: str, service: Object, image: Image, network: Network) -> tuple[Container, str]:
    """Returns the container of a service, and its address."""
    assert service.keys() <= set(FIELDS.split()), f"{service.keys() - set(FIELDS.split())} are not implemented"
    assert service["ulimits"]["memlock"] >= 512 * 1024
    namespace, address = network.attach()
    mounts = [*image.mounts(), network.resolver]
    for volume in service["volumes"]:
        # A new volume takes the owner of the directory in the image.
        assert f" {volume['target']}\n" in (INSTALL / "Containerfile").read_text()
        Path(volume["source"]).mkdir(exist_ok=True)
        os.chown(volume["source"], NONROOT, NONROOT)
        mounts.append((str(Path(volume["source"]).resolve()), volume["target"], False))
    for port in service["ports"]:
        network.forward((port["host_ip"], int(port["published"])), partial(list, [(address, port["target"])]))
    (option,) = service["security_opt"]
    profile = json.loads((INSTALL / option.removeprefix("seccomp=")).read_text())
    command, environment = service["entrypoint"] + service["command"], image.environment() | service["environment"]
    return Container(command, environment, name, namespace, mounts, profile), address


def start(described: Container) -> subprocess.Popen[bytes]:
    with Path(f"{described.hostname}.log").open("ab") as output:
        return container.start(described, output)


def main(network: Network, image: Image) -> None:
    services = json.loads(run(["docker-compose", "-f", str(INSTALL / "compose.yaml"), "config", "--format=json"]))
    nodes = {name: describe(name, service, image, network) for name, service in services["services"].items()}
    network.records = {name: address for name, (_, address) in nodes.items()}
    network.truncated = {"node-2"}

    def is_healthy(name: str) -> bool:
        command = services["services"][name]["healthcheck"]["test"][1:]
        return start(Container(**vars(nodes[name][0]) | {"command": command})).wait(DEADLINE) == 0

    def up() -> list[subprocess.Popen[bytes]]:
        processes = [start(described) for described, _ in nodes.values()]
        wait("three healthy nodes", lambda: all(map(is_healthy, nodes)))
        return processes

    def stop(processes: list[subprocess.Popen[bytes]]) -> None:
        for process in processes:
            process.terminate()
        assert [process.wait(DEADLINE) for process in processes] == [0] * len(processes)

    processes = up()
    commands = manual("Docker Compose").split("\n", 1)[1]
    assert run(["bash", "-euc", commands]).endswith("hello\n")
    stop(processes)
    processes = up()
    partitions = json.loads(run(["pyralog", "partition", "list", "events", "--json", "--server=127.0.0.1:7400"]))
    assert {len(partition["replicas"]) for partition in partitions["partitions"]} == {3}
    stop(processes[:1])
    assert run([*KAFKA_CLIENT, "consume", "events", "bootstrap.servers=127.0.0.1:9093"]) == "hello\n"
    assert run(["pyralog", "consume", "events", "--from=earliest", "--server=127.0.0.1:7410"]) == "hello\n"
    stop(processes[1:])
    print("ok the Compose file starts three nodes", flush=True)
