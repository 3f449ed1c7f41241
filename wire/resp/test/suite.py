"""Runs units of Redis's or Valkey's test suite against our server, and names the tests that fail.

usage: suite.py PROGRAM DIRECTORY [UNIT...]
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from served import pyralog

# The number of tests that must pass in the suite of Redis 7.0.15, and in the suite of Valkey 8.0.1.
# The time limit of scripts can fail two tests on a busy machine, so the minimum for scripting leaves room for them.
MINIMUM = {
    "dump": (11, 11),
    "scripting": (86, 97),
    "tracking": (47, 52),
    "type/set": (95, 109),
    "bitops": (44, 48),
    "bitfield": (16, 18),
    "hyperloglog": (13, 16),
    "geo": (57, 60),
    "sort": (52, 53),
}
FLAGS = ["--durable", "--singledb", "--ignore-encoding", "--ignore-digest", "--timeout", "600"]
FLAGS += ["--tags", "-needs:repl -needs:debug -needs:pfdebug"]
# This test expects a write to exceed the memory limit. Its failure leaves a reply unread, so all later tests fail.
FLAGS += ["--skiptest", "Tracking invalidation message of eviction keys should be before response"]

# These fuzz tests take minutes with a debug build. They run only if their unit is named.
SLOW = ["Fuzzing dense/sparse encoding: Redis should always detect errors"]
SLOW += ["Fuzzing dense/sparse encoding: Server should always detect errors"]
SLOW += [f"PFCOUNT multiple-keys merge returns cardinality of union #{number}" for number in (1, 2)]
SLOW += [f"GEOSEARCH fuzzy test - {shape}" for shape in ("byradius", "bybox")] + ["GEOADD + GEORANGE randomized test"]

program, source, *wanted = sys.argv[1:]
is_valkey = (Path(source) / "tests/support/valkey.tcl").exists()
if not is_valkey:
    # Redis 7.0 tracks the keys that a script declares. We track the keys that it reads, as later versions do.
    FLAGS += ["--skiptest", "Tracking only occurs for scripts when a command calls a read-only command"]


def run(suite: Path, number: int, unit: str) -> bool:
    """Each unit gets its own server, because tests change settings. Returns whether enough tests pass."""
    with pyralog(program) as served:
        if unit != "tracking":  # Its order of replies depends on durability. The other units are much faster without.
            served.run("kv", "create", "memory", "-d", "memory", "--partitions", "1", "--database", "0")
        # The suite takes a free port below the base port for its own coordination.
        base = 12_000 + os.getpid() % 20 * 1000 + 40 * number
        ports = ["--host", "127.0.0.1", "--port", str(served.port), "--baseport", str(base)]
        command = ["./runtest", *ports, "--single", f"unit/{unit}", *FLAGS]
        command += [word for name in SLOW if not wanted for word in ("--skiptest", name)]
        output = subprocess.run(command, cwd=suite, env={"PATH": "/usr/bin:/bin"}, capture_output=True, check=False)
    text = output.stdout.decode(errors="replace")
    count, least = len(re.findall(r"^\[ok\]", text, re.MULTILINE)), MINIMUM.get(unit, (1, 1))[is_valkey]
    failures = re.findall(r"^\[(?:err|exception)\]: (.*)\n(.*)", text, re.MULTILINE)
    lines = [f"    fails: {name}: {reason[:160]}" for name, reason in failures]
    print("\n".join([f"{unit}: {count} pass, at least {least} must", *lines]), flush=True)
    return count >= least


def copy_suite(target: Path) -> Path:
    """Copies the suite without the repetition of the scripting tests for functions, which we do not support."""
    shutil.copytree(Path(source) / "tests", target / "tests")
    shutil.copy(Path(source) / "runtest", target)
    scripting = target / "tests/unit/scripting.tcl"
    text = scripting.read_bytes().replace(b"foreach is_eval {0 1}", b"foreach is_eval {1}")
    scripting.write_bytes(text.replace(b"{server redis}", b"{redis}"))
    return target


with tempfile.TemporaryDirectory() as home, ThreadPoolExecutor(2) as pool:
    units = wanted or list(MINIMUM)
    suites = [copy_suite(Path(home) / str(number)) for number in range(len(units))]
    results = list(pool.map(run, suites, range(len(units)), units))
sys.exit(not all(results))
