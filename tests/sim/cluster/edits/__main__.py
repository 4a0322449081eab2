"""The command line of the test of project edits: `scripts/sim edits --help`."""

import tests.support.simulated.wall_clock  # noqa: F401

# isort: split
import argparse
import statistics
import sys
from collections import Counter

from tests.sim.cluster.edits.generation import draw_steps, format_steps, parse_steps, shrink
from tests.sim.cluster.edits.runner import Result, run_steps


def main() -> int:
    """Return 1 if a sequence has broken an invariant."""
    arguments = _make_parser().parse_args()
    seeds = range(arguments.seed, arguments.seed + arguments.seeds)
    sequences = dict(enumerate(arguments.replay)) if arguments.replay else {seed: draw_steps(seed) for seed in seeds}
    results, followed, cpu_s = Counter[str](), Counter[str](), []
    for number, steps in sequences.items():
        result = run_steps(steps)
        if arguments.replay:
            _print("\n".join(result.lines))
        results[name := _classify(result)] += 1
        followed.update(result.followed)
        cpu_s.append(result.cpu_s)
        _print(f"{number} {name} ({result.cpu_s:.1f} s): {format_steps(steps)}")
        if result.violation is not None:
            _print(f"    {result.violation}")
            if arguments.shrink:
                shortest = shrink(steps, lambda each, name=name: _classify(run_steps(each)) == name)
                _print(f"    ./scripts/sim edits --replay '{format_steps(shortest)}'")
    for name, count in results.most_common():
        _print(f"{count:5} {name}")
    for name, count in followed.most_common():
        _print(f"{count:5} times followed {name}")
    _print(f"{statistics.mean(cpu_s):.1f} s of CPU each")
    return int(any(name != "passed" for name in results))


def _classify(result: Result) -> str:
    return "passed" if result.violation is None else f"FAILED {result.violation.invariant}"


def _make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="scripts/sim edits", description="Run sequences of project edits on simulated clusters."
    )
    add = parser.add_argument
    add("--seed", type=int, default=0, help="first seed (default: 0)")
    add("--seeds", type=int, default=20, help="number of random sequences (default: 20)")
    add("--replay", nargs="+", type=parse_steps, metavar="TEXT", help="run these sequences, and print their output")
    add("--shrink", action=argparse.BooleanOptionalAction, default=True, help="shorten each failure (default: yes)")
    return parser


def _print(text: str) -> None:
    print(text, flush=True)


if __name__ == "__main__":
    sys.exit(main())
