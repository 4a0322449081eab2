"""The command line of the history test: `scripts/sim histories --help`."""

import tests.support.simulated.wall_clock  # noqa: F401

# isort: split
import argparse
import itertools
import statistics
import sys
from collections import Counter, defaultdict

from tests.sim.cluster.histories.generation import SITUATIONS, draw_history, list_overlaps
from tests.sim.cluster.histories.notation import SOURCES, History, parse_history
from tests.sim.cluster.histories.runner import Result, check_steps, run_history
from tests.sim.cluster.histories.shrinking import shrink


def main() -> int:
    """Return 1 if a history has broken an invariant."""
    arguments = _make_parser().parse_args()
    results, cpu_s = Counter[str](), defaultdict[int, list[float]](list)
    for history in _list_histories(arguments):
        result = run_history(history)
        if arguments.replay:
            _print("\n".join(result.trace if arguments.trace else result.record.lines))
        name = _classify(result)
        results[name] += 1
        cpu_s[history.nodes].append(result.cpu_s)
        _print(f"{name} ({result.cpu_s:.1f} s): {history}")
        if name != "passed":
            _print(f"    {result.record.violation}")
            if arguments.shrink:
                shortest = shrink(history, lambda each, name=name: _classify(run_history(each)) == name)
                _print(f"    ./scripts/sim histories --replay '{shortest}'")
    for name, count in results.most_common():
        _print(f"{count:5} {name}")
    for nodes, times in sorted(cpu_s.items()):
        _print(f"{len(times)} histories on {nodes} node(s): {statistics.mean(times):.1f} s of CPU each")
    return int(any(name != "passed" for name in results))


def _classify(result: Result) -> str:
    violation = result.record.violation
    return "passed" if violation is None else f"FAILED {violation.invariant}"


def _list_histories(arguments: argparse.Namespace) -> list[History]:
    if arguments.replay:
        return arguments.replay
    if arguments.overlaps is not None:
        return [history for name, history in list_overlaps() if name in (arguments.overlaps or SITUATIONS)]
    drawn = (draw_history(seed, arguments.nodes) for seed in itertools.count(arguments.seed))
    return list(itertools.islice((each for each in drawn if arguments.source in (None, each.source)), arguments.seeds))


def _make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="scripts/sim histories", description="Run histories of commands and faults on simulated clusters."
    )
    add = parser.add_argument
    add("--seed", type=int, default=0, help="first seed (default: 0)")
    add("--seeds", type=int, default=20, help="number of random histories (default: 20)")
    add("--nodes", type=int, choices=(1, 3), help="cluster size (default: drawn from the seed)")
    add("--source", choices=SOURCES, help="run only the seeds in which two further stacks mount this")
    add("--overlaps", nargs="*", choices=SITUATIONS, help="run each command in these situations (default: all)")
    add("--replay", nargs="+", type=_read_history, metavar="TEXT", help="run these histories, and print their events")
    add("--trace", action="store_true", help="with --replay: print the daemons' logs too")
    add("--shrink", action=argparse.BooleanOptionalAction, default=True, help="shorten each failure (default: yes)")
    return parser


def _read_history(text: str) -> History:
    try:
        history = parse_history(text)
        check_steps(history)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return history


def _print(text: str) -> None:
    print(text, flush=True)


if __name__ == "__main__":
    sys.exit(main())
