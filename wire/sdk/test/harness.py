"""Runs the scenarios in `../scenarios` against SDK adapters. The README there describes the protocol."""

import argparse
import json
import re
import signal
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path
from subprocess import SubprocessError
from tempfile import TemporaryDirectory

from actions import Actions, encode, numbered
from adapter import Adapter, Json
from deployment import ROOT, Deployment

SCENARIOS = ROOT / "wire/sdk/scenarios"


class ScenarioRun:
    """One run of a scenario with one adapter."""

    def __init__(self, deployment: Deployment, adapter: Adapter, suffix: str) -> None:
        self._adapter, self._actions, self._suffix = adapter, Actions(deployment, adapter), suffix
        self._addresses = {"urls": [it.url for it in deployment.query_servers], "servers": deployment.addresses}
        self._variables: dict[str, Json] = {
            "password": deployment.password,
            "readerToken": deployment.reader_token,
            "key": deployment.key,
        }

    def step(self, step: Json) -> None:
        step = self._expand(step)
        name = step.pop("save", None)
        if action := step.pop("do", None):
            result = getattr(self._actions, re.sub("[A-Z]", lambda it: "_" + it[0].lower(), action))(**step)
        else:
            result = self._request(step)
        if name:
            self._variables[name] = result

    def _request(self, request: Json) -> Json:
        expect, error, during = (request.pop(it, None) for it in ("expect", "error", "during"))
        if request["op"] == "connect":
            request.update(self._addresses)
        self._adapter.send(request)
        for action in during or []:
            self.step(action)
        response = self._adapter.receive()
        if error:
            assert matches(error, response.get("error")), f"expected the error {error}, but got {response}"
            return None
        assert "error" not in response, f"unexpected error {response['error']}"
        result = response.get("ok")
        if request["op"] == "produce":
            for record, location in zip(request["records"], result, strict=True):
                self._actions.locations[record["value"]] = location["partition"], int(location["offset"])
        elif request["op"] == "read":
            result["records"].sort(key=lambda record: record["partition"])
        assert expect is None or matches(expect, result), f"expected {expect}, but got {result}"
        return result

    def _expand(self, value: Json, member: str = "") -> Json:
        """Replaces variables and `{run}`, and converts records to the adapter's form."""
        if member == "records":
            return [encode(it) for it in (numbered(*value["numbered"]) if isinstance(value, dict) else value)]
        if isinstance(value, dict):
            return {name: self._expand(it, name) for name, it in value.items()}
        if isinstance(value, list):
            return [self._expand(it) for it in value]
        if isinstance(value, str) and (found := re.fullmatch(r"\$([a-zA-Z]+)(?:\.(\w+))?", value)):
            return self._variables[found[1]][found[2]] if found[2] else self._variables[found[1]]
        return value.replace("{run}", self._suffix) if isinstance(value, str) else value


def matches(expected: Json, found: Json) -> bool:
    """Compares JSON values. An object that was found may have further members."""
    if isinstance(expected, dict):
        return isinstance(found, dict) and all(it in found and matches(expected[it], found[it]) for it in expected)
    if isinstance(expected, list):
        return (
            isinstance(found, list) and len(found) == len(expected) and all(map(matches, expected, found, strict=True))
        )
    return type(expected) is type(found) and bool(expected == found)


def run_scenario(deployment: Deployment, command: str, file: Path, suffix: str) -> bool:
    """Runs a scenario, prints its outcome, and returns whether it has passed."""
    steps = [{"op": "connect", "user": "admin", "password": "$password"}, *json.loads(file.read_text())["steps"]]
    start = time.monotonic()
    with closing(Adapter(command)) as adapter:
        run = ScenarioRun(deployment, adapter, suffix)
        for number, step in enumerate(steps):
            try:
                run.step(step)
            except (AssertionError, LookupError, OSError, SubprocessError, TypeError, ValueError) as error:
                print(f"FAILED {file.stem}, step {number}: {json.dumps(step):.300}\n  {error!r:.2000}", flush=True)
                return False
    print(f"ok     {file.stem} ({time.monotonic() - start:.1f} s)", flush=True)
    return True


def main() -> int:
    files = {it.stem: it for it in sorted(SCENARIOS.glob("*.json"), key=lambda it: ("failover" in it.stem, it.stem))}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=files, help="run only this scenario (repeatable)")
    parser.add_argument("adapters", nargs="+", metavar="COMMAND", help="the command line of an adapter")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # This ends the servers too.
    outcomes: list[bool] = []
    with ExitStack() as stack:
        deployment = Deployment(Path(stack.enter_context(TemporaryDirectory())), stack)
        for command in arguments.adapters:
            print(command, flush=True)
            for name in arguments.only or files:
                deployment.restart()
                outcomes.append(run_scenario(deployment, command, files[name], f"_{len(outcomes)}"))
    return 0 if all(outcomes) else 1


if __name__ == "__main__":
    sys.exit(main())
