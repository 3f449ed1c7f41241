"""Declares the commonest kind of suite: a Python script whose first argument is the server."""

from collections.abc import Callable
from dataclasses import dataclass

from ..commands import debug_program
from ..installs import Python
from ..registry import declare


@dataclass(frozen=True)
class Scripts:
    """The scripts of one directory, which share an environment and form a group of tasks."""

    group: str
    directory: str
    tools: Callable[[], Python]

    def add(self, name: str, summary: str, gate: str | None = None) -> None:
        def action(*arguments: str) -> None:
            self.tools().run(f"{self.directory}/{name}.py", debug_program(), *arguments)

        declare(f"{self.group}.{name}", summary, action, gate)
