"""Gives containers their own addresses, and stands in for DNS, kube-proxy and load balancers.

Everything here happens inside the network namespace that `run` has created, which has no route to any other host.
"""

import asyncio
import itertools
import os
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

GATEWAY = "10.244.0.1"
SERVICE_RANGE = "10.96.0.0/24"
# The addresses of load balancers. The outside host can reach nothing else.
PUBLIC_PREFIX = "198.51.100."
# A hosts file is overwritten in place at this size, so that a reader never finds it truncated.
HOSTS_BYTES = 16384

Address = tuple[str, int]


def ip(commands: str, *options: str) -> None:
    subprocess.run(["ip", *options, "-batch", "-"], input=commands.replace("; ", "\n"), text=True, check=True)


class Network:
    def __init__(self, directory: Path) -> None:
        links = subprocess.check_output(["ip", "-brief", "link", "show", "up"], text=True)
        assert not links, "this test needs a new network namespace: start it with tools/kubernetes/test/run"
        ip(f"link set lo up; link add pods up type bridge; address add {GATEWAY}/24 dev pods")
        # Without a fixed address, the bridge would take that of a port, and change it when the pod ends.
        ip("link set pods address 02:00:00:00:00:01")
        ip(f"route add local {SERVICE_RANGE} dev lo; route add local {PUBLIC_PREFIX}0/24 dev lo")
        ip("netns add outside; link add uplink up type veth peer eth0 netns outside")
        ip("address add 192.0.2.1/30 dev uplink")
        outside = f"link set eth0 up; address add 192.0.2.2/30 dev eth0; route add {PUBLIC_PREFIX}0/24 via 192.0.2.1"
        ip(outside, "-netns", "outside")
        self.numbers = itertools.count(2)
        self.hosts, self.public_hosts = directory / "hosts", directory / "public-hosts"
        self.publish(self.hosts, [])
        self.publish(self.public_hosts, [])
        self.backends: dict[Address, Callable[[], list[Address]]] = {}
        self.turns = itertools.count()
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def attach(self) -> tuple[str, str]:
        """Returns the path and the address of a new namespace. No address is used twice."""
        number = next(self.numbers)
        name, address = f"pod{number}", f"10.244.0.{number}"
        ip(f"netns add {name}; link add {name} up master pods type veth peer eth0 netns {name}")
        inside = f"link set lo up; link set eth0 up; address add {address}/24 dev eth0; route add default via {GATEWAY}"
        ip(inside, "-netns", name)
        return f"/run/netns/{name}", address

    def detach(self, path: str) -> None:
        ip(f"link delete {Path(path).name}; netns delete {Path(path).name}")

    def publish(self, hosts: Path, records: list[tuple[str, str]]) -> None:
        text = "".join(f"{address} {name}\n" for address, name in [("127.0.0.1", "localhost"), *records])
        assert len(text) < HOSTS_BYTES
        descriptor = os.open(hosts, os.O_WRONLY | os.O_CREAT, 0o644)
        os.write(descriptor, text.ljust(HOSTS_BYTES, "\n").encode())
        os.close(descriptor)

    def outside(self, *command: str) -> list[str]:
        """Returns a command line that runs `command` on the outside host."""
        script = f'mount --bind {self.public_hosts} /etc/hosts && exec "$@"'
        return ["ip", "netns", "exec", "outside", "sh", "-c", script, "sh", *command]

    def forward(self, address: Address, backends: Callable[[], list[Address]]) -> None:
        """Forwards each connection to `address` to one of the backends at that time."""
        is_new = address not in self.backends
        self.backends[address] = backends
        if is_new:
            server = asyncio.start_server(self.relay, *address)
            asyncio.run_coroutine_threadsafe(server, self.loop).result()

    async def relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        backends = self.backends[writer.get_extra_info("sockname")]()
        with suppress(OSError):
            if backends:
                connecting = asyncio.open_connection(*backends[next(self.turns) % len(backends)])
                replies, requests = await asyncio.wait_for(connecting, 2)
                await asyncio.gather(copy(reader, requests), copy(replies, writer))
        writer.close()


async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while chunk := await source.read(65536):
            target.write(chunk)
            await target.drain()
    target.close()
