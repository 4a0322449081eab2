"""The driver of `.ci/run`: the order of its steps, what a failure stops, and its last lines."""

import subprocess
from pathlib import Path

import psutil
import pytest

from scripts.gate.__main__ import list_steps
from scripts.gate.steps import Result, Runner, Step
from scripts.gate.summary import CoreTimes, format_failures, format_times
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[2]


def run(folder: Path, *steps: Step) -> dict[str, Result]:
    return {each.name: each for each in Runner(folder, folder / "results").run(steps)}


def test_steps_overlap_and_wait_only_for_those_that_they_name(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    subprocess.run(["mkfifo", tmp_path / "pipe"], check=True)
    results = run(
        tmp_path,
        Step("reader", "cat pipe >received", limit_s=60),
        Step("writer", "printf hello >pipe", limit_s=60),
        Step("last", "cat received", ("reader",)),
    )
    assert {each.outcome for each in results.values()} == {"passed"}
    assert results["last"].output == "hello"
    assert "last       | hello\n" in capsys.readouterr().out


def test_a_failure_stops_only_the_steps_that_depend_on_it(tmp_path: Path) -> None:
    results = run(
        tmp_path, Step("fails", "false | cat; true"), Step("later", "true", ("fails",)), Step("other", "true")
    )
    assert [each.outcome for each in results.values()] == ["failed", "not run", "passed"]


@pytest.mark.slow
def test_a_fatal_failure_ends_the_other_steps_and_their_children(tmp_path: Path) -> None:
    subprocess.run(["mkfifo", tmp_path / "pid"], check=True)
    results = run(
        tmp_path,
        Step("long", "sleep 600 & echo $! >pid; wait"),
        Step("check", "cat pid; exit 1", is_fatal=True),
    )
    assert [each.outcome for each in results.values()] == ["stopped", "failed"]
    wait_until(lambda: not psutil.pid_exists(int(results["check"].output)), 30, "the end of the child")


@pytest.mark.slow
def test_a_step_that_hangs_fails_even_if_it_exits_with_success(tmp_path: Path) -> None:
    results = run(tmp_path, Step("hangs", "trap 'exit 0' TERM; sleep 600 & wait", limit_s=0.1))
    assert results["hangs"].outcome == "timed out"


def test_the_last_lines_have_the_times_and_the_tracebacks() -> None:
    results = [
        Result("types", "failed", 10, 20, 15, "a.py:1: error: bad\n"),
        Result("real", "failed", 30, 70, 85, "..F\n=== FAILURES ===\n" + "frame\n" * 300),
        Result("bare", "not run"),
    ]
    *_, not_run, total, cores = format_times(results, CoreTimes(100, 50, 0), CoreTimes(300, 100, 10))
    assert (not_run.split(), total.split()) == (["bare", "not", "run"], ["all", "100", "s", "100", "s"])
    assert "idle for 25% of the time, and taken by the hypervisor for 5%" in cores
    expected = ["\n#### types failed", "a.py:1: error: bad", "\n#### real failed", "=== FAILURES ===", *["frame"] * 300]
    assert list(format_failures(results)) == expected


def test_the_checks_stop_the_gate_and_no_test_competes_with_them() -> None:
    steps = list_steps("date")
    checks = [step for step in steps if "scripts/check" in step.command]
    tests = [step for step in steps if "scripts/test" in step.command or ".ci/bare" in step.command]
    assert [step.is_fatal for step in checks] == [True, True]
    assert len(tests) == 3
    for step in tests:
        assert {check.name for check in checks} <= set(step.after)


@pytest.mark.parametrize("arguments", [["0/4"], ["5/4"], ["all"], ["1/2", "2/2"]])
def test_the_full_run_refuses_a_wrong_shard(arguments: list[str]) -> None:
    done = subprocess.run([ROOT / ".ci/full", *arguments], capture_output=True, text=True)
    assert done.returncode == 1
    assert "a shard K/N with K from 1 to N" in done.stderr
