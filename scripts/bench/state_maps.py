"""Compares the replicated state in its own maps with the same state in those of `immutables`, a HAMT written in C.

    .venv/bin/python -m scripts.bench.state_maps [--apps 2000] [--rounds 7]

Each app is deployed with three replicas, which are placed and reported as running. A process for each kind of map
applies these entries, in turns of a few milliseconds, then encodes and decodes a snapshot, and scans the tasks. Prints
the medians of the ratios of their CPU times; below 1, the own maps are faster.
"""

import argparse
import multiprocessing
import time
from collections import defaultdict
from collections.abc import Iterator
from importlib.util import find_spec
from multiprocessing.connection import Connection
from statistics import median

_ENTRIES_PER_TURN = 50
_NODES = 10


def make_entries(apps: int) -> list[bytes]:
    from msgspec.structs import replace

    from consensus import commands
    from consensus.log.entry import Entry, decode, encode
    from tests.consensus.making import Feed, running, spec

    feed = Feed()
    nodes = feed.add_nodes(_NODES)
    for number in range(apps):
        name = f"app-{number}"
        feed.accepted(commands.DeployApp(spec(name, 3)))
        ids = [task.id for task in feed.tasks(name)]
        feed.accepted(commands.PlaceTasks([commands.Placement(each, nodes[number % _NODES]) for each in ids]))
        feed.report(running(), *ids)
    # As a real proposer does, each entry lets the state machine forget the earlier answers.
    entries = [entry for entry in map(decode, feed.entries) if isinstance(entry, Entry)]
    return [piece for entry in entries for piece in encode(replace(entry, answered_below=entry.id.number))]


def do_work(entries: list[bytes], rounds: int) -> Iterator[str]:
    """Yield the name of each turn's work after doing it."""
    from consensus.replica import snapshot
    from consensus.replica.state_machine import StateMachine

    machine = StateMachine()
    yield ""
    for index, entry in enumerate(entries, 1):
        machine.apply(index, entry)
        if index % _ENTRIES_PER_TURN == 0:
            yield "apply entries"
    assert machine.fault is None, machine.fault
    for _ in range(rounds):
        data = machine.freeze()()
        yield "encode a snapshot"
        state = snapshot.decode(data).state
        yield "decode a snapshot"
        assert sum(task.is_finished_job_attempt for task in state.tasks.values()) == 0
        yield "scan all tasks"
        assert all(state.list_app_tasks(name) for name in state.apps)
        yield "look up each app's tasks"


def serve_turns(connection: Connection, entries: list[bytes], rounds: int, foreign: bool) -> None:
    if foreign:
        import immutables

        from consensus.store import persistent_map

        vars(persistent_map).update(Map=immutables.Map, EMPTY=immutables.Map())
    turns = do_work(entries, rounds)
    work: str | None = ""
    while work is not None:
        connection.recv()
        began_s = time.process_time()
        work = next(turns, None)
        connection.send((work, time.process_time() - began_s))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--apps", type=int, default=2000)
    parser.add_argument("--rounds", type=int, default=7)
    settings = parser.parse_args()
    if find_spec("immutables") is None:
        raise SystemExit("this benchmark needs immutables: pip install immutables")
    entries, context = make_entries(settings.apps), multiprocessing.get_context("spawn")
    sides = []
    for foreign in (False, True):
        here, there = context.Pipe()
        context.Process(target=serve_turns, args=(there, entries, settings.rounds, foreign), daemon=True).start()
        sides.append(here)
    ratios = defaultdict(list)
    while True:
        results = []
        for side in sides:
            side.send(None)
            results.append(side.recv())
        (work, own_s), (_, foreign_s) = results
        if work is None:
            break
        if work:
            ratios[work].append(own_s / foreign_s)
    for work, each in ratios.items():
        print(f"{work}: {median(each):.2f}")


if __name__ == "__main__":
    main()
