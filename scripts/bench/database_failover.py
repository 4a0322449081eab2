"""Compares the time without commits after a power cut of PostgreSQL's writer with Patroni's, and counts lost rows.

    .venv/bin/python -m scripts.bench.database_failover [--rounds 5] [--only hivemind copies patroni]

hivemind   a volume with two copies, and `database: postgres`
copies     the same without that line
patroni    Debian's Patroni and etcd with their defaults, so with asynchronous replicas

Requires root, and what the lab needs. One contender after the other runs Debian's PostgreSQL on the same three hosts.
A client for each host writes all the time, and the time ends with the first commit at another machine. Hivemind's
clients use the published port, and in every other round its writer is the leader. Patroni's clients try their own
host's server ten times a second, so its time lacks the health checks of the proxy that a real site would need.
"""

import argparse
import os
import random
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Protocol

from scripts.bench.database_peers import PATRONI_LOOP_S, Patroni
from scripts.bench.requirements import require_lab, require_programs
from scripts.drill.database import Database
from scripts.drill.tally import Ack, Tally, count
from scripts.drill.writers import Session, Writers
from tests.e2e.copied_databases import NOT_YET, WAIT_S, Site, open_site, why_no_databases
from tests.support.postgres import find_postgres
from tests.support.postgres_images import make_archive, name_image, why_missing
from tests.support.waiting import wait_until

CONTENDERS = ("hivemind", "copies", "patroni")
_ROWS_AROUND = 100
"""How many rows are written before a power cut, and after it."""


@dataclass(frozen=True)
class Round:
    """`pause_s` lasts from the power cut to the first commit at another machine."""

    pause_s: float
    tally: Tally


class Contender(Protocol):
    """A running database with the drill's tables."""

    database: Database

    def list_routes(self) -> list[Callable[[], Session]]: ...

    def prepare(self, round_number: int) -> int:
        """Wait until the database would fail over, and return the host of its writer."""

    def rejoin(self, number: int) -> None:
        """Start what a host that has been powered on does not start automatically."""


class OnCopies:
    def __init__(self, site: Site, major: int, *, is_managed: bool) -> None:
        self.database = Database(site.call, image=name_image(major), port=15432, is_managed=is_managed)
        self._site = site
        site.deploy(self.database, node=2, copies=2)

    def list_routes(self) -> list[Callable[[], Session]]:
        return [partial(self.database.connect, node.address) for node in self._site.cluster.nodes]

    def prepare(self, round_number: int) -> int:
        site, database, cluster = self._site, self.database, self._site.cluster
        present, leader = cluster.number_of(site.wait_protected(database)["writer"]), cluster.leader(site.door)
        followers = [each for each in (present, *cluster.numbers) if each != leader]
        writer = leader if round_number % 2 else followers[0]
        if writer != present:
            database.call("POST", "/volumes/data/move", {"node": cluster.node(writer).name})
            site.wait_protected(database, writer)
        if database.is_managed:
            wait_until(database.find_confirmer, WAIT_S, "synchronous commits", poll_s=0.5, errors=NOT_YET)
        return writer

    def rejoin(self, number: int) -> None:
        pass


class OnPatroni:
    def __init__(self, site: Site, major: int) -> None:
        self._cluster = site.cluster
        self._patroni = Patroni(site, major)
        self.database = self._patroni.database
        for number in site.cluster.numbers:
            self._patroni.start(number)
        self.database.create_tables(site.cluster.node(self._patroni.wait_primary()).address)

    def list_routes(self) -> list[Callable[[], Session]]:
        nodes = map(self._cluster.node, self._cluster.numbers)
        return [partial(self._patroni.connect, node.host, node.name) for node in nodes]

    def prepare(self, round_number: int) -> int:
        return self._patroni.wait_primary()

    def rejoin(self, number: int) -> None:
        self._patroni.start(number)


def wait_rows(writers: Writers, start: int, is_wanted: Callable[[str], bool]) -> list[Ack]:
    """Wait for enough rows of the wanted nodes from the index `start` on, and return them."""

    def find() -> list[Ack]:
        acks = [ack for ack in writers.acks[start:] if is_wanted(ack.node)]
        return acks if len(acks) >= _ROWS_AROUND else []

    return wait_until(find, WAIT_S, lambda: f"rows; the clients' last error is {writers.last_error}", poll_s=0.2)


def cut_writer(site: Site, contender: Contender, writers: Writers, number: int) -> Round:
    name = site.cluster.node(number).name
    wait_rows(writers, len(writers.acks), lambda node: node == name)
    start = len(writers.acks) - 1
    # Power fails at any point between two renewals of a lease, and Patroni's are the rarest.
    time.sleep(random.uniform(0, PATRONI_LOOP_S))
    cut_s = time.time()
    site.cut_power(number)
    later = wait_rows(writers, start, lambda node: node != name)
    pause_s = min(ack.answered_s for ack in later) - cut_s
    if pause_s < 0:
        raise SystemExit("the writer changed without a fault: the machine is too busy for this benchmark")
    address = site.cluster.node(site.cluster.number_of(later[-1].node)).address
    acks = writers.acks[start:]
    stored = wait_until(partial(contender.database.read_numbers, address), WAIT_S, "the rows", errors=NOT_YET)
    if damage := contender.database.check(address):
        raise SystemExit(f"the database is damaged: {damage}")
    return Round(pause_s, count(acks, stored))


def measure(site: Site, name: str, major: int, rounds: int) -> list[Round]:
    contender = OnPatroni(site, major) if name == "patroni" else OnCopies(site, major, is_managed=name == "hivemind")
    found = []
    with Writers(contender.list_routes()) as writers:
        for number in range(rounds):
            writer = contender.prepare(number)
            role = (
                "" if name == "patroni" else " (leader)" if writer == site.cluster.leader(site.door) else " (follower)"
            )
            found.append(cut_writer(site, contender, writers, writer))
            print(f"{name}, round {number + 1}{role}: {found[-1].pause_s:.1f} s, {format_rows(found[-1:])}", flush=True)
            site.power_on(writer)
            contender.rejoin(writer)
    contender.database.remove()
    return found


def format_rows(rounds: Sequence[Round]) -> str:
    tallies = [each.tally for each in rounds]
    lost = f"{sum(len(tally.lost) for tally in tallies)} of {sum(tally.acknowledged for tally in tallies)}"
    rivals = sum(tally.rivals for tally in tallies)
    return f"{lost} acknowledged rows lost" + (f", {rivals} rows from a second writer" if rivals else "")


def report(results: dict[str, list[Round]]) -> None:
    medians_s = {}
    for name, rounds in results.items():
        pauses_s = [each.pause_s for each in rounds]
        medians_s[name] = median(pauses_s)
        print(f"{name}: {medians_s[name]:.1f} s ({min(pauses_s):.1f} to {max(pauses_s):.1f}), {format_rows(rounds)}")
    if theirs_s := medians_s.pop("patroni", None):
        for name, ours_s in medians_s.items():
            print(f"{name}/patroni: {ours_s / theirs_s:.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", nargs="+", choices=CONTENDERS, default=CONTENDERS)
    options = parser.parse_args()
    # Patroni comes last, because its servers stay until the lab ends.
    names = [name for name in CONTENDERS if name in options.only]
    server = find_postgres()
    if server is None:
        sys.exit(why_no_databases())
    major = int(server.name)
    require_programs(*(("patroni", "etcd") if "patroni" in names else ()))
    require_lab(why_no_databases(), why_missing(major))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory() as folder, open_site(Path(folder)) as site:
        for host in site.cluster.lab.hosts:
            host.engine.load_image(make_archive(major))
        results = {name: measure(site, name, major, options.rounds) for name in names}
    report(results)
    print(f"medians of {options.rounds} rounds; PostgreSQL {major}; load {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
