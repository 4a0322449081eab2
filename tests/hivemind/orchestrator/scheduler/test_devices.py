"""Tests scheduling GPUs and CDI devices as node resources."""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import compute_required_feature_level
from consensus.model.deployment import Change
from consensus.model.mounts import VolumeMount
from consensus.model.side_container import SideContainer
from consensus.model.volume import Volume
from hivemind.orchestrator.placing import placement
from tests.consensus.making import spec
from tests.hivemind.orchestrator.test_node_ports import cluster, list_placement_messages, run_reconcile_rounds
from tests.hivemind.orchestrator.test_reconcilers import SILENCE

GPU = "nvidia.com/gpu="


def with_gpus(*counts):
    feed = cluster(len(counts))
    for number, count in enumerate(counts, 1):
        units = [f"{GPU}{i}" for i in range(count)]
        offer = {name: (unit,) for unit in units for name in (unit, f"{GPU}GPU-{unit[-1]}")}
        offer |= {f"{GPU}all": tuple(units)} if units else {}
        feed.accepted(c.ReportDevices(f"n{number}", f"n{number}-1", offer))
    return feed


def deploy(feed, name, replicas=1, **fields):
    feed.accepted(c.DeployApp(spec(name, replicas, **fields)))
    feed.accepted(*placement.plan(feed.state, SILENCE))


def list_assigned_devices(feed, app):
    placed = [task for task in feed.tasks(app) if task.node_id is not None]
    return [feed.state.nodes[task.node_id].holdings[task.id].names for task in placed]


DEVICE_REQUESTS = st.sampled_from(
    [{"gpus": 1}, {"gpus": 2}, {"gpus": "all"}, *({"devices": [f"{GPU}{name}"]} for name in ("0", "GPU-0", "1", "all"))]
)


@pytest.mark.slow
@settings(max_examples=40, derandomize=True, deadline=None)
@given(
    st.lists(st.integers(0, 3), min_size=1, max_size=3),
    st.lists(st.tuples(DEVICE_REQUESTS, st.integers(1, 3), st.booleans()), max_size=5),
)
def test_no_two_replicas_get_the_same_gpu_and_none_waits_for_a_free_one(counts, apps):
    feed = with_gpus(*counts)
    for number, (wish, replicas, _) in enumerate(apps):
        feed.accepted(c.DeployApp(spec(f"a{number}", replicas, **wish)))
    feed.accepted(*placement.plan(feed.state, SILENCE))
    feed.accepted(*(c.DeleteApp(f"a{number}") for number, app in enumerate(apps) if app[2]))
    gone = [task for task in feed.state.tasks.values() if task.node_id is not None and not task.wanted]
    feed.accepted(*(c.ReportTasks(task.node_id, [], [task.id]) for task in gone))
    feed.accepted(*placement.plan(feed.state, SILENCE))

    used = Counter()
    for task in feed.state.tasks.values():
        if task.node_id is not None:
            names, wish = feed.state.nodes[task.node_id].holdings[task.id].names[""], feed.state.resolve_task_spec(task)
            assert len(names) == (2 if wish.gpus == 2 else 1)
            used.update((task.node_id, int(name[-1])) for name in names if name != f"{GPU}all")
    assert set(used.values()) <= {1}
    free = [{i for i in range(count) if (f"n{number}", i) not in used} for number, count in enumerate(counts, 1)]
    for task in feed.state.tasks.values():
        if task.node_id is None:
            wish = feed.state.resolve_task_spec(task)
            if wish.gpus == "all" or wish.devices == [f"{GPU}all"]:
                assert not any(counts)
            else:
                assert not any(
                    int(wish.devices[0][-1]) in each if wish.devices else len(each) >= wish.gpus for each in free
                )


def test_pending_replicas_say_what_they_lack():
    feed = with_gpus(1, 0)
    deploy(feed, "web", 2, gpus=1)
    lacking = "1 node without a GPU (`hivemind help gpus`), 1 where other replicas have the devices (need a GPU)"
    assert list_placement_messages(feed) == {f"no node fits: {lacking}"}
    deploy(feed, "other", gpus="all", gpu_vendor="amd.com")
    assert "no node fits: 2 nodes without a GPU of amd.com (`hivemind help gpus`)" in list_placement_messages(feed)


def test_a_decision_for_an_older_state_gives_no_gpu_twice():
    feed = with_gpus(1)
    feed.accepted(c.DeployApp(spec("web", 2, gpus=1)))
    feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1") for task in feed.tasks("web")]))
    assert list_assigned_devices(feed, "web") == [{"": (f"{GPU}0",)}]


def test_sidecars_get_gpus_of_their_own_and_init_containers_do_not():
    feed = with_gpus(3)
    init, side = (SideContainer(name=name, image="busybox", gpus=1) for name in ("init", "side"))
    deploy(feed, "web", gpus=1, init_containers=[init], sidecars=[side])
    assert list_assigned_devices(feed, "web") == [{"": (f"{GPU}0",), "side": (f"{GPU}1",), "init": (f"{GPU}0",)}]


@pytest.mark.parametrize("has_volume", [False, True])
def test_an_update_needs_no_spare_gpu(has_volume):
    feed = with_gpus(1, 0)
    feed.accepted(c.CreateVolume(Volume(name="data", created_at_s=0.0)))
    app = spec("web", 1, gpus=1, volumes=[VolumeMount(name="data", mount_path="/data")] * has_volume)
    feed.accepted(c.DeployApp(app))
    run_reconcile_rounds(feed, "web", 5)
    feed.accepted(c.CreateDeployment("web", Change(spec=replace(app, env={"NEW": "1"})), execute=True))
    run_reconcile_rounds(feed, "web")
    (task,) = feed.tasks("web")
    assert task.serving
    assert feed.state.resolve_task_spec(task).env == {"NEW": "1"}
    assert not feed.state.changing_apps
    assert list(feed.state.nodes["n1"].holdings) == [task.id]


@pytest.mark.parametrize(
    ("fields", "level"), [({"gpus": 1}, 4), ({"devices": [f"{GPU}0"]}, 4), ({"devices": ["/dev/fuse"]}, 3)]
)
def test_older_nodes_are_sent_no_gpus(fields, level):
    side = SideContainer(name="side", image="busybox", **fields)
    assert {
        compute_required_feature_level(c.DeployApp(spec("web", **each))) for each in (fields, {"sidecars": [side]})
    } == {level}
