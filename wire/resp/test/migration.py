"""Migrates a running Redis and its dump file, and compares every key.

`migration.py PROGRAM [SERVER...]` uses other servers than Debian's redis-server, such as Redis 6 or Valkey.
"""

import json
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import redis
from served import Served, pyralog

PASSWORD = "a password"
DATABASES = [0, 3, 15]
NUMBERS = [0, 12, 13, -128, 30000, -8000000, 2000000000, -9000000000]
READS = {b"string": "GET {}", b"list": "LRANGE {} 0 -1", b"set": "SMEMBERS {}", b"hash": "HGETALL {}"}
READS |= {b"zset": "ZRANGE {} 0 -1 WITHSCORES", b"stream": "XRANGE {} - +"}


class Client:
    """A connection that returns replies without conversion."""

    def __init__(self, port: int, database: int = 0, password: str | None = None) -> None:
        connect: Any = redis.Connection
        self.connection = connect(host="127.0.0.1", port=port, db=database, password=password, protocol=2)

    def __call__(self, *words: object) -> Any:  # noqa: ANN401
        self.connection.send_command(*words)
        return self.connection.read_response()


@contextmanager
def source(server: str, home: Path) -> Iterator[list[int]]:
    """Runs a server with a password, and yields its ports without and with TLS."""
    with ExitStack() as stack:
        ports = [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(2)]
    new = ["openssl", "req", "-x509", "-nodes", "-subj", "/CN=redis", "-keyout", "key.pem", "-out", "ca.pem"]
    subprocess.run(new, cwd=home, check=True, capture_output=True)
    settings = f"""bind 127.0.0.1\nport {ports[0]}\ntls-port {ports[1]}\ntls-auth-clients no\ntls-cert-file ca.pem
        tls-key-file key.pem\nsave ""\nrequirepass "{PASSWORD}"\nmaxmemory-policy allkeys-lru"""
    (home / "redis.conf").write_text(settings)
    with subprocess.Popen([server, "redis.conf"], cwd=home, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout and any("ready to accept" in line.lower() for line in process.stdout)
            yield ports
        finally:
            process.kill()


def fill(call: Client, sizes: list[int]) -> None:
    """Writes each type in each size. The sizes select the compact encoding, the general one, and several commands."""
    for number, value in enumerate([*NUMBERS, "", "abc" * 1000, b"\xff\0\r\n"]):
        call("SET", f"text{number}", value, *(["PX", 3_600_000] if number % 2 else []))
    call("SADD", "integers", *NUMBERS)
    call("XGROUP", "CREATE", "empty", "g", "$", "MKSTREAM")
    for size in sizes:
        items = [*NUMBERS, *(f"item{number}" for number in range(size))]
        call("RPUSH", f"list{size}", *items, "x" * 300, "y" * 20000, 7)
        call("SADD", f"set{size}", *items)
        call("HSET", f"hash{size}", *(word for item in items for word in (item, item)))
        call("ZADD", f"zset{size}", "-inf", "low", *(it for at, item in enumerate(items) for it in (at / 7, item)))
        call("EVAL", "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], i..'-1', 'n', i) end", 1, f"log{size}", size)
        call("XGROUP", "CREATE", f"log{size}", "g", 0)
        call("XREADGROUP", "GROUP", "g", "worker", "COUNT", 3, "STREAMS", f"log{size}", ">")
        call("XDEL", f"log{size}", "2-1", f"{size}-1")
        for key in ["list", "hash", "log"]:
            call("PEXPIRE", f"{key}{size}", 7_200_000)


def contents(call: Client) -> dict[bytes, tuple[Any, int]]:
    """Returns each key's value, and the hours until it expires."""
    found = {}
    for key in call("KEYS", "*"):
        kind = call("TYPE", key)
        value = call(*(key if word == "{}" else word for word in READS[kind].split()))
        if kind == b"set":
            value = set(value)
        elif kind == b"hash":
            value = dict(zip(value[::2], value[1::2], strict=True))
        elif kind == b"zset":
            value = [value[::2], [float(score) for score in value[1::2]]]
        elif kind == b"stream":
            info, pending = call("XINFO", "STREAM", key), call("XPENDING", key, "g", "-", "+", 9)
            last, groups = info[info.index(b"last-generated-id") + 1], call("XINFO", "GROUPS", key)
            value = [value, last, [it[:8] for it in groups], [(it[0], it[1], it[3]) for it in pending]]
        found[key] = (value, round(call("PTTL", key) / 3_600_000))
    return found


def migrate(target: Served, *flags: str, password: str = PASSWORD) -> subprocess.CompletedProcess[str]:
    command = [target.program, "migrate", "redis", "--json", "--server", target.address, *flags]
    environment = {**os.environ, "PYRALOG_FROM_PASSWORD": password}
    return subprocess.run(command, env=environment, text=True, capture_output=True, timeout=300, check=False)


def check(program: str, server: str, home: Path) -> None:
    with source(server, home) as (port, tls_port):
        clients = {database: Client(port, database, PASSWORD) for database in DATABASES}
        for database, call in clients.items():
            fill(call, [5, 600, 20_000] if database == 0 else [5])
        expected = {database: contents(call) for database, call in clients.items()}
        clients[3]("SET", "k" * 70_000, "a key that is too long")
        clients[0]("SAVE")
        dump, live = home / "dump.rdb", ["--from", f"127.0.0.1:{port}"]
        secure = ["--from", f"127.0.0.1:{tls_port}", "--from-ca", f"{home}/ca.pem", "--from-user", "default"]
        for runs in [[["--file", str(dump)]], [live, secure]]:
            with pyralog(program) as target:
                target.run("kv", "create", "split", "--database", "15", "--partitions", "3")
                for flags in runs:
                    done = migrate(target, *flags)
                    assert done.returncode == 1 and "1 key could not be copied" in done.stderr, done
                    assert [it["failed_keys"] for it in json.loads(done.stdout)["databases"]] == [0, 1, 0], done
                    for database, keys in expected.items():
                        copied = contents(Client(target.port, database))
                        assert copied == keys, [key for key in keys if copied.get(key) != keys[key]]
        with pyralog(program) as target:
            assert "WRONGPASS" in migrate(target, *live, password="wrong").stderr
            dump.write_bytes(dump.read_bytes()[:-100])
            assert "checksum" in migrate(target, "--file", str(dump)).stderr
            target.run("kv", "create", "small", "--database", "0", "--memory", "2MiB", "--partitions", "1")
            assert "--memory" in migrate(target, *live).stderr
        clients[0]("FLUSHALL")
        clients[0]("SET", "large", b"x" * (20 << 20))
        for policy in ["refuse", "lru"]:
            with pyralog(program) as target:
                target.run("kv", "create", "small", "--database", "0", "--memory", "16MiB", "--evict", policy)
                Client(target.port)("SET", "large", "old")
                assert "--memory" in migrate(target, *live).stderr
                left = [value for value, _ in contents(Client(target.port)).values()]
                assert left == [b"old"] or (policy, left) == ("lru", []), "a key never has a part of a value"


if __name__ == "__main__":
    for name in sys.argv[2:] or ["redis-server"]:
        with tempfile.TemporaryDirectory() as directory:
            check(sys.argv[1], name, Path(directory))
    print("migration: ok")
