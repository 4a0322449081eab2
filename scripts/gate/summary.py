"""The last lines of a run: the time of each step, and the output of those that failed."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from scripts.gate.steps import Result

_MAX_LINES = 200
_TRACEBACKS = re.compile(r"^=+ (?:ERRORS|FAILURES) =+$", re.MULTILINE)


@dataclass(frozen=True)
class CoreTimes:
    """The ticks that all cores have spent since the boot. `stolen` went to other machines of the hypervisor."""

    total: int
    idle: int
    stolen: int


def read_core_times() -> CoreTimes:
    """Parse the first line of /proc/stat: see proc_stat(5)."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    _user, _nice, _system, idle, waiting, _interrupts, _soft_interrupts, stolen = ticks
    return CoreTimes(sum(ticks), idle + waiting, stolen)


def format_times(results: Sequence[Result], before: CoreTimes, after: CoreTimes) -> Iterator[str]:
    yield f"{'step':<12}{'result':<10}{'began':>8}{'took':>8}{'CPU':>8}"
    for each in results:
        times = "" if each.outcome == "not run" else f"{each.began_s:6.0f} s{each.elapsed_s:6.0f} s"
        cpu = "" if each.cpu_s is None else f"{each.cpu_s:6.0f} s"
        yield f"{each.name:<12}{each.outcome:<10}{times}{cpu}".rstrip()
    elapsed_s = max(each.began_s + each.elapsed_s for each in results)
    cpu_s = sum(each.cpu_s or 0.0 for each in results)
    ticks = max(after.total - before.total, 1)
    yield f"{'all':<30}{elapsed_s:6.0f} s{cpu_s:6.0f} s"
    idle, stolen = (after.idle - before.idle) / ticks, (after.stolen - before.stolen) / ticks
    yield f"The cores were idle for {idle:.0%} of the time, and taken by the hypervisor for {stolen:.0%}."


def format_failures(results: Sequence[Result]) -> Iterator[str]:
    """Yield each failed step's output again: from pytest's first traceback on, or else its end."""
    for each in results:
        if each.outcome in ("failed", "timed out"):
            yield f"\n#### {each.name} {each.outcome}"
            if match := _TRACEBACKS.search(each.output):
                yield from each.output[match.start() :].splitlines()
            else:
                yield from each.output.splitlines()[-_MAX_LINES:]
