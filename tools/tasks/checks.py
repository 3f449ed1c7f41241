"""The gate, and the checks of our own code: formatting, lints, tests, documentation and the simulator."""

import json
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from .commands import ROOT, TaskError, build, cargo, files, output, run
from .installs import linters, public_suites, require
from .registry import TASKS, task

WORKSPACES = [".", "replication/network", "wire/python"]
FORMATTED_PYTHON = ["tools/tasks", "tools/kubernetes", "wire/kafka/pulsar", "wire/python", "wire/sdk", "perf/python"]


@task("gate")
def gate() -> None:
    """Runs format, lint, test, and a short slice of each outside suite."""
    require("curl", "ip", "mkfs.ext4")
    TASKS["format"].run([])
    build()
    # The suites often wait for their clients, so the lints get the idle CPU time.
    command = ["chrt", "--idle", "0", sys.executable, "tools/task", "lint"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, process_group=0) as linting:
        try:
            for suite in TASKS.values():
                if suite.gate is not None:
                    suite.run(suite.gate)
            if linting.wait() != 0:
                raise TaskError("the lints failed")
        finally:
            if linting.poll() is None:
                os.killpg(linting.pid, signal.SIGTERM)
    TASKS["test"].run([])


@task("format")
def check_format() -> None:
    """Checks the formatting of Rust, Python and Go."""
    for workspace in WORKSPACES:
        run("cargo", "fmt", "--all", "--check", cwd=workspace)
    run(linters().home / "bin/ruff", "format", "--quiet", "--no-cache", "--check", *FORMATTED_PYTHON)
    if unformatted := output("gofmt", "-l", *files("*.go")):
        raise TaskError(f"gofmt would change:\n{unformatted}")


@task("lint")
def lint() -> None:
    """Runs Clippy and Ruff, and mypy on the task runner. Each suite lints the rest of its own code."""
    run(linters().home / "bin/ruff", "check", "--quiet", "--no-cache", ".", "tools/task")
    # Scripts in different directories have equal names, so each directory is checked alone.
    for directory in ("tools/tasks", "perf/batuta", "perf/ceilings", "perf/replicas", "perf/network", "perf/tls"):
        linters().check_types(directory)
    run("cargo", "clippy", "--locked", "--workspace", "--all-targets", "--", "-D", "warnings", env=cargo())


@dataclass(frozen=True)
class TestBinary:
    name: str
    """The package's directory and the target, such as `shard/server:crash`."""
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


@task("test")
def test(prefix: str = "", *options: str) -> None:
    """[PREFIX [OPTION...]] Runs the Rust tests, several binaries at a time: `test shard/server:server kafka`."""
    binaries = []
    for message in map(json.loads, build().splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            directory = Path(message["manifest_path"]).parent
            name = f"{directory.relative_to(ROOT)}:{message['target']['name']}"
            binaries.append(TestBinary(name, directory, [f"{ROOT}/.cargo/deadline", message["executable"], *options]))
    # The largest binaries run longest, so they start first.
    binaries.sort(key=lambda it: (-Path(it.command[1]).stat().st_size, it.name))
    binaries.append(TestBinary("doctests", ROOT, ["cargo", "test", "--workspace", "--doc", "--", *options]))
    selected = [it for it in binaries if it.name.startswith(prefix)]
    if not selected:
        raise TaskError(f"no name starts with {prefix}: {' '.join(sorted(it.name for it in binaries))}")

    env = {name: str(value) for name, value in {**os.environ, **cargo(), **public_suites()}.items()}
    # Each binary has a thread per core, but its tests mostly wait for servers and disks.
    pool = ThreadPoolExecutor(max_workers=2)
    try:
        results = list(pool.map(lambda it: it.passes(env), selected))
    finally:
        pool.shutdown(cancel_futures=True)
    if failed := [it.name for it, passed in zip(selected, results, strict=True) if not passed]:
        raise TaskError(f"tests failed in {', '.join(failed)}")


@task("doc")
def doc() -> None:
    """Builds the Rust documentation, and fails on a warning."""
    # An example enables the features of the development dependencies, so the crates that Clippy checked are reused.
    targets = "--lib", "--bin", "pyralog", "--example", "pauses"
    options = "--locked", "--workspace", "--no-deps", "--document-private-items"
    run("cargo", "doc", *options, *targets, env=cargo() | {"RUSTDOCFLAGS": "-D warnings"})


@task("sim")
def sim(*arguments: str) -> None:
    """[OPTION...] Builds the simulator with optimizations, and runs it: `sim --cluster --seeds 1000`."""
    run("cargo", "run", "--locked", "--release", "-p", "pyralog-sim", "--", *arguments, env=cargo())


@task("mutants")
def mutants(*arguments: str) -> None:
    """[PATCH...] Checks that the simulator detects deliberately introduced bugs; see `mutants --help`."""
    run("tools/sim/mutants/apply.sh", *arguments)
