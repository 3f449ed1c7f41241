"""Runs units of Valkey's test suite against a server of ours, and names the tests that fail."""

import re
import subprocess
import sys

from served import pyralog

UNITS = [f"type/{name}" for name in ("string", "incr", "hash", "list", "zset", "stream", "stream-cgroups")]
UNITS += ["expire", "keyspace", "scan", "multi", "pubsub", "protocol", "quit"]
UNITS += ["bitops", "bitfield", "hyperloglog", "geo", "sort", "dump"]
FLAGS = ["--durable", "--singledb", "--ignore-encoding", "--ignore-digest"]
FLAGS += ["--tags", "-needs:repl -needs:debug -needs:pfdebug"]

program, suite, *more = sys.argv[1:]
passed = 0
with pyralog(program) as served:
    for unit in UNITS:
        command = [
            "./runtest",
            "--host",
            "127.0.0.1",
            "--port",
            str(served.port),
            "--single",
            f"unit/{unit}",
            *FLAGS,
            *more,
        ]
        told = subprocess.run(
            command, cwd=suite, env={"PATH": "/usr/bin:/bin"}, capture_output=True, check=False
        ).stdout
        count = len(re.findall(rb"^\[ok\]", told, re.MULTILINE))
        passed += count
        print(f"{unit}: {count} pass", flush=True)
        for name in re.findall(rb"^\[(?:err|exception)\]: (.*)", told, re.MULTILINE):
            print(f"    fails: {name.decode(errors='replace')}")
print(f"{passed} pass")
sys.exit(passed < 1200)
