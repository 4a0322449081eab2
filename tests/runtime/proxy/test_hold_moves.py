"""Tests request holding at each step of a planned move, in any order of leader and node actions."""

import random
from itertools import product

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change
from consensus.model.task import Health, TaskState
from consensus.model.volume_group import VolumePolicy
from consensus.queries.volumes.volume_groups import list_placed_group_tasks
from hivemind.orchestrator.apps import replicas, rolling_replacement
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.volumes.group_planning import plan_volume_groups
from runtime.proxy.route_targets import TargetTable
from tests.consensus.making import running
from tests.hivemind.orchestrator.test_volume_groups import Cluster
from tests.runtime.proxy.test_hold_plan import ROUTES

VOLUMES = {"db": "data", "web": "files"}


class Site(Cluster):
    """Like many apps, web restarts if it finds no database while it starts."""

    def __init__(self, condition, **policy):
        super().__init__()
        for name in VOLUMES.values():
            self.create(name, **policy)
        self.deploy()
        needs = [Dependency(app="db", condition=condition)]
        self.deploy("web", ["files"], ports=[Port(80)], routes=ROUTES, depends_on=needs)

    def serves(self, app):
        return any(map(self.state.takes_traffic, self.tasks(app)))

    def list_steps(self):
        state = self.state
        yield from replicas.plan(state, state.apps)
        yield from rolling_replacement.plan(state, state.apps)
        yield from placement.plan(state, NodeLoadAndCoordinates())
        yield from plan_volume_groups(state, self.wall_s).commands
        for group in state.volume_groups.values():
            yield from (c.ReportMirror(group.id, group.epoch, m.node_id) for m in group.mirrors if not m.current)
            if group.handover and not group.is_stopping:
                yield c.StopForHandover(group.id, group.epoch, group.handover.since_s)
            elif group.handover and not list_placed_group_tasks(state, group):
                names = {name: f"hivemind_pool-{name}-{self.fsm.index}" for name in group.volumes}
                yield c.FinishHandover(group.id, group.epoch, group.handover.since_s, names)
        for task in state.tasks.values():
            if not task.wanted:
                yield c.ReportTasks(task.node_id, [], removed=[task.id])
            elif task.node_id and not task.serving:
                yield c.ReportTasks(task.node_id, [c.TaskReport(task.id, self.make_next_status(task))])

    def make_next_status(self, task):
        if task.status.state is not TaskState.RUNNING:
            return running(health=Health.STARTING)
        if task.app == "web" and not self.serves("db"):
            return running(task.status.restart_count + 1, Health.STARTING)
        return running(task.status.restart_count)

    def begin(self, move, app):
        volume = VOLUMES[app]
        if move == "drain":
            self.accepted(c.SetMaintenance(node_id="n1", enable=True, drain=True))
        elif move == "handover":
            self.accepted(c.BeginHandover(volume, "n3"))
        else:
            self.accepted(c.SetVolumePolicy(VolumePolicy(volume=volume, pooled=True, copies=1 + (move == "protect"))))
        if (move, app) == ("protect", "db"):
            managed = replace(self.state.apps[app].spec, database="postgres")
            self.accepted(c.CreateDeployment(app, Change(spec=managed), execute=True))


@pytest.mark.parametrize(
    ("move", "apps"), [*product(["pool", "protect", "handover"], ["web", "db", "web db"]), ("drain", "web db")]
)
def test_requests_are_held_exactly_while_the_app_or_its_database_is_unavailable(move, apps):
    for seed in range(12):
        site = Site(("started", "healthy")[seed % 2], **({"copies": 2} if move in ("handover", "drain") else {}))
        chance, table, touched, history = random.Random(seed), TargetTable(), {"web"}, []
        site.fsm.add_app_change_listener(touched.update)
        old = {task.id for app in apps.split() for task in site.tasks(app)}
        for app in apps.split():
            site.begin(move, app)
        while True:
            table.update(site.state, table.find_affected_apps(site.state, touched))
            touched.clear()
            assert bool(table.targets[0].hold) is not all(map(site.serves, VOLUMES)), (seed, history[-3:])
            if not (steps := sorted(site.list_steps(), key=repr)):
                break
            history.append(chance.choice(steps))
            site.accepted(history[-1])
            assert len(history) < 200, (seed, history[-3:])
        assert old.isdisjoint(site.state.tasks)
        assert not table.targets[0].hold
