"""Compares pgbench on a database that loses no commit with plain copies, and with PostgreSQL's synchronous standby.

    .venv/bin/python -m scripts.bench.database_commits [--rounds 7] [--seconds 6] [--only hivemind copies standby]

hivemind   a volume with two copies, and `database: postgres`
copies     the same without that line
standby    a primary and its synchronous standby on plain disks, in the hosts' own network

Requires root, and what the lab needs. All run the same image, with their writer on the same host. They take turns, and
the ratios are medians of the rounds' ratios. pgbench uses the servers' Unix sockets, so that no network hides the cost
of a commit. All hosts share this machine's cores and disk, so the second machine's work slows the first one down.
"""

import argparse
import os
import re
import signal
import subprocess
import tempfile
from collections import defaultdict
from pathlib import Path
from statistics import median
from typing import Protocol

from scripts.bench.database_peers import StandbyPair
from scripts.bench.requirements import require_lab
from scripts.bench.volume_copies import read_lag_s
from scripts.drill.database import Database
from tests.e2e.copied_databases import NOT_YET, WAIT_S, Site, open_site, why_no_databases
from tests.support.postgres_images import find_bin, make_archive, name_image, why_missing
from tests.support.waiting import wait_until

CONTENDERS = ("hivemind", "copies", "standby")
RATIOS = (("hivemind", "copies"), ("hivemind", "standby"), ("copies", "standby"))
_WRITER = 2

Rates = dict[tuple[int, str], list[float]]
"""The transactions per second of each round, by number of clients and contender."""


class Contender(Protocol):
    def start(self) -> None: ...

    def find_root(self) -> Path:
        """Return the root directory of the writer's container, as this process reaches it."""

    def is_synchronous(self) -> bool: ...

    def wait_caught_up(self) -> None:
        """Wait until the second machine has no work left, and protects the database."""


class OnCopies:
    def __init__(self, site: Site, database: Database) -> None:
        self._site = site
        self._database = database

    def start(self) -> None:
        self._site.deploy(self._database, node=_WRITER, copies=2)

    def find_root(self) -> Path:
        return self._site.find_root(self._database)

    def is_synchronous(self) -> bool:
        return self._database.is_managed and self._database.find_confirmer() is not None

    def wait_caught_up(self) -> None:
        self._site.wait_protected(self._database)
        wait_until(lambda: read_lag_s(self._database) < 2, WAIT_S, "the copy", poll_s=0.3)
        if self._database.is_managed:
            wait_until(self.is_synchronous, WAIT_S, "synchronous commits", poll_s=0.3, errors=NOT_YET)


def make_contender(site: Site, name: str, image: str) -> Contender:
    if name == "standby":
        return StandbyPair(site, image, primary=_WRITER, standby=3)
    port = 15432 + CONTENDERS.index(name)
    return OnCopies(site, Database(site.call, image=image, port=port, is_managed=name == "hivemind"))


def run_pgbench(major: int, contender: Contender, *arguments: str) -> str:
    server = ("--host", str(contender.find_root() / "run/postgresql"), "--username", "postgres")
    done = subprocess.run(
        [find_bin(major) / "pgbench", *server, *arguments, "postgres"], capture_output=True, text=True
    )
    if done.returncode:
        raise SystemExit(f"pgbench: {done.stderr}")
    return done.stdout


def measure(site: Site, options: argparse.Namespace) -> Rates:
    names = [name for name in CONTENDERS if name in options.only]
    contenders = {name: make_contender(site, name, name_image(options.major)) for name in names}
    for contender in contenders.values():
        contender.start()
        contender.wait_caught_up()
        run_pgbench(options.major, contender, "--initialize", f"--scale={options.scale}")
        contender.wait_caught_up()
    rates: Rates = defaultdict(list)
    for number in range(options.rounds):
        for clients in options.clients:
            first = number % len(names)
            for name in names[first:] + names[:first]:
                contender = contenders[name]
                # No database pays for the writes of the previous one.
                os.sync()
                load = ("--no-vacuum", f"--client={clients}", f"--time={options.seconds}")
                output = run_pgbench(options.major, contender, *load)
                if name != "copies" and not contender.is_synchronous():
                    raise SystemExit(f"{name} went on without a second machine, so its rate would be too high")
                rates[clients, name].append(float(re.findall(r"tps = ([\d.]+)", output)[0]))
                contender.wait_caught_up()
            figures = ", ".join(f"{name} {rates[clients, name][-1]:.0f}" for name in names)
            print(f"round {number + 1}, {clients} clients: {figures} transactions a second", flush=True)
    return dict(rates)


def report(rates: Rates, clients: int) -> None:
    found = {name: rates[clients, name] for name in CONTENDERS if (clients, name) in rates}
    figures = ", ".join(f"{name} {median(rounds):.0f}" for name, rounds in found.items())
    print(f"{clients} clients: {figures} transactions a second")
    for first, second in RATIOS:
        if first in found and second in found:
            ratios = [one / other for one, other in zip(found[first], found[second], strict=True)]
            print(f"  {first}/{second}: {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    # With a scale below the number of clients, they would mostly wait for each other's rows.
    for name, default in (("rounds", 7), ("seconds", 6), ("scale", 16), ("major", 18)):
        parser.add_argument(f"--{name}", type=int, default=default, help="(default: %(default)s)")
    parser.add_argument("--clients", type=int, nargs="+", default=[4, 16], help="(default: 4 16)")
    parser.add_argument("--only", nargs="+", choices=CONTENDERS, default=CONTENDERS)
    options = parser.parse_args()
    require_lab(why_no_databases(), why_missing(options.major))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory() as folder, open_site(Path(folder)) as site:
        for host in site.cluster.lab.hosts:
            host.engine.load_image(make_archive(options.major))
        rates = measure(site, options)
    for clients in options.clients:
        report(rates, clients)
    print(f"medians of {options.rounds} rounds; PostgreSQL {options.major}; load {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
