"""Gives containers their own addresses, and stands in for DNS, kube-proxy and load balancers.

Everything here happens inside the network namespace that `run` has created, which has no route to any other host.
"""

import asyncio
import itertools
import os
import socket
import struct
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
DNS = (GATEWAY, 53)
DNS_RESPONSE, DNS_TRUNCATED, DNS_UNKNOWN_NAME = 0x8580, 0x200, 3

Address = tuple[str, int]


def ip(commands: str, *options: str) -> None:
    subprocess.run(["ip", *options, "-batch", "-"], input=commands.replace("; ", "\n"), text=True, check=True)


class Network:
    def __init__(self, directory: Path) -> None:
        links = subprocess.check_output(["ip", "-brief", "link", "show", "up"], text=True)
        assert not links, "this test needs a new network namespace: start it with tools/task kubernetes.cluster"
        ip(f"link set lo up; link add pods up type bridge; address add {GATEWAY}/24 dev pods")
        # Without a fixed address, the bridge would take that of a port, and change it when the pod ends.
        ip("link set pods address 02:00:00:00:00:01")
        ip(f"route add local {SERVICE_RANGE} dev lo; route add local {PUBLIC_PREFIX}0/24 dev lo")
        ip("netns add outside; link add uplink up type veth peer eth0 netns outside")
        ip("address add 192.0.2.1/30 dev uplink")
        outside = f"link set eth0 up; address add 192.0.2.2/30 dev eth0; route add {PUBLIC_PREFIX}0/24 via 192.0.2.1"
        ip(outside, "-netns", "outside")
        self.numbers = itertools.count(2)
        self.public_hosts = directory / "public-hosts"
        self.publish([])
        # The addresses that containers resolve through DNS, and the names whose response requires TCP.
        self.records: dict[str, str] = {}
        self.truncated: set[str] = set()
        (directory / "resolv.conf").write_text(f"nameserver {GATEWAY}\nsearch svc.cluster.local\noptions ndots:5\n")
        self.resolver = (str(directory / "resolv.conf"), "/etc/resolv.conf", True)
        self.backends: dict[Address, Callable[[], list[Address]]] = {}
        self.turns = itertools.count()
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()
        datagrams = socket.socket(type=socket.SOCK_DGRAM)
        datagrams.bind(DNS)
        threading.Thread(target=self.serve_dns_datagrams, args=[datagrams], daemon=True).start()
        asyncio.run_coroutine_threadsafe(asyncio.start_server(self.serve_dns_stream, *DNS), self.loop).result()

    def serve_dns_datagrams(self, datagrams: socket.socket) -> None:
        while True:
            query, client = datagrams.recvfrom(512)
            with suppress(OSError):  # The client's pod may have ended.
                datagrams.sendto(self.resolve(query, self.truncated), client)

    async def serve_dns_stream(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, EOFError):
            while True:
                query = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
                response = self.resolve(query, set())
                writer.write(struct.pack(">H", len(response)) + response)
        writer.close()

    def resolve(self, query: bytes, truncated: set[str]) -> bytes:
        """Returns the response to a DNS query (RFC 1035, section 4.1). Only records of the type A exist."""
        labels, end = [], 12
        while length := query[end]:
            labels.append(query[end + 1 : end + 1 + length].decode())
            end += 1 + length
        name, answer = ".".join(labels), b""
        address = self.records.get(name)
        if address and name not in truncated and query[end + 1 : end + 3] == b"\0\1":
            answer = struct.pack(">HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address)
        flags = DNS_RESPONSE | (DNS_TRUNCATED if name in truncated else 0) | (0 if address else DNS_UNKNOWN_NAME)
        return query[:2] + struct.pack(">5H", flags, 1, bool(answer), 0, 0) + query[12 : end + 5] + answer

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

    def publish(self, records: list[tuple[str, str]]) -> None:
        """Sets the names that the outside host resolves."""
        text = "".join(f"{address} {name}\n" for address, name in [("127.0.0.1", "localhost"), *records])
        assert len(text) < HOSTS_BYTES
        descriptor = os.open(self.public_hosts, os.O_WRONLY | os.O_CREAT, 0o644)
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
