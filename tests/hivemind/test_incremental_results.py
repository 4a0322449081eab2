"""Tests that incrementally updated results equal a full recomputation from the state.

Each follower sees the same random history. It misses some states, as a slow loop does, and the history has restored
snapshots, also older ones.
"""

import random
from functools import cache

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.deployment import Change
from consensus.model.http_route import HttpRoute
from consensus.model.image import ImageFound
from consensus.model.image_update import ImageUpdates, NewImage
from consensus.model.mounts import BindMount, DataMount, VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.secret import DataKey, SealedValue, Secret
from consensus.model.service import Strategy
from consensus.queries.apps.image_updates import list_due_image_updates
from consensus.queries.volumes.volume_groups import map_comounted_volumes
from hivemind.certificates import renewal_schedule as certificates
from hivemind.orchestrator.apps import image_updates
from hivemind.orchestrator.apps.secret_config_redeploys import SecretConfigRedeployPlanner
from hivemind.orchestrator.scheduler import cluster_snapshot, preempt
from hivemind.orchestrator.scheduler.capacity import (
    NOMINAL_MILLIS,
    ReservedResources,
    ReservedResourcesCache,
    to_millicores,
)
from hivemind.orchestrator.volumes.group_planning import CoMountedVolumesCache
from runtime.network.dns.clients import ClientIdentifier
from runtime.network.route_table import RouteTable
from runtime.proxy.route_targets import TargetTable
from runtime.volumes.mounting import host_paths
from tests.consensus import random_commands
from tests.consensus.making import Feed, running, spec
from tests.support.mounted_volumes import list_mounted_volume_sets

APPS = ("web", "api", "db", "shop/web")
OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")
SEALED = SealedValue(sealed=b"value", data_key=DataKey(id="k", key_sealed=b"key", created_at_s=1.0))


def make_spec(rng, key):
    namespace, _, name = key.rpartition("/")
    rare = {
        "namespace": namespace or "default",
        "volumes": [VolumeMount(each, f"/{each}") for each in rng.sample("uvwxy", 2)],
        "binds": [BindMount(host_path=rng.choice(["/a", "/b"]), mount_path="/host")],
        "routes": [HttpRoute(domain=f"{name}.example", tls=rng.choice(["auto", "off"]))],
        "secrets": [DataMount(name="password")],
        "image_updates": ImageUpdates(mode=rng.choice(["notify", "auto"]), interval="1m"),
        "priority_class": rng.choice(["high-priority", "low-priority"]),
    }
    chosen = {field: value for field, value in rare.items() if field == "namespace" or rng.random() < 0.5}
    chosen |= rng.choice([{}, {}, {}, {"networks": ["back"]}, {"network_mode": "host"}])
    return spec(name, rng.randint(0, 3), cpu=rng.choice([0, 0.5]), ports=[Port(80)], image_digest=OLD, **chosen)


def make_command(rng, state):
    """Return a command; mostly one of the few that change what the followers compute."""
    name = rng.choice(APPS)
    task = state.tasks[rng.choice(sorted(state.tasks))] if state.tasks else None
    if task is not None and rng.random() < 0.3:
        if task.node_id is None:
            return c.PlaceTasks([c.Placement(task.id, rng.choice(["n1", "n2"]))])
        status = replace(running(), ip_address=f"10.244.0.{rng.randint(2, 250)}")
        if task.wanted:
            return rng.choice([c.ReportTasks(task.node_id, [c.TaskReport(task.id, status)]), c.RemoveTasks([task.id])])
        return c.ReportTasks(task.node_id, [], removed=[task.id])
    new = NewImage(image=spec().image, replaces=OLD, found=ImageFound(NEW, []))
    lost, ready = rng.sample([NodeStatus.LOST, NodeStatus.READY], 2)
    makers = [
        lambda: c.DeployApp(make_spec(rng, name)),
        lambda: c.DeployApp(make_spec(rng, name)),
        lambda: c.CreateDeployment(name, Change(spec=make_spec(rng, name)), execute=True),
        lambda: c.DeleteApp(name),
        lambda: c.UpdateService(name=name, load_balancing_strategy=rng.choice(list(Strategy))),
        lambda: c.UpdateSecret("password", "u1", state.secrets["password"].version + 1, SEALED),
        lambda: c.RecordImageCheck(name, rng.choice([(), (new,)]), rng.choice(["", "", "no answer"])),
        lambda: c.SetNodeStatus("n2", lost, ready),
        lambda: random_commands.random_command(rng, state),
        lambda: random_commands.random_command(rng, state),
    ]
    return rng.choice(makers if "password" in state.secrets else makers[-1:])()


@cache
def make_history(seed):
    """Return states, each with the apps that were written since the previous one, and the Unix time."""
    rng, feed, touched, history = random.Random(seed), Feed(), set(), []
    feed.fsm.add_app_change_listener(touched.update)
    feed.add_nodes(2, engine="docker")
    own = {"created_by": "u1", "updated_by": "u1", "created_at_s": 1.0, "updated_at_s": 1.0}
    feed.accepted(c.CreateSecret(Secret(name="password", **own), SEALED))
    backups = []
    for _ in range(120):
        feed(make_command(rng, feed.state))
        if rng.random() < 0.03:
            backups.append(feed.fsm.freeze()())
            feed.fsm.restore(rng.choice(backups))
        if rng.random() < 0.6:
            history.append((feed.state, frozenset(touched), 1000.0 + feed.fsm.index))
            touched.clear()
    return history


def follow_reservations(history):
    kept = ReservedResourcesCache()
    for state, _, _ in history:
        for node_id in state.nodes:
            tasks = map(state.tasks.get, state.task_ids_by_node.get(node_id, ()))
            requests = [state.resolve_task_spec(task).total_replica_resources for task in tasks]
            cpu, memory = [to_millicores(each.cpu) for each in requests], sum(each.memory_bytes for each in requests)
            nominal = sum(each or NOMINAL_MILLIS for each in cpu)
            yield kept.get_node_reservations(state, node_id), ReservedResources(sum(cpu), memory, len(cpu), nominal)


def follow_routes(history):
    kept = RouteTable("n1")
    for state, touched, _ in history:
        fresh = RouteTable("n1")
        kept.update(state, touched)
        fresh.update(state, state.apps)
        yield dict(kept.routes), fresh.routes


def follow_proxy_targets(history):
    kept = TargetTable()
    for state, touched, _ in history:
        fresh = TargetTable()
        kept.update(state, kept.find_affected_apps(state, touched))
        fresh.update(state, state.apps)
        yield kept.targets, fresh.targets


def follow_new_versions(history):
    """The commands are not applied here, so those of an earlier plan stay due."""
    kept, earlier = SecretConfigRedeployPlanner(), {}
    for state, touched, wall_s in history:
        planned = {each.app: each for each in kept.plan(state, touched, wall_s)}
        fresh = {each.app: each for each in SecretConfigRedeployPlanner().plan(state, state.apps, wall_s)}
        yield {name: each for name, each in earlier.items() if fresh.get(name) == each} | planned, fresh
        earlier = fresh


def follow_image_updates(history):
    kept = image_updates.ImageCheckSchedule()
    for state, _, wall_s in history:

        def has_work(name, state=state, wall_s=wall_s):
            app, check = state.apps.get(name), state.image_checks.get(name)
            is_due = check is not None and (
                image_updates.is_due(app, check, wall_s) or list_due_image_updates(state, app)
            )
            return is_due or image_updates.plan_alerts(state, name, wall_s)

        taken = kept.list_due_apps(state, wall_s)
        for name in taken:
            kept.schedule_next_check(state, name, wall_s)
        yield list(filter(has_work, taken)), sorted(filter(has_work, state.apps))


def follow_certificates(history):
    seen = planned = None
    for state, _, _ in history:
        inputs, fresh = certificates.list_plan_inputs(state), certificates.plan_certificates(state, 1000.0)
        if seen is None or any(new is not old for new, old in zip(inputs, seen, strict=True)):
            seen, planned = inputs, fresh
        yield planned, fresh


def follow_companions(history):
    for state, _, _ in history:
        groups = {}
        for app in state.apps.values():
            local = {each.name for each in app.spec.all_volume_mounts if state.volumes[each.name].is_bound}
            if len(local) > 1:
                group = frozenset(local).union(*(groups.get(name, ()) for name in local))
                groups |= dict.fromkeys(group, group)
        for name in state.volumes:
            yield cluster_snapshot._map_co_mounted_volumes(state, frozenset({name})).get(name), groups.get(name)


def follow_layout(history):
    for state, _, _ in history:
        layout, mounted = CoMountedVolumesCache(state), list(list_mounted_volume_sets(state))
        for name in sorted(state.volumes):
            specs = [each for each, names in mounted if name in names]
            yield sorted(each.name for each in layout.list_specs_mounting([name])), sorted(each.name for each in specs)
            yield layout._companions.get(name), map_comounted_volumes(mounted).get(name)


def follow_volume_users(history):
    for state, _, _ in history:
        for name in state.volumes:
            users = [
                t
                for t in state.tasks.values()
                if name in {m.name for m in state.resolve_task_spec(t).all_volume_mounts}
            ]
            yield (
                {task.id for task in cluster_snapshot._map_tasks_by_mounted_volume(state, {name}).get(name, ())},
                {task.id for task in users},
            )


def follow_bound_ports(history):
    for state, _, _ in history:
        placed = [task for task in state.tasks.values() if task.node_id is not None]
        found = {
            (node_id, port)
            for node_id, ports in cluster_snapshot._map_host_network_ports(state).items()
            for port in ports
        }
        yield found, {(task.node_id, port) for task in placed for port in state.resolve_task_spec(task).bound_ports}


def follow_least_priority(history):
    for state, _, _ in history:
        least = min((state.priority(app.spec) for app in state.apps.values()), default=0)
        yield preempt._find_lowest_priority(state), least


def follow_host_paths(history):
    for state, _, _ in history:
        paths = {path for each in state.specs.values() for path in each.host_paths}
        paths.update(volume.path for volume in state.volumes.values() if volume.is_per_node and volume.path)
        yield set().union(*host_paths._list_mounted_host_paths(state)), paths


def follow_dns_clients(history):
    for state, _, _ in history:
        specs = [app.spec for app in state.apps.values()]
        differ = any(
            each.networks or each.internal or each.effective_endpoint_mode or each.virtual_services for each in specs
        )
        differ |= any("/" in key for key in (*state.apps, *state.services))
        yield (
            ClientIdentifier(state).alike,
            not (differ or any(tenant.is_network_isolated for tenant in state.tenants.values())),
        )
        for task in state.tasks.values():
            own = state.resolve_task_spec(task)
            near = {each.namespace for each in specs if set(each.networks) & set(own.networks)} - {own.namespace}
            yield ClientIdentifier(state).make_client_for_task(state, task).neighbours, tuple(sorted(near))


FOLLOWERS = [follower for name, follower in list(globals().items()) if name.startswith("follow_")]


@pytest.mark.slow
@given(st.integers(0, 2**32))
@settings(max_examples=15, deadline=None)
def test_incremental_results_equal_a_full_computation(seed):
    history = make_history.__wrapped__(seed)
    for follower in FOLLOWERS:
        for kept, fresh in follower(history):
            assert kept == fresh, follower.__name__


@pytest.mark.parametrize("follower", FOLLOWERS, ids=lambda follower: follower.__name__)
def test_random_histories_change_each_incremental_result(follower):
    results = {repr(fresh) for seed in range(4) for _, fresh in follower(make_history(seed))}
    assert len(results) > 1
