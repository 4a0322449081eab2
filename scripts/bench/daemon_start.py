"""Compares the start of a daemon that has crashed with that of the last release.

    .venv/bin/python -m scripts.bench.daemon_start [--rounds 7] [--apps 200] [--containers 30]

Each version has three Docker hosts, with the same apps and with a database whose volume has a copy. The daemon of the
database's host, which does not lead, is killed and started at once. The times are from then until its API lists an
app, and until the database's fence in the kernel has a new lease. The versions take turns. On a busy machine, the
daemon's CPU time until then varies less.
"""

import argparse
import compileall
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median

import httpx2
import psutil

from hivemind.package_import_priority import NAMES
from runtime.network.nft import netlink
from runtime.volumes.fence.kernel import NftFence
from scripts.bench.requirements import require_lab
from tests.e2e.copied_databases import WAIT_S, Site, enter_netns, remove_pools, why_no_databases
from tests.e2e.lab_cluster import LabCluster
from tests.e2e.sqlite_database import sqlite_archive
from tests.lab.lab import Lab
from tests.lab.place import fresh_place
from tests.support.cluster import PROGRAM
from tests.support.leaders import followers, wait_all_voting
from tests.support.released import LAST_RELEASE, ROOT, released_program
from tests.support.waiting import wait_until

_POLL_S = 0.02


class Subject:
    """A cluster with its apps and its database."""

    def __init__(self, site: Site, apps: int, containers: int) -> None:
        self._site = site
        self._node = site.cluster.node(followers(site.cluster)[-1].number)
        spec = {"image": "busybox:local", "command": ["sleep", "86400"]}
        for number in range(apps):
            site.call("POST", "/deploy", {"name": f"app-{number}", "replicas": int(number < containers), **spec})
        running = "/containers?status=running&limit=1"
        wait_until(lambda: site.call("GET", running)["total"] == containers, WAIT_S, "the containers", poll_s=1)
        self._database = site.make_sqlite()
        site.deploy(self._database, node=self._node.number, copies=2)
        login = {"username": "admin", "password": site.cluster.admin_password}
        self._headers = {"Authorization": f"Bearer {site.call('POST', '/auth/login', login)['token']}"}

    def _open_fence(self) -> NftFence:
        def open_socket() -> NftFence:
            enter_netns(self._site.find_root(self._database).with_name("ns") / "net")
            return NftFence(netlink.open_socket())

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(open_socket).result()

    def restart(self) -> dict[str, float]:
        """Return the seconds until each sign of life, elapsed and of CPU."""
        self._site.wait_protected(self._database, self._node.number)
        with ExitStack() as stack:
            fence = self._open_fence()
            stack.callback(fence.release)
            client = stack.enter_context(closing(httpx2.Client(headers=self._headers, trust_env=False, verify=False)))
            self._node.kill9()
            ends_at_s = time.time() + fence.read().rest_s

            def serves() -> bool:
                try:
                    return client.get(f"{self._node.url}/api/apps?limit=1").status_code == 200
                except httpx2.TransportError:
                    return False

            def has_lease() -> bool:
                if not (rest_s := fence.read().rest_s):
                    raise SystemExit(f"the lease has run out:\n{self._node.log_tail()}")
                return time.time() + rest_s > ends_at_s + 0.1

            signs = {"the API": serves, "the lease": has_lease}
            began_s, times_s = time.perf_counter(), dict[str, float]()
            self._node.start()

            def has_all() -> bool:
                for name, holds in signs.items():
                    if name not in times_s and holds():
                        times_s[name] = time.perf_counter() - began_s
                        times_s[f"CPU until {name}"] = sum(psutil.Process(self._node.pid).cpu_times()[:2])
                return signs.keys() <= times_s.keys()

            wait_until(has_all, WAIT_S, lambda: f"more than {times_s}", poll_s=_POLL_S)
        self._site.wait_all_nodes_ready()
        return times_s


def open_subject(stack: ExitStack, folder: Path, program: tuple[str, ...], settings: argparse.Namespace) -> Subject:
    stack.callback(remove_pools, folder)
    lab = stack.enter_context(Lab(3, place=fresh_place()))
    for host in lab.hosts:
        host.engine.load_image(sqlite_archive())
    cluster = stack.enter_context(LabCluster(lab, data_dir=folder, program=program))
    wait_all_voting(cluster)
    return Subject(Site(cluster, stack), settings.apps, settings.containers)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in (("rounds", 7), ("apps", 200), ("containers", 30)):
        parser.add_argument(f"--{name}", type=int, default=default)
    settings = parser.parse_args()
    require_lab(why_no_databases())
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="hivemind-start-")))
        programs = {"now": PROGRAM, "before": released_program(folder / "release", LAST_RELEASE)}
        # As the installer does. The daemons of a lab write no bytecode.
        for clone in (ROOT, folder / "release"):
            for package in ("hivemind", *NAMES):
                compileall.compile_dir(clone / package, quiet=1)
        subjects = [open_subject(stack, folder / name, program, settings) for name, program in programs.items()]
        rounds = []
        for number in range(settings.rounds):
            rounds.append([subject.restart() for subject in subjects])
            figures = (f"{sign} {now_s:.2f} and {rounds[-1][1][sign]:.2f} s" for sign, now_s in rounds[-1][0].items())
            print(f"round {number + 1}: {', '.join(figures)}", flush=True)
    for sign in rounds[0][0]:
        pairs = [(now[sign], before[sign]) for now, before in rounds]
        now_s, before_s = (median(side) for side in zip(*pairs, strict=True))
        print(f"{sign}: {now_s:.2f} s beside {before_s:.2f} s of {LAST_RELEASE}: {median(a / b for a, b in pairs):.2f}")


if __name__ == "__main__":
    main()
