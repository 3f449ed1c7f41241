"""Suites for the network program, which has a workspace of its own and is too slow without optimizations."""

from functools import cache
from pathlib import Path

from ..commands import ROOT, Word, cargo, debug_program, limit, run
from ..installs import TOOLS, require
from ..registry import task
from .queries import linted_node

WORKSPACE = "replication/network"


def cargo_release(command: str, *arguments: str, env: dict[str, Word] | None = None) -> None:
    options = "--locked", "--release", "--workspace"
    run("cargo", command, *options, *arguments, cwd=WORKSPACE, env=cargo(WORKSPACE) | (env or {}))


@cache
def program() -> Path:
    cargo_release("test", "--no-run")
    return ROOT / WORKSPACE / "target/release/pyralog-network"


def programs() -> dict[str, Word]:
    return {"PYRALOG": debug_program(), "PYRALOG_NETWORK": program()}


@task("network.lint")
def lint() -> None:
    """Runs Clippy on the network workspace."""
    cargo_release("clippy", "--all-targets", "--", "-D", "warnings")


@task("network.test")
def test(*arguments: str) -> None:
    """[CARGO-OPTION...] Runs its tests, with the commands of its manual pages and the ledger's simulation, as root."""
    require("curl", "ip", "kcat")
    cargo_release("test", *arguments, env={"PYRALOG": debug_program()})


@task("network.snark")
def snark() -> None:
    """Verifies stored anonymous records with snarkjs and an independent Poseidon."""
    judge = linted_node("snark", f"{WORKSPACE}/snark/judge")
    run(*limit(5), "node", "judge.js", cwd=judge, env=programs())


@task("network.tunnel")
def tunnel(*arguments: str) -> None:
    """[GO-TEST-OPTION...] Checks the tunnel and the hybrid key exchange against wireguard-go and Go's TLS, as root."""
    require("ip")
    source, judge = f"{WORKSPACE}/tunnel/judge", TOOLS / "tunnel-judge"
    run("go", "-C", source, "vet", ".")
    run("go", "-C", source, "test", "-c", "-o", judge, ".")
    isolated = "unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"
    run(*isolated, judge, "-test.v", "-test.timeout", "5m", "-isolated", *arguments, env=programs())


@task("network.witness")
def witness(*arguments: str) -> None:
    """[GO-TEST-OPTION...] Checks the publisher and the witness against litewitness and Go's note and tlog."""
    source, tools = f"{WORKSPACE}/witness/judge", TOOLS / "witness-judge"
    run("go", "-C", source, "vet", ".")
    run("go", "-C", source, "build", "-o", f"{tools}/", "tool")
    test = "go", "-C", source, "test", "-count", "1", "-timeout", "5m", "-v", "."
    run(*test, *arguments, env=programs() | {"JUDGE_TOOLS": tools})
