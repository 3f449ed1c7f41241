"""Runs random supervision trees and failures on Erlang/OTP and on pyralog-actors, and compares the events.

A scenario is one line of words:

    scenario    supervisor COUNT action...
    supervisor  STRATEGY INTENSITY COUNT child...
    child       NAME RESTART "supervisor" supervisor | NAME RESTART ("graceful" | "brutal") REFUSALS
    action      NAME EXIT REFUSALS

REFUSALS is the number of the worker's next starts that fail. The events are each start, refused start and graceful
stop of a worker, and the size of the tree after each action.
"""

import argparse
import random
import subprocess
import sys

STRATEGIES = ["one_for_one", "one_for_all", "rest_for_one"]
RESTARTS = ["permanent", "permanent", "transient", "temporary"]
EXITS = ["normal", "shutdown", "error", "crash", "kill"]
DEPTH_MAX = 3


def supervisor(rng: random.Random, name: str, workers: list[str]) -> list[object]:
    count, is_root = rng.randint(1, 4), len(name) == 1
    words: list[object] = [rng.choice(STRATEGIES), rng.randint(0, 12 if is_root else 3), count]
    for child in (f"{name}{index}" for index in range(count)):
        words += [child, rng.choice(RESTARTS)]
        if len(name) < DEPTH_MAX and rng.random() < 0.35:
            words += ["supervisor", *supervisor(rng, child, workers)]
        else:
            workers.append(child)
            words += ["graceful" if rng.random() < 0.85 else "brutal", int(rng.random() < 0.01)]
    return words


def scenario(seed: int) -> str:
    rng = random.Random(seed)
    workers: list[str] = []
    words = supervisor(rng, "c", workers)
    count = rng.randint(1, 15)
    words.append(count)
    for _ in range(count):
        words += [rng.choice(workers), rng.choice(EXITS), rng.choice([0, 0, 0, 0, 1, 2])]
    return " ".join(map(str, words))


def events(command: list[str], scenarios: list[str]) -> list[str]:
    text = "".join(f"{line}\n" for line in scenarios)
    return subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ours", help="the example program `scenarios`")
    parser.add_argument("modules", help="the directory with scenarios.beam")
    parser.add_argument("count", type=int, nargs="?", default=500)
    parser.add_argument("first_seed", type=int, nargs="?", default=0)
    arguments = parser.parse_args()
    seeds = range(arguments.first_seed, arguments.first_seed + arguments.count)
    scenarios = [scenario(seed) for seed in seeds]
    expected = events(["erl", "+S", "1", "-noshell", "-pa", arguments.modules, "-s", "scenarios", "main"], scenarios)
    found = events([arguments.ours], scenarios)
    for seed, line, theirs, ours in zip(seeds, scenarios, expected, found, strict=True):
        if theirs != ours:
            sys.exit(f"seed {seed}: {line}\nErlang/OTP: {theirs}\nPyralog:    {ours}")
    print(f"{len(scenarios)} scenarios with {sum(len(line.split()) for line in found)} events agree with Erlang/OTP")


if __name__ == "__main__":
    main()
