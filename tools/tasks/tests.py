"""Builds and runs the Rust tests."""

import json
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from .commands import PROGRAMS, ROOT, TaskError, build, cargo, output
from .installs import public_suites
from .registry import task

DOCTESTS = "doctests"


@dataclass(frozen=True)
class TestTarget:
    name: str
    """The package's directory and the target, such as `shard/server:cluster`."""
    source: Path
    selection: tuple[str, ...]
    """The options with which Cargo builds only this target."""


@cache
def targets() -> list[TestTarget]:
    """Returns the targets of the workspace that have tests."""
    found = []
    for package in json.loads(output("cargo", "metadata", "--no-deps", "--format-version=1"))["packages"]:
        directory = Path(package["manifest_path"]).parent.relative_to(ROOT)
        for target in package["targets"]:
            kind, name = target["kind"][0], target["name"]
            if target["test"]:
                option = "--lib" if kind == "lib" else f"--{kind}={name}"
                found.append(
                    TestTarget(f"{directory}:{name}", Path(target["src_path"]), ("-p", package["name"], option))
                )
    return found


@dataclass(frozen=True)
class TestBinary:
    name: str
    directory: Path
    command: list[str]

    def passes(self, env: dict[str, str]) -> bool:
        """Runs the tests as Cargo would. Prints one line, and all output after a failure."""
        began = time.monotonic()
        # Cargo itself must not get the variable: ring's build script watches it, so most crates would be built again.
        if self.command[0] != "cargo":
            env = env | {"CARGO_MANIFEST_DIR": str(self.directory)}
        result = subprocess.run(
            self.command, cwd=self.directory, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False
        )
        lines = result.stdout.decode(errors="replace").splitlines()
        shown = lines if result.returncode else [line for line in lines if "SKIPPED" in line]
        verdict = f"{'FAILED' if result.returncode else 'ok':<6} {self.name} {time.monotonic() - began:.0f} s"
        print("\n".join([*shown, verdict]), flush=True)
        return result.returncode == 0


def build_tests(prefix: str, *options: str) -> list[TestBinary]:
    """Builds the test binaries whose names start with `prefix`, and none of the packages that depend on them."""
    selection = [word for it in targets() if it.name.startswith(prefix) for word in it.selection]
    # A test of the query program runs `pyralog`, which Cargo builds along with any integration test of its package.
    if "pyralog-query" in selection:
        selection.append("--test=help")
    binaries = []
    if selection:
        messages = build(*PROGRAMS, *selection) if prefix else build()
        for message in map(json.loads, messages.splitlines()):
            if message.get("executable") and message["profile"]["test"]:
                directory = Path(message["manifest_path"]).parent
                name = f"{directory.relative_to(ROOT)}:{message['target']['name']}"
                binaries.append(
                    TestBinary(name, directory, [f"{ROOT}/.cargo/deadline", message["executable"], *options])
                )
    # The largest binaries run longest, so they start first.
    binaries.sort(key=lambda it: (-Path(it.command[1]).stat().st_size, it.name))
    binaries.append(TestBinary(DOCTESTS, ROOT, ["cargo", "test", "--workspace", "--doc", "--", *options]))
    return [it for it in binaries if it.name.startswith(prefix)]


@task("test")
def test(prefix: str = "", *options: str) -> None:
    """[PREFIX [OPTION...]] Runs the Rust tests, several binaries at a time: `test shard/server:server kafka`."""
    selected = build_tests(prefix, *options)
    if not selected:
        names = sorted([DOCTESTS, *(it.name for it in targets())])
        raise TaskError(f"no name starts with {prefix}: {' '.join(names)}")

    env = {name: str(value) for name, value in {**os.environ, **cargo(), **public_suites()}.items()}
    # Queries lower their own priority, so other tests would starve them, unless all have a low one.
    os.nice(18)
    # Each binary has a thread per core, but its tests mostly wait for servers and disks.
    pool = ThreadPoolExecutor(max_workers=2)
    try:
        results = list(pool.map(lambda it: it.passes(env), selected))
    finally:
        pool.shutdown(cancel_futures=True)
    if failed := [it.name for it, passed in zip(selected, results, strict=True) if not passed]:
        raise TaskError(f"tests failed in {', '.join(failed)}")
