"""Shows what grows with a cluster: the same work at one size and at ten times that size.

    .venv/bin/python -m scripts.bench.growth [apps] [containers] [domains] [secrets] [nodes] [--rounds 5]

For apps, containers, domains and secrets, two real daemons get their objects through the API, and take turns, so that
the ratios do not depend on the machine's speed of the moment. The stored apps have no replicas. The stored containers
belong to an app each, and exist only in memory. Domains need root and HAProxy.

For nodes, one cluster of real daemons of each size is measured after the other. All daemons share this machine, so
latencies grow with their number whatever they do; the CPU of each daemon shows what a machine of its own would see.
The default preset is `wan`: 100 daemons on two cores answer as late as members of other sites. With `lan` they suspect
each other from about 85 on, and the gossip about it takes all CPU.
"""

import argparse
import os
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from scripts.bench import timed_daemon
from scripts.bench.crowd import Crowd
from scripts.bench.growth_kinds import KINDS, Kind
from scripts.bench.growth_rows import MEASUREMENTS, Figures, Subject, describe_nodes
from scripts.bench.requirements import require_programs, require_root

FACTOR = 10
Rounds = dict[str, list[float]]
"""The value of each round, by row."""


def take_rounds(subjects: Sequence[Subject], settings: argparse.Namespace) -> list[Rounds]:
    """Run each measurement on the subjects in turn. Returns the rounds of each subject."""
    taken: list[Rounds] = [{} for _ in subjects]
    for name in settings.only:
        for number in range(settings.rounds):
            turns = list(zip(subjects, taken, strict=True))
            for subject, rounds in reversed(turns) if number % 2 else turns:
                figures = MEASUREMENTS[name](subject)
                _note(rounds, figures)
                for row, value in figures.items() if settings.verbose else ():
                    print(f"at {subject.size:,}: {row}: {value:.2f}", file=sys.stderr)
        if settings.profile is not None:
            settings.profile.mkdir(parents=True, exist_ok=True)
            for subject in subjects:
                with timed_daemon.profiled(subject.leader, settings.profile / f"{subject.size}-{name}.prof"):
                    MEASUREMENTS[name](subject)
    return taken


def _note(rounds: Rounds, figures: Figures) -> None:
    for row, value in figures.items():
        rounds.setdefault(row, []).append(value)


def compare_objects(kind: Kind, sizes: Sequence[int], folder: Path, settings: argparse.Namespace) -> list[Rounds]:
    with ExitStack() as stack:
        subjects = []
        for size in sizes:
            crowd = stack.enter_context(Crowd(data_dir=folder / str(size), nodes=1, program=timed_daemon.PROGRAM))
            subjects.append(Subject(crowd, kind, size))
            subjects[-1].fill()
        return take_rounds(subjects, settings)


def compare_nodes(kind: Kind, sizes: Sequence[int], folder: Path, settings: argparse.Namespace) -> list[Rounds]:
    taken = []
    options = ["--preset", settings.preset]
    for size in sizes:
        began_s = time.monotonic()
        with Crowd(data_dir=folder / str(size), nodes=size, options=options, program=timed_daemon.PROGRAM) as crowd:
            print(f"{size} nodes are ready after {time.monotonic() - began_s:.0f} s", file=sys.stderr, flush=True)
            subject = Subject(crowd, kind, size)
            (rounds,) = take_rounds([subject], settings)
            _note(rounds, describe_nodes(subject))
            taken.append(rounds)
    return taken


def format_table(title: str, sizes: Sequence[int], small: Rounds, large: Rounds) -> str:
    """A line for each row: the medians at both sizes, the median of the rounds' ratios, and the large one's range."""
    width = max(map(len, [title, *small]))
    lines = [f"{title:<{width}} {sizes[0]:>9,} {sizes[1]:>9,}  ratio  range at {sizes[1]:,}"]
    for row, values in small.items():
        ratios = [many / few for few, many in zip(values, large[row], strict=True) if few]
        ratio = f"{median(ratios):6.2f}" if ratios else "     -"
        medians = f"{median(values):9.2f} {median(large[row]):9.2f}"
        lines.append(f"{row:<{width}} {medians} {ratio}  {min(large[row]):.2f} to {max(large[row]):.2f}")
    return "\n".join(lines)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kinds", nargs="*", metavar="KIND", help=f"of {', '.join(KINDS)}; default: all but nodes")
    parser.add_argument("--size", type=int, help="of the small cluster; default: by the kind")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--preset", choices=["lan", "wan"], default="wan", help="of the daemons, for nodes")
    parser.add_argument("--only", nargs="+", choices=MEASUREMENTS, default=list(MEASUREMENTS), help="measurements")
    parser.add_argument("--profile", type=Path, metavar="FOLDER", help="for the leaders' profiles of one more round")
    parser.add_argument("--verbose", action="store_true", help="print the figures of each round")
    settings = parser.parse_args()
    if unknown := [name for name in settings.kinds if name not in KINDS]:
        parser.error(f"KIND: expected one of {', '.join(KINDS)}, got {unknown[0]!r}")
    return settings


def main() -> None:
    settings = parse()
    if not settings.kinds or "domains" in settings.kinds:
        require_programs("haproxy")
        require_root()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    for name in settings.kinds or [name for name in KINDS if name != "nodes"]:
        kind, began_s = KINDS[name], time.monotonic()
        size = settings.size or kind.size
        sizes = (size, FACTOR * size)
        os.environ["ENGINE"] = "memory" if kind.in_memory else "process"
        compare = compare_nodes if name == "nodes" else compare_objects
        with tempfile.TemporaryDirectory(prefix="hivemind-growth-") as folder:
            print(format_table(name, sizes, *compare(kind, sizes, Path(folder), settings)))
        print(f"took {time.monotonic() - began_s:.0f} s; load {os.getloadavg()[0]:.1f}\n", flush=True)


if __name__ == "__main__":
    main()
