"""Runs the gate that each change must pass. Needs root, on Debian or Ubuntu.

It has the static checks, the README's commands on a bare machine, all in-process tests, and one real case of each
guarantee. Other real tests run if their code has changed, and otherwise in rotation. The last lines give the time of
each step, name what was left out, and repeat each failure.
"""

import argparse
import os
import shlex
import signal
import sys
import tempfile
from pathlib import Path

from scripts.gate.steps import DURATIONS_VARIABLE, Runner, Step
from scripts.gate.summary import format_failures, format_times, read_core_times

_ROOT = Path(__file__).parents[2]
_FUNCTIONS = ". scripts/lib.sh; . scripts/programs.sh"
_TEST = "./scripts/test --require-all --early-failures"
_TESTS_LIMIT_S = 4200.0


def list_steps(rotation: str) -> list[Step]:
    """Return the steps. All others wait for the checks, so that those have the cores and fail within five minutes.

    Two kinds of tests run at a time. More would not end sooner: starved daemons poll and retry, which costs CPU time.
    """
    choice, set_up = shlex.quote(rotation), ("quick", "types", "programs", "compiled")
    return [
        Step("libraries", f"{_FUNCTIONS}; ensure_venv", is_fatal=True),
        Step("selection", f".venv/bin/python -m tests.support.rotation {choice}", ("libraries",), is_fatal=True),
        Step("quick", "./scripts/check --quick", ("libraries",), is_fatal=True),
        Step("types", "./scripts/check --types", ("libraries",), is_fatal=True),
        Step("programs", f"{_FUNCTIONS}; ensure_programs full", ("quick",), is_fatal=True),
        Step("compiled", f"{_FUNCTIONS}; ensure_compiled_libraries", ("programs",), is_fatal=True),
        Step("real", f"{_TEST} --real --rotation {choice}", set_up, _TESTS_LIMIT_S),
        Step("bare", ".ci/bare --short", set_up),
        Step("in-process", f"{_TEST} --in-process", (*set_up, "bare"), _TESTS_LIMIT_S),
    ]


def main() -> int:
    parser = argparse.ArgumentParser(".ci/run", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rotation", metavar="K", default="date", help="default: chosen by the last commit's date")
    steps, before = list_steps(parser.parse_args().rotation), read_core_times()
    with tempfile.TemporaryDirectory(prefix="hivemind-gate-") as temporary:
        runner = Runner(_ROOT, Path(os.environ.get(DURATIONS_VARIABLE) or temporary).resolve())
        if runner.why_no_cpu_times:
            print(f"CPU times are not measured, because {runner.why_no_cpu_times}")
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda _number, _frame: runner.stop())
        results = runner.run(steps)
    print("", *format_times(results, before, read_core_times()), "", sep="\n")
    for each in results:
        if each.name == "selection" and each.outcome == "passed":
            print(each.output, end="")
    for line in format_failures(results):
        print(line)
    return 0 if all(each.outcome == "passed" for each in results) else 1


if __name__ == "__main__":
    sys.exit(main())
