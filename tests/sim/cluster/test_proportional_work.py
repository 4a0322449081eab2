"""Tests that a daemon's work grows with the size of a change, not with the size of the cluster.

Each change is made in a small cluster, and again after that has grown tenfold. A function that then visits more rows
scans a table. The parts that need the overlay are in tests/runtime/network/test_rows_visited.py.
"""

import gc
import sys
import time
from typing import NamedTuple

import msgspec
import pytest

from consensus import commands
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Change
from consensus.model.secret import DataKey, SealedValue, Secret
from consensus.outcomes import Refusal
from consensus.replica.watch import AppliedIndexWatch
from consensus.store import state as state_module
from hivemind.node.components.wiring import NodeComponents
from runtime.proxy.driver import ProxyDriver
from tests.support.row_visits import Visits, count_visits, find_growth, list_growth
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

FEW, MANY = 6, 60
SETTLE_S = 5
SLACK = 40
"""Timers and batches make the counts differ a little. One scan of the larger state adds at least MANY - FEW."""


class Stage:
    """Makes changes by commands at the leader. The API's own work is judged in tests/api."""

    def __init__(self, cluster, cores):
        self.cluster, self.cores = cluster, cores

    @property
    def state(self):
        return self.cores[0].fsm.state

    def propose(self, command):
        outcome = self.cluster.loop.run(self.cores[0].proposer.propose, command).outcome
        assert not isinstance(outcome, Refusal), outcome

    def deploy(self, name, **fields):
        common = {"name": name, "image": "sleeper", "resolve_image": False, "command": ["sleep", "86400", name]}
        small = {"resources": {"cpu": 0.001, "memory": "6M"}}
        self.propose(commands.DeployApp(msgspec.convert({**common, **small, **fields}, AppSpec)))

    def list_processes(self, name):
        return [process for process in self.cluster.list_running() if process.argv[-1] == name]

    def run(self, name, **fields):
        self.deploy(name, **fields)
        wait_until(lambda: self.list_processes(name), 60, f"{name} runs")

    def grow(self, numbers):
        for command in list_growth(lambda: self.state, numbers, replicas=0):
            self.propose(command)
        for number in numbers:
            self.deploy(f"running-{number}", replicas=2)
        wait_until(lambda: all(task.serving for task in self.state.tasks.values()), 120, "all replicas serve")
        time.sleep(SETTLE_S)


def start_app(stage, name):
    stage.run(name)


def start_app_with_volume(stage, name):
    stage.run(f"{name}-db", volumes=[{"name": name, "mount_path": "/data"}])


def update_app(stage, name):
    stage.propose(commands.CreateDeployment(app=name, change=Change(image="sleeper:2"), execute=True))
    wait_until(lambda: not stage.state.apps[name].rollout, 120, "the rollout ends")


def report_status(stage, name):
    (process,) = stage.list_processes(name)
    stage.cluster.loop.call(process.scope.cancel)
    wait_until(lambda: stage.list_processes(name) not in ([], [process]), 60, "the replica is restarted")


def add_domain(stage, name):
    stage.deploy(f"{name}-site", replicas=0, ports=[{"container_port": 80}], routes=[{"domain": f"{name}.test"}])
    wait_until(lambda: getattr(stage.state.certificates.get(f"{name}.test"), "issued", None), 60, "a certificate")


def add_secret(stage, name):
    own = {"created_by": "admin", "updated_by": "admin", "created_at_s": 1.0, "updated_at_s": 1.0}
    value = SealedValue(sealed=b"sealed", data_key=DataKey(id="filler", key_sealed=b"key", created_at_s=1.0))
    stage.propose(commands.CreateSecret(row=Secret(name=name, **own), value=value))


def wait_for_room(stage, name):
    stage.deploy(f"{name}-huge", resources={"cpu": 999})
    time.sleep(SETTLE_S)
    stage.propose(commands.DeleteApp(f"{name}-huge"))


def label_node(stage, name):
    with stage.cluster.client(1) as client:
        client.patch(f"/api/nodes/{stage.cores[0].node_id}/labels", json={"labels": {"size": name}}).raise_for_status()


def delete_app(stage, name):
    stage.propose(commands.DeleteApp(name))
    wait_until(lambda: name not in stage.state.task_ids_by_app, 60, "its replicas are gone")


def stay_idle(stage, name):
    time.sleep(60)


CHANGES = (
    start_app,
    start_app_with_volume,
    update_app,
    report_status,
    add_domain,
    add_secret,
    wait_for_room,
    label_node,
    delete_app,
    stay_idle,
)

MEASUREMENTS = ("runtime/usage_history/sampler.py:UsageSampler.sample", "runtime/volumes/free_space.py:map_writers")
"""These run on timers, for the containers of their own node."""
EXCEPTIONS = {
    # HAProxy's configuration is one file, and certificates are planned together. Both happen in threads.
    add_domain: (
        "tests/sim/cluster/test_proportional_work.py:work",
        "consensus/queries/network/certificates.py",
        "hivemind/certificates/",
        "runtime/supervision/error_boundary.py:leave_out_failing",
    ),
    # Any app with several replicas may be spread better over changed nodes.
    label_node: (
        "hivemind/orchestrator/placing/rebalance_trigger.py",
        "hivemind/orchestrator/scheduler/balance.py",
        "hivemind/orchestrator/reconciler_stages.py:_size",
        "consensus/queries/network/endpoints.py:is_reached_at_own_nodes",
        "consensus/queries/network/isolation_needs.py:_is_selected",
    ),
}


class Work(NamedTuple):
    visits: Visits
    woken: set[str]
    """The functions that waited for whatever entry came next."""


def list_old_states(state):
    """Return the states of this cluster that are still in memory, although they are from before its growth."""
    gc.collect()
    states = (each for each in gc.get_objects() if type(each) is type(state) and each.cluster is not None)
    return [len(each.apps) for each in states if each.cluster.id == state.cluster.id and len(each.apps) < MANY]


@pytest.fixture(scope="module")
def work(tmp_path_factory):
    """By change, the Work in the small and in the large cluster."""
    cores, found, woken = [], {change: [] for change in CHANGES}, set()
    make_parts, wait_past = NodeComponents.__init__, AppliedIndexWatch.wait_past_index

    def note_waiter(watch, index):
        woken.add(sys._getframe(1).f_code.co_qualname)
        return wait_past(watch, index)

    def note_core(parts, core, membership):
        cores.append(core)
        make_parts(parts, core, membership)

    async def configure_haproxy(_driver, state, targets, _nursery):
        """Stands in for the program, whose configuration has all routes."""
        return [target.app for target in targets if target.app not in state.apps]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ProxyDriver, "_apply_targets", configure_haproxy)
        patch.setattr(NodeComponents, "__init__", note_core)
        patch.setattr(AppliedIndexWatch, "wait_past_index", note_waiter)
        with SimulatedCluster(nodes=2, data_dir=tmp_path_factory.mktemp("cluster")) as cluster:
            stage = Stage(cluster, cores)
            for name, numbers in (("few", range(FEW)), ("many", range(FEW, MANY))):
                stage.grow(numbers)
                for change in CHANGES:
                    woken.clear()
                    with count_visits(through=[state_module]) as counted:
                        change(stage, name)
                        time.sleep(SETTLE_S)
                    found[change].append(Work(counted, set(woken)))
            assert not stage.state.alerts
            assert not list_old_states(stage.state), "a sleeping part keeps a State in memory"
    return found


@pytest.mark.parametrize("change", CHANGES, ids=lambda change: change.__name__)
def test_no_function_visits_more_rows_in_a_larger_cluster(work, change):
    few, many = work[change]
    allowed = (*MEASUREMENTS, *EXCEPTIONS.get(change, ()))
    growth = find_growth(few.visits, many.visits, slack=SLACK)
    assert not {caller: counts for caller, counts in growth.items() if not caller.startswith(allowed)}


@pytest.mark.parametrize("change", EXCEPTIONS, ids=lambda change: change.__name__)
def test_each_exempted_function_still_does_a_detectable_scan(work, change):
    few, many = work[change]
    growth = find_growth(few.visits, many.visits, slack=SLACK)
    assert [each for each in EXCEPTIONS[change] if not any(caller.startswith(each) for caller in growth)] == []


def test_only_the_orchestrator_wakes_at_each_log_entry(work):
    assert work[add_secret][1].woken - {"AppliedIndexWatch.wait_for"} == {"LeaderTermLoop._follow_replica"}
