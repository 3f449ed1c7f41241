"""Runs the same expressions in Batuta and in Clojure, and compares the results.

Usage: judge.py BATUTA CLOJURE_JARS [COUNT [SEED]]
"""

import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from programs import generate

HERE = Path(__file__).parent
COUNT_DEFAULT = 2000
FAILS = "fails"

# Both languages print results with this function. It hides two differences that the manual describes: the order of maps
# and sets, and Clojure's suffix for large integers.
SHOW = """
(defn show [x]
  (let [all (fn [open texts close] (str open (str/join " " texts) close))]
    (cond (map? x) (all "{" (sort (map show x)) "}")
          (set? x) (all "#{" (sort (map show x)) "}")
          (vector? x) (all "[" (map show x) "]")
          (seq? x) (all "(" (map show x) ")")
          (integer? x) (str x)
          :else (pr-str x))))
"""

TOKEN = re.compile(r'"(?:\\.|[^"\\])*"|\\.[^\s()\[\]{}]*|;.*|[()\[\]{}]|\s+|[^\s()\[\]{}"]+')


@dataclass(frozen=True)
class Case:
    """An expression. `must_fail` guards against a typing error, on which both languages would agree."""

    origin: str
    text: str
    must_fail: bool = False


def forms(text: str) -> list[str]:
    """Splits source text into its top-level forms, each on one line."""
    found, form, depth = [], "", 0
    for token in TOKEN.findall(text + "\n"):
        if token.isspace() and depth == 0 and form:
            found.append(form)
            form = ""
        elif not token.startswith(";") and (form or not token.isspace()):
            form += " " if token.isspace() else token
            depth += (token in "([{") - (token in ")]}")
    return found


def results(command: list[str], cases: list[Case]) -> list[str]:
    """Returns the printed value of each case, or FAILS."""
    lines = forms(SHOW)
    for number, case in enumerate(cases):
        is_definition = case.text.startswith("(def")
        shown = f"(do {case.text} (println :case {number} :defined))"
        lines.append(shown if is_definition else f"(println :case {number} (show {case.text}))")
    text = "\n".join(lines) + "\n"
    run = subprocess.run(command, input=text, capture_output=True, encoding="utf-8", timeout=3600, check=False)
    if run.returncode not in (0, 1):
        sys.exit(f"{command[0]} ended with {run.returncode}:\n{run.stderr[-2000:]}")
    printed = dict(re.findall(r"^:case (\d+) (.*)$", run.stdout, re.MULTILINE))
    return [printed.get(str(number), FAILS) for number in range(len(cases))]


def main() -> None:
    batuta, jars, *numbers = sys.argv[1:]
    count = int(numbers[0]) if numbers else COUNT_DEFAULT
    first_seed = int(numbers[1]) if len(numbers) > 1 else 0
    cases = [
        Case(name, text, must_fail=name == "failures.clj")
        for name in ("corpus.clj", "failures.clj")
        for text in forms((HERE / name).read_text(encoding="utf-8"))
    ]
    written = len(cases)
    cases += [Case(f"seed {seed}", generate(seed)) for seed in range(first_seed, first_seed + count)]
    java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dfile.encoding=UTF-8", "-Duser.language=en"]
    theirs = results([*java, "-cp", f"{jars}/*", "clojure.main", str(HERE / "driver.clj")], cases)
    ours = results([batuta, "repl"], cases)
    wrong = [
        f"{case.origin}: {case.text}\n  Clojure: {expected}\n  Batuta:  {found}"
        for case, expected, found in zip(cases, theirs, ours, strict=True)
        if found != expected or (expected == FAILS) != case.must_fail
    ]
    if wrong:
        print("\n".join(sorted(wrong, key=len)[:40]))
        sys.exit(f"{len(wrong)} of {len(cases)} expressions differ")
    print(f"Batuta agrees with Clojure on {written} expressions of the corpus and {count} generated programs")


if __name__ == "__main__":
    main()
