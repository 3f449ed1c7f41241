"""Declares, lists and runs tasks."""

import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from .commands import CACHE, ROOT, TaskError

USAGE = """Usage: tools/task TASK [ARGUMENT...]

The part of a name before the dot runs the whole group: `tools/task kafka`. The gate runs the tasks marked with *.
PYRALOG names the server to test or measure, with pyralog-query beside it. Without it, suites build and test the debug
programs, and benchmarks measure target/release/pyralog. PYRALOG_CACHE (~/.cache/pyralog) holds builds and tools."""

Action = Callable[..., None]


@dataclass(frozen=True)
class Task:
    name: str
    summary: str
    action: Action
    gate: Sequence[str] | None
    """The arguments that select the gate's slice of a suite, or `None` if the gate has none."""

    def run(self, arguments: Sequence[str]) -> None:
        title, began = shlex.join([self.name, *arguments]), time.monotonic()
        print(f"== {title}", flush=True)
        self.action(*arguments)
        print(f"== {title} took {time.monotonic() - began:.0f} s", flush=True)


TASKS: dict[str, Task] = {}


def declare(name: str, summary: str, action: Action, gate: str | None = None) -> None:
    assert name not in TASKS, name
    TASKS[name] = Task(name, summary, action, None if gate is None else shlex.split(gate))


def task(name: str, gate: str | None = None) -> Callable[[Action], Action]:
    """Declares a function as a task. Its docstring is the summary, and it receives the command line's arguments."""

    def decorate(action: Action) -> Action:
        declare(name, action.__doc__ or "", action, gate)
        return action

    return decorate


def main(arguments: list[str]) -> int | str:
    """Returns the exit status, or the message of a failure."""
    if not arguments or arguments[0] in ("-h", "--help"):
        print(USAGE, end="\n\n")
        for _, it in sorted(TASKS.items()):
            print(f"{' ' if it.gate is None else '*'} {it.name:<21}", " ".join(it.summary.split()))
        return 0
    name, *arguments = arguments
    selected = [it for it in TASKS.values() if name in (it.name, it.name.partition(".")[0])]
    if not selected:
        return f"there is no task {name}: `tools/task` lists the tasks"
    if arguments and len(selected) > 1:
        return f"arguments need one task: {', '.join(it.name for it in selected)}"

    if "PYRALOG" in os.environ:
        os.environ["PYRALOG"] = os.path.realpath(os.environ["PYRALOG"])
    os.environ["PYTHONPYCACHEPREFIX"] = str(CACHE / "bytecode")
    os.chdir(ROOT)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    try:
        for it in selected:
            it.run(arguments)
    except subprocess.CalledProcessError as error:
        return f"failed with status {error.returncode}: {shlex.join(error.cmd)}"
    except TaskError as error:
        return str(error)
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    return 0
