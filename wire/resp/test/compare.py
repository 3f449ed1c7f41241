"""The same random commands for us and for redis-server, in both versions of the protocol, get the same replies."""

import os
import random
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from served import Connection, process, pyralog, redis_server

COMMANDS = Path(__file__).parents[3] / "shard/kv/tests/commands.txt"
TYPES = [line.split("|") for line in COMMANDS.read_text().splitlines()]
UNORDERED = {"smembers", "sinter", "sdiff"}
if "REDIS_SERVER" in os.environ:
    UNORDERED |= {"hgetall", "hkeys", "hvals"}  # Redis 8 sorts the fields of a hash by their expiry times.
# Redis 7.0 lacks the commands that take FIELDS. `REDIS_SERVER` may name Redis 8, which has them.
OLD_TYPES = [[pattern for pattern in line if " fields " not in pattern] for line in TYPES]


def ask(connection: Connection, words: Sequence[str | bytes]) -> object:
    reply = connection.ask(words)
    if words[0] == "hgetall" and isinstance(reply, list) and len(str(reply)) > 300:
        return sorted(reply, key=str)  # Only a small hash has an order.
    return sorted(reply, key=str) if words[0] in UNORDERED and isinstance(reply, list) else reply


class Pair:
    """Sends each command to both servers."""

    def __init__(self, ours: Connection, theirs: Connection) -> None:
        self.ours, self.theirs = ours, theirs

    def same(self, *parts: object) -> object:
        """Checks that the replies are equal, and returns them. A string may hold several words."""
        words = [word for part in parts for word in ([part] if isinstance(part, bytes) else str(part).split())]
        replies = ask(self.ours, words), ask(self.theirs, words)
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
        pair.same("lcs a b len")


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
        "O": [str(number * 39_989) for number in range(8)],
        "F": [str(number / 2) for number in range(-9, 9)],
        "T": [str(10**9 * (step % 97 + 1) + 10**4 * step)],
        "S": [f"{max(step - back, 0)}-1" for back in range(30)],
    }
    return chance.choice(choices.get(pattern, [pattern]))


def commands(pair: Pair, chance: random.Random, steps: range) -> None:
    types = OLD_TYPES if pair.theirs.line("httl a fields 1 f") == "-ERR" else TYPES
    for step in steps:
        kind = chance.randrange(2) if chance.randrange(8) == 0 else step // 150 % len(types)
        words = [word(pattern, chance, step) for pattern in chance.choice(types[kind]).split()]
        if step % 150 == 0:
            words = ["del", "a", "b", "c"]
        replies = ask(pair.ours, words), ask(pair.theirs, words)
        # Since Redis 7.2 a consumer that has read nothing exists too.
        assert replies[0] == replies[1] or "createconsumer" in words, (step, " ".join(words), str(replies)[:600])


def large_values(pair: Pair, chance: random.Random) -> None:
    """The commands, the transaction and the replies each exceed one request between cores."""
    value = chance.randbytes(17_000_000)
    for command in ("multi", "set page", "lpush queue", "exec"):
        pair.same(command, *[value] * (" " in command))
    pair.same("setbit seen 40000000 1")
    for _ in range(40):
        key, at = chance.choice(["page", "seen"]), chance.randrange(17_000_000)
        pair.same(chance.choice([f"setbit {key} {at} 1", f"setrange {key} {at} text", f"append {key} tail"]))


def invalidations(pairs: tuple[Pair, Pair], chance: random.Random) -> None:
    """A tracking client gets the same invalidations from both servers. A change of the key `end` closes each round."""
    reader, writer = pairs
    reader.same("client tracking off")
    writer.same("flushall")  # Otherwise Redis remembers the keys that the client has tracked earlier.
    options = chance.choice(["", "optin", "optout", "bcast prefix a prefix end"])
    reader.same("client tracking on", options, chance.choice(["", "noloop"]))
    for _ in range(10):
        for _ in range(8):
            key, caching = chance.choice(["a", "ab", "c"]), "yes" if options == "optin" else "no"
            if chance.randrange(2):
                reader.same("client caching", caching)
            reader.same(chance.choice([f"get {key}", "mget a c", f"strlen {key}"]))
            chance.choice(pairs).same(chance.choice([f"incr {key}", f"del {key}", "mset a 1 c 2", f"setbit {key} 2 1"]))
        reader.same("client caching yes")
        reader.same("exists end")
        writer.same("incr end")
        keys = []
        for connection in (reader.ours, reader.theirs):
            while b"end" not in (found := [key for push in connection.pushes for key in flatten(push)]):
                connection.line("ping")
            keys.append(set(found))
            connection.pushes.clear()
        assert keys[0] == keys[1], (options, keys)


def flatten(reply: object) -> list[object]:
    return [leaf for part in reply for leaf in flatten(part)] if isinstance(reply, list) else [reply]


def restarts(program: str, theirs: Connection) -> None:
    """Our server is killed between the steps, and Redis is not."""
    chance = random.Random(0)
    theirs.line("hello 2")
    theirs.line("flushall")
    with tempfile.TemporaryDirectory() as home:
        for start in range(0, 1400, 225):
            with process(program, home, "--data-dir", f"{home}/data") as (served, _):
                pair = Pair(Connection(served.port), theirs)
                for key in "abcd":
                    for query in ("get K", "hgetall K", "smembers K", "lrange K 0 -1", "zrange K 0 -1", "xrange K - +"):
                        pair.same(query.replace("K", key))
                commands(pair, chance, range(start, start + 225))
                if start == 900:
                    large_values(pair, chance)
                if start == 1125:
                    pair.same("mget page seen")
                    pair.same("brpop queue 0")
                    pair.same("del page seen")


def main(program: str) -> None:
    with pyralog(program) as served, redis_server() as path:
        served.run("kv", "create", "memory", "-d", "memory", "--partitions", "1", "--database", "0")
        pair, reader = (Pair(Connection(served.port), Connection(path)) for _ in range(2))
        pair.theirs.line("config set sanitize-dump-payload yes")
        for seed in range(int(os.environ.get("PYRALOG_SEEDS", "4"))):
            chance = random.Random(seed)
            for connection in (pair.ours, pair.theirs):
                connection.line(f"hello {2 + seed % 2}")
                connection.line("flushall")
            commands(pair, chance, range(2100))
            for scenario in (bitmaps, sketches, places, sorting, packing, payloads):
                pair.same("flushall")
                scenario(pair, chance)
            pair.same("flushall")
            for connection in (reader.ours, reader.theirs):
                connection.line("hello 3")
            for _ in range(4):
                invalidations((reader, pair), chance)
            reader.same("client tracking off")
        restarts(program, pair.theirs)
    print("redis-server replies the same")


main(sys.argv[1])
