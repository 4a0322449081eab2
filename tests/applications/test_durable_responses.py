"""Tests durable responses with Gitea, WordPress and ntfy under constant load, during power cuts and network partitions.

Every other victim is the leader, and each has a volume of every application. HIVEMIND_FAULTS sets the number of faults.
"""

import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from tests.applications.application import FAILURES
from tests.applications.gitea import Gitea
from tests.applications.ntfy import Ntfy
from tests.applications.platforms import Hivemind, open_platform
from tests.applications.wordpress import WordPress
from tests.e2e.copied_databases import NOT_YET, Site
from tests.support.waiting import WaitTimeout, wait_until

FAULTS = int(os.environ.get("HIVEMIND_FAULTS", "20"))
WAIT_S = 300.0
VOLUMES = {"gitea": ("files", "database"), "wordpress": ("files", "database"), "ntfy": ("messages",)}
pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy]


class Faults:
    """Causes faults while clients use the applications.

    Attributes:
        problems: the faults that could not be caused, or from which the applications did not recover.
        unserved: the number of requests that failed without reaching a replica.
    """

    def __init__(self, platform, applications):
        self.platform, self.cluster, self.site = platform, platform.cluster, Site(platform.cluster, ExitStack())
        self.applications = applications
        self.problems, self.unserved, self._is_durable = [], 0, False
        self._volumes = {each.name: VOLUMES[each.name] for each in applications}
        self._rng = random.Random(0)
        for application in self.applications:
            application.visitor.timeout = 150
            application.visitor.keep_alive()

    def enable_durable_responses(self):
        self._wait_protected()
        self._is_durable = True
        for application in self.applications:
            application.acknowledged.clear()
            template = self.platform.find_template(application.name)
            self.platform.run("catalog", "install", str(template), "--durable-responses")
            assert self.platform.get(f"/stacks/{application.name}")["durable_responses"]

    def inject_fault(self, number):
        """Cause one fault, end it, and print a line. Returns the lost writes; other trouble goes to `problems`."""
        is_cut, lost = number // 2 % 2 == 0, []
        counts = [len(each.acknowledged) for each in self.applications]
        line = f"fault {number + 1}, {'power cut' if is_cut else 'partition'}"
        try:
            with ExitStack() as repairs:
                line += self._cause_fault(self._prepare(of_leader=bool(number % 2)), repairs, is_cut=is_cut)
                lost = self.list_lost(counts)
                written = sum(len(each.acknowledged) for each in self.applications) - sum(counts)
                line += f"; of {written} acknowledged writes, lost {lost}"
        except (WaitTimeout, AssertionError, *NOT_YET, *FAILURES) as error:
            line += f"; FAILED: {error!r}"
            self.problems.append(line)
        print(line, flush=True)
        return lost

    def _cause_fault(self, victim, repairs, *, is_cut):
        """Return a summary once all applications acknowledge writes again."""
        cluster, site = self.cluster, self.site
        site.away.add(victim)
        repairs.callback(site.wait_all_nodes_ready)
        survivors = sorted(set(cluster.numbers) - {victim})
        for application in self.applications:
            application.visitor.address = cluster.node(self._rng.choice(survivors)).address
        with self._keep_visiting() as failures:
            self._wait_for_writes()
            role = "leader" if cluster.leader(site.door) == victim else "follower"
            # Other routes may send a request on an idle connection to the victim.
            stacks = self._volumes if self._is_durable else ()
            silenced = [name for name in stacks if self._find_web(name) == cluster.node(victim).name]
            began_s = time.monotonic()
            if is_cut:
                site.cut_power(victim)
                repairs.callback(self._boot, victim)
            else:
                cluster.lab.partition([victim], survivors)
                repairs.callback(cluster.lab.unpartition)
            struck_s = time.monotonic()
            self._wait_for_replicas(lambda copies: copies["writer"] != cluster.node(victim).name)
            self._wait_for_writes()
            took_s = time.monotonic() - began_s
        for name, at_s, duration_s, error in failures[:10]:
            print(f"  {name}, sent at {at_s - began_s:+.1f} s, failed after {duration_s:.1f} s: {str(error)[:120]!r}")
        unserved = sum(
            has_status(error, 503) or (name.split()[0] in silenced and at_s > struck_s and not has_status(error, 500))
            for name, at_s, _, error in failures
        )
        self.unserved += unserved
        return f" of a {role}: {took_s:.0f} s, {len(failures)} failed requests ({unserved} have reached no replica)"

    def _find_web(self, stack):
        containers = self.site.call("GET", f"/containers?namespace={stack}&app=web")["containers"]
        return next(each["node_id"] for each in containers if each["status"] == "running")

    def _boot(self, number):
        with self.platform.trust_registry():
            self.site.boot(number)

    def list_lost(self, counts=None):
        """`counts`: how many of each application's first writes to skip."""
        pairs = zip(self.applications, counts or [0] * len(self.applications), strict=True)
        return [f"{each.name} {key}" for each, count in pairs for key in each.list_lost(each.acknowledged[count:])]

    def _prepare(self, *, of_leader):
        """Return the victim, once it writes a volume of each stack and all volumes would fail over."""
        self._wait_protected()
        leader = self.cluster.leader(self.site.door)
        victim = leader if of_leader else self._rng.choice([each for each in self.cluster.numbers if each != leader])
        node, moved = self.cluster.node(victim).name, False
        for stack, volumes in self._volumes.items():
            if all(self._read_replication(stack, volume)["writer"] != node for volume in volumes):
                self.site.call("POST", f"/volumes/{self._rng.choice(volumes)}/move?namespace={stack}", {"node": node})
                moved = True
        if moved:
            self._wait_protected()
        return victim

    def _read_replication(self, stack, volume):
        return self.site.call("GET", f"/volumes/{volume}?namespace={stack}")["replication"]

    def _wait_for_replicas(self, condition):
        for place in ((stack, volume) for stack, volumes in self._volumes.items() for volume in volumes):
            wait_until(
                lambda place=place: condition(self._read_replication(*place)),
                WAIT_S,
                lambda place=place: f"{place}: {self._read_replication(*place)}",
                poll_s=1.5,
                errors=NOT_YET,
            )

    def _wait_protected(self):
        self._wait_for_replicas(
            lambda copies: copies["auto_failover"] and not copies["move"] and copies["ready"] == copies["wanted"]
        )
        for application in self.applications:
            application.wait_until_served()

    def _wait_for_writes(self):
        counts = {each: len(each.acknowledged) + 2 for each in self.applications}

        def list_stuck():
            return [each.name for each, count in counts.items() if len(each.acknowledged) < count]

        wait_until(lambda: not list_stuck(), WAIT_S, lambda: f"writes to {list_stuck()}")

    @contextmanager
    def _keep_visiting(self):
        failures, stop = [], threading.Event()

        def repeat(name, request, pause_s):
            while not stop.wait(pause_s):
                began_s = time.monotonic()
                try:
                    request()
                except FAILURES as error:
                    failures.append((name, began_s, time.monotonic() - began_s, error))

        with ThreadPoolExecutor(2 * len(self.applications)) as pool:
            clients = [pool.submit(repeat, f"{each.name} write", each.write, 0.3) for each in self.applications]
            clients += [pool.submit(repeat, f"{each.name} read", each.visit_home, 1.0) for each in self.applications]
            try:
                yield failures
            except BaseException:
                print(f"the last failed requests: {failures[-10:]}")
                raise
            finally:
                stop.set()
            for client in clients:
                client.result()


def has_status(error, status):
    """The proxy responds with 503 only to a request that it has passed to no replica, and never with 500."""
    return f"'{status} " in str(error) or f"error: {status}" in str(error)


@pytest.mark.timeout(1800)
@pytest.mark.guarantee
def test_sqlite_keeps_acknowledged_writes_through_a_power_cut(tmp_path):
    with open_platform(Hivemind, tmp_path, hosts=3) as platform:
        faults = Faults(platform, [ntfy := platform.install(Ntfy)])
        faults.enable_durable_responses()
        assert faults.inject_fault(0) == []
        assert faults.problems == []
        ntfy.check_data()


@pytest.mark.soak
@pytest.mark.timeout(1800 + 600 * FAULTS)
def test_acknowledged_writes_are_lost_only_without_durable_responses(tmp_path):
    with open_platform(Hivemind, tmp_path, hosts=3) as platform:
        gitea, wordpress, ntfy = map(platform.install, (Gitea, WordPress, Ntfy))
        gitea.set_up()
        wordpress.run_installer()
        faults = Faults(platform, [gitea, wordpress, ntfy])
        assert any(faults.inject_fault(number) for number in range(4)), "the control has lost nothing"
        faults.enable_durable_responses()
        lost = [key for number in range(FAULTS) for key in faults.inject_fault(number)]
        print("acknowledged:", {each.name: len(each.acknowledged) for each in faults.applications})
        assert lost == faults.list_lost() == []
        assert (faults.problems, faults.unserved) == ([], 0)
