"""The gate, and the checks of our own code: formatting, lints, documentation and the simulator."""

import os
import signal
import subprocess
import sys

from .commands import TaskError, build, build_incrementally, cargo, files, output, run
from .installs import linters, require
from .registry import TASKS, task

WORKSPACES = [".", "replication/network", "wire/python"]
FORMATTED_PYTHON = ["tools/tasks", "tools/kubernetes", "wire/kafka/pulsar", "wire/python", "wire/sdk", "perf/table"]


@task("gate")
def gate() -> None:
    """Runs format, lint, test, and a short slice of each outside suite."""
    require("curl", "ip", "mkfs.ext4")
    TASKS["format"].run([])
    build()
    # The suites and the tests often wait for their clients, so the lints get the idle CPU time.
    command = ["chrt", "--idle", "0", sys.executable, "tools/task", "lint"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, process_group=0) as linting:
        try:
            for suite in TASKS.values():
                if suite.gate is not None:
                    suite.run(suite.gate)
            if not linting.poll():
                TASKS["test"].run([])
            if linting.wait() != 0:
                raise TaskError("the lints failed")
        finally:
            if linting.poll() is None:
                os.killpg(linting.pid, signal.SIGTERM)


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
    scripts = "batuta", "disk", "encryption", "memory", "network", "replicas"
    for directory in ("tools/tasks", *(f"perf/{name}" for name in scripts)):
        linters().check_types(directory)
    run("cargo", "clippy", "--locked", "--workspace", "--all-targets", "--", "-D", "warnings", env=cargo())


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
    run(build_incrementally("-p", "pyralog-sim", "--bin", "pyralog-sim") / "pyralog-sim", *arguments)


@task("mutants")
def mutants(*arguments: str) -> None:
    """[PATCH...] Checks that the simulator detects deliberately introduced bugs; see `mutants --help`."""
    run("tools/sim/mutants/apply.sh", *arguments)
