"""Compares a deploy among the apps of many tenants with one among as many apps of a single tenant.

    .venv/bin/python -m scripts.bench.tenants [--tenants 100] [--apps 10000] [--rounds 200] [--isolation soft]

Prints the CPU time of a replica for the log entry that deploys an app, and for the packet rules after its container has
started. Both clusters take turns, so that the ratio does not depend on the machine's speed of the moment.
"""

import argparse
import time
from collections.abc import Callable
from statistics import median
from typing import Any

from msgspec.structs import replace

from consensus import commands as c
from consensus.model.overlay_network import OverlayMode
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.model.tenant import Quotas, Tenant
from runtime.network.nft.compiler import RulesetCompiler
from tests.consensus.making import ADMIN, Feed, facts, spec

_AT_ONCE = 200
"""As many replicas as the leader places in one command."""


class Deploys:
    """A cluster whose `apps` run, each with one container, evenly among the namespaces of `tenants`."""

    def __init__(self, tenants: int, apps: int, isolation: Any) -> None:
        self._feed = Feed()
        self._tenants = tenants
        self._made = 0
        self._compiler = RulesetCompiler("n1")
        about = replace(facts(1), overlay=OverlayMode.VXLAN)
        self._feed.accepted(c.AddNode("n1", about), c.StartNode("n1", "b1", about))
        times = {"created_at_s": 1.0, "updated_at_s": 1.0}
        for number in range(tenants):
            name = f"t{number}"
            quotas = Quotas(cpu_limit=1e6, memory_limit="1000T", max_containers=10**6, max_services=10**6)
            row = Tenant(id=name, name=name, namespaces=[name], owner_id=ADMIN.id, resource_quotas=quotas, **times)
            self._feed.accepted(c.CreateTenant(replace(row, isolation_level=isolation)))
        names: list[str] = []
        while self._made < apps:
            names += [self.deploy() for _ in range(min(_AT_ONCE, apps - self._made))]
            self._start(names[-_AT_ONCE:])
        self._compiler.update(self._feed.state, names, {})

    def deploy(self) -> str:
        """Deploy an app, and return its key."""
        self._made += 1
        namespace = f"t{self._made % self._tenants}"
        self._feed.accepted(c.DeployApp(spec(f"a{self._made}", 1, namespace=namespace)))
        return f"{namespace}/a{self._made}"

    def _start(self, apps: list[str]) -> None:
        tasks = {task.id: task for app in apps for task in self._feed.tasks(app)}
        self._feed.accepted(c.PlaceTasks([c.Placement(task_id, "n1") for task_id in tasks]))
        reports = []
        for number, task_id in enumerate(tasks, self._made - len(tasks)):
            address = f"10.244.{number // 250}.{number % 250 + 2}"
            status = TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, ip_address=address)
            reports.append(c.TaskReport(task_id, status))
        self._feed.accepted(c.ReportTasks("n1", reports))

    def measure(self) -> tuple[float, float]:
        """The CPU seconds for a deploy, and for the packet rules."""
        app = ""

        def deploy() -> None:
            nonlocal app
            app = self.deploy()

        deployed_s = _cpu_s(deploy)
        self._start([app])
        return deployed_s, _cpu_s(lambda: self._compiler.update(self._feed.state, [app], {}))


def _cpu_s(run: Callable[[], object]) -> float:
    began_s = time.process_time()
    run()
    return time.process_time() - began_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tenants", type=int, default=100)
    parser.add_argument("--apps", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=200)
    parser.add_argument("--isolation", choices=("soft", "network_only"), default="soft")
    settings = parser.parse_args()
    many, one = (Deploys(count, settings.apps, settings.isolation) for count in (settings.tenants, 1))
    rounds = [(many.measure(), one.measure()) for _ in range(settings.rounds)]
    for index, step in enumerate(("deploy", "packet rules")):
        ours, alone = (median(pair[which][index] for pair in rounds) for which in (0, 1))
        print(
            f"{step}: {ours * 1000:.3f} ms with {settings.tenants} tenants, {alone * 1000:.3f} ms with one:"
            f" {ours / alone:.2f}"
        )


if __name__ == "__main__":
    main()
