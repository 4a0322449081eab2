"""Compares pgbench on a plain volume, in the storage pool, and with a copy on a second host.

    .venv/bin/python -m scripts.bench.volume_copies [--rounds 9] [--seconds 6] [--clients 4]

Requires root, and what the lab needs. The three databases take turns, and the ratios are medians of the rounds' ratios.
pgbench uses the servers' Unix sockets, so that no network hides the cost of the disk. The copy's host shares this
machine's cores and disk with the writer, so a copy costs more here than between real machines.
"""

import argparse
import os
import re
import subprocess
import tempfile
from functools import partial
from pathlib import Path
from statistics import median

from scripts.bench.requirements import require_lab, require_programs
from scripts.drill.database import Database
from tests.e2e.copied_databases import WAIT_S, Site, open_site, why_no_databases
from tests.support.waiting import wait_until

VOLUMES = {"plain": {}, "pool": {"pooled": True}, "copy": {"copies": 2}}
RATIOS = (("pool", "plain"), ("copy", "pool"), ("copy", "plain"))


def run_pgbench(site: Site, database: Database, *arguments: str) -> str:
    command = ["pgbench", "--host", str(site.find_root(database) / "run/postgresql"), "--username", "postgres"]
    environment = {**os.environ, "PGPASSWORD": database.password}
    done = subprocess.run([*command, *arguments, "postgres"], env=environment, capture_output=True, text=True)
    if done.returncode:
        raise SystemExit(f"pgbench: {done.stderr}")
    return done.stdout


def read_lag_s(database: Database) -> float:
    (lag_s,) = (copy["lag_s"] for copy in database.read_replication()["copies"] if copy["role"] == "copy")
    return float("inf") if lag_s is None else float(lag_s)


def measure(site: Site, options: argparse.Namespace) -> dict[str, list[float]]:
    """Return the transactions per second of each round, by volume."""
    databases = {name: site.make_postgres() for name in VOLUMES}
    for name, database in databases.items():
        site.deploy(database, node=2, **VOLUMES[name])
        run_pgbench(site, database, "--initialize", f"--scale={options.scale}")
    site.wait_protected(databases["copy"])
    rates: dict[str, list[float]] = {name: [] for name in VOLUMES}
    lag_s = partial(read_lag_s, databases["copy"])
    for number in range(options.rounds):
        for name in [*VOLUMES][:: -1 if number % 2 else 1]:
            # No database pays for the writes of the previous one.
            os.sync()
            load = ("--no-vacuum", f"--client={options.clients}", f"--time={options.seconds}")
            output = run_pgbench(site, databases[name], *load)
            rates[name].append(float(re.findall(r"tps = ([\d.]+)", output)[0]))
            if name == "copy":
                behind_s = lag_s()
                wait_until(lambda: lag_s() < 2, WAIT_S, "the copy", poll_s=0.3)
        figures = ", ".join(f"{name} {found[-1]:.0f}" for name, found in rates.items())
        print(f"round {number + 1}: {figures} transactions a second; lag {behind_s:.1f} s", flush=True)
    return rates


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in (("rounds", 9), ("seconds", 6), ("clients", 4), ("scale", 10)):
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    require_programs("pgbench", "mkfs.btrfs")
    require_lab(why_no_databases())
    with tempfile.TemporaryDirectory() as folder, open_site(Path(folder)) as site:
        rates = measure(site, options)
    for first, second in RATIOS:
        ratios = [one / other for one, other in zip(rates[first], rates[second], strict=True)]
        print(f"{first}/{second}: {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
