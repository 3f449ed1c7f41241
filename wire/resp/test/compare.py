"""The same random commands for us and for redis-server, in both versions of the protocol, get the same replies."""

import os
import random
import socket
import sys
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

    def ask(self, words: list[str]) -> object:
        self.stream.sendall(
            "".join([f"*{len(words)}\r\n", *(f"${len(word)}\r\n{word}\r\n" for word in words)]).encode()
        )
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
    print("redis-server replies the same")


main(sys.argv[1])
