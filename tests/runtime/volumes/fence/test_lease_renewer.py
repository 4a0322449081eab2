"""Tests fence leases across daemon restarts, container starts and volume group changes, under virtual time."""

import random

import pytest
import trio
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.health_check import HealthCheck
from consensus.model.node import NodeStatus
from consensus.model.side_container import SideContainer
from consensus.model.task import NETWORK_HOLDER, Health
from consensus.model.volume_group import LEASE_S, VolumePolicy
from runtime.tasks.health_observations import FENCED
from runtime.volumes.fence.plan import FencePlan
from tests.consensus.making import founded_machine
from tests.hivemind.orchestrator.test_volume_groups import make_replicated
from tests.runtime.volumes.fence.machine import NODE, Machine
from tests.support.jumping_clock import clock_without_threads


@pytest.fixture
def autojump_clock(monkeypatch):
    return clock_without_threads(monkeypatch)


def make_machine(failover="auto", **app):
    machine = Machine()
    machine.cluster.create(copies=2, failover=failover)
    machine.deploy(**app)
    return machine


def set_policy(machine, **policy):
    machine.cluster.accepted(c.SetVolumePolicy(VolumePolicy(volume="data", **{"copies": 2, **policy})))
    machine.plan()


def copy_replica(machine):
    fsm = founded_machine()
    fsm.restore(machine.cluster.fsm.freeze()())
    return fsm


async def check_passes(fence, duration_s):
    for _ in range(int(duration_s * 10)):
        assert fence.passes()
        await trio.sleep(0.1)


async def test_every_container_of_a_replica_is_fenced_from_its_start(autojump_clock):
    side = SideContainer(name="side", image="busybox")
    machine = make_machine(sidecars=[side])
    async with machine.daemon():
        await trio.sleep(5)
        assert machine.cluster.group.fence == "armed"
        for victim in ("", "side", NETWORK_HOLDER):
            machine.engine.die(machine.list_running()[victim].engine_id)
            await trio.sleep(20)
        assert machine.engine.first_instants == [True] * 6
        await check_passes(machine.fence, 2 * LEASE_S)


async def test_the_fence_of_a_replica_leaves_other_apps_alone(autojump_clock):
    machine = make_machine()
    machine.cluster.create("files", pooled=True)
    machine.deploy("web", ["files"])
    async with machine.daemon():
        await trio.sleep(5)
        machine.is_cut = True
        await trio.sleep(2 * LEASE_S)
        db, web = (machine.engine.by_task(machine.cluster.tasks(app)[0].id) for app in ("db", "web"))
        assert not machine.kernel.find(db).passes()
        assert machine.kernel.find(web).passes()


def test_a_network_holder_releases_replaced_data_only_when_no_container_mounts_it():
    plan = FencePlan(make_replicated().state, NODE, is_current=True)
    old, new, nothing = frozenset({"hivemind_pool-old"}), plan.fenced, frozenset()
    assert len(new) == 1
    assert plan.choose(enforced=old, mounted=nothing, planned=new) == new
    assert plan.choose(enforced=old, mounted=old, planned=new) == old | new
    assert plan.choose(enforced=old, mounted=nothing, planned=nothing) == old


async def test_a_running_container_is_fenced_without_a_pause_and_gets_a_network_holder_at_its_next_start(
    autojump_clock,
):
    machine = make_machine("manual")
    async with machine.daemon():
        await trio.sleep(5)
        set_policy(machine, failover="auto")
        await check_passes(machine.fence, 5)
        assert (machine.cluster.group.fence, machine.list_running().keys()) == ("armed", {""})
        assert machine.fence.volumes
        machine.engine.die(machine.list_running()[""].engine_id)
        await trio.sleep(10)
        assert machine.engine.first_instants == [False, True]
        set_policy(machine, failover="manual")
        await trio.sleep(1)
        assert not machine.fence.volumes
    before = machine.list_running()
    assert before.keys() == {"", NETWORK_HOLDER}
    async with machine.daemon():
        await trio.sleep(60)
        assert machine.list_running() == before
        machine.cluster.accepted(c.DeleteApp(name="db"))
        await trio.sleep(60)
        assert not machine.engine.containers


@pytest.mark.parametrize("delay_s", [tenths / 10 for tenths in range(0, 60, 7)])
async def test_a_volume_group_is_not_armed_while_an_unfenced_container_starts(delay_s, autojump_clock):
    machine = make_machine("manual")
    machine.engine.start_s = 4.0
    async with machine.daemon():
        await trio.sleep(delay_s)
        set_policy(machine, failover="auto")
        for _ in range(300):
            await trio.sleep(0.05)
            if machine.cluster.group.fence == "armed" and "" in machine.list_running():
                assert machine.fence.volumes
        assert machine.cluster.group.fence == "armed"
        assert machine.status.serves


async def test_a_late_lease_pauses_the_traffic_and_is_shown_but_restarts_nothing(autojump_clock):
    # A liveness check, as from Kubernetes, which restarts the container at once.
    machine = make_machine(health_check=HealthCheck(command="true", interval="1s", retries=1), image_volumes="discard")
    async with machine.daemon():
        await trio.sleep(5)
        before, machine.answer_s = machine.list_running(), 60.0
        await trio.sleep(LEASE_S)
        assert not machine.fence.passes()
        machine.engine.exec_exit_code = 1
        await trio.sleep(30)
        assert (machine.status.health, machine.status.message) == (Health.DEGRADED, FENCED.message)
        machine.answer_s = machine.engine.exec_exit_code = 0
        await trio.sleep(5)
        assert (machine.status.health, machine.status.message) == (Health.HEALTHY, "")
        assert machine.fence.passes()
        assert machine.list_running() == before
        machine.engine.exec_exit_code = 1
        await trio.sleep(20)
        assert machine.status.restart_count


@pytest.mark.parametrize("seed", range(8))
async def test_no_packet_passes_after_the_leaders_lease_deadline(seed, autojump_clock):
    rng, machine = random.Random(seed), make_machine()

    async def disturb():
        for _ in range(10):
            machine.is_cut, machine.answer_s = rng.random() < 0.3, rng.choice([0, 0, 0.5, 2.9, 20])
            if rng.random() < 0.3 and (running := machine.list_running()):
                machine.engine.die(rng.choice(list(running.values())).engine_id)
            await trio.sleep(rng.uniform(0, 3))
            if (main := machine.list_running().get("")) is not None:
                fence = machine.kernel.find(main)
                assert fence.volumes
                assert fence.until_s <= machine.leases.compute_expiry_s(machine.cluster.group)

    for _ in range(4):
        async with machine.daemon() as keeper:
            await disturb()
            if rng.random() < 0.5:
                await keeper.extend_leases_for_restart(60)
    assert machine.engine.first_instants
    assert all(machine.engine.first_instants)


async def test_a_container_does_not_start_without_a_lease_and_starts_soon_after_one(autojump_clock):
    machine = make_machine()
    async with machine.daemon():
        await trio.sleep(5)
        machine.answer_s = 60.0
        await trio.sleep(LEASE_S)
        machine.engine.die(machine.list_running()[""].engine_id)
        await trio.sleep(200)
        assert machine.status.message == "waits for the leader's lease on its volumes"
        machine.answer_s = 0.0
        await trio.sleep(8)
        assert machine.status.serves


@pytest.mark.slow
@pytest.mark.parametrize("failover", ["auto", "manual"])
async def test_a_container_with_a_replicated_volume_waits_for_contact_with_a_leader(failover, autojump_clock):
    machine = make_machine(failover)
    machine.is_cut = True
    async with machine.daemon():
        await trio.sleep(90)
        assert not machine.engine.containers
        machine.is_cut = False
        await trio.sleep(5)
        assert machine.status.serves


@pytest.mark.parametrize("replica", ["before the fence", "before the failover", "current", "without a group"])
async def test_the_old_writer_stays_fenced_after_a_daemon_restart(replica, autojump_clock):
    machine = make_machine("manual", stop_grace_period="100s")
    cluster, replicas = machine.cluster, {}
    machine.engine.ignores_signal = True
    async with machine.daemon():
        await trio.sleep(5)
        replicas["before the fence"] = copy_replica(machine)
        set_policy(machine, failover="auto")
        await trio.sleep(5)
        replicas["before the failover"] = copy_replica(machine)
    fence = machine.fence
    await trio.sleep(LEASE_S)
    cluster.accepted(c.ReportMirror(cluster.group.id, cluster.group.epoch, cluster.group.mirror_ids[0]))
    cluster.lose_writer()
    machine.cluster.finish(cluster.choose(**{cluster.group.mirror_ids[0]: 12.0}))
    assert cluster.group.writer != NODE
    cluster.set_status(NODE, NodeStatus.READY)
    if replica == "without a group":
        set_policy(machine, copies=1)
        assert cluster.group is None
    if replica in replicas:
        machine._caught_up = trio.sleep_forever
    async with machine.daemon(replicas.get(replica)):
        for _ in range(300):
            await trio.sleep(0.1)
            assert not fence.passes()
        assert machine.list_running()


async def test_the_clients_of_a_replaced_writer_are_reset_while_its_containers_still_run(autojump_clock):
    """Afterwards the engine has deleted the entries by which they are found."""
    machine, running_at_resets = make_machine(), []
    cluster = machine.cluster

    async def reset_clients():
        await trio.sleep(5)
        running_at_resets.append(len(machine.list_running()))

    async with machine.daemon(reset_clients=reset_clients):
        await trio.sleep(5)
        count = len(machine.list_running())
    assert count
    assert not running_at_resets
    await trio.sleep(LEASE_S)
    cluster.accepted(c.ReportMirror(cluster.group.id, cluster.group.epoch, cluster.group.mirror_ids[0]))
    cluster.lose_writer()
    cluster.finish(cluster.choose(**{cluster.group.mirror_ids[0]: 12.0}))
    async with machine.daemon(reset_clients=reset_clients):
        await trio.sleep(60)
    assert running_at_resets[0] == count
    assert not machine.list_running()


@pytest.mark.parametrize("policy", [{"copies": 1}, {"failover": "manual"}])
async def test_a_fence_that_was_disabled_while_its_daemon_was_down_is_removed(policy, autojump_clock):
    machine = make_machine()
    async with machine.daemon():
        await trio.sleep(5)
    set_policy(machine, **policy)
    async with machine.daemon():
        await check_passes(machine.fence, 2 * LEASE_S)
        assert not machine.fence.volumes


async def test_an_announced_restart_gets_a_long_lease_which_the_next_daemon_shortens(autojump_clock):
    machine = make_machine()
    async with machine.daemon() as keeper:
        await trio.sleep(5)
        await keeper.extend_leases_for_restart(60)
        await trio.sleep(3)
    await check_passes(machine.fence, 20)
    machine.answer_s = 60.0
    async with machine.daemon():
        await check_passes(machine.fence, 15)
        assert (machine.cluster.group.long_lease_s, machine.status.message) == (45, ""), "within max_loss"
        machine.answer_s = 0.0
        await trio.sleep(10)
        assert machine.cluster.group.long_lease_s == 0
        assert 0 < machine.fence.read().rest_s <= LEASE_S


async def test_leases_are_renewed_while_the_engine_is_unreachable(autojump_clock):
    machine = make_machine()
    async with machine.daemon():
        await trio.sleep(5)
        machine.engine.down = True
        await check_passes(machine.fence, 3 * LEASE_S)
        assert machine.cluster.group.fence == "armed"


@pytest.mark.parametrize("cause", ["engine", "kernel"])
async def test_a_node_that_cannot_fence_reports_why_and_runs_the_app(cause, autojump_clock):
    machine = make_machine()
    machine.kernel.problem = "no way" if cause == "kernel" else ""
    async with machine.daemon(obstacle="no way" if cause == "engine" else ""):
        await trio.sleep(10)
        assert (machine.cluster.group.fence, machine.cluster.group.unfenced) == ("wanted", "no way")
        assert machine.status.serves
        machine.kernel.problem = ""
        await trio.sleep(100)
        assert machine.cluster.group.fence == ("armed" if cause == "kernel" else "wanted")
        assert bool(machine.fence.volumes) == (cause == "kernel")


async def test_containers_with_a_network_stack_of_their_own_are_not_considered_fenced(autojump_clock):
    machine = make_machine()
    machine.engine.runtime = "runsc"
    async with machine.daemon():
        await trio.sleep(10)
        assert machine.cluster.group.fence == "wanted"
        assert "runtime 'runsc'" in machine.cluster.group.unfenced


async def test_only_a_persistent_fencing_failure_disarms_the_volume_group(autojump_clock):
    machine = make_machine()
    async with machine.daemon():
        await trio.sleep(5)
        for duration_s, expected in ((1.5, "armed"), (30, "wanted")):
            machine.kernel.problem = "not seen"
            machine.engine.die(machine.list_running()[""].engine_id)
            await trio.sleep(duration_s)
            assert machine.cluster.group.fence == expected
            machine.kernel.problem = ""
            await trio.sleep(20)
            assert machine.cluster.group.fence == "armed"
            assert machine.status.serves


def test_the_replica_of_a_lost_writer_gets_a_successor_only_when_the_failover_begins():
    cluster = make_replicated()
    before = [task.id for task in cluster.tasks("db")]
    cluster.set_status(NODE, NodeStatus.LOST)
    assert [task.id for task in cluster.tasks("db")] == before
    cluster.accepted(c.BeginFailover(cluster.group.id, cluster.group.epoch))
    cluster.settle()
    assert {task.node_id for task in cluster.tasks("db")} == {NODE, None}


async def test_an_unfenced_replica_starts_only_when_its_group_is_no_longer_armed(autojump_clock):
    machine = make_machine()
    async with machine.daemon():
        await trio.sleep(5)
        spec = machine.cluster.state.apps["db"].spec
        machine.cluster.accepted(c.DeleteApp(name="db"))
        await trio.sleep(30)
        outcome = machine.cluster.accepted(c.DeployApp(replace(spec, cap_add=["NET_ADMIN"])))
        machine.cluster.accepted(c.PlaceTasks([c.Placement(outcome.task_ids[0], NODE)]))
        await trio.sleep(5)
        assert not machine.list_running()
        assert machine.status.message.endswith("may change the rules of its network")
        machine.plan()
        await trio.sleep(10)
        assert (machine.cluster.group.fence, machine.status.serves) == ("off", True)


@pytest.mark.parametrize("policy", [{}, {"pooled": True}])
async def test_a_node_without_replicated_volumes_does_nothing(policy, autojump_clock):
    machine = Machine()
    machine.cluster.create(**policy)
    machine.deploy()
    async with machine.daemon():
        await trio.sleep(100)
        assert (machine.list_running().keys(), machine.kernel.calls) == ({""}, 0)
