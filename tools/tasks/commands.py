"""Runs commands, and builds and finds our own programs."""

import os
import shlex
import shutil
import subprocess
from collections.abc import Mapping
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
USER_CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
CACHE = Path(os.environ.get("PYRALOG_CACHE") or USER_CACHE / "pyralog").resolve()

# Cargo enables the features that the selected packages need. With these two, all builds share one set of dependencies.
PROGRAMS = "-p", "pyralog", "-p", "pyralog-query"

Word = str | Path


class TaskError(Exception):
    """A failure whose message is all that the user needs."""


def run(*command: Word, cwd: Word | None = None, env: Mapping[str, Word] | None = None) -> None:
    """Runs a command with additional environment variables, and raises an error if it fails."""
    subprocess.run(checked(command), cwd=cwd, env={**os.environ, **(env or {})}, check=True)


def output(*command: Word, cwd: Word | None = None, env: Mapping[str, Word] | None = None) -> str:
    """Runs a command like `run`, and returns its standard output."""
    return subprocess.check_output(checked(command), cwd=cwd, env={**os.environ, **(env or {})}, text=True)


def checked(command: tuple[Word, ...]) -> list[str]:
    if not shutil.which(command[0]):
        raise TaskError(f"this task needs {command[0]}, which is not installed")
    return [str(word) for word in command]


def quoted(*command: Word) -> str:
    """Returns a command as one line for a shell."""
    return shlex.join(map(str, command))


def limit(minutes: int) -> tuple[str, ...]:
    """Returns the prefix that ends a command after this time."""
    return "timeout", "--verbose", "--foreground", f"{minutes}m"


def files(*patterns: str) -> list[Path]:
    """Returns the repository's files that match Git's patterns, including those that are not committed yet."""
    listed = output("git", "ls-files", "--cached", "--others", "--exclude-standard", "--", *patterns)
    return [Path(name) for name in listed.splitlines() if Path(name).exists()]


@cache
def cargo(workspace: str = ".") -> dict[str, Word]:
    """Returns the environment for Cargo in one of our workspaces, whose build directory is in the cache."""
    directory = CACHE / ("build" if workspace == "." else f"build-{Path(workspace).name}")
    env: dict[str, Word] = {"CARGO_BUILD_BUILD_DIR": directory}
    env |= {name: os.environ.get(name, "0") for name in ("CARGO_PROFILE_DEV_DEBUG", "CARGO_PROFILE_TEST_DEBUG")}
    # Cargo compares modification times, so it would take the packages that another checkout has built for fresh.
    owner = directory / "checkout"
    if not owner.exists() or owner.read_text() != str(ROOT):
        for profile in ("dev", "release"):
            run("cargo", "clean", "--quiet", "--workspace", "--profile", profile, cwd=workspace, env=env)
        directory.mkdir(parents=True, exist_ok=True)
        owner.write_text(str(ROOT))
    return env


@cache
def build(*selection: str) -> str:
    """Builds the selected tests, or all programs, examples and tests, and returns Cargo's JSON messages."""
    options = "--locked", "--no-run", "--message-format=json-render-diagnostics"
    return output("cargo", "test", *options, *(selection or ["--workspace"]), env=cargo())


def build_incrementally(*selection: str) -> Path:
    """Builds optimized programs on the release build's dependencies, and returns their directory."""
    target = ROOT / "target/optimized"
    # These settings reach only our own packages, because the release profile fixes the units of all others.
    settings = {"CARGO_INCREMENTAL": "1", "CARGO_PROFILE_RELEASE_CODEGEN_UNITS": "256", "CARGO_TARGET_DIR": str(target)}
    run("cargo", "build", "--locked", "--release", *PROGRAMS, *selection, env=cargo() | settings)
    return target / "release"


def debug_program() -> Path:
    """Returns the server that suites test. `pyralog-query` and the directory `examples` are beside it."""
    if "PYRALOG" not in os.environ:
        build()
    return program("debug")


def release_program() -> Path:
    """Returns the server that benchmarks measure. A release build takes too long to be started implicitly."""
    return program("release")


def program(profile: str) -> Path:
    path = Path(os.environ.get("PYRALOG") or ROOT / "target" / profile / "pyralog")
    if not path.is_file():
        raise TaskError(f"there is no {path}: run `tools/task release`, or set PYRALOG")
    return path
