"""redis-py, redis-cli and redis-benchmark, as their users use them."""

import json
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import redis
from served import Connection, Served, pyralog, three_nodes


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


def tracking_failover(program: str) -> None:
    """A leader that hangs sends no invalidations, so the cache of a client on another node must be flushed."""
    with three_nodes(program) as nodes:
        first = next(iter(nodes.values()))[0]
        eventually(lambda: first.run("cluster", "status", "--json").replace(" ", "").count('"voter":true') == 3)
        first.run("kv", "create", "s", "--durability", "synced", "--partitions", "1", "--database", "0")
        plain: Any = redis.Redis(port=first.port)
        eventually(lambda: len(plain.execute_command("cluster", "slots")[0]) == 5 and plain.wait(1, 1000) == 1)
        leader, follower, _ = (node[1] for node in plain.execute_command("cluster", "slots")[0][2:])
        large = bytes(range(256)) * 70_000
        remote: Any = redis.Redis(port=follower)
        eventually(lambda: remote.set("large", large) and remote.get("large") == large)
        reader = Connection(follower)
        reader.line("hello 3")
        assert [reader.line("client tracking on"), reader.line("mget a b")] == ["+OK", ["*", "_", "_"]]
        assert plain.set("a", 1) and reader.read() == [">", b"invalidate", ["*", b"a"]]
        nodes[leader][1].send_signal(signal.SIGSTOP)
        assert [reader.read(), reader.read()] == [[">", b"invalidate", "_"], None]
        eventually(lambda: remote.get("large") == large)


def control(served: Served) -> None:
    """The commands with which operators and monitoring tools inspect and control other clients."""
    admin, other = Connection(served.port), Connection(served.port)
    client: Any = redis.Redis(port=served.port)
    number = str(other.line("client id"))[1:]
    assert admin.line("client pause 3600000 write") == "+OK" and other.line("get paused") == "$-1"
    other.send(["set", "paused", "1"])
    assert [admin.line("get paused"), admin.line("client unpause"), other.read()] == ["$-1", "+OK", "+OK"]
    other.send(["blpop", "nothing", "0"])
    assert [admin.line(f"client kill id {number}"), other.read()] == [":1", None]
    assert client.config_set("slowlog-log-slower-than", 0) and client.incr("slow")
    assert client.slowlog_get(1)[0]["command"] == b"INCRBY slow 1" and client.slowlog_reset()
    assert client.info("commandstats")["cmdstat_incrby"]["calls"] == 1
    assert admin.line("cluster slots") == "-ERR" and client.info()["cluster_enabled"] == 0
    with client.pipeline(transaction=False) as many:
        for _ in range(45):
            many.set("large", b"x" * 10**6).get("large")
        assert len(many.execute()) == 90
    assert Connection(served.port).ask(["set", "large", bytes(129 << 20)]) == "-ERR"


def databases(served: Served, is_wide: bool) -> None:
    """Channels and keyspace events cross databases, also into one that does not exist yet."""
    listener, client = Connection(served.port), Connection(served.port)
    assert [listener.line("set kept 1"), listener.line("config set notify-keyspace-events E$")] == ["+OK"] * 2
    listener.line("psubscribe *")
    assert [client.line("select 9"), client.line("publish news x"), client.line("set k v")] == ["+OK", ":1", "+OK"]
    assert listener.read() == ["*", b"pmessage", b"*", b"news", b"x"]
    assert listener.read() == ["*", b"pmessage", b"*", b"__keyevent@9__:set", b"k"]
    assert [client.line("flushall"), client.line("select 0")] == ["+OK"] * 2
    assert client.line("exists kept") == (":0" if is_wide else ":1")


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
    # This account may read databases 0 and 2, but not database 9.
    granted = json.loads(served.run("user", "add", "bob", "read:log:default", "read:log:default-2", "--json"))
    tls: dict[str, Any] = {"ssl": True, "ssl_ca_certs": authority, "socket_timeout": 120}
    bob: Any = redis.Redis("localhost", served.port, username="bob", password=granted["password"], **tls)
    assert bob.client_kill_filter(user="ann") == 0
    with bob.pubsub() as listener:
        listener.subscribe("news")
        messages = listener.listen()
        next(messages)
        for database in (9, 2):
            ann = redis.Redis("localhost", served.port, database, username="ann", password=password, **tls)
            ann.publish("news", database)
        assert next(messages)["data"] == b"2"


with pyralog(sys.argv[1], has_tls=True) as one:
    library(one, 2)
    library(one, 3)
    tools(one)
    control(one)
    databases(one, is_wide=True)
    accounts(one)
with pyralog(sys.argv[1], "--set", "redis.core_ports=true") as one:
    cluster(one)
with pyralog(sys.argv[1], "--set", "redis.cluster_enabled=true", "--set", "redis.flush_all_databases=false") as one:
    assert redis.RedisCluster(host="127.0.0.1", port=one.port).set("key", "value")
    databases(one, is_wide=False)
tracking_failover(sys.argv[1])
failover(sys.argv[1])
moved_slots(sys.argv[1])
print("redis-py, redis-cli and redis-benchmark work")
