"""The same random commands for us and for redis-server, in both versions of the protocol, get the same replies."""

import os
import random
import socket
import sys
from collections.abc import Sequence
from io import BufferedReader
from pathlib import Path

from served import pyralog, redis_server

COMMANDS = Path(__file__).parents[3] / "shard/kv/tests/commands.txt"
TYPES = [line.split("|") for line in COMMANDS.read_text().splitlines()]
UNORDERED = {"hgetall", "hkeys", "hvals", "smembers", "sinter", "sdiff"}


class Connection:
    def __init__(self, stream: socket.socket) -> None:
        self.stream = stream
        self.replies: BufferedReader = stream.makefile("rb")

    def ask(self, words: Sequence[str | bytes]) -> object:
        parts = [word.encode() if isinstance(word, str) else word for word in words]
        self.stream.sendall(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in parts))
        reply = self.read()
        return sorted(reply, key=str) if words[0] in UNORDERED and isinstance(reply, list) else reply

    def read(self) -> object:
        """Of an error, only its code."""
        line = self.replies.readline().decode().strip()
        kind, rest = line[0], line[1:]
        if kind == "$" and rest != "-1":
            return self.replies.read(int(rest) + 2)[:-2]
        if kind in "*~%" and rest != "-1":
            return [kind, *(self.read() for _ in range(int(rest) * (2 if kind == "%" else 1)))]
        return line.split()[0] if kind == "-" else line


class Pair:
    """Sends each command to both servers."""

    def __init__(self, ours: Connection, theirs: Connection) -> None:
        self.ours, self.theirs = ours, theirs

    def same(self, *parts: object) -> object:
        """Checks that the replies are equal, and returns them. A string may hold several words."""
        words = [word for part in parts for word in ([part] if isinstance(part, bytes) else str(part).split())]
        replies = self.ours.ask(words), self.theirs.ask(words)
        assert replies[0] == replies[1], (str(words)[:300], str(replies[0])[:600], str(replies[1])[:600])
        return replies[0]


def bitmaps(pair: Pair, chance: random.Random) -> None:
    for _ in range(150):
        pair.same("set a", bytes(chance.choice([0, 255, chance.randrange(256)]) for _ in range(chance.randrange(6))))
        bounds = [chance.randrange(-50, 50) >> chance.randrange(4) for _ in range(2)] + [chance.choice(["bit", "byte"])]
        pair.same("bitpos a", chance.randrange(2), *bounds[: chance.randrange(4)])
        pair.same("bitcount a", *bounds)
        field = f"{chance.choice('iu')}{chance.randrange(1, 65)} {chance.choice(['', '#'])}{chance.randrange(20)}"
        number = chance.randrange(-(2**62), 2**62) >> chance.randrange(63)
        overflow, action = chance.choice(["wrap", "sat", "fail"]), chance.choice(["set", "incrby"])
        pair.same("bitfield a overflow", overflow, action, field, number, "get", field)
        pair.same("bitop", chance.choice(["and", "or", "xor"]), "b b a")
        pair.same("mget a b")


def sketches(pair: Pair, chance: random.Random) -> None:
    """Equal strings show that a sketch can be copied in both directions."""
    for step in range(60):
        key = chance.choice("abc")
        pair.same("pfadd", key, *(chance.randbytes(chance.randrange(20)) for _ in range(chance.randrange(step**2 + 1))))
        pair.same(chance.choice(["pfcount a", "pfcount b", "pfcount a b c", "pfmerge d a b", "pfmerge c a", "del c d"]))
        pair.same("mget a b c d")


def places(pair: Pair, chance: random.Random) -> None:
    def position() -> str:
        return f"{chance.uniform(-180, 180)} {chance.uniform(-60, 60)}"

    pair.same("geoadd a", *(f"{position()} {member}" for member in range(1000)))
    for member in range(40):
        pair.same("geopos a missing", member)
        pair.same("geohash a missing", member)
        pair.same("geodist a", member, member + 1, chance.choice(["", "km", "ft", "mi"]))
        centre = chance.choice([f"frommember {member}", f"fromlonlat {position()}"])
        area = chance.choice([f"byradius {30 * member} mi", f"bybox {50 * member} {chance.randrange(2000)} km"])
        pair.same("geosearch a", centre, area, chance.choice(["asc", "desc", "count 3"]), "withcoord withdist withhash")
        pair.same("geosearchstore b a", centre, area)
        pair.same("georadius a", position(), "900 km count 5 store c")
        pair.same("zunion 2 b c withscores")


def sorting(pair: Pair, chance: random.Random) -> None:
    for element in chance.sample(range(30), 30):
        for command in (f"rpush list {element}", f"zadd zset {element % 7} {element}", f"hset h{element} f {-element}"):
            pair.same(command)
        pair.same("set", f"w{chance.randrange(30)}", chance.randrange(9))
    for _ in range(80):
        order = chance.choice(["", "alpha", "by w*", "by h*->f", "by h*->f alpha", "by nosort", "by h*"])
        gets = chance.sample(["get #", "get w*", "get h*->f", "get h*->", "get w1", "desc"], chance.randrange(4))
        limit = chance.choice(["", f"limit {chance.randrange(-2, 33)} {chance.randrange(-2, 9)}"])
        pair.same("sort", chance.choice(["list", "zset"]), order, limit, *gets, chance.choice(["", "store out"]))
        pair.same("lrange out 0 -1")


def packing(pair: Pair, chance: random.Random) -> None:
    script = b"""local data = struct.pack(ARGV[1], unpack(ARGV, 2))
        local values = {struct.unpack(ARGV[1], data)}
        for at, value in ipairs(values) do values[at] = tostring(value) end
        return {data, values}"""
    items = ["<", ">", "!", "!2", "b", "B", "h", "H", "l", "L", "i", "I", "i3", "I7", "f", "d", "x", "s", "c2", "q"]
    for _ in range(100):
        numbers = [chance.randrange(-(2**40), 2**40) >> chance.randrange(40) for _ in range(5)]
        pair.same("eval", script, 0, "".join(chance.choices(items, k=5)), *numbers)


def payloads(pair: Pair, chance: random.Random) -> None:
    """Each server restores the payload of the other. The sizes select all encodings that Redis has."""

    def value(longest: int) -> object:
        number = chance.randrange(-(2**63), 2**63) >> chance.randrange(64)
        return chance.choice([number, chance.randbytes(9), b"ab" * chance.randrange(longest)])

    for count, longest in ((3, 20), (250, 20), (600, 100), (20, 12_000)):
        pair.same("flushall")
        pair.same("set text", value(longest))
        pair.same("rpush list", *(value(longest) for _ in range(count)))
        pair.same("sadd set", *(value(longest) for _ in range(count)))
        pair.same("sadd numbers", *(chance.randrange(-count, count**5) for _ in range(count)))
        pair.same("hset hash", *(value(longest) for _ in range(2 * count)))
        scored = [(chance.randrange(-99, 99) / 4, value(longest)) for _ in range(count)]
        pair.same("zadd zset", *(part for member in scored for part in member))
        for number in range(min(count, 120)):
            pair.same("xadd stream", f"{number + 1}-{chance.randrange(2**64)}", chance.choice("fg"), value(longest))
        pair.same("xtrim stream minid 2")
        pair.same("xgroup create stream g 0")
        pair.same("xreadgroup group g c count 9 streams stream >")
        queries = ["get text", "lrange list 0 -1", "smembers set", "smembers numbers", "hgetall hash"]
        for query in [*queries, "zrange zset 0 -1 withscores", "xrange stream - +"]:
            key, before = query.split()[1], pair.same(query)
            dumps = pair.theirs.ask(["dump", key]), pair.ours.ask(["dump", key])
            for target, payload in zip((pair.ours, pair.theirs), dumps, strict=True):
                assert isinstance(payload, bytes) and target.ask(["restore", key, "0", payload, "replace"]) == "+OK"
            assert pair.same(query) == before
        pair.same("xpending stream g")
        pair.same("xinfo groups stream")
        pair.same("xadd stream 999-1 f v")
        pair.same("xrevrange stream + - count 3")


def word(pattern: str, chance: random.Random, step: int) -> str:
    """As in tests/owner/recovery.rs, with times that do not run out."""
    choices = {
        "K": list("abcd"),
        "V": list("012345678"),
        "G": list("gh"),
        "I": [str(number) for number in range(-4, 5)],
        "N": list("01234"),
        "F": [str(number / 2) for number in range(-9, 9)],
        "T": [str(10**9 * (step % 97 + 1) + 10**4 * step)],
        "S": [f"{max(step - back, 0)}-1" for back in range(30)],
    }
    return chance.choice(choices.get(pattern, [pattern]))


def main(program: str) -> None:
    with pyralog(program) as served, redis_server() as path, socket.socket(socket.AF_UNIX) as stream:
        served.run("kv", "create", "memory", "--partitions", "1", "--database", "0")
        stream.connect(path)
        ours, theirs = Connection(socket.create_connection(("127.0.0.1", served.port))), Connection(stream)
        theirs.ask(["config", "set", "sanitize-dump-payload", "yes"])
        for seed in range(int(os.environ.get("PYRALOG_SEEDS", "4"))):
            chance = random.Random(seed)
            for connection in (ours, theirs):
                connection.ask(["hello", str(2 + seed % 2)])
                connection.ask(["flushall"])
            for step in range(2100):
                kind = chance.randrange(2) if chance.randrange(8) == 0 else step // 150 % len(TYPES)
                words = [word(pattern, chance, step) for pattern in chance.choice(TYPES[kind]).split()]
                if step % 150 == 0:
                    words = ["del", "a", "b", "c"]
                replies = ours.ask(words), theirs.ask(words)
                # Since Redis 7.2 a consumer that has read nothing exists too.
                assert replies[0] == replies[1] or "createconsumer" in words, (seed, step, " ".join(words), replies)
            pair = Pair(ours, theirs)
            for scenario in (bitmaps, sketches, places, sorting, packing, payloads):
                pair.same("flushall")
                scenario(pair, chance)
    print("redis-server replies the same")


main(sys.argv[1])
