#!/usr/bin/env python3
"""Measures a ledger of four members on this machine, and CometBFT with four validators under the same load.

Each member gets a quarter of an open-loop load of 256-byte records. Finality is the time from the intended submission
of a record until a member's reader has it. CPU time covers all processes, including servers and load generators.

    cd replication/network && cargo build --release --workspace --bins --example ledger-load && cd ../..
    perf/network/ledger/compare.py target/release/pyralog replication/network/target/release
"""

import argparse
import contextlib
import json
import os
import socket
import subprocess
import tempfile
import threading
import time
from pathlib import Path

MEMBERS = 4
SAMPLE_INTERVAL = 10
# The time after the end of the load at which a system that has fallen behind is stopped.
GRACE_SECONDS = 15

Process = subprocess.Popen[str]


class Run(contextlib.ExitStack):
    """Owns the processes and the directory of one measurement."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.processes: list[Process] = []

    def start(self, *command: object) -> Process:
        errors = self.enter_context((self.directory / "errors").open("a"))
        pipe = subprocess.PIPE
        process = subprocess.Popen([str(it) for it in command], stdin=pipe, stdout=pipe, stderr=errors, text=True)
        self.callback(process.wait)
        self.callback(process.kill)
        self.processes.append(process)
        return process

    def line(self, process: Process) -> str:
        assert process.stdout
        line = process.stdout.readline().strip()
        if not line:
            raise SystemExit((self.directory / "errors").read_text())
        return line

    def cpu_seconds(self) -> float:
        fields = [Path(f"/proc/{it.pid}/stat").read_text().rsplit(")")[-1].split() for it in self.processes]
        return sum(int(it[11]) + int(it[12]) for it in fields) / os.sysconf("SC_CLK_TCK")


def free_addresses() -> list[str]:
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(MEMBERS)]
        return [f"127.0.0.1:{it.getsockname()[1]}" for it in sockets]


def start_ledger(run: Run, options: argparse.Namespace, rate: int) -> list[Process]:
    network, genesis = options.network / "pyralog-network", run.directory / "ledger.toml"
    flags = ["--json", "--shards=1", "--set=server.pin=false", "--listen=127.0.0.1:0"]
    flags += ["--http=off", "--kafka=off", "--redis=off"]
    started = [
        run.start(options.pyralog, "serve", *flags, "--data-dir", run.directory / str(it)) for it in range(MEMBERS)
    ]
    servers = [json.loads(run.line(it))["listen"] for it in started]
    addresses, text = free_addresses(), "name = 'bench'\n"
    for index, address in enumerate(addresses):
        key = subprocess.check_output([network, "ledger", "key", "--create", run.directory / f"{index}.key"], text=True)
        text += f"[[member]]\nname = 'member{index}'\nkey = '{key.strip()}'\naddress = '{address}'\nstake = 100\n"
    genesis.write_text(text)
    for index, (address, server) in enumerate(zip(addresses, servers, strict=True)):
        key_file = run.directory / f"{index}.key"
        run.line(
            run.start(network, "ledger", "run", genesis, "--key", key_file, "--listen", address, "--server", server)
        )
    return [run.start(options.network / "examples/ledger-load", it, rate // MEMBERS, options.seconds) for it in servers]


def start_cometbft(run: Run, options: argparse.Namespace, rate: int) -> list[Process]:
    program = Path(os.environ.get("PYRALOG_CACHE", Path.home() / ".cache/pyralog")) / "cometbft-benchmark"
    subprocess.run(["go", "build", "-o", program], cwd=Path(__file__).parent / "cometbft", check=True)
    arguments = (rate // MEMBERS, options.seconds, *free_addresses())
    return [run.start(program, run.directory / str(it), it, *arguments) for it in range(MEMBERS)]


def measure(run: Run, loads: list[Process], rate: int, seconds: int) -> str:
    for load in loads:
        run.line(load)
    samples: list[tuple[int, ...]] = []

    def collect(load: Process) -> None:
        assert load.stdin and load.stdout
        print(int(start * 1e6), file=load.stdin, flush=True)
        for _, line in zip(range(rate * seconds // SAMPLE_INTERVAL), load.stdout, strict=False):
            samples.append(tuple(map(int, line.split())))

    start, cpu_before = time.time() + 1, run.cpu_seconds()
    threads = [threading.Thread(target=collect, args=(it,), daemon=True) for it in loads]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0, start + seconds + GRACE_SECONDS - time.time()))
    cpu, done = run.cpu_seconds() - cpu_before, list(samples)
    if not done:
        return "no record was committed"
    records = len(done) * SAMPLE_INTERVAL // MEMBERS
    elapsed = max(it[1] for it in done) / 1e6 - start
    latencies = sorted((it[1] - it[0]) // 1000 for it in done)
    median, high = (latencies[len(latencies) * percent // 100] for percent in (50, 99))
    return (
        f"{records} records, {records / elapsed:.0f}/s, finality p50 {median} ms, p99 {high} ms, "
        f"max {latencies[-1]} ms, CPU {cpu:.1f} s, load average {os.getloadavg()[0]:.1f}"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pyralog", type=Path, help="an optimized build of the server")
    parser.add_argument("network", type=Path, help="the directory with pyralog-network and examples/ledger-load")
    parser.add_argument("--rates", type=int, nargs="+", default=[20_000, 100_000], help="records a second, in total")
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--only", choices=["pyralog", "cometbft"])
    options = parser.parse_args()
    for rate in options.rates:
        for name, start in [("pyralog", start_ledger), ("cometbft", start_cometbft)]:
            if options.only in (None, name):
                with Run() as run:
                    result = measure(run, start(run, options, rate), rate, options.seconds)
                    print(f"{name:8} offered {rate}/s: {result}", flush=True)


if __name__ == "__main__":
    main()
