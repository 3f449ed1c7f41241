"""redis-py, redis-cli and redis-benchmark, as their users use them."""

import json
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import redis
from served import Served, pyralog, three_nodes


def command_line(served: Served, program: str, *arguments: str, given: str = "") -> str:
    command = [program, "-p", str(served.port), *arguments]
    done = subprocess.run(command, input=given, check=True, capture_output=True, text=True)
    assert "ERR" not in done.stdout + done.stderr and "WARNING" not in done.stderr, done
    return done.stdout


def library(served: Served, protocol: int) -> None:
    client: Any = redis.Redis(
        port=served.port, db=protocol, protocol=protocol, decode_responses=True, client_name="test"
    )
    with client.pipeline(transaction=False) as many:
        for key in range(5000):
            many.set(f"key:{key}", key, ex=3600)
        assert all(many.execute())
    assert len(set(client.scan_iter("key:*", count=500))) == 5000 == client.info()[f"db{protocol}"]["expires"]
    with client.pipeline() as changing:
        changing.watch("key:1")
        client.incr("key:1")
        changing.multi()
        try:
            changing.set("key:1", "lost").execute()
        except redis.WatchError:
            assert client.get("key:1") == "2"
        else:
            raise AssertionError("the key was watched")
    with client.lock("lock", timeout=3600) as lock:
        assert lock.extend(60) and not client.lock("lock").acquire(blocking=False)
    assert not client.exists("lock")
    with client.pubsub() as listener:
        listener.psubscribe("news.*")
        messages = listener.listen()
        assert next(messages)["type"] == "psubscribe" and client.publish("news.tea", "ready") == 1
        assert next(messages)["data"] == "ready"
    assert client.client_info()["addr"] in [it["addr"] for it in client.client_list() if it["name"] == "test"]
    client.xgroup_create("orders", "billing", mkstream=True)
    entry = client.xadd("orders", {"item": "tea"})
    assert "tea" in str(client.xreadgroup("billing", "first", {"orders": ">"}, block=0))
    assert client.xinfo_groups("orders")[0]["pending"] == 1 == client.xack("orders", "billing", entry)
    assert client.xinfo_stream("orders")["length"] == 1


def tools(served: Served) -> None:
    assert "replies: 2" in command_line(served, "redis-cli", "--pipe", given="SET a 1\r\nRPUSH b x y\r\n")
    assert sorted(command_line(served, "redis-cli", "--scan").split()) == ["a", "b"]
    assert "Biggest" in command_line(served, "redis-cli", "--bigkeys")
    assert served.run("kv", "get", "default", "a") == "1\n"
    assert len(command_line(served, "redis-benchmark", "-n", "200", "-c", "5", "-P", "4", "--csv").splitlines()) > 15


def cluster(served: Served) -> None:
    client: Any = redis.RedisCluster(host="127.0.0.1", port=served.port, decode_responses=True)
    assert len(client.get_primaries()) == 2
    keys = {f"key:{key}": str(key) for key in range(100)}
    client.mset_nonatomic(keys)
    assert client.mget_nonatomic(list(keys)) == list(keys.values())
    assert command_line(served, "redis-cli", "-c", "get", "key:7") == "7\n"
    plain: Any = redis.Redis(port=served.port, decode_responses=True)
    everywhere = redis.RedisCluster.PRIMARIES
    assert client.dbsize(target_nodes=everywhere) == plain.dbsize() >= len(keys)
    assert sorted(client.keys("key:*", target_nodes=everywhere)) == sorted(plain.keys("key:*")) == sorted(keys)
    assert sorted(client.scan_iter("key:*")) == sorted(plain.scan_iter("key:*")) == sorted(keys)


def eventually(check: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while True:
        with suppress(redis.RedisError, redis.exceptions.RedisClusterException):
            if check():
                return
        assert time.monotonic() < deadline


def failover(program: str) -> None:
    with three_nodes(program) as nodes:
        first = next(iter(nodes.values()))[0]
        eventually(lambda: first.run("cluster", "status", "--json").replace(" ", "").count('"voter":true') == 3)
        first.run("kv", "create", "s", "--durability", "synced", "--partitions", "3", "--database", "0")
        plain: Any = redis.Redis(port=first.port)

        def has_real_leaders() -> bool:
            partitions = json.loads(first.run("partition", "list", "s", "--json"))["partitions"]
            ranges = [entry[2:] for entry in plain.execute_command("cluster", "slots")]
            leaders = [int(replicas[0][2][:16], 16) for replicas in ranges]
            has_all = all({node[1] for node in replicas} == set(nodes) for replicas in ranges)
            return has_all and leaders == [partitions[0]["leader"]] * 3

        eventually(has_real_leaders)
        ids = {command_line(served, "redis-cli", "cluster", "myid").strip() for served, _ in nodes.values()}
        assert ids == {line.split()[0] for line in command_line(first, "redis-cli", "cluster", "nodes").splitlines()}
        client: Any = redis.RedisCluster(host="127.0.0.1", port=first.port, decode_responses=True)
        assert len(client.get_nodes()) == 3 and client.cluster_shards()
        keys = {f"key:{key}": str(key) for key in range(30)}
        eventually(lambda: all(client.set(key, value) for key, value in keys.items()))
        assert client.dbsize(target_nodes=client.PRIMARIES) == plain.dbsize() == len(keys)
        assert sorted(client.scan_iter()) == sorted(keys)
        eventually(lambda: plain.wait(1, 1000) == 1)
        nodes.pop(first.port)[1].kill()
        eventually(lambda: [client.get(key) for key in keys] == list(keys.values()))
        for served, _ in nodes.values():
            assert command_line(served, "redis-cli", "-c", "get", "key:7") == "7\n"


def moved_slots(program: str) -> None:
    """A cluster client still counts every key after its only master has handed over to a replica."""
    with three_nodes(program, "--set", "redis.core_ports=true") as nodes:
        first = next(iter(nodes.values()))[0]
        eventually(lambda: first.run("cluster", "status", "--json").replace(" ", "").count('"voter":true') == 3)
        first.run("kv", "create", "s", "--durability", "synced", "--partitions", "1", "--database", "0")
        plain: Any = redis.Redis(port=first.port)
        eventually(lambda: len(plain.execute_command("cluster", "slots")[0]) == 5)
        client: Any = redis.RedisCluster(host="127.0.0.1", port=first.port)
        eventually(lambda: client.set("key", "value") and client.dbsize(target_nodes=client.PRIMARIES) == 1)
        before = plain.execute_command("cluster", "slots")[0][2]
        keys = {b"key"} | {f"{key}".encode() for key in range(99)}
        assert plain.mset(dict.fromkeys(keys, "value"))
        cursor, scanned = plain.scan(0, count=50)
        first.run("partition", "transfer", "s", "0")
        eventually(lambda: plain.execute_command("cluster", "slots")[0][2] != before)
        client.disconnect_connection_pools()  # The client keeps its outdated slot map.
        assert client.dbsize(target_nodes=client.PRIMARIES) == len(keys)
        while cursor:
            cursor, page = plain.scan(cursor)
            scanned += page
        assert sorted(scanned) == sorted(keys)


def accounts(served: Served) -> None:
    password = json.loads(served.run("user", "add", "ann", "--json"))["password"]
    token, authority = served.run("token", "add", "web").strip(), f"{served.data}/data/tls/ca.pem"
    connected = []
    for user, secret in (("ann", password), (None, token)):
        client = redis.Redis("localhost", served.port, username=user, password=secret, ssl=True, ssl_ca_certs=authority)
        assert client.set("a", user or "token")
        connected.append(client)
    listed: Any = connected[0].client_list()
    assert [it["user"] for it in listed] == ["ann"]
    login = ["--tls", "--cacert", authority, "--user", "ann", "--pass", password, "--no-auth-warning"]
    assert command_line(served, "redis-cli", *login, "get", "a") == "token\n"
    assert "NOAUTH" in command_line(served, "redis-cli", "get", "a")


with pyralog(sys.argv[1], has_tls=True) as one:
    library(one, 2)
    library(one, 3)
    tools(one)
    accounts(one)
with pyralog(sys.argv[1], "--set", "redis.core_ports=true") as one:
    cluster(one)
failover(sys.argv[1])
moved_slots(sys.argv[1])
print("redis-py, redis-cli and redis-benchmark work")
